//! Liveness checks for the workload controllers: the requested pods, ReplicaSets and Jobs exist, and statuses count
//! them correctly.
//!
//! The names of the checks are part of the simulator's output and cannot change. In them, "sets" of a Deployment are
//! ReplicaSets, "cron-times-come" means that CronJobs run on schedule, "go" means that the objects are deleted, and
//! "budgets" are PodDisruptionBudgets.

use std::collections::BTreeSet;

use kactor_json::Value;
use kactor_objects::labels::LabelSelector;
use kactor_objects::{json, meta};
use kactor_rules::cron::{self, LocalTime};

use super::LivenessCheck;
use super::LivenessRule::Live;
use super::settled_cluster::{
    SettledCluster, condition_status, describe_stale_status, integer_or_zero, is_finished,
};
use crate::oracles::readiness::is_ready;

/// A `Live` rule applies to each object of its resource that is not being deleted.
pub(super) const CHECKS: &[LivenessCheck] = &[
    LivenessCheck {
        name: "deployments-have-sets",
        invariant: "A Deployment's ReplicaSets together request all of its replicas.",
        rules: &[Live("apps/deployments", check_deployment)],
    },
    LivenessCheck {
        name: "replica-sets-have-pods",
        invariant: "A ReplicaSet has the requested number of pods, or reports why not.",
        rules: &[Live("apps/replicasets", check_replicas)],
    },
    LivenessCheck {
        name: "replication-controllers-have-pods",
        invariant: "A ReplicationController has the requested number of pods, or reports why not.",
        rules: &[Live("/replicationcontrollers", check_replicas)],
    },
    LivenessCheck {
        name: "stateful-sets-have-pods",
        invariant: "A StatefulSet has the pod of each ordinal once those before it are ready.",
        rules: &[Live("apps/statefulsets", check_stateful_set)],
    },
    LivenessCheck {
        name: "daemon-sets-have-pods",
        invariant: "A DaemonSet without node constraints has a pod for each ready, untainted node.",
        rules: &[Live("apps/daemonsets", check_daemon_set)],
    },
    LivenessCheck {
        name: "jobs-run",
        invariant: "A Job starts, counts its finished pods, and is Complete once enough have succeeded.",
        rules: &[Live("batch/jobs", check_job)],
    },
    LivenessCheck {
        name: "cron-times-come",
        invariant: "A CronJob creates a Job for every scheduled time, unless its policy or deadline prevents it.",
        rules: &[Live("batch/cronjobs", check_cron_job)],
    },
    LivenessCheck {
        name: "finished-jobs-go",
        invariant: "A Job is deleted once its ttlSecondsAfterFinished has elapsed.",
        rules: &[Live("batch/jobs", check_finished_job)],
    },
    LivenessCheck {
        name: "budgets-count-pods",
        invariant: "A PodDisruptionBudget reports its number of healthy pods and allows only as many disruptions as \
             it can spare.",
        rules: &[Live("policy/poddisruptionbudgets", check_disruption_budget)],
    },
];

fn check_deployment(cluster: &SettledCluster<'_>, deployment: &Value) -> Option<String> {
    // With `Recreate`, the new ReplicaSet waits for old pods, which may be on a node that is down.
    let may_wait = json::is_true(deployment, "spec.paused")
        || json::text(deployment, "spec.strategy.type") == "Recreate"
        || cluster.has_quota(meta::namespace(deployment));
    if may_wait || condition_status(deployment, "Progressing") == "False" {
        return None;
    }
    let replica_sets = cluster.owned_by("replicasets", deployment);
    let requested: usize = replica_sets.iter().map(|it| integer_or_zero(it, "spec.replicas")).sum();
    let desired = integer_or_zero(deployment, "spec.replicas");
    let too_few = || format!("wants {desired} replicas, but its ReplicaSets request {requested}");
    (requested < desired).then(too_few).or_else(|| describe_stale_status(deployment))
}

fn check_replicas(cluster: &SettledCluster<'_>, set: &Value) -> Option<String> {
    let mut pods = cluster.owned_by("pods", set);
    pods.retain(|it| !is_finished(it) && !meta::is_terminating(it));
    let (desired, n_active) = (integer_or_zero(set, "spec.replicas"), pods.len());
    let has_failure = condition_status(set, "ReplicaFailure") == "True";
    if n_active > desired || (n_active < desired && !has_failure) {
        return Some(format!("wants {desired} pods and has {n_active}"));
    }
    let reported = integer_or_zero(set, "status.readyReplicas");
    let ready = pods.iter().filter(|it| is_ready(it)).count();
    (reported != ready).then(|| format!("reports {reported} ready pods but has {ready}"))
}

fn check_stateful_set(cluster: &SettledCluster<'_>, set: &Value) -> Option<String> {
    if integer_or_zero(set, "spec.minReadySeconds") > 0 || cluster.has_event(set, "FailedCreate") {
        return None;
    }
    let owned_pods = cluster.owned_by("pods", set).into_iter();
    let ready: BTreeSet<&str> = owned_pods.filter(|it| is_ready(it)).map(meta::name).collect();
    let first = integer_or_zero(set, "spec.ordinals.start");
    for ordinal in first..first + integer_or_zero(set, "spec.replicas") {
        let name = format!("{}-{ordinal}", meta::name(set));
        if !ready.contains(name.as_str()) {
            let is_missing = cluster.get("/pods", meta::namespace(set), &name).is_none();
            return is_missing.then(|| format!("has no pod {name}"));
        }
    }
    None
}

fn check_daemon_set(cluster: &SettledCluster<'_>, set: &Value) -> Option<String> {
    let pod = json::get(set, "spec.template.spec");
    let node_constraints = ["nodeName", "nodeSelector", "affinity"].map(|it| json::get(pod, it));
    if !node_constraints.into_iter().all(json::is_empty) || cluster.has_event(set, "FailedCreate") {
        return None;
    }
    let is_schedulable = |it: &&Value| {
        condition_status(it, "Ready") == "True" && json::list(it, "spec.taints").is_empty()
    };
    let n_nodes = cluster.list("/nodes").filter(is_schedulable).count();
    let n_pods = cluster.owned_by("pods", set).len();
    (n_pods < n_nodes).then(|| format!("has {n_pods} pods for {n_nodes} nodes"))
}

/// Returns the Job's terminal condition, if any.
fn terminal_condition(job: &Value) -> Option<&Value> {
    let is_terminal = |it: &&Value| matches!(json::text(it, "type"), "Complete" | "Failed");
    json::list(job, "status.conditions")
        .iter()
        .filter(is_terminal)
        .find(|it| it["status"] == "True")
}

fn check_job(cluster: &SettledCluster<'_>, job: &Value) -> Option<String> {
    let is_built_in =
        matches!(json::text(job, "spec.managedBy"), "" | "kubernetes.io/job-controller");
    if !is_built_in || json::is_true(job, "spec.suspend") || terminal_condition(job).is_some() {
        return None;
    }
    if json::text(job, "status.startTime").is_empty() {
        return (!cluster.has_event(job, "FailedCreate")).then(|| "has not started".to_owned());
    }
    let pods = cluster.owned_by("pods", job);
    let is_uncounted = |it: &&&Value| {
        json::text(it, "status.phase") == "Succeeded"
            && meta::finalizers(it).contains(&"batch.kubernetes.io/job-tracking")
    };
    if let Some(pod) = pods.iter().find(is_uncounted) {
        return Some(format!("has not counted {}, which succeeded", meta::name(pod)));
    }
    let n_succeeded = integer_or_zero(job, "status.succeeded");
    let is_done = n_succeeded >= integer_or_zero(job, "spec.completions").max(1)
        && pods.iter().all(|it| is_finished(it));
    is_done.then(|| format!("is not Complete after {n_succeeded} successes"))
}

fn check_cron_job(cluster: &SettledCluster<'_>, cron_job: &Value) -> Option<String> {
    let is_forbidden = json::text(cron_job, "spec.concurrencyPolicy") == "Forbid"
        && cluster.owned_by("jobs", cron_job).iter().any(|it| terminal_condition(it).is_none());
    let may_skip = json::is_true(cron_job, "spec.suspend")
        || !json::get(cron_job, "spec.startingDeadlineSeconds").is_null();
    // Only the controller implements time zone rules, so schedules in other time zones are not checked.
    let is_utc = matches!(json::text(cron_job, "spec.timeZone"), "" | "UTC" | "Etc/UTC");
    if is_forbidden || may_skip || !is_utc || cluster.has_event(cron_job, "FailedCreate") {
        return None;
    }
    let last_scheduled = meta::time(cron_job, "status.lastScheduleTime");
    let last_scheduled = last_scheduled.or_else(|| meta::creation_timestamp(cron_job))?;
    let seconds = i64::try_from(last_scheduled.seconds()).ok()?;
    let schedule = cron::parse(json::text(cron_job, "spec.schedule")).ok()?;
    let interval = schedule.next_after(LocalTime::from_seconds(seconds))?.to_seconds() - seconds;
    let describe_missed = || {
        format!("has created no Job for the time {interval} s after {}", last_scheduled.rfc3339())
    };
    cluster.has_elapsed(Some(last_scheduled), interval).then(describe_missed)
}

fn check_finished_job(cluster: &SettledCluster<'_>, job: &Value) -> Option<String> {
    let ttl = json::integer(job, "spec.ttlSecondsAfterFinished")?;
    let finished_at = meta::time(terminal_condition(job)?, "lastTransitionTime");
    cluster
        .has_elapsed(finished_at, ttl)
        .then(|| format!("still exists more than {ttl} s after it finished"))
}

fn check_disruption_budget(cluster: &SettledCluster<'_>, budget: &Value) -> Option<String> {
    let selector = LabelSelector::from_object(json::get(budget, "spec.selector")).ok()?;
    let pods = cluster.in_namespace("/pods", meta::namespace(budget));
    let healthy = pods.filter(|it| selector.matches(meta::labels(it)) && is_ready(it)).count();
    let reported = integer_or_zero(budget, "status.currentHealthy");
    if reported != healthy {
        return Some(format!("reports {reported} healthy pods but there are {healthy}"));
    }
    let spare = healthy.saturating_sub(integer_or_zero(budget, "status.desiredHealthy"));
    let allowed = integer_or_zero(budget, "status.disruptionsAllowed");
    let too_many = || format!("allows {allowed} disruptions with {spare} pods to spare");
    (allowed > spare).then(too_many).or_else(|| describe_stale_status(budget))
}
