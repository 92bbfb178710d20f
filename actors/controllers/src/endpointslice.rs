//! EndpointSlice controller: publishes the pods of each Service with a selector, in slices of at most 100 endpoints.
//!
//! Follows Kubernetes' pkg/controller/endpointslice. Existing endpoints stay in their slice, so that a pod change
//! touches one slice. New endpoints fill existing slices first, then new ones. There are separate slices per address
//! family and per set of resolved ports, since a named target port can differ between pods. A reconcile skips synced
//! slices: those that an earlier reconcile found correct and whose contents and pods have not changed since
//! (`synced.rs`).

mod desired;
mod suspected;
mod synced;
mod target_ports;
mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kactor_cache::watches::{self, Watches};
use kactor_cache::{ClusterCache, EndpointSlice, Object, ObjectChange, Service};
use kactor_model::well_known::{
    ENDPOINT_SLICE_MANAGED_BY_LABEL, HEADLESS_LABEL, SERVICE_NAME_LABEL,
};
use kactor_protocol::store::Key;
use serde_json::{Value, json};

use self::synced::{SyncedSlices, pod_uid};
use crate::controller::{Controller, ReconcileContext};
use crate::merge_patch::replace_map_patch;
use crate::owner;
use crate::plan::{EventSeverity, Plan};
use crate::write_throttle::WriteThrottle;

pub(crate) use desired::{is_endpoint_candidate, services_affected_by};
pub(crate) use suspected::withheld_pods;
pub(crate) use target_ports::{NamedPorts, NamedTargets, port_groups_max};

/// Kubernetes' maxEndpointsPerSlice.
const ENDPOINTS_PER_SLICE_MAX: usize = 100;
const MANAGER: &str = "endpointslice-controller.k8s.io";
/// The minimum time between writes for a large Service is one millisecond per endpoint, up to this limit. Every node
/// receives each write, and the more slices a Service has, the more of them a rollout changes at once.
const WRITE_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// Deleting or replacing a Service's pods changes all its slices over and over, so the pause also grows with the number
/// of slices written. This interval matches kube-controller-manager's default of 20 requests per second.
const INTERVAL_PER_SLICE: Duration = Duration::from_millis(50);
/// Limits that pause to two seconds.
const COUNTED_SLICES_MAX: usize = 40;

pub struct EndpointSliceController;

/// What the controller remembers about a large Service.
#[derive(Debug, Default)]
pub struct EndpointSliceState {
    synced: SyncedSlices,
    /// The result of `withheld_pods` for which `synced` is valid.
    withheld: BTreeSet<Key>,
    throttle: WriteThrottle,
}

impl Controller for EndpointSliceController {
    const NAME: &'static str = "endpointslice-controller";
    const REPORTER: &'static str = "endpoint-slice-controller";
    const WATCHES: Watches = Watches::Only(&[
        watches::SERVICES,
        watches::PODS,
        watches::ENDPOINT_SLICES,
        watches::NODES,
    ]);
    type KeyState = EndpointSliceState;

    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        let mut keys = services_affected_by(change, cache);
        for state in change.states() {
            match state {
                Object::Service(service) => keys.push(service.meta.key.clone()),
                Object::EndpointSlice(slice) if is_managed(slice) => keys.extend(
                    slice
                        .service()
                        .map(|it| owner::key_in_namespace(&slice.meta.key, "", "services", it)),
                ),
                _ => {}
            }
        }
        if zones::has_node_weight_changed(change) {
            let topology_aware = cache.services().iter().filter(|it| zones::is_enabled(it));
            keys.extend(topology_aware.map(|it| it.meta.key.clone()));
        }
        keys.sort();
        keys.dedup();
        keys
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, state: &mut EndpointSliceState) -> Plan {
        let mut plan = Plan::new();
        // The garbage collector deletes the slices of a deleted Service.
        let service = ctx.cache.services().get(ctx.key).filter(|it| it.kind != "ExternalName");
        let Some((service, selector)) = service.and_then(|it| Some((it, it.selector.as_ref()?)))
        else {
            *state = EndpointSliceState::default();
            return plan;
        };
        if let Some(postponed) = state.throttle.postponed_plan(ctx) {
            return postponed;
        }
        // Those of an earlier Service with this name are replaced, or they would outlive this one.
        let (mut existing, leftovers): (Vec<_>, Vec<_>) = managed_slices(service, ctx.cache)
            .into_iter()
            .partition(|it| it.meta.owners.iter().any(|it| it.uid == service.meta.uid));
        let n_endpoints: usize = existing.iter().map(|it| it.endpoints.len()).sum();
        // A topology-aware hint depends on all other endpoints, and with one slice there is no work to save.
        let should_cache_slices = existing.len() > 1 && !zones::is_enabled(service);
        let withheld = withheld_pods(service, selector, ctx.cache);
        if withheld != state.withheld {
            (state.synced, state.withheld) = (SyncedSlices::default(), withheld);
        }
        let mut synced = std::mem::take(&mut state.synced);
        let pods = synced.take_pending_pods(service, selector, ctx.cache, &existing);
        let desired::DesiredGroups { mut groups, has_too_many_ports } =
            desired::groups(service, &pods, &synced, &state.withheld, ctx.cache);
        if has_too_many_ports {
            let message = format!(
                "Some pods are left out of the EndpointSlices: with {} ports, a Service's pods can resolve its named \
                 target ports in at most {} different ways",
                service.ports.len(),
                port_groups_max(service)
            );
            plan.record_event(ctx.key, EventSeverity::Warning, "TooManyEndpointPorts", message);
        }
        if zones::is_enabled(service)
            && let Err(reason) =
                zones::assign_hints(ctx.cache, groups.iter_mut().flat_map(|it| it.1.values_mut()))
        {
            let message = format!("Traffic is spread over all zones: {reason}");
            plan.record_event(
                ctx.key,
                EventSeverity::Warning,
                "TopologyAwareHintsDisabled",
                message,
            );
        }
        for (group, endpoints) in groups {
            let (matching, others) = existing.into_iter().partition(|it: &&Arc<EndpointSlice>| {
                it.address_type == group.address_type && it.ports == group.ports
            });
            existing = others;
            let group = SliceGroup { service, key: group, endpoints };
            sync_slices(&mut plan, ctx, &group, matching, &mut synced);
            for endpoint in group.endpoints.values() {
                synced.mark_pending_unless_synced(service, &group.key.address_type, endpoint);
            }
        }
        // While the Service is deleted, they may be its own that are being orphaned.
        existing.extend(leftovers.into_iter().filter(|_| !service.meta.is_terminating()));
        for slice in existing {
            plan.delete(&slice.meta);
        }
        // Pods that were left out are not pending, so the next reconcile must visit all pods.
        if should_cache_slices && !has_too_many_ports {
            state.synced = synced;
        }
        let by_size = Duration::from_millis(n_endpoints as u64).min(WRITE_INTERVAL_MAX);
        let by_writes = INTERVAL_PER_SLICE * plan.requests.len().min(COUNTED_SLICES_MAX) as u32;
        state.throttle.record(&plan, n_endpoints, ctx.now, by_size.max(by_writes));
        plan
    }
}

fn is_managed(slice: &EndpointSlice) -> bool {
    slice.meta.labels.get(ENDPOINT_SLICE_MANAGED_BY_LABEL).is_some_and(|it| it == MANAGER)
}

/// Sorted by key.
fn managed_slices<'a>(
    service: &'a Service,
    cache: &'a ClusterCache,
) -> Vec<&'a Arc<EndpointSlice>> {
    cache
        .endpoint_slices()
        .referring_to(service.meta.namespace(), service.meta.name())
        .filter(|it| is_managed(it) && !it.meta.is_terminating())
        .collect()
}

struct SliceGroup<'a> {
    service: &'a Service,
    key: desired::SliceKey,
    /// The endpoints that are not in a synced slice, by pod UID.
    endpoints: BTreeMap<String, Value>,
}

fn sync_slices(
    plan: &mut Plan,
    ctx: &ReconcileContext<'_>,
    group: &SliceGroup<'_>,
    slices: Vec<&Arc<EndpointSlice>>,
    synced: &mut SyncedSlices,
) {
    let labels = slice_labels(group.service);
    let has_endpoints = !group.endpoints.is_empty() || slices.iter().any(|it| synced.contains(it));
    let mut unplaced: BTreeMap<&str, &Value> =
        group.endpoints.iter().map(|(uid, it)| (uid.as_str(), it)).collect();
    // Existing endpoints stay in their slice. They are copied only into the requests that need them.
    let mut retained_slices: Vec<(&Arc<EndpointSlice>, Vec<&Value>)> = Vec::new();
    for slice in slices {
        let retained = if synced.contains(slice) {
            slice.endpoints.iter().collect()
        } else {
            let desired = slice.endpoints.iter().filter_map(|it| unplaced.remove(pod_uid(it)));
            desired.take(ENDPOINTS_PER_SLICE_MAX).collect()
        };
        retained_slices.push((slice, retained));
    }
    let mut unplaced: Vec<&Value> = unplaced.into_values().collect();
    retained_slices
        .sort_by(|a, b| b.1.len().cmp(&a.1.len()).then_with(|| a.0.meta.key.cmp(&b.0.meta.key)));
    for (_, endpoints) in &mut retained_slices {
        let n_free = ENDPOINTS_PER_SLICE_MAX.saturating_sub(endpoints.len()).min(unplaced.len());
        endpoints.extend(unplaced.drain(..n_free));
    }
    let mut n_slices = 0;
    for (slice, endpoints) in retained_slices {
        if endpoints.is_empty() && (n_slices > 0 || has_endpoints) {
            plan.delete(&slice.meta);
            continue;
        }
        n_slices += 1;
        if synced.contains(slice) && endpoints.len() == slice.endpoints.len() {
            continue;
        }
        if slice.endpoints.iter().eq(endpoints.iter().copied()) && slice.meta.labels == labels {
            synced.insert(slice);
        } else if plan.is_full() {
            plan.requeue_at(ctx.now);
        } else {
            let labels = replace_map_patch(&slice.meta.labels, &labels);
            let patch = json!({"metadata": {"labels": labels}, "endpoints": endpoints});
            warn_on_failure(plan.patch_if_unchanged(&slice.meta, patch), group.service);
        }
    }
    if group.service.meta.is_terminating() {
        return; // A new slice would block a foreground deletion, or be left without an owner.
    }
    let mut names = Vec::new();
    while (!unplaced.is_empty() || n_slices == 0) && !plan.is_full() {
        let slice_len = unplaced.len().min(ENDPOINTS_PER_SLICE_MAX);
        let endpoints: Vec<&Value> = unplaced.drain(..slice_len).collect();
        create_slice(plan, ctx, group, &mut names, endpoints);
        n_slices += 1;
    }
}

fn create_slice(
    plan: &mut Plan,
    ctx: &ReconcileContext<'_>,
    group: &SliceGroup<'_>,
    names: &mut Vec<String>,
    endpoints: Vec<&Value>,
) {
    let meta = &group.service.meta;
    let base = format!("{}-", meta.name());
    let key_of =
        |name: &str| owner::key_in_namespace(&meta.key, "discovery.k8s.io", "endpointslices", name);
    let seed = format!(
        "{}/{}/{}/{}/{}",
        meta.uid,
        ctx.cache.revision(),
        group.key.address_type,
        group.key.ports,
        names.len()
    );
    let name = owner::generated_name(&base, &seed, |it| {
        names.iter().any(|used| used == it)
            || ctx.cache.endpoint_slices().get(&key_of(it)).is_some()
    });
    let body = json!({
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {
            "name": name,
            "generateName": base,
            "namespace": meta.namespace(),
            "labels": slice_labels(group.service),
            "ownerReferences": [owner::controller_ref("v1", "Service", meta)],
        },
        "addressType": group.key.address_type,
        "endpoints": endpoints,
        "ports": group.key.ports,
    });
    warn_on_failure(plan.create(key_of(&name), body), group.service);
    names.push(name);
}

fn warn_on_failure(request: &mut crate::plan::PlannedRequest, service: &Service) {
    let message = format!("Error syncing endpoint slices for service {}", service.meta.name());
    request.on_failure(crate::plan::ObjectEvent::new(
        &service.meta.key,
        EventSeverity::Warning,
        "FailedToUpdateEndpointSlices",
        message,
    ));
}

/// The Service's labels, plus those that identify its slices.
fn slice_labels(service: &Service) -> kactor_cache::Labels {
    let mut labels = service.meta.labels.clone();
    labels.remove(HEADLESS_LABEL);
    if service.is_headless() {
        labels.insert(HEADLESS_LABEL.to_owned(), String::new());
    }
    labels.insert(SERVICE_NAME_LABEL.to_owned(), service.meta.name().to_owned());
    labels.insert(ENDPOINT_SLICE_MANAGED_BY_LABEL.to_owned(), MANAGER.to_owned());
    labels
}

#[cfg(test)]
mod tests;
