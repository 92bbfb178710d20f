//! Remembers which of a Service's slices are in sync, so that a reconcile recomputes only the other endpoints.
//!
//! A slice is in sync if a reconcile found it correct, and neither it nor any of its pods has changed since. Every
//! desired endpoint is either in such a slice or belongs to a pod that is pending recomputation (`pending_pods`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kactor_cache::{ClusterCache, EndpointSlice, Pod, Selector, Service, json};
use kactor_protocol::Revision;
use kactor_protocol::store::Key;
use serde_json::Value;

use crate::{owner, pod_tracker};

#[derive(Debug, Default)]
pub(super) struct SyncedSlices {
    service_revision: Revision,
    cache_revision: Revision,
    slices: BTreeMap<Key, Arc<EndpointSlice>>,
    /// By pod UID. A pod is in one slice per address family.
    slices_by_pod: BTreeMap<Box<str>, Vec<Key>>,
    /// The pods that may have an endpoint outside `slices`.
    pending_pods: BTreeSet<Key>,
}

impl SyncedSlices {
    /// Forgets the slices that changes have affected, and returns the pods whose endpoints must be computed.
    /// `existing` is sorted by key. The caller must pass each computed endpoint to `mark_pending_unless_synced`.
    pub fn take_pending_pods<'a>(
        &mut self,
        service: &'a Service,
        selector: &'a Selector,
        cache: &'a ClusterCache,
        existing: &[&Arc<EndpointSlice>],
    ) -> Vec<&'a Arc<Pod>> {
        let (namespace, since) = (service.meta.namespace(), self.cache_revision);
        let is_valid = !self.slices.is_empty()
            && self.service_revision == service.meta.revision
            && cache.node_zones_revision() <= since;
        let changes = pod_tracker::changes_after(cache, namespace, since, self.slices_by_pod.len());
        let Some(changes) = changes.filter(|_| is_valid) else {
            let (service_revision, cache_revision) = (service.meta.revision, cache.revision());
            *self = Self { service_revision, cache_revision, ..Self::default() };
            return cache.pods().selected(namespace, selector);
        };
        self.cache_revision = cache.revision();
        self.forget_changed_slices(existing);
        for change in changes {
            self.pending_pods.insert(change.key.clone());
            let listed_in =
                change.previous_uid.as_ref().and_then(|it| self.slices_by_pod.get(it.as_str()));
            for slice in listed_in.cloned().unwrap_or_default() {
                self.forget(&slice);
            }
        }
        let pending = std::mem::take(&mut self.pending_pods);
        let pods = pending.iter().filter_map(|it| cache.pods().get(it));
        pods.filter(|it| selector.matches(&it.meta.labels)).collect()
    }

    fn forget_changed_slices(&mut self, existing: &[&Arc<EndpointSlice>]) {
        let is_unchanged = |slice: &EndpointSlice| {
            let found = existing.binary_search_by(|it| it.meta.key.cmp(&slice.meta.key));
            found.is_ok_and(|it| existing[it].meta.revision == slice.meta.revision)
        };
        let changed = self.slices.values().filter(|it| !is_unchanged(it));
        for key in changed.map(|it| it.meta.key.clone()).collect::<Vec<_>>() {
            self.forget(&key);
        }
        // If another slice lists a pod too, the reconcile must see both slices to decide which keeps the pod.
        let mut duplicates = BTreeSet::new();
        for slice in existing.iter().filter(|it| !self.contains(it)) {
            let uids = slice.endpoints.iter().map(pod_uid);
            duplicates
                .extend(uids.filter_map(|it| self.slice_of(it, &slice.address_type)).cloned());
        }
        duplicates.iter().for_each(|it| self.forget(it));
    }

    fn forget(&mut self, key: &Key) {
        let Some(slice) = self.slices.remove(key) else { return };
        for endpoint in &slice.endpoints {
            self.pending_pods.insert(pod_key(key, endpoint));
            let Some(slices) = self.slices_by_pod.get_mut(pod_uid(endpoint)) else { continue };
            slices.retain(|it| it != key);
            if slices.is_empty() {
                self.slices_by_pod.remove(pod_uid(endpoint));
            }
        }
    }

    /// Records that a slice is correct. An empty slice is not recorded, because whether it is kept depends on the other
    /// slices.
    pub fn insert(&mut self, slice: &Arc<EndpointSlice>) {
        if slice.endpoints.is_empty() {
            return;
        }
        for endpoint in &slice.endpoints {
            let slices = self.slices_by_pod.entry(pod_uid(endpoint).into()).or_default();
            slices.push(slice.meta.key.clone());
        }
        self.slices.insert(slice.meta.key.clone(), slice.clone());
    }

    /// Makes the next reconcile compute this endpoint again, because the plan that writes it may fail.
    pub fn mark_pending_unless_synced(
        &mut self,
        service: &Service,
        address_type: &str,
        endpoint: &Value,
    ) {
        if self.slice_of(pod_uid(endpoint), address_type).is_none() {
            self.pending_pods.insert(pod_key(&service.meta.key, endpoint));
        }
    }

    pub fn contains(&self, slice: &EndpointSlice) -> bool {
        self.slices.contains_key(&slice.meta.key)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<EndpointSlice>> {
        self.slices.values()
    }

    /// The synced slice that has the pod's address of this type.
    pub fn slice_of(&self, pod_uid: &str, address_type: &str) -> Option<&Key> {
        let slices = self.slices_by_pod.get(pod_uid)?;
        slices.iter().find(|it| self.slices[*it].address_type == address_type)
    }
}

pub(super) fn pod_uid(endpoint: &Value) -> &str {
    json::text(endpoint, "/targetRef/uid")
}

/// Returns the key of the endpoint's pod. The endpoint must equal an endpoint that this controller computed, which
/// guarantees that its `targetRef` has a valid pod name.
fn pod_key(sibling: &Key, endpoint: &Value) -> Key {
    owner::key_in_namespace(sibling, "", "pods", json::text(endpoint, "/targetRef/name"))
}
