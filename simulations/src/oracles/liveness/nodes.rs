//! Liveness checks for the node controllers: pod CIDRs, unreachable nodes, and pods that must be evicted from their
//! node.
//!
//! The names of the checks are part of the simulator's output and cannot change. In them, "ranges" are pod CIDRs,
//! "lost" means unreachable, "left" means that the pods were evicted, and "stray" means orphaned.

use kactor_json::Value;
use kactor_objects::{json, meta};

use super::LivenessCheck;
use super::LivenessRule::{Live, Terminating};
use super::settled_cluster::{SettledCluster, condition_status, is_finished};

const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
/// With more unreachable nodes than this, the node lifecycle controller may consider a zone disrupted and stop evicting
/// its pods.
const UNREACHABLE_NODES_MAX: usize = 2;

pub(super) const CHECKS: &[LivenessCheck] = &[
    LivenessCheck {
        name: "nodes-have-ranges",
        invariant: "Each node has a pod CIDR.",
        rules: &[Live("/nodes", check_pod_cidr)],
    },
    LivenessCheck {
        name: "lost-nodes-marked",
        invariant: "An unreachable node is marked Unknown and tainted NoSchedule, and the taint is removed when it \
             returns.",
        rules: &[Live("/nodes", check_unreachable_node_marked)],
    },
    LivenessCheck {
        name: "lost-nodes-evict",
        invariant: "While few nodes are unreachable, each gets the NoExecute taint that evicts its pods.",
        rules: &[Live("/nodes", check_no_execute_taint)],
    },
    LivenessCheck {
        name: "tainted-nodes-left",
        invariant: "A pod is deleted once it no longer tolerates a NoExecute taint of its node.",
        rules: &[Live("/pods", check_tainted_pod_evicted)],
    },
    LivenessCheck {
        name: "stray-pods-collected",
        invariant: "A pod whose node does not exist is removed.",
        rules: &[
            Live("/pods", check_orphaned_pod),
            Terminating("/pods", check_orphaned_terminating_pod),
        ],
    },
];

fn check_pod_cidr(_: &SettledCluster<'_>, node: &Value) -> Option<String> {
    json::text(node, "spec.podCIDR").is_empty().then(|| "has no podCIDR".to_owned())
}

fn has_unreachable_taint(node: &Value, effect: &str) -> bool {
    let mut taints = json::list(node, "spec.taints").iter();
    taints.any(|it| it["key"] == UNREACHABLE && it["effect"] == effect)
}

fn check_unreachable_node_marked(cluster: &SettledCluster<'_>, node: &Value) -> Option<String> {
    let ready = condition_status(node, "Ready");
    if ready != "Unknown" && !cluster.is_up(meta::name(node)) {
        return Some("is down, and its condition Ready is not Unknown".to_owned());
    }
    match (ready, has_unreachable_taint(node, "NoSchedule")) {
        ("Unknown", false) => Some(format!("is unreachable and lacks the taint {UNREACHABLE}")),
        ("True", true) => Some(format!("is Ready and still has the taint {UNREACHABLE}")),
        _ => None,
    }
}

fn check_no_execute_taint(cluster: &SettledCluster<'_>, node: &Value) -> Option<String> {
    if condition_status(node, "Ready") != "Unknown" || has_unreachable_taint(node, "NoExecute") {
        return None;
    }
    let counts_for_disruption =
        |it: &&Value| meta::label(it, "node.kubernetes.io/exclude-disruption").is_none();
    let is_ready = |it: &&Value| condition_status(it, "Ready") == "True";
    let (ready, unreachable): (Vec<_>, Vec<_>) = cluster.list("/nodes").partition(is_ready);
    let should_be_tainted =
        ready.iter().any(counts_for_disruption) && unreachable.len() <= UNREACHABLE_NODES_MAX;
    should_be_tainted.then(|| format!("is unreachable and lacks the taint {UNREACHABLE}:NoExecute"))
}

fn check_tainted_pod_evicted(cluster: &SettledCluster<'_>, pod: &Value) -> Option<String> {
    let node = cluster.get("/nodes", "", json::text(pod, "spec.nodeName"))?;
    let mut taints = json::list(node, "spec.taints").iter();
    let taint = taints.find(|it| cluster.taint_evicts(it, json::list(pod, "spec.tolerations")))?;
    let (node, key) = (meta::name(node), json::text(taint, "key"));
    (!is_finished(pod)).then(|| format!("stays on {node} in spite of the taint {key}"))
}

fn check_orphaned_pod(cluster: &SettledCluster<'_>, pod: &Value) -> Option<String> {
    let node = json::text(pod, "spec.nodeName");
    let is_orphaned = !node.is_empty() && cluster.get("/nodes", "", node).is_none();
    is_orphaned.then(|| format!("is bound to {node}, and there is no such node"))
}

fn check_orphaned_terminating_pod(cluster: &SettledCluster<'_>, pod: &Value) -> Option<String> {
    check_orphaned_pod(cluster, pod).filter(|_| meta::finalizers(pod).is_empty())
}
