//! What the controllers of nodes owe: addresses for pods, the truth about a lost node, and an end to the pods that can't stay.

use kactor_objects::{meta, tree};
use serde_json::Value;

use super::Duty;
use super::Rule::{Ending, Living};
use super::settled::{Settled, condition, has_ended};

const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
/// With more lost nodes than this a zone may count as disrupted, and keep its pods.
const LOST_MAX: usize = 2;

pub(super) const DUTIES: &[Duty] = &[
    Duty {
        name: "nodes-have-ranges",
        promise: "Each node has a range of addresses for its pods.",
        rules: &[Living("/nodes", range)],
    },
    Duty {
        name: "lost-nodes-marked",
        promise: "A node that is not heard of is Unknown and takes no pods; one that is back takes them again.",
        rules: &[Living("/nodes", marked)],
    },
    Duty {
        name: "lost-nodes-evict",
        promise: "While few nodes are lost, each gets the taint by which its pods leave.",
        rules: &[Living("/nodes", evicting)],
    },
    Duty {
        name: "tainted-nodes-left",
        promise: "A pod is deleted when it tolerates a NoExecute taint of its node no longer.",
        rules: &[Living("/pods", tainted)],
    },
    Duty {
        name: "stray-pods-collected",
        promise: "A pod whose node does not exist is removed.",
        rules: &[Living("/pods", stray), Ending("/pods", stray_and_ending)],
    },
];

fn range(_: &Settled<'_>, node: &Value) -> Option<String> {
    tree::text(node, "spec.podCIDR").is_empty().then(|| "has no podCIDR".to_owned())
}

fn is_unreachable(node: &Value, effect: &str) -> bool {
    let mut taints = tree::list(node, "spec.taints").iter();
    taints.any(|it| it["key"] == UNREACHABLE && it["effect"] == effect)
}

fn marked(cluster: &Settled<'_>, node: &Value) -> Option<String> {
    let ready = condition(node, "Ready");
    if ready != "Unknown" && !cluster.is_up(meta::name(node)) {
        return Some("is down, and its condition Ready is not Unknown".to_owned());
    }
    match (ready, is_unreachable(node, "NoSchedule")) {
        ("Unknown", false) => Some(format!("is lost and lacks the taint {UNREACHABLE}")),
        ("True", true) => Some(format!("is Ready and keeps the taint {UNREACHABLE}")),
        _ => None,
    }
}

fn evicting(cluster: &Settled<'_>, node: &Value) -> Option<String> {
    if condition(node, "Ready") != "Unknown" || is_unreachable(node, "NoExecute") {
        return None;
    }
    let counts = |it: &&Value| meta::label(it, "node.kubernetes.io/exclude-disruption").is_none();
    let is_ready = |it: &&Value| condition(it, "Ready") == "True";
    let (ready, lost): (Vec<_>, Vec<_>) = cluster.all("/nodes").partition(is_ready);
    let is_due = ready.iter().any(counts) && lost.len() <= LOST_MAX;
    is_due.then(|| format!("is lost and lacks the taint {UNREACHABLE}:NoExecute"))
}

fn tainted(cluster: &Settled<'_>, pod: &Value) -> Option<String> {
    let node = cluster.get("/nodes", "", tree::text(pod, "spec.nodeName"))?;
    let mut taints = tree::list(node, "spec.taints").iter();
    let taint = taints.find(|it| cluster.evicts(it, tree::list(pod, "spec.tolerations")))?;
    let (node, key) = (meta::name(node), tree::text(taint, "key"));
    (!has_ended(pod)).then(|| format!("stays on {node} in spite of the taint {key}"))
}

fn stray(cluster: &Settled<'_>, pod: &Value) -> Option<String> {
    let node = tree::text(pod, "spec.nodeName");
    let is_stray = !node.is_empty() && cluster.get("/nodes", "", node).is_none();
    is_stray.then(|| format!("is bound to {node}, and there is no such node"))
}

fn stray_and_ending(cluster: &Settled<'_>, pod: &Value) -> Option<String> {
    stray(cluster, pod).filter(|_| meta::finalizers(pod).is_empty())
}
