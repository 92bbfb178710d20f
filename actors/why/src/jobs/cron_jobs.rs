//! Explains CronJobs: the runs that they skip, and their last Job. The times come from the controller's own schedule.

use std::time::Duration;

use kactor_json::Value;
use kactor_model::well_known::{CRON_TIME_ZONE_ANNOTATION, HOST_TIME_ZONE};
use kactor_model::{json, meta};
use kactor_protocol::Timestamp;
use kactor_rules::cron::{self, ZonedSchedule};

use super::{describe_run_time, explain_run, failure_of, resume_advice};
use crate::cluster::{ApiResourceType, Cluster};
use crate::code::{
    CRON_DEADLINE_MISSED, CRON_JOBS_NEVER_END, CRON_NEVER_DUE, CRON_NOT_DUE, CRON_RESULT_UNKNOWN,
    CRON_SKIPS_RUNS, CRON_TIME_ZONE_UNKNOWN, JOB_SUSPENDED,
};
use crate::evidence::describe_duration;
use crate::finding::Finding;
use crate::fix::Fix;
use crate::object::{condition, title};
use crate::selection::is_owned_by;
use crate::workloads::explain_failed_create;

const RETRY: &str = "Make the change in the CronJob's jobTemplate; it applies from the next run.";
/// A shorter startingDeadlineSeconds is missed because of the controller's ordinary delays.
const SHORT_DEADLINE_SECONDS: i64 = 10;
const START_DELAY_MAX: Duration = Duration::from_secs(5);

/// When a CronJob runs.
struct Plan {
    /// The first run that should have started, but has not.
    missed: Option<Timestamp>,
    description: String,
}

/// The error is for a CronJob that never runs.
async fn find_plan(cluster: &Cluster<'_>, cron_job: &Value) -> Result<Plan, Finding> {
    let (this, text) = (title(cron_job), json::text(cron_job, "spec.schedule"));
    let system = cluster.find(ApiResourceType::NAMESPACES, "", "kube-system").await;
    let default_zone =
        system.as_ref().and_then(|it| meta::annotation(it, CRON_TIME_ZONE_ANNOTATION));
    let name = json::opt_text(cron_job, "spec.timeZone").or(default_zone).unwrap_or("UTC");
    let zone = cron::find_zone(Some(name));
    if zone.is_none() && name != HOST_TIME_ZONE {
        return Err(CRON_TIME_ZONE_UNKNOWN
            .proved(format!("{this} never runs: the time zone {name} is unknown."))
            .with_fix("Set spec.timeZone to a name such as Europe/Berlin."));
    }
    let name = if zone.is_none() { "of the control host" } else { name };
    let (mut description, mut missed) =
        (format!("Its schedule is \"{text}\" in the time zone {name}"), None);
    if let (Ok(schedule), Some(zone), Some(now)) = (cron::parse(text), zone, cluster.reader.now()) {
        let schedule = ZonedSchedule::new(schedule, zone);
        let last = json::time(cron_job, "status.lastScheduleTime");
        let since = last.or(meta::creation_timestamp(cron_job)).unwrap_or(now);
        missed = schedule.next(since).filter(|it| now.since(*it) > START_DELAY_MAX);
        let Some(next) = schedule.next(schedule.latest(since, now).unwrap_or(since)) else {
            // Such a schedule is a common way to write a CronJob that is only started by hand.
            return Err(CRON_NEVER_DUE
                .note(format!("{this} never runs: its schedule \"{text}\" matches no date."))
                .with_fix("If it should run by itself, correct spec.schedule."));
        };
        let wait = describe_duration(next.since(now));
        description += &format!("; the next run is at {} (in {wait})", next.rfc3339());
    }
    Ok(Plan { missed, description })
}

fn is_active(job: &Value) -> bool {
    failure_of(job).is_none() && condition(job, "Complete", "True").is_none()
}

pub(crate) async fn explain_cron_job(cluster: &Cluster<'_>, cron_job: &Value) -> Finding {
    let this = title(cron_job);
    if json::is_true(cron_job, "spec.suspend") {
        let cause = format!("{this} is suspended, so it starts no Jobs.");
        return JOB_SUSPENDED.waiting(cause).with_fix(resume_advice(cron_job));
    }
    let Some(mut jobs) = cluster.list(ApiResourceType::JOBS, meta::namespace(cron_job)).await
    else {
        return Finding::unreadable(&format!("the Jobs of {this}"));
    };
    jobs.retain(|it| is_owned_by(it, cron_job));
    jobs.sort_by_key(|it| std::cmp::Reverse(meta::creation_timestamp(it)));
    let events = cluster.events(cron_job).await;
    let starts = ["FailedCreate", "SuccessfulCreate", "JobAlreadyActive"];
    let last_start = events.iter().find(|it| starts.contains(&json::text(it, "reason")));
    if let Some(event) = last_start.filter(|it| it["reason"] == "FailedCreate") {
        return explain_failed_create(cluster, cron_job, event).await;
    }
    let Plan { missed, description: plan } = match find_plan(cluster, cron_job).await {
        Ok(plan) => plan,
        Err(never) if never.is_problem() || jobs.is_empty() => return never,
        Err(_) => Plan { missed: None, description: "Its schedule matches no date".to_owned() },
    };
    let finished = jobs.iter().find(|it| !is_active(it));
    if let Some(job) = jobs.iter().rfind(|it| is_active(it)) {
        let link = format!("its Job {} is active", meta::name(job));
        let mut finding = explain_run(cluster, job, RETRY).await;
        if cron_job["spec"]["concurrencyPolicy"] == "Forbid"
            && (missed.is_some() || last_start.is_some_and(|it| it["reason"] == "JobAlreadyActive"))
        {
            finding = explain_skips(cluster, cron_job, (job, &jobs), finding);
        }
        if finding.is_problem() {
            return finding.with_link(cron_job, link);
        }
        let is_replaced = cron_job["spec"]["concurrencyPolicy"] == "Replace"
            && events.iter().any(|it| it["reason"] == "SuccessfulDelete");
        let has_finished =
            finished.is_some() || !cron_job["status"]["lastSuccessfulTime"].is_null();
        if !has_finished && (is_replaced || jobs.len() > 2) {
            return CRON_JOBS_NEVER_END
                .likely(format!("No Job of {this} has completed before the next one started."))
                .with_fix("Make the program exit sooner, or set concurrencyPolicy to Forbid.");
        }
        if finished.and_then(failure_of).is_none() {
            return finding.with_evidence(plan).with_link(cron_job, link);
        }
    }
    if let (Some(deadline @ ..SHORT_DEADLINE_SECONDS), Some(missed)) =
        (json::integer(cron_job, "spec.startingDeadlineSeconds"), missed)
    {
        let time = missed.rfc3339();
        let cause = format!(
            "{this} missed its run at {time} with a startingDeadlineSeconds of {deadline}."
        );
        return CRON_DEADLINE_MISSED.likely(cause).with_fix("Raise that to a minute or more.");
    }
    let Some(job) = finished else { return explain_without_jobs(cron_job, &plan) };
    let finding = explain_run(cluster, job, RETRY).await.with_evidence(plan);
    finding.with_link(cron_job, format!("its last finished Job is {}", meta::name(job)))
}

/// Skipping is what Forbid asks for. It is a problem if the Job has one, or takes far longer than those before it.
fn explain_skips(
    cluster: &Cluster<'_>,
    cron_job: &Value,
    (job, all): (&Value, &[Value]),
    of_job: Finding,
) -> Finding {
    let skips = format!(
        "{} skips its runs, because its concurrencyPolicy is Forbid and {} has been active{}.",
        title(cron_job),
        title(job),
        describe_run_time(cluster, job)
    );
    let end = Fix::kubectl("Set activeDeadlineSeconds, and end that Job:", "delete", job, "");
    if of_job.is_problem() {
        return of_job.after(&skips).and_fix(RETRY).and_fix(end);
    }
    let time = |job: &Value, field| json::time(&job["status"], field);
    let run_time = |it: &Value| Some(time(it, "completionTime")?.since(time(it, "startTime")?));
    let usual = all.iter().filter_map(run_time).max();
    let age = cluster.age_of(job, "status.startTime");
    let finding = match usual.zip(age).is_some_and(|(usual, age)| age <= usual.saturating_mul(2)) {
        true => CRON_SKIPS_RUNS.note(skips),
        false => CRON_SKIPS_RUNS.likely(skips).with_fix(end),
    };
    Finding { chain: of_job.chain, evidence: of_job.evidence, ..finding }
}

fn explain_without_jobs(cron_job: &Value, plan: &str) -> Finding {
    let this = title(cron_job);
    let Some(last_run) = json::time(cron_job, "status.lastScheduleTime") else {
        return CRON_NOT_DUE.waiting(format!("{this} has not run yet. {plan}."));
    };
    let cause = format!("The Job that {this} started at {} no longer exists", last_run.rfc3339());
    if json::time(cron_job, "status.lastSuccessfulTime") >= Some(last_run) {
        return Finding::healthy(format!("{cause}; it succeeded. {plan}."));
    }
    CRON_RESULT_UNKNOWN
        .unknown(format!("{cause}; no success is recorded for it. {plan}."))
        .with_fix("To keep failed Jobs, raise failedJobsHistoryLimit and ttlSecondsAfterFinished.")
}
