//! Explains a pod that has no node.

use kactor_json::Value;
use kactor_model::json;

use super::obstacle::{Obstacle, refusal};
use super::{placement, references};
use crate::cluster::Cluster;
use crate::code::{POD_FITS_NO_NODE, POD_NOT_SCHEDULED, POD_STARTING};
use crate::finding::Finding;
use crate::object::{condition, join_truncated, queue_of, title};

const DEFAULT_SCHEDULER: &str = "default-scheduler";

/// Whether the default scheduler has yet to report on the pod.
pub(super) fn is_queued(pod: &Value) -> bool {
    json::text(pod, "spec.nodeName").is_empty()
        && condition(pod, "PodScheduled", "False").is_none()
        && json::opt_text(pod, "spec.schedulerName").is_none_or(|it| it == DEFAULT_SCHEDULER)
}

pub(super) async fn explain(cluster: &Cluster<'_>, pod: &Value) -> Finding {
    let this = title(pod);
    let gates = json::list(pod, "spec.schedulingGates");
    if let Some(queue) = queue_of(pod).filter(|_| !gates.is_empty()) {
        return POD_NOT_SCHEDULED.waiting(format!(
            "{this} is held by the queue {queue}, which decides when it starts."
        ));
    }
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
    if let Some(filters) = refusal(pod) {
        let cause = format!("{this} fits on no node: {}.", filters.trim_end_matches('.'));
        let general = POD_FITS_NO_NODE.proved(cause);
        let Some(obstacle) = Obstacle::all_of(pod).next() else { return general };
        return match placement::diagnose(cluster, pod, obstacle).await {
            Some((reason, fix)) => POD_FITS_NO_NODE
                .proved(format!("{this} fits on no node: {reason}."))
                .with_fix(fix)
                .with_evidence(format!("The scheduler reports: {filters}")),
            None => general.with_fix(obstacle.fix()),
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
