//! PodDisruptionBudgets: checks whether an eviction leaves enough healthy pods.
//!
//! The budget is computed here from the state that the eviction is planned against, because the disruption controller
//! updates `status` with a delay and a stale status must not allow an eviction. Each eviction decrements the status in
//! its own transaction, with a precondition on the budget's revision, so no two evictions consume the same disruption
//! and `kubectl get pdb` is immediately correct. The expected pod count comes from the `Scale` of the pods'
//! controllers; a pod without such a controller counts as one. References: Kubernetes
//! pkg/registry/core/pod/storage/eviction.go and pkg/controller/disruption.

use std::collections::BTreeMap;

use kactor_json::Value;
use kactor_objects::labels::LabelSelector;
use kactor_objects::references::controller_of;
use kactor_objects::registry::registry;
use kactor_objects::status::{Status, StatusCause, StatusReason};
use kactor_objects::{json, meta, scale};
use kactor_protocol::store::{Guard, Key, Precondition, Write};
use kactor_store::StoredObject;

use crate::api::Api;
use crate::commit::WritePlan;
use crate::request::Request;
use crate::write::WriteContext;

/// Maximum number of pods or budgets scanned in one namespace.
const OBJECTS_SCANNED_MAX: usize = 100_000;

/// Returns the preconditions and writes that evicting the pod adds to its transaction, or 429 if the
/// PodDisruptionBudget forbids it.
pub(crate) fn check_disruption_budget(
    api: &Api,
    request: &Request,
    pod: &StoredObject,
) -> Result<WritePlan, Status> {
    let pod_json = parse(pod);
    let phase = json::text(&pod_json, "status.phase");
    if matches!(phase, "Succeeded" | "Failed" | "Pending") || meta::is_terminating(&pod_json) {
        return Ok(WritePlan::default()); // The pod is not serving, or is already being disrupted.
    }
    let budgets: Vec<(StoredObject, Value)> =
        list_in_pod_namespace(api, "policy", "poddisruptionbudgets", pod)
            .into_iter()
            .filter(|(_, budget)| covers(budget, &pod_json))
            .collect();
    let [(stored, budget)] = budgets.as_slice() else {
        if budgets.is_empty() {
            return Ok(WritePlan::default());
        }
        return Err(Status::new(
            StatusReason::InternalError,
            "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.",
        ));
    };
    let count = match api.is_envtest() {
        true => HealthyPodCount::from_status(budget),
        false => HealthyPodCount::compute(api, pod, budget),
    };
    let may_evict_unhealthy = !is_healthy(&pod_json)
        && (json::text(budget, "spec.unhealthyPodEvictionPolicy") == "AlwaysAllow"
            || (count.healthy >= count.desired && count.desired > 0));
    if may_evict_unhealthy {
        return Ok(WritePlan::default());
    }
    let observed_generation = json::integer(budget, "status.observedGeneration").unwrap_or(0);
    if api.is_envtest() && observed_generation < meta::generation(budget) {
        return Err(budget_violation(budget, "is still being processed by the server."));
    }
    if count.n_disruptions_allowed <= 0 {
        let HealthyPodCount { healthy, desired, .. } = count;
        let problem = match healthy <= desired {
            true => format!("needs {desired} healthy pods and has {healthy} currently"),
            false => "does not allow evicting pods currently".to_owned(),
        };
        return Err(budget_violation(budget, &problem));
    }
    consume_disruption(api, request, stored, budget)
}

/// Decrements `disruptionsAllowed`. If the status does not allow any disruptions yet, only bumps the budget's revision,
/// which also makes concurrent evictions retry.
fn consume_disruption(
    api: &Api,
    request: &Request,
    stored: &StoredObject,
    budget: &Value,
) -> Result<WritePlan, Status> {
    const ALLOWED: &str = "status.disruptionsAllowed";
    let key = stored.key.clone();
    let kind = registry().by_resource("policy", "v1", "poddisruptionbudgets");
    let allowed = json::integer(budget, ALLOWED).filter(|it| *it > 0);
    let (Some(kind), Some(allowed)) = (kind, allowed) else {
        let guard = Guard::Revision { key: key.clone(), revision: stored.modified };
        return Ok(WritePlan { guards: vec![guard], writes: vec![Write::Touch { key }] });
    };
    let mut updated = budget.clone();
    json::set(&mut updated, ALLOWED, allowed - 1);
    let precondition = Precondition::UidAndRevision(stored.value.uid.clone(), stored.modified);
    let put = WriteContext::new(api, request, kind, None).put(&key, &mut updated, precondition)?;
    Ok(WritePlan { guards: Vec::new(), writes: vec![put] })
}

/// The current and the desired number of healthy pods.
struct HealthyPodCount {
    healthy: i64,
    desired: i64,
    n_disruptions_allowed: i64,
}

impl HealthyPodCount {
    fn from_status(budget: &Value) -> Self {
        let field = |name: &str| budget["status"][name].as_i64().unwrap_or(0);
        Self {
            healthy: field("currentHealthy"),
            desired: field("desiredHealthy"),
            n_disruptions_allowed: field("disruptionsAllowed"),
        }
    }

    fn compute(api: &Api, pod: &StoredObject, budget: &Value) -> Self {
        let pods = list_in_pod_namespace(api, "", "pods", pod);
        let covered = pods.iter().map(|(_, it)| it).filter(|it| covers(budget, it));
        let (mut healthy, mut unowned) = (0, 0);
        let mut replicas_by_owner: BTreeMap<Key, i64> = BTreeMap::new();
        let mut owners: BTreeMap<String, Option<(Key, i64)>> = BTreeMap::new();
        for it in covered {
            healthy += i64::from(is_healthy(it) && !meta::is_terminating(it));
            let owner = controller_of(it).map_or("", |it| it.uid).to_owned();
            let lookup = || owner_replicas(api, pod.key.namespace(), it);
            match owners.entry(owner).or_insert_with(lookup) {
                Some((owner, replicas)) => drop(replicas_by_owner.insert(owner.clone(), *replicas)),
                None => unowned += 1,
            }
        }
        let expected = unowned + replicas_by_owner.values().sum::<i64>();
        let desired = match (
            json::get(budget, "spec.minAvailable"),
            json::get(budget, "spec.maxUnavailable"),
        ) {
            (Value::Null, Value::Null) => expected,
            (Value::Null, max_unavailable) => {
                expected - resolve_int_or_percent(max_unavailable, expected)
            }
            (min_available, _) => resolve_int_or_percent(min_available, expected),
        };
        let desired = desired.max(0);
        Self { healthy, desired, n_disruptions_allowed: healthy - desired }
    }
}

/// Returns the pod's controller and its desired replicas. A Deployment is used instead of its ReplicaSets, whose total
/// is higher during a rollout.
fn owner_replicas(api: &Api, namespace: &str, pod: &Value) -> Option<(Key, i64)> {
    let kinds = api.kinds();
    let owner = |object: &Value| {
        let owner = controller_of(object)?;
        let kind = kinds.by_api_version(owner.api_version, owner.kind)?;
        let storage = kind.storage_info()?;
        let key = Key::new(storage.group, storage.resource, namespace, owner.name).ok()?;
        let stored = api.store().get(&key)?;
        let decoded = api.codec().decode_object(kind, &stored, stored.modified).ok()?;
        (meta::uid(&decoded) == owner.uid).then_some((key, kind, decoded))
    };
    let controller = owner(pod)?;
    let deployment = owner(&controller.2).filter(|it| it.1.kind == "Deployment");
    let (key, kind, workload) = deployment.unwrap_or(controller);
    kind.subresource("scale")?;
    let replicas =
        json::integer(&scale::from_object(kind, &workload), "spec.replicas").unwrap_or(0);
    Some((key, replicas))
}

/// Returns a number as is, or a percentage of `total` rounded up.
fn resolve_int_or_percent(value: &Value, total: i64) -> i64 {
    let percent =
        value.as_str().and_then(|it| it.strip_suffix('%')).and_then(|it| it.parse::<i64>().ok());
    match percent {
        Some(percent) => (percent * total + 99) / 100,
        None => value.as_i64().unwrap_or(total),
    }
}

fn list_in_pod_namespace(
    api: &Api,
    group: &str,
    resource: &str,
    pod: &StoredObject,
) -> Vec<(StoredObject, Value)> {
    let prefix = Key::namespace_prefix(group, resource, pod.key.namespace());
    let page = api.store().range(&prefix, None, OBJECTS_SCANNED_MAX, None);
    let items = page.map(|it| it.items).unwrap_or_default();
    items.into_iter().map(|it| (it.clone(), parse(&it))).collect()
}

fn parse(stored: &StoredObject) -> Value {
    serde_json::from_slice(&stored.value.body).unwrap_or_default()
}

/// A budget without a selector covers nothing; an empty selector covers all.
fn covers(budget: &Value, pod: &Value) -> bool {
    let selector = json::get(budget, "spec.selector");
    !selector.is_null()
        && LabelSelector::from_object(selector).is_ok_and(|it| it.matches(meta::labels(pod)))
}

fn is_healthy(pod: &Value) -> bool {
    let conditions = json::list(pod, "status.conditions");
    conditions
        .iter()
        .any(|it| json::text(it, "type") == "Ready" && json::text(it, "status") == "True")
}

/// The error has no Retry-After: clients would retry silently, whereas a drain should report what it is waiting for.
fn budget_violation(budget: &Value, problem: &str) -> Status {
    let message = format!("The disruption budget {} {problem}", meta::name(budget));
    let cause =
        StatusCause { reason: "DisruptionBudget".to_owned(), message, field: String::new() };
    let summary = "Cannot evict pod as it would violate the pod's disruption budget.";
    Status::new(StatusReason::TooManyRequests, summary).with_causes(vec![cause])
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn percentages_are_rounded_up() {
        for (value, total, expected) in [
            (json!(2), 5, 2),
            (json!("50%"), 5, 3),
            (json!("0%"), 5, 0),
            (json!("100%"), 5, 5),
            (json!("1%"), 5, 1),
        ] {
            assert_eq!(resolve_int_or_percent(&value, total), expected, "{value} of {total}");
        }
    }
}
