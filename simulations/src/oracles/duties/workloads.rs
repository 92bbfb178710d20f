//! What the controllers of workloads owe: the pods, sets and Jobs that were asked for, and a true count of them.

use std::collections::BTreeSet;

use kactor_objects::cron::{self, LocalTime};
use kactor_objects::labels::Selector;
use kactor_objects::{meta, tree};
use serde_json::Value;

use super::Duty;
use super::Rule::Living;
use super::settled::{Settled, condition, count, has_ended, unseen};
use crate::oracles::is_ready;

pub(super) const DUTIES: &[Duty] = &[
    Duty {
        name: "deployments-have-sets",
        promise: "The ReplicaSets of a Deployment together ask for all of its replicas.",
        rules: &[Living("apps/deployments", deployment)],
    },
    Duty {
        name: "replica-sets-have-pods",
        promise: "A ReplicaSet has as many pods as it asks for, or says why not.",
        rules: &[Living("apps/replicasets", replicas)],
    },
    Duty {
        name: "replication-controllers-have-pods",
        promise: "A ReplicationController has as many pods as it asks for, or says why not.",
        rules: &[Living("/replicationcontrollers", replicas)],
    },
    Duty {
        name: "stateful-sets-have-pods",
        promise: "A StatefulSet has the pod of each ordinal once those before it are ready.",
        rules: &[Living("apps/statefulsets", stateful_set)],
    },
    Duty {
        name: "daemon-sets-have-pods",
        promise: "A DaemonSet that names no nodes has a pod for each that is ready and untainted.",
        rules: &[Living("apps/daemonsets", daemon_set)],
    },
    Duty {
        name: "jobs-run",
        promise: "A Job starts, counts the pods that ended, and is Complete when enough succeeded.",
        rules: &[Living("batch/jobs", job)],
    },
    Duty {
        name: "cron-times-come",
        promise: "A CronJob lets no time pass without a Job, unless its policy or deadline says so.",
        rules: &[Living("batch/cronjobs", cron_job)],
    },
    Duty {
        name: "finished-jobs-go",
        promise: "A Job is deleted when its ttlSecondsAfterFinished are over.",
        rules: &[Living("batch/jobs", finished_job)],
    },
    Duty {
        name: "budgets-count-pods",
        promise: "A PodDisruptionBudget tells how many of its pods are healthy, and allows only what is spare.",
        rules: &[Living("policy/poddisruptionbudgets", budget)],
    },
];

fn deployment(cluster: &Settled<'_>, deployment: &Value) -> Option<String> {
    // Under Recreate the new set waits for old pods, which may be on a node that is down.
    let may_wait = tree::is_true(deployment, "spec.paused")
        || tree::text(deployment, "spec.strategy.type") == "Recreate"
        || cluster.has_quota(meta::namespace(deployment));
    if may_wait || condition(deployment, "Progressing") == "False" {
        return None;
    }
    let sets = cluster.owned("replicasets", deployment);
    let asked: usize = sets.iter().map(|it| count(it, "spec.replicas")).sum();
    let wanted = count(deployment, "spec.replicas");
    let few = || format!("wants {wanted} replicas, and its ReplicaSets ask for {asked}");
    (asked < wanted).then(few).or_else(|| unseen(deployment))
}

fn replicas(cluster: &Settled<'_>, set: &Value) -> Option<String> {
    let mut pods = cluster.owned("pods", set);
    pods.retain(|it| !has_ended(it) && !meta::is_terminating(it));
    let (wanted, n) = (count(set, "spec.replicas"), pods.len());
    let is_refused = condition(set, "ReplicaFailure") == "True";
    if n > wanted || (n < wanted && !is_refused) {
        return Some(format!("wants {wanted} pods and has {n}"));
    }
    let told = count(set, "status.readyReplicas");
    let ready = pods.iter().filter(|it| is_ready(it)).count();
    (told != ready).then(|| format!("tells of {told} ready pods and has {ready}"))
}

fn stateful_set(cluster: &Settled<'_>, set: &Value) -> Option<String> {
    if count(set, "spec.minReadySeconds") > 0 || cluster.is_told(set, "FailedCreate") {
        return None;
    }
    let own = cluster.owned("pods", set).into_iter();
    let ready: BTreeSet<&str> = own.filter(|it| is_ready(it)).map(meta::name).collect();
    let first = count(set, "spec.ordinals.start");
    for ordinal in first..first + count(set, "spec.replicas") {
        let name = format!("{}-{ordinal}", meta::name(set));
        if !ready.contains(name.as_str()) {
            let is_missing = cluster.get("/pods", meta::namespace(set), &name).is_none();
            return is_missing.then(|| format!("has no pod {name}"));
        }
    }
    None
}

fn daemon_set(cluster: &Settled<'_>, set: &Value) -> Option<String> {
    let pod = tree::at(set, "spec.template.spec");
    let names_nodes = ["nodeName", "nodeSelector", "affinity"].map(|it| tree::at(pod, it));
    if !names_nodes.into_iter().all(tree::is_empty) || cluster.is_told(set, "FailedCreate") {
        return None;
    }
    let takes_pods =
        |it: &&Value| condition(it, "Ready") == "True" && tree::list(it, "spec.taints").is_empty();
    let n_nodes = cluster.all("/nodes").filter(takes_pods).count();
    let n_pods = cluster.owned("pods", set).len();
    (n_pods < n_nodes).then(|| format!("has {n_pods} pods for {n_nodes} nodes"))
}

/// The condition by which the Job is over.
fn end_of(job: &Value) -> Option<&Value> {
    let is_end = |it: &&Value| matches!(tree::text(it, "type"), "Complete" | "Failed");
    tree::list(job, "status.conditions").iter().filter(is_end).find(|it| it["status"] == "True")
}

fn job(cluster: &Settled<'_>, job: &Value) -> Option<String> {
    let is_ours = matches!(tree::text(job, "spec.managedBy"), "" | "kubernetes.io/job-controller");
    if !is_ours || tree::is_true(job, "spec.suspend") || end_of(job).is_some() {
        return None;
    }
    if tree::text(job, "status.startTime").is_empty() {
        return (!cluster.is_told(job, "FailedCreate")).then(|| "has not started".to_owned());
    }
    let pods = cluster.owned("pods", job);
    let is_uncounted = |it: &&&Value| {
        tree::text(it, "status.phase") == "Succeeded"
            && meta::finalizers(it).contains(&"batch.kubernetes.io/job-tracking")
    };
    if let Some(pod) = pods.iter().find(is_uncounted) {
        return Some(format!("has not counted {}, which succeeded", meta::name(pod)));
    }
    let n = count(job, "status.succeeded");
    let is_done = n >= count(job, "spec.completions").max(1) && pods.iter().all(|it| has_ended(it));
    is_done.then(|| format!("is not Complete after {n} successes"))
}

fn cron_job(cluster: &Settled<'_>, cron_job: &Value) -> Option<String> {
    let is_held_back = tree::text(cron_job, "spec.concurrencyPolicy") == "Forbid"
        && cluster.owned("jobs", cron_job).iter().any(|it| end_of(it).is_none());
    let may_skip = tree::is_true(cron_job, "spec.suspend")
        || !tree::at(cron_job, "spec.startingDeadlineSeconds").is_null();
    // Only the controller knows the rules of time zones.
    let is_utc = matches!(tree::text(cron_job, "spec.timeZone"), "" | "UTC" | "Etc/UTC");
    if is_held_back || may_skip || !is_utc || cluster.is_told(cron_job, "FailedCreate") {
        return None;
    }
    let last = meta::time(cron_job, "status.lastScheduleTime");
    let last = last.or_else(|| meta::creation_timestamp(cron_job))?;
    let seconds = i64::try_from(last.seconds()).ok()?;
    let schedule = cron::parse(tree::text(cron_job, "spec.schedule")).ok()?;
    let pause = schedule.next_after(LocalTime::from_seconds(seconds))?.to_seconds() - seconds;
    let late = || format!("has made no Job for its time {pause} s after {}", last.rfc3339());
    cluster.is_past(Some(last), pause).then(late)
}

fn finished_job(cluster: &Settled<'_>, job: &Value) -> Option<String> {
    let ttl = tree::integer(job, "spec.ttlSecondsAfterFinished")?;
    let ended = meta::time(end_of(job)?, "lastTransitionTime");
    cluster.is_past(ended, ttl).then(|| format!("is still there more than {ttl} s after its end"))
}

fn budget(cluster: &Settled<'_>, budget: &Value) -> Option<String> {
    let selector = Selector::from_object(tree::at(budget, "spec.selector")).ok()?;
    let pods = cluster.within("/pods", meta::namespace(budget));
    let healthy = pods.filter(|it| selector.matches(meta::labels(it)) && is_ready(it)).count();
    let told = count(budget, "status.currentHealthy");
    if told != healthy {
        return Some(format!("tells of {told} healthy pods, and there are {healthy}"));
    }
    let spare = healthy.saturating_sub(count(budget, "status.desiredHealthy"));
    let allowed = count(budget, "status.disruptionsAllowed");
    let many = || format!("allows {allowed} disruptions with {spare} pods to spare");
    (allowed > spare).then(many).or_else(|| unseen(budget))
}
