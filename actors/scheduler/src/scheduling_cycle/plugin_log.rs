//! Keeps what each plugin returned in the current scheduling cycle, for `kactor decisions`. No plugin runs again.

use std::cmp::Reverse;

use kactor_protocol::work::{PluginFilterResult, PluginResults, PluginScores};

use crate::state::node_cache::NodeInfoCache;

/// The chosen node and its closest rivals.
const NODES_MAX: usize = 3;

#[derive(Default)]
pub(crate) struct PluginLog {
    pub(super) filters: Vec<PluginFilterResult>,
    /// The scored nodes. One node may stand for its equivalence class.
    pub(super) nodes: Vec<usize>,
    /// Each plugin with its weight and its score for each of `nodes`.
    pub(super) scores: Vec<(&'static str, i64, Vec<i64>)>,
}

impl PluginLog {
    pub(super) fn add_filter(&mut self, plugin: &'static str) {
        self.filters.push(PluginFilterResult { plugin: plugin.into(), rejected: 0, example: None });
    }

    pub(super) fn reject(&mut self, plugin: &str, n_nodes: usize, node: &str, reasons: &[String]) {
        if let Some(filter) = self.filters.iter_mut().find(|it| it.plugin == plugin) {
            filter.rejected += n_nodes as u64;
            filter.example.get_or_insert_with(|| (node.to_owned(), reasons.join(", ")));
        }
    }

    pub(super) fn start_scoring(&mut self, nodes: &[usize]) {
        nodes.clone_into(&mut self.nodes);
        self.scores.clear();
    }

    /// The sum of the weighted scores of each node.
    pub(super) fn totals(&self) -> Vec<i64> {
        let mut totals = vec![0; self.nodes.len()];
        for (_, weight, scores) in &self.scores {
            totals.iter_mut().zip(scores).for_each(|(sum, score)| *sum += score * weight);
        }
        totals
    }

    /// Returns the results of the last cycle, and forgets them.
    pub(crate) fn take(&mut self, chosen: Option<usize>, cache: &NodeInfoCache) -> PluginResults {
        let totals = self.totals();
        let rank = |index: &usize| (Some(self.nodes[*index]) != chosen, Reverse(totals[*index]));
        let mut best: Vec<usize> = Vec::with_capacity(NODES_MAX + 1);
        for index in 0..totals.len() {
            if best.get(NODES_MAX - 1).is_none_or(|last| rank(&index) < rank(last)) {
                best.insert(best.partition_point(|it| rank(it) <= rank(&index)), index);
                best.truncate(NODES_MAX);
            }
        }
        let nodes = best.iter().map(|it| cache.name(self.nodes[*it]).to_string()).collect();
        self.nodes.clear();
        let scores = self.scores.drain(..).map(|(plugin, weight, scores)| PluginScores {
            plugin: plugin.into(),
            scores: best.iter().map(|it| scores[*it] * weight).collect(),
        });
        PluginResults {
            filters: std::mem::take(&mut self.filters),
            nodes,
            scores: scores.collect(),
        }
    }
}
