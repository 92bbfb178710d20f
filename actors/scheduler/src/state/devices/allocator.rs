//! Allocates devices on one node for all of a pod's claims at once.
//!
//! Follows Kubernetes' dynamic-resource-allocation/structured. This file finds the devices that match each request, and
//! `search.rs` chooses among them in a bounded number of steps.

use std::cell::Cell;
use std::collections::BTreeSet;

use kactor_cache::devices::DeviceId;
use kactor_cache::{DeviceTaintRule, Labels, ResourceClaim, json};
use kactor_cel::Value as Cel;
use serde_json::Value;

use super::capacity::{self, DeviceUsage};
use super::matching::{self, DeviceSelectors};
use super::pools::{self, Counters, PoolProblem};
use super::search::{AllocationSearch, Candidate, Choice, DEVICES_PER_CLAIM_MAX, constraint_size};
use super::{DeviceCache, DeviceInventory, SliceDevice, allocation_result};

/// Maximum number of search steps for one pod on one node.
const NODE_STEPS_MAX: u32 = 20_000;
/// Once a pod has used `POD_STEPS_MAX` steps, each further node gets only `NODE_STEPS_MIN`.
const POD_STEPS_MAX: u32 = 2_000_000;
const NODE_STEPS_MIN: u32 = 500;
/// Like the limits on steps, for the number of times that a device is checked against a request.
const NODE_CHECKS_MAX: usize = 200_000;
const POD_CHECKS_MAX: usize = 500_000;
const NODE_CHECKS_MIN: usize = 5_000;
/// Total CEL cost limit for one pod across all nodes, because evaluation blocks the scheduler.
const CEL_COST_MAX: u64 = 20_000_000;

/// One way to satisfy a request: `exactly`, or an entry of `firstAvailable`.
#[derive(Debug)]
struct RequestAlternative<'a> {
    /// `gpu`, or `gpu/large` for a `firstAvailable` subrequest.
    name: String,
    class: &'a Value,
    request: &'a Value,
    selectors: DeviceSelectors,
    /// `None` asks for all matching devices.
    count: Option<usize>,
}

#[derive(Debug)]
struct DeviceRequest<'a> {
    /// The index of the request's claim.
    claim_index: usize,
    alternatives: Vec<RequestAlternative<'a>>,
}

/// A device on the node, with what all requests need to know about it.
struct NodeDevice<'a> {
    device: SliceDevice<'a>,
    cel: Cel<'static>,
    /// The taints that DeviceTaintRules add.
    rule_taints: Vec<&'a Value>,
}

/// Allocates devices for a pod's unallocated claims.
#[derive(Debug, Default)]
pub struct DeviceAllocator<'a> {
    claims: Vec<&'a ResourceClaim>,
    requests: Vec<DeviceRequest<'a>>,
    inventory: DeviceInventory<'a>,
    usage: DeviceUsage,
    free_counters: Counters<'a>,
    taint_rules: Vec<&'a DeviceTaintRule>,
    cost_left: Cell<u64>,
    checks_left: Cell<usize>,
    steps_left: Cell<u32>,
}

/// The allocation for one claim.
#[derive(Debug, Clone, PartialEq)]
pub struct ClaimAllocation {
    /// `status.allocation`
    pub allocation: Value,
    /// The devices that are allocated in whole or in part, that is, without admin access.
    pub devices: Vec<DeviceId>,
}

impl<'a> DeviceAllocator<'a> {
    /// Parses the claims. An error makes the pod unschedulable on every node.
    pub fn for_claims(
        claims: Vec<&'a ResourceClaim>,
        devices: &'a DeviceCache,
    ) -> Result<Self, String> {
        if claims.is_empty() { Ok(Self::default()) } else { Self::new(claims, devices) }
    }

    /// Like `for_claims`, but reads the devices even if there are no claims, as `allocate_with` requires.
    pub(crate) fn new(
        claims: Vec<&'a ResourceClaim>,
        devices: &'a DeviceCache,
    ) -> Result<Self, String> {
        let mut requests = Vec::new();
        for (claim_index, claim) in claims.iter().copied().enumerate() {
            requests.extend(parse_requests(claim, claim_index, devices)?);
        }
        let (inventory, usage) = (devices.inventory(), devices.usage());
        let free_counters = inventory.free_counters(&usage);
        Ok(Self {
            claims,
            requests,
            inventory,
            usage,
            free_counters,
            taint_rules: devices.taint_rules.values().map(|it| &**it).collect(),
            cost_left: Cell::new(CEL_COST_MAX),
            checks_left: Cell::new(POD_CHECKS_MAX),
            steps_left: Cell::new(POD_STEPS_MAX),
        })
    }

    /// Returns an allocation for each claim, in order, or `None` if the node has too few devices.
    pub fn allocate(
        &self,
        node: &str,
        labels: &Labels,
    ) -> Result<Option<Vec<ClaimAllocation>>, String> {
        self.allocate_requests(&self.claims, &[], node, labels)
    }

    /// Like `allocate`, with one more claim that the pod needs on this node. Its allocation comes last.
    pub(crate) fn allocate_with(
        &self,
        claim: &ResourceClaim,
        devices: &DeviceCache,
        node: &str,
        labels: &Labels,
    ) -> Result<Option<Vec<ClaimAllocation>>, String> {
        let requests = parse_requests(claim, self.claims.len(), devices)?;
        let mut claims: Vec<&ResourceClaim> = self.claims.clone();
        claims.push(claim);
        self.allocate_requests(&claims, &requests, node, labels)
    }

    fn allocate_requests<'s>(
        &'s self,
        claims: &'s [&'s ResourceClaim],
        more_requests: &'s [DeviceRequest<'s>],
        node: &str,
        labels: &Labels,
    ) -> Result<Option<Vec<ClaimAllocation>>, String> {
        let devices = self.devices_on(node, labels);
        let unusable = self.inventory.unusable_on(node, labels);
        let own_requests: &'s [DeviceRequest<'s>] = &self.requests;
        let n_alternatives: usize =
            own_requests.iter().chain(more_requests).map(|it| it.alternatives.len()).sum();
        let n_checks = n_alternatives.saturating_mul(devices.len());
        if n_checks > self.checks_left.get().clamp(NODE_CHECKS_MIN, NODE_CHECKS_MAX) {
            return Ok(None);
        }
        self.checks_left.set(self.checks_left.get().saturating_sub(n_checks));
        let mut requests = Vec::new();
        for request in own_requests.iter().chain(more_requests) {
            let mut choices = Vec::new();
            for alternative in &request.alternatives {
                if let (None, Some((slice, problem))) = (alternative.count, unusable.first()) {
                    let state = match problem {
                        PoolProblem::Incomplete => "being updated",
                        PoolProblem::Invalid => "invalid",
                    };
                    let claim = &claims[request.claim_index].meta;
                    return Err(format!(
                        "claim {}/{}, request {}: asks for all devices, but resource pool {}/{} is currently {state}",
                        claim.namespace(),
                        claim.name(),
                        alternative.name,
                        slice.driver,
                        slice.pool
                    ));
                }
                choices.extend(self.find_candidates(request.claim_index, alternative, &devices)?);
            }
            requests.push(choices);
        }
        let n_steps = self.steps_left.get().clamp(NODE_STEPS_MIN, NODE_STEPS_MAX);
        let mut search = AllocationSearch {
            claims,
            constraint_sizes: claims.iter().copied().map(constraint_size).collect(),
            requests: &requests,
            free_counters: &self.free_counters,
            used_counters: Counters::new(),
            chosen: Vec::new(),
            steps_left: n_steps,
        };
        let is_satisfied = requests.iter().all(|it| !it.is_empty()) && search.satisfy_requests(0);
        self.steps_left.set(self.steps_left.get().saturating_sub(n_steps - search.steps_left));
        if !is_satisfied {
            return match unusable.iter().any(|it| it.1 == PoolProblem::Invalid) {
                true => Err("invalid resource pools were encountered".to_owned()),
                false => Ok(None),
            };
        }
        let mut allocations = Vec::new();
        for (index, claim) in claims.iter().enumerate() {
            let chosen: Vec<&Candidate<'_>> =
                search.chosen.iter().copied().filter(|it| it.claim_index == index).collect();
            let used = chosen.iter().filter(|it| !it.is_admin);
            allocations.push(ClaimAllocation {
                allocation: allocation_result::build(claim, &chosen, node),
                devices: used.map(|it| it.device.id.clone()).collect(),
            });
        }
        Ok(Some(allocations))
    }

    /// The node's devices. Those with binding conditions come last, because they make the pod wait.
    fn devices_on(&self, node: &str, labels: &Labels) -> Vec<NodeDevice<'a>> {
        let mut available = self.inventory.available_on(node, labels);
        available.sort_by_key(|it| !json::list(it.device, "/bindingConditions").is_empty());
        let mut devices = Vec::new();
        for device in available {
            let (id, rules) = (&device.id, self.taint_rules.iter().copied());
            let rules = rules.filter(|it| it.selects(&id.driver, &id.pool, &id.name));
            let rule_taints = rules.map(|it| &it.taint).collect();
            let cel = matching::to_cel(&device, &BTreeSet::new());
            devices.push(NodeDevice { device, cel, rule_taints });
        }
        devices
    }

    /// Returns the devices that the alternative may get, or `None` if there are too few.
    fn find_candidates<'s>(
        &'s self,
        claim_index: usize,
        alternative: &'s RequestAlternative<'s>,
        devices: &'s [NodeDevice<'s>],
    ) -> Result<Option<Choice<'s>>, String> {
        let request = alternative.request;
        let is_admin = json::is_true(request, "/adminAccess");
        let mut candidates = Vec::new();
        for NodeDevice { device, cel, rule_taints } in devices {
            let is_shared = json::is_true(device.device, "/allowMultipleAllocations");
            let is_in_use = self.usage.contains(&device.id);
            let is_free = !is_in_use || (is_shared && !self.usage.exclusive.contains(&device.id));
            let is_usable = (is_free || is_admin)
                && matching::tolerates(request, device.device)
                && rule_taints.iter().all(|it| matching::tolerates_taint(request, it));
            if (!is_usable && alternative.count.is_some())
                || !alternative.selectors.select(cel, &self.cost_left)?
            {
                continue;
            }
            let consumed = self.usage.shared.get(&device.id).filter(|_| is_shared && !is_admin);
            let Some(shares) = capacity::shares_for(request, device.device, consumed) else {
                continue;
            };
            if !is_usable {
                return Ok(None); // The request asks for all matching devices.
            }
            let counters = match is_admin || is_in_use {
                true => Vec::new(),
                false => pools::consumed_by(device.slice, device.device).collect(),
            };
            candidates.push(Candidate {
                claim_index,
                request_name: &alternative.name,
                request,
                class: alternative.class,
                device,
                is_admin,
                is_shared,
                shares,
                counters,
            });
        }
        let count = alternative.count.unwrap_or(candidates.len());
        Ok((1..=candidates.len()).contains(&count).then_some(Choice { count, candidates }))
    }
}

fn parse_requests<'a>(
    claim: &'a ResourceClaim,
    claim_index: usize,
    devices: &'a DeviceCache,
) -> Result<Vec<DeviceRequest<'a>>, String> {
    let (mut requests, mut n_devices_min) = (Vec::new(), 0_usize);
    for request in json::list(claim.device_spec(), "/requests") {
        let name = json::text(request, "/name");
        let parse = |spec: &'a Value, name: String| {
            parse_alternative(spec, name, claim.meta.name(), devices)
        };
        let alternatives: Vec<RequestAlternative<'a>> =
            match request.get("exactly").filter(|it| it.is_object()) {
                Some(exactly) => vec![parse(exactly, name.to_owned())?],
                None => json::list(request, "/firstAvailable")
                    .iter()
                    .map(|it| parse(it, format!("{name}/{}", json::text(it, "/name"))))
                    .collect::<Result<_, _>>()?,
            };
        let smallest = alternatives.iter().map(|it| it.count.unwrap_or(1)).min();
        n_devices_min = n_devices_min.saturating_add(smallest.unwrap_or(0));
        if n_devices_min > DEVICES_PER_CLAIM_MAX {
            return Err(format!(
                "claim {}/{}: number of requested devices {n_devices_min} exceeds the claim limit of \
                 {DEVICES_PER_CLAIM_MAX}",
                claim.meta.namespace(),
                claim.meta.name()
            ));
        }
        requests.push(DeviceRequest { claim_index, alternatives });
    }
    Ok(requests)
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
    let mut selectors = DeviceSelectors::default();
    selectors.add(&device_class.spec, &format!("class {class}"))?;
    selectors.add(spec, &format!("claim {claim}"))?;
    let count = requested_count(spec);
    Ok(RequestAlternative { name, class: &device_class.spec, request: spec, selectors, count })
}

/// The number of devices, or `None` for all.
fn requested_count(request: &Value) -> Option<usize> {
    let count = usize::try_from(json::int(request, "/count").unwrap_or(1)).unwrap_or(usize::MAX);
    (json::text(request, "/allocationMode") != "All").then_some(count)
}
