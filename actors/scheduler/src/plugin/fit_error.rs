//! Why a pod is unschedulable: per node for `kactor why`, and summarized in kube-scheduler's format for the pod's
//! condition.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

/// Maximum number of node names listed per reason; the rest are only counted.
const NODES_LISTED_MAX: usize = 3;

/// Why no node fits a pod: each node's rejection, and the plugins involved.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FitError {
    #[doc(hidden)] // Read it with `pod_level_reason`.
    pub of_pod: Option<String>,
    pub by_node: Vec<NodeRejection>,
    pub plugins: BTreeSet<&'static str>,
    /// Why preemption did not help.
    pub preemption: Option<String>,
}

/// The first filter that rejected a node. Later filters did not run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeRejection {
    pub node: Arc<str>,
    pub plugin: &'static str,
    pub reasons: Vec<String>,
}

impl FitError {
    /// Describes which plugin rejected which nodes and why; empty if there are no nodes.
    pub fn describe_by_node(&self) -> String {
        let mut groups: BTreeMap<(&str, String), Vec<&str>> = BTreeMap::new();
        for it in &self.by_node {
            groups.entry((it.plugin, it.reasons.join(", "))).or_default().push(&it.node);
        }
        let describe_group = |((plugin, reasons), nodes): (&(&str, String), &Vec<&str>)| {
            let listed = nodes[..nodes.len().min(NODES_LISTED_MAX)].join(", ");
            let remainder = match nodes.len().saturating_sub(NODES_LISTED_MAX) {
                0 => String::new(),
                n => format!(" and {n} more"),
            };
            format!("{plugin} rejected {listed}{remainder}: {reasons}")
        };
        groups.iter().map(describe_group).collect::<Vec<_>>().join("; ")
    }

    /// The number of nodes that each plugin rejected.
    pub fn by_plugin(&self) -> BTreeMap<&'static str, usize> {
        let mut counts = BTreeMap::new();
        for it in &self.by_node {
            *counts.entry(it.plugin).or_insert(0) += 1;
        }
        counts
    }

    /// A reason that applies to the pod on all nodes.
    pub fn pod_level_reason(&self) -> Option<&str> {
        self.of_pod.as_deref()
    }

    pub(crate) fn pod_level_reason_mut(&mut self) -> &mut Option<String> {
        &mut self.of_pod
    }
}

/// `0/3 nodes are available: 1 node(s) were unschedulable, 2 Insufficient cpu.` (scheduler framework, FitError)
impl fmt::Display for FitError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.by_node.is_empty() {
            return f.write_str("no nodes available to schedule pods");
        }
        let n_nodes = self.by_node.len();
        if let Some(reason) = self.pod_level_reason() {
            write!(f, "0/{n_nodes} nodes are available: {reason}.")?;
        } else {
            let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
            for reason in self.by_node.iter().flat_map(|it| &it.reasons) {
                *counts.entry(reason).or_insert(0) += 1;
            }
            f.write_str(&format_reason_counts(n_nodes, &counts))?;
        }
        match &self.preemption {
            Some(reason) => write!(f, " preemption: {reason}"),
            None => Ok(()),
        }
    }
}

/// Formats the number of nodes per reason.
pub(crate) fn format_reason_counts<T: fmt::Display>(
    n_nodes: usize,
    reasons: &BTreeMap<T, usize>,
) -> String {
    let mut parts: Vec<String> =
        reasons.iter().map(|(reason, n)| format!("{n} {reason}")).collect();
    parts.sort();
    format!("0/{n_nodes} nodes are available: {}.", parts.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn describes_plugins_and_truncates_node_lists() {
        let rejection = |node: &str, plugin, reason: &str| NodeRejection {
            node: node.into(),
            plugin,
            reasons: vec![reason.to_owned()],
        };
        let fit = "NodeResourcesFit";
        let mut fit_error = FitError::default();
        assert_eq!(fit_error.describe_by_node(), "");
        for node in ["a", "b", "c", "d", "e"] {
            fit_error.by_node.push(rejection(node, fit, "Insufficient cpu"));
        }
        fit_error.by_node.push(rejection("f", "TaintToleration", "node(s) had untolerated taint"));
        assert_eq!(
            fit_error.describe_by_node(),
            "NodeResourcesFit rejected a, b, c and 2 more: Insufficient cpu; TaintToleration rejected f: \
                 node(s) had untolerated taint"
        );
    }
}
