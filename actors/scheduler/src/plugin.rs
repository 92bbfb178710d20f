//! The API for scheduler plugins: one trait per extension point, and the types of their arguments and results.
//!
//! A plugin implements [`Plugin`], which names it and returns its extension points. These run in the order below, and
//! within one extension point in the profile's order:
//!
//! | extension point | decides | reads |
//! |---|---|---|
//! | [`QueueSort`] | which pod is next | [`PendingPod`] |
//! | [`Filter`] | which nodes fit | the pod and [`NodeInfoCache`] |
//! | [`PostFilter`] | which pods to preempt if no node fits | [`PreemptionContext`] |
//! | [`Score`] | which node is best | the pod and [`NodeInfoCache`] |
//! | [`Reserve`], [`Permit`] | whether the pod may take the node | the pod and the node's name |
//! | [`PreBind`] | what to patch before binding | the pod and [`NodeInfoCache`] |
//! | [`Bind`] | the body of the binding | the pod and the node's name |
//!
//! The extension points are those of Kubernetes, except that PreFilter and PreScore return a closure that is called for
//! each node. Precomputed data lives in the closure, so there is no `CycleState`. Plugins do no IO.
//!
//! This API is stable, so the names of fields, variants and trait methods cannot change. Where a name is not the
//! Kubernetes term, its comment gives that term. JSON is `serde_json::Value`.

pub mod arguments;
pub(crate) mod dry_run;
pub(crate) mod fit_error;
pub(crate) mod profile;
pub mod testing;

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::Duration;

use kactor_cache::devices::DeviceId;
use kactor_cache::scheduling::{HOSTNAME, ZONE};
use kactor_cache::{ClusterCache, Labels, Meta, Pod, PodSpec, Selector};
use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;
use serde_json::Value;

pub use self::arguments::ConfigFieldError;
pub use self::dry_run::{
    CandidateFound, NoCandidate, NodeDryRun, PreemptionCandidate, PreemptionContext,
    PreemptionResult,
};
pub use self::fit_error::{FitError, NodeRejection};
pub use crate::state::devices::DeviceCache;
pub use crate::state::node_cache::{NodeInfoCache, PlacedPod};
pub use crate::state::nominated::NominatedPods;
pub use crate::state::pod_groups::{PodGroup, PodGroups};
pub use crate::state::storage::StorageCache;

// Standard names for variants that keep their old names in the plugin API.
pub use PreBindStatus::{Never as PreBindFailed, Waits as PreBindPending};
pub use PreFilterResult::{
    Alike as PerClassFilter, Ask as PerNodeFilter, Nowhere as RejectAllNodes,
};
pub use PreScoreResult::{Alike as PerClassScore, Ask as PerNodeScore};

/// The highest node score after normalization.
pub const SCORE_MAX: i64 = 100;

/// The pod being scheduled.
#[derive(Debug, Clone)]
pub struct PendingPod {
    pub key: Key,
    pub uid: String,
    pub labels: Arc<Labels>,
    pub spec: Arc<PodSpec>,
    /// The pod's creation time.
    pub created: Timestamp,
    #[doc(hidden)] // Read it with `default_spread_selectors`.
    pub kin: Vec<Selector>,
}

impl PendingPod {
    pub fn new(pod: &Pod, default_spread_selectors: Vec<Selector>) -> Self {
        Self {
            key: pod.meta.key.clone(),
            uid: pod.meta.uid.to_string(),
            labels: Arc::new(pod.meta.labels.clone()),
            spec: pod.spec.clone(),
            created: pod.meta.created,
            kin: default_spread_selectors,
        }
    }

    /// The topology keys of the pod's affinity terms and spread constraints.
    pub fn topology_labels(&self) -> impl Iterator<Item = &str> {
        let terms = self.spec.pod_terms().map(|it| it.topology_key.as_str());
        let spread = self.spec.spread.iter().map(|it| it.topology_key.as_str());
        let has_default_spread = !self.default_spread_selectors().is_empty();
        let default_keys = [HOSTNAME, ZONE].into_iter().filter(move |_| has_default_spread);
        terms.chain(spread).chain(default_keys)
    }

    /// The default spread selectors: those of the pod's Services and owner. The default topology spread constraints
    /// count the pods that these match.
    pub fn default_spread_selectors(&self) -> &[Selector] {
        &self.kin
    }

    pub(crate) fn take_default_spread_selectors(&mut self) -> Vec<Selector> {
        std::mem::take(&mut self.kin)
    }
}

/// The result of filtering one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The node passes the filter.
    Fits,
    /// The node is rejected for these reasons, in kube-scheduler's wording.
    Refused(Vec<String>),
}

impl Verdict {
    pub fn rejected(reason: impl Into<String>) -> Self {
        Self::Refused(vec![reason.into()])
    }

    pub fn fits_if(fits: bool, reason: &str) -> Self {
        if fits { Self::Fits } else { Self::rejected(reason) }
    }
}

/// Filters the node with the given index.
pub type NodeFilterFn<'a> = Box<dyn Fn(usize) -> Verdict + 'a>;

/// The result of PreFilter.
pub enum PreFilterResult<'a> {
    /// The plugin does not apply to this pod.
    Skip,
    /// Per-node filter: the function is called for each node.
    Ask(NodeFilterFn<'a>),
    /// Per-class filter: the function is called once per node equivalence class (nodes with the same labels, taints
    /// and load). It must not depend on the node's name or on which pods run there.
    Alike(NodeFilterFn<'a>),
    /// Unschedulable: the pod fits on no node, for this reason.
    Nowhere(String),
}

/// The result of PreScore.
pub enum PreScoreResult<'a> {
    /// The plugin does not apply to this pod.
    Skip,
    /// Per-node score: the function is called for each node.
    Ask(Box<dyn Fn(usize) -> i64 + 'a>),
    /// Per-class score: the function is called once per node equivalence class.
    Alike(Box<dyn Fn(usize) -> i64 + 'a>),
}

/// A cluster event that may make a rejected pod schedulable (kube-scheduler's `ClusterEvent`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum QueueingHint {
    NodeAdded,
    NodeChanged,
    /// A pod was deleted from a node, terminated, or reduced its requests.
    PodLeft,
    /// A pod was placed on a node, or its labels changed.
    PodPlaced,
    /// A storage object (such as a PVC, PV or StorageClass) or a DRA object changed.
    StorageChanged,
}

/// A scheduler plugin. It is registered by name, and returns itself for each extension point that it implements.
pub trait Plugin: Send + Sync {
    fn name(&self) -> &'static str;

    /// Returns the plugin configured with the `args` of a profile's `pluginConfig`. Parse them with `arguments::read`.
    fn configured(&self, _args: &Value) -> Result<Arc<dyn Plugin>, ConfigFieldError> {
        Err(ConfigFieldError::new("", format!("{} takes no arguments", self.name())))
    }

    /// Applies the plugin's configured defaults to a pod each time before it is queued.
    fn complete(&self, _: &mut PendingPod) {}

    fn filter(&self) -> Option<&dyn Filter> {
        None
    }

    fn score(&self) -> Option<&dyn Score> {
        None
    }

    fn queue_sort(&self) -> Option<&dyn QueueSort> {
        None
    }

    fn post_filter(&self) -> Option<&dyn PostFilter> {
        None
    }

    fn reserve(&self) -> Option<&dyn Reserve> {
        None
    }

    fn permit(&self) -> Option<&dyn Permit> {
        None
    }

    fn pre_bind(&self) -> Option<&dyn PreBind> {
        None
    }

    fn bind(&self) -> Option<&dyn Bind> {
        None
    }
}

/// The QueueSort extension point: orders the pending pods.
pub trait QueueSort {
    fn compare(&self, a: &PendingPod, b: &PendingPod) -> Ordering;

    /// Whether `compare` depends only on its arguments. If not, the whole queue is sorted at every step.
    fn has_fixed_order(&self) -> bool {
        false
    }
}

/// The PreFilter and Filter extension points.
pub trait Filter {
    fn prepare<'a>(&self, pod: &'a PendingPod, nodes: &'a NodeInfoCache) -> PreFilterResult<'a>;
    /// The events that may make a pod schedulable after this plugin rejected it.
    fn hints(&self) -> &'static [QueueingHint];
}

/// The PreScore, Score and NormalizeScore extension points.
pub trait Score {
    fn prepare<'a>(
        &self,
        pod: &'a PendingPod,
        nodes: &'a NodeInfoCache,
        feasible: &'a [usize],
    ) -> PreScoreResult<'a>;

    /// Normalizes the scores of all feasible nodes to 0..=100. The default assumes that they are in that range already.
    fn normalise(&self, scores: &mut [i64]) {
        debug_assert!(scores.iter().all(|it| (0..=SCORE_MAX).contains(it)));
    }

    /// Whether a node's score is independent of the other feasible nodes, that is, `normalise` does not compare scores.
    fn is_absolute(&self) -> bool {
        false
    }
}

/// The PostFilter extension point: preempts other pods when no node fits.
pub trait PostFilter {
    fn preempt(&self, context: &mut PreemptionContext<'_>) -> PreemptionResult;

    /// Finds preemption candidates. Called instead of `preempt` if extenders take part in preemption. Returns all
    /// candidates, or the reason why there are none.
    fn rooms(
        &self,
        context: &mut PreemptionContext<'_>,
    ) -> Result<Vec<PreemptionCandidate>, PreemptionResult> {
        match self.preempt(context) {
            CandidateFound { node, victims } => Ok(vec![context.candidate(node, &victims, 0)]),
            failure => Err(failure),
        }
    }

    /// Sorts the candidates that the extenders accepted, best first.
    fn rank(&self, _: &mut [PreemptionCandidate], _: &ClusterCache) {}
}

/// The Reserve extension point: reserves resources other than node capacity, and releases them if the pod is not bound.
pub trait Reserve {
    fn reserve(&self, pod: &PendingPod, node: &str) -> Verdict;

    /// Called if the pod is rejected or deleted, if PreBind or the binding fails, or if this host stops leading first.
    fn unreserve(&self, pod: &PendingPod, node: &str);
}

/// The Permit extension point: the last check before binding.
pub trait Permit {
    fn permit(&self, pod: &PendingPod, node: &str) -> Verdict;
}

/// The PreBind extension point: work that must finish before the pod is bound, such as provisioning its volumes.
pub trait PreBind {
    /// Runs PreBind. Called once the node is chosen, and again until it returns `Ready`. The pod stays assumed on the
    /// node meanwhile.
    fn before(&self, pod: &PendingPod, nodes: &NodeInfoCache, node: usize) -> PreBindStatus;

    /// The PreBind timeout, after which the pod is scheduled again.
    fn wait_max(&self) -> Duration {
        Duration::from_secs(600)
    }
}

#[derive(Debug, Clone, PartialEq)]
pub enum PreBindStatus {
    Ready,
    /// Pending. The scheduler sends these patches; with an empty list, it only waits for another controller.
    Waits(Vec<PreBindPatch>),
    /// Failed. The pod cannot run on this node and must be scheduled again.
    Never,
}

/// A merge patch, with the object's UID and `resourceVersion` as preconditions.
#[derive(Debug, Clone, PartialEq)]
pub struct PreBindPatch {
    pub key: Key,
    pub patch: Value,
    pub subresource: Option<&'static str>,
    #[doc(hidden)] // Read it with `bound_claim`.
    pub promises: Option<Key>,
    #[doc(hidden)] // Read it with `allocated_devices`.
    pub takes: Vec<DeviceId>,
}

/// Marks a `PreBindPatch` that creates its object. No subresource can have this name, and the struct cannot gain a
/// field because plugins build it.
const CREATE: &str = "/create";

impl PreBindPatch {
    /// A patch without preconditions.
    pub(crate) fn unconditional(key: Key, subresource: &'static str, patch: Value) -> Self {
        Self { key, patch, subresource: Some(subresource), promises: None, takes: Vec::new() }
    }

    /// Creates the object instead of patching it.
    pub(crate) fn create(key: Key, object: Value) -> Self {
        Self::unconditional(key, CREATE, object)
    }

    /// Whether `patch` is a whole object to create. Only the DynamicResources plugin creates objects.
    pub fn is_create(&self) -> bool {
        self.subresource == Some(CREATE)
    }

    pub fn new(object: &Meta, mut patch: Value) -> Self {
        patch["metadata"]["uid"] = object.uid.as_str().into();
        patch["metadata"]["resourceVersion"] = object.revision.to_string().into();
        Self {
            key: object.key.clone(),
            patch,
            subresource: None,
            promises: None,
            takes: Vec::new(),
        }
    }

    /// The PVC to which this patch binds the volume.
    pub fn bound_claim(&self) -> Option<&Key> {
        self.promises.as_ref()
    }

    /// The devices that this patch allocates to the ResourceClaim.
    pub fn allocated_devices(&self) -> &[DeviceId] {
        &self.takes
    }

    #[must_use]
    pub fn with_bound_claim(self, claim: Key) -> Self {
        Self { promises: Some(claim), ..self }
    }

    #[must_use]
    pub fn with_allocated_devices(self, devices: Vec<DeviceId>) -> Self {
        Self { takes: devices, ..self }
    }
}

/// The Bind and PostBind extension points.
pub trait Bind {
    /// Returns the body for `pods/binding`, or `None` to defer to the next plugin.
    fn bind(&self, pod: &PendingPod, node: &str) -> Option<Value>;

    /// Called on every Bind plugin of the profile after the binding has succeeded.
    fn post_bind(&self, _: &PendingPod, _: &str) {}
}

/// Scales the scores to 0..=100 relative to the largest. With `HighestScore::Worst`, the largest becomes 0 (Kubernetes'
/// DefaultNormalizeScore).
pub fn normalize_by_max(scores: &mut [i64], highest: HighestScore) {
    let largest = scores.iter().copied().max().unwrap_or(0);
    for score in scores {
        let scaled = if largest == 0 { 0 } else { SCORE_MAX * *score / largest };
        *score = if highest == HighestScore::Worst { SCORE_MAX - scaled } else { scaled };
    }
}

/// Whether the highest raw score is the best or the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HighestScore {
    /// The node with the highest raw score ranks first.
    Best,
    /// The node with the highest raw score ranks last.
    Worst,
}
