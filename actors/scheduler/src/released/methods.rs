//! The released names of methods that were renamed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kactor_cache::devices::DeviceId;
use kactor_cache::{
    Key, Labels, ObjectChange, PersistentVolumeClaim, ResourceClaim, StorageClass, Uid,
};
use serde_json::Value;

use crate::extender_api::{Extender, PodsByNode};
use crate::plugin::dry_run::{NodeDryRun, PreemptionCandidate, PreemptionContext};
use crate::plugin::fit_error::{FitError, NodeRejection};
use crate::plugin::profile::{ExtensionPoint, Profile};
use crate::plugin::{PendingPod, Plugin, Verdict};
use crate::state::devices::allocator::{ClaimAllocation, DeviceAllocator};
use crate::state::devices::{DeviceCache, DeviceInventory, SliceDevice};
use crate::state::node_cache::NodeInfoCache;
use crate::state::node_classes::{NodeClass, NodeClasses};
use crate::state::pod_groups::{DomainCounts, PodGroup, PodGroups};
use crate::state::storage::{CapacityIndex, StorageCache};

impl NodeInfoCache {
    #[deprecated(note = "renamed to `index_of`")]
    pub fn number(&self, name: &str) -> Option<usize> {
        self.index_of(name)
    }

    #[deprecated(note = "renamed to `count_matching_pods`")]
    pub fn crowd(
        &self,
        namespace: &str,
        matches: impl Fn(&Labels) -> bool,
    ) -> BTreeMap<usize, i64> {
        self.count_matching_pods(namespace, matches)
    }

    #[deprecated(note = "renamed to `nodes_with_lower_priority_pods`")]
    pub fn nodes_below(&self, priority: i64) -> impl Iterator<Item = usize> {
        self.nodes_with_lower_priority_pods(priority)
    }

    #[deprecated(note = "renamed to `node_of`")]
    pub fn place_of(&self, pod: &Key) -> Option<&Arc<str>> {
        self.node_of(pod)
    }

    #[deprecated(note = "renamed to `current_node_classes`")]
    pub fn fresh_looks(&self) -> Option<&NodeClasses> {
        self.current_node_classes()
    }
}

impl<'a> DeviceInventory<'a> {
    #[deprecated(note = "renamed to `available_on`")]
    pub fn reached_from(&self, node: &str, labels: &Labels) -> Vec<SliceDevice<'a>> {
        self.available_on(node, labels)
    }
}

impl DeviceCache {
    #[deprecated(note = "renamed to `is_relevant`")]
    pub fn concerns(change: &ObjectChange) -> bool {
        Self::is_relevant(change)
    }

    #[deprecated(note = "renamed to `generated_claim`")]
    pub fn made_for(&self, pod: &Uid, namespace: &str, alias: &str) -> Option<&Arc<ResourceClaim>> {
        self.generated_claim(pod, namespace, alias)
    }

    #[deprecated(note = "renamed to `allocated_devices`")]
    pub fn taken(&self) -> BTreeSet<DeviceId> {
        self.allocated_devices()
    }

    #[deprecated(note = "renamed to `is_assumed`")]
    pub fn is_promised(&self, claim: &Key) -> bool {
        self.is_assumed(claim)
    }

    #[deprecated(note = "renamed to `assume`")]
    pub fn promise(&mut self, claim: Key, devices: Vec<DeviceId>) {
        self.assume(claim, devices)
    }

    #[deprecated(note = "renamed to `forget`")]
    pub fn take_back(&mut self, claim: &Key) {
        self.forget(claim)
    }

    #[deprecated(note = "renamed to `inventory`")]
    pub fn offers(&self) -> DeviceInventory<'_> {
        self.inventory()
    }
}

impl<'a> DeviceAllocator<'a> {
    #[deprecated(note = "renamed to `for_claims`")]
    pub fn read(claims: Vec<&'a ResourceClaim>, devices: &'a DeviceCache) -> Result<Self, String> {
        Self::for_claims(claims, devices)
    }

    #[deprecated(note = "renamed to `allocate`")]
    pub fn search(
        &self,
        node: &str,
        labels: &Labels,
    ) -> Result<Option<Vec<ClaimAllocation>>, String> {
        self.allocate(node, labels)
    }
}

impl Extender {
    #[deprecated(note = "renamed to `is_interested`")]
    pub fn concerns(&self, pod: &PendingPod) -> bool {
        self.is_interested(pod)
    }

    #[deprecated(note = "renamed to `evaluates_nodes`")]
    pub fn judges(&self) -> bool {
        self.evaluates_nodes()
    }

    #[deprecated(note = "renamed to `needs_node_objects`")]
    pub fn wants_nodes(&self) -> bool {
        self.needs_node_objects()
    }

    #[deprecated(note = "renamed to `build_args`")]
    pub fn question(
        &self,
        pod: &Value,
        nodes: &[Arc<str>],
        node_objects: &BTreeMap<String, Value>,
    ) -> Value {
        self.build_args(pod, nodes, node_objects)
    }

    #[deprecated(note = "renamed to `build_preemption_args`")]
    pub fn room_question(
        &self,
        pod: &Value,
        candidates: &[PreemptionCandidate],
        victim_pods: &BTreeMap<Uid, Value>,
    ) -> Value {
        self.build_preemption_args(pod, candidates, victim_pods)
    }

    #[deprecated(note = "renamed to `parse_preemption_response`")]
    pub fn rooms_in(
        &self,
        response: &Value,
        pods_by_node: &PodsByNode,
    ) -> Result<Vec<PreemptionCandidate>, String> {
        self.parse_preemption_response(response, pods_by_node)
    }
}

impl Verdict {
    #[deprecated(note = "renamed to `rejected`")]
    pub fn refused(reason: impl Into<String>) -> Self {
        Self::rejected(reason)
    }
}

impl PodGroup {
    #[deprecated(note = "renamed to `domains`")]
    pub fn places(&self, topology_key: &str) -> Option<&DomainCounts> {
        self.domains(topology_key)
    }
}

impl PodGroups {
    #[deprecated(note = "renamed to `with_affinity_terms`")]
    pub fn choosy(&self) -> impl Iterator<Item = &PodGroup> {
        self.with_affinity_terms()
    }

    #[deprecated(note = "renamed to `matching`")]
    pub fn kin<'a>(
        &'a self,
        namespace: &'a str,
        matches: impl Fn(&Labels) -> bool + 'a,
    ) -> impl Iterator<Item = &'a PodGroup> {
        self.matching(namespace, matches)
    }

    #[deprecated(note = "renamed to `track`")]
    pub fn follow(&mut self, topology_key: &str, labels: &[Labels]) {
        self.track(topology_key, labels)
    }
}

impl NodeClass {
    #[deprecated(note = "renamed to `iter_from`")]
    pub fn circle(&self, start: u64) -> impl Iterator<Item = (u64, usize)> {
        self.iter_from(start)
    }

    #[deprecated(note = "renamed to `representative`")]
    pub fn one(&self) -> usize {
        self.representative()
    }
}

impl NodeClasses {
    #[deprecated(note = "renamed to `classes`")]
    pub fn crowds(&self) -> impl Iterator<Item = &NodeClass> {
        self.classes()
    }
}

impl ExtensionPoint {
    #[deprecated(note = "renamed to `is_implemented_by`")]
    pub fn is_of(self, plugin: &dyn Plugin) -> bool {
        self.is_implemented_by(plugin)
    }
}

impl Profile {
    #[deprecated(note = "renamed to `apply_defaults`")]
    pub fn complete(&self, pod: &mut PendingPod) {
        self.apply_defaults(pod)
    }
}

impl FitError {
    #[deprecated(note = "renamed to `describe_by_node`")]
    pub fn told(&self) -> String {
        self.describe_by_node()
    }
}

impl StorageCache {
    #[deprecated(note = "renamed to `is_relevant`")]
    pub fn concerns(change: &ObjectChange) -> bool {
        Self::is_relevant(change)
    }

    #[deprecated(note = "renamed to `assume`")]
    pub fn promise(&mut self, volume: &str, claim: Key) {
        self.assume(volume, claim)
    }

    #[deprecated(note = "renamed to `forget`")]
    pub fn take_back(&mut self, volume: &str) {
        self.forget(volume)
    }
}

impl CapacityIndex {
    #[deprecated(note = "renamed to `has_capacity`")]
    pub fn suffice(
        &self,
        claim: &PersistentVolumeClaim,
        class: &StorageClass,
        node: &Labels,
    ) -> bool {
        self.has_capacity(claim, class, node)
    }
}

impl PreemptionContext<'_> {
    #[deprecated(note = "renamed to `dry_run`")]
    pub fn trial(&mut self, node: usize) -> NodeDryRun<'_> {
        self.dry_run(node)
    }

    #[deprecated(note = "renamed to `candidate`")]
    pub fn room(
        &self,
        node: usize,
        victims: &[Key],
        n_budgets_broken: usize,
    ) -> PreemptionCandidate {
        self.candidate(node, victims, n_budgets_broken)
    }
}

impl<'a> NodeDryRun<'a> {
    #[deprecated(note = "renamed to `has_nominated_pods`")]
    pub fn has_guests(&self) -> bool {
        self.has_nominated_pods()
    }

    #[deprecated(note = "renamed to `remove_pod`")]
    pub fn take_off(&mut self, pod: &Key) {
        self.remove_pod(pod)
    }

    #[deprecated(note = "renamed to `restore_pod`")]
    pub fn put_back(&mut self, pod: &Key) {
        self.restore_pod(pod)
    }

    #[deprecated(note = "renamed to `rejection`")]
    pub fn refusal(&self) -> Option<NodeRejection> {
        self.rejection()
    }
}
