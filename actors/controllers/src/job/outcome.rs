//! Decides whether a Job has succeeded or failed, and why. An outcome that is already in the status is final.

use std::time::Duration;

use kactor_cache::jobs::SuccessRule;
use kactor_cache::{Job, Phase};
use kactor_protocol::Timestamp;

use super::indexes::IndexSet;
use super::snapshot::JobSnapshot;
use super::{failure_policy, has_tracking_finalizer};

pub(super) const SUCCESS_CRITERIA_MET: &str = "SuccessCriteriaMet";
pub(super) const FAILURE_TARGET: &str = "FailureTarget";
/// The condition reason of a Job that met its success policy. Its remaining active pods are deleted.
pub(super) const SUCCESS_POLICY_REASON: &str = "SuccessPolicy";

/// A decided outcome. The Job finishes only once all its pods have terminated and been counted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct JobOutcome {
    /// The condition type: `SUCCESS_CRITERIA_MET` or `FAILURE_TARGET`.
    pub condition: &'static str,
    pub reason: String,
    pub message: String,
    /// Whether the stored status already has the condition.
    pub is_stored: bool,
}

impl JobOutcome {
    fn new(condition: &'static str, reason: &str, message: impl Into<String>) -> Self {
        Self { condition, reason: reason.to_owned(), message: message.into(), is_stored: false }
    }

    pub fn is_success(&self) -> bool {
        self.condition == SUCCESS_CRITERIA_MET
    }
}

/// Checks in the same order as Kubernetes, since several reasons may apply.
pub(super) fn evaluate(snapshot: &JobSnapshot<'_>) -> Option<JobOutcome> {
    stored_outcome(snapshot.job, SUCCESS_CRITERIA_MET)
        .or_else(|| stored_outcome(snapshot.job, FAILURE_TARGET))
        .or_else(|| failed_by_policy(snapshot))
        .or_else(|| exceeded_limits(snapshot))
        .or_else(|| failed_by_indexes(snapshot))
        .or_else(|| succeeded_by_policy(snapshot))
}

fn stored_outcome(job: &Job, condition: &'static str) -> Option<JobOutcome> {
    let stored = job.condition(condition).filter(|it| it.is_true())?;
    Some(JobOutcome {
        is_stored: true,
        ..JobOutcome::new(condition, &stored.reason, stored.message.clone())
    })
}

fn failed_by_policy(snapshot: &JobSnapshot<'_>) -> Option<JobOutcome> {
    let mut failed =
        snapshot.pods.iter().filter(|it| has_tracking_finalizer(it) && snapshot.has_failed(it));
    let message = failed.find_map(|it| failure_policy::fails_job(snapshot.job, it))?;
    Some(JobOutcome::new(FAILURE_TARGET, "PodFailurePolicy", message))
}

fn exceeded_limits(snapshot: &JobSnapshot<'_>) -> Option<JobOutcome> {
    if snapshot.n_failed() > snapshot.job.backoff_limit || has_restarted_too_often(snapshot) {
        let message = "Job has reached the specified backoff limit";
        return Some(JobOutcome::new(FAILURE_TARGET, "BackoffLimitExceeded", message));
    }
    if deadline(snapshot)? <= snapshot.now {
        let message = "Job was active longer than specified deadline";
        return Some(JobOutcome::new(FAILURE_TARGET, "DeadlineExceeded", message));
    }
    None
}

/// With `restartPolicy: OnFailure`, container restarts count toward the backoff limit.
fn has_restarted_too_often(snapshot: &JobSnapshot<'_>) -> bool {
    let running =
        snapshot.pods.iter().filter(|it| matches!(it.phase, Phase::Pending | Phase::Running));
    let n_restarts: i64 = running.map(|it| it.termination().restarts).sum();
    snapshot.job.restarts_on_failure && n_restarts >= snapshot.job.backoff_limit.max(1)
}

/// When `activeDeadlineSeconds` expires.
pub(super) fn deadline(snapshot: &JobSnapshot<'_>) -> Option<Timestamp> {
    if snapshot.job.is_suspended {
        return None;
    }
    let seconds = u64::try_from(snapshot.job.active_deadline_seconds?).unwrap_or(0);
    Some(snapshot.started()?.plus(Duration::from_secs(seconds)))
}

fn failed_by_indexes(snapshot: &JobSnapshot<'_>) -> Option<JobOutcome> {
    let n_failed = snapshot.failed.count();
    if snapshot.job.max_failed_indexes.is_some_and(|it| n_failed > it) {
        let message = "Job has exceeded the specified maximal number of failed indexes";
        return Some(JobOutcome::new(FAILURE_TARGET, "MaxFailedIndexesExceeded", message));
    }
    let are_all_finished =
        n_failed > 0 && n_failed + snapshot.succeeded.count() >= snapshot.job.completions?;
    are_all_finished
        .then(|| JobOutcome::new(FAILURE_TARGET, "FailedIndexes", "Job has failed indexes"))
}

fn succeeded_by_policy(snapshot: &JobSnapshot<'_>) -> Option<JobOutcome> {
    let completions = snapshot.job.completions?;
    let matches = |rule: &SuccessRule| {
        let Some(required) = &rule.indexes else {
            return rule.count.is_some_and(|it| snapshot.succeeded.count() >= it);
        };
        let required = IndexSet::parse(required, completions);
        let n_succeeded = required.intersection_count(&snapshot.succeeded);
        n_succeeded > 0
            && (n_succeeded == required.count() || rule.count.is_some_and(|it| n_succeeded >= it))
    };
    let index = snapshot.job.success_rules.iter().position(matches)?;
    Some(JobOutcome::new(
        SUCCESS_CRITERIA_MET,
        SUCCESS_POLICY_REASON,
        format!("Matched rules at index {index}"),
    ))
}

/// Checks for completion. Called when no pod is active.
pub(super) fn completed(snapshot: &JobSnapshot<'_>) -> Option<JobOutcome> {
    let n_succeeded = snapshot.n_succeeded();
    let is_complete = match snapshot.job.completions {
        Some(completions) => n_succeeded >= completions,
        None => n_succeeded > 0,
    };
    let message = "Reached expected number of succeeded pods";
    is_complete.then(|| JobOutcome::new(SUCCESS_CRITERIA_MET, "CompletionsReached", message))
}
