//! A pod's table row. The STATUS column summarizes the phase, conditions and container states, like upstream's
//! printPod.

use std::collections::BTreeSet;

use kactor_json::{Value, json};
use kactor_protocol::Timestamp;

use crate::json;
use crate::meta;
use crate::printer::{self, Column, ListPrinter, Printer, TimedCell};

pub const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Ready", "Ready containers out of the total."),
        Column::text("Status", "The aggregate status of the containers."),
        Column::text("Restarts", "Number of container restarts, and the time of the last one."),
        Column::AGE,
        Column::text("IP", "The pod's IP address.").wide(),
        Column::text("Node", "The node that the pod runs on.").wide(),
        Column::text("Nominated Node", "The node on which pods are being preempted for this pod.")
            .wide(),
        Column::text("Readiness Gates", "Satisfied readiness gates out of the total.").wide(),
    ],
    cells: |pod, now| cells(pod).into_iter().map(|it| it.at(now)).collect(),
};

pub const LIST_PRINTER: ListPrinter = ListPrinter { fields: ROW_FIELDS, cells };

/// Every field that this file reads. When a list is printed, the functions below see no other fields.
const ROW_FIELDS: &[&str] = &[
    "metadata.creationTimestamp",
    "metadata.deletionTimestamp",
    "metadata.name",
    "spec.containers.name",
    "spec.initContainers.name",
    "spec.initContainers.restartPolicy",
    "spec.nodeName",
    "spec.readinessGates",
    "status.conditions.reason",
    "status.conditions.status",
    "status.conditions.type",
    "status.containerStatuses.lastState",
    "status.containerStatuses.ready",
    "status.containerStatuses.restartCount",
    "status.containerStatuses.state",
    "status.initContainerStatuses.lastState",
    "status.initContainerStatuses.name",
    "status.initContainerStatuses.ready",
    "status.initContainerStatuses.restartCount",
    "status.initContainerStatuses.started",
    "status.initContainerStatuses.state",
    "status.nominatedNodeName",
    "status.phase",
    "status.podIP",
    "status.podIPs",
    "status.reason",
];

/// The `Completed` row condition of a pod that has finished.
pub fn row_conditions(pod: &Value) -> Option<Value> {
    let phase = json::text(pod, "status.phase");
    let message = match phase {
        "Succeeded" => "The pod has completed successfully.",
        "Failed" => "The pod failed.",
        _ => return None,
    };
    Some(json!([{"type": "Completed", "status": "True", "reason": phase, "message": message}]))
}

/// A pod with its `spec` and `status` looked up once, because a row reads about twenty of their fields.
struct PodParts<'a> {
    object: &'a Value,
    spec: &'a Value,
    status: &'a Value,
}

fn cells(object: &Value) -> Vec<TimedCell> {
    let pod = &PodParts { object, spec: &object["spec"], status: &object["status"] };
    let summary = summarize(pod);
    let ip = match json::list(pod.status, "podIPs").first() {
        Some(it) => json::text(it, "ip"),
        None => json::text(pod.status, "podIP"),
    };
    let restarts = match (summary.n_restarts, summary.last_restart) {
        (0, _) | (_, None) => TimedCell::Fixed(Value::from(summary.n_restarts.to_string())),
        (count, Some(then)) => {
            TimedCell::Since { before: format!("{count} ("), then, after: " ago)" }
        }
    };
    vec![
        TimedCell::Fixed(json!(meta::name(pod.object))),
        TimedCell::Fixed(Value::from(format!("{}/{}", summary.n_ready, summary.n_containers))),
        TimedCell::Fixed(Value::from(summary.reason)),
        restarts,
        TimedCell::age(pod.object),
        TimedCell::Fixed(printer::or_none(ip)),
        TimedCell::Fixed(printer::or_none(json::text(pod.spec, "nodeName"))),
        TimedCell::Fixed(printer::or_none(json::text(pod.status, "nominatedNodeName"))),
        TimedCell::Fixed(readiness_gates_cell(pod)),
    ]
}

/// The values of the READY, STATUS and RESTARTS columns.
struct PodRowSummary {
    n_containers: usize,
    n_ready: usize,
    n_restarts: i64,
    last_restart: Option<Timestamp>,
    reason: String,
}

impl PodRowSummary {
    fn add_restarts(&mut self, status: &Value) {
        self.n_restarts += json::integer(status, "restartCount").unwrap_or(0);
        let finished_at = meta::time(status, "lastState.terminated.finishedAt");
        self.last_restart = self.last_restart.max(finished_at);
    }
}

fn summarize(pod: &PodParts<'_>) -> PodRowSummary {
    let sidecars = json::list(pod.spec, "initContainers").iter().filter(|it| is_sidecar(it));
    let sidecars: BTreeSet<&str> = sidecars.map(|it| json::text(it, "name")).collect();
    let reason = match json::text(pod.status, "reason") {
        "" => json::text(pod.status, "phase"),
        reason => reason,
    };
    let mut summary = PodRowSummary {
        n_containers: json::list(pod.spec, "containers").len() + sidecars.len(),
        n_ready: 0,
        n_restarts: 0,
        last_restart: None,
        reason: reason.to_owned(),
    };
    if find_condition(pod, "PodScheduled")
        .is_some_and(|it| json::text(it, "reason") == "SchedulingGated")
    {
        summary.reason = "SchedulingGated".to_owned();
    }
    let initializing = add_init_containers(pod, &sidecars, &mut summary);
    if !initializing || is_condition_true(pod, "Initialized") {
        // After initialization, only the restarts of containers and sidecars count.
        keep_only_sidecar_restarts(pod, &sidecars, &mut summary);
        add_containers(pod, &mut summary);
    }
    if meta::is_terminating(pod.object) {
        let is_node_lost = json::text(pod.status, "reason") == "NodeLost";
        let phase = json::text(pod.status, "phase");
        if is_node_lost {
            summary.reason = "Unknown".to_owned();
        } else if !matches!(phase, "Failed" | "Succeeded") {
            summary.reason = "Terminating".to_owned();
        }
    }
    summary
}

/// Adds the restarts of init containers. Returns true if one of them is still blocking the pod.
fn add_init_containers(
    pod: &PodParts<'_>,
    sidecars: &BTreeSet<&str>,
    summary: &mut PodRowSummary,
) -> bool {
    let n_specs = json::list(pod.spec, "initContainers").len();
    let statuses = json::list(pod.status, "initContainerStatuses");
    for (index, status) in statuses.iter().enumerate() {
        summary.add_restarts(status);
        let state = json::get(status, "state");
        let terminated = json::get(state, "terminated");
        if !terminated.is_null() && json::integer(terminated, "exitCode") == Some(0) {
            continue;
        }
        if sidecars.contains(json::text(status, "name")) && json::is_true(status, "started") {
            summary.n_ready += usize::from(json::is_true(status, "ready"));
            continue;
        }
        let waiting = json::text(state, "waiting.reason");
        summary.reason = if !terminated.is_null() {
            match json::text(terminated, "reason") {
                "" => format!("Init:{}", format_exit(terminated)),
                reason => format!("Init:{reason}"),
            }
        } else if !waiting.is_empty() && waiting != "PodInitializing" {
            format!("Init:{waiting}")
        } else {
            format!("Init:{index}/{n_specs}")
        };
        return true;
    }
    false
}

fn keep_only_sidecar_restarts(
    pod: &PodParts<'_>,
    sidecars: &BTreeSet<&str>,
    summary: &mut PodRowSummary,
) {
    (summary.n_restarts, summary.last_restart) = (0, None);
    for status in json::list(pod.status, "initContainerStatuses") {
        if sidecars.contains(json::text(status, "name")) {
            summary.add_restarts(status);
        }
    }
}

fn add_containers(pod: &PodParts<'_>, summary: &mut PodRowSummary) {
    let (mut has_running, mut failure) = (false, None);
    for status in json::list(pod.status, "containerStatuses").iter().rev() {
        summary.add_restarts(status);
        let state = json::get(status, "state");
        let (waiting, terminated) =
            (json::text(state, "waiting.reason"), json::get(state, "terminated"));
        let terminated_reason = json::text(terminated, "reason");
        if !waiting.is_empty() {
            summary.reason = waiting.to_owned();
        } else if !terminated.is_null() {
            summary.reason = match terminated_reason {
                "" => format_exit(terminated),
                reason => reason.to_owned(),
            };
            if json::integer(terminated, "exitCode").unwrap_or(0) != 0 {
                failure = Some(summary.reason.clone());
            }
        } else if json::is_true(status, "ready") && !json::get(state, "running").is_null() {
            has_running = true;
            summary.n_ready += 1;
        }
    }
    if summary.reason != "Completed" {
        return;
    }
    if has_running && is_condition_true(pod, "Ready") {
        summary.reason = "Running".to_owned();
    } else if let Some(failure) = failure {
        summary.reason = failure;
    } else if has_running {
        summary.reason = "NotReady".to_owned();
    }
}

fn format_exit(terminated: &Value) -> String {
    match json::integer(terminated, "signal").unwrap_or(0) {
        0 => format!("ExitCode:{}", json::integer(terminated, "exitCode").unwrap_or(0)),
        signal => format!("Signal:{signal}"),
    }
}

fn is_sidecar(container: &Value) -> bool {
    json::text(container, "restartPolicy") == "Always"
}

fn find_condition<'a>(pod: &PodParts<'a>, condition_type: &str) -> Option<&'a Value> {
    json::list(pod.status, "conditions").iter().find(|it| json::text(it, "type") == condition_type)
}

fn is_condition_true(pod: &PodParts<'_>, condition_type: &str) -> bool {
    find_condition(pod, condition_type).is_some_and(|it| json::text(it, "status") == "True")
}

fn readiness_gates_cell(pod: &PodParts<'_>) -> Value {
    let gates = json::list(pod.spec, "readinessGates");
    if gates.is_empty() {
        return json!("<none>");
    }
    let conditions = json::list(pod.status, "conditions").iter();
    let true_conditions: BTreeSet<&str> = conditions
        .filter(|it| json::text(it, "status") == "True")
        .map(|it| json::text(it, "type"))
        .collect();
    let n_true =
        gates.iter().filter(|it| true_conditions.contains(json::text(it, "conditionType"))).count();
    json!(format!("{n_true}/{}", gates.len()))
}
