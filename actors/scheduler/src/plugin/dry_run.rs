//! The inputs and results of preemption, and dry runs that remove pods from a node.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_cache::ClusterCache;
use kactor_protocol::Uid;
use kactor_protocol::store::Key;

use crate::plugin::fit_error::{FitError, NodeRejection};
use crate::plugin::profile::Profile;
use crate::plugin::{
    PendingPod, PerClassFilter, PerNodeFilter, PreFilterResult, RejectAllNodes, Verdict,
};
use crate::state::node_cache::{NodeInfoCache, PlacedPod};

// Standard names for variants that keep their old names in the plugin API.
pub use PreemptionResult::{Nowhere as NoCandidate, Room as CandidateFound};

/// The input of PostFilter: an unschedulable pod and the reasons.
pub struct PreemptionContext<'a> {
    pub profile: &'a Profile,
    pub pod: &'a PendingPod,
    pub nodes: &'a mut NodeInfoCache,
    #[doc(hidden)] // Read it with `cache`.
    pub view: &'a ClusterCache,
    #[doc(hidden)] // Read it with `fit_error`.
    pub refusals: &'a FitError,
}

impl<'a> PreemptionContext<'a> {
    pub(crate) fn new(
        profile: &'a Profile,
        pod: &'a PendingPod,
        nodes: &'a mut NodeInfoCache,
        cache: &'a ClusterCache,
        fit_error: &'a FitError,
    ) -> Self {
        Self { profile, pod, nodes, view: cache, refusals: fit_error }
    }

    pub fn dry_run(&mut self, node: usize) -> NodeDryRun<'_> {
        NodeDryRun::begin(self.profile, self.pod, self.nodes, node)
    }

    /// Builds a candidate that identifies the node by name and the victims by UID, so that it stays valid in later
    /// scheduling cycles.
    pub fn candidate(
        &self,
        node: usize,
        victims: &[Key],
        n_pdb_violations: usize,
    ) -> PreemptionCandidate {
        let uid_of =
            |key: &Key| Some((key.clone(), self.cache().pods().get(key)?.meta.uid.clone()));
        let victims = victims.iter().filter_map(uid_of).collect();
        PreemptionCandidate::new(self.nodes.name(node).clone(), victims, n_pdb_violations)
    }

    /// The cluster cache.
    pub fn cache(&self) -> &'a ClusterCache {
        self.view
    }

    /// Why each node was rejected.
    pub fn fit_error(&self) -> &'a FitError {
        self.refusals
    }
}

/// A node on which the pod fits after preempting `victims`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreemptionCandidate {
    pub node: Arc<str>,
    pub victims: Vec<(Key, Uid)>,
    #[doc(hidden)] // Read it with `n_pdb_violations`.
    pub n_budgets_broken: usize,
}

impl PreemptionCandidate {
    pub fn new(node: Arc<str>, victims: Vec<(Key, Uid)>, n_pdb_violations: usize) -> Self {
        Self { node, victims, n_budgets_broken: n_pdb_violations }
    }

    /// The number of victims that violate a PodDisruptionBudget.
    pub fn n_pdb_violations(&self) -> usize {
        self.n_budgets_broken
    }
}

/// The result of PostFilter. Reasons use kube-scheduler's wording.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PreemptionResult {
    /// A candidate was found: the pod fits on the node once the victims are gone.
    Room { node: usize, victims: Vec<Key> },
    /// Preemption is not attempted, and an existing nomination is kept.
    NotEligible(String),
    /// No candidate was found: preemption does not help on any node.
    Nowhere(String),
}

/// Temporarily adds a node's nominated pods and removes chosen pods. Dropping it restores the node.
pub struct NodeDryRun<'a> {
    profile: &'a Profile,
    pod: &'a PendingPod,
    nodes: &'a mut NodeInfoCache,
    node: usize,
    name: Arc<str>,
    nominated: Vec<Key>,
    removed: BTreeMap<Key, PlacedPod>,
}

impl<'a> NodeDryRun<'a> {
    pub fn begin(
        profile: &'a Profile,
        pod: &'a PendingPod,
        nodes: &'a mut NodeInfoCache,
        node: usize,
    ) -> Self {
        let name = nodes.name(node).clone();
        let has_precedence = |it: &&PlacedPod| {
            it.spec.priority >= pod.spec.priority
                && it.key != pod.key
                && nodes.node_of(&it.key).is_none()
        };
        let to_add: Vec<PlacedPod> =
            nodes.nominated.on(&name).filter(has_precedence).cloned().collect();
        let mut nominated = Vec::new();
        for added in to_add {
            nominated.push(added.key.clone());
            nodes.restore(added, &name);
        }
        Self { profile, pod, nodes, node, name, nominated, removed: BTreeMap::new() }
    }

    pub fn has_nominated_pods(&self) -> bool {
        !self.nominated.is_empty()
    }

    pub fn remove_pod(&mut self, pod: &Key) {
        if let Some(placed) = self.nodes.pods[self.node].get(pod).cloned() {
            self.nodes.forget(pod);
            self.removed.insert(pod.clone(), placed);
        }
    }

    pub fn restore_pod(&mut self, pod: &Key) {
        if let Some(placed) = self.removed.remove(pod) {
            self.nodes.restore(placed, &self.name);
        }
    }

    pub fn rejection(&self) -> Option<NodeRejection> {
        first_rejection(self.profile, self.pod, self.nodes, self.node)
    }

    pub fn verdict(&self) -> Verdict {
        self.rejection().map_or(Verdict::Fits, |it| Verdict::Refused(it.reasons))
    }
}

impl Drop for NodeDryRun<'_> {
    fn drop(&mut self) {
        for added in std::mem::take(&mut self.nominated) {
            self.nodes.forget(&added);
        }
        for placed in std::mem::take(&mut self.removed).into_values() {
            self.nodes.restore(placed, &self.name);
        }
    }
}

/// Returns the rejection of the first filter that rejects the node.
pub(crate) fn first_rejection(
    profile: &Profile,
    pod: &PendingPod,
    nodes: &NodeInfoCache,
    node: usize,
) -> Option<NodeRejection> {
    for (plugin, filter) in profile.filters() {
        let verdict = match filter.prepare(pod, nodes) {
            PreFilterResult::Skip => continue,
            PerNodeFilter(evaluate) | PerClassFilter(evaluate) => evaluate(node),
            RejectAllNodes(reason) => Verdict::rejected(reason),
        };
        if let Verdict::Refused(reasons) = verdict {
            return Some(NodeRejection { node: nodes.name(node).clone(), plugin, reasons });
        }
    }
    None
}
