//! Allocates devices on one node for all of a pod's claims at once, subject to the claims' constraints.
//!
//! Follows Kubernetes' dynamic-resource-allocation/structured. It is a backtracking search with a bounded number of
//! steps.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use kactor_cache::devices::{DeviceAvailability, DeviceId};
use kactor_cache::{Labels, ResourceClaim, json};
use serde_json::{Value, json};

use super::matching::{self, DeviceSelectors};
use super::{DeviceCache, DeviceInventory, SliceDevice};

/// Maximum number of search steps for one pod on one node.
const STEPS_MAX: u32 = 20_000;
/// Total CEL cost limit for one pod across all nodes, because evaluation blocks the scheduler.
const CEL_COST_MAX: u64 = 100_000_000;

/// One way to satisfy a request: `exactly`, or an entry of `firstAvailable`.
#[derive(Debug)]
struct RequestAlternative<'a> {
    /// `gpu`, or `gpu/large` for a `firstAvailable` subrequest.
    name: String,
    class: &'a Value,
    spec: &'a Value,
    selectors: DeviceSelectors,
}

#[derive(Debug)]
struct DeviceRequest<'a> {
    /// The index of the request's claim.
    claim_index: usize,
    alternatives: Vec<RequestAlternative<'a>>,
}

/// Allocates devices for a pod's unallocated claims.
#[derive(Debug, Default)]
pub struct DeviceAllocator<'a> {
    claims: Vec<&'a ResourceClaim>,
    requests: Vec<DeviceRequest<'a>>,
    inventory: DeviceInventory<'a>,
    allocated: BTreeSet<DeviceId>,
    /// The domain prefixes of all device attribute and capacity names.
    domains: BTreeSet<&'a str>,
    cost_left: Cell<u64>,
}

/// A device assigned to a request.
#[derive(Debug, Clone, Copy)]
struct DeviceAssignment<'s> {
    request: &'s DeviceRequest<'s>,
    alternative: &'s RequestAlternative<'s>,
    device: &'s SliceDevice<'s>,
}

/// The allocation for one claim.
#[derive(Debug, Clone, PartialEq)]
pub struct ClaimAllocation {
    /// `status.allocation`
    pub allocation: Value,
    /// The exclusively allocated devices.
    pub devices: Vec<DeviceId>,
}

impl<'a> DeviceAllocator<'a> {
    /// Parses the claims. An error makes the pod unschedulable on every node.
    pub fn for_claims(
        claims: Vec<&'a ResourceClaim>,
        devices: &'a DeviceCache,
    ) -> Result<Self, String> {
        if claims.is_empty() {
            return Ok(Self::default());
        }
        let mut requests = Vec::new();
        for (claim_index, claim) in claims.iter().enumerate() {
            for request in json::list(claim.device_spec(), "/requests") {
                let name = json::text(request, "/name");
                let parse = |spec: &'a Value, name: String| {
                    parse_alternative(spec, name, claim.meta.name(), devices)
                };
                let alternatives = match request.get("exactly").filter(|it| it.is_object()) {
                    Some(exactly) => vec![parse(exactly, name.to_owned())?],
                    None => json::list(request, "/firstAvailable")
                        .iter()
                        .map(|it| parse(it, format!("{name}/{}", json::text(it, "/name"))))
                        .collect::<Result<_, _>>()?,
                };
                requests.push(DeviceRequest { claim_index, alternatives });
            }
        }
        let (inventory, allocated, domains) =
            (devices.inventory(), devices.allocated_devices(), devices.domains());
        Ok(Self {
            claims,
            requests,
            inventory,
            allocated,
            domains,
            cost_left: Cell::new(CEL_COST_MAX),
        })
    }

    /// Returns an allocation for each claim, in order, or `None` if the node has too few devices.
    pub fn allocate(
        &self,
        node: &str,
        labels: &Labels,
    ) -> Result<Option<Vec<ClaimAllocation>>, String> {
        let available = self.inventory.available_on(node, labels);
        let cel_devices: Vec<_> =
            available.iter().map(|it| matching::to_cel(it, &self.domains)).collect();
        let mut matching = BTreeMap::new();
        for (request_index, request) in self.requests.iter().enumerate() {
            for (alternative_index, alternative) in request.alternatives.iter().enumerate() {
                let mut devices = Vec::new();
                for (device, cel_device) in available.iter().zip(&cel_devices) {
                    let is_eligible = matching::is_supported(device.device)
                        && matching::tolerates(alternative.spec, device.device);
                    if is_eligible && alternative.selectors.select(cel_device, &self.cost_left)? {
                        devices.push(device);
                    }
                }
                matching.insert((request_index, alternative_index), devices);
            }
        }
        let search = AllocationSearch { allocator: self, matching };
        let (mut chosen, mut steps_left) = (Vec::new(), STEPS_MAX);
        if !search.satisfy_requests(0, &mut chosen, &mut steps_left) {
            return Ok(None);
        }
        let allocations = (0..self.claims.len()).map(|claim_index| {
            let assignments: Vec<DeviceAssignment<'_>> =
                chosen.iter().filter(|it| it.request.claim_index == claim_index).copied().collect();
            build_allocation(self.claims[claim_index], &assignments, node)
        });
        Ok(Some(allocations.collect()))
    }
}

fn parse_alternative<'a>(
    spec: &'a Value,
    name: String,
    claim: &str,
    devices: &'a DeviceCache,
) -> Result<RequestAlternative<'a>, String> {
    let class = json::text(spec, "/deviceClassName");
    let Some(device_class) = devices.class(class) else {
        return Err(format!("request {name}: device class {class} does not exist"));
    };
    if spec["capacity"]["requests"].is_object() {
        return Err(format!(
            "request {name}: capacity requests (shared devices) are not supported"
        ));
    }
    let mut selectors = DeviceSelectors::default();
    selectors.add(&device_class.spec, &format!("class {class}"))?;
    selectors.add(spec, &format!("claim {claim}"))?;
    Ok(RequestAlternative { name, class: &device_class.spec, spec, selectors })
}

struct AllocationSearch<'s> {
    allocator: &'s DeviceAllocator<'s>,
    /// The matching devices, by request index and alternative index.
    matching: BTreeMap<(usize, usize), Vec<&'s SliceDevice<'s>>>,
}

impl<'s> AllocationSearch<'s> {
    /// Satisfies this request and all following ones.
    fn satisfy_requests(
        &'s self,
        request_index: usize,
        chosen: &mut Vec<DeviceAssignment<'s>>,
        steps_left: &mut u32,
    ) -> bool {
        let Some(request) = self.allocator.requests.get(request_index) else { return true };
        request.alternatives.iter().enumerate().any(|(index, alternative)| {
            if *steps_left == 0 {
                return false;
            }
            *steps_left -= 1;
            let devices = &self.matching[&(request_index, index)];
            let n_chosen_before = chosen.len();
            let is_satisfied = match json::text(alternative.spec, "/allocationMode") {
                "All" => {
                    let are_all_assignable = devices.iter().all(|device| {
                        let choice = DeviceAssignment { request, alternative, device };
                        let is_allowed = self.can_assign(choice, chosen);
                        chosen.push(choice);
                        is_allowed
                    });
                    are_all_assignable
                        && !devices.is_empty()
                        && self.satisfy_requests(request_index + 1, chosen, steps_left)
                }
                _ => {
                    let count = json::int(alternative.spec, "/count").unwrap_or(1);
                    let count = usize::try_from(count).unwrap_or(usize::MAX);
                    self.assign_devices(
                        (request_index, request, alternative),
                        devices,
                        count,
                        chosen,
                        steps_left,
                    )
                }
            };
            if !is_satisfied {
                chosen.truncate(n_chosen_before);
            }
            is_satisfied
        })
    }

    /// Assigns `count` of these devices, then continues with the next request.
    fn assign_devices(
        &'s self,
        (request_index, request, alternative): (
            usize,
            &'s DeviceRequest<'s>,
            &'s RequestAlternative<'s>,
        ),
        devices: &'s [&'s SliceDevice<'s>],
        count: usize,
        chosen: &mut Vec<DeviceAssignment<'s>>,
        steps_left: &mut u32,
    ) -> bool {
        if count == 0 {
            return self.satisfy_requests(request_index + 1, chosen, steps_left);
        }
        for (index, device) in devices.iter().enumerate() {
            if devices.len() - index < count || *steps_left == 0 {
                return false;
            }
            *steps_left -= 1;
            let choice = DeviceAssignment { request, alternative, device };
            if !self.can_assign(choice, chosen) {
                continue;
            }
            chosen.push(choice);
            let rest = &devices[index + 1..];
            if self.assign_devices(
                (request_index, request, alternative),
                rest,
                count - 1,
                chosen,
                steps_left,
            ) {
                return true;
            }
            chosen.pop();
        }
        false
    }

    /// Whether the device is free and satisfies the claim's constraints, given the assignments so far.
    fn can_assign(&self, it: DeviceAssignment<'_>, chosen: &[DeviceAssignment<'_>]) -> bool {
        let is_admin = json::is_true(it.alternative.spec, "/adminAccess");
        let is_allocated = self.allocator.allocated.contains(&it.device.id)
            || chosen.iter().any(|other| other.device.id == it.device.id);
        if is_allocated && !is_admin {
            return false;
        }
        let constraints =
            json::list(self.allocator.claims[it.request.claim_index].device_spec(), "/constraints");
        constraints.iter().all(|constraint| {
            let applies_to = |alternative: &RequestAlternative<'_>| {
                let request_names = json::list(constraint, "/requests");
                let parent_name = alternative.name.split('/').next();
                request_names.is_empty()
                    || request_names
                        .iter()
                        .any(|it| it == alternative.name.as_str() || it.as_str() == parent_name)
            };
            if !applies_to(it.alternative) {
                return true;
            }
            let mut others = chosen.iter().filter(|other| {
                other.request.claim_index == it.request.claim_index && applies_to(other.alternative)
            });
            let (match_attribute, distinct_attribute) = (
                json::opt_text(constraint, "/matchAttribute"),
                json::opt_text(constraint, "/distinctAttribute"),
            );
            let Some(name) = match_attribute.or(distinct_attribute) else { return true };
            let Some(value) = matching::attribute_of(it.device, name) else { return false };
            others.all(|other| {
                (matching::attribute_of(other.device, name) == Some(value))
                    == match_attribute.is_some()
            })
        })
    }
}

fn build_allocation(
    claim: &ResourceClaim,
    chosen: &[DeviceAssignment<'_>],
    node: &str,
) -> ClaimAllocation {
    let result = |it: &DeviceAssignment<'_>| {
        let id = &it.device.id;
        let mut result = json!({
            "request": it.alternative.name, "driver": id.driver, "pool": id.pool, "device": id.name,
        });
        for field in ["adminAccess", "tolerations"] {
            if !it.alternative.spec[field].is_null() {
                result[field] = it.alternative.spec[field].clone();
            }
        }
        result
    };
    let results: Vec<Value> = chosen.iter().map(result).collect();
    let mut allocation = json!({ "devices": { "results": results } });
    let config = collect_config(claim, chosen);
    if !config.is_empty() {
        allocation["devices"]["config"] = json!(config);
    }
    if let Some(selector) = build_node_selector(chosen, node) {
        allocation["nodeSelector"] = selector;
    }
    let exclusive = chosen.iter().filter(|it| !json::is_true(it.alternative.spec, "/adminAccess"));
    ClaimAllocation { allocation, devices: exclusive.map(|it| it.device.id.clone()).collect() }
}

/// Collects the driver configuration: first from the classes, then from the claim.
fn collect_config(claim: &ResourceClaim, chosen: &[DeviceAssignment<'_>]) -> Vec<Value> {
    let mut config = Vec::new();
    let mut names: Vec<&str> = Vec::new();
    for it in chosen {
        if names.contains(&it.alternative.name.as_str()) {
            continue;
        }
        names.push(&it.alternative.name);
        for entry in json::list(it.alternative.class, "/config") {
            config.push(json!({
                "source": "FromClass", "requests": [it.alternative.name], "opaque": entry["opaque"],
            }));
        }
    }
    for entry in json::list(claim.device_spec(), "/config") {
        let requests = json::list(entry, "/requests");
        let is_listed = |name: &&str| {
            let parent_name = name.split('/').next();
            requests.iter().any(|it| it.as_str() == Some(*name) || it.as_str() == parent_name)
        };
        if requests.is_empty() || names.iter().any(is_listed) {
            let mut entry = entry.clone();
            entry["source"] = json!("FromClaim");
            config.push(entry);
        }
    }
    config
}

/// Builds the allocation's node selector; `None` means all nodes.
fn build_node_selector(chosen: &[DeviceAssignment<'_>], node: &str) -> Option<Value> {
    let mut expressions: Vec<Value> = Vec::new();
    for it in chosen {
        if *it.device.availability() == DeviceAvailability::Everywhere {
            continue;
        }
        // A device may have its own node selector.
        let device_selector = &it.device.device["nodeSelector"];
        let selector =
            if device_selector.is_object() { device_selector } else { &it.device.slice.selector };
        match json::list(selector, "/nodeSelectorTerms") {
            [term] if json::list(term, "/matchFields").is_empty() => {
                let new_expressions = json::list(term, "/matchExpressions").iter();
                let new_expressions: Vec<Value> =
                    new_expressions.filter(|it| !expressions.contains(it)).cloned().collect();
                expressions.extend(new_expressions);
            }
            _ => {
                let name = json!({"key": "metadata.name", "operator": "In", "values": [node]});
                return Some(json!({"nodeSelectorTerms": [{"matchFields": [name]}]}));
            }
        }
    }
    let is_restricted = !expressions.is_empty();
    is_restricted.then(|| json!({"nodeSelectorTerms": [{"matchExpressions": expressions}]}))
}
