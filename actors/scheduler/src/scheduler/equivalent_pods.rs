//! Reuses results for pods that no filter can distinguish: if one is unschedulable, the others in the same step are
//! rejected without evaluating any node.

use std::collections::BTreeSet;

use kactor_protocol::Uid;

use super::{Scheduler, SchedulerStep, SchedulingOutcome};
use crate::builtin_plugins::dynamic_resources::has_class_resources;
use crate::plugin::PendingPod;
use crate::plugin::profile::Profile;
use crate::scheduling_cycle::FEASIBLE_NODES_MIN;

/// Maximum number of distinct unschedulable pods remembered per step; each pod is compared with all of them.
const REJECTED_PODS_MAX: usize = 8;

/// Unschedulable pods and the plugins that rejected them. Valid until a pod is assumed on or nominated to a node.
#[derive(Default)]
pub(super) struct RejectedPods(Vec<(PendingPod, BTreeSet<&'static str>)>);

fn are_equivalent(a: &PendingPod, b: &PendingPod) -> bool {
    a.key.namespace() == b.key.namespace()
        && a.spec == b.spec
        && a.labels == b.labels
        && a.default_spread_selectors() == b.default_spread_selectors()
}

impl Scheduler {
    /// Whether the pod's result is independent of its name and UID. That is not the case if it has PVCs, ResourceClaims
    /// or a nomination, or if extenders or Reserve and Permit plugins apply to it.
    pub(super) fn may_reuse_result(&self, pending_pod: &PendingPod) -> bool {
        let has_no_reserve_or_permit =
            |it: &Profile| it.reserves().next().is_none() && it.permits().next().is_none();
        self.nodes.n_nodes() > FEASIBLE_NODES_MIN
            && self
                .profile_of(&pending_pod.spec.scheduler_name)
                .is_some_and(has_no_reserve_or_permit)
            && self.extender_calls.node_extenders(pending_pod).is_empty()
            && pending_pod.spec.claims.is_empty()
            && pending_pod.spec.device_claims.is_empty()
            && !has_class_resources(pending_pod, &self.nodes)
            && self.nodes.nominated.node_of(&pending_pod.key).is_none()
    }

    /// Rejects the pod if an equivalent pod was rejected in this step. Returns `true` in that case.
    pub(super) fn reject_if_equivalent(
        &mut self,
        pending_pod: &PendingPod,
        rejected: &RejectedPods,
        step: &mut SchedulerStep,
    ) -> bool {
        let Some((evaluated_pod, plugins)) =
            rejected.0.iter().find(|it| are_equivalent(&it.0, pending_pod))
        else {
            return false;
        };
        self.queue.mark_unschedulable(&pending_pod.key, plugins.clone());
        self.evaluation_state.n_reused += self.nodes.n_nodes() as u64;
        let equivalent = (pending_pod.key.clone(), Uid::from(pending_pod.uid.as_str()));
        step.equivalent_pods.entry(evaluated_pod.key.clone()).or_default().push(equivalent);
        true
    }
}

impl RejectedPods {
    /// Records a pod's outcome. Anything but a plain rejection may have changed a node, and so clears the list.
    pub(super) fn record(&mut self, pending_pod: &PendingPod, outcome: Option<&SchedulingOutcome>) {
        match outcome {
            Some(SchedulingOutcome::Unschedulable { fit_error, nominated: None, .. }) => {
                if self.0.len() < REJECTED_PODS_MAX {
                    self.0.push((pending_pod.clone(), fit_error.plugins.clone()));
                }
            }
            _ => self.0.clear(),
        }
    }
}
