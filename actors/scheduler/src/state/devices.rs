//! The scheduler's cache of DRA objects: available devices and their allocations.

pub(crate) mod allocator;
pub(crate) mod matching;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kactor_cache::devices::{DeviceAvailability, DeviceId, POD_CLAIM_NAME};
use kactor_cache::{
    DeviceClass, Labels, Object, ObjectChange, ResourceClaim, ResourceSlice, Table, Uid,
};
use kactor_protocol::store::Key;
use serde_json::Value;

#[derive(Debug, Default)]
pub struct DeviceCache {
    claims: Table<ResourceClaim>,
    classes: BTreeMap<Box<str>, Arc<DeviceClass>>,
    slices: BTreeMap<Box<str>, Arc<ResourceSlice>>,
    /// Allocations that the scheduler chose but that the claim's status does not show yet.
    assumed: BTreeMap<Key, Vec<DeviceId>>,
}

type DeviceEntry<'a> = (&'a ResourceSlice, &'a DeviceAvailability, &'a Value);

/// All allocatable devices, indexed by the nodes on which they are available.
#[derive(Debug, Default)]
pub struct DeviceInventory<'a> {
    node_local: BTreeMap<&'a str, Vec<DeviceEntry<'a>>>,
    shared: Vec<DeviceEntry<'a>>,
}

impl<'a> DeviceInventory<'a> {
    pub fn available_on(&self, node: &str, labels: &Labels) -> Vec<SliceDevice<'a>> {
        let local = self.node_local.get(node).into_iter().flatten();
        let shared = self.shared.iter().filter(|it| it.1.includes_node(node, labels));
        let to_slice_device = |&(slice, availability, device): &DeviceEntry<'a>| {
            let id = DeviceId {
                driver: slice.driver.clone(),
                pool: slice.pool.clone(),
                name: device["name"].as_str().unwrap_or_default().to_owned(),
            };
            SliceDevice { id, slice, reach: availability, device }
        };
        local.chain(shared).map(to_slice_device).collect()
    }
}

/// A device in a ResourceSlice.
#[derive(Debug, Clone)]
pub struct SliceDevice<'a> {
    pub id: DeviceId,
    pub slice: &'a ResourceSlice,
    #[doc(hidden)] // Read it with `availability`.
    pub reach: &'a DeviceAvailability,
    pub device: &'a Value,
}

impl SliceDevice<'_> {
    /// The nodes on which the device is available.
    pub fn availability(&self) -> &DeviceAvailability {
        self.reach
    }
}

impl DeviceCache {
    pub fn is_relevant(change: &ObjectChange) -> bool {
        matches!(
            change.object(),
            Some(Object::ResourceClaim(_) | Object::DeviceClass(_) | Object::ResourceSlice(_))
        )
    }

    pub fn apply(&mut self, change: &ObjectChange) {
        let name: Box<str> = change.key.name().into();
        match (&change.before, &change.after) {
            (_, Some(Object::ResourceClaim(it))) => {
                if it.is_allocated() {
                    self.assumed.remove(&change.key);
                }
                self.claims.insert(it.clone());
            }
            (_, Some(Object::DeviceClass(it))) => drop(self.classes.insert(name, it.clone())),
            (_, Some(Object::ResourceSlice(it))) => drop(self.slices.insert(name, it.clone())),
            (Some(Object::ResourceClaim(_)), None) => {
                self.claims.remove(&change.key);
                self.assumed.remove(&change.key);
            }
            (Some(Object::DeviceClass(_)), None) => drop(self.classes.remove(&name)),
            (Some(Object::ResourceSlice(_)), None) => drop(self.slices.remove(&name)),
            _ => {}
        }
    }

    pub fn claim(&self, key: &Key) -> Option<&Arc<ResourceClaim>> {
        self.claims.get(key)
    }

    /// The claim generated for the pod's `spec.resourceClaims` entry whose `name` is `alias`.
    pub fn generated_claim(
        &self,
        pod: &Uid,
        namespace: &str,
        alias: &str,
    ) -> Option<&Arc<ResourceClaim>> {
        self.claims.owned_by(namespace, pod).find(|it| {
            it.meta.is_controlled_by(pod) && it.meta.annotation(POD_CLAIM_NAME) == Some(alias)
        })
    }

    pub fn class(&self, name: &str) -> Option<&DeviceClass> {
        self.classes.get(name).map(|it| &**it)
    }

    /// All devices that are allocated or assumed to be allocated.
    pub fn allocated_devices(&self) -> BTreeSet<DeviceId> {
        let allocated = self.claims.iter().flat_map(|it| it.devices());
        allocated.chain(self.assumed.values().flatten().cloned()).collect()
    }

    /// Whether an allocation for the claim is in flight.
    pub fn is_assumed(&self, claim: &Key) -> bool {
        self.assumed.contains_key(claim)
    }

    /// Treats the devices as allocated until the claim's status shows the allocation, or until `forget`.
    pub fn assume(&mut self, claim: Key, devices: Vec<DeviceId>) {
        self.assumed.insert(claim, devices);
    }

    pub fn forget(&mut self, claim: &Key) {
        self.assumed.remove(claim);
    }

    /// All attribute and capacity domains. In CEL expressions, each domain has a map, even if it is empty.
    pub fn domains(&self) -> BTreeSet<&str> {
        let mut domains = BTreeSet::new();
        for slice in self.slices.values() {
            domains.insert(slice.driver.as_str());
            for (_, device) in &slice.devices {
                for field in ["attributes", "capacity"] {
                    let names = device[field].as_object().into_iter().flatten();
                    domains.extend(names.filter_map(|it| Some(it.0.split_once('/')?.0)));
                }
            }
        }
        domains
    }

    /// Returns the devices of all complete pools.
    pub fn inventory(&self) -> DeviceInventory<'_> {
        let mut newest_generations: BTreeMap<(&str, &str), (i64, i64)> = BTreeMap::new();
        for it in self.slices.values() {
            let (generation, n) = newest_generations
                .entry((it.driver.as_str(), it.pool.as_str()))
                .or_insert((i64::MIN, 0));
            if it.generation > *generation {
                (*generation, *n) = (it.generation, 0);
            }
            *n += i64::from(it.generation == *generation);
        }
        let mut inventory = DeviceInventory::default();
        for slice in self.slices.values() {
            if newest_generations[&(slice.driver.as_str(), slice.pool.as_str())]
                != (slice.generation, slice.n_slices)
            {
                continue;
            }
            for (availability, device) in &slice.devices {
                let list = match availability {
                    DeviceAvailability::Node(name) => {
                        inventory.node_local.entry(name.as_str()).or_default()
                    }
                    _ => &mut inventory.shared,
                };
                list.push((&**slice, availability, device));
            }
        }
        inventory
    }
}
