//! The scheduling cycle: finds the best node for a pod, or the reasons why it is unschedulable.
//!
//! In large clusters, each node equivalence class is evaluated once (`choose_by_class`). If scores depend on node
//! names, as with preferred anti-affinity, a sample of 100 nodes from all classes is scored. If there are too many
//! classes, or the profile sets `percentageOfNodesToScore`, nodes are filtered one by one until enough are feasible,
//! and each pod's search starts where the previous one stopped, as in kube-scheduler. A `FitError` always has a reason
//! for every node. Ties are broken by a hash of seed, pod and node, which spreads pods evenly and is deterministic.

use std::cmp::Reverse;

use kactor_cache::json::{extend_fingerprint, fingerprint};

use self::plugin_log::PluginLog;
use crate::plugin::dry_run::{NodeDryRun, first_rejection};
use crate::plugin::fit_error::{FitError, NodeRejection};
use crate::plugin::profile::Profile;
use crate::plugin::{
    NodeFilterFn, PendingPod, PerClassFilter, PerClassScore, PerNodeFilter, PerNodeScore,
    PreFilterResult, PreScoreResult, RejectAllNodes, Verdict,
};
use crate::state::node_cache::NodeInfoCache;
use crate::state::node_classes::{NodeClass, mix_hash};

mod plugin_log;

// Standard names for variants that keep their old names in the plugin API.
pub use ScheduleResult::Nowhere as NoFeasibleNode;

/// How many of the top scores are reported.
const TOP_SCORES_MAX: usize = 5;
/// Up to this many nodes, all are evaluated (kube-scheduler's minFeasibleNodesToFind).
pub(crate) const FEASIBLE_NODES_MIN: usize = 100;
/// With more classes than this, evaluating by class is no faster.
const NODE_CLASSES_MAX: usize = 200;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ScheduleResult {
    /// The selected node.
    Node {
        node: usize,
        score: i64,
        /// The top nodes and their scores, highest first; empty if no scoring was needed.
        best: Vec<(usize, i64)>,
    },
    /// No node is feasible.
    Nowhere(FitError),
}

/// State that carries over from one scheduling cycle to the next.
#[derive(Default)]
pub struct EvaluationState {
    /// The position at which the next search starts, in node name order.
    next_start_index: usize,
    #[doc(hidden)] // Read it with `n_evaluated`.
    pub n_found: u64,
    /// The number of nodes that reused the result of an equivalent node or pod.
    pub n_reused: u64,
    pub(crate) plugins: PluginLog,
}

impl EvaluationState {
    /// The number of nodes on which filters were evaluated.
    pub fn n_evaluated(&self) -> u64 {
        self.n_found
    }
}

/// Returns the pod's nominated node if it fits there, otherwise the best node, or else each node's rejection.
pub fn schedule_pod(
    profile: &Profile,
    pod: &PendingPod,
    nodes: &mut NodeInfoCache,
    state: &mut EvaluationState,
    seed: u64,
) -> ScheduleResult {
    let nominated = nodes.nominated.node_of(&pod.key).and_then(|it| nodes.index_of(it));
    if let Some(node) = nominated
        && filter_node(profile, pod, nodes, node) == Verdict::Fits
        && NodeDryRun::begin(profile, pod, nodes, node).verdict() == Verdict::Fits
    {
        return ScheduleResult::Node { node, score: 0, best: Vec::new() };
    }
    if nodes.n_nodes() > FEASIBLE_NODES_MIN {
        nodes.refresh_node_classes(pod.topology_labels());
        let candidate = match pinned_node(pod, nodes) {
            Some(node) => (filter_node(profile, pod, nodes, node) == Verdict::Fits)
                .then(|| ScheduleResult::Node { node, score: 0, best: Vec::new() }),
            None => choose_by_class(profile, pod, nodes, state, seed),
        };
        // A node with nominated pods needs the full check below.
        let has_no_nominated_pods = |it: &ScheduleResult| match it {
            ScheduleResult::Node { node, .. } => {
                nodes.nominated.on(nodes.name(*node)).next().is_none()
            }
            NoFeasibleNode(_) => false,
        };
        if let Some(result) = candidate.filter(has_no_nominated_pods) {
            return result;
        }
    }
    choose_by_node(profile, pod, nodes, state, seed)
}

/// The single node that the pod's affinity names, as for a DaemonSet pod.
fn pinned_node(pod: &PendingPod, nodes: &NodeInfoCache) -> Option<usize> {
    let [_] = &pod.spec.required_nodes[..] else { return None };
    nodes.index_of(pod.spec.named_node()?)
}

/// Finds the best node by evaluating one node per class. Returns `None` if no node fits or the classes are not
/// sufficient to decide.
fn choose_by_class(
    profile: &Profile,
    pod: &PendingPod,
    nodes: &NodeInfoCache,
    state: &mut EvaluationState,
    seed: u64,
) -> Option<ScheduleResult> {
    if nodes.node_classes().len() > NODE_CLASSES_MAX {
        return None;
    }
    let (classes, node_filters) = filter_classes(profile, pod, nodes, &mut state.plugins)?;
    if classes.is_empty() {
        return None;
    }
    state.n_found += nodes.node_classes().len() as u64;
    state.n_reused += (nodes.n_nodes() - nodes.node_classes().len()) as u64;
    let start = mix_hash(fingerprint(format!("{seed}/{}", pod.uid).as_bytes()));
    let log = &mut state.plugins;
    let passes_node_filters =
        |log: &mut PluginLog, node: usize| passes_filters(&node_filters, nodes, (node, 1), log);
    let Some(scores) = score_classes(profile, pod, nodes, (&classes, node_filters.is_empty()), log)
    else {
        if profile.nodes_percent != 0 {
            return None;
        }
        let sample = sample_nodes(&classes, start, |it| passes_node_filters(log, it));
        state.n_found += sample.len() as u64;
        return select_best_node(
            pod,
            nodes,
            &sample,
            &score_nodes(profile, pod, nodes, &sample, log),
            seed,
        );
    };
    let mut ranked: Vec<(i64, &NodeClass)> = scores.into_iter().zip(classes).collect();
    ranked.sort_by_key(|it| Reverse(it.0));
    for tied in ranked.chunk_by(|a, b| a.0 == b.0) {
        let first_feasible = tied.iter().filter_map(|(_, class)| {
            let (position, node) =
                class.iter_from(start).find(|it| passes_node_filters(log, it.1))?;
            Some((position, node, class.representative()))
        });
        if let Some((_, node, scored)) = first_feasible.min_by_key(|it| it.0.wrapping_sub(start)) {
            log.nodes.iter_mut().filter(|it| **it == scored).for_each(|it| *it = node);
            let score = tied[0].0;
            let mut best = vec![(node, score)];
            // With per-node filters, it is unknown whether the other nodes are feasible.
            let reported = if node_filters.is_empty() { &ranked[..] } else { &[] };
            for (score, class) in reported {
                let others = class.iter_from(start).map(|it| it.1).filter(|it| *it != node);
                let n_left = TOP_SCORES_MAX - best.len();
                best.extend(others.take(n_left).map(|it| (it, *score)));
            }
            if best.len() == 1 {
                best.clear();
            }
            return Some(ScheduleResult::Node { node, score, best });
        }
    }
    None
}

type NamedFilter<'a> = (&'static str, NodeFilterFn<'a>);

/// Returns the classes that pass the per-class filters, and the filters that must still run on each node.
fn filter_classes<'a>(
    profile: &'a Profile,
    pod: &'a PendingPod,
    nodes: &'a NodeInfoCache,
    log: &mut PluginLog,
) -> Option<(Vec<&'a NodeClass>, Vec<NamedFilter<'a>>)> {
    let (mut class_filters, mut node_filters) = (Vec::new(), Vec::new());
    log.filters.clear();
    for (name, filter) in profile.filters() {
        match filter.prepare(pod, nodes) {
            PreFilterResult::Skip => continue,
            PerClassFilter(evaluate) => class_filters.push((name, evaluate)),
            PerNodeFilter(evaluate) => node_filters.push((name, evaluate)),
            RejectAllNodes(_) => return None,
        }
        log.add_filter(name);
    }
    let fits = |it: &&NodeClass| {
        passes_filters(&class_filters, nodes, (it.representative(), it.len()), log)
    };
    Some((nodes.node_classes().classes().filter(fits).collect(), node_filters))
}

/// Runs the filters on a node that stands for `n_nodes` equivalent ones.
fn passes_filters(
    filters: &[NamedFilter<'_>],
    nodes: &NodeInfoCache,
    (node, n_nodes): (usize, usize),
    log: &mut PluginLog,
) -> bool {
    filters.iter().all(|(plugin, evaluate)| {
        let Verdict::Refused(reasons) = evaluate(node) else { return true };
        log.reject(plugin, n_nodes, nodes.name(node), &reasons);
        false
    })
}

/// Samples about [`FEASIBLE_NODES_MIN`] feasible nodes evenly from all classes, so that a node in a small class is not
/// missed.
fn sample_nodes(
    classes: &[&NodeClass],
    start: u64,
    mut fits: impl FnMut(usize) -> bool,
) -> Vec<usize> {
    let mut classes = classes.to_vec();
    classes.sort_by_key(|it| it.len()); // Sample the small classes first, so that the larger ones can fill the unused share.
    let mut sample = Vec::new();
    for (index, class) in classes.iter().enumerate() {
        let share =
            FEASIBLE_NODES_MIN.saturating_sub(sample.len()).div_ceil(classes.len() - index).max(1);
        sample.extend(class.iter_from(start).map(|it| it.1).filter(|it| fits(*it)).take(share));
    }
    sample
}

/// Scores each class. Returns `None` if nodes of one class can have different scores, or if normalization depends on
/// the results of per-node filters.
fn score_classes(
    profile: &Profile,
    pod: &PendingPod,
    nodes: &NodeInfoCache,
    (classes, all_nodes_feasible): (&[&NodeClass], bool),
    log: &mut PluginLog,
) -> Option<Vec<i64>> {
    let representatives: Vec<usize> = classes.iter().map(|it| it.representative()).collect();
    log.start_scoring(&representatives);
    for (name, plugin, weight) in profile.named_scores() {
        let evaluate = match plugin.prepare(pod, nodes, &representatives) {
            PreScoreResult::Skip => continue,
            PerNodeScore(_) => return None,
            PerClassScore(evaluate) => evaluate,
        };
        let mut scores: Vec<i64> = representatives.iter().map(|it| evaluate(*it)).collect();
        let all_equal = scores.windows(2).all(|it| it[0] == it[1]);
        if !all_nodes_feasible && !all_equal && !plugin.is_absolute() {
            return None;
        }
        plugin.normalise(&mut scores);
        log.scores.push((name, weight, scores));
    }
    Some(log.totals())
}

/// How many feasible nodes to find before scoring. With `percent` 0, the share falls from 50% to 5% as the cluster
/// grows.
fn feasible_nodes_to_find(n_nodes: usize, percent: usize) -> usize {
    if n_nodes <= FEASIBLE_NODES_MIN {
        return n_nodes;
    }
    let percent = match percent {
        0 => 50_usize.saturating_sub(n_nodes / 125).max(5),
        configured => configured,
    };
    (n_nodes * percent / 100).max(FEASIBLE_NODES_MIN)
}

/// The feasible nodes with their scores, and the rejections of the other evaluated nodes.
pub(crate) struct ScoredNodes {
    pub feasible: Vec<usize>,
    pub scores: Vec<i64>,
    pub fit_error: FitError,
}

pub(crate) fn filter_and_score(
    profile: &Profile,
    pod: &PendingPod,
    nodes: &mut NodeInfoCache,
    state: &mut EvaluationState,
) -> ScoredNodes {
    let mut feasible = Vec::new();
    let mut fit_error = FitError::default();
    // If all feasible nodes are taken by nominated pods, search again without a limit.
    for limit in [feasible_nodes_to_find(nodes.n_nodes(), profile.nodes_percent), usize::MAX] {
        fit_error = FitError::default();
        feasible = find_feasible_nodes(profile, pod, nodes, state, limit, &mut fit_error);
        if !nodes.nominated.is_empty() {
            feasible.retain(|node| {
                !is_blocked_by_nominated_pods(profile, pod, nodes, *node, &mut fit_error)
            });
        }
        if !feasible.is_empty() || fit_error.by_node.len() == nodes.n_nodes() {
            break;
        }
    }
    fit_error.by_node.sort_by(|a, b| a.node.cmp(&b.node));
    if feasible.is_empty() {
        assert_eq!(fit_error.by_node.len(), nodes.n_nodes(), "every node must have a rejection");
    }
    for it in &fit_error.by_node {
        state.plugins.reject(it.plugin, 1, &it.node, &it.reasons);
    }
    let scores = score_nodes(profile, pod, nodes, &feasible, &mut state.plugins);
    ScoredNodes { feasible, scores, fit_error }
}

fn choose_by_node(
    profile: &Profile,
    pod: &PendingPod,
    nodes: &mut NodeInfoCache,
    state: &mut EvaluationState,
    seed: u64,
) -> ScheduleResult {
    let ScoredNodes { feasible, scores, fit_error } = filter_and_score(profile, pod, nodes, state);
    select_best_node(pod, nodes, &feasible, &scores, seed).unwrap_or(NoFeasibleNode(fit_error))
}

fn select_best_node(
    pod: &PendingPod,
    nodes: &NodeInfoCache,
    feasible: &[usize],
    scores: &[i64],
    seed: u64,
) -> Option<ScheduleResult> {
    let highest = scores.iter().copied().max()?;
    let prefix_hash = fingerprint(format!("{seed}/{}/", pod.uid).as_bytes());
    let tie_breaker = |node: usize| extend_fingerprint(prefix_hash, nodes.name(node).as_bytes());
    let tied = feasible.iter().zip(scores).filter(|it| *it.1 == highest).map(|it| *it.0);
    let node = tied.max_by_key(|it| tie_breaker(*it))?;
    Some(ScheduleResult::Node { node, score: highest, best: top_scores(feasible, scores) })
}

/// Returns the top scores; empty if only one node is feasible.
fn top_scores(feasible: &[usize], scores: &[i64]) -> Vec<(usize, i64)> {
    let mut best = Vec::new();
    if feasible.len() == 1 {
        return best;
    }
    for (node, score) in feasible.iter().copied().zip(scores.iter().copied()) {
        let position = best.partition_point(|it: &(usize, i64)| it.1 >= score);
        if position < TOP_SCORES_MAX {
            best.insert(position, (node, score));
            best.truncate(TOP_SCORES_MAX);
        }
    }
    best
}

/// Runs all filters on a single node.
pub fn filter_node(
    profile: &Profile,
    pod: &PendingPod,
    nodes: &NodeInfoCache,
    node: usize,
) -> Verdict {
    first_rejection(profile, pod, nodes, node)
        .map_or(Verdict::Fits, |it| Verdict::Refused(it.reasons))
}

/// Whether the pod no longer fits once the node's nominated pods are added. If so, records the rejection.
fn is_blocked_by_nominated_pods(
    profile: &Profile,
    pod: &PendingPod,
    nodes: &mut NodeInfoCache,
    node: usize,
    fit_error: &mut FitError,
) -> bool {
    let dry_run = NodeDryRun::begin(profile, pod, nodes, node);
    let Some(rejection) = dry_run.has_nominated_pods().then(|| dry_run.rejection()).flatten()
    else {
        return false;
    };
    fit_error.plugins.insert(rejection.plugin);
    fit_error.by_node.push(rejection);
    true
}

/// Returns up to `limit` feasible nodes, and records the first rejection of each other evaluated node.
fn find_feasible_nodes(
    profile: &Profile,
    pod: &PendingPod,
    nodes: &NodeInfoCache,
    state: &mut EvaluationState,
    limit: usize,
    fit_error: &mut FitError,
) -> Vec<usize> {
    let mut filters: Vec<NamedFilter<'_>> = Vec::new();
    for (name, filter) in profile.filters() {
        match filter.prepare(pod, nodes) {
            PreFilterResult::Skip => {}
            PerNodeFilter(evaluate) | PerClassFilter(evaluate) => filters.push((name, evaluate)),
            RejectAllNodes(reason) => {
                fit_error.pod_level_reason_mut().get_or_insert_with(|| reason.clone());
                fit_error.plugins.insert(name);
                filters.push((name, Box::new(move |_| Verdict::rejected(reason.clone()))));
            }
        }
    }
    state.plugins.filters.clear();
    filters.iter().for_each(|it| state.plugins.add_filter(it.0));
    let (mut feasible, mut n_evaluated) = (Vec::new(), 0);
    let start = state.next_start_index;
    for node in nodes.nodes().skip(start).chain(nodes.nodes().take(start)) {
        if feasible.len() >= limit {
            break;
        }
        n_evaluated += 1;
        let rejected = filters.iter().find_map(|(name, evaluate)| match evaluate(node) {
            Verdict::Fits => None,
            Verdict::Refused(reasons) => Some((*name, reasons)),
        });
        match rejected {
            None => feasible.push(node),
            Some((plugin, reasons)) => {
                fit_error.by_node.push(NodeRejection {
                    node: nodes.name(node).clone(),
                    plugin,
                    reasons,
                });
                fit_error.plugins.insert(plugin);
            }
        }
    }
    state.n_found += n_evaluated as u64;
    state.next_start_index = (start + n_evaluated) % nodes.n_nodes().max(1);
    feasible
}

fn score_nodes(
    profile: &Profile,
    pod: &PendingPod,
    nodes: &NodeInfoCache,
    feasible: &[usize],
    log: &mut PluginLog,
) -> Vec<i64> {
    log.start_scoring(feasible);
    if feasible.len() <= 1 {
        return log.totals();
    }
    for (name, plugin, weight) in profile.named_scores() {
        let evaluate = match plugin.prepare(pod, nodes, feasible) {
            PreScoreResult::Skip => continue,
            PerNodeScore(evaluate) | PerClassScore(evaluate) => evaluate,
        };
        let mut scores: Vec<i64> = feasible.iter().map(|it| evaluate(*it)).collect();
        plugin.normalise(&mut scores);
        log.scores.push((name, weight, scores));
    }
    log.totals()
}

#[cfg(test)]
mod tests;
