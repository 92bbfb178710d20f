//! Disruption controller: computes the status of PodDisruptionBudgets (PDBs).
//!
//! Follows Kubernetes' pkg/controller/disruption. The expected pod count comes from the pods' controllers (a Deployment
//! rather than its ReplicaSets); only an integer `minAvailable` does not need that count. For custom resources, the
//! controller queries the `scale` subresource. The API server decides evictions from the pods themselves (`disruption`
//! in `kactor-api`), so a stale status never permits an eviction.

mod stale_condition;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kactor_cache::policies::DisruptionBudgetStatus;
use kactor_cache::watches::Watches;
use kactor_cache::{
    ClusterCache, Condition, DisruptionBudget, Meta, Object, ObjectChange, Pod, json, kinds,
};
use kactor_protocol::Uid;
use kactor_protocol::store::Key;
use serde_json::json;

use crate::conditions;
use crate::controller::{Controller, NoState, ReconcileContext};
use crate::owner;
use crate::plan::{EventSeverity, Plan};
use crate::query::PlanQuery;

const DISRUPTION_ALLOWED: &str = "DisruptionAllowed";

pub struct DisruptionController;

impl Controller for DisruptionController {
    const NAME: &'static str = "disruption-controller";
    const REPORTER: &'static str = "controllermanager";
    /// The owner of a pod may be a custom resource.
    const WATCHES: Watches = Watches::All;
    type KeyState = NoState;

    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        let pdbs_in = |namespace: &str, filter: &dyn Fn(&DisruptionBudget) -> bool| {
            let pdbs = cache.disruption_budgets().in_namespace(namespace);
            pdbs.filter(|it| filter(it)).map(|it| it.meta.key.clone()).collect::<Vec<_>>()
        };
        let pod = change.after.as_ref().and_then(Object::as_pod);
        let disruption_target = pod.filter(|it| stale_condition::stale_at(it).is_some());
        let mut keys: Vec<Key> =
            disruption_target.map(|it| it.meta.key.clone()).into_iter().collect();
        if owner::is_irrelevant_to_counts(change) {
            return keys;
        }
        for state in change.states() {
            let meta = state.meta();
            match state {
                Object::DisruptionBudget(it) => keys.push(it.meta.key.clone()),
                Object::Pod(_) => {
                    keys.extend(pdbs_in(meta.namespace(), &|it| it.selector.matches(&meta.labels)));
                }
                // The expected pod count may have changed.
                _ if may_have_scaled(change) => {
                    keys.extend(pdbs_in(meta.namespace(), &|_| true));
                }
                _ => {}
            }
        }
        keys.sort();
        keys.dedup();
        keys
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, _: &mut NoState) -> Plan {
        let mut plan = Plan::new();
        if let Some(pod) = ctx.cache.pods().get(ctx.key) {
            stale_condition::reset_if_stale(&mut plan, pod, ctx.now);
        }
        let Some(pdb) = ctx.cache.disruption_budgets().get(ctx.key) else {
            return plan;
        };
        if pdb.meta.is_terminating() {
            return plan;
        }
        let pods = ctx.cache.pods().selected(pdb.meta.namespace(), &pdb.selector);
        let queries = scale_queries(pdb, &pods, ctx.cache);
        if queries.iter().any(|it| !ctx.observations.query_results.contains_key(it)) {
            plan.query(ctx.key, queries);
            return plan;
        }
        let status = compute_status(pdb, &pods, ctx);
        if status.expected == 0 && pods.is_empty() && pdb.status.observed_generation == 0 {
            plan.record_event(ctx.key, EventSeverity::Normal, "NoPods", "No matching pods found");
        }
        if status != pdb.status {
            plan.patch_status(&pdb.meta, status_to_json(&status));
        }
        plan
    }
}

fn may_have_scaled(change: &ObjectChange) -> bool {
    let size = |it: &Object| match it {
        // The replica count of a custom resource is unknown here, so any spec change counts.
        Object::Other(meta) if is_custom(meta) => Some(meta.generation),
        built_in => replicas(built_in),
    };
    change.before.as_ref().and_then(size) != change.after.as_ref().and_then(size)
}

fn is_custom(object: &Meta) -> bool {
    kinds::by_resource(object.key.group(), object.key.resource()).is_none()
}

/// The `scale` queries for the owners that are custom resources, because the cache does not have their replica counts.
fn scale_queries(
    pdb: &DisruptionBudget,
    pods: &[&Arc<Pod>],
    cache: &ClusterCache,
) -> BTreeSet<PlanQuery> {
    use kactor_cache::workloads::IntOrPercent::Int;
    if pdb.max_unavailable.is_none() && matches!(pdb.min_available, None | Some(Int(_))) {
        return BTreeSet::new();
    }
    let owners = pods.iter().filter_map(|it| owner_of(it, cache));
    owners.filter(|it| is_custom(it)).map(|it| scale_query(it, cache)).collect()
}

fn scale_query(owner: &Meta, cache: &ClusterCache) -> PlanQuery {
    PlanQuery::scale(&owner.key, &cache.version_of(&owner.key))
}

/// The object's desired replicas, if its kind has them.
fn replicas(object: &Object) -> Option<i64> {
    match object {
        Object::Deployment(it) => Some(it.replicas),
        Object::ReplicaSet(it) => Some(it.replicas),
        Object::ReplicationController(it) => Some(it.replicas),
        Object::StatefulSet(it) => Some(it.replicas),
        _ => None,
    }
}

fn compute_status(
    pdb: &DisruptionBudget,
    pods: &[&Arc<Pod>],
    ctx: &ReconcileContext<'_>,
) -> DisruptionBudgetStatus {
    let (expected, desired) = expected_and_desired(pdb, pods, ctx);
    let is_healthy = |it: &&&Arc<Pod>| it.is_ready() && !it.meta.is_terminating();
    let healthy = i64::try_from(pods.iter().filter(is_healthy).count()).unwrap_or(i64::MAX);
    let allowed = if expected > 0 { (healthy - desired).max(0) } else { 0 };
    let mut status = DisruptionBudgetStatus {
        observed_generation: pdb.meta.generation,
        expected,
        desired_healthy: desired,
        healthy,
        allowed,
        conditions: pdb.status.conditions.clone(),
    };
    let (value, reason) =
        if allowed > 0 { ("True", "SufficientPods") } else { ("False", "InsufficientPods") };
    let current = Condition::find(&status.conditions, DISRUPTION_ALLOWED);
    if current.is_none_or(|it| it.status != value || it.reason != reason) {
        conditions::set(&mut status.conditions, DISRUPTION_ALLOWED, (value, reason, ""), ctx.now);
    }
    status
}

/// Returns the expected pod count and the desired number of healthy pods.
fn expected_and_desired(
    pdb: &DisruptionBudget,
    pods: &[&Arc<Pod>],
    ctx: &ReconcileContext<'_>,
) -> (i64, i64) {
    use kactor_cache::workloads::IntOrPercent::Int;
    if let Some(max_unavailable) = pdb.max_unavailable {
        let expected = expected_pods(pods, ctx);
        return (expected, (expected - max_unavailable.round_up(expected)).max(0));
    }
    match pdb.min_available {
        Some(Int(min_available)) => (i64::try_from(pods.len()).unwrap_or(i64::MAX), min_available),
        Some(min_available) => {
            let expected = expected_pods(pods, ctx);
            (expected, min_available.round_up(expected))
        }
        None => (0, 0),
    }
}

/// Sums the sizes of the pods' controllers, each counted once. A pod without a controller of known size counts as 1.
fn expected_pods(pods: &[&Arc<Pod>], ctx: &ReconcileContext<'_>) -> i64 {
    let mut sizes: BTreeMap<Uid, i64> = BTreeMap::new();
    for pod in pods {
        let (uid, size) = size_of_owner(pod, ctx).unwrap_or((pod.meta.uid.clone(), 1));
        sizes.insert(uid, size);
    }
    sizes.values().sum()
}

/// Ignores an owner in another namespace.
fn owner_of<'a>(pod: &Pod, cache: &'a ClusterCache) -> Option<&'a Arc<Meta>> {
    let owner = cache.by_uid(&pod.meta.controller()?.uid)?;
    (owner.namespace() == pod.meta.namespace()).then_some(owner)
}

fn size_of_owner(pod: &Pod, ctx: &ReconcileContext<'_>) -> Option<(Uid, i64)> {
    let cache = ctx.cache;
    let owner = owner_of(pod, cache)?;
    // During a rollout, a Deployment's ReplicaSets add up to more than its `replicas`.
    let parent = owner.controller().and_then(|it| cache.by_uid(&it.uid));
    let owner = parent.filter(|it| cache.deployments().get(&it.key).is_some()).unwrap_or(owner);
    let size = if is_custom(owner) {
        let response = ctx.observations.query_results.get(&scale_query(owner, cache))?;
        json::int(response.as_ref().ok()?, "/spec/replicas").unwrap_or(0)
    } else {
        replicas(cache.object(&owner.key)?)?
    };
    Some((owner.uid.clone(), size))
}

/// Always includes the counts, because kubectl and autoscalers read zeros.
fn status_to_json(status: &DisruptionBudgetStatus) -> serde_json::Value {
    let mut conditions = conditions::values(&status.conditions);
    for it in conditions.as_array_mut().into_iter().flatten() {
        it["observedGeneration"] = status.observed_generation.into();
        if it["message"].is_null() {
            it["message"] = "".into();
        }
    }
    json!({
        "observedGeneration": status.observed_generation,
        "expectedPods": status.expected,
        "desiredHealthy": status.desired_healthy,
        "currentHealthy": status.healthy,
        "disruptionsAllowed": status.allowed,
        "conditions": conditions,
    })
}

// Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.
#[cfg(test)]
mod tests {
    use kactor_cache::fixture::key_of;

    use super::*;
    use crate::plan::{Observations, PlanOperation, RequestFailure};
    use crate::testing::{self, FakeCluster};

    const PODS: &str = "
deploy/web  replicas=4
rs/web-1    owner=deploy/web app=web replicas=3
pod/a       owner=rs/web-1 app=web ready
pod/b       owner=rs/web-1 app=web ready
pod/c       owner=rs/web-1 app=web
pod/d       owner=rs/web-1 app=web ready deleting=5
";

    #[track_caller]
    fn assert_counts(spec: &str, expected: [i64; 4]) {
        let cluster = format!("{PODS}\npdb/web {spec} <- subject");
        let fixture = kactor_cache::fixture::parse(&cluster);
        let observations = Observations::default();
        let now = kactor_protocol::Timestamp::from_seconds(9);
        let ctx = ReconcileContext {
            cache: fixture.cache(),
            key: fixture.subject(),
            observations: &observations,
            now,
        };
        let pdb = fixture.cache().disruption_budgets().get(fixture.subject()).unwrap();
        let pods = fixture.cache().pods().selected("default", &pdb.selector);
        let it = compute_status(pdb, &pods, &ctx);
        assert_eq!([it.expected, it.desired_healthy, it.healthy, it.allowed], expected, "{spec}");
    }

    #[test]
    fn expected_count_comes_from_controllers() {
        assert_counts(".spec.minAvailable=1", [4, 1, 2, 1]);
        assert_counts(".spec.minAvailable=2", [4, 2, 2, 0]);
        assert_counts(".spec.minAvailable=\"30%\"", [4, 2, 2, 0]);
        assert_counts(".spec.maxUnavailable=3", [4, 1, 2, 1]);
        assert_counts(".spec.maxUnavailable=\"60%\"", [4, 1, 2, 1]);
        assert_counts(".spec.maxUnavailable=9", [4, 0, 2, 2]);
    }

    #[test]
    fn supports_all_built_in_scalable_kinds() {
        for owner in ["sts/db", "rc/db", "rs/db"] {
            let pod = format!("pod/db-0 owner={owner} app=db ready");
            let pdb = "pdb/db .spec.maxUnavailable=1 <- subject";
            let cluster = format!("{owner} replicas=5\n{pod}\n{pdb}");
            let plan = testing::plan(&DisruptionController, &cluster, 5);
            assert!(plan.to_string().contains(r#""expectedPods":5"#), "{owner}: {plan}");
        }
    }

    #[test]
    fn queries_scale_of_custom_resources() {
        let cluster = "
widget/db
pod/a   owner=widget/db app=db ready
pdb/db  .spec.maxUnavailable=1 <- subject
";
        let fixture = kactor_cache::fixture::parse(cluster);
        let plan = |results| {
            let observations = Observations { query_results: results, ..Observations::default() };
            let now = kactor_protocol::Timestamp::from_seconds(9);
            let ctx = ReconcileContext {
                cache: fixture.cache(),
                key: fixture.subject(),
                observations: &observations,
                now,
            };
            DisruptionController.reconcile(&ctx, &mut ())
        };
        let first = plan(BTreeMap::new());
        assert_eq!(first.to_string(), "query widgets.example.com/db/scale\n");
        let PlanOperation::Query(query) = &first.requests[0].operation else { panic!("{first}") };
        let (code, reason, message) =
            (404, "NotFound".to_owned(), "no scale subresource".to_owned());
        for (response, expected) in [
            (Ok(Arc::new(json!({"spec": {"replicas": 3}}))), r#""expectedPods":3"#),
            (Err(RequestFailure { code, reason, message }), r#""expectedPods":1"#),
        ] {
            let status = plan(BTreeMap::from([(query.clone(), response)])).to_string();
            assert!(status.contains(expected), "{status}");
        }
    }

    #[test]
    fn writes_status_only_when_pods_change() {
        let mut fake = FakeCluster::new(&format!("{PODS}\npdb/web .spec.minAvailable=1"));
        fake.settle(&DisruptionController);
        let status = fake.fixture.body(&key_of("pdb/web")).unwrap()["status"].clone();
        assert_eq!(status["conditions"][0]["reason"], "SufficientPods");
        assert_eq!(status["observedGeneration"], 1);
        fake.log.clear();
        fake.settle(&DisruptionController);
        assert!(fake.log.is_empty(), "nothing has changed: {:?}", fake.log);
        let deletion = fake.fixture.delete(&key_of("pod/a"));
        let keys =
            crate::testing::affected_keys(&DisruptionController, &deletion, fake.fixture.cache());
        assert_eq!(keys, [key_of("pdb/web")]);
        fake.reconcile(&DisruptionController, &keys[0]);
        let status = fake.fixture.body(&key_of("pdb/web")).unwrap()["status"].clone();
        assert_eq!(status["disruptionsAllowed"], 0);
        assert_eq!(status["conditions"][0]["reason"], "InsufficientPods");
    }

    #[test]
    fn pdb_without_pods_allows_no_disruptions() {
        let plan =
            testing::plan(&DisruptionController, "pdb/web .spec.minAvailable=1 <- subject", 5);
        assert!(plan.to_string().contains("\"disruptionsAllowed\":0"), "{plan}");
    }
}
