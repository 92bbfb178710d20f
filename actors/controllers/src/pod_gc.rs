//! Pod garbage collector: deletes pods that no node will ever terminate.
//!
//! Follows Kubernetes' pkg/controller/podgc. It deletes pods bound to a Node that has been gone for some time,
//! terminating pods that are unscheduled or on an out-of-service Node, and the oldest terminated pods beyond a
//! threshold.

use std::sync::Arc;
use std::time::Duration;

use kactor_cache::watches::{self, Watches};
use kactor_cache::{ClusterCache, Node, Object, ObjectChange, Pod};
use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;
use serde_json::json;

use crate::conditions;
use crate::controller::{Controller, ReconcileContext};
use crate::node_taints::OUT_OF_SERVICE;
use crate::plan::{Plan, RequestVerb};

/// How long a Node must be gone before its pods are deleted, because it may be recreated under the same name.
const MISSING_NODE_GRACE_PERIOD: Duration = Duration::from_secs(40);

pub struct PodGarbageCollector {
    /// How many terminated pods are kept (kube-controller-manager's `--terminated-pod-gc-threshold`).
    pub terminated_pods_max: usize,
}

/// When the pod's Node was first seen missing.
#[derive(Debug, Default)]
pub struct MissingNode {
    since: Option<Timestamp>,
}

impl Controller for PodGarbageCollector {
    const NAME: &'static str = "pod-garbage-collector";
    const WATCHES: Watches = Watches::Only(&[watches::PODS, watches::NODES]);
    const HAS_TIMERS: bool = true;
    type KeyState = MissingNode;

    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        let out_of_service_state = |it: &Option<Object>| match it {
            Some(Object::Node(node)) => Some((node.meta.uid.clone(), is_out_of_service(node))),
            _ => None,
        };
        match change.object() {
            Some(Object::Pod(pod)) if change.after.is_some() => {
                let is_candidate = match pod.node.as_deref() {
                    None => pod.meta.is_terminating(),
                    Some(node) => node_of(node, cache)
                        .is_none_or(|it| pod.meta.is_terminating() && is_out_of_service(it)),
                };
                let candidate = is_candidate.then_some(pod);
                let surplus = pod.is_terminal().then(|| self.surplus(cache)).into_iter().flatten();
                candidate.into_iter().chain(surplus).map(|it| it.meta.key.clone()).collect()
            }
            // Ignore heartbeats.
            Some(Object::Node(node))
                if out_of_service_state(&change.before) != out_of_service_state(&change.after) =>
            {
                cache.pods().on_node(node.name()).map(|it| it.meta.key.clone()).collect()
            }
            _ => Vec::new(),
        }
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, missing: &mut MissingNode) -> Plan {
        let mut plan = Plan::new();
        let Some(pod) = ctx.cache.pods().get(ctx.key) else {
            return plan;
        };
        let is_surplus =
            pod.is_terminal() && self.surplus(ctx.cache).any(|it| it.meta.key == *ctx.key);
        match &pod.node {
            None if pod.meta.is_terminating() => fail_and_delete(&mut plan, pod, ctx.now, None),
            Some(node) if is_node_missing(node, ctx.cache) => {
                let since = *missing.since.get_or_insert(ctx.now);
                self.delete_orphan(&mut plan, pod, since, ctx);
            }
            Some(node)
                if pod.meta.is_terminating()
                    && node_of(node, ctx.cache).is_some_and(is_out_of_service) =>
            {
                fail_and_delete(&mut plan, pod, ctx.now, None);
            }
            _ => {
                missing.since = None;
                if is_surplus {
                    plan.delete_with(&pod.meta, None, Some(0));
                }
            }
        }
        plan
    }
}

impl PodGarbageCollector {
    /// The oldest terminated pods beyond the threshold.
    fn surplus<'a>(&self, cache: &'a ClusterCache) -> impl Iterator<Item = &'a Arc<Pod>> + use<'a> {
        let terminated = cache.pods().terminal();
        let n_surplus = terminated.len().saturating_sub(self.terminated_pods_max);
        terminated.take(n_surplus)
    }

    /// After the grace period, confirms with a live read that the Node is gone, because deletion is irreversible.
    fn delete_orphan(
        &self,
        plan: &mut Plan,
        pod: &Pod,
        since: Timestamp,
        ctx: &ReconcileContext<'_>,
    ) {
        let due = since.plus(MISSING_NODE_GRACE_PERIOD);
        if ctx.now < due {
            plan.requeue_at(due);
            return;
        }
        let Some(node) = pod.node.as_deref().and_then(|it| Key::new("", "nodes", "", it).ok())
        else {
            return;
        };
        match ctx.observations.live_read(&node) {
            Some(Err(failure)) if failure.code == 404 => {
                fail_and_delete(plan, pod, ctx.now, Some("PodGC: node no longer exists"));
            }
            Some(Ok(_)) => {} // the Node is back; its change requeues this pod
            _ => {
                plan.add(node, crate::plan::PlanOperation::Get);
            }
        }
    }
}

fn node_of<'a>(name: &str, cache: &'a ClusterCache) -> Option<&'a Node> {
    cache.nodes().get(&Key::new("", "nodes", "", name).ok()?).map(|it| &**it)
}

/// Whether the Node is not ready and has the out-of-service taint.
fn is_out_of_service(node: &Node) -> bool {
    !node.ready().is_some_and(|it| it.is_true())
        && node.taints.iter().any(|it| it.key == OUT_OF_SERVICE)
}

fn is_node_missing(node: &str, cache: &ClusterCache) -> bool {
    Key::new("", "nodes", "", node).is_ok_and(|it| cache.nodes().get(&it).is_none())
}

/// Marks the pod as `Failed`, so that watchers see the outcome, then deletes it without a grace period.
fn fail_and_delete(plan: &mut Plan, pod: &Pod, now: Timestamp, message: Option<&str>) {
    if !pod.is_terminal() {
        let updated = message
            .and_then(|it| conditions::with_disruption_target(pod, "DeletionByPodGC", it, now));
        let conditions = updated.unwrap_or_else(|| pod.conditions.clone());
        let status = json!({"phase": "Failed", "conditions": conditions::values(&conditions)});
        plan.patch_status_if_unchanged(&pod.meta, status);
    }
    plan.delete_with(&pod.meta, None, Some(0));
    debug_assert!(plan.requests.iter().all(|it| it.operation.verb() != RequestVerb::Create));
}

// Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{Observations, PlannedRequestOutcome, RequestFailure};
    use crate::testing::FakeCluster;
    use expect_test::expect;
    use kactor_cache::fixture::{self, key_of};

    #[test]
    fn deletes_orphaned_pod_after_grace_period_and_live_read() {
        let fixture = fixture::parse("pod/a node=gone phase=Running <- subject");
        let gc = PodGarbageCollector { terminated_pods_max: 10 };
        let mut missing = MissingNode::default();
        let mut reconcile_at = |now: u64, observations: &Observations| {
            let now = Timestamp::from_seconds(now);
            let ctx = ReconcileContext {
                cache: fixture.cache(),
                key: fixture.subject(),
                observations,
                now,
            };
            gc.reconcile(&ctx, &mut missing).to_string()
        };
        assert_eq!(reconcile_at(100, &Observations::default()), "requeue at 140s\n");
        assert_eq!(reconcile_at(140, &Observations::default()), "get node/gone\n");
        let not_found =
            RequestFailure { code: 404, reason: "NotFound".into(), message: String::new() };
        let outcome = PlannedRequestOutcome {
            key: key_of("node/gone"),
            verb: RequestVerb::Get,
            result: Err(not_found),
        };
        let observations = Observations { outcomes: vec![outcome], ..Observations::default() };
        expect![[r#"
            status pod/a {"conditions":[{"lastTransitionTime":"1970-01-01T00:02:20Z","message":"PodGC: node no longer exists","observedGeneration":1,"reason":"DeletionByPodGC","status":"True","type":"DisruptionTarget"}],"phase":"Failed"}
            delete pod/a grace=0
        "#]]
        .assert_eq(&reconcile_at(140, &observations));
    }

    #[test]
    fn deletes_oldest_terminated_pods_beyond_threshold() {
        let mut fake = FakeCluster::new(
            "
pod/a phase=Succeeded created=30 node=n
pod/b phase=Failed created=10 node=n
pod/c phase=Succeeded created=20 node=n
pod/d phase=Running created=1 node=n
node/n
",
        );
        fake.settle(&PodGarbageCollector { terminated_pods_max: 1 });
        let remaining: Vec<_> = fake.field("pods", "/x").into_iter().map(|it| it.0).collect();
        assert_eq!(remaining, ["a", "d"]);
    }

    #[test]
    fn deletes_unscheduled_terminating_pod() {
        let fixture = fixture::parse("pod/a deleting=5 finalizer=x <- subject");
        let (observations, now) = (Observations::default(), Timestamp(0));
        let ctx = ReconcileContext {
            cache: fixture.cache(),
            key: fixture.subject(),
            observations: &observations,
            now,
        };
        let plan = PodGarbageCollector { terminated_pods_max: 1 }
            .reconcile(&ctx, &mut MissingNode::default());
        assert!(plan.to_string().ends_with("delete pod/a grace=0\n"), "{plan}");
    }

    #[test]
    fn deletes_terminating_pods_on_out_of_service_node() {
        let out_of_service = format!("taint={OUT_OF_SERVICE}=nodeshutdown:NoExecute");
        let deleted =
            "status pod/a {\"conditions\":null,\"phase\":\"Failed\"}\ndelete pod/a grace=0\n";
        for (node, pod, expected) in [
            (format!("ready=Unknown {out_of_service}"), "deleting=5", deleted),
            (format!("ready=Unknown {out_of_service}"), "deleting=5 phase=Unknown", deleted),
            (format!("ready=Unknown {out_of_service}"), "", ""),
            (format!("ready=True {out_of_service}"), "deleting=5", ""),
            ("ready=Unknown".to_owned(), "deleting=5", ""),
        ] {
            let cluster = format!("node/n {node}\npod/a node=n {pod} <- subject");
            let plan =
                crate::testing::plan(&PodGarbageCollector { terminated_pods_max: 9 }, &cluster, 9);
            assert_eq!(plan.to_string(), expected, "{cluster}");
        }
    }

    #[test]
    fn requeues_only_deletion_candidates() {
        let gc = PodGarbageCollector { terminated_pods_max: 1 };
        let cluster = &format!(
            "node/n ready=Unknown\npod/a node=n\npod/b node=n phase=Failed
            node/out ready=Unknown taint={OUT_OF_SERVICE}:NoExecute"
        );
        for (change, expected) in [
            ("node/n ready=Unknown@9", &[][..]),
            ("pod/a node=n ready", &[]),
            (&*format!("node/n ready=Unknown taint={OUT_OF_SERVICE}:NoExecute"), &["a", "b"]),
            ("pod/a node=n deleting=5", &[]),
            ("pod/c node=out deleting=5", &["c"]),
            ("pod/c deleting=5", &["c"]),
            ("pod/c node=gone", &["c"]),
            ("pod/c node=n phase=Succeeded created=5", &["b"]),
        ] {
            let mut fixture = fixture::parse(cluster);
            let keys =
                crate::testing::affected_keys(&gc, &fixture.apply_line(change), fixture.cache());
            assert_eq!(keys.iter().map(Key::name).collect::<Vec<_>>(), expected, "{change}");
        }
        let mut fixture = fixture::parse(cluster);
        assert_eq!(
            crate::testing::affected_keys(&gc, &fixture.delete(&key_of("node/n")), fixture.cache())
                .len(),
            2
        );
    }
}
