//! Job projection.

use std::sync::Arc;

use kactor_protocol::{Timestamp, Uid};
use serde_json::Value;

use crate::json;
use crate::meta::{Condition, Meta};
use crate::selector::Selector;
use crate::table::Projected;
use crate::workloads::PodTemplate;

/// A Job's pod has this finalizer until its outcome is recorded in the Job's status.
pub const TRACKING_FINALIZER: &str = "batch.kubernetes.io/job-tracking";
/// The `spec.managedBy` value of Jobs that the built-in controller manages.
const BUILT_IN_MANAGER: &str = "kubernetes.io/job-controller";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureAction {
    FailJob,
    FailIndex,
    Ignore,
    Count,
}

/// The condition that a `spec.podFailurePolicy` rule matches on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FailureCause {
    /// `onExitCodes`: the container (any container, if `None`) exited with a matching code. `is_listed` is true for the
    /// operator `In`, and false for `NotIn`.
    Exit { container: Option<String>, is_listed: bool, codes: Vec<i64> },
    /// `onPodConditions`: the pod has one of these (type, status) conditions.
    Conditions(Vec<(String, String)>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailureRule {
    pub action: FailureAction,
    pub cause: FailureCause,
}

/// A `spec.successPolicy` rule: all of `indexes` must succeed, or `count` of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SuccessRule {
    pub indexes: Option<String>,
    pub count: Option<i64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct JobStatus {
    pub started: Option<Timestamp>,
    pub completed: Option<Timestamp>,
    pub active: i64,
    pub ready: i64,
    pub terminating: i64,
    pub succeeded: i64,
    pub failed: i64,
    /// In the form `1,3-5,7`.
    pub completed_indexes: String,
    pub failed_indexes: String,
    /// `status.uncountedTerminatedPods`: finished pods that are not yet in the counters.
    pub uncounted_succeeded: Vec<Uid>,
    pub uncounted_failed: Vec<Uid>,
    pub conditions: Vec<Condition>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Job {
    pub meta: Arc<Meta>,
    pub selector: Selector,
    pub template: PodTemplate,
    pub parallelism: i64,
    /// `spec.completions`. If `None`, one successful pod is enough, and no more pods are created after a pod succeeds.
    pub completions: Option<i64>,
    pub is_indexed: bool,
    pub backoff_limit: i64,
    pub backoff_limit_per_index: Option<i64>,
    pub max_failed_indexes: Option<i64>,
    pub active_deadline_seconds: Option<i64>,
    pub ttl_seconds_after_finished: Option<i64>,
    pub is_suspended: bool,
    #[doc(hidden)] // Read it with `replaces_only_failed_pods`.
    pub waits_for_the_end: bool,
    /// Whether the pods have `restartPolicy: OnFailure`.
    pub restarts_on_failure: bool,
    pub failure_rules: Vec<FailureRule>,
    pub success_rules: Vec<SuccessRule>,
    /// Whether `spec.managedBy` names an external controller.
    pub is_managed_elsewhere: bool,
    pub status: JobStatus,
}

impl Job {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let failure_rules = json::list(body, "/spec/podFailurePolicy/rules");
        Self {
            meta,
            selector: Selector::parse(json::find(body, "/spec/selector")),
            template: PodTemplate::parse(json::find(body, "/spec/template")),
            parallelism: json::int(body, "/spec/parallelism").unwrap_or(1),
            completions: json::int(body, "/spec/completions"),
            is_indexed: json::text(body, "/spec/completionMode") == "Indexed",
            backoff_limit: json::int(body, "/spec/backoffLimit").unwrap_or(6),
            backoff_limit_per_index: json::int(body, "/spec/backoffLimitPerIndex"),
            max_failed_indexes: json::int(body, "/spec/maxFailedIndexes"),
            active_deadline_seconds: json::int(body, "/spec/activeDeadlineSeconds"),
            ttl_seconds_after_finished: json::int(body, "/spec/ttlSecondsAfterFinished"),
            is_suspended: json::is_true(body, "/spec/suspend"),
            waits_for_the_end: json::text(body, "/spec/podReplacementPolicy") == "Failed"
                || json::find(body, "/spec/podFailurePolicy").is_some_and(Value::is_object),
            restarts_on_failure: json::text(body, "/spec/template/spec/restartPolicy")
                == "OnFailure",
            failure_rules: failure_rules.iter().map(parse_failure_rule).collect(),
            success_rules: json::list(body, "/spec/successPolicy/rules")
                .iter()
                .map(parse_success_rule)
                .collect(),
            is_managed_elsewhere: json::opt_text(body, "/spec/managedBy")
                .is_some_and(|it| it != BUILT_IN_MANAGER),
            status: parse_status(body),
        }
    }

    pub fn condition(&self, kind: &str) -> Option<&Condition> {
        Condition::find(&self.status.conditions, kind)
    }

    /// The terminal condition, `Complete` or `Failed`, if the Job has finished.
    pub fn finished(&self) -> Option<&Condition> {
        ["Complete", "Failed"]
            .into_iter()
            .find_map(|it| self.condition(it).filter(|condition| condition.is_true()))
    }

    /// Whether a terminating pod is replaced only after it has terminated (`podReplacementPolicy: Failed`).
    pub fn replaces_only_failed_pods(&self) -> bool {
        self.waits_for_the_end
    }
}

fn parse_failure_rule(rule: &Value) -> FailureRule {
    let action = match json::text(rule, "/action") {
        "FailJob" => FailureAction::FailJob,
        "FailIndex" => FailureAction::FailIndex,
        "Ignore" => FailureAction::Ignore,
        _ => FailureAction::Count,
    };
    let cause = match json::find(rule, "/onExitCodes").filter(|it| it.is_object()) {
        Some(exit) => FailureCause::Exit {
            container: json::opt_text(exit, "/containerName").map(str::to_owned),
            is_listed: json::text(exit, "/operator") != "NotIn",
            codes: json::list(exit, "/values").iter().filter_map(Value::as_i64).collect(),
        },
        None => {
            let pattern = |it: &Value| {
                (json::text(it, "/type").to_owned(), json::text(it, "/status").to_owned())
            };
            let patterns = json::list(rule, "/onPodConditions");
            FailureCause::Conditions(patterns.iter().map(pattern).collect())
        }
    };
    FailureRule { action, cause }
}

fn parse_success_rule(rule: &Value) -> SuccessRule {
    SuccessRule {
        indexes: json::opt_text(rule, "/succeededIndexes").map(str::to_owned),
        count: json::int(rule, "/succeededCount"),
    }
}

fn parse_status(body: &Value) -> JobStatus {
    let count = |pointer| json::int(body, pointer).unwrap_or(0);
    let uids = |pointer| json::texts(body, pointer).into_iter().map(Uid::from).collect();
    JobStatus {
        started: json::time(body, "/status/startTime"),
        completed: json::time(body, "/status/completionTime"),
        active: count("/status/active"),
        ready: count("/status/ready"),
        terminating: count("/status/terminating"),
        succeeded: count("/status/succeeded"),
        failed: count("/status/failed"),
        completed_indexes: json::text(body, "/status/completedIndexes").to_owned(),
        failed_indexes: json::text(body, "/status/failedIndexes").to_owned(),
        uncounted_succeeded: uids("/status/uncountedTerminatedPods/succeeded"),
        uncounted_failed: uids("/status/uncountedTerminatedPods/failed"),
        conditions: Condition::parse_all(body, "/status/conditions"),
    }
}

impl Projected for Job {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}
