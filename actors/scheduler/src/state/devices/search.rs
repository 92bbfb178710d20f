//! The backtracking search that assigns devices to requests, subject to capacity, counters and the claims' constraints.

use kactor_cache::{ResourceClaim, json};
use kactor_quantity::Quantity;
use serde_json::Value;

use super::SliceDevice;
use super::capacity::CapacityShare;
use super::matching;
use super::pools::{CounterId, Counters};

/// Maximum number of devices in one allocation (AllocationResultsMaxSize in resource/v1).
pub(super) const DEVICES_PER_CLAIM_MAX: usize = 32;
/// Limits the depth of the recursion. A shared device can satisfy any number of claims.
const DEVICES_PER_POD_MAX: usize = 512;
/// Trying a candidate costs one step, and one more for this many comparisons with the devices chosen so far.
const COMPARISONS_PER_STEP: usize = 128;

/// A device that matches a request.
#[derive(Debug)]
pub(super) struct Candidate<'s> {
    pub claim_index: usize,
    /// `gpu`, or `gpu/large` for a `firstAvailable` subrequest.
    pub request_name: &'s str,
    pub request: &'s Value,
    pub class: &'s Value,
    pub device: &'s SliceDevice<'s>,
    pub is_admin: bool,
    /// Whether the device allows multiple allocations.
    pub is_shared: bool,
    pub shares: Vec<CapacityShare<'s>>,
    /// Empty if an existing allocation of the device has already consumed its counters.
    pub counters: Vec<(CounterId<'s>, Quantity)>,
}

/// One way to satisfy a request: any `count` of the candidates.
#[derive(Debug)]
pub(super) struct Choice<'s> {
    pub count: usize,
    pub candidates: Vec<Candidate<'s>>,
}

pub(super) struct AllocationSearch<'s> {
    pub claims: &'s [&'s ResourceClaim],
    /// The `constraint_size` of each claim.
    pub constraint_sizes: Vec<usize>,
    /// The choices of each request, in order of preference.
    pub requests: &'s [Vec<Choice<'s>>],
    /// What the existing allocations leave of each counter.
    pub free_counters: &'s Counters<'s>,
    /// What `chosen` consumes of each counter.
    pub used_counters: Counters<'s>,
    pub chosen: Vec<&'s Candidate<'s>>,
    pub steps_left: u32,
}

impl<'s> AllocationSearch<'s> {
    /// Satisfies this request and all following ones.
    pub(super) fn satisfy_requests(&mut self, request_index: usize) -> bool {
        let requests = self.requests;
        let Some(choices) = requests.get(request_index) else { return true };
        choices.iter().any(|it| self.assign_devices(request_index, &it.candidates, it.count))
    }

    /// Assigns `count` of the candidates, then continues with the next request.
    fn assign_devices(
        &mut self,
        request_index: usize,
        candidates: &'s [Candidate<'s>],
        count: usize,
    ) -> bool {
        if count == 0 {
            return self.satisfy_requests(request_index + 1);
        }
        for (index, candidate) in candidates.iter().enumerate() {
            if candidates.len() - index < count || self.steps_left == 0 {
                return false;
            }
            self.steps_left -= 1;
            self.charge_comparisons(1 + candidate.shares.len() * usize::from(candidate.is_shared));
            if !self.has_room_for(candidate) {
                continue;
            }
            self.charge_comparisons(self.constraint_sizes[candidate.claim_index]);
            if !self.meets_constraints(candidate) {
                continue;
            }
            self.update_counters(candidate, Quantity::plus);
            self.chosen.push(candidate);
            if self.assign_devices(request_index, &candidates[index + 1..], count - 1) {
                return true;
            }
            self.chosen.pop();
            self.update_counters(candidate, Quantity::minus);
        }
        false
    }

    /// Charges for comparing a candidate with each chosen device, and for reading the candidate itself.
    fn charge_comparisons(&mut self, n_per_device: usize) {
        let n_steps = (self.chosen.len() + 1) * n_per_device / COMPARISONS_PER_STEP;
        self.steps_left =
            self.steps_left.saturating_sub(u32::try_from(n_steps).unwrap_or(u32::MAX));
    }

    /// The counters that choosing the candidate consumes. A shared device consumes them only once.
    fn counters_of(&self, candidate: &'s Candidate<'s>) -> &'s [(CounterId<'s>, Quantity)] {
        let is_chosen =
            self.chosen.iter().any(|it| !it.is_admin && it.device.id == candidate.device.id);
        if is_chosen { &[] } else { candidate.counters.as_slice() }
    }

    fn update_counters(
        &mut self,
        candidate: &'s Candidate<'s>,
        operation: fn(Quantity, Quantity) -> Quantity,
    ) {
        for (id, amount) in self.counters_of(candidate) {
            let used = self.used_counters.entry(*id).or_insert(Quantity::ZERO);
            *used = operation(*used, *amount);
        }
    }

    /// Whether the devices chosen so far leave enough of the candidate and of its counters.
    fn has_room_for(&self, candidate: &'s Candidate<'s>) -> bool {
        let n_in_claim =
            self.chosen.iter().filter(|it| it.claim_index == candidate.claim_index).count();
        if n_in_claim >= DEVICES_PER_CLAIM_MAX || self.chosen.len() >= DEVICES_PER_POD_MAX {
            return false;
        }
        let mut on_device = self.chosen.iter().filter(|it| it.device.id == candidate.device.id);
        let has_device = match (candidate.is_admin, candidate.is_shared) {
            (true, true) => true,
            (true, false) => on_device.all(|it| it.claim_index != candidate.claim_index),
            (false, false) => on_device.next().is_none(),
            // All candidates for one device have their shares in the same order.
            (false, true) => candidate.shares.iter().enumerate().all(|(index, share)| {
                let others = on_device.clone().filter(|it| !it.is_admin);
                others.fold(share.amount, |sum, it| sum.plus(it.shares[index].amount)) <= share.free
            }),
        };
        has_device
            && self.counters_of(candidate).iter().all(|(id, amount)| {
                let used = self.used_counters.get(id).copied().unwrap_or(Quantity::ZERO);
                self.free_counters.get(id).is_some_and(|free| used.plus(*amount) <= *free)
            })
    }

    fn meets_constraints(&self, candidate: &Candidate<'_>) -> bool {
        let claim = self.claims[candidate.claim_index];
        json::list(claim.device_spec(), "/constraints").iter().all(|constraint| {
            let names = json::list(constraint, "/requests");
            if !lists_request(names, candidate.request_name) {
                return true;
            }
            let match_attribute = json::opt_text(constraint, "/matchAttribute");
            let distinct_attribute = json::opt_text(constraint, "/distinctAttribute");
            // A constraint of an unknown type must not be ignored.
            let Some(name) = match_attribute.or(distinct_attribute) else { return false };
            let Some(value) = matching::attribute_of(candidate.device, name) else { return false };
            let mut others = self.chosen.iter().filter(|it| {
                it.claim_index == candidate.claim_index && lists_request(names, it.request_name)
            });
            others.all(|it| {
                (matching::attribute_of(it.device, name) == Some(value))
                    == match_attribute.is_some()
            })
        })
    }
}

/// The most comparisons that the claim's constraints need for one pair of devices.
pub(super) fn constraint_size(claim: &ResourceClaim) -> usize {
    let constraints = json::list(claim.device_spec(), "/constraints").iter();
    constraints.map(|it| 4 + json::list(it, "/requests").len()).sum()
}

/// Whether the `requests` of a constraint or configuration include the request. An empty list includes all.
pub(super) fn lists_request(names: &[Value], request_name: &str) -> bool {
    let parent_name = request_name.split('/').next();
    names.is_empty()
        || names.iter().any(|it| it.as_str() == Some(request_name) || it.as_str() == parent_name)
}
