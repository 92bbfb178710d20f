//! Tracks hosts whose connections were rejected. Early rejections are expected: a joining host dials immediately, and
//! the other hosts learn about it from the Raft log a moment later. Only persistent rejections are logged as warnings.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kactor_protocol::HostId;
use parking_lot::Mutex;
use quinn::Connection;

use crate::connection::{CLOSE_NOT_A_MEMBER, CLOSE_REJECTED};

/// Rejections that last this long cannot be due to a host that is still joining.
const GRACE_PERIOD: Duration = Duration::from_secs(10);
/// A host's entry expires after this long without a rejection.
const ENTRY_TTL: Duration = Duration::from_secs(60);
/// Maximum number of tracked hosts.
const HOSTS_MAX: usize = 256;

#[derive(Debug, Clone, Copy)]
struct Rejections<V> {
    first: Instant,
    last: Instant,
    /// What is known about the peer from its last attempt.
    detail: V,
}

/// The reason why a peer may not connect. The message is sent to the peer.
#[derive(Debug, Clone, thiserror::Error)]
pub enum AdmitError {
    #[error("this host is starting or stopping")]
    NotRunning,
    #[error(
        "host {host} is not a member of the cluster: it left, or it joined after the state that the cluster was \
         restored or rolled back to; if its data is needed, first run `kactor snapshot save FILE` on it. Run `kactor \
         down && kactor recover --join-again` on it and join with a token; `kactor down --purge` would delete its volumes"
    )]
    NotAMember { host: HostId },
    #[error("the name {host} is bound to another host's key")]
    WrongKey { host: HostId },
}

impl AdmitError {
    pub(crate) fn close(&self, connection: &Connection) {
        let code = match self {
            Self::NotAMember { .. } => CLOSE_NOT_A_MEMBER,
            Self::NotRunning | Self::WrongKey { .. } => CLOSE_REJECTED,
        };
        connection.close(code, self.to_string().as_bytes());
    }
}

/// Peers are identified by their name or, if their handshake failed, by their address.
pub(crate) struct RejectionTracker<K, V>(Mutex<BTreeMap<K, Rejections<V>>>);

impl<K: Ord + Clone, V: Copy> RejectionTracker<K, V> {
    pub fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// Records a rejection and returns whether this peer has been rejected for longer than the grace period.
    pub fn record(&self, peer: &K, detail: V, now: Instant) -> bool {
        let mut peers = self.0.lock();
        peers.retain(|_, it| now.saturating_duration_since(it.last) < ENTRY_TTL);
        if peers.len() >= HOSTS_MAX && !peers.contains_key(peer) {
            return true; // Too many hosts for all of them to be joining.
        }
        let entry =
            peers.entry(peer.clone()).or_insert(Rejections { first: now, last: now, detail });
        (entry.last, entry.detail) = (now, detail);
        now.saturating_duration_since(entry.first) >= GRACE_PERIOD
    }

    /// Returns the peers that have been rejected for longer than the grace period and are still trying.
    pub fn persistent(&self, now: Instant) -> Vec<(K, V)> {
        let is_persistent = |it: &Rejections<V>| {
            it.last.saturating_duration_since(it.first) >= GRACE_PERIOD
                && now.saturating_duration_since(it.last) < ENTRY_TTL
        };
        let peers = self.0.lock();
        peers
            .iter()
            .filter(|it| is_persistent(it.1))
            .map(|it| (it.0.clone(), it.1.detail))
            .collect()
    }

    /// Removes a peer that was admitted.
    pub fn remove(&self, peer: &K) {
        self.0.lock().remove(peer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test needs a base instant")]
    fn reports_persistent_rejections_and_resets_on_admission() {
        let (tracker, start) = (RejectionTracker::new(), Instant::now());
        let host = HostId::new("a").unwrap();
        let reject_at =
            |seconds: u64| tracker.record(&host, (), start + Duration::from_secs(seconds));
        assert_eq!(
            [reject_at(0), reject_at(9), reject_at(10), reject_at(40)],
            [false, false, true, true]
        );
        let n_persistent = |seconds| tracker.persistent(start + Duration::from_secs(seconds)).len();
        assert_eq!([n_persistent(40), n_persistent(100)], [1, 0]);
        tracker.remove(&host);
        assert_eq!([reject_at(41), reject_at(50), reject_at(51)], [false, false, true]);
        assert!(!reject_at(120), "old rejections expire");
        for nth in 0..HOSTS_MAX {
            let host = HostId::new(format!("h{nth}")).unwrap();
            tracker.record(&host, (), start + Duration::from_secs(121));
        }
        let one_more = HostId::new("b").unwrap();
        assert!(tracker.record(&one_more, (), start + Duration::from_secs(121)));
        assert_eq!(tracker.0.lock().len(), HOSTS_MAX);
    }
}
