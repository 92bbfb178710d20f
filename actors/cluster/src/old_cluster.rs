//! What a restored or recovered cluster needs to tell whether a host still runs the cluster from before.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kactor_protocol::HostId;
use kactor_protocol::store::{Key, KeyError};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::host::{GROUP, KeyHash};

/// A control host asks to rejoin every few seconds; after this long without a request it is considered gone.
const FORGET_AFTER: Duration = Duration::from_secs(15);
/// Maximum number of removed hosts that are remembered.
const REMOVED_MAX: usize = 256;

/// The workers of this cluster that ask to rejoin it, as only control hosts of an earlier cluster do. They changed
/// their role after the snapshot was saved. Clones share the state.
#[derive(Clone, Default)]
pub struct PromotedWorkers(Arc<Mutex<BTreeMap<HostId, Duration>>>);

impl PromotedWorkers {
    /// `host` must have a record, which bounds the number of entries.
    pub(crate) fn record_request(&self, host: &HostId, now: Duration) {
        let mut requested_at = self.0.lock();
        requested_at.retain(|_, at| now.saturating_sub(*at) < FORGET_AFTER);
        requested_at.insert(host.clone(), now);
    }

    pub fn list(&self, now: Duration) -> Vec<HostId> {
        let requested_at = self.0.lock();
        let recent = requested_at.iter().filter(|it| now.saturating_sub(*it.1) < FORGET_AFTER);
        recent.map(|it| it.0.clone()).collect()
    }
}

/// The keys of the members that were last removed from a restored or recovered cluster. Such a host may keep
/// connecting, but runs no other cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RemovedHosts {
    /// The list does not apply after another restore: a host may have joined again since the snapshot.
    pub cluster: String,
    /// Oldest first.
    pub keys: Vec<KeyHash>,
}

impl RemovedHosts {
    pub fn key() -> Result<Key, KeyError> {
        Key::new(GROUP, "cluster", "", "removed-hosts")
    }

    /// Returns the list of `cluster`, given the stored one.
    pub fn of_cluster(stored: Option<Self>, cluster: &str) -> Self {
        let empty = || Self { cluster: cluster.to_owned(), keys: Vec::new() };
        stored.filter(|it| it.cluster == cluster).unwrap_or_else(empty)
    }

    pub fn add(&mut self, key: KeyHash) {
        self.keys.retain(|it| *it != key);
        self.keys.push(key);
        if self.keys.len() > REMOVED_MAX {
            self.keys.remove(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn promoted_worker_is_forgotten_once_it_stops_asking() {
        let (workers, host) = (PromotedWorkers::default(), HostId::new("a").unwrap());
        workers.record_request(&host, Duration::ZERO);
        assert_eq!(workers.list(FORGET_AFTER / 2), [host]);
        assert!(workers.list(FORGET_AFTER).is_empty());
    }

    #[test]
    fn removed_hosts_are_bounded_and_belong_to_one_cluster() {
        let key = |nth: usize| KeyHash::of(&nth.to_le_bytes());
        let mut removed = RemovedHosts::of_cluster(None, "a");
        for nth in (0..=REMOVED_MAX).chain([5]) {
            removed.add(key(nth));
        }
        assert_eq!((removed.keys.len(), removed.keys[0]), (REMOVED_MAX, key(1)));
        assert_eq!(RemovedHosts::of_cluster(Some(removed.clone()), "a"), removed);
        assert!(RemovedHosts::of_cluster(Some(removed), "b").keys.is_empty());
    }
}
