//! The PodTopologySpread plugin. Hard constraints filter nodes; soft constraints score them.
//!
//! Follows Kubernetes' plugins/podtopologyspread. A pod without constraints gets soft constraints over hostnames and
//! zones, which count the pods selected by its Services and owner (system defaulting).
//!
//! For speed, pods are counted per pod group (pods with the same namespace, labels and inter-pod affinity), and nodes
//! are evaluated per equivalence class where possible.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_cache::scheduling::{HOSTNAME, SpreadConstraint, UnsatisfiableAction, ZONE};
use kactor_cache::{PodSpec, Selector};
use serde::Deserialize;
use serde_json::Value;

use super::node::find_untolerated_taint;
use crate::plugin::arguments::{self, ConfigFieldError, check_range};
use crate::plugin::{
    Filter, PendingPod, PerClassFilter, PerClassScore, PerNodeFilter, PerNodeScore, Plugin,
    PreFilterResult, PreScoreResult, QueueingHint, SCORE_MAX, Score, Verdict,
};
use crate::state::node_cache::NodeInfoCache;
use crate::state::node_classes::NodeClass;
use crate::state::pod_groups::DomainCounts;

const MISMATCH: &str = "node(s) didn't match pod topology spread constraints";
const MISSING_LABEL: &str =
    "node(s) didn't match pod topology spread constraints (missing required label)";

#[derive(Default)]
pub struct PodTopologySpread {
    /// The configured constraints for pods that have none; `None` means the system defaults.
    defaults: Option<Vec<SpreadConstraint>>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct SpreadArgs {
    default_constraints: Vec<RawConstraint>,
    defaulting_type: DefaultingType,
}

#[derive(Default, Clone, Copy, PartialEq, Eq, Deserialize)]
enum DefaultingType {
    #[default]
    System,
    List,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct RawConstraint {
    max_skew: i64,
    topology_key: String,
    when_unsatisfiable: RawUnsatisfiableAction,
    #[serde(default)]
    min_domains: Option<i64>,
    #[serde(default)]
    node_affinity_policy: Option<NodeInclusionPolicy>,
    #[serde(default)]
    node_taints_policy: Option<NodeInclusionPolicy>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
enum RawUnsatisfiableAction {
    DoNotSchedule,
    ScheduleAnyway,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
enum NodeInclusionPolicy {
    Honor,
    Ignore,
}

impl RawConstraint {
    fn into_constraint(self) -> SpreadConstraint {
        SpreadConstraint {
            max_skew: self.max_skew,
            topology_key: self.topology_key,
            when_unsatisfiable: match self.when_unsatisfiable {
                RawUnsatisfiableAction::DoNotSchedule => UnsatisfiableAction::DoNotSchedule,
                RawUnsatisfiableAction::ScheduleAnyway => UnsatisfiableAction::ScheduleAnyway,
            },
            selector: Selector::nothing(),
            min_domains: self.min_domains.unwrap_or(1),
            honors_affinity: self.node_affinity_policy != Some(NodeInclusionPolicy::Ignore),
            honors_taints: self.node_taints_policy == Some(NodeInclusionPolicy::Honor),
        }
    }
}

impl Plugin for PodTopologySpread {
    fn name(&self) -> &'static str {
        "PodTopologySpread"
    }

    fn configured(&self, args: &Value) -> Result<Arc<dyn Plugin>, ConfigFieldError> {
        let SpreadArgs { default_constraints, defaulting_type } = arguments::read(args)?;
        if defaulting_type == DefaultingType::System {
            return match default_constraints.is_empty() {
                true => Ok(Arc::new(Self::default())),
                false => {
                    let message = "must be List when .defaultConstraints are not empty";
                    Err(ConfigFieldError::new("defaultingType", message))
                }
            };
        }
        let mut defaults: Vec<SpreadConstraint> = Vec::new();
        for (index, it) in default_constraints.into_iter().enumerate() {
            let path = format!("defaultConstraints[{index}]");
            check_range(&format!("{path}.maxSkew"), it.max_skew, 1, i64::from(i32::MAX))?;
            if it.topology_key.is_empty() {
                return Err(ConfigFieldError::new(
                    format!("{path}.topologyKey"),
                    "can not be empty",
                ));
            }
            let it = it.into_constraint();
            let is_same = |other: &SpreadConstraint| {
                other.topology_key == it.topology_key
                    && other.when_unsatisfiable == it.when_unsatisfiable
            };
            if defaults.iter().any(is_same) {
                return Err(ConfigFieldError::new(
                    path,
                    format!("Duplicate value: {:?}", it.topology_key),
                ));
            }
            defaults.push(it);
        }
        Ok(Arc::new(Self { defaults: Some(defaults) }))
    }

    /// Applies the configured default constraints to a pod that has none.
    fn complete(&self, pod: &mut PendingPod) {
        let Some(defaults) = &self.defaults else { return };
        let selectors = pod.take_default_spread_selectors();
        if !pod.spec.spread.is_empty() || selectors.is_empty() || defaults.is_empty() {
            return;
        }
        let selector = selectors.iter().fold(Selector::default(), Selector::and);
        let with_selector =
            |it: &SpreadConstraint| SpreadConstraint { selector: selector.clone(), ..it.clone() };
        let spread = defaults.iter().map(with_selector).collect();
        pod.spec = Arc::new(PodSpec { spread, ..(*pod.spec).clone() });
    }

    fn filter(&self) -> Option<&dyn Filter> {
        Some(self)
    }

    fn score(&self) -> Option<&dyn Score> {
        Some(self)
    }
}

/// A constraint with its counts of matching pods.
struct ConstraintCounts<'a> {
    constraint: &'a SpreadConstraint,
    /// Matching pods per domain, including domains with 0.
    by_domain: BTreeMap<&'a str, i64>,
    /// The counts of each matching pod group. Used instead of `by_domain` if some domain is known to be empty, because
    /// the minimum is then 0 and the domains need not be summed in advance.
    groups: Vec<&'a DomainCounts>,
    matches_incoming_pod: bool,
}

impl ConstraintCounts<'_> {
    fn count_in(&self, domain: &str) -> i64 {
        self.by_domain.get(domain).copied().unwrap_or_else(|| sum_in_domain(&self.groups, domain))
    }

    fn min_count(&self) -> i64 {
        let n_domains = i64::try_from(self.by_domain.len()).unwrap_or(i64::MAX);
        if n_domains < self.constraint.min_domains {
            return 0;
        }
        self.by_domain.values().copied().min().unwrap_or(0)
    }
}

impl Filter for PodTopologySpread {
    fn prepare<'a>(&self, pod: &'a PendingPod, nodes: &'a NodeInfoCache) -> PreFilterResult<'a> {
        let hard: Vec<&SpreadConstraint> = pod
            .spec
            .spread
            .iter()
            .filter(|it| it.when_unsatisfiable == UnsatisfiableAction::DoNotSchedule)
            .collect();
        if hard.is_empty() {
            return PreFilterResult::Skip;
        }
        let counts: Vec<(ConstraintCounts<'a>, i64)> = hard
            .iter()
            .map(|constraint| {
                let counts = count_for_hard_constraint(pod, nodes, constraint, &hard);
                let min_count = counts.min_count();
                (counts, min_count)
            })
            .collect();
        let depends_on_node_name = hard.iter().any(|it| it.topology_key == HOSTNAME);
        let filter = Box::new(move |node: usize| {
            for (counts, min_count) in &counts {
                let Some(domain) = nodes.labels[node].get(&counts.constraint.topology_key) else {
                    return Verdict::rejected(MISSING_LABEL);
                };
                let skew =
                    counts.count_in(domain) + i64::from(counts.matches_incoming_pod) - min_count;
                if skew > counts.constraint.max_skew {
                    return Verdict::rejected(MISMATCH);
                }
            }
            Verdict::Fits
        });
        if depends_on_node_name { PerNodeFilter(filter) } else { PerClassFilter(filter) }
    }

    fn hints(&self) -> &'static [QueueingHint] {
        &[
            QueueingHint::NodeAdded,
            QueueingHint::NodeChanged,
            QueueingHint::PodLeft,
            QueueingHint::PodPlaced,
        ]
    }
}

/// Counts matching pods on the nodes that have the topology keys of all hard constraints and pass the node inclusion
/// policies.
fn count_for_hard_constraint<'a>(
    pod: &'a PendingPod,
    nodes: &'a NodeInfoCache,
    constraint: &'a SpreadConstraint,
    hard_constraints: &[&SpreadConstraint],
) -> ConstraintCounts<'a> {
    let matches_incoming_pod = constraint.selector.matches(&pod.labels);
    if let Some(by_domain) = count_by_class(pod, nodes, constraint, hard_constraints) {
        return ConstraintCounts {
            constraint,
            by_domain,
            groups: Vec::new(),
            matches_incoming_pod,
        };
    }
    let mut by_domain = BTreeMap::new();
    if let Some(groups) = groups_if_any_host_is_empty(pod, nodes, constraint, hard_constraints) {
        return ConstraintCounts { constraint, by_domain, groups, matches_incoming_pod };
    }
    let matching =
        nodes.count_matching_pods(pod.key.namespace(), |it| constraint.selector.matches(it));
    for node in nodes.nodes() {
        let labels = &nodes.labels[node];
        let has_all_keys = hard_constraints.iter().all(|it| labels.contains_key(&it.topology_key));
        let is_eligible = has_all_keys && passes_inclusion_policies(pod, nodes, constraint, node);
        let Some(domain) = labels.get(&constraint.topology_key).filter(|_| is_eligible) else {
            continue;
        };
        *by_domain.entry(domain.as_str()).or_insert(0) += matching.get(&node).copied().unwrap_or(0);
    }
    ConstraintCounts { constraint, by_domain, groups: Vec::new(), matches_incoming_pod }
}

fn sum_in_domain(groups: &[&DomainCounts], domain: &str) -> i64 {
    groups.iter().filter_map(|it| it.get(domain)).sum()
}

/// Returns the matching pod groups' per-host counts if a sample from the node equivalence classes contains an eligible
/// host without matching pods. The global minimum is then 0, so the other hosts need not be counted.
fn groups_if_any_host_is_empty<'a>(
    pod: &'a PendingPod,
    nodes: &'a NodeInfoCache,
    constraint: &'a SpreadConstraint,
    hard_constraints: &[&SpreadConstraint],
) -> Option<Vec<&'a DomainCounts>> {
    const SAMPLES_PER_CLASS: usize = 8;
    let classes = nodes.current_node_classes().filter(|_| constraint.topology_key == HOSTNAME)?;
    let groups = nodes.pod_groups().selected(pod.key.namespace(), &[&constraint.selector]);
    let groups: Vec<&DomainCounts> =
        groups.into_iter().map(|it| it.domains(HOSTNAME)).collect::<Option<_>>()?;
    let is_empty = |node: usize| {
        let labels = &nodes.labels[node];
        hard_constraints.iter().all(|it| labels.contains_key(&it.topology_key))
            && labels.get(HOSTNAME).is_some_and(|it| sum_in_domain(&groups, it) == 0)
            && passes_inclusion_policies(pod, nodes, constraint, node)
    };
    let mut samples = classes.classes().flat_map(|it| it.iter_from(0).take(SAMPLES_PER_CLASS));
    samples.any(|it| is_empty(it.1)).then_some(groups)
}

/// Counts per domain without visiting each node. Returns `None` if the result depends on node names, or if a domain has
/// ineligible nodes.
fn count_by_class<'a>(
    pod: &'a PendingPod,
    nodes: &'a NodeInfoCache,
    constraint: &'a SpreadConstraint,
    hard_constraints: &[&SpreadConstraint],
) -> Option<BTreeMap<&'a str, i64>> {
    let classes = nodes.current_node_classes()?;
    if pod.spec.depends_on_node_name()
        || hard_constraints.iter().any(|it| it.topology_key == HOSTNAME)
    {
        return None;
    }
    let mut by_domain: BTreeMap<&str, i64> = BTreeMap::new();
    for node in classes.classes().map(NodeClass::representative) {
        let labels = &nodes.labels[node];
        let Some(domain) = labels.get(&constraint.topology_key) else { continue };
        let has_all_keys = hard_constraints.iter().all(|it| labels.contains_key(&it.topology_key));
        if !has_all_keys || !passes_inclusion_policies(pod, nodes, constraint, node) {
            return None;
        }
        by_domain.entry(domain).or_insert(0);
    }
    for group in nodes.pod_groups().selected(pod.key.namespace(), &[&constraint.selector]) {
        add_domain_counts(&mut by_domain, group.domains(&constraint.topology_key)?);
    }
    Some(by_domain)
}

/// Adds the counts of the domains that are already in `by_domain`.
fn add_domain_counts(by_domain: &mut BTreeMap<&str, i64>, domains: &DomainCounts) {
    // Iterate over the smaller map.
    if by_domain.len() < domains.len() {
        for (domain, matching) in by_domain {
            *matching += domains.get(*domain).copied().unwrap_or(0);
        }
        return;
    }
    for (domain, n) in domains {
        if let Some(matching) = by_domain.get_mut(&**domain) {
            *matching += n;
        }
    }
}

fn passes_inclusion_policies(
    pod: &PendingPod,
    nodes: &NodeInfoCache,
    constraint: &SpreadConstraint,
    node: usize,
) -> bool {
    let accepts =
        !constraint.honors_affinity || pod.spec.accepts_node(nodes.name(node), &nodes.labels[node]);
    accepts
        && (!constraint.honors_taints
            || find_untolerated_taint(&pod.spec, &nodes.taints[node]).is_none())
}

/// A soft constraint: the pod's own or a system default.
struct SoftConstraint<'a> {
    topology_key: &'a str,
    max_skew: i64,
    selectors: Vec<&'a Selector>,
    /// Whether the constraint is in the pod's spec. Such constraints exclude nodes without the topology label; the
    /// system defaults do not.
    is_explicit: bool,
}

fn soft_constraints(pod: &PendingPod) -> Vec<SoftConstraint<'_>> {
    if !pod.spec.spread.is_empty() {
        return pod
            .spec
            .spread
            .iter()
            .filter(|it| it.when_unsatisfiable == UnsatisfiableAction::ScheduleAnyway)
            .map(|it| SoftConstraint {
                topology_key: &it.topology_key,
                max_skew: it.max_skew,
                selectors: vec![&it.selector],
                is_explicit: true,
            })
            .collect();
    }
    if pod.default_spread_selectors().is_empty() {
        return Vec::new();
    }
    [(HOSTNAME, 3), (ZONE, 5)]
        .into_iter()
        .map(|(topology_key, max_skew)| SoftConstraint {
            topology_key,
            max_skew,
            selectors: pod.default_spread_selectors().iter().collect(),
            is_explicit: false,
        })
        .collect()
}

impl Score for PodTopologySpread {
    /// The raw score is the number of matching pods, weighted by the number of domains. `normalise` inverts it.
    fn prepare<'a>(
        &self,
        pod: &'a PendingPod,
        nodes: &'a NodeInfoCache,
        feasible: &'a [usize],
    ) -> PreScoreResult<'a> {
        let soft = soft_constraints(pod);
        if soft.is_empty() {
            return PreScoreResult::Skip;
        }
        let mut counts: Vec<(SoftConstraint<'a>, BTreeMap<&'a str, i64>, i64)> = Vec::new();
        for constraint in soft {
            let mut by_domain: BTreeMap<&str, i64> = BTreeMap::new();
            for &node in feasible {
                if let Some(domain) = nodes.labels[node].get(constraint.topology_key) {
                    by_domain.entry(domain).or_insert(0);
                }
            }
            for group in nodes.pod_groups().selected(pod.key.namespace(), &constraint.selectors) {
                if let Some(domains) = group.domains(constraint.topology_key) {
                    add_domain_counts(&mut by_domain, domains);
                    continue;
                }
                for (node, n) in group.nodes() {
                    let domain = nodes.labels[node].get(constraint.topology_key);
                    if let Some(matching) = domain.and_then(|it| by_domain.get_mut(it.as_str())) {
                        *matching += n;
                    }
                }
            }
            let weight = topology_weight(by_domain.len());
            counts.push((constraint, by_domain, weight));
        }
        let depends_on_node_name = counts.iter().any(|it| it.0.topology_key == HOSTNAME);
        let score_node = Box::new(move |node: usize| {
            let mut score = 0;
            for (constraint, by_domain, weight) in &counts {
                match nodes.labels[node].get(constraint.topology_key) {
                    Some(domain) => {
                        let matching = by_domain.get(domain.as_str()).copied().unwrap_or(0);
                        score += matching * weight + (constraint.max_skew - 1) * 1000;
                    }
                    None if constraint.is_explicit => return IGNORED_NODE_SCORE,
                    None => {}
                }
            }
            score
        });
        if depends_on_node_name { PerNodeScore(score_node) } else { PerClassScore(score_node) }
    }

    fn normalise(&self, scores: &mut [i64]) {
        let scored = || scores.iter().copied().filter(|it| *it != IGNORED_NODE_SCORE);
        let (min, max) = (scored().min().unwrap_or(0), scored().max().unwrap_or(0));
        for score in scores {
            *score = match *score {
                IGNORED_NODE_SCORE => 0,
                _ if max == 0 => SCORE_MAX,
                it => SCORE_MAX * (max + min - it) / max,
            };
        }
    }
}

/// The raw score of a node that lacks the topology label of one of the pod's own soft constraints. It normalizes to 0.
const IGNORED_NODE_SCORE: i64 = i64::MIN;

/// ln(domains + 2), in thousandths, so that topologies with more domains weigh more.
fn topology_weight(n_domains: usize) -> i64 {
    ((n_domains as f64 + 2.0).ln() * 1000.0).round() as i64
}
