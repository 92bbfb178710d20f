//! Tells a broken path from a host that is off or restarting. No IO.
//!
//! Silence proves neither, and a Node stays Ready for a grace period of any length. So a path is blamed only if the
//! peer's Lease keeps being renewed while it answers no probes.

use std::collections::BTreeMap;
use std::time::Duration;

const PEERS_MAX: usize = 16;
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// Leases are renewed every ten seconds, and once more after a host has stopped.
const GAP_MAX: Duration = Duration::from_secs(15);
/// Takes three renewals, which also lets a host that has just started set up its paths.
const PROOF_SPAN: Duration = Duration::from_secs(17);
/// Outlasts an election, so that an alarm does not flap.
const PROOF_LIFETIME: Duration = Duration::from_secs(40);

#[derive(Debug, Default)]
struct Renewals {
    poll_at: Duration,
    version: Option<Vec<u8>>,
    /// When the first and the last renewal without a gap were seen.
    run: Option<(Duration, Duration)>,
}

impl Renewals {
    fn is_running(&self, now: Duration) -> bool {
        self.run
            .is_some_and(|(first, last)| last >= first + PROOF_SPAN && now < last + PROOF_LIFETIME)
    }
}

/// The peers that lose probes, by node name.
#[derive(Debug, Default)]
pub struct SilentPeers(BTreeMap<String, Renewals>);

impl SilentPeers {
    /// Returns whether one of them is new.
    pub fn set<'a>(&mut self, now: Duration, nodes: impl Iterator<Item = &'a str>) -> bool {
        let (mut previous, mut has_new) = (std::mem::take(&mut self.0), false);
        for node in nodes.take(PEERS_MAX) {
            let kept = previous.remove(node);
            has_new |= kept.is_none();
            let new = Renewals { poll_at: now + POLL_INTERVAL, ..Renewals::default() };
            self.0.insert(node.to_owned(), kept.unwrap_or(new));
        }
        has_new
    }

    pub fn deadline(&self) -> Option<Duration> {
        self.0.values().map(|it| it.poll_at).min()
    }

    /// Returns the nodes to ask about, and reschedules them.
    pub fn take_due(&mut self, now: Duration) -> Vec<String> {
        let mut due = Vec::new();
        for (node, it) in self.0.iter_mut().filter(|it| it.1.poll_at <= now) {
            it.poll_at = now + POLL_INTERVAL;
            due.push(node.clone());
        }
        due
    }

    /// `version` changes with each renewal of the node's Lease.
    pub fn record(&mut self, now: Duration, node: &str, version: &[u8]) {
        let Some(peer) = self.0.get_mut(node) else { return };
        if peer.version.replace(version.to_vec()).is_some_and(|it| it != version) {
            let run = peer.run.filter(|it| now <= it.1 + GAP_MAX || peer.is_running(now));
            peer.run = Some((run.map_or(now, |it| it.0), now));
        }
    }

    pub fn is_running(&self, now: Duration, node: &str) -> bool {
        self.0.get(node).is_some_and(|it| it.is_running(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_host_that_keeps_running_is_blamed() {
        for (case, renewals, expected) in [
            ("running", vec![10, 20, 30], Some(30)),
            ("powered off", vec![10], None),
            ("restarted", vec![10, 24], None),
            ("restarts in a loop", vec![10, 40, 70, 100], None),
            ("back without a path", vec![10, 99, 100, 110, 120], Some(120)),
        ] {
            let mut peers = SilentPeers::default();
            let blamed_at = (0..600_u64).find(|second| {
                let now = Duration::from_secs(*second);
                assert_eq!(peers.set(now, ["b"].into_iter()), *second == 0);
                let version = renewals.iter().filter(|it| **it <= *second).count();
                for node in peers.take_due(now) {
                    peers.record(now, &node, &version.to_be_bytes());
                }
                peers.is_running(now, "b")
            });
            assert_eq!(blamed_at, expected, "{case}");
            assert!(!peers.is_running(Duration::from_secs(600), "b"), "{case}");
        }
    }
}
