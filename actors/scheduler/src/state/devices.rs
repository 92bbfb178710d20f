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
use kactor_cache::extended_requests::{ExtendedRequest, PodExtendedResources};
use kactor_cache::{
    ClusterCache, DeviceClass, DeviceTaintRule, Labels, Object, ObjectChange, ResourceClaim,
    ResourceSlice, Table, Uid, json, watches,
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
    /// The `spec.sharedCounters` of the slices that have any.
    shared_counters: BTreeMap<Key, Arc<[Value]>>,
    taint_rules: BTreeMap<Key, Arc<DeviceTaintRule>>,
    /// For the pending pods that have extended resources.
    extended_resources: BTreeMap<Key, Arc<PodExtendedResources>>,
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

fn set_entry<V>(map: &mut BTreeMap<Key, V>, key: &Key, value: Option<V>) {
    match value {
        Some(value) => map.insert(key.clone(), value),
        None => map.remove(key),
    };
}

impl DeviceCache {
    pub fn is_relevant(change: &ObjectChange) -> bool {
        matches!(
            change.object(),
            Some(Object::ResourceClaim(_) | Object::DeviceClass(_) | Object::ResourceSlice(_))
        ) || (change.key.group(), change.key.resource()) == watches::DEVICE_TAINT_RULES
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

    /// Copies what the change does not carry from the cache, which may be newer. Call it after `apply`.
    pub(crate) fn copy_side_tables(&mut self, change: &ObjectChange, cache: &ClusterCache) {
        let key = &change.key;
        match (key.group(), key.resource()) {
            watches::PODS => {
                let pod = change.after.as_ref().and_then(Object::as_pod);
                let pending = pod.filter(|it| it.node.is_none());
                let resources = pending.and_then(|_| cache.extended_resources(key));
                set_entry(&mut self.extended_resources, key, resources.cloned());
            }
            watches::RESOURCE_SLICES => {
                // A slice and its counters must come from the same revision.
                match cache.resource_slices().get(key) {
                    Some(slice) => self.slices.insert(key.name().into(), slice.clone()),
                    None => self.slices.remove(key.name()),
                };
                set_entry(&mut self.shared_counters, key, cache.shared_counters(key).cloned());
            }
            watches::DEVICE_TAINT_RULES => {
                set_entry(&mut self.taint_rules, key, cache.device_taint_rules().get(key).cloned());
            }
            _ => {}
        }
    }

    /// What each container of a pending pod requests of extended resources.
    pub(crate) fn extended_requests(&self, pod: &Key) -> &[ExtendedRequest] {
        self.extended_resources.get(pod).map(|it| it.requests.as_slice()).unwrap_or_default()
    }

    /// The name of the claim for extended resources in a pending pod's status.
    pub(crate) fn recorded_claim(&self, pod: &Key) -> Option<&str> {
        self.extended_resources.get(pod)?.claim.as_deref()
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

    /// All attribute and capacity domains. The allocator does not need them; this function remains for released
    /// plugins.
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
            match pools::validate(&pool, &self.shared_counters) {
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
