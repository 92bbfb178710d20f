//! The scheduler's cache of DRA objects: available devices and their allocations.

mod allocation_result;
pub(crate) mod allocator;
pub(crate) mod assumed;
mod capacity;
pub(crate) mod matching;
mod pools;
mod search;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kactor_cache::devices::{DeviceAvailability, DeviceId, POD_CLAIM_NAME};
use kactor_cache::{
    DeviceClass, DeviceTaintRule, Labels, Object, ObjectChange, ResourceClaim, ResourceSlice,
    Table, Uid, json,
};
use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;
use kactor_quantity::Quantity;
use serde_json::Value;

use self::assumed::AssumedAllocations;
use self::capacity::DeviceUsage;
use self::pools::{Counters, PoolProblem};

/// Every DeviceClass provides the extended resource of this prefix and its name.
const CLASS_RESOURCE_PREFIX: &str = "deviceclass.resource.kubernetes.io/";

#[derive(Debug, Default)]
pub struct DeviceCache {
    claims: Table<ResourceClaim>,
    classes: BTreeMap<Box<str>, Arc<DeviceClass>>,
    slices: BTreeMap<Box<str>, Arc<ResourceSlice>>,
    taint_rules: BTreeMap<Box<str>, Arc<DeviceTaintRule>>,
    /// For pending pods, the claim that `status.extendedResourceClaimStatus` names.
    recorded_claims: BTreeMap<Key, String>,
    pub(crate) assumed: AssumedAllocations,
    /// The wall time of the current step, because plugins have no clock. `None` if the caller has none either.
    pub(crate) now: Option<Timestamp>,
}

type DeviceEntry<'a> = (&'a ResourceSlice, &'a DeviceAvailability, &'a Value);

/// All allocatable devices, indexed by the nodes on which they are available.
#[derive(Debug, Default)]
pub struct DeviceInventory<'a> {
    node_local: BTreeMap<&'a str, Vec<DeviceEntry<'a>>>,
    shared: Vec<DeviceEntry<'a>>,
    counters: Counters<'a>,
    /// The slices of the pools from which nothing can be allocated.
    unusable: Vec<(&'a ResourceSlice, PoolProblem)>,
}

fn to_slice_device<'a>(&(slice, availability, device): &DeviceEntry<'a>) -> SliceDevice<'a> {
    let id = DeviceId {
        driver: slice.driver.clone(),
        pool: slice.pool.clone(),
        name: json::text(device, "/name").to_owned(),
    };
    SliceDevice { id, slice, reach: availability, device }
}

impl<'a> DeviceInventory<'a> {
    pub fn available_on(&self, node: &str, labels: &Labels) -> Vec<SliceDevice<'a>> {
        let local = self.node_local.get(node).into_iter().flatten();
        let shared = self.shared.iter().filter(|it| it.1.includes_node(node, labels));
        local.chain(shared).map(to_slice_device).collect()
    }

    /// The slices of unusable pools that have devices for the node.
    fn unusable_on(&self, node: &str, labels: &Labels) -> Vec<(&'a ResourceSlice, PoolProblem)> {
        let is_on_node =
            |slice: &ResourceSlice| slice.devices.iter().any(|it| it.0.includes_node(node, labels));
        self.unusable.iter().copied().filter(|it| is_on_node(it.0)).collect()
    }

    /// What the allocated devices of all nodes leave of each counter.
    fn free_counters(&self, usage: &DeviceUsage) -> Counters<'a> {
        let mut free = self.counters.clone();
        if free.is_empty() {
            return free;
        }
        let devices = self.node_local.values().flatten().chain(&self.shared).map(to_slice_device);
        for device in devices.filter(|it| usage.contains(&it.id)) {
            for (id, amount) in pools::consumed_by(device.slice, device.device) {
                let left = free.entry(id).or_insert(Quantity::ZERO);
                *left = left.minus(amount);
            }
        }
        free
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
            Some(
                Object::ResourceClaim(_)
                    | Object::DeviceClass(_)
                    | Object::ResourceSlice(_)
                    | Object::DeviceTaintRule(_)
            )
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
            (_, Some(Object::DeviceTaintRule(it))) => {
                drop(self.taint_rules.insert(name, it.clone()))
            }
            (Some(Object::DeviceTaintRule(_)), None) => drop(self.taint_rules.remove(&name)),
            (Some(Object::ResourceClaim(_)), None) => {
                self.claims.remove(&change.key);
                self.assumed.remove(&change.key);
            }
            (Some(Object::DeviceClass(_)), None) => drop(self.classes.remove(&name)),
            (Some(Object::ResourceSlice(_)), None) => drop(self.slices.remove(&name)),
            _ => {}
        }
    }

    /// Tracks the `status.extendedResourceClaimStatus` of pending pods.
    pub(crate) fn apply_pod_change(&mut self, change: &ObjectChange) {
        let pod = change.after.as_ref().and_then(Object::as_pod).filter(|it| it.node.is_none());
        if let Some(status) = pod.and_then(|it| it.extended_resource_claim_status.as_deref()) {
            let name = json::text(status, "/resourceClaimName").to_owned();
            self.recorded_claims.insert(change.key.clone(), name);
        } else {
            self.recorded_claims.remove(&change.key);
        }
    }

    /// The name of the claim for extended resources in a pending pod's status.
    pub(crate) fn recorded_claim(&self, pod: &Key) -> Option<&str> {
        self.recorded_claims.get(pod).map(String::as_str)
    }

    /// The claims whose `status.reservedFor` lists the pod.
    pub(crate) fn claims_reserved_for(&self, namespace: &str, pod: &str) -> Vec<&ResourceClaim> {
        self.claims.referring_to(namespace, pod).map(|it| &**it).collect()
    }

    /// The class that provides an extended resource. Of several, it is the newest, and then the first by name.
    pub(crate) fn class_for_resource(&self, resource: &str) -> Option<&DeviceClass> {
        if let Some(name) = resource.strip_prefix(CLASS_RESOURCE_PREFIX) {
            return self.class(name);
        }
        let classes = self.classes.values().map(|it| &**it);
        classes
            .filter(|it| json::opt_text(&it.spec, "/extendedResourceName") == Some(resource))
            .min_by_key(|it| Reverse(it.meta.created))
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

    /// All devices that are allocated or assumed to be allocated, in whole or in part.
    pub fn allocated_devices(&self) -> BTreeSet<DeviceId> {
        let usage = self.usage();
        usage.exclusive.into_iter().chain(usage.shared.into_keys()).collect()
    }

    fn usage(&self) -> DeviceUsage {
        let mut usage = DeviceUsage::default();
        let allocated = self.claims.iter().flat_map(|it| it.allocation_results());
        allocated.chain(self.assumed.results()).for_each(|it| usage.add(it));
        usage
    }

    /// Whether an allocation for the claim is in flight.
    pub fn is_assumed(&self, claim: &Key) -> bool {
        self.assumed.contains(claim)
    }

    /// Treats the devices as allocated until the claim's status shows the allocation, or until `forget`.
    pub fn assume(&mut self, claim: Key, devices: Vec<DeviceId>) {
        self.assumed.insert(claim, &Value::Null, &devices);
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

    /// Returns the devices of all complete and valid pools.
    pub fn inventory(&self) -> DeviceInventory<'_> {
        let mut inventory = DeviceInventory::default();
        for pool in pools::newest_generations(self.slices.values().map(|it| &**it)) {
            match pools::validate(&pool) {
                Ok(counters) => inventory.counters.extend(counters),
                Err(problem) => {
                    inventory.unusable.extend(pool.iter().map(|it| (*it, problem)));
                    continue;
                }
            }
            for slice in pool {
                for (availability, device) in &slice.devices {
                    let list = match availability {
                        DeviceAvailability::Node(name) => {
                            inventory.node_local.entry(name.as_str()).or_default()
                        }
                        _ => &mut inventory.shared,
                    };
                    list.push((slice, availability, device));
                }
            }
        }
        inventory
    }
}
