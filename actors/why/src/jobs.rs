//! Explains Jobs: why one failed, does not end, or does not start.

use std::time::Duration;

use kactor_json::{Value, json};
use kactor_model::{json, meta};

pub(crate) use self::cron_jobs::explain_cron_job;
use crate::cluster::Cluster;
use crate::code::{
    Confidence, JOB_DEADLINE_EXCEEDED, JOB_FAILED, JOB_KEPT_RUNNING, JOB_POD_NEVER_STARTED,
    JOB_RESULT_UNKNOWN, JOB_RUNNING, JOB_SUSPENDED,
};
use crate::evidence::{Change, ChangeKind, describe_duration};
use crate::finding::Finding;
use crate::fix::Fix;
use crate::history::find_deletion;
use crate::object::{ObjectRef, condition, count, message, queue_of, stub, title};
use crate::pod;
use crate::selection::{pods_of, selector_of};
use crate::workloads::explain_last_create;

mod cron_jobs;

/// The containers of a pod rarely finish at the same moment.
const LINGERING_MIN: Duration = Duration::from_secs(60);
/// The reasons of the Events with which a Job ends. All but the first are failures.
const END_REASONS: [&str; 6] = [
    "Completed",
    "BackoffLimitExceeded",
    "DeadlineExceeded",
    "FailedIndexes",
    "MaxFailedIndexesExceeded",
    "PodFailurePolicy",
];

pub(crate) fn failure_of(job: &Value) -> Option<&Value> {
    condition(job, "Failed", "True").or_else(|| condition(job, "FailureTarget", "True"))
}

fn resume_advice(object: &Value) -> Fix {
    Fix::merge("Set spec.suspend to false:", object, json!({ "suspend": false }))
}

/// Such as ` for 3 minutes`, or nothing if the time is not known.
fn describe_run_time(cluster: &Cluster<'_>, job: &Value) -> String {
    let age = cluster.age_of(job, "status.startTime");
    age.map(|it| format!(" for {}", describe_duration(it))).unwrap_or_default()
}

pub(crate) async fn explain_job(cluster: &Cluster<'_>, job: &Value) -> Finding {
    explain_run(cluster, job, "A failed Job does not run again: delete it and create it again.")
        .await
}

/// `retry` says how to run the Job again if it has failed.
async fn explain_run(cluster: &Cluster<'_>, job: &Value, retry: &str) -> Finding {
    let this = title(job);
    if condition(job, "Complete", "True").is_some() {
        return Finding::healthy(format!("{this} has completed."));
    }
    if json::is_true(job, "spec.suspend") {
        let controller =
            json::opt_text(job, "spec.managedBy").filter(|it| !it.starts_with("kubernetes.io/"));
        if let Some(holder) =
            queue_of(job).map(|it| format!("the queue {it}")).or(controller.map(str::to_owned))
        {
            let cause = format!("{this} is held by {holder}, which decides when it starts.");
            let fix = "Check its quota and its controller, and leave spec.suspend to them.";
            return JOB_SUSPENDED.waiting(cause).with_fix(fix).with_link(job, "queued");
        }
        return JOB_SUSPENDED
            .waiting(format!("{this} is suspended."))
            .with_fix(resume_advice(job))
            .with_link(job, "suspended");
    }
    let pods = pods_of(cluster, job).await;
    if let Some(failure) = failure_of(job) {
        let state = format!("Failed ({})", json::text(failure, "reason"));
        let finding = explain_failed(cluster, job, failure, pods.unwrap_or_default()).await;
        return finding.and_fix(retry).with_link(job, state);
    }
    let Some(pods) = pods else { return Finding::unreadable(&format!("the pods of {this}")) };
    if json::integer(job, "spec.parallelism") == Some(0) {
        return JOB_SUSPENDED.waiting(format!("{this} starts no pod: spec.parallelism is 0."));
    }
    if pods.iter().all(pod::has_finished)
        && let Some(finding) = explain_last_create(cluster, job).await
    {
        return finding;
    }
    let [active, succeeded, failed] =
        ["status.active", "status.succeeded", "status.failed"].map(|it| count(job, it));
    let state = format!("{active} pods active, {succeeded} succeeded, {failed} failed");
    if let Some(finding) = pods.iter().find_map(|it| explain_lingering_container(cluster, it)) {
        return finding.with_link(job, state);
    }
    if let Some(finding) = pod::explain_worst(cluster, &pods).await {
        return finding.with_link(job, state);
    }
    if let Some(pod) = pods.iter().find(|it| pod::is_ready(it))
        && let running = pod::explain(cluster, pod).await
        && running.is_problem()
    {
        return running.with_link(job, state);
    }
    let cause = format!("{this} has been running{}: {state}.", describe_run_time(cluster, job));
    JOB_RUNNING.waiting(cause).with_link(job, state)
}

/// Explains a Job that a controller has deleted, as for `ttlSecondsAfterFinished`. Only its Events say how it ended.
pub(crate) async fn explain_removed(
    cluster: &Cluster<'_>,
    target: &ObjectRef,
    changes: &[Change],
) -> Option<Finding> {
    let gone = find_deletion(changes).filter(|it| it.is_by_controller())?.describe();
    let job = stub("batch/v1", "Job", &target.namespace, &target.name);
    // An earlier Job with this name may have left Events too.
    let start = changes.iter().find(|it| it.kind == ChangeKind::Created).or(changes.last())?.at;
    let (this, end) = (title(&job), cluster.last_event(&job, &END_REASONS).await);
    let second = |event: &Value| json::time(event, "lastTimestamp").map(|it| it.seconds());
    Some(match end.filter(|it| second(it) >= Some(start.seconds())) {
        Some(it) if it["reason"] == "Completed" => {
            Finding::healthy(format!("{this} has completed, and was {gone}."))
        }
        Some(it) => JOB_FAILED.symptom(format!("{this} failed: {}. It was {gone}.", message(&it))),
        None => JOB_RESULT_UNKNOWN.unknown(format!("{this} was {gone}. No Event has its result.")),
    })
}

/// Finds a pod whose work is done, but which another container keeps running.
fn explain_lingering_container(cluster: &Cluster<'_>, pod: &Value) -> Option<Finding> {
    let mut exits = json::list(pod, "status.containerStatuses")
        .iter()
        .filter_map(|it| json::find(it, "state.terminated"));
    let is_done = |exit: &Value| {
        exit["exitCode"] == 0
            && cluster.age_of(exit, "finishedAt").is_none_or(|it| it >= LINGERING_MIN)
    };
    if meta::is_terminating(pod) || !exits.all(is_done) {
        return None;
    }
    let finding = pod::explain_finished_container(pod)?.and_fix("Then create the Job again.");
    let finding = Finding { code: JOB_KEPT_RUNNING, confidence: Confidence::Likely, ..finding };
    Some(finding.with_link(pod, "a container is still running"))
}

async fn explain_failed(
    cluster: &Cluster<'_>,
    job: &Value,
    failure: &Value,
    mut pods: Vec<Value>,
) -> Finding {
    let this = title(job);
    let is_late = failure["reason"] == "DeadlineExceeded";
    let limit =
        |field| format!("{this} was stopped by its {field} of {}.", count(&job["spec"], field));
    let cause = match json::text(failure, "reason") {
        "DeadlineExceeded" => limit("activeDeadlineSeconds"),
        "BackoffLimitExceeded" => limit("backoffLimit"),
        _ => format!("{this} has failed: {}.", message(failure)),
    };
    // The deadline kills the running pod, so that pod's exit says nothing. Earlier failures do.
    let ended = json::time(failure, "lastTransitionTime");
    let failed_earlier = |pod: &Value| {
        let mut ends = json::list(pod, "status.containerStatuses")
            .iter()
            .filter_map(|it| json::time(it, "state.terminated.finishedAt"));
        !meta::is_terminating(pod)
            && pod["status"]["phase"] == "Failed"
            && ends.any(|it| Some(it) < ended)
    };
    pods.retain(|it| !is_late || failed_earlier(it));
    // A pod that the controller is deleting still has the exit and the output that explain the failure.
    for pod in &mut pods {
        json::remove(pod, "metadata.deletionTimestamp");
    }
    if let Some(finding) = pod::explain_worst(cluster, &pods).await.filter(Finding::is_problem) {
        return Finding { cause: format!("{} {cause}", finding.cause), ..finding };
    }
    // Events outlive the pods that the controller has deleted.
    if let Some(mut finding) = explain_last_create(cluster, job).await {
        finding.chain.remove(0);
        return finding.after(&cause);
    }
    let job_events = cluster.events(job).await;
    let last_pod = job_events.iter().find_map(|it| message(it).strip_prefix("Created pod: "));
    let pod = stub("v1", "Pod", meta::namespace(job), last_pod.unwrap_or_default());
    let events = if last_pod.is_some() { cluster.events(&pod).await } else { Vec::new() };
    let has_started = events.iter().any(|it| it["reason"] == "Started");
    let warnings = events.iter().filter(|it| it["type"] == "Warning");
    let warning = warnings.map(message).max_by_key(|it| it.len());
    if let Some(warning) = warning.filter(|_| !has_started) {
        let cause = format!("{cause} Its pod never started: {warning}.");
        return JOB_POD_NEVER_STARTED.proved(cause).with_fix("Correct that in the pod template.");
    }
    let finding = match is_late {
        true => JOB_DEADLINE_EXCEEDED
            .proved(cause)
            .with_fix("Raise activeDeadlineSeconds, unless the program hangs."),
        false => JOB_FAILED.symptom(cause).with_fix("restartPolicy: Never keeps the failed pods."),
    };
    pod::add_crash(
        finding,
        cluster.crash_log(meta::namespace(job), "", &selector_of(job).to_string()).await,
    )
}
