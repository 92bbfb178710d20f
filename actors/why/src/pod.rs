//! Diagnoses a pod for `kactor why`, in lifecycle order: scheduling, node, volumes, containers, readiness.
//!
//! `Finding::with_link` adds an object and its state to the chain of objects that leads to the root cause.

use std::cmp::Reverse;
use std::time::Duration;

use kactor_json::Value;
use kactor_model::{json, meta};

use crate::cluster::{ApiResourceType, Cluster, Lookup};
use crate::evidence::describe_duration;
use crate::finding::{Finding, HealthVerdict};
use crate::object::{condition, kubectl_name, message, title};
use crate::{conditions, node, volume_copies};

mod constraints;
mod containers;
mod data;
mod exact_errors;
mod files;
mod hooks;
mod http_proxy;
mod images;
mod known_errors;
mod mounts;
mod origins;
mod output;
mod peers;
mod placement;
mod probes;
mod ready;
mod references;
mod scheduling;
mod variables;
mod view;

pub use references::claim_names;

/// How many of a workload's unready pods are examined.
const PODS_EXAMINED_MAX: usize = 3;
/// How long a step that reports no error may take before the wait is no longer taken for progress.
const SILENT_WAIT_MAX: Duration = Duration::from_secs(300);

/// Whether the pod is ready and not terminating.
pub fn is_ready(pod: &Value) -> bool {
    !meta::is_terminating(pod) && condition(pod, "Ready", "True").is_some()
}

pub fn has_finished(pod: &Value) -> bool {
    matches!(json::text(pod, "status.phase"), "Succeeded" | "Failed")
}

/// Explains the unready pod that needs the most attention. Returns `None` if all are ready or have succeeded.
pub(crate) async fn explain_worst(cluster: &Cluster<'_>, pods: &[Value]) -> Option<Finding> {
    let mut unready: Vec<&Value> =
        pods.iter().filter(|it| !is_ready(it) && it["status"]["phase"] != "Succeeded").collect();
    // Finished and deleted pods may be left over from an earlier problem. In a large workload, the newest pods
    // may all be queued while the scheduler has already reported why the others fit nowhere.
    unready.sort_by_key(|it| {
        let newest_first = Reverse(meta::creation_timestamp(it));
        (has_finished(it), meta::is_terminating(it), scheduling::is_queued(it), newest_first)
    });
    let mut worst: Option<Finding> = None;
    for pod in unready.into_iter().take(PODS_EXAMINED_MAX) {
        let finding = explain(cluster, pod).await;
        if finding.is_problem() {
            return Some(finding);
        }
        worst = worst.or(Some(finding));
    }
    worst
}

pub(crate) async fn explain_ready(_: &Cluster<'_>, _: &[Value]) -> Option<Finding> {
    None
}

pub(crate) async fn explain(cluster: &Cluster<'_>, pod: &Value) -> Finding {
    let subject = title(pod);
    let node_name = json::text(pod, "spec.nodeName");
    if !node_name.is_empty()
        && !has_finished(pod)
        && let Some(finding) = explain_node_problem(cluster, pod, node_name).await
    {
        return finding;
    }
    if meta::is_terminating(pod) {
        return explain_terminating(cluster, pod).await;
    }
    let phase = json::opt_text(pod, "status.phase").unwrap_or("Pending");
    let finding = match phase {
        "Succeeded" => Finding::healthy(format!("{subject} has completed successfully.")),
        "Failed" => explain_failed(cluster, pod).await,
        _ if node_name.is_empty() => scheduling::explain(cluster, pod).await,
        _ if is_ready(pod) => ready::explain(cluster, pod).await,
        _ => explain_unready(cluster, pod).await,
    };
    match (phase, finding.verdict) {
        ("Running", HealthVerdict::Problem | HealthVerdict::Waiting) if !is_ready(pod) => {
            let statuses = json::list(pod, "status.containerStatuses");
            let state = statuses.iter().find_map(|it| {
                let reason = json::opt_text(it, "state.waiting.reason")
                    .or(json::opt_text(it, "state.terminated.reason"))?;
                Some(format!(
                    "{reason}, restart count {}",
                    it["restartCount"].as_i64().unwrap_or_default()
                ))
            });
            finding.with_link(pod, state.as_deref().unwrap_or("Running, not ready"))
        }
        _ => finding.with_link(pod, phase),
    }
}

async fn explain_node_problem(cluster: &Cluster<'_>, pod: &Value, name: &str) -> Option<Finding> {
    match cluster.get(ApiResourceType::NODES, "", name).await {
        Lookup::Found(node) => {
            let state = node::describe_unavailable_node(pod, &node)?;
            Some(node::explain_unavailable(&node)?.with_link(pod, state))
        }
        Lookup::Missing => Some(
            Finding::problem(
                format!("{} is assigned to the node {name}, which does not exist.", title(pod)),
                "Correct or remove spec.nodeName, and recreate the pod.",
            )
            .with_link(pod, "has no node"),
        ),
        Lookup::Unreadable => None,
    }
}

async fn explain_terminating(cluster: &Cluster<'_>, pod: &Value) -> Finding {
    let is_stopped = has_finished(pod) || json::text(pod, "spec.nodeName").is_empty();
    let overdue =
        meta::deletion_timestamp(pod).and_then(|it| cluster.age(it)).filter(|it| it.as_secs() > 30);
    if (is_stopped || overdue.is_some()) && !meta::finalizers(pod).is_empty() {
        return conditions::explain_finalizer(pod);
    }
    let (subject, node) = (title(pod), json::text(pod, "spec.nodeName"));
    let force = format!("`kubectl delete pod {} --force --grace-period=0`", kubectl_name(pod));
    let has_hook =
        json::list(pod, "spec.containers").iter().any(|it| it["lifecycle"]["preStop"].is_object());
    let finding = match overdue {
        Some(overdue) => Finding::problem(
            format!("{subject} should have stopped {} ago, but the node {node} has not confirmed it.", describe_duration(overdue)),
            format!("See `kactor why node/{node}`. If its containers are certainly gone, run {force}."),
        ),
        None => Finding::waiting(format!(
            "{subject} was deleted, and its containers have until {} (a grace period of {} s) to stop. {}.",
            json::text(pod, "metadata.deletionTimestamp"),
            meta::deletion_grace_period_seconds(pod).unwrap_or_default(),
            if has_hook { "Its preStop hook runs first" } else { "A process that ignores SIGTERM uses all of that time" },
        ))
        .with_fix(format!(
            "To stop sooner, {}, or lower terminationGracePeriodSeconds. {force} removes this pod now.",
            if has_hook { "shorten the hook" } else { "handle SIGTERM in the container" },
        )),
    };
    finding.with_link(pod, "Terminating")
}

async fn explain_failed(cluster: &Cluster<'_>, pod: &Value) -> Finding {
    let (subject, status) = (title(pod), &pod["status"]);
    let node = json::text(pod, "spec.nodeName");
    match json::text(status, "reason") {
        "Evicted" => Finding::problem(
            format!("Node {node} evicted {subject}: {}.", message(status)),
            match message(status) {
                it if it.contains("EmptyDir") => "Raise the emptyDir's sizeLimit, or write less to it.".to_owned(),
                it if it.contains("ephemeral") && it.contains("limit") => {
                    "Raise resources.limits.ephemeral-storage, or write less to the container's files, logs and \
                     emptyDirs. Large data belongs in a PersistentVolumeClaim."
                        .to_owned()
                }
                _ => format!(
                    "Set the pod's requests and limits to what it uses, or free resources; see `kactor why node/{node}`."
                ),
            },
        ),
        "DeadlineExceeded" => Finding::problem(
            format!("{subject} was stopped because it ran longer than its activeDeadlineSeconds."),
            "Raise spec.activeDeadlineSeconds.",
        ),
        "" => containers::explain_failure(cluster, pod).await.unwrap_or_else(|| {
            let disruption = condition(pod, "DisruptionTarget", "True").unwrap_or(status);
            Finding::problem_without_fix(format!("{subject} has failed: {}.", message(disruption)))
        }),
        reason => Finding::problem(
            format!("Node {node} rejected or stopped {subject} ({reason}): {}.", message(status)),
            format!(
                "Fix the reported problem, then run `kubectl delete pod {}` and create it again.",
                kubectl_name(pod)
            ),
        ),
    }
}

async fn explain_unready(cluster: &Cluster<'_>, pod: &Value) -> Finding {
    let subject = title(pod);
    if containers::is_any_unstarted(pod)
        && let Some(finding) = references::explain_missing_configuration(cluster, pod).await
    {
        return finding;
    }
    // Without a sandbox, as after a reboot, the containers' last exits do not say why they stay down.
    if !containers::is_any_unstarted(pod)
        && condition(pod, "PodReadyToStartContainers", "False").is_some()
        && let finding = explain_setup(cluster, pod).await
        && finding.is_problem()
    {
        return finding;
    }
    if let Some(finding) = containers::explain_failure(cluster, pod).await {
        return finding;
    }
    if let Some(finding) = containers::explain_running(cluster, pod).await {
        return finding;
    }
    if containers::is_any_unstarted(pod) {
        return explain_setup(cluster, pod).await;
    }
    if let Some(finding) = explain_finished_container(pod) {
        return finding;
    }
    let gates = json::list(pod, "spec.readinessGates").iter();
    let mut gates = gates.map(|it| json::text(it, "conditionType"));
    match gates.find(|it| condition(pod, it, "True").is_none()) {
        Some(gate) => Finding::problem(
            format!("{subject} is not ready because its readiness gate {gate} is not True."),
            "Check the controller that sets this condition. If none is installed, remove the gate from readinessGates.",
        ),
        None => {
            Finding::unknown(format!("{subject} is not ready, and its status gives no reason."))
        }
    }
}

/// Explains a pod in which one container has ended for good while another keeps running.
fn explain_finished_container(pod: &Value) -> Option<Finding> {
    let statuses = json::list(pod, "status.containerStatuses");
    let name = |state: &str| {
        statuses.iter().find(|it| it["state"][state].is_object()).map(|it| json::text(it, "name"))
    };
    let (finished, running) = (name("terminated")?, name("running")?);
    Some(Finding::problem(
        format!(
            "Container {finished} of {} has finished, but {running} keeps running, so the pod does not complete.",
            title(pod)
        ),
        format!(
            "If {running} is a sidecar, move it to initContainers with restartPolicy: Always, or make it exit."
        ),
    ))
}

/// Adds which container waits and for how long.
fn describe_start(cluster: &Cluster<'_>, pod: &Value, cause: String) -> Finding {
    let scheduled = condition(pod, "PodScheduled", "True");
    let age = scheduled.and_then(|it| cluster.age(json::time(it, "lastTransitionTime")?));
    let Some(age) = age else { return Finding::waiting(cause) };
    let containers = view::containers(pod);
    let waiting = containers.iter().find(|it| it.status["state"]["waiting"].is_object());
    let name = waiting.map_or("It".to_owned(), |it| format!("Container {}", it.name()));
    let cause = format!(
        "{cause} {name} has not started {} after the pod got its node.",
        describe_duration(age)
    );
    match age > SILENT_WAIT_MAX {
        true => {
            Finding::unknown(format!("{cause} That is too long, and no Event reports an error."))
        }
        false => Finding::waiting(cause),
    }
}

/// Explains a pod whose volumes or sandbox may not be set up yet.
async fn explain_setup(cluster: &Cluster<'_>, pod: &Value) -> Finding {
    let subject = title(pod);
    if let Some(finding) = references::explain_claim_problem(cluster, pod).await {
        return finding;
    }
    let reasons = [
        "FailedMount",
        "FailedAttachVolume",
        "FailedCreatePodSandBox",
        "FailedPrepareDynamicResources",
        "Pulling",
    ];
    let event = cluster.last_event(pod, &reasons).await;
    if event.as_ref().is_none_or(|it| it["reason"] == "Pulling")
        && let Some(finding) = hooks::explain_wait(cluster, pod).await
    {
        return finding;
    }
    let Some(event) = event else {
        let node = json::text(pod, "spec.nodeName");
        return describe_start(cluster, pod, format!("{subject} is starting on the node {node}."));
    };
    let (volume, volume_fix) = mounts::describe_failure(pod, message(&event)).unwrap_or_default();
    let fix = match json::text(&event, "reason") {
        "FailedMount" if message(&event).contains("credential bundle is not issued yet") => {
            "Check that a controller for that signer is running; kactor does not sign pod certificates. \
             `kubectl get podcertificaterequests` shows the pod's request."
        }
        "FailedMount" if message(&event).contains(" : PodCertificateRequest ") => {
            "The signer's answer is final. Correct the podCertificate source or the signer, and recreate the pod."
        }
        "FailedMount" if message(&event).contains("ClusterTrustBundle") => {
            "Create the ClusterTrustBundle, correct the name or selector, or mark the source as optional."
        }
        "Pulling" => {
            return describe_start(
                cluster,
                pod,
                format!("{subject} is starting: {}.", message(&event)),
            );
        }
        _ if view::is_disk_full(message(&event)) => view::FREE_DISK_SPACE,
        "FailedMount" if volume.is_empty() && message(&event).contains("hostPath") => {
            "Create that path on the pod's node, or correct hostPath.path or hostPath.type. DirectoryOrCreate and \
             FileOrCreate create a missing path."
        }
        "FailedCreatePodSandBox" if view::mentions(message(&event), &["memory"]) => {
            "Check the pod's memory limits: the unit for megabytes is Mi, not m."
        }
        "FailedCreatePodSandBox" => "Fix the reported problem; `kactor doctor` checks the host.",
        "FailedPrepareDynamicResources" => "Check the device driver on the pod's node.",
        _ if !volume.is_empty() => &volume_fix,
        _ => "Correct the volume named in the error, or check its CSI driver on the pod's node.",
    };
    let is_full = view::is_disk_full(message(&event));
    let fix = volume_copies::mount_fix(message(&event)).filter(|_| !is_full).unwrap_or(fix);
    Finding::problem(format!("{subject} cannot start: {}.{volume}", message(&event)), fix)
}
