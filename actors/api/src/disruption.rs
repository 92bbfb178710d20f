//! Disruption budgets: whether an eviction leaves as many healthy pods as somebody asked for.
//!
//! The budget is counted here, on the state that the eviction is decided on: its `status` is written a moment later by the
//! disruption controller, and a stale one must not let an eviction through. Each eviction takes its disruption from the
//! status in its own transaction, at the budget's revision, so that no two use the same one and `kubectl get pdb` agrees
//! at once. References: Kubernetes pkg/registry/core/pod/storage/eviction.go and pkg/controller/disruption. How many pods
//! are expected comes from the `Scale` of what controls them; a pod without such a controller counts once.

use std::collections::BTreeMap;

use kactor_objects::labels::Selector;
use kactor_objects::references::controller_of;
use kactor_objects::registry::registry;
use kactor_objects::status::{Cause, Reason, Status};
use kactor_objects::{meta, scale, tree};
use kactor_protocol::store::{Guard, Key, Precondition, Write};
use kactor_store::Stored;
use serde_json::Value;

use crate::api::Api;
use crate::commit::Plan;
use crate::request::Request;
use crate::write::Writing;

/// Pods and budgets of one namespace that are looked at.
const LOOKED_AT_MAX: usize = 100_000;

/// What an eviction of the pod adds to its transaction, or why it must wait (429).
pub(crate) fn permit(api: &Api, request: &Request, pod: &Stored) -> Result<Plan, Status> {
    let tree = parse(pod);
    let phase = tree::text(&tree, "status.phase");
    if matches!(phase, "Succeeded" | "Failed" | "Pending") || meta::is_terminating(&tree) {
        return Ok(Plan::default()); // It serves nobody, or has been disrupted already.
    }
    let budgets: Vec<(Stored, Value)> = in_namespace(api, "policy", "poddisruptionbudgets", pod)
        .into_iter()
        .filter(|(_, budget)| covers(budget, &tree))
        .collect();
    let [(stored, budget)] = budgets.as_slice() else {
        if budgets.is_empty() {
            return Ok(Plan::default());
        }
        return Err(Status::new(
            Reason::InternalError,
            "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.",
        ));
    };
    let count = Count::of(api, pod, budget);
    let unhealthy_may_go = !is_healthy(&tree)
        && (tree::text(budget, "spec.unhealthyPodEvictionPolicy") == "AlwaysAllow"
            || (count.healthy >= count.desired && count.desired > 0));
    if unhealthy_may_go {
        return Ok(Plan::default());
    }
    if count.healthy <= count.desired {
        return Err(refusal(meta::name(budget), &count));
    }
    take(api, request, stored, budget)
}

/// One disruption less in the budget's status. Where none is counted yet, the budget is only touched: that too makes
/// others decide again.
fn take(api: &Api, request: &Request, stored: &Stored, budget: &Value) -> Result<Plan, Status> {
    const ALLOWED: &str = "status.disruptionsAllowed";
    let key = stored.key.clone();
    let kind = registry().by_resource("policy", "v1", "poddisruptionbudgets");
    let allowed = tree::integer(budget, ALLOWED).filter(|it| *it > 0);
    let (Some(kind), Some(allowed)) = (kind, allowed) else {
        let guard = Guard::Revision { key: key.clone(), revision: stored.modified };
        return Ok(Plan { guards: vec![guard], writes: vec![Write::Touch { key }] });
    };
    let mut taken = budget.clone();
    tree::put(&mut taken, ALLOWED, allowed - 1);
    let precondition = Precondition::UidAndRevision(stored.value.uid.clone(), stored.modified);
    let put = Writing::new(api, request, kind, None).put(&key, &mut taken, precondition)?;
    Ok(Plan { guards: Vec::new(), writes: vec![put] })
}

/// How many pods there must be, and are.
struct Count {
    healthy: i64,
    desired: i64,
}

impl Count {
    fn of(api: &Api, pod: &Stored, budget: &Value) -> Self {
        let pods = in_namespace(api, "", "pods", pod);
        let mine = pods.iter().map(|(_, it)| it).filter(|it| covers(budget, it));
        let (mut healthy, mut alone) = (0, 0);
        let mut sizes: BTreeMap<Key, i64> = BTreeMap::new();
        let mut owners: BTreeMap<String, Option<(Key, i64)>> = BTreeMap::new();
        for it in mine {
            healthy += i64::from(is_healthy(it) && !meta::is_terminating(it));
            let owner = controller_of(it).map_or("", |it| it.uid).to_owned();
            let look = || size_of_owner(api, pod.key.namespace(), it);
            match owners.entry(owner).or_insert_with(look) {
                Some((owner, size)) => drop(sizes.insert(owner.clone(), *size)),
                None => alone += 1,
            }
        }
        let expected = alone + sizes.values().sum::<i64>();
        let desired = match (
            tree::at(budget, "spec.minAvailable"),
            tree::at(budget, "spec.maxUnavailable"),
        ) {
            (Value::Null, Value::Null) => expected,
            (Value::Null, most_missing) => expected - scaled(most_missing, expected),
            (least, _) => scaled(least, expected),
        };
        Self { healthy, desired: desired.max(0) }
    }
}

/// What keeps the pod, with the size that it should have. During a rollout the ReplicaSets of a Deployment together are more.
fn size_of_owner(api: &Api, namespace: &str, pod: &Value) -> Option<(Key, i64)> {
    let kinds = api.kinds();
    let owner = |of: &Value| {
        let owner = controller_of(of)?;
        let kind = kinds.by_api_version(owner.api_version, owner.kind)?;
        let row = kind.stored()?;
        let key = Key::new(row.group, row.resource, namespace, owner.name).ok()?;
        let stored = api.store().get(&key)?;
        let tree = api.tree(kind, &stored, stored.modified).ok()?;
        (meta::uid(&tree) == owner.uid).then_some((key, kind, tree))
    };
    let keeper = owner(pod)?;
    let above = owner(&keeper.2).filter(|it| it.1.kind == "Deployment");
    let (key, kind, tree) = above.unwrap_or(keeper);
    kind.subresource("scale")?;
    let size = tree::integer(&scale::of(kind, &tree), "spec.replicas").unwrap_or(0);
    Some((key, size))
}

/// A number, or a percentage of `of` rounded up.
fn scaled(value: &Value, of: i64) -> i64 {
    let percent =
        value.as_str().and_then(|it| it.strip_suffix('%')).and_then(|it| it.parse::<i64>().ok());
    match percent {
        Some(percent) => (percent * of + 99) / 100,
        None => value.as_i64().unwrap_or(of),
    }
}

fn in_namespace(api: &Api, group: &str, resource: &str, pod: &Stored) -> Vec<(Stored, Value)> {
    let prefix = Key::namespace_prefix(group, resource, pod.key.namespace());
    let page = api.store().range(&prefix, None, LOOKED_AT_MAX, None);
    let items = page.map(|it| it.items).unwrap_or_default();
    items.into_iter().map(|it| (it.clone(), parse(&it))).collect()
}

fn parse(stored: &Stored) -> Value {
    serde_json::from_slice(&stored.value.body).unwrap_or_default()
}

/// A budget without a selector covers nothing; an empty selector covers all.
fn covers(budget: &Value, pod: &Value) -> bool {
    let selector = tree::at(budget, "spec.selector");
    !selector.is_null()
        && Selector::from_object(selector).is_ok_and(|it| it.matches(meta::labels(pod)))
}

fn is_healthy(pod: &Value) -> bool {
    let conditions = tree::list(pod, "status.conditions");
    conditions
        .iter()
        .any(|it| tree::text(it, "type") == "Ready" && tree::text(it, "status") == "True")
}

/// Without a time to come back at: clients would wait for it in silence, and drains tell what they wait for.
fn refusal(budget: &str, count: &Count) -> Status {
    let message = format!(
        "The disruption budget {budget} needs {} healthy pods and has {} currently",
        count.desired, count.healthy
    );
    let cause = Cause { reason: "DisruptionBudget".to_owned(), message, field: String::new() };
    let why = "Cannot evict pod as it would violate the pod's disruption budget.";
    Status::new(Reason::TooManyRequests, why).with_causes(vec![cause])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn percentages_are_rounded_up() {
        for (value, of, expected) in [
            (json!(2), 5, 2),
            (json!("50%"), 5, 3),
            (json!("0%"), 5, 0),
            (json!("100%"), 5, 5),
            (json!("1%"), 5, 1),
        ] {
            assert_eq!(scaled(&value, of), expected, "{value} of {of}");
        }
    }
}
