//! The scheduler's state machine: node cache, queue and bindings in flight. It receives changes and results, and `step`
//! returns the requests to send.
//!
//! A pod is assumed on its node immediately, so that the next pod sees the resources as used. Every binding writes the
//! node's allocation key (an internal object), and has the precondition that the key is still at the revision seen when
//! the node was chosen. So only one transaction per node is in flight (`binding.rs`). Other pods queue behind it, and
//! when their turn comes, the filters run again on that node only. A conflict is handled the same way.
//! This lets several schedulers run concurrently, as in Omega: the one that loses a race rechecks that node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kactor_cache::{ClusterCache, Labels, Object, ObjectChange, Pod, Selector};
use kactor_protocol::store::Key;
use kactor_protocol::work::{PluginResults, QueueItem};
use kactor_protocol::{Revision, Timestamp, Uid};
use serde_json::Value;

use crate::configuration::SchedulerConfiguration;
use crate::extender_api::{self, EXTENDER, Extender};
use crate::plugin::fit_error::{FitError, NodeRejection};
use crate::plugin::profile::Profile;
use crate::plugin::{PendingPod, QueueingHint, Verdict};
use crate::scheduling_cycle::{self, EvaluationState, NoFeasibleNode, ScheduleResult};
use crate::scheduling_queue::SchedulingQueue;
use crate::state::node_cache::{ALLOCATION_RESOURCE, NodeInfoCache};
use crate::state::storage::StorageCache;

mod binding;
mod equivalent_pods;
mod explain;
mod extender_calls;
mod extender_preemption;
mod pre_bind;
mod preemption;

use self::binding::{NodeBindQueue, Reservation};
use self::equivalent_pods::RejectedPods;
use self::extender_calls::ExtenderCalls;
pub use extender_calls::ExtenderQuery;
pub use extender_preemption::PreemptionQuery;
pub use pre_bind::PreBindRequest;
pub use preemption::PreemptRequest;

/// Wraps a pod's scheduling attempt, and may skip it.
type AttemptWrapper<'a> = dyn Fn(&Pod, &mut dyn FnMut()) + 'a;

/// Maximum number of pods scheduled in one step, before yielding the executor.
const PODS_PER_STEP_MAX: usize = 256;

/// A `pods/binding` request.
#[derive(Debug, Clone, PartialEq)]
pub struct BindRequest {
    pub pod: Key,
    pub uid: Uid,
    pub node: Arc<str>,
    pub body: Value,
    /// The required revision of the node's allocation key; `None` requires that the key does not exist.
    pub allocation: Option<Revision>,
    /// The extender that binds the pod instead of the scheduler.
    pub binder: Option<Arc<Extender>>,
}

/// The outcome of scheduling a pod, to be reported as a pod condition, an Event and an explanation for `kactor why`.
#[derive(Debug, Clone, PartialEq)]
pub enum SchedulingOutcome {
    /// No node fits the pod.
    Unschedulable {
        pod: Key,
        uid: Uid,
        /// Why each node was rejected.
        fit_error: FitError,
        /// The node on which other pods are being preempted for this pod.
        nominated: Option<Arc<str>>,
    },
    Bound {
        pod: Key,
        uid: Uid,
        node: Arc<str>,
    },
}

/// The top nodes for a pod and their scores, highest first.
#[derive(Debug, Clone, PartialEq)]
pub struct TopScores {
    pub pod: Key,
    /// Node names and their scores, highest first.
    pub best: Vec<(Arc<str>, i64)>,
}

/// One scheduling cycle of a pod.
#[derive(Debug, Default, PartialEq)]
pub struct PodAttempt {
    /// Counts from 1.
    pub number: u32,
    pub plugins: PluginResults,
}

/// The result of a binding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BindOutcome {
    Bound,
    /// The API refused this pod's binding, for example because of a webhook.
    Rejected,
    /// Another write to the node's allocation key or to the pod came first. `allocation` is the key's current revision.
    Conflict {
        allocation: Option<Revision>,
    },
    /// The binding was rejected or its result is unknown. The pod is retried after a backoff.
    Failed,
}

/// The requests and outcomes that one step produced.
#[derive(Debug, Default, PartialEq)]
pub struct SchedulerStep {
    /// Bindings to the same node are adjacent and have the same precondition, so they belong in one transaction.
    pub binds: Vec<BindRequest>,
    /// PreBind patches, which precede their pods' bindings.
    pub pre_binds: Vec<PreBindRequest>,
    /// The pods that began to wait for the binding conditions of their devices, and their nodes.
    pub binding_waits: Vec<(Key, Arc<str>)>,
    pub preemptions: Vec<PreemptRequest>,
    /// The filter and prioritize calls to send to extenders.
    pub extender_queries: Vec<ExtenderQuery>,
    /// The preempt calls to send to extenders.
    pub preemption_queries: Vec<PreemptionQuery>,
    /// The scheduling outcomes to report as pod conditions and Events.
    pub outcomes: Vec<SchedulingOutcome>,
    /// For an unschedulable pod in `outcomes`, the equivalent pods that share its outcome. Always empty with up to 100
    /// nodes.
    pub equivalent_pods: BTreeMap<Key, Vec<(Key, Uid)>>,
    /// The top scores for the pods that were assigned a node.
    pub top_scores: Vec<TopScores>,
    pub attempts: Vec<(Key, PodAttempt)>,
    /// When to step again even if nothing changes.
    pub next: Option<Duration>,
}

pub struct Scheduler {
    profiles: Vec<Profile>,
    nodes: NodeInfoCache,
    queue: SchedulingQueue,
    evaluation_state: EvaluationState,
    /// The assumed pods whose bindings are not in flight.
    reservations: BTreeMap<Key, Reservation>,
    bind_queues: BTreeMap<Arc<str>, NodeBindQueue>,
    /// Nodes whose next binding may have become ready to send.
    dirty_nodes: BTreeSet<Arc<str>>,
    /// Assumed pods that wait for PreBind to finish.
    pre_binding: BTreeMap<Key, pre_bind::PreBindEntry>,
    extender_calls: ExtenderCalls,
    seed: u64,
    /// Whether this scheduler runs on a copy of the cluster. It then shares its plugins with the real scheduler, so
    /// after a binding it calls `unreserve` instead of `post_bind`.
    pub(crate) is_sandbox: bool,
}

impl Scheduler {
    pub fn new(profiles: Vec<Profile>, seed: u64) -> Self {
        Self::configured(
            SchedulerConfiguration { profiles, ..SchedulerConfiguration::default() },
            seed,
        )
    }

    pub fn configured(configuration: SchedulerConfiguration, seed: u64) -> Self {
        let SchedulerConfiguration { profiles, back_off: backoff, extenders, .. } = configuration;
        assert!(!profiles.is_empty(), "a scheduler needs at least one profile");
        Self {
            profiles,
            nodes: NodeInfoCache::default(),
            queue: SchedulingQueue::new(backoff),
            evaluation_state: EvaluationState::default(),
            reservations: BTreeMap::new(),
            bind_queues: BTreeMap::new(),
            dirty_nodes: BTreeSet::new(),
            pre_binding: BTreeMap::new(),
            extender_calls: ExtenderCalls::new(extenders),
            seed,
            is_sandbox: false,
        }
    }

    pub fn node_cache(&self) -> &NodeInfoCache {
        &self.nodes
    }

    /// The number of active, backing off, unschedulable and in-flight pods.
    pub fn queue_counts(&self) -> [usize; 4] {
        self.queue.counts()
    }

    /// Lists the pending pods for `kactor queue`.
    pub fn queue_items(&self, now: Duration, wall: Timestamp) -> Vec<QueueItem> {
        self.queue.items(now, wall)
    }

    /// Keeps the error of a pod's binding for `queue_items`.
    pub fn record_bind_error(&mut self, pod: &Key, error: &str) {
        self.queue.record_bind_error(pod, error);
    }

    /// A one-line summary for `kactor inspect`.
    pub fn summary(&self) -> String {
        let [active, backing_off, unschedulable, in_flight] = self.queue.counts();
        format!(
            "{} nodes; pods: {active} active, {backing_off} backing off, {unschedulable} unschedulable, \
                 {in_flight} in flight; node evaluations: {} computed, {} reused",
            self.nodes.n_nodes(),
            self.evaluation_state.n_evaluated(),
            self.evaluation_state.n_reused
        )
    }

    /// Applies changes from the cache, in order.
    pub fn apply_changes(&mut self, changes: &[ObjectChange], cache: &ClusterCache) {
        for change in changes {
            let may_leave_node = change
                .after
                .as_ref()
                .is_none_or(|it| it.as_pod().is_some_and(|it| it.is_terminal()));
            let was_assumed = may_leave_node && self.nodes.node_of(&change.key).is_some();
            let was_nominated = self.nodes.nominated.node_of(&change.key).is_some();
            let mut hint = self.queueing_hint_for(change);
            self.nodes.apply(change);
            let was_driver_required = self.nodes.storage.requires_driver_of(&change.key);
            self.nodes.storage.copy_side_tables(change, cache);
            if was_driver_required && !self.nodes.storage.requires_driver_of(&change.key) {
                hint = Some(QueueingHint::StorageChanged);
            }
            if change.key.resource() == ALLOCATION_RESOURCE
                && let Some((node, _)) = self.bind_queues.get_key_value(change.key.name())
            {
                self.dirty_nodes.insert(node.clone());
            }
            if was_assumed && self.nodes.node_of(&change.key).is_none() {
                hint = Some(QueueingHint::PodLeft); // even if the pod was only assumed on the node
            }
            if let Some(Object::Pod(pod)) = change.object() {
                self.pod_changed(pod, change.after.is_some(), cache);
            }
            if let Some(hint) = hint {
                self.requeue_for(hint);
            }
            if matches!(change.object(), Some(Object::DeviceClass(_))) {
                self.requeue_for(QueueingHint::NodeChanged); // nodes may now provide an extended resource
            }
            if has_reduced_requests(change) {
                self.requeue_for(QueueingHint::PodLeft);
            }
            if was_nominated && self.nodes.nominated.node_of(&change.key).is_none() {
                self.requeue_for(QueueingHint::PodLeft); // the pod's nomination no longer reserves capacity
            }
        }
    }

    fn profile_of(&self, name: &str) -> Option<&Profile> {
        self.profiles.iter().find(|it| it.scheduler_name == name)
    }

    fn pod_changed(&mut self, pod: &Pod, exists: bool, cache: &ClusterCache) {
        let is_pending = exists && pod.node.is_none() && pod.is_active() && !pod.spec.has_gates;
        let key = &pod.meta.key;
        if is_pending && self.queue.get(key).is_none() && self.nodes.node_of(key).is_some() {
            return; // The binding has already succeeded, and this change predates it.
        }
        if !is_pending {
            self.cancel_reservation(key);
        } else if self.reservations.get(key).is_some_and(|it| it.pod.uid != pod.meta.uid.as_str()) {
            self.forget_and_requeue(key); // The pod was replaced by another of the same name.
        }
        let profile = self.profile_of(&pod.spec.scheduler_name).filter(|_| is_pending);
        if let Some(profile) = profile {
            let pending_pod = profile.pending_pod(pod, cache);
            self.queue.put(pending_pod);
        } else if self.queue.remove(&pod.meta.key).is_some() && pod.node.is_none() {
            self.forget_assumed(&pod.meta.key); // the pod was deleted before it was bound, and may have been assumed
        }
    }

    fn queueing_hint_for(&self, change: &ObjectChange) -> Option<QueueingHint> {
        if StorageCache::is_relevant(change) {
            return StorageCache::may_help(change).then_some(QueueingHint::StorageChanged);
        }
        fn node_of(it: &Option<Object>) -> Option<(&str, &Labels)> {
            let pod = it.as_ref().and_then(Object::as_pod).filter(|it| !it.is_terminal());
            pod.and_then(|it| Some((it.node.as_deref()?, &it.meta.labels)))
        }
        match (&change.before, &change.after) {
            (None, Some(Object::Node(_))) => Some(QueueingHint::NodeAdded),
            (Some(Object::Node(a)), Some(Object::Node(b))) => {
                let is_same = a.meta.labels == b.meta.labels
                    && a.supports_local_volumes() == b.supports_local_volumes()
                    && a.features == b.features
                    && a.taints == b.taints
                    && a.allocatable == b.allocatable
                    && a.is_unschedulable == b.is_unschedulable;
                (!is_same).then_some(QueueingHint::NodeChanged)
            }
            // Affinity terms also select pods by namespace labels.
            (Some(Object::Namespace(a)), Some(Object::Namespace(b))) => {
                (a.meta.labels != b.meta.labels).then_some(QueueingHint::PodPlaced)
            }
            (before, after) => match (node_of(before), node_of(after)) {
                (Some(_), None) => Some(QueueingHint::PodLeft),
                (a, Some(b)) if a.as_ref() != Some(&b) => Some(QueueingHint::PodPlaced),
                _ => None,
            },
        }
    }

    fn requeue_for(&mut self, hint: QueueingHint) {
        self.extender_calls.n_cluster_events += 1;
        let profiles = &self.profiles;
        self.queue.hint(hint, |plugin| {
            if plugin == EXTENDER {
                return extender_api::HINTS;
            }
            let mut filters = profiles.iter().flat_map(Profile::filters);
            filters.find(|it| it.0 == plugin).map_or(&[], |it| it.1.hints())
        });
    }

    /// Schedules the active pods and starts the bindings that are ready.
    pub fn step(&mut self, cache: &ClusterCache, now: Duration) -> SchedulerStep {
        self.step_with_wrapper(cache, now, &|_, attempt| attempt())
    }

    /// Like `step`, but runs each scheduling attempt through `wrapper`. If `wrapper` skips the attempt, the pod leaves
    /// the queue until it changes.
    pub(crate) fn step_with_wrapper(
        &mut self,
        cache: &ClusterCache,
        now: Duration,
        wrapper: &AttemptWrapper<'_>,
    ) -> SchedulerStep {
        let mut step = SchedulerStep::default();
        for node in std::mem::take(&mut self.dirty_nodes) {
            self.start_next_bindings(&node, &mut step);
        }
        self.poll_pre_bind(now, &mut step);
        self.process_extender_results(cache, now, &mut step);
        let first_profile = self.profiles[0].clone();
        let mut rejected_pods = RejectedPods::default();
        let compare = |a: &_, b: &_| first_profile.compare(a, b);
        let pending_pods = match first_profile.has_fixed_order() {
            true => self.queue.take_in_fixed_order(now, PODS_PER_STEP_MAX, compare),
            false => self.queue.take(now, PODS_PER_STEP_MAX, compare),
        };
        for pending_pod in pending_pods {
            let (may_reuse_result, n_outcomes) =
                (self.may_reuse_result(&pending_pod), step.outcomes.len());
            if may_reuse_result
                && self.reject_if_equivalent(&pending_pod, &rejected_pods, &mut step)
            {
                continue;
            }
            let mut was_attempted = false;
            if let Some(pod) = cache.pods().get(&pending_pod.key) {
                wrapper(pod, &mut || {
                    was_attempted = true;
                    self.schedule_one(&pending_pod, cache, now, &mut step);
                });
            }
            if !was_attempted {
                self.queue.remove(&pending_pod.key);
            }
            rejected_pods
                .record(&pending_pod, step.outcomes.get(n_outcomes).filter(|_| may_reuse_result));
        }
        let next = [
            self.queue.next_deadline(),
            self.pre_bind_deadline(),
            self.extender_calls.next_deadline(),
        ];
        step.next = next.into_iter().flatten().min();
        step
    }

    fn schedule_one(
        &mut self,
        pending_pod: &PendingPod,
        cache: &ClusterCache,
        now: Duration,
        step: &mut SchedulerStep,
    ) {
        let profile = self.profile_of(&pending_pod.spec.scheduler_name).cloned();
        let pod =
            cache.pods().get(&pending_pod.key).filter(|it| it.meta.uid.as_str() == pending_pod.uid);
        let (Some(profile), Some(pod)) = (profile, pod) else {
            self.queue.remove(&pending_pod.key);
            return;
        };
        let extenders = self.extender_calls.node_extenders(pending_pod);
        if !extenders.is_empty() {
            return self.query_extenders(&profile, pending_pod, extenders, cache, step);
        }
        let result = scheduling_cycle::schedule_pod(
            &profile,
            pending_pod,
            &mut self.nodes,
            &mut self.evaluation_state,
            self.seed,
        );
        match result {
            ScheduleResult::Node { node, best, .. } => {
                self.report_attempt(&pending_pod.key, Some(node), step);
                if let Some(fit_error) =
                    self.reserve_and_bind(&profile, pending_pod, pod, node, now, step)
                {
                    self.handle_unschedulable(pending_pod, fit_error, None, step);
                } else if !best.is_empty() {
                    let best = self.with_node_names(&best);
                    step.top_scores.push(TopScores { pod: pending_pod.key.clone(), best });
                }
            }
            NoFeasibleNode(fit_error) => {
                self.report_attempt(&pending_pod.key, None, step);
                self.run_post_filter(&profile, pending_pod, cache, fit_error, step)
            }
        }
    }

    fn report_attempt(&mut self, pod: &Key, chosen: Option<usize>, step: &mut SchedulerStep) {
        let plugins = self.evaluation_state.plugins.take(chosen, &self.nodes);
        step.attempts.push((pod.clone(), PodAttempt { number: self.queue.attempts(pod), plugins }));
    }

    /// Assumes the pod on the node and starts binding, unless a Reserve or Permit plugin rejects it.
    fn reserve_and_bind(
        &mut self,
        profile: &Profile,
        pending_pod: &PendingPod,
        pod: &Pod,
        node: usize,
        now: Duration,
        step: &mut SchedulerStep,
    ) -> Option<FitError> {
        let name = self.nodes.name(node).clone();
        let rejection = run_reserve_and_permit(profile, pending_pod, &name);
        if rejection.is_none() {
            self.nodes.assume(pod, &name);
            let reservation = Reservation { pod: pending_pod.clone(), node: name.clone() };
            self.reservations.insert(pending_pod.key.clone(), reservation);
            self.begin_binding(pending_pod, &name, now, step);
        }
        rejection
    }

    /// Reports the pod as unschedulable. The pod then waits for a cluster event or for the preemption to finish.
    fn handle_unschedulable(
        &mut self,
        pending_pod: &PendingPod,
        fit_error: FitError,
        preemption: Option<PreemptRequest>,
        step: &mut SchedulerStep,
    ) {
        match preemption {
            Some(request) => step.preemptions.push(request),
            None => {
                step.pre_binds.extend(self.deallocate_claim(pending_pod, &fit_error));
                self.queue.mark_unschedulable(&pending_pod.key, fit_error.plugins.clone());
            }
        }
        let nominated = self.nodes.nominated.node_of(&pending_pod.key).cloned();
        let (pod, uid) = (pending_pod.key.clone(), Uid::from(pending_pod.uid.as_str()));
        step.outcomes.push(SchedulingOutcome::Unschedulable { pod, uid, fit_error, nominated });
    }

    /// Forgets an assumed pod and requeues the pods that may now fit.
    fn forget_assumed(&mut self, pod: &Key) {
        if self.nodes.node_of(pod).is_some() {
            self.nodes.forget(pod);
            self.requeue_for(QueueingHint::PodLeft);
        }
    }
}

/// Whether a bound pod's requests decreased.
fn has_reduced_requests(change: &ObjectChange) -> bool {
    let (Some(Object::Pod(a)), Some(Object::Pod(b))) = (&change.before, &change.after) else {
        return false;
    };
    a.node.is_some() && a.spec.requests.iter().any(|(name, it)| b.spec.requests.get(name) < it)
}

/// Runs the Reserve and Permit plugins. If one rejects the pod, undoes the reservations.
fn run_reserve_and_permit(
    profile: &Profile,
    pending_pod: &PendingPod,
    node: &Arc<str>,
) -> Option<FitError> {
    let mut rejected: Option<(&'static str, Vec<String>)> = None;
    for (name, plugin) in profile.reserves() {
        if let Verdict::Refused(reasons) = plugin.reserve(pending_pod, node) {
            rejected = Some((name, reasons));
            break;
        }
    }
    for (name, plugin) in profile.permits() {
        if rejected.is_some() {
            break;
        }
        if let Verdict::Refused(reasons) = plugin.permit(pending_pod, node) {
            rejected = Some((name, reasons));
        }
    }
    let (name, reasons) = rejected?;
    profile.reserves().for_each(|(_, it)| it.unreserve(pending_pod, node));
    let rejection = NodeRejection { node: node.clone(), plugin: name, reasons };
    Some(FitError { by_node: vec![rejection], plugins: [name].into(), ..FitError::default() })
}

impl Profile {
    /// Builds the `PendingPod` with this profile's defaults.
    fn pending_pod(&self, pod: &Pod, cache: &ClusterCache) -> PendingPod {
        let mut pending_pod = PendingPod::new(pod, default_spread_selectors(pod, cache));
        self.apply_defaults(&mut pending_pod);
        pending_pod
    }
}

/// The selectors of the pod's Services and of its ReplicaSet, ReplicationController or StatefulSet.
fn default_spread_selectors(pod: &Pod, cache: &ClusterCache) -> Vec<Selector> {
    let services = cache.services().selecting(&pod.meta).into_iter();
    let services = services.filter_map(|it| it.selector.clone());
    let owner = pod.meta.controller().and_then(|it| cache.by_uid(&it.uid));
    let owner_selector = match owner.and_then(|it| cache.object(&it.key)) {
        Some(Object::ReplicaSet(it)) => Some(it.selector.clone()),
        Some(Object::ReplicationController(it)) => Some(it.selector.clone()),
        Some(Object::StatefulSet(it)) => Some(it.selector.clone()),
        _ => None,
    };
    services.chain(owner_selector).collect()
}

#[cfg(test)]
mod tests;
