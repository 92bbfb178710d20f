//! Problems that this replica detected in its peers: lost entries, state mismatches and rejected appends.

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_protocol::raft::RaftRejection;
use parking_lot::{Mutex, MutexGuard};

/// Problems are shown in `LogStatus::problem` until the peer recovers.
#[derive(Default)]
pub(crate) struct PeerProblems(Mutex<ProblemsByReplica>);

#[derive(Default)]
struct ProblemsByReplica {
    /// Keyed by replica ID.
    data_loss: BTreeMap<u64, String>,
    mismatches: BTreeMap<u64, String>,
    /// The time and reason of each replica's last rejection of entries.
    rejections: BTreeMap<u64, (Duration, String)>,
    /// When each replica last reported that its disk is almost full.
    full_at: BTreeMap<u64, Duration>,
}

impl PeerProblems {
    fn lock(&self) -> MutexGuard<'_, ProblemsByReplica> {
        self.0.lock()
    }

    /// Records that a replica lost an entry that it had acknowledged to this leader.
    pub fn record_lost_entry(&self, replica: u64, host: &str, entry: u64) {
        let message = format!(
            "replica {replica} on {host} lost entries that it had acknowledged (entry {entry} is missing): its disk was rolled \
             back or replaced; on that host run `kactor down && kactor recover --rebuild-store`, then start kactor"
        );
        if self.lock().data_loss.insert(replica, message.clone()).is_none() {
            tracing::error!(replica, host, entry, "{message}");
        }
    }

    /// Records that a replica started from a rolled-back disk.
    pub fn record_rollback(&self, replica: u64, host: &str) {
        let message = format!(
            "replica {replica} on {host} started from a disk that was rolled back or replaced; it has \
                 stopped participating, and the host will rejoin as a new replica automatically once a quorum \
                 of the others is available. If they cannot form one, run `kactor down && kactor recover \
                 --keep-this-cluster` on the host with the newest data"
        );
        if self.lock().data_loss.insert(replica, message.clone()).is_none() {
            tracing::error!(replica, host, "{message}");
        }
    }

    /// Records that a replica lacks committed entries, as `message` describes.
    pub fn record_data_loss(&self, replica: u64, message: String) {
        if self.lock().data_loss.insert(replica, message.clone()).is_none() {
            tracing::error!(replica, "{message}");
        }
    }

    /// Records that a replica is rejecting entries, with the reason that it gave.
    pub fn record_rejection(&self, replica: u64, now: Duration, reason: &RaftRejection) {
        let mut problems = self.lock();
        let text = match reason {
            // Also the answer to a message that was decoded but is invalid.
            RaftRejection::Malformed { reason } => reason.clone(),
            other => other.to_string(),
        };
        problems.rejections.insert(replica, (now, text));
        if matches!(reason, RaftRejection::Full) {
            problems.full_at.insert(replica, now);
        }
    }

    /// Returns the replicas that reported an almost full disk at or after `since`.
    pub fn full_since(&self, since: Duration) -> Vec<u64> {
        self.lock().full_at.iter().filter(|it| *it.1 >= since).map(|it| *it.0).collect()
    }

    /// Records that a replica accepts entries.
    pub fn clear_rejection(&self, replica: u64) {
        self.lock().rejections.remove(&replica);
    }

    /// Returns the reason for a replica's last rejection, if it occurred at or after `since`.
    pub fn rejection_since(&self, replica: u64, since: Duration) -> Option<String> {
        let problems = self.lock();
        problems
            .rejections
            .get(&replica)
            .filter(|(rejected_at, _)| *rejected_at >= since)
            .map(|(_, reason)| reason.clone())
    }

    /// Records the result of a consistency check for one replica.
    pub fn record_consistency_check(&self, replica: u64, difference: Option<String>) {
        let mut problems = self.lock();
        match difference {
            Some(text) => {
                tracing::error!(replica, "{text}");
                problems.mismatches.insert(replica, text);
            }
            None => {
                problems.mismatches.remove(&replica);
            }
        }
    }

    /// Drops the problems of replicas that are no longer members.
    pub fn retain_members(&self, is_member: impl Fn(u64) -> bool) {
        let mut problems = self.lock();
        problems.data_loss.retain(|id, _| is_member(*id));
        problems.mismatches.retain(|id, _| is_member(*id));
        problems.full_at.retain(|id, _| is_member(*id));
        problems.rejections.retain(|id, _| is_member(*id));
    }

    /// Returns the first problem of a current member.
    pub fn first_problem(&self, is_member: impl Fn(u64) -> bool) -> Option<String> {
        let problems = self.lock();
        let mut all = problems.mismatches.iter().chain(&problems.data_loss);
        all.find(|(id, _)| is_member(**id)).map(|(_, text)| text.clone())
    }
}
