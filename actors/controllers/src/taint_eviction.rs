//! Taint eviction controller: evicts pods from nodes with NoExecute taints that they do not tolerate, or tolerate only
//! for a time.
//!
//! Follows Kubernetes' pkg/controller/tainteviction. The work queue's keys are pods. Toleration time counts from the
//! taint's `timeAdded` or, if that is unset, from when the controller first saw the taint. After an outage of the control
//! plane, an unreachable or unready node first gets time to report.

use std::time::Duration;

use kactor_cache::watches::{self, Watches};
use kactor_cache::{ClusterCache, Node, Object, ObjectChange, Pod, Taint, TaintEffect};
use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;
use serde_json::json;

use crate::conditions;
use crate::controller::{Controller, ReconcileContext};
use crate::node_lifecycle::GRACE_PERIOD;
use crate::node_taints;
use crate::plan::{EventSeverity, ObjectEvent, Plan, PlannedRequest};

pub struct TaintEvictionController;

/// When the controller first saw a NoExecute taint on the pod's node.
#[derive(Debug, Default)]
pub struct TaintObservation {
    since: Option<Timestamp>,
}

impl Controller for TaintEvictionController {
    const NAME: &'static str = "node-controller";
    const REPORTER: &'static str = "taint-eviction-controller";
    const WATCHES: Watches = Watches::Only(&[watches::PODS, watches::NODES]);
    const HAS_TIMERS: bool = true;
    type KeyState = TaintObservation;

    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        match change.object() {
            Some(Object::Pod(pod)) => {
                let mut taints = node_of(pod, cache).into_iter().flat_map(|it| &it.taints);
                let may_be_evicted = taints.any(|it| it.effect == TaintEffect::NoExecute);
                may_be_evicted.then(|| pod.meta.key.clone()).into_iter().collect()
            }
            Some(Object::Node(node)) => {
                let taints_of = |it: &Option<Object>| match it {
                    Some(Object::Node(node)) => node.taints.clone(),
                    _ => Vec::new(),
                };
                if taints_of(&change.before) == taints_of(&change.after) {
                    return Vec::new();
                }
                cache.pods().on_node(node.name()).map(|it| it.meta.key.clone()).collect()
            }
            _ => Vec::new(),
        }
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, observation: &mut TaintObservation) -> Plan {
        let mut plan = Plan::new();
        let pod = ctx.cache.pods().get(ctx.key).filter(|it| it.is_active());
        let node = pod.and_then(|it| node_of(it, ctx.cache));
        let (Some(pod), Some(node)) = (pod, node) else {
            return plan;
        };
        let taints: Vec<&Taint> =
            node.taints.iter().filter(|it| it.effect == TaintEffect::NoExecute).collect();
        if taints.is_empty() {
            if observation.since.take().is_some() {
                let message = format!("Cancelling deletion of Pod {}", qualified_name(pod));
                plan.record_event(
                    &pod.meta.key,
                    EventSeverity::Normal,
                    "TaintManagerEviction",
                    message,
                );
            }
            return plan;
        }
        let now = ctx.now;
        let first_seen = *observation.since.get_or_insert(now);
        match eviction_time(pod, &taints, first_seen) {
            EvictionTime::Never => observation.since = None,
            EvictionTime::At(time) if time > now => plan.requeue_at(time),
            EvictionTime::At(_) => {
                let detail = "Taint manager: deleting due to NoExecute taint";
                let message = format!("Marking for deletion Pod {}", qualified_name(pod));
                evict(&mut plan, pod, ("DeletionByTaintManager", detail), now).on_success(
                    ObjectEvent::new(
                        ctx.key,
                        EventSeverity::Normal,
                        "TaintManagerEviction",
                        message,
                    ),
                );
            }
        }
        plan
    }
}

enum EvictionTime {
    Never,
    At(Timestamp),
}

fn node_of<'a>(pod: &Pod, cache: &'a ClusterCache) -> Option<&'a Node> {
    let key = Key::new("", "nodes", "", pod.node.as_deref()?).ok()?;
    cache.nodes().get(&key).map(|it| &**it)
}

/// When the pod's first toleration expires; immediately if a taint is not tolerated at all.
fn eviction_time(pod: &Pod, taints: &[&Taint], first_seen: Timestamp) -> EvictionTime {
    // A pod scheduled after the taint was added gets its full toleration time.
    let scheduled = pod.condition("PodScheduled").and_then(|it| it.last_transition);
    let scheduled_at = scheduled.unwrap_or(pod.meta.created);
    let mut earliest: Option<Timestamp> = None;
    for taint in taints {
        let since = taint.added.map_or(first_seen, |it| it.max(scheduled_at));
        let mut matching = pod.spec.tolerations.iter().filter(|it| it.tolerates(taint)).peekable();
        if matching.peek().is_none() {
            return EvictionTime::At(Timestamp::EPOCH);
        }
        // The shortest `tolerationSeconds` applies, as in Kubernetes. If no toleration has one, the taint is tolerated
        // forever.
        let seconds = matching.filter_map(|it| it.seconds).min();
        if let Some(seconds) = seconds {
            let toleration = Duration::from_secs(u64::try_from(seconds).unwrap_or(0));
            let mut expiry = since.plus(toleration);
            if node_taints::is_eviction_taint(taint) {
                // The node may have recovered while there was no leader, so it needs time to report that.
                expiry = expiry.max(first_seen.plus(toleration.min(GRACE_PERIOD)));
            }
            earliest = Some(earliest.map_or(expiry, |it| it.min(expiry)));
        }
    }
    earliest.map_or(EvictionTime::Never, EvictionTime::At)
}

fn qualified_name(pod: &Pod) -> String {
    format!("{}/{}", pod.meta.namespace(), pod.name())
}

/// Sets the pod's `DisruptionTarget` condition and deletes it.
pub(crate) fn evict<'a>(
    plan: &'a mut Plan,
    pod: &Pod,
    (reason, detail): (&str, &str),
    now: Timestamp,
) -> &'a mut PlannedRequest {
    if let Some(conditions) = conditions::with_disruption_target(pod, reason, detail, now) {
        let status = json!({"conditions": conditions::values(&conditions)});
        plan.patch_status_if_unchanged(&pod.meta, status);
    }
    plan.delete(&pod.meta)
}

// Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    fn plan(pod: &str, node: &str, now: u64) -> String {
        let cluster = format!("pod/a node=n1 {pod} <- subject\nnode/n1 {node}");
        testing::plan(&TaintEvictionController, &cluster, now).to_string()
    }

    #[test]
    fn evicts_immediately_or_when_toleration_expires() {
        let unreachable = "taint=node.kubernetes.io/unreachable:NoExecute@100";
        assert!(plan("", unreachable, 100).contains("delete pod/a"));
        let tolerates = "tolerates=node.kubernetes.io/unreachable:NoExecute:300";
        assert_eq!(plan(tolerates, unreachable, 300), "requeue at 400s\n");
        assert!(
            plan("tolerates=a:NoExecute:300", "taint=a:NoExecute@100", 400)
                .contains("delete pod/a")
        );
        let later = format!("created=200 {tolerates}");
        assert_eq!(
            plan(&later, unreachable, 400),
            "requeue at 500s\n",
            "the pod was created after the taint was added"
        );
        assert_eq!(plan("tolerates=*", unreachable, 4000), "", "tolerated forever");
        assert_eq!(plan("", "taint=x:NoSchedule", 100), "", "only NoExecute evicts pods");
        assert_eq!(plan("phase=Succeeded", unreachable, 100), "");
    }

    #[test]
    fn an_unreachable_node_may_report_first_after_an_outage() {
        let fixture = kactor_cache::fixture::parse(
            "pod/a node=n1 tolerates=node.kubernetes.io/unreachable:NoExecute:300 <- subject
node/n1 taint=node.kubernetes.io/unreachable:NoExecute@100",
        );
        let mut observation = TaintObservation::default();
        for (now, expected) in [(1000, "requeue at 1050s"), (1050, "delete pod/a")] {
            let ctx = ReconcileContext {
                cache: fixture.cache(),
                key: fixture.subject(),
                observations: &crate::plan::Observations::default(),
                now: Timestamp::from_seconds(now),
            };
            let plan = TaintEvictionController.reconcile(&ctx, &mut observation).to_string();
            assert!(plan.contains(expected), "{plan}");
        }
    }

    #[test]
    fn adds_disruption_target_and_keeps_other_conditions() {
        let ready = r#"{"type":"Ready","status":"True","observedGeneration":2}"#;
        let pod = format!("generation=3 .status.conditions=[{ready}]");
        let expected = [
            r#"{"observedGeneration":2,"status":"True","type":"Ready"}"#,
            r#""observedGeneration":3,"reason":"DeletionByTaintManager","status":"True""#,
        ];
        let plan = plan(&pod, "taint=a:NoExecute@100", 100);
        assert!(expected.iter().all(|it| plan.contains(it)), "{plan}");
    }

    #[test]
    fn earliest_of_several_taints_applies() {
        let taints = "taint=a:NoExecute@100 taint=b:NoExecute@100";
        let pod = "tolerates=a:NoExecute:300 tolerates=b:NoExecute:60";
        assert_eq!(plan(pod, taints, 100), "requeue at 160s\n");
        assert!(
            plan("tolerates=a:NoExecute:300", taints, 100).contains("delete"),
            "b is not tolerated"
        );
    }
}
