//! Consumable capacity: what existing allocations use of each device, and what a request would consume.
//!
//! Follows consumable_capacity.go of Kubernetes' structured allocator.

use std::collections::{BTreeMap, BTreeSet};

use kactor_cache::devices::DeviceId;
use kactor_cache::json;
use kactor_quantity::Quantity;
use serde_json::Value;

/// Amounts by capacity name.
pub(super) type ConsumedCapacity = BTreeMap<String, Quantity>;

/// What the existing allocations use.
#[derive(Debug, Default)]
pub(super) struct DeviceUsage {
    pub exclusive: BTreeSet<DeviceId>,
    pub shared: BTreeMap<DeviceId, ConsumedCapacity>,
}

impl DeviceUsage {
    /// Counts an allocation result. Admin access uses nothing.
    pub(super) fn add(&mut self, result: &Value) {
        if json::is_true(result, "/adminAccess") {
            return;
        }
        let id = DeviceId::of_result(result);
        if json::opt_text(result, "/shareID").is_none() {
            self.exclusive.insert(id);
            return;
        }
        let consumed = self.shared.entry(id).or_default();
        for (name, amount) in result["consumedCapacity"].as_object().into_iter().flatten() {
            let sum = consumed.entry(name.clone()).or_insert(Quantity::ZERO);
            *sum = sum.plus(parse_amount(amount).unwrap_or(Quantity::ZERO));
        }
    }

    pub(super) fn contains(&self, device: &DeviceId) -> bool {
        self.exclusive.contains(device) || self.shared.contains_key(device)
    }
}

/// What a request takes of one capacity of a device.
#[derive(Debug)]
pub(super) struct CapacityShare<'a> {
    pub name: &'a str,
    pub amount: Quantity,
    /// What the existing allocations leave.
    pub free: Quantity,
}

/// Parses a quantity. A negative one is invalid, because consuming it would add capacity.
pub(super) fn parse_amount(value: &Value) -> Option<Quantity> {
    let amount: Quantity = match value {
        Value::String(text) => text.parse().ok()?,
        Value::Number(number) => number.to_string().parse().ok()?,
        _ => return None,
    };
    (!amount.is_negative()).then_some(amount)
}

/// Returns a share of each of the device's capacities, or `None` if the device cannot satisfy the request.
pub(super) fn shares_for<'a>(
    request: &Value,
    device: &'a Value,
    consumed: Option<&ConsumedCapacity>,
) -> Option<Vec<CapacityShare<'a>>> {
    let (requested, capacities) = (&request["capacity"]["requests"], &device["capacity"]);
    if requested.as_object().into_iter().flatten().any(|it| capacities.get(it.0).is_none()) {
        return None;
    }
    let mut shares = Vec::new();
    for (name, capacity) in capacities.as_object().into_iter().flatten() {
        let (total, policy) = (parse_amount(&capacity["value"])?, &capacity["requestPolicy"]);
        let amount = match requested.get(name) {
            Some(amount) => round_up(parse_amount(amount)?, policy)?,
            None => parse_amount(&policy["default"]).unwrap_or(total),
        };
        let used = consumed.and_then(|it| it.get(name)).copied().unwrap_or(Quantity::ZERO);
        let free = total.minus(used);
        if amount > free {
            return None;
        }
        shares.push(CapacityShare { name, amount, free });
    }
    Some(shares)
}

/// The smallest amount that the policy allows and that covers the request.
fn round_up(requested: Quantity, policy: &Value) -> Option<Quantity> {
    let range = &policy["validRange"];
    let Some(min) = parse_amount(&range["min"]) else {
        return match json::list(policy, "/validValues") {
            [] => Some(requested),
            values => values.iter().filter_map(parse_amount).filter(|it| *it >= requested).min(),
        };
    };
    let max = parse_amount(&range["max"]);
    let amount = match parse_amount(&range["step"]).filter(|it| !it.is_zero()) {
        _ if requested <= min => min,
        None => requested,
        Some(step) if [min, step].iter().all(|it| it.is_integer()) => {
            let units = next_step(requested.value(), min.value(), step.value())?;
            Quantity::from_units(units, step.format())
        }
        Some(step) => {
            let millis = next_step(requested.milli_value(), min.milli_value(), step.milli_value())?;
            Quantity::from_millis(millis, step.format())
        }
    };
    // The conversions to integers saturate, so the result of a huge request can be too small.
    (amount >= requested && max.is_none_or(|it| amount <= it)).then_some(amount)
}

/// The smallest `min + n * step` that is at least `requested`.
fn next_step(requested: i64, min: i64, step: i64) -> Option<i64> {
    let excess = (requested - min).checked_rem(step)?;
    if excess == 0 { Some(requested) } else { requested.checked_add(step - excess) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rounds_requests_up_to_the_policy() {
        let stepped = json!({"validRange": {"min": "2Gi", "step": "4Gi", "max": "10Gi"}});
        let fractional = json!({"validRange": {"min": "100m", "step": "250m"}});
        let unlimited = json!({"validRange": {"min": "0", "step": "2"}});
        let listed = json!({"validValues": ["1", "4"]});
        for (requested, policy, expected) in [
            ("3", &Value::Null, Some("3")),
            ("1Gi", &stepped, Some("2Gi")),
            ("3Gi", &stepped, Some("6Gi")),
            ("10Gi", &stepped, Some("10Gi")),
            ("11Gi", &stepped, None),
            ("400m", &fractional, Some("600m")),
            ("1e30", &unlimited, None),
            ("2", &listed, Some("4")),
            ("5", &listed, None),
        ] {
            let actual = round_up(requested.parse().unwrap(), policy).map(|it| it.to_string());
            assert_eq!(actual.as_deref(), expected, "{requested} with {policy}");
        }
    }
}
