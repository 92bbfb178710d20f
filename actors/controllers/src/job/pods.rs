//! Creates and deletes a Job's pods to reach the desired parallelism.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kactor_cache::Pod;
use kactor_protocol::Timestamp;

use super::snapshot::{JobSnapshot, index_failures, to_count};
use super::{has_tracking_finalizer, new_event, new_job_pod, remove_tracking_finalizer};
use crate::owner;
use crate::plan::{EventSeverity, Plan};
use crate::replicaset::ranking;

/// Maximum number of pods created or deleted per reconcile.
const PODS_PER_RECONCILE_MAX: usize = 500;
/// The delay before replacing a failed pod. It doubles with each further failure.
const BACKOFF_MIN: Duration = Duration::from_secs(10);
const BACKOFF_MAX: Duration = Duration::from_secs(600);

/// Pod counts for the status, as they will be after the plan's deletions. A new pod is counted only once it exists,
/// because admission may reject it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct JobPodCounts {
    pub active: i64,
    pub ready: i64,
    pub terminating: i64,
}

impl JobPodCounts {
    pub fn from_snapshot(snapshot: &JobSnapshot<'_>) -> Self {
        Self {
            active: to_count(snapshot.active().count()),
            ready: to_count(snapshot.active().filter(|it| it.is_ready()).count()),
            terminating: to_count(snapshot.terminating().count()),
        }
    }

    fn remove(&mut self, pod: &Pod) {
        self.active -= 1;
        self.ready -= i64::from(pod.is_ready());
    }

    /// Deletes the active pods of a Job that has succeeded or failed. A later reconcile counts their outcomes.
    pub fn delete_active_pods(&mut self, plan: &mut Plan, snapshot: &JobSnapshot<'_>) {
        for pod in snapshot.active().take(PODS_PER_RECONCILE_MAX) {
            delete(plan, snapshot, pod);
            self.remove(pod);
            self.terminating += 1;
        }
    }

    /// Deletes surplus pods, or else creates missing ones.
    pub fn manage_pods(&mut self, plan: &mut Plan, snapshot: &JobSnapshot<'_>) {
        let desired =
            if snapshot.job.is_suspended { 0 } else { desired_active(snapshot, self.active) };
        let n_surplus = usize::try_from(self.active - desired).unwrap_or(0);
        let surplus = surplus_pods(snapshot, n_surplus);
        for pod in surplus.iter().take(PODS_PER_RECONCILE_MAX) {
            // Remove the finalizer first, so that the deletion does not count as a failure.
            if has_tracking_finalizer(pod) {
                remove_tracking_finalizer(plan, pod);
            } else {
                delete(plan, snapshot, pod);
            }
            self.remove(pod);
        }
        let n_terminating =
            if snapshot.job.replaces_only_failed_pods() { self.terminating } else { 0 };
        let n_missing = usize::try_from(desired - self.active - n_terminating).unwrap_or(0);
        if surplus.is_empty() && n_missing > 0 {
            create_pods(plan, snapshot, n_missing.min(PODS_PER_RECONCILE_MAX));
        }
    }
}

fn desired_active(snapshot: &JobSnapshot<'_>, n_active: i64) -> i64 {
    let parallelism = snapshot.job.parallelism;
    match snapshot.job.completions {
        Some(completions) => (completions - snapshot.n_succeeded()).clamp(0, parallelism.max(0)),
        None if snapshot.n_succeeded() > 0 => n_active, // let the running pods finish
        None => parallelism,
    }
}

/// Selects the pods to delete: at least `min_count`, all that already lost their finalizer, and duplicates of an index.
fn surplus_pods(snapshot: &JobSnapshot<'_>, min_count: usize) -> Vec<Arc<Pod>> {
    // A pod without the tracking finalizer would never be counted, so it is deleted even if the Job needs a pod again.
    let is_untracked =
        |it: &Pod| !has_tracking_finalizer(it) && it.meta.is_controlled_by(&snapshot.job.meta.uid);
    if min_count == 0 && !snapshot.job.is_indexed && !snapshot.active().any(|it| is_untracked(it)) {
        return Vec::new();
    }
    let active: Vec<Arc<Pod>> = snapshot.active().cloned().collect();
    let order = ranking::deletion_order(&active, &BTreeMap::new(), snapshot.now);
    let (mut surplus, mut kept) = (Vec::new(), Vec::new());
    let mut seen_indexes = BTreeSet::new();
    for pod in order.into_iter().rev() {
        let mut is_first_of_index =
            || snapshot.index_of(pod).is_some_and(|it| seen_indexes.insert(it));
        if !is_untracked(pod) && (!snapshot.job.is_indexed || is_first_of_index()) {
            kept.push(pod.clone());
        } else {
            surplus.push(pod.clone());
        }
    }
    let n_additional = min_count.saturating_sub(surplus.len());
    surplus.extend(kept.into_iter().rev().take(n_additional));
    surplus
}

/// Creates up to `n_missing` pods; replacements that are still in backoff are left out.
fn create_pods(plan: &mut Plan, snapshot: &JobSnapshot<'_>, n_missing: usize) {
    let (job, cache) = (snapshot.job, snapshot.cache);
    let key_of = |name: &str| owner::key_in_namespace(&job.meta.key, "", "pods", name);
    if job.backoff_limit_per_index.is_none()
        && let Some(retry_at) = backoff_until(snapshot).filter(|it| *it > snapshot.now)
    {
        plan.requeue_at(retry_at);
        return;
    }
    let indexes: Vec<Option<i64>> = if job.is_indexed {
        free_indexes(plan, snapshot, n_missing).into_iter().map(Some).collect()
    } else {
        vec![None; n_missing]
    };
    let mut names: BTreeSet<String> = BTreeSet::new();
    for (ordinal, index) in indexes.iter().enumerate() {
        if plan.is_full() {
            break;
        }
        let generate_name = new_job_pod::generate_name(job.meta.name(), *index);
        let seed = format!("{}/{}/{ordinal}", job.meta.uid, cache.revision());
        let name = owner::generated_name(&generate_name, &seed, |it| {
            names.contains(it) || cache.pods().get(&key_of(it)).is_some()
        });
        let pod = new_job_pod::body(snapshot, &generate_name, &name, *index);
        let created = format!("Created pod: {name}");
        plan.create(key_of(&name), pod)
            .on_success(new_event(job, EventSeverity::Normal, "SuccessfulCreate", created))
            .on_failure(new_event(job, EventSeverity::Warning, "FailedCreate", "Error creating"));
        names.insert(name);
    }
}

/// The lowest indexes that are unfinished, have no active pod, and are not in backoff.
fn free_indexes(plan: &mut Plan, snapshot: &JobSnapshot<'_>, limit: usize) -> Vec<i64> {
    let mut busy: Vec<i64> = snapshot.active().filter_map(|it| snapshot.index_of(it)).collect();
    if snapshot.job.replaces_only_failed_pods() {
        busy.extend(snapshot.terminating().filter_map(|it| snapshot.index_of(it)));
    }
    let unavailable = snapshot.succeeded.union(&snapshot.failed).with(busy);
    let mut free = unavailable.missing(snapshot.job.completions.unwrap_or(0), limit);
    free.retain(|index| {
        let Some(last) = snapshot.awaiting_replacement.get(index) else {
            return true;
        };
        let retry_at = last.termination().at.plus(backoff_delay(index_failures(last) + 1));
        if retry_at > snapshot.now {
            plan.requeue_at(retry_at);
        }
        retry_at <= snapshot.now
    });
    free
}

/// When a failed pod may be replaced, based on the existing pods that failed since the last success.
fn backoff_until(snapshot: &JobSnapshot<'_>) -> Option<Timestamp> {
    let succeeded = snapshot.pods.iter().filter(|it| snapshot.has_succeeded(it));
    let last_success = succeeded.map(|it| it.termination().at).max();
    // A pod that the controller deleted on purpose lost its finalizer first, and does not count as a failure.
    let failed = snapshot.pods.iter().filter(|it| {
        snapshot.has_failed(it) && (has_tracking_finalizer(it) || !it.meta.is_terminating())
    });
    let failure_times: Vec<Timestamp> = failed
        .map(|it| it.termination().at)
        .filter(|it| last_success.is_none_or(|success| *it > success))
        .collect();
    let last = failure_times.iter().max()?;
    Some(last.plus(backoff_delay(to_count(failure_times.len()))))
}

fn backoff_delay(n_failures: i64) -> Duration {
    let doublings = u32::try_from(n_failures - 1).unwrap_or(0).min(6);
    (BACKOFF_MIN * 2_u32.pow(doublings)).min(BACKOFF_MAX)
}

fn delete(plan: &mut Plan, snapshot: &JobSnapshot<'_>, pod: &Pod) {
    let deleted = format!("Deleted pod: {}", pod.name());
    plan.delete(&pod.meta)
        .on_success(new_event(snapshot.job, EventSeverity::Normal, "SuccessfulDelete", deleted))
        .on_failure(new_event(
            snapshot.job,
            EventSeverity::Warning,
            "FailedDelete",
            "Error deleting",
        ));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_ten_minutes() {
        assert_eq!([1, 2, 6, 7, 99].map(|it| backoff_delay(it).as_secs()), [10, 20, 320, 600, 600]);
    }
}
