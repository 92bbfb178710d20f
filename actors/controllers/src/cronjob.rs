//! CronJob controller: creates a Job at each scheduled time, and deletes old Jobs.
//!
//! Follows Kubernetes' pkg/controller/cronjob. A Job's name contains its scheduled minute, so no Job is created twice.
//! The status is derived from the Jobs (`status_from_jobs`).

mod host_time_zone;

use std::sync::Arc;
use std::time::Duration;

use kactor_cache::cron_jobs::{ActiveJob, Concurrency, CronJobStatus};
use kactor_cache::watches::{self, Watches};
use kactor_cache::{ClusterCache, CronJob, Job, Object, ObjectChange};
use kactor_model::well_known::{
    CRON_JOB_SCHEDULED_ANNOTATION, CRON_TIME_ZONE_ANNOTATION, HOST_TIME_ZONE,
};
use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;
use kactor_rules::cron::{self, ZonedSchedule};
use serde_json::{Value, json};

use crate::conditions::WholeSeconds;
use crate::controller::{Controller, NoState, ReconcileContext};
use crate::owner;
use crate::plan::{EventSeverity, ObjectEvent, Plan, PropagationPolicy, RequestVerb};
pub use host_time_zone::{HostTimeZone, UnknownTimeZone};

/// A warning Event is recorded if more start times than this were missed.
const MISSED_SCHEDULES_MAX: usize = 100;
/// The namespace that has `CRON_TIME_ZONE_ANNOTATION`.
const SYSTEM_NAMESPACE: &str = "kube-system";

#[derive(Default)]
pub struct CronJobController {
    pub host_time_zone: HostTimeZone,
}

impl Controller for CronJobController {
    const NAME: &'static str = "cronjob-controller";
    const WATCHES: Watches =
        Watches::Only(&[watches::CRON_JOBS, watches::JOBS, watches::NAMESPACES]);
    type KeyState = NoState;

    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        let mut keys = Vec::new();
        for state in change.states() {
            match state {
                Object::CronJob(cron_job) => keys.push(cron_job.meta.key.clone()),
                Object::Namespace(namespace) if namespace.meta.name() == SYSTEM_NAMESPACE => {
                    let affected = cache.cron_jobs().iter().filter(|it| it.time_zone.is_none());
                    keys.extend(affected.map(|it| it.meta.key.clone()));
                }
                Object::Job(job) => {
                    let owner = job.meta.controller().filter(|it| it.kind == "CronJob");
                    let namespace = job.meta.namespace();
                    // Any user can write an owner reference, so the name may not be a valid key.
                    keys.extend(
                        owner
                            .and_then(|it| Key::new("batch", "cronjobs", namespace, &it.name).ok()),
                    );
                }
                _ => {}
            }
        }
        keys.sort();
        keys.dedup();
        keys
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, _: &mut NoState) -> Plan {
        let mut plan = Plan::new();
        let Some(cron_job) = ctx.cache.cron_jobs().get(ctx.key) else {
            return plan;
        };
        let owned = ctx.cache.jobs().owned_by(cron_job.meta.namespace(), &cron_job.meta.uid);
        let jobs: Vec<&Arc<Job>> =
            owned.filter(|it| it.meta.is_controlled_by(&cron_job.meta.uid)).collect();
        let mut status = status_from_jobs(&mut plan, cron_job, &jobs, ctx);
        let with_condition = |kind: &str| -> Vec<&Arc<Job>> {
            let finished = jobs.iter().filter(|it| it.finished().is_some_and(|it| it.kind == kind));
            finished.copied().collect()
        };
        // Until the status records the last schedule time, only the Job's existence prevents a duplicate.
        if status.last_scheduled == cron_job.status.last_scheduled {
            prune_history(
                &mut plan,
                cron_job,
                with_condition("Complete"),
                cron_job.successful_jobs_history_limit(),
            );
            prune_history(
                &mut plan,
                cron_job,
                with_condition("Failed"),
                cron_job.failed_jobs_history_limit(),
            );
        }
        if !cron_job.meta.is_terminating()
            && let Some(schedule) =
                parse_schedule(&mut plan, cron_job, ctx.cache, &self.host_time_zone)
        {
            create_due_job(&mut plan, (cron_job, &schedule), &jobs, &mut status, ctx);
        }
        if status != cron_job.status {
            plan.patch_status(&cron_job.meta, status_to_json(cron_job, &status));
        }
        plan
    }
}

/// The scheduled minute encoded in a Job's name.
fn scheduled_time(cron_job: &CronJob, job: &str) -> Option<Timestamp> {
    let minutes: u32 = job.strip_prefix(cron_job.meta.name())?.strip_prefix('-')?.parse().ok()?;
    Some(Timestamp::from_seconds(u64::from(minutes) * 60))
}

/// The scheduled time of a Job that this controller created. The minute comes from the Job's name. Users can change the
/// annotation, so only the seconds come from there.
fn exact_scheduled_time(cron_job: &CronJob, job: &Job) -> Option<Timestamp> {
    let minute = scheduled_time(cron_job, job.meta.name())?;
    let annotated = job.meta.annotation(CRON_JOB_SCHEDULED_ANNOTATION)?.parse::<Timestamp>().ok();
    let exact = annotated.map(WholeSeconds::whole_seconds);
    Some(exact.filter(|it| it.seconds() / 60 == minute.seconds() / 60).unwrap_or(minute))
}

/// Computes the status from the CronJob's Jobs.
fn status_from_jobs(
    plan: &mut Plan,
    cron_job: &CronJob,
    jobs: &[&Arc<Job>],
    ctx: &ReconcileContext<'_>,
) -> CronJobStatus {
    let object = &cron_job.meta.key;
    let mut status = cron_job.status.clone();
    status.active.retain(|active| match jobs.iter().find(|it| it.meta.uid == active.uid) {
        None => {
            let message = format!("Active job went missing: {}", active.name);
            plan.record_event(object, EventSeverity::Normal, "MissingJob", message);
            false
        }
        Some(job) => match job.finished() {
            Some(condition) => {
                let message =
                    format!("Saw completed job: {}, condition: {}", active.name, condition.kind);
                plan.record_event(object, EventSeverity::Normal, "SawCompletedJob", message);
                false
            }
            None => true,
        },
    });
    for job in jobs {
        status.last_successful = status.last_successful.max(job.status.completed);
        let is_scheduled = exact_scheduled_time(cron_job, job).is_some();
        let is_listed = status.active.iter().any(|it| it.uid == job.meta.uid);
        if job.finished().is_some() || is_listed {
            continue;
        }
        if is_scheduled {
            status.active.push(ActiveJob {
                name: job.meta.name().to_owned(),
                uid: job.meta.uid.clone(),
                revision: job.meta.revision.to_string(),
            });
        } else {
            let message = format!(
                "Saw a job that the controller did not create or forgot: {}",
                job.meta.name()
            );
            plan.record_event(object, EventSeverity::Warning, "UnexpectedJob", message);
        }
    }
    // A Job that the last reconcile created may already be deleted.
    let created = ctx
        .observations
        .outcomes
        .iter()
        .filter(|it| it.verb == RequestVerb::Create && it.result.is_ok());
    let created = created.filter_map(|it| scheduled_time(cron_job, it.key.name()));
    let existing = jobs.iter().filter_map(|it| exact_scheduled_time(cron_job, it));
    // A user can name a Job after a future minute; that must not stall the schedule.
    let past = created.chain(existing).filter(|it| *it <= ctx.now);
    status.last_scheduled = status.last_scheduled.max(past.max());
    status
}

/// Deletes the oldest of these finished Jobs beyond the history limit.
fn prune_history(
    plan: &mut Plan,
    cron_job: &CronJob,
    mut jobs: Vec<&Arc<Job>>,
    limit: Option<i64>,
) {
    let Some(limit) = limit else { return };
    let n_surplus = jobs.len().saturating_sub(usize::try_from(limit).unwrap_or(0));
    jobs.sort_by_key(|it| {
        (it.status.started.is_none(), it.status.started, it.meta.name().to_owned())
    });
    for job in jobs.into_iter().take(n_surplus).filter(|it| !it.meta.is_terminating()) {
        delete_job(plan, cron_job, job);
    }
}

fn delete_job(plan: &mut Plan, cron_job: &CronJob, job: &Job) {
    let deleted = format!("Deleted job {}", job.meta.name());
    plan.delete_with(&job.meta, Some(PropagationPolicy::Background), None)
        .on_success(new_event(cron_job, EventSeverity::Normal, "SuccessfulDelete", deleted))
        .on_failure(new_event(cron_job, EventSeverity::Warning, "FailedDelete", "Deleted job"));
}

/// Creates the Job that is due, subject to the concurrency policy, and requeues for the next scheduled time.
fn create_due_job(
    plan: &mut Plan,
    (cron_job, zoned_schedule): (&CronJob, &ZonedSchedule),
    jobs: &[&Arc<Job>],
    status: &mut CronJobStatus,
    ctx: &ReconcileContext<'_>,
) {
    let last_scheduled = status.last_scheduled.unwrap_or(cron_job.meta.created);
    let due = zoned_schedule.latest(last_scheduled, ctx.now);
    match zoned_schedule.next(due.unwrap_or(last_scheduled)) {
        Some(next) => plan.requeue_at(next),
        None => {
            let message = format!("invalid schedule: {} : it matches no date", cron_job.schedule);
            plan.record_event(
                &cron_job.meta.key,
                EventSeverity::Warning,
                "InvalidSchedule",
                message,
            );
        }
    }
    let earliest = cron_job
        .starting_deadline_seconds
        .map(|it| ctx.now.minus(Duration::from_secs(u64::try_from(it).unwrap_or(0))));
    let Some(due) = due.filter(|it| earliest.is_none_or(|bound| bound <= *it)) else { return };
    let name = format!("{}-{}", cron_job.meta.name(), due.seconds() / 60);
    let key = owner::key_in_namespace(ctx.key, "batch", "jobs", &name);
    if ctx.cache.jobs().get(&key).is_some() {
        return; // a Job with this name already exists
    }
    let since = earliest.map_or(last_scheduled, |it| it.max(last_scheduled));
    if zoned_schedule.has_more_than(MISSED_SCHEDULES_MAX, since, ctx.now) {
        let message = "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";
        plan.record_event(
            &cron_job.meta.key,
            EventSeverity::Warning,
            "TooManyMissedTimes",
            message,
        );
    }
    if !status.active.is_empty() {
        match cron_job.concurrency {
            Concurrency::Allow => {}
            Concurrency::Forbid => {
                let message = "Not starting job because prior execution is running and concurrency policy is Forbid";
                plan.record_event(
                    &cron_job.meta.key,
                    EventSeverity::Normal,
                    "JobAlreadyActive",
                    message,
                );
                return;
            }
            Concurrency::Replace => {
                let is_active =
                    |it: &Job| status.active.iter().any(|active| active.uid == it.meta.uid);
                let replaced: Vec<&Arc<Job>> = jobs
                    .iter()
                    .copied()
                    .filter(|it| is_active(it) && !it.meta.is_terminating())
                    .collect();
                if !replaced.is_empty() {
                    replaced.iter().for_each(|it| delete_job(plan, cron_job, it));
                    status
                        .active
                        .retain(|active| !replaced.iter().any(|it| it.meta.uid == active.uid));
                    return; // Deleting the Jobs requeues this CronJob.
                }
            }
        }
    }
    // As in Kubernetes, only `timeZone` gives the annotation an offset.
    let scheduled = match cron_job.time_zone {
        Some(_) => zoned_schedule.format_local(due),
        None => due.rfc3339(),
    };
    plan.create(key, new_job(cron_job, &name, scheduled))
        .on_success(new_event(
            cron_job,
            EventSeverity::Normal,
            "SuccessfulCreate",
            format!("Created job {name}"),
        ))
        .on_failure(new_event(
            cron_job,
            EventSeverity::Warning,
            "FailedCreate",
            "Error creating job",
        ));
}

/// Parses the schedule. Returns `None` if the CronJob is suspended or invalid.
fn parse_schedule(
    plan: &mut Plan,
    cron_job: &CronJob,
    cache: &ClusterCache,
    host_zone: &HostTimeZone,
) -> Option<ZonedSchedule> {
    let object = &cron_job.meta.key;
    let system_namespace = Key::new("", "namespaces", "", SYSTEM_NAMESPACE).ok();
    let system_namespace = system_namespace.and_then(|it| cache.meta(&it));
    let cluster_zone =
        system_namespace.as_ref().and_then(|it| it.annotation(CRON_TIME_ZONE_ANNOTATION));
    let (source, name) = match cron_job.time_zone.as_deref() {
        Some(name) => ("timeZone", Some(name)),
        None => (CRON_TIME_ZONE_ANNOTATION, cluster_zone),
    };
    let zone = match name {
        Some(HOST_TIME_ZONE) => Some(host_zone.0.clone()),
        _ => cron::find_zone(name),
    };
    let Some(zone) = zone else {
        let name = name.unwrap_or_default();
        let message = format!("invalid {source}: {name:?}: unknown time zone {name}");
        plan.record_event(object, EventSeverity::Warning, "UnknownTimeZone", message);
        return None;
    };
    if cron_job.is_suspended {
        return None;
    }
    match cron::parse(&cron_job.schedule) {
        Ok(schedule) => Some(ZonedSchedule::new(schedule, zone)),
        Err(error) => {
            let message = format!("unparseable schedule: {:?} : {error}", cron_job.schedule);
            plan.record_event(object, EventSeverity::Warning, "UnparseableSchedule", message);
            None
        }
    }
}

fn new_job(cron_job: &CronJob, name: &str, scheduled: String) -> Value {
    let template = &cron_job.job_template;
    let mut job = json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {
            "name": name,
            "namespace": cron_job.meta.namespace(),
            "ownerReferences": [owner::controller_ref("batch/v1", "CronJob", &cron_job.meta)],
        },
        "spec": template["spec"],
    });
    for field in ["labels", "annotations"] {
        if !template["metadata"][field].is_null() {
            job["metadata"][field] = template["metadata"][field].clone();
        }
    }
    job["metadata"]["annotations"][CRON_JOB_SCHEDULED_ANNOTATION] = scheduled.into();
    job
}

fn new_event(
    cron_job: &CronJob,
    severity: EventSeverity,
    reason: &'static str,
    message: impl Into<String>,
) -> ObjectEvent {
    ObjectEvent::new(&cron_job.meta.key, severity, reason, message)
}

fn status_to_json(cron_job: &CronJob, status: &CronJobStatus) -> Value {
    let reference = |it: &ActiveJob| {
        json!({"apiVersion": "batch/v1", "kind": "Job", "namespace": cron_job.meta.namespace(),
            "name": it.name, "uid": it.uid.as_str(), "resourceVersion": it.revision})
    };
    let active = match status.active.as_slice() {
        [] => Value::Null,
        jobs => jobs.iter().map(reference).collect(),
    };
    json!({
        "active": active,
        "lastScheduleTime": status.last_scheduled.map(|it| it.to_string()),
        "lastSuccessfulTime": status.last_successful.map(|it| it.to_string()),
    })
}

#[cfg(test)]
mod tests;
