//! CronJob projection: schedule, concurrency policy and history limits.

use std::sync::Arc;

use kactor_protocol::{Timestamp, Uid};
use serde_json::Value;

use crate::json;
use crate::meta::Meta;
use crate::table::Projected;

/// `spec.concurrencyPolicy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Concurrency {
    Allow,
    Forbid,
    Replace,
}

/// A Job in `status.active`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActiveJob {
    pub name: String,
    pub uid: Uid,
    /// The Job's `resourceVersion` when it was added to the list.
    pub revision: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CronJobStatus {
    pub active: Vec<ActiveJob>,
    pub last_scheduled: Option<Timestamp>,
    pub last_successful: Option<Timestamp>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CronJob {
    pub meta: Arc<Meta>,
    pub schedule: String,
    /// `spec.timeZone`; `None` means UTC.
    pub time_zone: Option<String>,
    /// How long after its scheduled time a Job may still be started.
    pub starting_deadline_seconds: Option<i64>,
    pub concurrency: Concurrency,
    pub is_suspended: bool,
    #[doc(hidden)] // Read it with `successful_jobs_history_limit`.
    pub successful_kept: Option<i64>,
    #[doc(hidden)] // Read it with `failed_jobs_history_limit`.
    pub failed_kept: Option<i64>,
    /// The raw `spec.jobTemplate`.
    pub job_template: Value,
    pub status: CronJobStatus,
}

impl CronJob {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let concurrency = match json::text(body, "/spec/concurrencyPolicy") {
            "Forbid" => Concurrency::Forbid,
            "Replace" => Concurrency::Replace,
            _ => Concurrency::Allow,
        };
        Self {
            meta,
            schedule: json::text(body, "/spec/schedule").to_owned(),
            time_zone: json::opt_text(body, "/spec/timeZone").map(str::to_owned),
            starting_deadline_seconds: json::int(body, "/spec/startingDeadlineSeconds"),
            concurrency,
            is_suspended: json::is_true(body, "/spec/suspend"),
            successful_kept: json::int(body, "/spec/successfulJobsHistoryLimit"),
            failed_kept: json::int(body, "/spec/failedJobsHistoryLimit"),
            job_template: json::find(body, "/spec/jobTemplate").cloned().unwrap_or_default(),
            status: CronJobStatus {
                active: json::list(body, "/status/active").iter().map(active_job).collect(),
                last_scheduled: json::time(body, "/status/lastScheduleTime"),
                last_successful: json::time(body, "/status/lastSuccessfulTime"),
            },
        }
    }

    /// `successfulJobsHistoryLimit`; `None` means no limit.
    pub fn successful_jobs_history_limit(&self) -> Option<i64> {
        self.successful_kept
    }

    /// `failedJobsHistoryLimit`; `None` means no limit.
    pub fn failed_jobs_history_limit(&self) -> Option<i64> {
        self.failed_kept
    }
}

fn active_job(reference: &Value) -> ActiveJob {
    ActiveJob {
        name: json::text(reference, "/name").to_owned(),
        uid: Uid::from(json::text(reference, "/uid")),
        revision: json::text(reference, "/resourceVersion").to_owned(),
    }
}

impl Projected for CronJob {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}
