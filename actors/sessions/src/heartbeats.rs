//! The time of each node's last heartbeat, on this host's monotonic clock (the wall clock can jump). Node liveness is
//! not written to the store.
//!
//! Sessions record heartbeats here. The node lifecycle controller and the Lease renewer read them on the leader, which
//! also receives the heartbeats from the other control hosts (`heartbeats_actor`). Nothing is persisted: a new
//! leader counts from when it saw a node's Lease renewed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

/// Tracks node heartbeats. Clones share the state.
#[derive(Debug, Clone, Default)]
pub struct HeartbeatTracker(Arc<HeartbeatTrackerInner>);

#[derive(Debug, Default)]
struct HeartbeatTrackerInner {
    nodes_seen: Mutex<BTreeMap<String, LastHeartbeat>>,
    new_node: Notify,
    ticks: Mutex<Ticks>,
}

/// Detects pauses of this process, during which it could receive no heartbeat.
#[derive(Debug, Default)]
struct Ticks {
    last_at: Option<Duration>,
    resumed_at: Option<Duration>,
}

impl Ticks {
    /// After a pause, the reader may run before the next tick.
    fn resumed_at(&self, now: Duration) -> Option<Duration> {
        let is_overdue = self.last_at.is_some_and(|it| now >= it + PAUSE_MIN);
        if is_overdue { Some(now) } else { self.resumed_at }
    }
}

#[derive(Debug, Clone, Copy)]
struct LastHeartbeat {
    received_at: Duration,
    /// Whether the heartbeat arrived after the node's Lease was last renewed.
    is_fresh: bool,
    /// Whether a session on this host received the heartbeat and it has not been forwarded to the leader yet.
    needs_forwarding: bool,
}

/// A node without heartbeats for this long is forgotten. No grace period is longer, and entries must not accumulate.
const RETENTION: Duration = Duration::from_secs(3600);
/// An older heartbeat renews no Lease. A new leader still holds those that it received as a follower, and every control
/// host would take the renewal of a dead node's Lease for a sign of life.
const FRESH_MAX: Duration = Duration::from_secs(10);
/// A gap between ticks that counts as a pause. A shorter one leaves nodes enough of the grace period to reconnect.
const PAUSE_MIN: Duration = Duration::from_secs(20);

impl HeartbeatTracker {
    fn nodes_seen(&self) -> MutexGuard<'_, BTreeMap<String, LastHeartbeat>> {
        self.0.nodes_seen.lock()
    }

    /// Records a heartbeat that this host received at `now`.
    pub fn record(&self, node: &str, now: Duration) {
        self.upsert(
            node,
            LastHeartbeat { received_at: now, is_fresh: true, needs_forwarding: true },
        );
    }

    /// Records a heartbeat forwarded by another control host; `received_at` is on this host's clock.
    pub fn record_forwarded(&self, node: &str, received_at: Duration) {
        self.upsert(node, LastHeartbeat { received_at, is_fresh: true, needs_forwarding: false });
    }

    fn upsert(&self, node: &str, heartbeat: LastHeartbeat) {
        let mut nodes_seen = self.nodes_seen();
        match nodes_seen.get_mut(node) {
            // A late report never moves the time backward.
            Some(existing) if existing.received_at >= heartbeat.received_at => {}
            Some(existing) => {
                let needs_forwarding = existing.needs_forwarding || heartbeat.needs_forwarding;
                *existing = LastHeartbeat { needs_forwarding, ..heartbeat };
            }
            None => {
                nodes_seen.insert(node.to_owned(), heartbeat);
                self.0.new_node.notify_one();
            }
        }
    }

    pub fn last_heartbeat(&self, node: &str) -> Option<Duration> {
        self.nodes_seen().get(node).map(|it| it.received_at)
    }

    /// Records that this process runs. Call it every few seconds.
    pub fn tick(&self, now: Duration) {
        let mut ticks = self.0.ticks.lock();
        *ticks = Ticks { last_at: Some(now), resumed_at: ticks.resumed_at(now) };
    }

    /// The start of the node's grace period: its last heartbeat, or the end of this process's last pause. A cluster's
    /// only voter is still the leader after a pause, and would otherwise find that every node has been silent.
    pub fn silent_since(&self, node: &str, now: Duration) -> Option<Duration> {
        let resumed_at = self.0.ticks.lock().resumed_at(now);
        self.last_heartbeat(node).max(resumed_at)
    }

    /// Returns the nodes with a recent heartbeat since the last call.
    pub fn take_fresh(&self, now: Duration) -> Vec<String> {
        let mut nodes_seen = self.nodes_seen();
        nodes_seen.retain(|_, it| now.saturating_sub(it.received_at) < RETENTION);
        let fresh = nodes_seen.iter_mut().filter_map(|(node, it)| {
            let is_recent = now.saturating_sub(it.received_at) <= FRESH_MAX;
            (std::mem::take(&mut it.is_fresh) && is_recent).then(|| node.clone())
        });
        fresh.collect()
    }

    /// Returns up to `limit` nodes whose heartbeats have not been forwarded to the leader, with their times.
    pub fn take_unforwarded(&self, limit: usize) -> Vec<(String, Duration)> {
        let mut nodes_seen = self.nodes_seen();
        let pending = nodes_seen.iter_mut().filter(|(_, it)| it.needs_forwarding).take(limit);
        pending
            .map(|(node, it)| {
                it.needs_forwarding = false;
                (node.clone(), it.received_at)
            })
            .collect()
    }

    /// Marks these nodes for forwarding again after a failed attempt.
    pub fn requeue<'a>(&self, nodes: impl IntoIterator<Item = &'a str>) {
        let mut nodes_seen = self.nodes_seen();
        for node in nodes {
            if let Some(heartbeat) = nodes_seen.get_mut(node) {
                heartbeat.needs_forwarding = true;
            }
        }
    }

    /// Completes when a node sends its first heartbeat.
    pub async fn wait_for_new_node(&self) {
        self.0.new_node.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at_second(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn node_is_fresh_once_per_heartbeat_and_kept_for_an_hour() {
        let heartbeats = HeartbeatTracker::default();
        heartbeats.record("b", at_second(1));
        heartbeats.record("a", at_second(2));
        assert_eq!(heartbeats.take_fresh(at_second(2)), ["a", "b"]);
        assert!(
            heartbeats.take_fresh(at_second(3)).is_empty(),
            "a Lease is not renewed without a heartbeat"
        );
        heartbeats.record("b", at_second(9));
        assert_eq!(heartbeats.take_fresh(at_second(9)), ["b"]);
        assert_eq!(
            (heartbeats.last_heartbeat("a"), heartbeats.last_heartbeat("b")),
            (Some(at_second(2)), Some(at_second(9)))
        );
        assert!(heartbeats.take_fresh(at_second(3605)).is_empty());
        assert_eq!(
            (heartbeats.last_heartbeat("a"), heartbeats.last_heartbeat("b")),
            (None, Some(at_second(9)))
        );
    }

    #[test]
    fn heartbeat_from_before_this_host_led_renews_nothing() {
        let heartbeats = HeartbeatTracker::default();
        heartbeats.record("dead", at_second(20));
        heartbeats.record("alive", at_second(56));
        assert_eq!(heartbeats.take_fresh(at_second(60)), ["alive"]);
    }

    #[test]
    fn forwards_only_local_heartbeats_and_requeues_failures() {
        let heartbeats = HeartbeatTracker::default();
        heartbeats.record("a", at_second(1));
        heartbeats.record_forwarded("b", at_second(2));
        assert_eq!(heartbeats.take_unforwarded(9), [("a".to_owned(), at_second(1))]);
        assert!(heartbeats.take_unforwarded(9).is_empty());
        heartbeats.requeue(["a", "unknown"]);
        heartbeats.record_forwarded("a", at_second(5));
        assert_eq!(heartbeats.take_unforwarded(9), [("a".to_owned(), at_second(5))]);
    }

    #[test]
    fn own_pause_is_not_the_silence_of_a_node() {
        let heartbeats = HeartbeatTracker::default();
        heartbeats.record("a", at_second(1));
        for (now, since) in [(2, 1), (12, 1), (22, 1), (80, 80), (81, 80)] {
            let expected = Some(at_second(since));
            assert_eq!(heartbeats.silent_since("a", at_second(now)), expected, "before the tick");
            heartbeats.tick(at_second(now));
            assert_eq!(heartbeats.silent_since("a", at_second(now)), expected);
        }
    }

    #[test]
    fn ignores_older_forwarded_heartbeat() {
        let heartbeats = HeartbeatTracker::default();
        heartbeats.record("a", at_second(9));
        assert_eq!(heartbeats.take_fresh(at_second(9)), ["a"]);
        heartbeats.record_forwarded("a", at_second(4));
        assert_eq!(heartbeats.last_heartbeat("a"), Some(at_second(9)));
        assert!(heartbeats.take_fresh(at_second(9)).is_empty(), "no newer heartbeat arrived");
    }
}
