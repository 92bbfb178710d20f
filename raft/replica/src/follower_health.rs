//! Reports problems of reachable followers: lagging, rejecting entries, or receiving a snapshot. Unreachable hosts are
//! reported by the host status.

use std::collections::VecDeque;
use std::time::Duration;

use kactor_store::{SnapshotTransfer, TransferDirection};
use openraft::{Instant as _, RaftMetrics, ServerState};
use parking_lot::Mutex;

use crate::raft_log::RaftLog;
use crate::raft_types::TypeConfig;

/// A follower that still lacks an entry after this long is considered lagging.
const LAG_THRESHOLD: Duration = Duration::from_secs(5);
/// A follower that has not responded for this long is considered unreachable.
const UNREACHABLE_THRESHOLD: Duration = Duration::from_secs(3);

/// Recent samples of the last log index, taken while this replica is the leader.
#[derive(Default)]
pub(crate) struct LastIndexSamples(Mutex<VecDeque<(Duration, u64)>>);

impl LastIndexSamples {
    pub fn record(&self, now: Duration, last_index: Option<u64>) {
        let mut samples = self.0.lock();
        let Some(last_index) = last_index else { return samples.clear() };
        samples.push_back((now, last_index));
        // Keep the newest sample that is older than the threshold at the front.
        while samples
            .get(1)
            .is_some_and(|(sampled_at, _)| now.saturating_sub(*sampled_at) >= LAG_THRESHOLD)
        {
            samples.pop_front();
        }
    }

    /// Returns the index that every follower should have reached.
    fn expected_index(&self, now: Duration) -> Option<u64> {
        let samples = self.0.lock();
        samples
            .front()
            .filter(|(sampled_at, _)| now.saturating_sub(*sampled_at) >= LAG_THRESHOLD)
            .map(|it| it.1)
    }
}

/// A follower's status, as seen by the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
struct FollowerStatus {
    id: u64,
    host: String,
    matched_index: u64,
    is_unreachable: bool,
    /// The reason that the follower gave for rejecting entries.
    rejection: Option<String>,
    transfer: Option<SnapshotTransfer>,
}

/// Describes a follower's problem, given the leader's last index and the expected index.
fn describe_problem(
    follower: &FollowerStatus,
    last_index: u64,
    expected: Option<u64>,
) -> Option<String> {
    let subject = format!("replica {} on {}", follower.id, follower.host);
    if let Some(transfer) = &follower.transfer {
        let total = transfer
            .bytes_total
            .map_or(String::new(), |total_bytes| format!(" of {}", total_bytes >> 20));
        return Some(format!(
            "{subject} is far behind and is receiving a snapshot: {}{total} MiB transferred",
            transfer.bytes >> 20
        ));
    }
    let n_behind = last_index.saturating_sub(follower.matched_index);
    let is_behind = expected.is_some_and(|expected| follower.matched_index < expected);
    match &follower.rejection {
        Some(reason) if is_behind => {
            Some(format!("{subject} rejects entries and is {n_behind} entries behind: {reason}"))
        }
        Some(reason) if follower.is_unreachable => {
            Some(format!("{subject} is not participating: {reason}"))
        }
        None if is_behind && !follower.is_unreachable => {
            Some(format!("{subject} is {n_behind} log entries behind"))
        }
        _ => None,
    }
}

impl RaftLog {
    /// Samples the last log index. Called periodically to measure follower lag.
    pub(crate) fn sample_last_index(&self, last_index: Option<u64>) {
        self.last_index_samples.record(self.env.monotonic(), last_index);
    }

    /// Describes a problem of a reachable follower, or this replica's own snapshot download. `metrics` must be current.
    pub(crate) fn replication_problem(&self, metrics: &RaftMetrics<TypeConfig>) -> Option<String> {
        let transfers = self.transfers.list();
        if metrics.state != ServerState::Leader {
            let incoming =
                transfers.iter().find(|it| it.direction == TransferDirection::Incoming)?;
            let n_mib = incoming.bytes >> 20;
            let free_bytes = self.disk_space.free_bytes();
            let needed_bytes = self.transfers.needed_bytes().filter(|it| *it > free_bytes);
            let space_hint = needed_bytes.map_or(String::new(), |needed_bytes| {
                format!(
                    "; installing it needs {} MiB free on the data directory's disk, but only {} MiB are \
                         free; it will continue automatically once there is space",
                    needed_bytes >> 20,
                    free_bytes >> 20
                )
            });
            return Some(format!(
                "this host fell behind and is receiving a snapshot: {n_mib} MiB received{space_hint}"
            ));
        }
        let now = self.env.monotonic();
        let expected = self.last_index_samples.expected_index(now);
        let recent_since = now.saturating_sub(UNREACHABLE_THRESHOLD);
        let last_index = metrics.last_log_index.unwrap_or(0);
        let other_members =
            metrics.replication.iter().flatten().filter(|(id, _)| **id != self.id.0);
        let followers = other_members.map(|(id, matched)| {
            let last_ack = metrics.heartbeat.as_ref().and_then(|it| it.get(id).copied().flatten());
            let is_outgoing = |it: &&SnapshotTransfer| {
                it.direction == TransferDirection::Outgoing && it.replica.0 == *id
            };
            let node = metrics.membership_config.get_node(id);
            FollowerStatus {
                id: *id,
                host: node.map_or_else(String::new, |it| it.addr.clone()),
                matched_index: matched.as_ref().map_or(0, |it| it.index),
                is_unreachable: last_ack.is_none_or(|it| it.elapsed() >= UNREACHABLE_THRESHOLD),
                rejection: self.peer_problems.rejection_since(*id, recent_since),
                transfer: transfers.iter().find(is_outgoing).cloned(),
            }
        });
        followers.filter_map(|it| describe_problem(&it, last_index, expected)).next()
    }
}

#[cfg(test)]
mod tests {
    use kactor_protocol::ids::ReplicaId;

    use super::*;

    fn follower(matched: u64) -> FollowerStatus {
        FollowerStatus {
            id: 3,
            host: "c3".into(),
            matched_index: matched,
            is_unreachable: false,
            rejection: None,
            transfer: None,
        }
    }

    #[test]
    fn expected_index_trails_by_lag_threshold() {
        let samples = LastIndexSamples::default();
        let millis = Duration::from_millis;
        for nth in 0..20 {
            samples.record(millis(500 * nth), Some(100 * nth));
        }
        assert_eq!(
            samples.expected_index(millis(9500)),
            Some(900),
            "the last index five seconds ago"
        );
        samples.record(millis(10_000), None);
        assert_eq!(samples.expected_index(millis(20_000)), None, "no longer the leader");
        samples.record(millis(20_000), Some(7));
        assert_eq!(
            samples.expected_index(millis(24_000)),
            None,
            "the entry may still be in flight"
        );
        assert_eq!(samples.expected_index(millis(25_000)), Some(7));
    }

    #[test]
    fn problem_names_replica_and_reason() {
        let problem = |it: FollowerStatus| describe_problem(&it, 1000, Some(900));
        assert_eq!(problem(follower(900)), None);
        let behind = problem(follower(10)).unwrap();
        assert_eq!(behind, "replica 3 on c3 is 990 log entries behind");
        let reason = Some("the receiver's disk is almost full".to_owned());
        let rejecting = problem(FollowerStatus { rejection: reason, ..follower(10) }).unwrap();
        assert_eq!(
            rejecting,
            "replica 3 on c3 rejects entries and is 990 entries behind: the receiver's disk is almost full"
        );
        assert_eq!(problem(FollowerStatus { is_unreachable: true, ..follower(10) }), None);
        let reason = Some("the receiver stopped".to_owned());
        let stopped =
            problem(FollowerStatus { rejection: reason, is_unreachable: true, ..follower(1000) });
        assert_eq!(stopped.unwrap(), "replica 3 on c3 is not participating: the receiver stopped");
        let transfer = SnapshotTransfer {
            direction: TransferDirection::Outgoing,
            replica: ReplicaId(3),
            host: "c3".into(),
            bytes: 40 << 20,
            bytes_total: Some(300 << 20),
            age: Duration::ZERO,
        };
        let message = problem(FollowerStatus { transfer: Some(transfer), ..follower(10) }).unwrap();
        assert!(
            message.ends_with("is receiving a snapshot: 40 of 300 MiB transferred"),
            "{message}"
        );
    }
}
