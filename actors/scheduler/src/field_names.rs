//! Accessors with standard names for public fields that keep their old names.
//!
//! The fields are part of the scheduler plugin API, and Rust has no aliases for fields. Prefer these accessors.

use std::collections::BTreeMap;

use kactor_cache::devices::{DeviceAvailability, DeviceId};
use kactor_cache::{Key, Selector};
use kactor_protocol::Uid;

use crate::cycle::EvaluationState;
use crate::devices::SliceDevice;
use crate::dry_run::{PreemptionCandidate, PreemptionContext};
use crate::extender::{Extender, PodsByNode};
use crate::fit_error::FitError;
use crate::framework::{PendingPod, PreBindPatch};
use crate::node_cache::{NodeInfoCache, PlacedPod};
use crate::node_classes::NodeClasses;
use crate::pod_groups::{PodGroup, PodGroups};
use crate::scheduler::{
    ExtenderQuery, PreemptionQuery, SchedulerStep, SchedulingOutcome, TopScores,
};

impl EvaluationState {
    pub fn n_evaluated(&self) -> u64 {
        self.n_found
    }
}

impl Extender {
    pub fn is_node_cache_capable(&self) -> bool {
        self.knows_nodes
    }
}

impl FitError {
    pub fn pod_level_reason(&self) -> Option<&str> {
        self.of_pod.as_deref()
    }

    pub(crate) fn pod_level_reason_mut(&mut self) -> &mut Option<String> {
        &mut self.of_pod
    }
}

impl PendingPod {
    pub fn default_spread_selectors(&self) -> &[Selector] {
        &self.kin
    }

    pub(crate) fn take_default_spread_selectors(&mut self) -> Vec<Selector> {
        std::mem::take(&mut self.kin)
    }
}

impl PreBindPatch {
    pub fn bound_claim(&self) -> Option<&Key> {
        self.promises.as_ref()
    }

    pub fn allocated_devices(&self) -> &[DeviceId] {
        &self.takes
    }
}

impl NodeInfoCache {
    pub fn pod_groups(&self) -> &PodGroups {
        &self.herds
    }

    pub fn node_classes(&self) -> &NodeClasses {
        &self.looks
    }

    pub fn supports_local_volumes(&self, node: usize) -> bool {
        self.keeps_folders[node]
    }
}

impl SliceDevice<'_> {
    pub fn availability(&self) -> &DeviceAvailability {
        self.reach
    }
}

impl PodGroup {
    pub fn representative(&self) -> &PlacedPod {
        &self.one
    }
}

impl<'a> PreemptionContext<'a> {
    pub fn fit_error(&self) -> &'a FitError {
        self.refusals
    }
}

impl PreemptionCandidate {
    pub fn n_pdb_violations(&self) -> usize {
        self.n_budgets_broken
    }
}

impl PreemptionQuery {
    pub fn candidates(&self) -> &[PreemptionCandidate] {
        &self.rooms
    }

    pub fn pods_by_node(&self) -> &PodsByNode {
        &self.residents
    }
}

impl SchedulerStep {
    pub fn outcomes(&self) -> &[SchedulingOutcome] {
        &self.told
    }

    pub fn extender_queries(&self) -> &[ExtenderQuery] {
        &self.inquiries
    }

    pub fn preemption_queries(&self) -> &[PreemptionQuery] {
        &self.room_inquiries
    }

    pub fn equivalent_pods(&self) -> &BTreeMap<Key, Vec<(Key, Uid)>> {
        &self.twins
    }

    pub fn top_scores(&self) -> &[TopScores] {
        &self.compared
    }

    pub(crate) fn outcomes_mut(&mut self) -> &mut Vec<SchedulingOutcome> {
        &mut self.told
    }

    pub(crate) fn extender_queries_mut(&mut self) -> &mut Vec<ExtenderQuery> {
        &mut self.inquiries
    }

    pub(crate) fn preemption_queries_mut(&mut self) -> &mut Vec<PreemptionQuery> {
        &mut self.room_inquiries
    }

    pub(crate) fn equivalent_pods_mut(&mut self) -> &mut BTreeMap<Key, Vec<(Key, Uid)>> {
        &mut self.twins
    }

    pub(crate) fn top_scores_mut(&mut self) -> &mut Vec<TopScores> {
        &mut self.compared
    }
}
