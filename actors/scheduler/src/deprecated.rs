//! Deprecated names of the plugin API, kept so that existing plugins compile unchanged.
//!
//! Each name is also re-exported at its old path. Enums are re-exports rather than type aliases, because variants
//! cannot be imported through a type alias; rustc does not warn about a deprecated re-export.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kactor_cache::devices::DeviceId;
use kactor_cache::{
    ClusterCache, Key, Labels, ObjectChange, PersistentVolumeClaim, ResourceClaim, Revision,
    StorageClass, Uid,
};
use kactor_cel::Value as Cel;
use serde_json::Value;

use crate::arguments::ConfigFieldError;
use crate::config::SchedulerConfiguration;
use crate::cycle::{EvaluationState, ScheduleResult};
use crate::devices::allocator::{ClaimAllocation, DeviceAllocator};
use crate::devices::matching::DeviceSelectors;
use crate::devices::{DeviceCache, DeviceInventory, SliceDevice};
use crate::dry_run::{NodeDryRun, PreemptionCandidate, PreemptionContext};
use crate::extender::{Extender, ExtenderResult, PodsByNode};
use crate::fit_error::{FitError, NodeRejection};
use crate::framework::{HighestScore, NodeFilterFn, PendingPod, Plugin, PreBindPatch, Verdict};
use crate::metrics::{AttemptResult, SchedulerMetrics};
use crate::node_cache::{NodeInfoCache, PlacedPod};
use crate::node_classes::{NodeClass, NodeClasses};
use crate::nominated::NominatedPods;
use crate::pod_groups::{DomainCounts, PodGroup, PodGroups};
use crate::profile::{ExtensionPoint, PluginRegistry, Profile};
use crate::queue::SchedulingQueue;
use crate::scheduler::{
    BindOutcome, BindRequest, ExtenderQuery, PreBindRequest, PreemptRequest, PreemptionQuery,
    Scheduler, SchedulerStep, SchedulingOutcome, TopScores,
};
use crate::storage::{CapacityIndex, StorageCache};

#[deprecated(note = "renamed to `ScheduleResult`")]
pub use crate::cycle::ScheduleResult as Choice;

#[deprecated(note = "renamed to `AttemptResult`")]
pub use crate::metrics::AttemptResult as Tried;

#[deprecated(note = "renamed to `PreFilterResult`")]
pub use crate::framework::PreFilterResult as Prepared;

#[deprecated(note = "renamed to `PreScoreResult`")]
pub use crate::framework::PreScoreResult as Scored;

#[deprecated(note = "renamed to `QueueingHint`")]
pub use crate::framework::QueueingHint as Hint;

#[deprecated(note = "renamed to `PreBindStatus`")]
pub use crate::framework::PreBindStatus as Before;

#[deprecated(note = "renamed to `HighestScore`")]
pub use crate::framework::HighestScore as Most;

#[deprecated(note = "renamed to `ExtensionPoint`")]
pub use crate::profile::ExtensionPoint as Point;

#[deprecated(note = "renamed to `SchedulingOutcome`")]
pub use crate::scheduler::SchedulingOutcome as Told;

#[deprecated(note = "renamed to `PreemptionResult`")]
pub use crate::dry_run::PreemptionResult as Preemption;

#[deprecated(note = "renamed to `metrics`")]
pub mod figures {
    pub use crate::metrics::*;
}

#[deprecated(note = "renamed to `pod_groups`")]
pub mod herds {
    pub use crate::pod_groups::*;
}

#[deprecated(note = "renamed to `node_classes`")]
pub mod looks {
    pub use crate::node_classes::*;
}

#[deprecated(note = "renamed to `fit_error`")]
pub mod refusal {
    pub use crate::fit_error::*;
}

#[deprecated(note = "renamed to `dry_run`")]
pub mod trial {
    pub use crate::dry_run::*;
}

#[deprecated(note = "renamed to `allocator`")]
pub mod search {
    pub use crate::devices::allocator::*;
}

#[deprecated(note = "renamed to `matching`")]
pub mod terms {
    pub use crate::devices::matching::*;
}

#[deprecated(note = "renamed to `ConfigFieldError`")]
pub type Fault = ConfigFieldError;

#[deprecated(note = "renamed to `PlacedPod`")]
pub type Placed = PlacedPod;

#[deprecated(note = "renamed to `NodeInfoCache`")]
pub type Columns = NodeInfoCache;

#[deprecated(note = "renamed to `SchedulerConfiguration`")]
pub type Configuration = SchedulerConfiguration;

#[deprecated(note = "renamed to `EvaluationState`")]
pub type Evaluations = EvaluationState;

#[deprecated(note = "renamed to `DeviceCache`")]
pub type Devices = DeviceCache;

#[deprecated(note = "renamed to `DeviceInventory`")]
pub type Offers<'a> = DeviceInventory<'a>;

#[deprecated(note = "renamed to `SliceDevice`")]
pub type Offered<'a> = SliceDevice<'a>;

#[deprecated(note = "renamed to `DeviceAllocator`")]
pub type Wishes<'a> = DeviceAllocator<'a>;

#[deprecated(note = "renamed to `ClaimAllocation`")]
pub type Found = ClaimAllocation;

#[deprecated(note = "renamed to `DeviceSelectors`")]
pub type Selectors = DeviceSelectors;

#[deprecated(note = "renamed to `ExtenderResult`")]
pub type Opinion = ExtenderResult;

#[deprecated(note = "renamed to `PodsByNode`")]
pub type Residents = PodsByNode;

#[deprecated(note = "renamed to `SchedulerMetrics`")]
pub type Figures = SchedulerMetrics;

#[deprecated(note = "renamed to `PendingPod`")]
pub type Seeker = PendingPod;

#[deprecated(note = "renamed to `NodeFilterFn`")]
pub type Ask<'a> = NodeFilterFn<'a>;

#[deprecated(note = "renamed to `PreBindPatch`")]
pub type Change = PreBindPatch;

#[deprecated(note = "renamed to `DomainCounts`")]
pub type Places = DomainCounts;

#[deprecated(note = "renamed to `PodGroup`")]
pub type Herd = PodGroup;

#[deprecated(note = "renamed to `PodGroups`")]
pub type Herds = PodGroups;

#[deprecated(note = "renamed to `NodeClass`")]
pub type Crowd = NodeClass;

#[deprecated(note = "renamed to `NodeClasses`")]
pub type Looks = NodeClasses;

#[deprecated(note = "renamed to `NominatedPods`")]
pub type Nominated = NominatedPods;

#[deprecated(note = "renamed to `PluginRegistry`")]
pub type Registry = PluginRegistry;

#[deprecated(note = "renamed to `SchedulingQueue`")]
pub type Queue = SchedulingQueue;

#[deprecated(note = "renamed to `FitError`")]
pub type Refusals = FitError;

#[deprecated(note = "renamed to `NodeRejection`")]
pub type Refusal = NodeRejection;

#[deprecated(note = "renamed to `TopScores`")]
pub type Compared = TopScores;

#[deprecated(note = "renamed to `SchedulerStep`")]
pub type Step = SchedulerStep;

#[deprecated(note = "renamed to `ExtenderQuery`")]
pub type Inquiry = ExtenderQuery;

#[deprecated(note = "renamed to `PreemptionQuery`")]
pub type RoomInquiry = PreemptionQuery;

#[deprecated(note = "renamed to `PreBindRequest`")]
pub type ChangeRequest = PreBindRequest;

#[deprecated(note = "renamed to `StorageCache`")]
pub type Storage = StorageCache;

#[deprecated(note = "renamed to `CapacityIndex`")]
pub type Capacities = CapacityIndex;

#[deprecated(note = "renamed to `PreemptionContext`")]
pub type Attempt<'a> = PreemptionContext<'a>;

#[deprecated(note = "renamed to `PreemptionCandidate`")]
pub type Room = PreemptionCandidate;

#[deprecated(note = "renamed to `NodeDryRun`")]
pub type Trial<'a> = NodeDryRun<'a>;

#[deprecated(note = "renamed to `schedule_pod`")]
pub fn choose(
    profile: &Profile,
    pod: &PendingPod,
    nodes: &mut NodeInfoCache,
    evaluations: &mut EvaluationState,
    seed: u64,
) -> ScheduleResult {
    crate::cycle::schedule_pod(profile, pod, nodes, evaluations, seed)
}

#[deprecated(note = "renamed to `filter_node`")]
pub fn verdict_on(
    profile: &Profile,
    pod: &PendingPod,
    nodes: &NodeInfoCache,
    node: usize,
) -> Verdict {
    crate::cycle::filter_node(profile, pod, nodes, node)
}

#[deprecated(note = "renamed to `to_cel`")]
pub fn seen(device: &SliceDevice<'_>, domains: &BTreeSet<&str>) -> Cel<'static> {
    crate::devices::matching::to_cel(device, domains)
}

#[deprecated(note = "renamed to `is_supported`")]
pub fn is_plain(device: &Value) -> bool {
    crate::devices::matching::is_supported(device)
}

#[deprecated(note = "renamed to `check_response_error`")]
pub fn said_well(response: &Value) -> Result<(), String> {
    crate::extender::check_response_error(response)
}

#[deprecated(note = "renamed to `normalize_by_max`")]
pub fn normalise_by_largest(scores: &mut [i64], highest: HighestScore) {
    crate::framework::normalize_by_max(scores, highest)
}

#[deprecated(note = "renamed to `explain_preemption`")]
pub fn prospects(context: &mut PreemptionContext<'_>) -> Vec<String> {
    crate::plugins::preemption::explain_preemption(context)
}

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

impl ExtenderResult {
    #[deprecated(note = "renamed to `new`")]
    pub fn of(nodes: Vec<Arc<str>>) -> Self {
        Self::new(nodes)
    }

    #[deprecated(note = "renamed to `apply_filter_response`")]
    pub fn filtered(&mut self, extender: &Extender, response: &Value) -> Result<(), String> {
        self.apply_filter_response(extender, response)
    }

    #[deprecated(note = "renamed to `apply_prioritize_response`")]
    pub fn prioritized(&mut self, extender: &Extender, response: &Value) -> Result<(), String> {
        self.apply_prioritize_response(extender, response)
    }
}

impl SchedulerMetrics {
    #[deprecated(note = "renamed to `for_profiles`")]
    pub fn of<'a>(profiles: impl Iterator<Item = &'a str>) -> Self {
        Self::for_profiles(profiles)
    }

    #[deprecated(note = "renamed to `set_pending_pods`")]
    pub fn queued(&self, counts: [usize; 4]) {
        self.set_pending_pods(counts)
    }

    #[deprecated(note = "renamed to `record_attempt`")]
    pub fn tried(&self, profile: &str, result: AttemptResult) {
        self.record_attempt(profile, result)
    }

    #[deprecated(note = "renamed to `observe_duration`")]
    pub fn took(&self, profile: &str, result: AttemptResult, time: Duration) {
        self.observe_duration(profile, result, time)
    }

    #[deprecated(note = "renamed to `record_preemption`")]
    pub fn preempted(&self, n_victims: usize) {
        self.record_preemption(n_victims)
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

impl SchedulingQueue {
    #[deprecated(note = "renamed to `mark_unschedulable`")]
    pub fn refused(&mut self, key: &Key, plugins: BTreeSet<&'static str>) {
        self.mark_unschedulable(key, plugins)
    }

    #[deprecated(note = "renamed to `requeue`")]
    pub fn put_back(&mut self, key: &Key) {
        self.requeue(key)
    }

    #[deprecated(note = "renamed to `requeue_if_unschedulable`")]
    pub fn wake(&mut self, key: &Key) {
        self.requeue_if_unschedulable(key)
    }
}

impl FitError {
    #[deprecated(note = "renamed to `describe_by_node`")]
    pub fn told(&self) -> String {
        self.describe_by_node()
    }
}

impl Scheduler {
    #[deprecated(note = "renamed to `queue_counts`")]
    pub fn queued(&self) -> [usize; 4] {
        self.queue_counts()
    }

    #[deprecated(note = "renamed to `apply_changes`")]
    pub fn change(&mut self, changes: &[ObjectChange], cache: &ClusterCache) {
        self.apply_changes(changes, cache)
    }

    #[deprecated(note = "renamed to `finish_binding`")]
    pub fn bind_ended(
        &mut self,
        request: &BindRequest,
        outcome: BindOutcome,
    ) -> Option<SchedulingOutcome> {
        self.finish_binding(request, outcome)
    }

    #[deprecated(note = "renamed to `finish_extender_query`")]
    pub fn answered(&mut self, query: &ExtenderQuery, response: Result<ExtenderResult, String>) {
        self.finish_extender_query(query, response)
    }

    #[deprecated(note = "renamed to `finish_preemption_query`")]
    pub fn rooms_answered(
        &mut self,
        query: &PreemptionQuery,
        response: Result<Vec<PreemptionCandidate>, String>,
    ) {
        self.finish_preemption_query(query, response)
    }

    #[deprecated(note = "renamed to `finish_preemption`")]
    pub fn preemption_ended(&mut self, request: &PreemptRequest) {
        self.finish_preemption(request)
    }

    #[deprecated(note = "renamed to `finish_pre_bind`")]
    pub fn changes_ended(&mut self, request: &PreBindRequest, applied_at: Option<Revision>) {
        self.finish_pre_bind(request, applied_at)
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

impl Scheduler {
    #[deprecated(note = "renamed to `node_cache`")]
    pub fn columns(&self) -> &NodeInfoCache {
        self.node_cache()
    }
}
