//! The DynamicResources plugin (DRA): filters nodes by a pod's ResourceClaims, and allocates and reserves the claims
//! before binding.
//!
//! Follows Kubernetes' framework/plugins/dynamicresources, including its messages.

mod binding_conditions;
mod extended_resources;

use std::sync::Arc;
use std::time::Duration;

use kactor_cache::devices::{CLAIM_FINALIZER, DeviceClaim};
use kactor_cache::{Meta, ResourceClaim};
use kactor_protocol::Uid;
use kactor_protocol::store::Key;
use serde::Deserialize;
use serde_json::{Value, json};

use self::binding_conditions::BindingState;
use self::extended_resources::ExtendedClaim;
use crate::plugin::arguments::{self, ConfigFieldError};
use crate::plugin::fit_error::{FitError, NodeRejection};
use crate::plugin::{
    Filter, PendingPod, PerNodeFilter, Plugin, PreBind, PreBindFailed, PreBindPatch,
    PreBindPending, PreBindStatus, PreFilterResult, QueueingHint, RejectAllNodes, Verdict,
};
use crate::state::devices::allocator::{ClaimAllocation, DeviceAllocator};
use crate::state::node_cache::NodeInfoCache;

pub(crate) const NAME: &str = "DynamicResources";
const NOT_AVAILABLE_ON_NODE: &str = "resourceclaim not available on the node";
const CANNOT_ALLOCATE: &str = "cannot allocate all claims";
/// Maximum number of pods that can share a claim (ResourceClaimReservedForMaxSize in resource/v1).
const RESERVED_MAX: usize = 256;
const DEFAULTS: ConfiguredPlugin = ConfiguredPlugin { binding_timeout: Duration::from_secs(600) };

/// The plugin with its default arguments. Released plugins name it as a unit struct, so it cannot hold any.
pub struct DynamicResources;

struct ConfiguredPlugin {
    /// How long after an allocation its binding conditions must be true.
    binding_timeout: Duration,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct DynamicResourcesArgs {
    filter_timeout: Option<String>,
    binding_timeout: Option<String>,
}

impl Plugin for DynamicResources {
    fn name(&self) -> &'static str {
        NAME
    }

    fn configured(&self, args: &Value) -> Result<Arc<dyn Plugin>, ConfigFieldError> {
        let args: DynamicResourcesArgs = arguments::read(args)?;
        // The search is limited in steps instead of time, so `filterTimeout` is only validated.
        if args.filter_timeout.is_some_and(|it| kactor_quantity::duration::parse(&it).is_none()) {
            return Err(ConfigFieldError::new("filterTimeout", "must be zero or positive"));
        }
        let binding_timeout = match args.binding_timeout {
            None => DEFAULTS.binding_timeout,
            Some(text) => kactor_quantity::duration::parse(&text)
                .filter(|it| *it >= Duration::from_secs(1))
                .ok_or_else(|| {
                    ConfigFieldError::new("bindingTimeout", "must be at least 1 second")
                })?,
        };
        Ok(Arc::new(ConfiguredPlugin { binding_timeout }))
    }

    fn filter(&self) -> Option<&dyn Filter> {
        Some(self)
    }

    fn pre_bind(&self) -> Option<&dyn PreBind> {
        Some(self)
    }
}

impl Filter for DynamicResources {
    fn prepare<'a>(&self, pod: &'a PendingPod, nodes: &'a NodeInfoCache) -> PreFilterResult<'a> {
        DEFAULTS.prepare(pod, nodes)
    }

    fn hints(&self) -> &'static [QueueingHint] {
        DEFAULTS.hints()
    }
}

impl PreBind for DynamicResources {
    fn before(&self, pod: &PendingPod, nodes: &NodeInfoCache, node: usize) -> PreBindStatus {
        DEFAULTS.before(pod, nodes, node)
    }

    fn wait_max(&self) -> Duration {
        DEFAULTS.binding_timeout
    }
}

impl Plugin for ConfiguredPlugin {
    fn name(&self) -> &'static str {
        NAME
    }

    fn configured(&self, args: &Value) -> Result<Arc<dyn Plugin>, ConfigFieldError> {
        DynamicResources.configured(args)
    }

    fn filter(&self) -> Option<&dyn Filter> {
        Some(self)
    }

    fn pre_bind(&self) -> Option<&dyn PreBind> {
        Some(self)
    }
}

/// A pod's ResourceClaims.
struct PodResourceClaims<'a> {
    allocated: Vec<&'a ResourceClaim>,
    unallocated: Vec<&'a ResourceClaim>,
}

fn find_claim<'a>(
    pod: &PendingPod,
    nodes: &'a NodeInfoCache,
    entry: &DeviceClaim,
) -> Result<&'a ResourceClaim, String> {
    let (devices, namespace) = (&nodes.storage.devices, pod.key.namespace());
    if let Some(name) = &entry.name {
        let key = Key::new("resource.k8s.io", "resourceclaims", namespace, name).ok();
        let claim = key.and_then(|it| devices.claim(&it));
        return claim.map(|it| &**it).ok_or_else(|| format!("resourceclaim {name:?} not found"));
    }
    // `alias` is the entry's name in the pod's `spec.resourceClaims`.
    let generated = devices.generated_claim(&Uid::from(pod.uid.as_str()), namespace, &entry.alias);
    let name = pod.key.name();
    generated
        .map(|it| &**it)
        .ok_or_else(|| format!("pod \"{namespace}/{name}\": ResourceClaim not created yet"))
}

/// Collects the pod's claims. An error makes the pod unschedulable on every node.
fn collect_claims<'a>(
    pod: &PendingPod,
    nodes: &'a NodeInfoCache,
) -> Result<PodResourceClaims<'a>, String> {
    let mut claims = PodResourceClaims { allocated: Vec::new(), unallocated: Vec::new() };
    for entry in &pod.spec.device_claims {
        let claim = find_claim(pod, nodes, entry)?;
        let name = claim.meta.name();
        if claim.meta.is_terminating() {
            return Err(format!("resourceclaim {name:?} is being deleted"));
        }
        if !claim.is_reserved_for(&pod.uid) && claim.reserved.len() >= RESERVED_MAX {
            return Err("resourceclaim in use".to_owned());
        }
        if !claim.is_allocated() && nodes.storage.devices.is_assumed(&claim.meta.key) {
            return Err(format!("resource claim {name:?} is in the process of being allocated"));
        }
        let list =
            if claim.is_allocated() { &mut claims.allocated } else { &mut claims.unallocated };
        // A pod may reference the same claim twice.
        if !list.iter().any(|it| it.meta.key == claim.meta.key) {
            list.push(claim);
        }
    }
    Ok(claims)
}

/// Whether a DeviceClass provides one of the pod's extended resources on some nodes.
pub(crate) fn has_class_resources(pod: &PendingPod, nodes: &NodeInfoCache) -> bool {
    let mut requests = nodes.storage.devices.extended_requests(&pod.key).iter();
    requests.any(|it| nodes.storage.devices.class_for_resource(&it.resource).is_some())
}

/// Decides how a pod's claims can be satisfied on each node.
struct ClaimPlanner<'a> {
    pod: &'a PendingPod,
    nodes: &'a NodeInfoCache,
    claims: PodResourceClaims<'a>,
    binding_timeout: Duration,
}

impl<'a> ClaimPlanner<'a> {
    /// Reading all devices is costly, so it is skipped if nothing can need an allocation.
    fn allocator(&self, may_allocate_extended: bool) -> Result<DeviceAllocator<'a>, String> {
        let (claims, devices) = (self.claims.unallocated.clone(), &self.nodes.storage.devices);
        match may_allocate_extended {
            true => DeviceAllocator::new(claims, devices),
            false => DeviceAllocator::for_claims(claims, devices),
        }
    }

    fn binding_state(&self, claim: &ResourceClaim) -> BindingState {
        BindingState::of(claim, self.binding_timeout, self.nodes.storage.devices.now)
    }

    /// Returns the allocations for the unallocated claims, with `extended` last, or why the pod cannot run on the node.
    fn allocate(
        &self,
        allocator: &DeviceAllocator<'_>,
        extended: Option<&ResourceClaim>,
        node: usize,
    ) -> Result<Vec<ClaimAllocation>, String> {
        let (name, labels) = (&**self.nodes.name(node), &self.nodes.labels[node]);
        let is_usable = |it: &ResourceClaim| {
            it.is_available_on(name, labels) && self.binding_state(it) != BindingState::Failed
        };
        if !(self.claims.allocated.iter().copied().all(is_usable) && extended.is_none_or(is_usable))
        {
            return Err(NOT_AVAILABLE_ON_NODE.to_owned());
        }
        let allocations = match extended.filter(|it| !it.is_allocated()) {
            Some(claim) => {
                allocator.allocate_with(claim, &self.nodes.storage.devices, name, labels)?
            }
            None if self.claims.unallocated.is_empty() => return Ok(Vec::new()),
            None => allocator.allocate(name, labels)?,
        };
        allocations.ok_or_else(|| CANNOT_ALLOCATE.to_owned())
    }

    fn filter(&self, allocator: &DeviceAllocator<'_>, node: usize) -> Result<(), String> {
        let extended = ExtendedClaim::on_node(self.pod, self.nodes, node)?;
        self.allocate(allocator, extended.as_ref().map(|it| &*it.claim), node).map(|_| ())
    }

    fn pre_bind(&self, node: usize) -> Result<PreBindStatus, String> {
        let (pod, devices) = (self.pod, &self.nodes.storage.devices);
        let extended = ExtendedClaim::on_node(pod, self.nodes, node)?;
        let extended_claim = extended.as_ref().map(|it| &*it.claim);
        let allocator = self.allocator(extended_claim.is_some_and(|it| !it.is_allocated()))?;
        let mut allocations = self.allocate(&allocator, extended_claim, node)?;
        if let Some(now) = devices.now {
            for it in &mut allocations {
                it.allocation["allocationTimestamp"] = now.to_string().into();
            }
        }
        let mut patches = Vec::new();
        let mut allocations = allocations.into_iter();
        for claim in &self.claims.unallocated {
            patches.extend(reserve_patches(claim, pod, allocations.next()));
        }
        for claim in &self.claims.allocated {
            patches.extend(reserve_patches(claim, pod, None));
        }
        if let Some(ExtendedClaim { claim, to_create, .. }) = &extended {
            let mut reserve = reserve_patches(claim, pod, allocations.next());
            if let Some(body) = to_create {
                patches.push(PreBindPatch::create(claim.meta.key.clone(), body.clone()));
                // The UID is not known yet. The client adds the created claim's `resourceVersion` as the precondition.
                reserve.iter_mut().for_each(|it| it.patch["metadata"] = json!({}));
            }
            patches.extend(reserve);
        }
        patches.extend(self.extended_status_patches(extended.as_ref()));
        let is_ready = |it: &ResourceClaim| self.binding_state(it) == BindingState::Ready;
        let is_done = patches.is_empty()
            && self.claims.allocated.iter().copied().all(is_ready)
            && extended_claim.is_none_or(is_ready);
        Ok(if is_done { PreBindStatus::Ready } else { PreBindPending(patches) })
    }

    /// Records the claim for extended resources in the pod's status, and releases those of attempts on other nodes.
    fn extended_status_patches(&self, extended: Option<&ExtendedClaim>) -> Vec<PreBindPatch> {
        let name = extended.map(|it| it.claim.meta.name());
        let reserved = reserved_extended_claims(self.pod, self.nodes).into_iter();
        let stale = reserved.filter(|it| Some(it.meta.name()) != name);
        let mut patches: Vec<PreBindPatch> = stale.map(|it| deallocate_patch(&it.meta)).collect();
        if self.nodes.storage.devices.recorded_claim(&self.pod.key) != name {
            let status = extended.map(|it| &it.pod_status);
            let patch = json!({
                "metadata": {"uid": self.pod.uid},
                "status": {"extendedResourceClaimStatus": status},
            });
            patches.push(PreBindPatch::unconditional(self.pod.key.clone(), "status", patch));
        }
        patches
    }
}

/// The claims that were allocated for the pod's extended resources, and that no other pod uses.
fn reserved_extended_claims<'a>(
    pod: &PendingPod,
    nodes: &'a NodeInfoCache,
) -> Vec<&'a ResourceClaim> {
    let mut claims = nodes.storage.devices.claims_reserved_for(pod.key.namespace(), &pod.uid);
    claims.retain(|it| {
        it.is_for_extended_resources()
            && it.reserved.len() == 1
            && it.meta.is_controlled_by(&Uid::from(pod.uid.as_str()))
    });
    claims
}

/// Whether the pod waits for binding conditions and, if so, how long until the first of them times out.
pub(crate) fn pending_binding_conditions(
    pod: &PendingPod,
    nodes: &NodeInfoCache,
    timeout: Duration,
) -> Option<Duration> {
    let devices = &nodes.storage.devices;
    let claims = devices.claims_reserved_for(pod.key.namespace(), &pod.uid).into_iter();
    let times_left = claims.filter_map(|it| match BindingState::of(it, timeout, devices.now) {
        BindingState::Pending { time_left } => Some(time_left.unwrap_or(timeout)),
        BindingState::Ready | BindingState::Failed => None,
    });
    times_left.min()
}

/// Releases a claim that keeps an unschedulable pod off a node, so that it can be allocated anew.
pub(crate) fn deallocate_blocking_claim(
    pod: &PendingPod,
    nodes: &NodeInfoCache,
    fit_error: &FitError,
    binding_timeout: Duration,
) -> Option<PreBindPatch> {
    if let Some(claim) = reserved_extended_claims(pod, nodes).first() {
        return Some(deallocate_patch(&claim.meta));
    }
    if pod.spec.device_claims.is_empty() {
        return None;
    }
    let is_caused_by_claim =
        |it: &NodeRejection| it.reasons.iter().any(|reason| reason == NOT_AVAILABLE_ON_NODE);
    let rejected = fit_error.by_node.iter().filter(|it| is_caused_by_claim(it));
    let rejected: Vec<usize> = rejected.filter_map(|it| nodes.index_of(&it.node)).collect();
    for claim in collect_claims(pod, nodes).ok()?.allocated {
        let has_failed = BindingState::of(claim, binding_timeout, nodes.storage.devices.now)
            == BindingState::Failed;
        let is_available = |it: &usize| claim.is_available_on(nodes.name(*it), &nodes.labels[*it]);
        let others: Vec<&Value> = claim.reserved.iter().filter(|it| it["uid"] != pod.uid).collect();
        if others.is_empty() && (has_failed || !rejected.iter().all(is_available)) {
            return Some(deallocate_patch(&claim.meta));
        }
        // Each waiting pod leaves a failed claim, and the last one deallocates it.
        if has_failed && others.len() < claim.reserved.len() {
            return Some(status_patch(&claim.meta, &json!({ "reservedFor": others })));
        }
    }
    None
}

impl Filter for ConfiguredPlugin {
    fn prepare<'a>(&self, pod: &'a PendingPod, nodes: &'a NodeInfoCache) -> PreFilterResult<'a> {
        let has_class_resources = has_class_resources(pod, nodes);
        if pod.spec.device_claims.is_empty() && !has_class_resources {
            return PreFilterResult::Skip;
        }
        let planner = match collect_claims(pod, nodes) {
            Ok(claims) => {
                ClaimPlanner { pod, nodes, claims, binding_timeout: self.binding_timeout }
            }
            Err(reason) => return RejectAllNodes(reason),
        };
        let allocator = match planner.allocator(has_class_resources) {
            Ok(allocator) => allocator,
            Err(reason) => return RejectAllNodes(reason),
        };
        PerNodeFilter(Box::new(move |node| match planner.filter(&allocator, node) {
            Ok(()) => Verdict::Fits,
            Err(reason) => Verdict::rejected(reason),
        }))
    }

    fn hints(&self) -> &'static [QueueingHint] {
        &[QueueingHint::NodeAdded, QueueingHint::NodeChanged, QueueingHint::StorageChanged]
    }
}

impl PreBind for ConfiguredPlugin {
    /// Runs PreBind: allocates the pod's ResourceClaims, reserves them for it, and waits for their binding conditions.
    fn before(&self, pod: &PendingPod, nodes: &NodeInfoCache, node: usize) -> PreBindStatus {
        if pod.spec.device_claims.is_empty()
            && nodes.storage.devices.extended_requests(&pod.key).is_empty()
        {
            return PreBindStatus::Ready;
        }
        let Ok(claims) = collect_claims(pod, nodes) else { return PreBindFailed };
        let planner = ClaimPlanner { pod, nodes, claims, binding_timeout: self.binding_timeout };
        planner.pre_bind(node).unwrap_or(PreBindFailed)
    }

    fn wait_max(&self) -> Duration {
        self.binding_timeout
    }
}

/// The patches that reserve the claim for the pod, together with its new allocation if it has one.
fn reserve_patches(
    claim: &ResourceClaim,
    pod: &PendingPod,
    allocation: Option<ClaimAllocation>,
) -> Vec<PreBindPatch> {
    let mut patches = Vec::new();
    if let Some(ClaimAllocation { allocation, devices }) = allocation {
        if !claim.meta.has_finalizer(CLAIM_FINALIZER) {
            patches.push(add_finalizer_patch(&claim.meta));
        }
        let status =
            json!({"allocation": allocation, "reservedFor": reserved_for_with(claim, pod)});
        patches.push(status_patch(&claim.meta, &status).with_allocated_devices(devices));
    } else if !claim.is_reserved_for(&pod.uid) {
        let status = json!({"reservedFor": reserved_for_with(claim, pod)});
        patches.push(status_patch(&claim.meta, &status));
    }
    patches
}

fn deallocate_patch(claim: &Meta) -> PreBindPatch {
    status_patch(claim, &json!({"allocation": null, "reservedFor": null, "devices": null}))
}

/// Adds the finalizer that keeps an allocated claim until it is deallocated.
fn add_finalizer_patch(claim: &Meta) -> PreBindPatch {
    let mut finalizers: Vec<&str> = claim.finalizers.iter().map(String::as_str).collect();
    finalizers.push(CLAIM_FINALIZER);
    PreBindPatch::new(claim, json!({"metadata": {"finalizers": finalizers}}))
}

fn status_patch(claim: &Meta, status: &Value) -> PreBindPatch {
    PreBindPatch {
        subresource: Some("status"),
        ..PreBindPatch::new(claim, json!({ "status": status }))
    }
}

fn reserved_for_with(claim: &ResourceClaim, pod: &PendingPod) -> Vec<Value> {
    let mut consumers = claim.reserved.clone();
    consumers.push(json!({"resource": "pods", "name": pod.key.name(), "uid": pod.uid}));
    consumers
}

#[cfg(test)]
mod tests;
