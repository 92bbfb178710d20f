//! Explains to a user which pods could be preempted on each node, or why none could. Nothing is evicted.

use std::collections::BTreeSet;

use super::{preemption_may_help, resolvable_plugins, select_victims};
use crate::plugin::dry_run::PreemptionContext;

/// Limits on the nodes described in detail, and on the victims named per node.
const NODES_MAX: usize = 5;
const VICTIMS_LISTED_MAX: usize = 5;

/// Returns one line per node with lower-priority pods, and summary lines for the other nodes.
pub fn explain_preemption(context: &mut PreemptionContext<'_>) -> Vec<String> {
    if context.pod.spec.never_preempts {
        return vec!["it cannot preempt other pods: its preemptionPolicy is Never".to_owned()];
    }
    let fit_error = context.fit_error();
    let resolvable = resolvable_plugins(context);
    let nodes_with_lower_priority: BTreeSet<usize> =
        context.nodes.nodes_with_lower_priority_pods(context.pod.spec.priority).collect();
    let (mut n_not_helpful, mut n_without_victims, mut n_omitted) = (0, 0, 0);
    let mut lines = Vec::new();
    for rejection in &fit_error.by_node {
        let node = context.nodes.index_of(&rejection.node);
        let node = node.filter(|it| {
            fit_error.pod_level_reason().is_none()
                && preemption_may_help(context, rejection, *it, &resolvable)
        });
        match node {
            None => n_not_helpful += 1,
            Some(node) if !nodes_with_lower_priority.contains(&node) => n_without_victims += 1,
            Some(_) if lines.len() == NODES_MAX => n_omitted += 1,
            Some(node) => lines.push(explain_node(context, node)),
        }
    }
    let n_nodes = fit_error.by_node.len();
    for (n, reason) in [
        (n_omitted, "there are more lower-priority pods (not shown)"),
        (n_without_victims, "no pod has a lower priority"),
        (n_not_helpful, "preemption would not help"),
    ] {
        if n > 0 {
            lines.push(format!("on {n} of {n_nodes} nodes {reason}"));
        }
    }
    lines
}

fn explain_node(context: &mut PreemptionContext<'_>, node: usize) -> String {
    let name = context.nodes.name(node).clone();
    let candidate = match select_victims(context, node) {
        Ok(it) => it,
        Err(reasons) => {
            return format!(
                "on {name} it would not fit even after preempting all lower-priority pods: {}",
                reasons.join(", ")
            );
        }
    };
    let names = candidate.victims.iter().take(VICTIMS_LISTED_MAX);
    let names: Vec<String> =
        names.map(|it| format!("{}/{}", it.key.namespace(), it.key.name())).collect();
    let remainder = match candidate.victims.len().saturating_sub(VICTIMS_LISTED_MAX) {
        0 => String::new(),
        n => format!(" and {n} more"),
    };
    let pdb_warning = match candidate.n_pdb_violations {
        0 => "",
        _ => ", violating a PodDisruptionBudget",
    };
    format!("on {name} it could preempt {}{remainder}{pdb_warning}", names.join(", "))
}
