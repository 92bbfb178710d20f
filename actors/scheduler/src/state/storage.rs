//! The scheduler's cache of PVCs, PVs, StorageClasses and CSI objects.
//!
//! `StorageDriver` is a CSIDriver object, and `StorageCapacity` is a CSIStorageCapacity object.

mod capacities;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kactor_cache::{
    ClusterCache, CsiNode, Object, ObjectChange, PersistentVolume, PersistentVolumeClaim,
    StorageClass, VolumeAttachment, watches,
};
use kactor_protocol::Revision;
use kactor_protocol::store::Key;

pub use self::capacities::CapacityIndex;
use crate::state::devices::DeviceCache;

#[derive(Debug, Default)]
pub struct StorageCache {
    claims: BTreeMap<Key, Arc<PersistentVolumeClaim>>,
    volumes: BTreeMap<Box<str>, Arc<PersistentVolume>>,
    classes: BTreeMap<Box<str>, Arc<StorageClass>>,
    /// CSINodes by name, for their volume limits.
    csi_nodes: BTreeMap<Box<str>, Arc<CsiNode>>,
    /// The drivers with `preventPodSchedulingIfMissing`.
    required_drivers: BTreeSet<Box<str>>,
    /// The drivers of each CSINode, by node name.
    installed_drivers: BTreeMap<Box<str>, Arc<[String]>>,
    /// VolumeAttachments by node name.
    attachments: BTreeMap<Box<str>, BTreeMap<Key, Arc<VolumeAttachment>>>,
    /// PVs chosen for a PVC whose `claimRef` is not in the cache yet: PV name → PVC.
    assumed: BTreeMap<Box<str>, Key>,
    pub capacities: CapacityIndex,
    /// The cache of DRA objects.
    pub devices: DeviceCache,
    revision: Revision,
}

impl StorageCache {
    /// Whether the change is to a storage or DRA object.
    pub fn is_relevant(change: &ObjectChange) -> bool {
        matches!(
            change.object(),
            Some(
                Object::PersistentVolumeClaim(_)
                    | Object::PersistentVolume(_)
                    | Object::StorageClass(_)
                    | Object::CsiNode(_)
                    | Object::VolumeAttachment(_)
                    | Object::StorageDriver(_)
                    | Object::StorageCapacity(_)
            )
        ) || DeviceCache::is_relevant(change)
    }

    /// Whether the change may make a pod schedulable. Drivers update their capacity for every volume, so decreases are
    /// ignored.
    pub fn may_help(change: &ObjectChange) -> bool {
        match (&change.before, &change.after) {
            (Some(Object::StorageCapacity(a)), Some(Object::StorageCapacity(b))) => {
                b.volume_bytes_max > a.volume_bytes_max || a.meta.uid != b.meta.uid
            }
            (Some(Object::StorageCapacity(_)), None) | (None, Some(Object::StorageDriver(_))) => {
                false
            }
            (_, Some(Object::VolumeAttachment(_))) => false,
            (Some(Object::StorageDriver(it)), _) => it.reports_capacity(),
            _ => Self::is_relevant(change),
        }
    }

    /// Applies a change from the cache if it is relevant.
    pub fn apply(&mut self, change: &ObjectChange) {
        // PreBind also patches pods, and waits until this revision includes its patches.
        self.revision = self.revision.max(change.revision);
        if !Self::is_relevant(change) {
            return;
        }
        self.devices.apply(change);
        self.capacities.apply(change);
        if let Some(Object::VolumeAttachment(it)) = &change.before
            && let Some(on_node) = self.attachments.get_mut(it.node.as_str())
        {
            on_node.remove(&change.key);
            if on_node.is_empty() {
                self.attachments.remove(it.node.as_str());
            }
        }
        let name: Box<str> = change.key.name().into();
        match (&change.before, &change.after) {
            (_, Some(Object::PersistentVolumeClaim(it))) => {
                self.claims.insert(change.key.clone(), it.clone());
            }
            (_, Some(Object::PersistentVolume(it))) => {
                if it.claim_ref().is_some() {
                    self.assumed.remove(&name);
                }
                self.volumes.insert(name, it.clone());
            }
            (_, Some(Object::StorageClass(it))) => {
                self.classes.insert(name, it.clone());
            }
            (_, Some(Object::CsiNode(it))) => {
                self.csi_nodes.insert(name, it.clone());
            }
            (_, Some(Object::VolumeAttachment(it))) => {
                let on_node = self.attachments.entry(it.node.as_str().into()).or_default();
                on_node.insert(change.key.clone(), it.clone());
            }
            (Some(Object::PersistentVolumeClaim(_)), None) => {
                self.claims.remove(&change.key);
            }
            (Some(Object::PersistentVolume(_)), None) => {
                self.volumes.remove(&name);
                self.assumed.remove(&name);
            }
            (Some(Object::StorageClass(_)), None) => {
                self.classes.remove(&name);
            }
            (Some(Object::CsiNode(_)), None) => {
                self.csi_nodes.remove(&name);
            }
            _ => {}
        }
    }

    /// Copies the changed object's data that a change does not carry. Call it after `apply`.
    pub(crate) fn copy_side_tables(&mut self, change: &ObjectChange, cache: &ClusterCache) {
        self.devices.copy_side_tables(change, cache);
        let key = &change.key;
        match (key.group(), key.resource()) {
            watches::CSI_DRIVERS => {
                self.required_drivers.remove(key.name());
                if cache.is_driver_required(key) {
                    self.required_drivers.insert(key.name().into());
                }
            }
            watches::CSI_NODES => {
                self.installed_drivers.remove(key.name());
                if let Some(drivers) = cache.installed_drivers(key) {
                    self.installed_drivers.insert(key.name().into(), drivers.clone());
                }
            }
            watches::CSI_STORAGE_CAPACITIES => {
                self.capacities.set_total(key, cache.total_capacity(key));
            }
            _ => {}
        }
    }

    /// Whether this is the key of a CSIDriver with `preventPodSchedulingIfMissing`.
    pub(crate) fn requires_driver_of(&self, key: &Key) -> bool {
        !self.required_drivers.is_empty()
            && (key.group(), key.resource()) == watches::CSI_DRIVERS
            && self.required_drivers.contains(key.name())
    }

    /// Whether the driver must be installed on a node that uses its volumes, and this node lacks it.
    pub(crate) fn is_driver_missing(&self, driver: &str, node: &str) -> bool {
        let installed = self.installed_drivers.get(node);
        self.required_drivers.contains(driver)
            && !installed.is_some_and(|names| names.iter().any(|it| it == driver))
    }

    /// The revision of the last applied change.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    pub fn claim(&self, key: &Key) -> Option<&Arc<PersistentVolumeClaim>> {
        self.claims.get(key)
    }

    pub fn volume(&self, name: &str) -> Option<&Arc<PersistentVolume>> {
        self.volumes.get(name)
    }

    pub fn class(&self, name: &str) -> Option<&Arc<StorageClass>> {
        self.classes.get(name)
    }

    /// The node's volume limit for each driver that has one.
    pub fn limits(&self, node: &str) -> Option<&BTreeMap<String, i64>> {
        self.csi_nodes.get(node).map(|it| &it.volumes_max)
    }

    /// The volumes that are attached to the node, or are being attached or detached.
    pub fn attached(&self, node: &str) -> impl Iterator<Item = &Arc<PersistentVolume>> {
        let on_node = self.attachments.get(node).into_iter().flat_map(BTreeMap::values);
        on_node.filter_map(|it| self.volume(&it.volume))
    }

    /// Candidate PVs for the PVC, regardless of topology: those pre-bound to it, and the unclaimed ones of its class.
    pub fn volumes_for(&self, claim: &PersistentVolumeClaim) -> Vec<&Arc<PersistentVolume>> {
        let is_candidate = |name: &str, volume: &PersistentVolume| {
            let is_free = volume.claim_ref().is_none() && volume.storage_class == claim.class();
            (is_free || volume.is_bound_to(&claim.meta))
                && self.assumed.get(name).is_none_or(|it| *it == claim.meta.key)
        };
        self.volumes.iter().filter(|it| is_candidate(it.0, it.1)).map(|it| it.1).collect()
    }

    /// Reserves the PV for the PVC until its `claimRef` is in the cache, or until `forget`.
    pub fn assume(&mut self, volume: &str, claim: Key) {
        self.assumed.insert(volume.into(), claim);
    }

    pub fn forget(&mut self, volume: &str) {
        self.assumed.remove(volume);
    }
}

#[cfg(test)]
mod tests {
    use kactor_cache::fixture::{self, key_of};

    use super::*;

    #[test]
    fn candidates_exclude_claimed_and_assumed_volumes() {
        let fixture = fixture::parse(
            "pvc/c class=s\npv/free class=s\npv/pre-bound class=s claim=default/c\npv/claimed class=s \
                 claim=default/d\npv/assumed class=s\npv/other class=t",
        );
        let mut storage = StorageCache::default();
        fixture.cache().objects().cloned().for_each(|it| storage.apply(&ObjectChange::added(it)));
        storage.assume("assumed", key_of("pvc/d"));
        let claim = storage.claim(&key_of("pvc/c")).expect("the fixture has the PVC");
        let names: Vec<&str> = storage.volumes_for(claim).iter().map(|it| it.name()).collect();
        assert_eq!(names, ["free", "pre-bound"]);
    }
}
