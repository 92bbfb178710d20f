//! Resets the `DisruptionTarget` condition of a pod that was marked for disruption but never deleted.
//!
//! Otherwise a later failure of the pod would look like a disruption, and a Job's pod failure policy might ignore it.

use std::time::Duration;

use kactor_cache::Pod;
use kactor_protocol::Timestamp;
use serde_json::json;

use crate::conditions::{self, DISRUPTION_TARGET};
use crate::plan::Plan;

/// How long the component that set the condition has to delete the pod (stalePodDisruptionTimeout in Kubernetes).
const STALE_AFTER: Duration = Duration::from_secs(120);
/// A condition with this reason never becomes stale: a node that terminates a pod may take any amount of time, and does
/// not delete the pod.
const TERMINATION_BY_KUBELET: &str = "TerminationByKubelet";

/// When the pod's `DisruptionTarget` condition becomes stale; `None` if it never does.
pub(super) fn stale_at(pod: &Pod) -> Option<Timestamp> {
    let condition = pod
        .condition(DISRUPTION_TARGET)
        .filter(|it| it.is_true() && it.reason != TERMINATION_BY_KUBELET)?;
    pod.is_active().then(|| condition.last_transition.unwrap_or(Timestamp::EPOCH).plus(STALE_AFTER))
}

pub(super) fn reset_if_stale(plan: &mut Plan, pod: &Pod, now: Timestamp) {
    match stale_at(pod) {
        None => {}
        Some(stale_time) if stale_time > now => plan.requeue_at(stale_time),
        Some(_) => {
            let new_conditions =
                conditions::with_pod_condition(pod, DISRUPTION_TARGET, ("False", "", ""), now);
            plan.patch_status_if_unchanged(
                &pod.meta,
                json!({"conditions": conditions::values(&new_conditions)}),
            );
        }
    }
}

// Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.
#[cfg(test)]
mod tests {
    use kactor_cache::fixture::key_of;

    use crate::disruption::DisruptionController;
    use crate::taint_eviction::TaintEvictionController;
    use crate::testing::{self, FakeCluster};

    fn pod(reason: &str, attributes: &str) -> String {
        format!(
            r#"pod/a node=n {attributes} .status.conditions=[{{"type":"DisruptionTarget","status":"True","reason":"{reason}","lastTransitionTime":"1970-01-01T00:00:10Z"}}] <- subject"#
        )
    }

    #[test]
    fn resets_condition_after_two_minutes() {
        let preempted = "PreemptionByScheduler";
        for (cluster, now, expected) in [
            (pod(preempted, ""), 129, "True"),
            (pod(preempted, ""), 130, "False"),
            (pod(preempted, "deleting=40"), 130, "True"),
            (pod(preempted, "phase=Failed"), 130, "True"),
            (pod("TerminationByKubelet", ""), 130, "True"),
        ] {
            let mut fake = FakeCluster { now, ..FakeCluster::new(&cluster) };
            fake.settle(&DisruptionController);
            assert_eq!(
                fake.field("pods", "/status/conditions/0/status")[0].1,
                expected,
                "{cluster}"
            );
        }
        let early = testing::plan(&DisruptionController, &pod(preempted, ""), 20);
        assert_eq!(early.to_string(), "requeue at 130s\n");
    }

    #[test]
    fn later_disruption_sets_condition_again() {
        let cluster = format!("node/n taint=t:NoExecute\n{}", pod("x", "finalizer=f"));
        let mut fake = FakeCluster { now: 130, ..FakeCluster::new(&cluster) };
        fake.settle(&DisruptionController);
        fake.reconcile(&TaintEvictionController, &key_of("pod/a"));
        assert_eq!(
            fake.field("pods", "/status/conditions/0/reason")[0].1,
            "DeletionByTaintManager"
        );
    }
}
