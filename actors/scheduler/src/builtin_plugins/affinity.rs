//! The InterPodAffinity plugin.
//!
//! Follows Kubernetes' plugins/interpodaffinity. Required terms filter nodes, including the anti-affinity terms of
//! existing pods; preferred terms score them. The first pod of a group with affinity to itself may go anywhere.
//! Existing pods are checked per group of equivalent pods (`pod_groups.rs`), and nodes by their topology domains.
//! A `PerClassFilter` or `PerClassScore` is evaluated once for each class of equivalent nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_cache::Labels;
use kactor_cache::scheduling::{HOSTNAME, PodTerm};
use serde::Deserialize;
use serde_json::Value;

use crate::plugin::arguments::{self, ConfigFieldError, check_range};
use crate::plugin::{
    Filter, PendingPod, PerClassFilter, PerClassScore, PerNodeFilter, PerNodeScore, Plugin,
    PreFilterResult, PreScoreResult, QueueingHint, SCORE_MAX, Score, Verdict,
};
use crate::state::node_cache::{NodeInfoCache, PlacedPod};
use crate::state::pod_groups::{DomainCounts, PodGroup, PodGroups};

const AFFINITY_MISMATCH: &str = "node(s) didn't match pod affinity rules";
const ANTI_AFFINITY_MISMATCH: &str = "node(s) didn't match pod anti-affinity rules";
const EXISTING_ANTI_AFFINITY_MISMATCH: &str =
    "node(s) didn't satisfy existing pods anti-affinity rules";
/// Up to this many groups are looked up individually per domain; further groups are summed in advance.
const LOOKUP_GROUPS_MAX: usize = 8;

/// InterPodAffinityArgs.
#[derive(Debug, Clone, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct InterPodAffinity {
    /// The score weight of an existing pod's required affinity to the incoming pod.
    hard_pod_affinity_weight: i64,
    /// Ignore existing pods' preferred terms if the incoming pod has none.
    ignore_preferred_terms_of_existing_pods: bool,
}

impl Default for InterPodAffinity {
    fn default() -> Self {
        Self { hard_pod_affinity_weight: 1, ignore_preferred_terms_of_existing_pods: false }
    }
}

impl Plugin for InterPodAffinity {
    fn name(&self) -> &'static str {
        "InterPodAffinity"
    }

    fn configured(&self, args: &Value) -> Result<Arc<dyn Plugin>, ConfigFieldError> {
        let plugin: Self = arguments::read(args)?;
        check_range("hardPodAffinityWeight", plugin.hard_pod_affinity_weight, 0, 100)?;
        Ok(Arc::new(plugin))
    }

    fn filter(&self) -> Option<&dyn Filter> {
        Some(self)
    }

    fn score(&self) -> Option<&dyn Score> {
        Some(self)
    }
}

fn matches(term: &PodTerm, pod: &PlacedPod, nodes: &NodeInfoCache) -> bool {
    term.matches(nodes.namespace(&pod.key), &pod.labels)
}

/// The weights of existing pods, per topology key and domain.
#[derive(Default)]
struct TopologyWeights<'a> {
    by_topology_key: BTreeMap<&'a str, DomainWeights<'a>>,
}

#[derive(Default)]
struct DomainWeights<'a> {
    groups: Vec<(i64, &'a DomainCounts)>,
    sums: BTreeMap<&'a str, i64>,
}

impl<'a> TopologyWeights<'a> {
    /// Adds `weight` for each pod of the group to its domain under the term's topology key.
    fn add(
        &mut self,
        group: &'a PodGroup,
        term: &'a PodTerm,
        weight: i64,
        nodes: &'a NodeInfoCache,
    ) {
        let topology_key = term.topology_key.as_str();
        let weights = self.by_topology_key.entry(topology_key).or_default();
        match group.domains(topology_key) {
            Some(domains) if domains.is_empty() => {}
            Some(domains) if weights.groups.len() < LOOKUP_GROUPS_MAX => {
                weights.groups.push((weight, domains))
            }
            Some(domains) => {
                for (domain, n) in domains {
                    *weights.sums.entry(domain).or_insert(0) += weight * n;
                }
            }
            None => {
                for (node, n) in group.nodes() {
                    if let Some(domain) = nodes.labels[node].get(topology_key) {
                        *weights.sums.entry(domain).or_insert(0) += weight * n;
                    }
                }
            }
        }
    }

    fn is_empty(&self) -> bool {
        self.by_topology_key.values().all(|it| it.groups.is_empty() && it.sums.is_empty())
    }

    /// Whether nodes that differ only in their names can have different weights.
    fn depends_on_node_name(&self) -> bool {
        self.by_topology_key.contains_key(HOSTNAME)
    }

    /// The weight of the node's domain under this topology key.
    fn domain_weight(&self, topology_key: &str, node: &Labels) -> i64 {
        let (Some(weights), Some(domain)) =
            (self.by_topology_key.get(topology_key), node.get(topology_key))
        else {
            return 0;
        };
        let group_weight =
            |it: &(i64, &DomainCounts)| it.0 * it.1.get(domain.as_str()).copied().unwrap_or(0);
        let sum = weights.sums.get(domain.as_str()).copied().unwrap_or(0);
        weights.groups.iter().map(group_weight).sum::<i64>() + sum
    }

    /// The sum over all topology keys.
    fn total(&self, node: &Labels) -> i64 {
        self.by_topology_key.keys().map(|topology_key| self.domain_weight(topology_key, node)).sum()
    }
}

impl Filter for InterPodAffinity {
    fn prepare<'a>(&self, pod: &'a PendingPod, nodes: &'a NodeInfoCache) -> PreFilterResult<'a> {
        let (affinity, anti_affinity) =
            (&pod.spec.required_affinity, &pod.spec.required_anti_affinity);
        let incoming_namespace = nodes.namespace(&pod.key);
        let mut forbidden = TopologyWeights::default();
        for group in nodes.pod_groups().with_affinity_terms() {
            for term in &group.representative().spec.required_anti_affinity {
                if term.matches(incoming_namespace, &pod.labels) {
                    forbidden.add(group, term, 1, nodes);
                }
            }
        }
        if forbidden.is_empty() && affinity.is_empty() && anti_affinity.is_empty() {
            return PreFilterResult::Skip;
        }
        let (mut affinity_counts, mut anti_affinity_counts) =
            (TopologyWeights::default(), TopologyWeights::default());
        let candidates = if affinity.is_empty() && anti_affinity.is_empty() {
            None
        } else {
            Some(nodes.pod_groups())
        };
        for group in candidates.into_iter().flat_map(PodGroups::iter) {
            let matches_group = |term: &&'a PodTerm| matches(term, group.representative(), nodes);
            // An existing pod counts only if it matches all affinity terms.
            if affinity.iter().all(|it| matches_group(&it)) {
                affinity.iter().for_each(|it| affinity_counts.add(group, it, 1, nodes));
            }
            anti_affinity
                .iter()
                .filter(matches_group)
                .for_each(|it| anti_affinity_counts.add(group, it, 1, nodes));
        }
        let is_first_of_group = affinity_counts.is_empty()
            && affinity.iter().all(|it| it.matches(incoming_namespace, &pod.labels));
        let depends_on_node_name = [&forbidden, &affinity_counts, &anti_affinity_counts]
            .iter()
            .any(|it| it.depends_on_node_name())
            || affinity.iter().any(|it| it.topology_key == HOSTNAME);
        let filter = Box::new(move |node: usize| {
            let labels = &nodes.labels[node];
            let is_satisfied = |term: &PodTerm| {
                affinity_counts.domain_weight(&term.topology_key, labels) > 0
                    || (is_first_of_group && labels.contains_key(&term.topology_key))
            };
            if !affinity.iter().all(is_satisfied) {
                return Verdict::rejected(AFFINITY_MISMATCH);
            }
            if anti_affinity_counts.total(labels) > 0 {
                return Verdict::rejected(ANTI_AFFINITY_MISMATCH);
            }
            Verdict::fits_if(forbidden.total(labels) == 0, EXISTING_ANTI_AFFINITY_MISMATCH)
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

impl Score for InterPodAffinity {
    fn prepare<'a>(
        &self,
        pod: &'a PendingPod,
        nodes: &'a NodeInfoCache,
        _: &'a [usize],
    ) -> PreScoreResult<'a> {
        let (affinity, anti_affinity) =
            (&pod.spec.preferred_affinity, &pod.spec.preferred_anti_affinity);
        let has_no_preferences = affinity.is_empty() && anti_affinity.is_empty();
        if has_no_preferences && self.ignore_preferred_terms_of_existing_pods {
            return PreScoreResult::Skip;
        }
        let mut weights = TopologyWeights::default();
        // If the incoming pod has no preferred terms, only the groups with terms of their own matter.
        let all_groups = (!has_no_preferences).then_some(nodes.pod_groups());
        for group in all_groups.into_iter().flat_map(PodGroups::iter) {
            for (terms, sign) in [(affinity, 1), (anti_affinity, -1)] {
                for term in terms.iter().filter(|it| matches(it, group.representative(), nodes)) {
                    weights.add(group, term, sign * term.weight, nodes);
                }
            }
        }
        let incoming_namespace = nodes.namespace(&pod.key);
        for group in nodes.pod_groups().with_affinity_terms() {
            let spec = &group.representative().spec;
            let preferred = spec.preferred_affinity.iter().map(|it| (it, it.weight));
            let avoided = spec.preferred_anti_affinity.iter().map(|it| (it, -it.weight));
            let required =
                spec.required_affinity.iter().map(|it| (it, self.hard_pod_affinity_weight));
            for (term, weight) in preferred.chain(avoided).chain(required) {
                if weight != 0 && term.matches(incoming_namespace, &pod.labels) {
                    weights.add(group, term, weight, nodes);
                }
            }
        }
        if weights.is_empty() {
            return PreScoreResult::Skip;
        }
        let depends_on_node_name = weights.depends_on_node_name();
        let score = Box::new(move |node: usize| weights.total(&nodes.labels[node]));
        if depends_on_node_name { PerNodeScore(score) } else { PerClassScore(score) }
    }

    fn normalise(&self, scores: &mut [i64]) {
        let min = scores.iter().copied().min().unwrap_or(0);
        let max = scores.iter().copied().max().unwrap_or(0);
        for score in scores {
            *score = if max == min { 0 } else { SCORE_MAX * (*score - min) / (max - min) };
        }
    }
}
