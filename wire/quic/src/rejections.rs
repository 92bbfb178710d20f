//! Tracks hosts whose connections were rejected. Early rejections are expected: a joining host dials immediately, and
//! the other hosts learn about it from the Raft log a moment later. Only persistent rejections are logged as warnings.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kactor_protocol::HostId;
use parking_lot::Mutex;

/// Rejections that last this long cannot be due to a host that is still joining.
const GRACE_PERIOD: Duration = Duration::from_secs(10);
/// A host's entry expires after this long without a rejection.
const ENTRY_TTL: Duration = Duration::from_secs(60);
/// Maximum number of tracked hosts.
const HOSTS_MAX: usize = 256;

#[derive(Debug, Clone, Copy)]
struct RejectionTimes {
    first: Instant,
    last: Instant,
}

/// The reason why a peer may not connect. The message is sent to the peer.
#[derive(Debug, Clone, thiserror::Error)]
pub enum AdmitError {
    #[error("this host is starting or stopping")]
    NotRunning,
    #[error(
        "host {host} is not a member of the cluster: it left, or it joined after the state that the cluster was \
         restored or rolled back to; if its data is needed, first run `kactor snapshot save` on it. Run `kactor down \
         --purge` on it, then join with a token"
    )]
    NotAMember { host: HostId },
    #[error("the name {host} is bound to another host's key")]
    WrongKey { host: HostId },
}

#[derive(Default)]
pub(crate) struct RejectionTracker(Mutex<BTreeMap<HostId, RejectionTimes>>);

impl RejectionTracker {
    /// Records a rejection and returns whether this host has been rejected for longer than the grace period.
    pub fn record(&self, host: &HostId, now: Instant) -> bool {
        let mut hosts = self.0.lock();
        hosts.retain(|_, it| now.saturating_duration_since(it.last) < ENTRY_TTL);
        if hosts.len() >= HOSTS_MAX && !hosts.contains_key(host) {
            return true; // Too many hosts for all of them to be joining.
        }
        let times = hosts.entry(host.clone()).or_insert(RejectionTimes { first: now, last: now });
        times.last = now;
        now.saturating_duration_since(times.first) >= GRACE_PERIOD
    }

    /// Returns the hosts that have been rejected for longer than the grace period and are still trying.
    pub fn persistent(&self, now: Instant) -> Vec<HostId> {
        let is_persistent = |it: &RejectionTimes| {
            it.last.saturating_duration_since(it.first) >= GRACE_PERIOD
                && now.saturating_duration_since(it.last) < ENTRY_TTL
        };
        self.0.lock().iter().filter(|it| is_persistent(it.1)).map(|it| it.0.clone()).collect()
    }

    /// Removes a host that was admitted.
    pub fn remove(&self, host: &HostId) {
        self.0.lock().remove(host);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test needs a base instant")]
    fn reports_persistent_rejections_and_resets_on_admission() {
        let (tracker, start) = (RejectionTracker::default(), Instant::now());
        let host = HostId::new("a").unwrap();
        let reject_at = |seconds: u64| tracker.record(&host, start + Duration::from_secs(seconds));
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
            tracker.record(&host, start + Duration::from_secs(121));
        }
        let one_more = HostId::new("b").unwrap();
        assert!(tracker.record(&one_more, start + Duration::from_secs(121)));
    }
}
