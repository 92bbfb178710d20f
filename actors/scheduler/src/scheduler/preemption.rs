//! Preemption for unschedulable pods: selects the victims and nominates the pod to their node.

use std::sync::Arc;

use kactor_cache::ClusterCache;
use kactor_protocol::Uid;
use kactor_protocol::store::Key;

use super::{Scheduler, SchedulerStep};
use crate::plugin::dry_run::{CandidateFound, NoCandidate, PreemptionContext, PreemptionResult};
use crate::plugin::fit_error::FitError;
use crate::plugin::profile::Profile;
use crate::plugin::{PendingPod, QueueingHint};

/// The API writes of one preemption. The pod is not retried before they complete.
#[derive(Debug, Clone, PartialEq)]
pub struct PreemptRequest {
    pub pod: Key,
    pub uid: Uid,
    /// The pod's `schedulerName`.
    pub scheduler: String,
    pub node: Arc<str>,
    /// The pods to delete, each with the generation to report in its `DisruptionTarget` condition.
    pub victims: Vec<(Key, Uid, i64)>,
    /// Lower-priority pods nominated to the node, whose nomination must be cleared.
    pub displaced: Vec<(Key, Uid)>,
}

impl PreemptRequest {
    /// Whether the pod is still pending. It may have been deleted or bound while the request was queued.
    pub(crate) fn is_still_needed(&self, cache: &ClusterCache) -> bool {
        let pod = cache.pods().get(&self.pod).filter(|it| it.meta.uid == self.uid);
        pod.is_some_and(|it| it.node.is_none() && it.is_active())
    }
}

impl Scheduler {
    /// Runs PostFilter for a pod that fits on no node.
    pub(super) fn run_post_filter(
        &mut self,
        profile: &Profile,
        pending_pod: &PendingPod,
        cache: &ClusterCache,
        fit_error: FitError,
        step: &mut SchedulerStep,
    ) {
        let plugin = profile.post_filters().next().filter(|_| !fit_error.by_node.is_empty());
        let Some(plugin) = plugin else {
            return self.handle_unschedulable(pending_pod, fit_error, None, step);
        };
        let extenders = self.extender_calls.preemption_extenders(pending_pod);
        if !extenders.is_empty() && self.extender_calls.defer_if_busy(pending_pod) {
            return;
        }
        let mut context =
            PreemptionContext::new(profile, pending_pod, &mut self.nodes, cache, &fit_error);
        let result = if extenders.is_empty() {
            plugin.preempt(&mut context)
        } else {
            // `rooms` is the plugin API's name for finding preemption candidates.
            match plugin.rooms(&mut context) {
                Ok(candidates) => {
                    return self.query_preemption_extenders(
                        pending_pod,
                        extenders,
                        candidates,
                        fit_error,
                        cache,
                        step,
                    );
                }
                Err(failure) => failure,
            }
        };
        self.preempt(pending_pod, result, cache, fit_error, step);
    }

    /// Requests the preemption that was found, or records in `fit_error` why there is none.
    pub(super) fn preempt(
        &mut self,
        pending_pod: &PendingPod,
        result: PreemptionResult,
        cache: &ClusterCache,
        mut fit_error: FitError,
        step: &mut SchedulerStep,
    ) {
        let previous_nomination = self.nodes.nominated.node_of(&pending_pod.key).cloned();
        let request = match result {
            CandidateFound { node, victims } => {
                let node = self.nodes.name(node).clone();
                self.nominate(pending_pod, &node, &victims, cache)
            }
            PreemptionResult::NotEligible(reason) => {
                fit_error.preemption = Some(reason);
                None
            }
            NoCandidate(reason) => {
                fit_error.preemption = Some(reason);
                self.nodes.nominated.remove(&pending_pod.key);
                None
            }
        };
        if previous_nomination.is_some()
            && previous_nomination.as_ref() != self.nodes.nominated.node_of(&pending_pod.key)
        {
            self.requeue_for(QueueingHint::PodLeft); // the pod's previous nomination no longer reserves capacity
        }
        self.handle_unschedulable(pending_pod, fit_error, request, step);
    }

    fn nominate(
        &mut self,
        pending_pod: &PendingPod,
        node: &Arc<str>,
        victims: &[Key],
        cache: &ClusterCache,
    ) -> Option<PreemptRequest> {
        let pod = cache.pods().get(&pending_pod.key)?;
        let uid_of = |key: &Key| Some((key.clone(), cache.pods().get(key)?.meta.uid.clone()));
        let lower_priority_pods = self.nodes.nominated.on(node);
        let lower_priority_pods =
            lower_priority_pods.filter(|it| it.spec.priority < pending_pod.spec.priority);
        let displaced: Vec<(Key, Uid)> =
            lower_priority_pods.filter_map(|it| uid_of(&it.key)).collect();
        displaced.iter().for_each(|it| self.nodes.nominated.remove(&it.0));
        self.nodes.nominated.put(pod, node);
        let is_terminating =
            |key: &&Key| cache.pods().get(key).is_some_and(|it| it.meta.is_terminating());
        let identify = |key: &Key| {
            let meta = &cache.pods().get(key)?.meta;
            Some((key.clone(), meta.uid.clone(), meta.generation))
        };
        let victims: Vec<(Key, Uid, i64)> =
            victims.iter().filter(|it| !is_terminating(it)).filter_map(identify).collect();
        if victims.is_empty() && displaced.is_empty() {
            return None; // all victims are already terminating
        }
        Some(PreemptRequest {
            pod: pending_pod.key.clone(),
            uid: pod.meta.uid.clone(),
            scheduler: pending_pod.spec.scheduler_name.clone(),
            node: node.clone(),
            victims,
            displaced,
        })
    }

    /// Handles the end of a preemption, successful or not. The pod is retried after its backoff, and waits if victims
    /// are still terminating.
    pub fn finish_preemption(&mut self, request: &PreemptRequest) {
        // The pod may have been replaced by one of the same name, which waits for its own request.
        if self.queue.get(&request.pod).is_some_and(|it| it.uid == request.uid.as_str()) {
            self.queue.requeue(&request.pod);
        }
        request.displaced.iter().for_each(|it| self.queue.requeue_if_unschedulable(&it.0));
    }
}
