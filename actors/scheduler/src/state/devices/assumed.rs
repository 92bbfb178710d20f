//! Allocations that the scheduler has chosen but that the cache does not show yet.

use std::collections::BTreeMap;

use kactor_cache::devices::DeviceId;
use kactor_cache::json;
use kactor_protocol::Revision;
use kactor_protocol::store::Key;
use serde_json::{Value, json};

#[derive(Debug)]
struct AssumedAllocation {
    /// The patch that writes the allocation. It tells apart two attempts to allocate the same claim.
    patch: Value,
    results: Vec<Value>,
    /// A revision that includes the patch, once the patch has succeeded.
    applied_at: Option<Revision>,
}

/// The assumed allocation of each claim.
#[derive(Debug, Default)]
pub(crate) struct AssumedAllocations(BTreeMap<Key, AssumedAllocation>);

impl AssumedAllocations {
    /// Assumes what the patch allocates. If the patch does not say that, `devices` are assumed as whole devices.
    pub(crate) fn insert(&mut self, claim: Key, patch: &Value, devices: &[DeviceId]) {
        let results = match json::list(patch, "/status/allocation/devices/results") {
            [] => devices
                .iter()
                .map(|it| json!({"driver": it.driver, "pool": it.pool, "device": it.name}))
                .collect(),
            results => results.to_vec(),
        };
        self.0.insert(claim, AssumedAllocation { patch: patch.clone(), results, applied_at: None });
    }

    pub(super) fn contains(&self, claim: &Key) -> bool {
        self.0.contains_key(claim)
    }

    pub(super) fn remove(&mut self, claim: &Key) {
        self.0.remove(claim);
    }

    pub(super) fn results(&self) -> impl Iterator<Item = &Value> {
        self.0.values().flat_map(|it| &it.results)
    }

    /// Records the result of a patch: its revision, or `None` if it failed.
    pub(crate) fn finish(&mut self, claim: &Key, patch: &Value, applied_at: Option<Revision>) {
        let Some(assumed) = self.0.get_mut(claim).filter(|it| it.patch == *patch) else { return };
        assumed.applied_at = applied_at;
        if applied_at.is_none() {
            self.0.remove(claim);
        }
    }

    /// Drops the allocations that were written up to `revision`, and returns whether there were any. The claim's change
    /// normally does that, but a resync can skip an allocation that was soon released.
    pub(crate) fn expire(&mut self, revision: Revision) -> bool {
        let n_before = self.0.len();
        self.0.retain(|_, it| it.applied_at.is_none_or(|applied_at| applied_at > revision));
        self.0.len() < n_before
    }
}
