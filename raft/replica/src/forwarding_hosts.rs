//! Which followers have clients that wait for the leader. That decides whose appends may be delayed.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

/// How long after a forwarded request its follower still counts as forwarding.
const FORWARDING_PERIOD: Duration = Duration::from_millis(100);

/// The hosts that have recently forwarded a request to this replica.
#[derive(Default)]
pub(crate) struct ForwardingHosts {
    /// They have sent a single write or a linearizable read, and wait until they are told of a commit.
    pub awaiting_commits: RecentHosts,
    /// They have sent a batch of writes, and need its entries. The reply tells them of the commit.
    pub awaiting_entries: RecentHosts,
}

impl ForwardingHosts {
    /// Whether the writes come through other followers, and no client of `host` waits.
    pub fn is_bystander(&self, host: &str, now: Duration) -> bool {
        self.awaiting_entries.has_any(now)
            && !self.awaiting_entries.contains(host, now)
            && !self.awaiting_commits.contains(host, now)
    }
}

#[derive(Default)]
pub(crate) struct RecentHosts {
    last_request_at: Mutex<BTreeMap<String, Duration>>,
}

impl RecentHosts {
    pub fn record(&self, host: &str, now: Duration) {
        let mut hosts = self.last_request_at.lock();
        match hosts.get_mut(host) {
            Some(at) => *at = now,
            None => {
                hosts.retain(|_, at| now < *at + FORWARDING_PERIOD);
                hosts.insert(host.to_owned(), now);
            }
        }
    }

    pub fn contains(&self, host: &str, now: Duration) -> bool {
        self.last_request_at.lock().get(host).is_some_and(|at| now < *at + FORWARDING_PERIOD)
    }

    fn has_any(&self, now: Duration) -> bool {
        self.last_request_at.lock().values().any(|at| now < *at + FORWARDING_PERIOD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_counts_as_forwarding_for_a_short_time() {
        let (hosts, at) = (RecentHosts::default(), Duration::from_millis);
        hosts.record("a", at(0));
        hosts.record("a", at(50));
        assert!(hosts.contains("a", at(149)) && !hosts.contains("a", at(150)));
        assert!(!hosts.contains("b", at(50)));
        hosts.record("b", at(150));
        assert_eq!(hosts.last_request_at.lock().len(), 1, "hosts that have left are forgotten");
    }

    #[test]
    fn bystander_has_no_waiting_client_while_another_follower_writes() {
        let (hosts, at) = (ForwardingHosts::default(), Duration::from_millis);
        let bystanders = |ms| ["a", "b", "c"].map(|it| hosts.is_bystander(it, at(ms)));
        assert_eq!(bystanders(0), [false; 3], "the leader's own writes use the fastest follower");
        hosts.awaiting_entries.record("a", at(0));
        hosts.awaiting_commits.record("b", at(0));
        assert_eq!(bystanders(1), [false, false, true]);
        assert_eq!(bystanders(100), [false; 3]);
    }
}
