//! The DefaultPreemption plugin: picks the node where preempting lower-priority pods costs the least.
//!
//! Follows Kubernetes' plugins/defaultpreemption and framework/preemption. It first removes all lower-priority pods
//! from a node. If the pod then fits, it adds back as many as possible, starting with those protected by a
//! PodDisruptionBudget.

mod explain;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kactor_cache::json::fingerprint;
use kactor_cache::{ClusterCache, Labels, Pod};
use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;
use serde::Deserialize;
use serde_json::Value;

use crate::plugin::arguments::{self, ConfigFieldError, check_range};
use crate::plugin::dry_run::{
    CandidateFound, NoCandidate, PreemptionCandidate, PreemptionContext, PreemptionResult,
};
use crate::plugin::fit_error::{NodeRejection, format_reason_counts};
use crate::plugin::{Plugin, PostFilter, QueueingHint, Verdict};
use crate::state::node_cache::{PlacedPod, to_placed_pod};

pub use explain::explain_preemption;

/// Added to each victim's priority before summing, so that negative priorities cannot make more victims look cheaper.
const PRIORITY_OFFSET: i64 = i32::MAX as i64 + 1;
const NOT_HELPFUL: &str = "Preemption is not helpful for scheduling";
const NO_VICTIMS: &str = "No preemption victims found for incoming pod";

/// DefaultPreemptionArgs. The number of candidate nodes is the larger of the two limits.
#[derive(Debug, Clone, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct DefaultPreemption {
    min_candidate_nodes_percentage: u32,
    min_candidate_nodes_absolute: u32,
}

impl Default for DefaultPreemption {
    fn default() -> Self {
        Self { min_candidate_nodes_percentage: 10, min_candidate_nodes_absolute: 100 }
    }
}

impl DefaultPreemption {
    fn candidates_max(&self, n_nodes: usize) -> usize {
        let by_percentage = n_nodes * self.min_candidate_nodes_percentage as usize / 100;
        by_percentage.max(self.min_candidate_nodes_absolute as usize)
    }
}

impl Plugin for DefaultPreemption {
    fn name(&self) -> &'static str {
        "DefaultPreemption"
    }

    fn configured(&self, args: &Value) -> Result<Arc<dyn Plugin>, ConfigFieldError> {
        let plugin: Self = arguments::read(args)?;
        let (path, percent) =
            ("minCandidateNodesPercentage", plugin.min_candidate_nodes_percentage);
        check_range(path, i64::from(percent), 0, 100)?;
        if percent == 0 && plugin.min_candidate_nodes_absolute == 0 {
            let reason = "cannot be zero at the same time as minCandidateNodesAbsolute";
            return Err(ConfigFieldError::new(path, reason));
        }
        Ok(Arc::new(plugin))
    }

    fn post_filter(&self) -> Option<&dyn PostFilter> {
        Some(self)
    }
}

/// A pod's start time. Pods that have not started sort last.
type StartOrder = (bool, Option<Timestamp>);

#[derive(Debug)]
struct Victim {
    key: Key,
    labels: Arc<Labels>,
    priority: i64,
    started: StartOrder,
}

#[derive(Debug)]
struct NodeVictims {
    node: usize,
    /// PDB-violating victims first, then the others; each part is sorted by descending importance.
    victims: Vec<Victim>,
    n_pdb_violations: usize,
}

/// The cost of preempting these victims. Lower is better.
fn preemption_cost(
    victims: &[Victim],
    n_pdb_violations: usize,
) -> (usize, i64, i64, usize, Reverse<StartOrder>) {
    let highest = victims.iter().map(|it| it.priority).max().unwrap_or(i64::MIN);
    let sum = victims.iter().map(|it| it.priority + PRIORITY_OFFSET).sum();
    let highest_priority = victims.iter().filter(|it| it.priority == highest);
    let earliest = highest_priority.map(|it| it.started).min().unwrap_or_default();
    (n_pdb_violations, highest, sum, victims.len(), Reverse(earliest))
}

impl NodeVictims {
    fn keys(&self) -> Vec<Key> {
        self.victims.iter().map(|it| it.key.clone()).collect()
    }
}

impl PostFilter for DefaultPreemption {
    fn preempt(&self, context: &mut PreemptionContext<'_>) -> PreemptionResult {
        let candidates = match self.candidates(context) {
            Ok(candidates) => candidates,
            Err(failure) => return failure,
        };
        let best =
            candidates.iter().min_by_key(|it| preemption_cost(&it.victims, it.n_pdb_violations));
        let best = best.expect("candidates() never returns an empty list");
        CandidateFound { node: best.node, victims: best.keys() }
    }

    /// Finds the preemption candidates, which the plugin API calls "rooms".
    fn rooms(
        &self,
        context: &mut PreemptionContext<'_>,
    ) -> Result<Vec<PreemptionCandidate>, PreemptionResult> {
        let candidates = self.candidates(context)?;
        Ok(candidates
            .iter()
            .map(|it| context.candidate(it.node, &it.keys(), it.n_pdb_violations))
            .collect())
    }

    fn rank(&self, candidates: &mut [PreemptionCandidate], cache: &ClusterCache) {
        candidates.sort_by_cached_key(|candidate| {
            let pods = candidate.victims.iter().filter_map(|it| cache.pods().get(&it.0));
            let victims: Vec<Victim> =
                pods.map(|it| to_victim(&to_placed_pod(it), cache)).collect();
            preemption_cost(&victims, candidate.n_pdb_violations())
        });
    }
}

impl DefaultPreemption {
    /// Returns at least one candidate, or the reason why there is none.
    fn candidates(
        &self,
        context: &mut PreemptionContext<'_>,
    ) -> Result<Vec<NodeVictims>, PreemptionResult> {
        if context.pod.spec.never_preempts {
            let reason = "not eligible due to preemptionPolicy=Never.";
            return Err(PreemptionResult::NotEligible(reason.to_owned()));
        }
        if waits_for_victims(context) {
            let reason = "not eligible due to a terminating pod on the nominated node.";
            return Err(PreemptionResult::NotEligible(reason.to_owned()));
        }
        let (pod, fit_error) = (context.pod, context.fit_error());
        let resolvable = resolvable_plugins(context);
        let nodes_with_lower_priority: BTreeSet<usize> =
            context.nodes.nodes_with_lower_priority_pods(pod.spec.priority).collect();
        let n_nodes = fit_error.by_node.len();
        let candidates_max = self.candidates_max(n_nodes).max(1);
        // Start at a different node for each pod, so that pods do not all examine the same nodes.
        let offset = fingerprint(pod.uid.as_bytes()) % (n_nodes.max(1) as u64);
        let (before, after) = fit_error.by_node.split_at(offset as usize);
        let (mut n_not_helpful, mut n_without_victims) = (0, 0);
        let mut reasons: BTreeMap<String, usize> = BTreeMap::new();
        let mut candidates: Vec<NodeVictims> = Vec::new();
        for rejection in after.iter().chain(before) {
            if candidates.len() >= candidates_max {
                break;
            }
            let node = context.nodes.index_of(&rejection.node);
            let node = node.filter(|it| {
                fit_error.pod_level_reason().is_none()
                    && preemption_may_help(context, rejection, *it, &resolvable)
            });
            match node {
                None => n_not_helpful += 1,
                Some(node) if nodes_with_lower_priority.contains(&node) => {
                    match select_victims(context, node) {
                        Ok(candidate) => candidates.push(candidate),
                        Err(node_reasons) => {
                            node_reasons
                                .into_iter()
                                .for_each(|it| *reasons.entry(it).or_insert(0) += 1);
                        }
                    }
                }
                Some(_) => n_without_victims += 1,
            }
        }
        if !candidates.is_empty() {
            return Ok(candidates);
        }
        for (reason, n) in [(NOT_HELPFUL, n_not_helpful), (NO_VICTIMS, n_without_victims)] {
            if n > 0 {
                *reasons.entry(reason.to_owned()).or_insert(0) += n;
            }
        }
        Err(NoCandidate(format_reason_counts(n_nodes, &reasons)))
    }
}

/// Whether preempted pods are still terminating on the pod's nominated node.
fn waits_for_victims(context: &PreemptionContext<'_>) -> bool {
    let node =
        context.nodes.nominated.node_of(&context.pod.key).and_then(|it| context.nodes.index_of(it));
    let Some(node) = node else { return false };
    // Do not wait if the pod could not run there anyway, for example because the node was cordoned.
    let rejection =
        context.fit_error().by_node.iter().find(|it| it.node == *context.nodes.name(node));
    if rejection
        .is_some_and(|it| !preemption_may_help(context, it, node, &resolvable_plugins(context)))
    {
        return false;
    }
    let mut lower_priority_pods =
        context.nodes.pods[node].values().filter(|it| it.spec.priority < context.pod.spec.priority);
    // `context.cache()` is the cluster cache.
    lower_priority_pods.any(|it| {
        it.is_terminating && context.cache().pods().get(&it.key).is_some_and(|it| is_preempted(it))
    })
}

fn is_preempted(pod: &Pod) -> bool {
    let target = pod.condition("DisruptionTarget").filter(|it| it.is_true());
    target.is_some_and(|it| it.reason == "PreemptionByScheduler")
}

/// The filter plugins whose rejections can be resolved by removing pods.
fn resolvable_plugins(context: &PreemptionContext<'_>) -> BTreeSet<&'static str> {
    let filters =
        context.profile.filters().filter(|it| it.1.hints().contains(&QueueingHint::PodLeft));
    filters.map(|it| it.0).collect()
}

/// Whether preemption can resolve this rejection, and the pod would fit on the empty node.
fn preemption_may_help(
    context: &PreemptionContext<'_>,
    rejection: &NodeRejection,
    node: usize,
    resolvable: &BTreeSet<&'static str>,
) -> bool {
    let allocatable = &context.nodes.allocatable[node];
    resolvable.contains(rejection.plugin)
        && context.pod.spec.requests.iter().all(|(name, it)| it <= 0 || it <= allocatable.get(name))
}

/// Selects the victims on a node, or returns why the pod would not fit even without them.
fn select_victims(
    context: &mut PreemptionContext<'_>,
    node: usize,
) -> Result<NodeVictims, Vec<String>> {
    let cache = context.cache();
    let priority = context.pod.spec.priority;
    let potential_victims =
        context.nodes.pods[node].values().filter(|it| it.spec.priority < priority);
    let mut potential_victims: Vec<Victim> =
        potential_victims.map(|it| to_victim(it, cache)).collect();
    potential_victims.sort_by(|a, b| {
        let rank = |it: &Victim| (Reverse(it.priority), it.started);
        rank(a).cmp(&rank(b)).then_with(|| a.key.cmp(&b.key))
    });
    let mut dry_run = context.dry_run(node);
    potential_victims.iter().for_each(|it| dry_run.remove_pod(&it.key));
    if let Verdict::Refused(reasons) = dry_run.verdict() {
        return Err(reasons);
    }
    let mut disruptions_allowed = BTreeMap::new();
    let (violating, others): (Vec<Victim>, Vec<Victim>) = potential_victims
        .into_iter()
        .partition(|it| violates_pdb(it, cache, &mut disruptions_allowed));
    let (n_violating, mut n_pdb_violations) = (violating.len(), 0);
    let mut victims = Vec::new();
    for (index, victim) in violating.into_iter().chain(others).enumerate() {
        dry_run.restore_pod(&victim.key);
        if dry_run.verdict() != Verdict::Fits {
            dry_run.remove_pod(&victim.key);
            n_pdb_violations += usize::from(index < n_violating);
            victims.push(victim);
        }
    }
    if victims.is_empty() {
        return Err(vec![NO_VICTIMS.to_owned()]);
    }
    Ok(NodeVictims { node, victims, n_pdb_violations })
}

fn to_victim(pod: &PlacedPod, cache: &ClusterCache) -> Victim {
    let started = cache.pods().get(&pod.key).and_then(|it| it.started);
    Victim {
        key: pod.key.clone(),
        labels: pod.labels.clone(),
        priority: pod.spec.priority,
        started: (started.is_none(), started),
    }
}

/// Whether evicting this pod violates a PodDisruptionBudget, given the evictions already subtracted from
/// `disruptions_allowed`.
fn violates_pdb(
    pod: &Victim,
    cache: &ClusterCache,
    disruptions_allowed: &mut BTreeMap<Key, i64>,
) -> bool {
    let pdbs = cache.disruption_budgets().in_namespace(pod.key.namespace());
    let mut violates = false;
    for pdb in pdbs.filter(|it| it.selector.matches(&pod.labels)) {
        let remaining =
            disruptions_allowed.entry(pdb.meta.key.clone()).or_insert(pdb.status.allowed);
        *remaining -= 1;
        violates |= *remaining < 0;
    }
    violates
}
