//! Resource pools: which ResourceSlices are current, whether they are consistent, and their shared counters.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kactor_cache::{Key, ResourceSlice, json};
use kactor_quantity::Quantity;
use serde_json::Value;

use super::capacity::parse_amount;

/// A driver, a pool, a counter set and a counter.
pub(super) type CounterId<'a> = [&'a str; 4];
pub(super) type Counters<'a> = BTreeMap<CounterId<'a>, Quantity>;

/// Why no device of a pool can be allocated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PoolProblem {
    /// The driver has not published all slices of the newest generation.
    Incomplete,
    /// A name is used twice, or a device consumes a counter that does not exist.
    Invalid,
}

/// Groups the slices by pool, and keeps each pool's newest generation.
pub(super) fn newest_generations<'a>(
    slices: impl Iterator<Item = &'a ResourceSlice>,
) -> Vec<Vec<&'a ResourceSlice>> {
    let mut pools: BTreeMap<(&str, &str), Vec<&ResourceSlice>> = BTreeMap::new();
    for slice in slices {
        let pool = pools.entry((slice.driver.as_str(), slice.pool.as_str())).or_default();
        pool.retain(|it| it.generation >= slice.generation);
        if pool.first().is_none_or(|it| it.generation == slice.generation) {
            pool.push(slice);
        }
    }
    pools.into_values().collect()
}

/// Checks the slices of one pool, and returns the pool's counters.
pub(super) fn validate<'a>(
    pool: &[&'a ResourceSlice],
    shared_counters: &'a BTreeMap<Key, Arc<[Value]>>,
) -> Result<Counters<'a>, PoolProblem> {
    if pool.iter().any(|it| usize::try_from(it.n_slices) != Ok(pool.len())) {
        return Err(PoolProblem::Incomplete);
    }
    let (mut counters, mut set_names) = (Counters::new(), BTreeSet::new());
    for &slice in pool {
        for set in shared_counters.get(&slice.meta.key).into_iter().flat_map(|it| it.iter()) {
            let name = json::text(set, "/name");
            if !set_names.insert(name) {
                return Err(PoolProblem::Invalid);
            }
            counters.extend(parse_counters(slice, name, set));
        }
    }
    let mut device_names = BTreeSet::new();
    for &slice in pool {
        for (_, device) in &slice.devices {
            let has_counters = consumed_by(slice, device).all(|it| counters.contains_key(&it.0));
            if !has_counters || !device_names.insert(json::text(device, "/name")) {
                return Err(PoolProblem::Invalid);
            }
        }
    }
    Ok(counters)
}

/// What the device takes from its pool's counters while it is allocated.
pub(super) fn consumed_by<'a>(
    slice: &'a ResourceSlice,
    device: &'a Value,
) -> impl Iterator<Item = (CounterId<'a>, Quantity)> {
    let consumptions = json::list(device, "/consumesCounters").iter();
    consumptions.flat_map(move |it| parse_counters(slice, json::text(it, "/counterSet"), it))
}

fn parse_counters<'a>(
    slice: &'a ResourceSlice,
    set: &'a str,
    parent: &'a Value,
) -> impl Iterator<Item = (CounterId<'a>, Quantity)> {
    parent["counters"].as_object().into_iter().flatten().map(move |(name, counter)| {
        let id = [slice.driver.as_str(), slice.pool.as_str(), set, name.as_str()];
        (id, parse_amount(&counter["value"]).unwrap_or(Quantity::ZERO))
    })
}
