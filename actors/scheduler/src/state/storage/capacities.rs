//! An index of CSIStorageCapacity objects.
//!
//! Drivers of local disks publish one object per node. Each object is therefore indexed by one of the labels that it
//! selects, so a lookup's cost depends on the node's labels and not on the number of nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kactor_cache::json::{extend_fingerprint, fingerprint};
use kactor_cache::{
    Labels, Object, ObjectChange, PersistentVolumeClaim, StorageCapacity, StorageClass,
};
use kactor_protocol::store::Key;

#[derive(Debug, Default)]
pub struct CapacityIndex {
    /// The drivers with `storageCapacity: true`.
    drivers: BTreeSet<Box<str>>,
    by_bucket: BTreeMap<u64, BTreeMap<Key, Arc<StorageCapacity>>>,
    /// `capacity` in bytes, for the objects that also have `maximumVolumeSize`.
    totals: BTreeMap<Key, i64>,
}

impl CapacityIndex {
    pub fn apply(&mut self, change: &ObjectChange) {
        match &change.before {
            // `StorageDriver` is a CSIDriver object.
            Some(Object::StorageDriver(it)) => drop(self.drivers.remove(it.meta.name())),
            Some(Object::StorageCapacity(it)) => {
                let bucket = bucket_of(it);
                let entries = self.by_bucket.entry(bucket).or_default();
                entries.remove(&change.key);
                if entries.is_empty() {
                    self.by_bucket.remove(&bucket);
                }
            }
            _ => {}
        }
        match &change.after {
            Some(Object::StorageDriver(it)) if it.reports_capacity() => {
                self.drivers.insert(it.meta.name().into());
            }
            Some(Object::StorageCapacity(it)) => {
                let entries = self.by_bucket.entry(bucket_of(it)).or_default();
                entries.insert(change.key.clone(), it.clone());
            }
            _ => {}
        }
    }

    /// Whether the driver reports enough capacity for the PVC on a node with these labels. Volumes being provisioned
    /// are not deducted: only the driver knows their cost, and it triggers rescheduling if space runs out.
    pub fn has_capacity(
        &self,
        claim: &PersistentVolumeClaim,
        class: &StorageClass,
        node: &Labels,
    ) -> bool {
        !self.is_tracked(claim, class) || self.sufficient(claim, class, node).next().is_some()
    }

    /// The free bytes of the largest pool that can hold the PVC on a node with these labels. `None` if there is none,
    /// or if the driver reports no capacity.
    pub(crate) fn free_bytes(
        &self,
        claim: &PersistentVolumeClaim,
        class: &StorageClass,
        node: &Labels,
    ) -> Option<i64> {
        if !self.is_tracked(claim, class) {
            return None;
        }
        let pools = self.sufficient(claim, class, node);
        pools.filter_map(|it| self.totals.get(&it.meta.key).copied().or(it.volume_bytes_max)).max()
    }

    pub(super) fn set_total(&mut self, key: &Key, bytes: Option<i64>) {
        match bytes {
            Some(bytes) => self.totals.insert(key.clone(), bytes),
            None => self.totals.remove(key),
        };
    }

    fn is_tracked(&self, claim: &PersistentVolumeClaim, class: &StorageClass) -> bool {
        !claim.requested.is_empty() && self.drivers.contains(class.provisioner.as_str())
    }

    fn sufficient<'a>(
        &'a self,
        claim: &'a PersistentVolumeClaim,
        class: &'a StorageClass,
        node: &'a Labels,
    ) -> impl Iterator<Item = &'a Arc<StorageCapacity>> {
        let class = class.meta.name();
        let buckets = node.iter().map(Some).chain([None]).map(move |it| bucket(class, it));
        let candidates = buckets.filter_map(move |it| self.by_bucket.get(&it));
        candidates.flat_map(BTreeMap::values).filter(move |it| {
            it.class == class
                && it.volume_bytes_max.is_some_and(|max_bytes| claim.requested_bytes <= max_bytes)
                && it.topology.matches(node)
        })
    }
}

fn bucket_of(capacity: &StorageCapacity) -> u64 {
    bucket(&capacity.class, capacity.topology.equalities().first_key_value())
}

/// Hash collisions are harmless, because every entry of a bucket is checked.
fn bucket(class: &str, label: Option<(&String, &String)>) -> u64 {
    let class = fingerprint(class.as_bytes());
    label.map_or(class, |(label, value)| {
        extend_fingerprint(extend_fingerprint(class, label.as_bytes()), value.as_bytes())
    })
}
