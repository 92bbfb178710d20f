//! Re-evaluates a pending pod to explain to a user why it has no node: rejections by plugin, scores and possible
//! preemptions.

use std::fmt;
use std::sync::Arc;

use kactor_cache::ClusterCache;
use kactor_protocol::store::Key;

use super::{Scheduler, TopScores};
use crate::builtin_plugins::preemption::explain_preemption;
use crate::plugin::dry_run::PreemptionContext;
use crate::scheduling_cycle::{self, NoFeasibleNode, ScheduleResult};

impl Scheduler {
    /// Returns lines of explanation, or `None` if the pod does not exist, has a node or uses another scheduler.
    pub fn explain(&mut self, pod: &Key, cache: &ClusterCache) -> Option<Vec<String>> {
        let pod = cache.pods().get(pod).filter(|it| it.node.is_none() && it.is_active())?;
        let profile = self.profile_of(&pod.spec.scheduler_name)?.clone();
        if pod.spec.has_gates {
            return Some(vec!["it is not scheduled while it has scheduling gates".to_owned()]);
        }
        let pending_pod = profile.pending_pod(pod, cache);
        let (nodes, state) = (&mut self.nodes, &mut self.evaluation_state);
        let fit_error =
            match scheduling_cycle::schedule_pod(&profile, &pending_pod, nodes, state, self.seed) {
                ScheduleResult::Node { node, best, .. } => {
                    let mut lines = vec![format!("it fits on {}", self.nodes.name(node))];
                    if !best.is_empty() {
                        let best = self.with_node_names(&best);
                        lines.push(TopScores { pod: pending_pod.key.clone(), best }.to_string());
                    }
                    return Some(lines);
                }
                NoFeasibleNode(fit_error) => fit_error,
            };
        if fit_error.by_node.is_empty() {
            return Some(vec!["the cluster has no nodes".to_owned()]);
        }
        let n_nodes = fit_error.by_node.len();
        let counts = fit_error.by_plugin().into_iter();
        let mut lines: Vec<String> =
            counts.map(|(plugin, n)| format!("{plugin} rejects {n} of {n_nodes} nodes")).collect();
        let mut context =
            PreemptionContext::new(&profile, &pending_pod, &mut self.nodes, cache, &fit_error);
        lines.extend(explain_preemption(&mut context));
        Some(lines)
    }

    pub(super) fn with_node_names(&self, best: &[(usize, i64)]) -> Vec<(Arc<str>, i64)> {
        best.iter().map(|(node, score)| (self.nodes.name(*node).clone(), *score)).collect()
    }
}

/// Formats as `scores: n1 301, n2 288`.
impl fmt::Display for TopScores {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scores: Vec<String> =
            self.best.iter().map(|(node, score)| format!("{node} {score}")).collect();
        write!(f, "scores: {}", scores.join(", "))
    }
}
