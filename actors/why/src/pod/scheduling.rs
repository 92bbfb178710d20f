//! Explains a pod that has no node.

use kactor_json::Value;
use kactor_model::json;

use super::{placement, references};
use crate::cluster::Cluster;
use crate::code::{POD_FITS_NO_NODE, POD_NOT_SCHEDULED, POD_STARTING};
use crate::finding::Finding;
use crate::object::{condition, join_truncated, message, title};

const DEFAULT_SCHEDULER: &str = "default-scheduler";

/// Substrings of the scheduler's message, each with its fix. The first match wins, so the filters that run last come
/// first: a node that failed one of those has passed all the others.
const FIXES: [(&str, &str); 14] = [
    ("ReadWriteOncePod", "Stop the other pod that uses the claim, or give each pod its own claim."),
    ("cannot allocate all claims", "Free a device, or check the ResourceClaim and its driver."),
    (
        "anti-affinity",
        "Add a node, run fewer replicas, or make the anti-affinity preferred instead of required.",
    ),
    (
        "pod affinity rules",
        "Start the pods that its podAffinity selects, or make the affinity preferred.",
    ),
    (
        "topology spread",
        "Add nodes with the constraint's topologyKey label, or use whenUnsatisfiable: ScheduleAnyway.",
    ),
    (
        "PersistentVolume's node affinity",
        "Make a node available to the pod that the nodeAffinity of its PersistentVolume allows; see `kubectl describe pv`.",
    ),
    ("available persistent volumes", "Create a PersistentVolume that matches the pod's claim."),
    ("Too many pods", "Add a node, or run fewer pods."),
    (
        "Insufficient",
        "Lower the pod's resource requests, remove other pods, or add a node; `kubectl describe nodes` shows what is allocated.",
    ),
    ("free ports", "Use another hostPort, or add a node."),
    (
        "node affinity/selector",
        "Label a node to match the pod's nodeSelector and node affinity, or change those; see `kubectl get nodes --show-labels`.",
    ),
    (
        "taint",
        "Add a toleration to the pod, or remove the taint; `kubectl describe nodes` shows the taints.",
    ),
    ("unschedulable", "Run `kubectl uncordon` on a node."),
    ("no nodes available", "Start a host that has a container runtime."),
];

/// Whether the default scheduler has yet to report on the pod.
pub(super) fn is_queued(pod: &Value) -> bool {
    json::text(pod, "spec.nodeName").is_empty()
        && condition(pod, "PodScheduled", "False").is_none()
        && json::opt_text(pod, "spec.schedulerName").is_none_or(|it| it == DEFAULT_SCHEDULER)
}

pub(super) async fn explain(cluster: &Cluster<'_>, pod: &Value) -> Finding {
    let this = title(pod);
    let gates = json::list(pod, "spec.schedulingGates");
    if !gates.is_empty() {
        let gates = join_truncated(gates.iter().map(|it| json::text(it, "name")));
        return POD_NOT_SCHEDULED.proved(format!("{this} is not scheduled while it has the scheduling gate {gates}.")).with_fix("Check the controller that removes the gate, or remove it from spec.schedulingGates.");
    }
    if let Some(finding) = references::explain_claim_problem(cluster, pod).await {
        return finding;
    }
    if let Some(node) = json::opt_text(pod, "status.nominatedNodeName") {
        return POD_STARTING.waiting(format!(
            "{this} will run on the node {node} once its volumes are ready and any preempted pods have stopped."
        ));
    }
    if let Some(unscheduled) = condition(pod, "PodScheduled", "False") {
        let (filters, _) =
            message(unscheduled).split_once(" preemption: ").unwrap_or((message(unscheduled), ""));
        let cause = format!("{this} fits on no node: {}.", filters.trim_end_matches('.'));
        let Some((part, fix)) = FIXES.iter().find(|(part, _)| filters.contains(part)) else {
            return POD_FITS_NO_NODE.proved(cause);
        };
        return match placement::diagnose(cluster, pod, part, filters).await {
            Some(it) => POD_FITS_NO_NODE
                .proved(format!("{this} fits on no node: {}.", it.reason))
                .with_fix(it.fix)
                .with_evidence(format!("The scheduler reports: {filters}")),
            None => POD_FITS_NO_NODE.proved(cause).with_fix(*fix),
        };
    }
    match json::opt_text(pod, "spec.schedulerName").unwrap_or(DEFAULT_SCHEDULER) {
        DEFAULT_SCHEDULER => POD_STARTING.waiting(format!("{this} is waiting for the scheduler.")),
        scheduler => POD_NOT_SCHEDULED
            .proved(format!(
                "{this} asks for the scheduler {scheduler}, which has not processed it."
            ))
            .with_fix("Start that scheduler, or recreate the pod without spec.schedulerName."),
    }
}
