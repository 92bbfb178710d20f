//! Tracks pods that wait for extenders' preempt responses. Victims are only evicted after the response, and only if
//! evicting them still makes the pod fit.

use std::sync::Arc;

use kactor_cache::ClusterCache;
use kactor_protocol::Uid;
use kactor_protocol::store::Key;

use crate::extender_api::{Extender, PodsByNode};
use crate::plugin::dry_run::{CandidateFound, NodeDryRun, PreemptionCandidate, PreemptionResult};
use crate::plugin::fit_error::FitError;
use crate::plugin::profile::Profile;
use crate::plugin::{PendingPod, Verdict};
use crate::scheduler::{Scheduler, SchedulerStep};

const NO_CANDIDATE: &str = "no candidate node for preemption";

/// The preempt calls for one pod. The pod is not retried before they complete.
#[derive(Debug, Clone, PartialEq)]
pub struct PreemptionQuery {
    pub pod: Key,
    pub uid: Uid,
    pub extenders: Vec<Arc<Extender>>,
    /// The preemption candidates: nodes, each with its victims.
    pub candidates: Vec<PreemptionCandidate>,
    /// The pods that run on the candidate nodes.
    pub pods_by_node: PodsByNode,
}

pub(super) struct PendingPreemptCall {
    pod: Key,
    fit_error: FitError,
    /// The scheduler's count of cluster events when the call started, to detect events during the call.
    n_cluster_events: u64,
    response: Option<Result<Vec<PreemptionCandidate>, String>>,
}

impl Scheduler {
    pub(super) fn query_preemption_extenders(
        &mut self,
        pending_pod: &PendingPod,
        extenders: Vec<Arc<Extender>>,
        candidates: Vec<PreemptionCandidate>,
        fit_error: FitError,
        cache: &ClusterCache,
        step: &mut SchedulerStep,
    ) {
        let pods_on = |candidate: &PreemptionCandidate| {
            let bound = cache.pods().on_node(&candidate.node);
            let bound = bound.map(|it| (it.meta.uid.clone(), it.meta.key.clone()));
            // Add the victims, because a victim that is only assumed on the node is not among its bound pods.
            let victims = candidate.victims.iter().map(|it| (it.1.clone(), it.0.clone()));
            (candidate.node.clone(), bound.chain(victims).collect())
        };
        let pods_by_node = candidates.iter().map(pods_on).collect();
        let (pod, uid) = (pending_pod.key.clone(), Uid::from(pending_pod.uid.as_str()));
        let n_cluster_events = self.extender_calls.n_cluster_events;
        let call =
            PendingPreemptCall { pod: pod.clone(), fit_error, n_cluster_events, response: None };
        self.extender_calls.preempt_calls.insert(pending_pod.uid.clone(), call);
        step.preemption_queries.push(PreemptionQuery {
            pod,
            uid,
            extenders,
            candidates,
            pods_by_node,
        });
    }

    /// Stores the candidates that the extenders accepted, or their error. The next step acts on this result.
    pub fn finish_preemption_query(
        &mut self,
        query: &PreemptionQuery,
        response: Result<Vec<PreemptionCandidate>, String>,
    ) {
        if let Some(call) = self.extender_calls.preempt_calls.get_mut(query.uid.as_str()) {
            call.response = Some(response);
        }
    }

    pub(super) fn process_preemption_results(
        &mut self,
        cache: &ClusterCache,
        step: &mut SchedulerStep,
    ) {
        let completed =
            self.extender_calls.preempt_calls.iter().filter(|it| it.1.response.is_some());
        let completed: Vec<String> = completed.map(|it| it.0.clone()).collect();
        for uid in completed {
            let Some(PendingPreemptCall {
                pod,
                fit_error,
                n_cluster_events,
                response: Some(response),
            }) = self.extender_calls.preempt_calls.remove(&uid)
            else {
                continue;
            };
            let pending_pod = self.queue.get(&pod).filter(|it| it.uid == uid).cloned();
            let profile =
                pending_pod.as_ref().and_then(|it| self.profile_of(&it.spec.scheduler_name));
            let (Some(profile), Some(pending_pod)) = (profile.cloned(), pending_pod) else {
                continue; // The pod was deleted.
            };
            match response
                .map(|candidates| self.best_candidate(&profile, &pending_pod, candidates, cache))
            {
                Ok(Some(result)) => {
                    self.preempt(&pending_pod, result, cache, fit_error, step);
                    self.requeue_if_events_missed(&pod, n_cluster_events);
                }
                Ok(None) => self.queue.requeue(&pod),
                Err(error) => {
                    self.preempt(
                        &pending_pod,
                        PreemptionResult::NotEligible(error),
                        cache,
                        fit_error,
                        step,
                    );
                    self.queue.requeue(&pod); // No cluster event helps; retry after the backoff.
                }
            }
        }
    }

    /// Picks the best candidate on which the pod fits without the victims. Returns `None` if the pod now fits on a
    /// candidate without preemption.
    fn best_candidate(
        &mut self,
        profile: &Profile,
        pending_pod: &PendingPod,
        mut candidates: Vec<PreemptionCandidate>,
        cache: &ClusterCache,
    ) -> Option<PreemptionResult> {
        for candidate in &mut candidates {
            // A victim may have been replaced by a pod of the same name.
            candidate.victims.retain(|(key, uid)| cache.meta(key).is_some_and(|it| it.uid == *uid));
        }
        if let Some(plugin) = profile.post_filters().next() {
            plugin.rank(&mut candidates, cache);
        }
        let mut best = None;
        for candidate in candidates {
            let Some(node) = self.nodes.index_of(&candidate.node) else { continue };
            let is_on_node = |it: &Key| self.nodes.node_of(it) == Some(&candidate.node);
            let victims: Vec<Key> =
                candidate.victims.iter().map(|it| it.0.clone()).filter(is_on_node).collect();
            let mut dry_run = NodeDryRun::begin(profile, pending_pod, &mut self.nodes, node);
            if dry_run.verdict() == Verdict::Fits {
                return None;
            }
            if best.is_none() {
                victims.iter().for_each(|it| dry_run.remove_pod(it));
                best = (dry_run.verdict() == Verdict::Fits)
                    .then_some(CandidateFound { node, victims });
            }
        }
        best.or_else(|| Some(PreemptionResult::NotEligible(NO_CANDIDATE.to_owned())))
    }
}
