//! Tracks pods that wait for extenders' filter and prioritize responses, and picks a node from the current state once
//! they arrive.
//!
//! Other pods are scheduled in the meantime. A pod reserves no resources while it waits.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use kactor_cache::ClusterCache;
use kactor_cache::json::fingerprint;
use kactor_protocol::Uid;
use kactor_protocol::store::Key;

use super::extender_preemption::PendingPreemptCall;
use super::{Scheduler, SchedulerStep};
use crate::extender_api::{EXTENDER, Extender, ExtenderResult};
use crate::plugin::dry_run::NodeDryRun;
use crate::plugin::fit_error::{FitError, NodeRejection};
use crate::plugin::profile::Profile;
use crate::plugin::{PendingPod, Verdict};
use crate::scheduling_cycle::{self, ScoredNodes};

/// Maximum number of pods with extender calls in flight. Each request may contain hundreds of Node objects.
const IN_FLIGHT_MAX: usize = 16;
/// Maximum number of deferred pods retried in one step (one iteration of the scheduling loop).
const RETRIES_PER_STEP_MAX: usize = 64;

/// The filter and prioritize calls for one pod. The pod is not retried before they complete.
#[derive(Debug, Clone, PartialEq)]
pub struct ExtenderQuery {
    pub pod: Key,
    pub uid: Uid,
    pub extenders: Vec<Arc<Extender>>,
    /// The nodes that passed the filter plugins.
    pub nodes: Vec<Arc<str>>,
}

struct PendingFilterCall {
    pod: Key,
    scores: BTreeMap<Arc<str>, i64>,
    fit_error: FitError,
    /// The value of `ExtenderCalls::n_cluster_events` when the call started.
    n_cluster_events: u64,
    response: Option<Result<ExtenderResult, String>>,
}

#[derive(Default)]
pub(super) struct ExtenderCalls {
    extenders: Vec<Arc<Extender>>,
    /// By pod UID.
    filter_calls: BTreeMap<String, PendingFilterCall>,
    pub preempt_calls: BTreeMap<String, PendingPreemptCall>,
    deferred: VecDeque<(Key, String)>,
    /// Counts cluster events, which pods with a call in flight would otherwise miss.
    pub n_cluster_events: u64,
}

impl ExtenderCalls {
    pub(super) fn new(extenders: Vec<Arc<Extender>>) -> Self {
        Self { extenders, ..Self::default() }
    }

    /// The extenders that filter or prioritize nodes for this pod.
    pub(super) fn node_extenders(&self, pod: &PendingPod) -> Vec<Arc<Extender>> {
        self.extenders
            .iter()
            .filter(|it| it.evaluates_nodes() && it.is_interested(pod))
            .cloned()
            .collect()
    }

    /// The extenders that take part in preemption for this pod.
    pub(super) fn preemption_extenders(&self, pod: &PendingPod) -> Vec<Arc<Extender>> {
        let extenders = self.extenders.iter();
        extenders.filter(|it| !it.preempt.is_empty() && it.is_interested(pod)).cloned().collect()
    }

    fn is_full(&self) -> bool {
        self.filter_calls.len() + self.preempt_calls.len() >= IN_FLIGHT_MAX
    }

    /// Returns `true` if no call can start for this pod now. At the in-flight limit, the pod is queued for a later
    /// step.
    pub(super) fn defer_if_busy(&mut self, pod: &PendingPod) -> bool {
        if self.filter_calls.contains_key(&pod.uid) || self.preempt_calls.contains_key(&pod.uid) {
            return true;
        }
        if self.is_full() {
            self.deferred.push_back((pod.key.clone(), pod.uid.clone()));
        }
        self.is_full()
    }

    /// Requests an immediate step if deferred pods can proceed.
    pub(super) fn next_deadline(&self) -> Option<Duration> {
        (!self.is_full() && !self.deferred.is_empty()).then_some(Duration::ZERO)
    }

    /// The extender that binds this pod, if any.
    pub(super) fn binder_of(&self, pod: &PendingPod) -> Option<Arc<Extender>> {
        self.extenders.iter().find(|it| !it.bind.is_empty() && it.is_interested(pod)).cloned()
    }
}

impl Scheduler {
    /// Filters and scores the nodes, then requests the extender calls for the feasible ones.
    pub(super) fn query_extenders(
        &mut self,
        profile: &Profile,
        pending_pod: &PendingPod,
        extenders: Vec<Arc<Extender>>,
        cache: &ClusterCache,
        step: &mut SchedulerStep,
    ) {
        if self.extender_calls.defer_if_busy(pending_pod) {
            return;
        }
        let ScoredNodes { feasible, scores, fit_error } = scheduling_cycle::filter_and_score(
            profile,
            pending_pod,
            &mut self.nodes,
            &mut self.evaluation_state,
        );
        self.report_attempt(&pending_pod.key, None, step);
        if feasible.is_empty() {
            return self.run_post_filter(profile, pending_pod, cache, fit_error, step);
        }
        let nodes: Vec<Arc<str>> = feasible.iter().map(|it| self.nodes.name(*it).clone()).collect();
        let scores = nodes.iter().cloned().zip(scores).collect();
        let n_cluster_events = self.extender_calls.n_cluster_events;
        let call = PendingFilterCall {
            pod: pending_pod.key.clone(),
            scores,
            fit_error,
            n_cluster_events,
            response: None,
        };
        self.extender_calls.filter_calls.insert(pending_pod.uid.clone(), call);
        let (pod, uid) = (pending_pod.key.clone(), Uid::from(pending_pod.uid.as_str()));
        step.extender_queries.push(ExtenderQuery { pod, uid, extenders, nodes });
    }

    /// Stores the extenders' result, which the next step acts on.
    pub fn finish_extender_query(
        &mut self,
        query: &ExtenderQuery,
        response: Result<ExtenderResult, String>,
    ) {
        if let Some(call) = self.extender_calls.filter_calls.get_mut(query.uid.as_str()) {
            call.response = Some(response);
        }
    }

    /// Schedules the pods whose calls completed, and retries deferred pods.
    pub(super) fn process_extender_results(
        &mut self,
        cache: &ClusterCache,
        now: Duration,
        step: &mut SchedulerStep,
    ) {
        let completed =
            self.extender_calls.filter_calls.iter().filter(|it| it.1.response.is_some());
        let completed: Vec<String> = completed.map(|it| it.0.clone()).collect();
        for uid in completed {
            let Some(PendingFilterCall {
                pod,
                scores,
                fit_error,
                n_cluster_events,
                response: Some(response),
            }) = self.extender_calls.filter_calls.remove(&uid)
            else {
                continue;
            };
            let Some(pending_pod) = self.queue.get(&pod).filter(|it| it.uid == uid).cloned() else {
                continue; // The pod was deleted.
            };
            match response {
                Ok(result) => self.apply_extender_result(
                    &pending_pod,
                    &scores,
                    result,
                    fit_error,
                    (cache, now),
                    step,
                ),
                Err(error) => {
                    let rejections = scores.into_keys().map(|it| (it, error.clone()));
                    let fit_error = add_extender_rejections(fit_error, rejections);
                    self.handle_unschedulable(&pending_pod, fit_error, None, step);
                    self.queue.requeue(&pending_pod.key); // No cluster event helps; retry after the backoff.
                }
            }
            self.requeue_if_events_missed(&pod, n_cluster_events);
        }
        self.process_preemption_results(cache, step);
        for _ in 0..RETRIES_PER_STEP_MAX {
            if self.extender_calls.is_full() {
                break;
            }
            let Some((pod, uid)) = self.extender_calls.deferred.pop_front() else { break };
            let pending_pod = self.queue.get(&pod).filter(|it| it.uid == uid).cloned();
            if let Some(pending_pod) = pending_pod.filter(|_| self.nodes.node_of(&pod).is_none()) {
                self.schedule_one(&pending_pod, cache, now, step);
            }
        }
    }

    /// Requeues an unschedulable pod if a cluster event occurred during its extender call.
    pub(super) fn requeue_if_events_missed(&mut self, pod: &Key, n_cluster_events: u64) {
        if self.extender_calls.n_cluster_events != n_cluster_events {
            self.queue.requeue_if_unschedulable(pod);
        }
    }

    /// Picks the best node that no extender rejected and on which the pod still fits.
    fn apply_extender_result(
        &mut self,
        pending_pod: &PendingPod,
        scores: &BTreeMap<Arc<str>, i64>,
        result: ExtenderResult,
        fit_error: FitError,
        (cache, now): (&ClusterCache, Duration),
        step: &mut SchedulerStep,
    ) {
        let profile = self.profile_of(&pending_pod.spec.scheduler_name).cloned();
        let pod =
            cache.pods().get(&pending_pod.key).filter(|it| it.meta.uid.as_str() == pending_pod.uid);
        let (Some(profile), Some(pod)) = (profile, pod) else {
            self.queue.remove(&pending_pod.key);
            return;
        };
        let ExtenderResult { nodes, rejected, scores: extender_scores } = result;
        if nodes.is_empty() {
            let fit_error = add_extender_rejections(fit_error, rejected);
            return self.run_post_filter(&profile, pending_pod, cache, fit_error, step);
        }
        let seed = self.seed;
        let rank = |node: &Arc<str>| {
            let score_in =
                |by_node: &BTreeMap<Arc<str>, i64>| by_node.get(node).copied().unwrap_or(0);
            let tie_breaker = fingerprint(format!("{seed}/{}/{node}", pending_pod.uid).as_bytes());
            (score_in(scores).saturating_add(score_in(&extender_scores)), tie_breaker)
        };
        let mut ranked: Vec<((i64, u64), Arc<str>)> =
            nodes.into_iter().map(|it| (rank(&it), it)).collect();
        ranked.sort_by_key(|it| Reverse(it.0));
        let fits = |it: &(_, Arc<str>)| self.fits_on(&profile, pending_pod, &it.1);
        let Some(node) = ranked.iter().find_map(fits) else {
            self.queue.requeue(&pending_pod.key); // Other pods used the capacity in the meantime.
            return;
        };
        if let Some(fit_error) = self.reserve_and_bind(&profile, pending_pod, pod, node, now, step)
        {
            self.handle_unschedulable(pending_pod, fit_error, None, step);
        }
    }

    /// Returns the node's index if the pod fits there now, both with and without the nominated pods.
    fn fits_on(
        &mut self,
        profile: &Profile,
        pending_pod: &PendingPod,
        node: &str,
    ) -> Option<usize> {
        let node = self.nodes.index_of(node)?;
        let fits = scheduling_cycle::filter_node(profile, pending_pod, &self.nodes, node)
            == Verdict::Fits
            && NodeDryRun::begin(profile, pending_pod, &mut self.nodes, node).verdict()
                == Verdict::Fits;
        fits.then_some(node)
    }
}

fn add_extender_rejections(
    mut fit_error: FitError,
    nodes: impl IntoIterator<Item = (Arc<str>, String)>,
) -> FitError {
    fit_error.plugins.insert(EXTENDER);
    let rejections = nodes.into_iter().map(|(node, reason)| NodeRejection {
        node,
        plugin: EXTENDER,
        reasons: vec![reason],
    });
    fit_error.by_node.extend(rejections);
    fit_error.by_node.sort_by(|a, b| a.node.cmp(&b.node));
    fit_error
}

#[cfg(test)]
mod tests;
