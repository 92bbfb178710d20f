//! Delegates cluster DNS to a server in another process, and collects the zone's changes for that server.

use std::sync::{Arc, OnceLock};

use kactor_facts::FailedLookup;
use kactor_runtime::env::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::NodeNetwork;
use super::problems::NetworkComponent;
use crate::dns::failed_lookups::{DnsPod, LookupQuery};
use crate::dns::source_objects::{ZoneSettings, ZoneTracker, ZoneUpdate};

/// Asks the server for a pod's failed lookups.
type LookupReader = dyn Fn(LookupQuery) -> BoxFuture<Option<Vec<FailedLookup>>> + Send + Sync;

/// The updates that a DNS server in another process needs. It has one consumer.
pub struct ZoneFeed {
    tracker: Mutex<ZoneTracker>,
    changed: Notify,
    pub(super) pods_changed: Notify,
    pub(super) lookup_reader: OnceLock<Box<LookupReader>>,
}

impl ZoneFeed {
    fn tracker(&self) -> MutexGuard<'_, ZoneTracker> {
        self.tracker.lock()
    }

    /// Waits for the next update. Cancel safe.
    pub async fn next_update(&self) -> ZoneUpdate {
        loop {
            if let Some(update) = self.tracker().take_update() {
                return update;
            }
            self.changed.notified().await;
        }
    }

    /// Makes the next update a complete zone. Call it when the connection to the server is lost.
    pub fn reset(&self) {
        self.tracker().reset();
        self.pods_changed.notify_one();
    }

    pub fn set_lookup_reader(&self, reader: Box<LookupReader>) {
        self.lookup_reader.get_or_init(|| reader);
    }
}

impl NodeNetwork {
    /// Stops this network from running its own DNS server. Call it before the node starts.
    pub fn delegate_dns(&self) -> Arc<ZoneFeed> {
        let create = || {
            let tracker = ZoneTracker::new(ZoneSettings {
                domain: self.config.domain.clone(),
                service_cidr: self.config.service_cidr.clone(),
                service_cidr6: self.config.service_cidr6.clone(),
            });
            Arc::new(ZoneFeed {
                tracker: Mutex::new(tracker),
                changed: Notify::new(),
                pods_changed: Notify::new(),
                lookup_reader: OnceLock::new(),
            })
        };
        self.zone_feed.get_or_init(create).clone()
    }

    /// Waits until the server needs a new list of this node's pods. Cancel safe.
    pub async fn next_dns_pods(&self, feed: &ZoneFeed) -> Vec<DnsPod> {
        loop {
            feed.pods_changed.notified().await;
            if let Some(pods) = self.dns_pods() {
                return pods;
            }
        }
    }

    /// Sets or clears the reason why the external DNS server is not serving.
    pub fn set_dns_problem(&self, problem: Option<String>) {
        self.problems.set(NetworkComponent::Dns, problem.filter(|_| self.serves_dns()));
    }

    pub(super) fn update_zone_feed(&self, update: impl FnOnce(&mut ZoneTracker)) {
        if let Some(feed) = self.zone_feed.get().filter(|_| self.serves_dns()) {
            update(&mut feed.tracker());
            feed.changed.notify_one();
        }
    }
}
