//! A snapshot of a Job and its pods: which are active or failed, and which indexes are finished.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kactor_cache::jobs::FailureAction;
use kactor_cache::{ClusterCache, Condition, Job, Phase, Pod};
pub(super) use kactor_model::well_known::JOB_COMPLETION_INDEX_KEY as COMPLETION_INDEX;
use kactor_protocol::Timestamp;

use super::indexes::IndexSet;
use super::{failure_policy, has_tracking_finalizer};
use crate::controller::ReconcileContext;

pub(super) const INDEX_FAILURE_COUNT: &str = "batch.kubernetes.io/job-index-failure-count";
pub(super) const INDEX_IGNORED_FAILURE_COUNT: &str =
    "batch.kubernetes.io/job-index-ignored-failure-count";

pub(super) struct JobSnapshot<'a> {
    pub job: &'a Job,
    pub cache: &'a ClusterCache,
    pub pods: Vec<Arc<Pod>>,
    pub now: Timestamp,
    /// Succeeded indexes, including those not yet in the status.
    pub succeeded: IndexSet,
    /// Indexes that have failed permanently.
    pub failed: IndexSet,
    /// The last failed pod of each index that will be retried. It keeps its finalizer until a replacement has inherited
    /// its failure count.
    pub awaiting_replacement: BTreeMap<i64, Arc<Pod>>,
}

impl<'a> JobSnapshot<'a> {
    pub fn new(job: &'a Job, pods: Vec<Arc<Pod>>, ctx: &ReconcileContext<'a>) -> Self {
        let (succeeded, failed) = (IndexSet::default(), IndexSet::default());
        let (cache, now, awaiting_replacement) = (ctx.cache, ctx.now, BTreeMap::new());
        let mut snapshot = Self { job, cache, pods, now, succeeded, failed, awaiting_replacement };
        let Some(completions) = job.completions.filter(|_| job.is_indexed) else {
            return snapshot;
        };
        let succeeded_indexes = snapshot.tracked_indexes(|it| snapshot.has_succeeded(it));
        snapshot.succeeded =
            IndexSet::parse(&job.status.completed_indexes, completions).with(succeeded_indexes);
        if let Some(limit) = job.backoff_limit_per_index {
            let mut failed = snapshot.tracked_indexes(|it| snapshot.fails_index(it, limit));
            failed.retain(|it| !snapshot.succeeded.contains(*it));
            snapshot.failed = IndexSet::parse(&job.status.failed_indexes, completions).with(failed);
            snapshot.awaiting_replacement = snapshot.find_awaiting_replacement();
        }
        snapshot
    }

    fn tracked_indexes(&self, predicate: impl Fn(&Pod) -> bool) -> Vec<i64> {
        let pods = self.pods.iter().filter(|it| has_tracking_finalizer(it) && predicate(it));
        pods.filter_map(|it| self.index_of(it)).collect()
    }

    /// The pod's completion index, if the Job is indexed and the index is valid.
    pub fn index_of(&self, pod: &Pod) -> Option<i64> {
        let completions = self.job.completions.filter(|_| self.job.is_indexed)?;
        let index = pod.meta.annotation(COMPLETION_INDEX)?.parse::<i64>().ok()?;
        (0..completions).contains(&index).then_some(index)
    }

    /// Whether the pod can be counted. In an Indexed Job, it needs a valid index.
    pub fn is_countable(&self, pod: &Pod) -> bool {
        !self.job.is_indexed || self.index_of(pod).is_some()
    }

    pub fn active(&self) -> impl Iterator<Item = &Arc<Pod>> {
        self.pods.iter().filter(|it| it.is_active())
    }

    /// The pods that are being deleted but are not terminal yet.
    pub fn terminating(&self) -> impl Iterator<Item = &Arc<Pod>> {
        self.pods.iter().filter(|it| it.meta.is_terminating() && !it.is_terminal())
    }

    /// A terminating pod that is already listed as failed stays failed even if it then succeeds, so that it counts
    /// once.
    pub fn has_succeeded(&self, pod: &Pod) -> bool {
        pod.phase == Phase::Succeeded && !self.job.status.uncounted_failed.contains(&pod.meta.uid)
    }

    /// A terminating pod counts as failed immediately, because its node may never report, unless `podReplacementPolicy`
    /// is `Failed`.
    pub fn has_failed(&self, pod: &Pod) -> bool {
        pod.phase == Phase::Failed
            || (!self.job.replaces_only_failed_pods()
                && pod.meta.is_terminating()
                && !self.has_succeeded(pod))
    }

    /// Whether the pod's failure counts toward the backoff limits.
    pub fn is_counted_failure(&self, pod: &Pod) -> bool {
        failure_policy::action_on(self.job, pod) != Some(FailureAction::Ignore)
    }

    fn fails_index(&self, pod: &Pod, limit: i64) -> bool {
        self.has_failed(pod)
            && match failure_policy::action_on(self.job, pod) {
                Some(FailureAction::FailIndex) => true,
                Some(FailureAction::Ignore) => false,
                _ => annotation_count(pod, INDEX_FAILURE_COUNT) >= limit,
            }
    }

    fn find_awaiting_replacement(&self) -> BTreeMap<i64, Arc<Pod>> {
        let active: BTreeSet<i64> = self.active().filter_map(|it| self.index_of(it)).collect();
        let rank = |it: &Pod| (index_failures(it), it.termination().at);
        let mut by_index: BTreeMap<i64, Arc<Pod>> = BTreeMap::new();
        for pod in self.pods.iter().filter(|it| has_tracking_finalizer(it) && self.has_failed(it)) {
            let Some(index) = self.index_of(pod).filter(|it| {
                !active.contains(it) && !self.succeeded.contains(*it) && !self.failed.contains(*it)
            }) else {
                continue;
            };
            if by_index.get(&index).is_none_or(|it| rank(it) <= rank(pod)) {
                by_index.insert(index, pod.clone());
            }
        }
        by_index
    }

    pub fn is_awaiting_replacement(&self, pod: &Pod) -> bool {
        let last = self.index_of(pod).and_then(|it| self.awaiting_replacement.get(&it));
        last.is_some_and(|it| it.meta.uid == pod.meta.uid)
    }

    /// The total number of successes, including uncounted ones.
    pub fn n_succeeded(&self) -> i64 {
        if self.job.is_indexed {
            return self.succeeded.count();
        }
        let status = &self.job.status;
        let uncounted = &status.uncounted_succeeded;
        let new = self.pods.iter().filter(|it| {
            has_tracking_finalizer(it)
                && self.has_succeeded(it)
                && !uncounted.contains(&it.meta.uid)
        });
        status.succeeded + to_count(new.count()) + to_count(uncounted.len())
    }

    /// The total number of failures that count toward the backoff limit.
    pub fn n_failed(&self) -> i64 {
        let status = &self.job.status;
        let uncounted: BTreeSet<_> = status.uncounted_failed.iter().collect();
        let new = self.pods.iter().filter(|it| {
            has_tracking_finalizer(it)
                && self.has_failed(it)
                && self.is_countable(it)
                && !uncounted.contains(&it.meta.uid)
                && self.is_counted_failure(it)
        });
        status.failed + to_count(new.count()) + to_count(uncounted.len())
    }

    /// Whether the Job was resumed but its status still shows it as suspended.
    pub fn is_resumed(&self) -> bool {
        !self.job.is_suspended && self.job.condition("Suspended").is_some_and(Condition::is_true)
    }

    /// The Job's start time: `None` while suspended, and reset on each resume.
    pub fn started(&self) -> Option<Timestamp> {
        let now = Timestamp::from_seconds(self.now.seconds());
        match self.job.status.started {
            _ if self.job.is_suspended => None,
            _ if self.is_resumed() => Some(now),
            None => Some(now),
            started => started,
        }
    }
}

/// How often the pod's index failed before this pod was created, including ignored failures.
pub(super) fn index_failures(pod: &Pod) -> i64 {
    annotation_count(pod, INDEX_FAILURE_COUNT) + annotation_count(pod, INDEX_IGNORED_FAILURE_COUNT)
}

/// Parses a count annotation. An invalid value is 0.
pub(super) fn annotation_count(pod: &Pod, annotation: &str) -> i64 {
    let number = pod.meta.annotation(annotation).and_then(|it| it.parse::<i32>().ok());
    number.map_or(0, |it| i64::from(it.max(0)))
}

pub(super) fn to_count(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
