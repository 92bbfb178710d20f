//! Counts each finished pod once. The pod is first listed in `uncountedTerminatedPods`, then loses its finalizer, and
//! then moves from the list into a counter.
//!
//! Each step depends only on stored state, so it may be lost or repeated. Succeeded indexes need no list, because
//! `completedIndexes` is a set.

use std::collections::BTreeSet;
use std::sync::Arc;

use kactor_cache::jobs::JobStatus;
use kactor_cache::{Phase, Pod};
use kactor_protocol::Uid;

use super::has_tracking_finalizer;
use super::indexes::IndexSet;
use super::outcome::{JobOutcome, SUCCESS_POLICY_REASON};
use super::snapshot::{JobSnapshot, to_count};

/// Limits the size of the status (Kubernetes' MaxUncountedPods).
const UNCOUNTED_MAX: usize = 500;

pub(super) struct PodAccounting {
    /// The stored status with updated counters.
    pub status: JobStatus,
    /// Pods whose tracking finalizer can be removed.
    pub finalizers_to_remove: Vec<Arc<Pod>>,
}

/// How a pod is counted.
enum CountAs {
    Success,
    Index(i64),
    Failure,
    /// The pod does not affect the counters.
    Ignored,
}

pub(super) fn count_pods(
    snapshot: &JobSnapshot<'_>,
    outcome: Option<&JobOutcome>,
) -> PodAccounting {
    let stored = &snapshot.job.status;
    let uncounted: BTreeSet<&Uid> =
        stored.uncounted_succeeded.iter().chain(&stored.uncounted_failed).collect();
    let completions = snapshot.job.completions.unwrap_or(0);
    let completed = IndexSet::parse(&stored.completed_indexes, completions);
    let mut accounting =
        PodAccounting { status: flush_uncounted(snapshot), finalizers_to_remove: Vec::new() };
    let mut new_indexes = Vec::new();
    for pod in snapshot.pods.iter().filter(|it| has_tracking_finalizer(it)) {
        if accounting.finalizers_to_remove.len() >= UNCOUNTED_MAX {
            break; // the rest follow in the next reconcile
        }
        let status = &mut accounting.status;
        let n_uncounted = status.uncounted_succeeded.len() + status.uncounted_failed.len();
        let has_capacity = n_uncounted + new_indexes.len() < UNCOUNTED_MAX;
        let uid = &pod.meta.uid;
        if uncounted.contains(uid) {
            accounting.finalizers_to_remove.push(pod.clone());
            continue;
        }
        match count_as(snapshot, pod, outcome) {
            Some(CountAs::Index(index)) if completed.contains(index) => {
                accounting.finalizers_to_remove.push(pod.clone())
            }
            // The Job's outcome must be stored before its pods lose their finalizers.
            Some(CountAs::Ignored) if outcome.is_none_or(|it| it.is_stored) => {
                accounting.finalizers_to_remove.push(pod.clone())
            }
            Some(CountAs::Index(index)) if has_capacity => new_indexes.push(index),
            Some(CountAs::Success) if has_capacity => status.uncounted_succeeded.push(uid.clone()),
            Some(CountAs::Failure) if has_capacity => status.uncounted_failed.push(uid.clone()),
            _ => {}
        }
    }
    if snapshot.job.is_indexed {
        let completed = completed.with(new_indexes);
        accounting.status.succeeded = completed.count();
        accounting.status.completed_indexes = completed.to_string();
        accounting.status.failed_indexes = snapshot.failed.to_string();
    }
    accounting
}

/// The stored status, with the pods whose finalizer is gone moved into the counters. A pod whose finalizer this plan
/// removes is not counted yet.
fn flush_uncounted(snapshot: &JobSnapshot<'_>) -> JobStatus {
    let mut status = snapshot.job.status.clone();
    let job = &snapshot.job.meta;
    let owned = snapshot.cache.pods().owned_by(job.namespace(), &job.uid).chain(&snapshot.pods);
    let tracked: BTreeSet<&Uid> =
        owned.filter(|it| has_tracking_finalizer(it)).map(|it| &it.meta.uid).collect();
    let flush = |uids: &mut Vec<Uid>, counter: &mut i64| {
        let n_before = uids.len();
        uids.retain(|it| tracked.contains(it));
        *counter += to_count(n_before - uids.len());
    };
    flush(&mut status.uncounted_succeeded, &mut status.succeeded);
    flush(&mut status.uncounted_failed, &mut status.failed);
    status
}

/// Returns `None` if the pod cannot be counted yet.
fn count_as(
    snapshot: &JobSnapshot<'_>,
    pod: &Pod,
    outcome: Option<&JobOutcome>,
) -> Option<CountAs> {
    if pod.phase == Phase::Succeeded {
        return Some(match snapshot.index_of(pod) {
            Some(index) => CountAs::Index(index),
            None if snapshot.is_countable(pod) => CountAs::Success,
            None => CountAs::Ignored,
        });
    }
    let has_failed = match outcome {
        // A pod that was deleted because the success policy was met has not failed.
        Some(outcome) if outcome.reason == SUCCESS_POLICY_REASON => {
            pod.phase == Phase::Failed && !pod.meta.is_terminating()
        }
        Some(outcome) if !outcome.is_success() => true,
        _ => snapshot.has_failed(pod),
    };
    let is_finishing = outcome.is_some() || snapshot.job.meta.is_terminating();
    if !is_finishing && (!has_failed || snapshot.is_awaiting_replacement(pod)) {
        return None;
    }
    let is_counted = has_failed && snapshot.is_countable(pod) && snapshot.is_counted_failure(pod);
    Some(if is_counted { CountAs::Failure } else { CountAs::Ignored })
}
