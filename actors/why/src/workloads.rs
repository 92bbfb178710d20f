//! `kactor why` for workloads and PodDisruptionBudgets: finds the unready pod or the admission error that blocks them.
//! `with_link` adds an object and its state to the finding's chain of causes.

use kactor_json::Value;
use kactor_model::labels::LabelSelector;
use kactor_model::{json, meta};

use crate::cluster::{ApiResourceType, Cluster};
use crate::finding::Finding;
use crate::object::{condition, kubectl_name, message, title};
use crate::{admission, pod, service};

pub(crate) fn selector_of(object: &Value) -> LabelSelector {
    let selector = &object["spec"]["selector"];
    match meta::kind(object) {
        "ReplicationController" | "Service" => LabelSelector::from_map(selector),
        _ => LabelSelector::from_object(selector).unwrap_or(LabelSelector::Nothing),
    }
}

async fn pods_of(cluster: &Cluster<'_>, object: &Value) -> Option<Vec<Value>> {
    cluster.select(ApiResourceType::PODS, meta::namespace(object), &selector_of(object)).await
}

fn count(object: &Value, path: &str) -> i64 {
    json::integer(object, path).unwrap_or_default()
}

/// Explains a Deployment, ReplicaSet, ReplicationController, StatefulSet or DaemonSet.
pub(crate) async fn explain_replicas(cluster: &Cluster<'_>, workload: &Value) -> Finding {
    let (this, kind) = (title(workload), meta::kind(workload));
    let [desired, created, updated, ready] = match kind {
        "DaemonSet" => [
            "status.desiredNumberScheduled",
            "status.currentNumberScheduled",
            "status.updatedNumberScheduled",
            "status.numberReady",
        ],
        "Deployment" | "StatefulSet" => {
            ["spec.replicas", "status.replicas", "status.updatedReplicas", "status.readyReplicas"]
        }
        _ => ["spec.replicas", "status.replicas", "status.replicas", "status.readyReplicas"],
    }
    .map(|it| count(workload, it));
    let state = format!("{ready} of {desired} pods ready");
    if let Some(failure) = condition(workload, "ReplicaFailure", "True") {
        return explain_failed_create(cluster, workload, failure).await;
    }
    let mut pods = pods_of(cluster, workload).await.unwrap_or_default();
    pods.retain(|it| !pod::has_finished(it));
    let worst = match pod::explain_worst(cluster, &pods).await {
        Some(finding) if finding.is_problem() => return finding.with_link(workload, state),
        worst => worst,
    };
    if created < desired
        && worst.is_none()
        && let Some(event) =
            cluster.last_event(workload, &["FailedCreate", "SuccessfulCreate"]).await
        && event["reason"] == "FailedCreate"
    {
        return explain_failed_create(cluster, workload, &event).await;
    }
    if json::is_true(workload, "spec.paused") {
        return Finding::waiting(format!(
            "{this} is paused, so changes are not rolled out; it has {state}."
        ))
        .with_fix(format!("Run `kubectl rollout resume deployment {}`.", kubectl_name(workload)));
    }
    if count(workload, "status.observedGeneration") < meta::generation(workload) {
        return Finding::waiting(format!(
            "The controller has not processed the latest change to {this} yet."
        ));
    }
    match worst {
        _ if desired == 0 && kind == "DaemonSet" => Finding::problem(
            format!(
                "{this} has no pods, because no node matches its nodeSelector, affinity and tolerations."
            ),
            "Label a node, or change the pod template; see `kubectl get nodes --show-labels`.",
        ),
        _ if desired == 0 => Finding::healthy(format!("{this} is scaled to zero.")),
        _ if ready >= desired && updated >= desired => {
            Finding::healthy(format!("{this} has {state}."))
        }
        Some(finding) => finding.with_link(workload, state),
        None => {
            explain_stalled_update(workload, &format!("{this} has {state} and {updated} updated"))
        }
    }
}

fn explain_stalled_update(workload: &Value, state: &str) -> Finding {
    let strategy = &workload["spec"]["updateStrategy"];
    if strategy["type"] == "OnDelete" {
        return Finding::waiting(format!("{state}, because its update strategy is OnDelete."))
            .with_fix("Delete a pod to update it.");
    }
    if count(strategy, "rollingUpdate.partition") > 0 {
        return Finding::waiting(format!("{state}, because its rolling update has a partition."))
            .with_fix("Lower spec.updateStrategy.rollingUpdate.partition to update more pods.");
    }
    match condition(workload, "Progressing", "False") {
        Some(it) => Finding::problem_without_fix(format!("{state}: {}.", message(it))),
        None => Finding::waiting(format!("{state}; the rollout is in progress.")),
    }
}

async fn explain_failed_create(
    cluster: &Cluster<'_>,
    workload: &Value,
    failure: &Value,
) -> Finding {
    let finding =
        admission::explain_rejection(cluster, meta::namespace(workload), message(failure)).await;
    let cause = format!("{} cannot create pods. {}", title(workload), finding.cause);
    Finding { cause, ..finding }.with_link(workload, "cannot create pods")
}

pub(crate) async fn explain_job(cluster: &Cluster<'_>, job: &Value) -> Finding {
    let this = title(job);
    if condition(job, "Complete", "True").is_some() {
        return Finding::healthy(format!("{this} has completed."));
    }
    if json::is_true(job, "spec.suspend") {
        return Finding::waiting(format!("{this} is suspended."))
            .with_fix("Set spec.suspend to false.")
            .with_link(job, "suspended");
    }
    let pods = pods_of(cluster, job).await.unwrap_or_default();
    let worst = pod::explain_worst(cluster, &pods).await;
    let failure =
        condition(job, "Failed", "True").or_else(|| condition(job, "FailureTarget", "True"));
    if let Some(failure) = failure {
        let cause = format!("{this} has failed: {}.", message(failure));
        let finding = match worst.filter(Finding::is_problem) {
            _ if failure["reason"] == "DeadlineExceeded" => Finding::problem(
                cause,
                "Raise spec.activeDeadlineSeconds, and create the Job again.",
            ),
            Some(finding) => Finding { cause: format!("{cause} {}", finding.cause), ..finding },
            None => Finding::problem(
                cause,
                "Its pods are gone. Use restartPolicy: Never to keep failed pods and their logs.",
            ),
        };
        return finding.with_link(job, format!("Failed ({})", json::text(failure, "reason")));
    }
    let active = count(job, "status.active");
    if pods.iter().all(pod::has_finished)
        && let Some(event) = cluster.last_event(job, &["FailedCreate", "SuccessfulCreate"]).await
        && event["reason"] == "FailedCreate"
    {
        return explain_failed_create(cluster, job, &event).await;
    }
    let state = format!("{active} pods active, {} succeeded", count(job, "status.succeeded"));
    worst
        .unwrap_or_else(|| Finding::waiting(format!("{this} is running: {state}.")))
        .with_link(job, state)
}

pub(crate) async fn explain_cron_job(cluster: &Cluster<'_>, cron_job: &Value) -> Finding {
    let this = title(cron_job);
    if json::is_true(cron_job, "spec.suspend") {
        return Finding::waiting(format!("{this} is suspended, so it starts no Jobs."))
            .with_fix("Set spec.suspend to false.");
    }
    let jobs =
        cluster.list(ApiResourceType::JOBS, meta::namespace(cron_job)).await.unwrap_or_default();
    let is_own = |job: &&Value| {
        json::list(job, "metadata.ownerReferences")
            .iter()
            .any(|it| it["uid"] == meta::uid(cron_job))
    };
    match jobs.iter().filter(is_own).max_by_key(|it| meta::creation_timestamp(it)) {
        Some(job) => explain_job(cluster, job)
            .await
            .with_link(cron_job, format!("its latest Job is {}", meta::name(job))),
        None => Finding::waiting(format!(
            "{this} has no Job; its schedule is \"{}\".",
            json::text(cron_job, "spec.schedule")
        )),
    }
}

pub(crate) async fn explain_budget(cluster: &Cluster<'_>, budget: &Value) -> Finding {
    let this = title(budget);
    let allowed = count(budget, "status.disruptionsAllowed");
    if allowed > 0 {
        return Finding::healthy(format!("{this} allows {allowed} evictions."));
    }
    let Some(pods) = pods_of(cluster, budget).await else {
        return Finding::unknown(format!(
            "{this} allows no eviction, and its pods cannot be listed."
        ));
    };
    if pods.is_empty() {
        return service::explain_empty_selection(cluster, budget, &selector_of(budget)).await;
    }
    let failure = condition(budget, "DisruptionAllowed", "False");
    if let Some(it) = failure.filter(|it| it["reason"] == "SyncFailed") {
        return Finding::problem(
            format!("{this} allows no eviction, because it cannot be evaluated: {}.", message(it)),
            "For pods without a scalable owner, use a whole number in minAvailable.",
        );
    }
    let (healthy, needed) =
        (count(budget, "status.currentHealthy"), count(budget, "status.desiredHealthy"));
    let cause =
        format!("{this} allows no eviction: it needs {needed} healthy pods and has {healthy}.");
    let finding = match pod::explain_worst(cluster, &pods).await {
        Some(finding) if needed < count(budget, "status.expectedPods") => {
            Finding { cause: format!("{cause} {}", finding.cause), ..finding }
        }
        _ => Finding::problem(
            cause,
            "Run more replicas, or lower minAvailable, or raise maxUnavailable.",
        ),
    };
    finding.with_link(budget, "allows no eviction")
}
