//! Decides which log entries may use the reserved disk space, so that a quorum can still commit deletions and confirm
//! reads when the disks are almost full.
//!
//! The log is ordered, so a follower that refuses one write also blocks every deletion behind it. Therefore it is the
//! leader that refuses writes, and a follower takes what the leader has accepted out of its reserve. The follower tells
//! the leader that it is short of space by rejecting an append once. The leader refuses writes for a while if a quorum
//! would need such a follower.
//!
//! Most deletions also update objects. The API marks those writes, and `journal_reserve.rs` limits them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use kactor_protocol::raft::RaftRejection;
use kactor_protocol::store::{ProposeError, Write};
use kactor_protocol::time::Deadline;
use kactor_state::Command;
use kactor_store::ReservePriority;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use openraft::{EntryPayload, Instant as _};

use crate::journal_reserve::{JournalReserve, JournalSpace};
use crate::log_store::{entry_size_bound, proposal_size_bound};
use crate::raft_log::RaftLog;
use crate::raft_types::{Entry, RaftCommand, TypeConfig};

/// A follower reports low space at most this often. It is longer than the leader's delay before it resends an append.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);
/// How long the leader believes a report. After that it accepts writes until the follower rejects one again.
const REPORT_VALIDITY: Duration = Duration::from_secs(10);

/// An append that arrives at a follower with less free space than its reserve.
#[derive(Debug, Clone, Copy)]
struct LowSpaceAppend {
    /// Whether the append leaves the last part of the reserve free.
    is_above_floor: bool,
    /// Whether the append fits into the space that the journal has already allocated.
    fits_in_journal: bool,
    /// Whether the first entry that takes space is committed, or `None` if there is no such entry.
    is_write_committed: Option<bool>,
    was_reported: bool,
}

impl LowSpaceAppend {
    fn is_accepted(self) -> bool {
        match self.is_write_committed {
            None => self.is_above_floor || self.fits_in_journal,
            Some(_) if !self.was_reported => false,
            // The rest of the reserve is only for a write that the quorum cannot commit without this replica.
            Some(is_committed) => self.is_above_floor || (self.fits_in_journal && !is_committed),
        }
    }
}

/// Returns true for compactions and deletions, without which space could not be freed through the API.
pub(crate) fn frees_space(command: &Command) -> bool {
    match command {
        Command::Compact { .. } => true,
        Command::Transact { proposal, .. } => {
            proposal.writes.iter().all(|it| matches!(it, Write::Delete { .. }))
        }
        _ => false,
    }
}

fn priority_of(entry: &Entry) -> Option<ReservePriority> {
    let EntryPayload::Normal(RaftCommand(command)) = &entry.payload else { return None };
    let Command::Transact { proposal, .. } = &**command else { return None };
    ReservePriority::of(proposal)
}

/// The entries of elections and membership changes are tiny, and no read is confirmed without them.
fn takes_space(entry: &Entry) -> bool {
    let EntryPayload::Normal(RaftCommand(command)) = &entry.payload else { return false };
    matches!(**command, Command::Transact { .. })
        && !frees_space(command)
        && priority_of(entry) < Some(ReservePriority::Deletion)
}

impl RaftLog {
    fn journal_space(&self) -> JournalSpace {
        let stats = &self.writer.stats;
        JournalSpace {
            now: self.env.monotonic(),
            segment_bytes: self.writer.segment_bytes,
            is_syncing: stats.syncing_since_us.load(Ordering::Relaxed) != 0,
            unused_bytes: stats.unused_bytes.load(Ordering::Relaxed),
        }
    }

    /// Admits a marked write while this leader rejects ordinary ones.
    pub(crate) async fn admit_from_reserve(
        &self,
        command: &Command,
        deadline: Deadline,
    ) -> Result<(), ProposeError> {
        let Command::Transact { proposal, .. } = command else { return Err(ProposeError::Full) };
        let priority = ReservePriority::of(proposal).ok_or(ProposeError::Full)?;
        self.wait_for_capacity(deadline).await?;
        let n_voters = self.raft.metrics().borrow_watched().membership_config.voter_ids().count();
        let (journal, n_bytes) = (self.journal_space(), proposal_size_bound(proposal) as u64);
        let is_admitted = self.journal_reserve.lock().admit(journal, n_voters, priority, n_bytes);
        if is_admitted { Ok(()) } else { Err(ProposeError::Full) }
    }

    /// Checks whether this follower has disk space for the entries. The leader resends rejected ones.
    pub(crate) fn check_append_space(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<(), RaftRejection> {
        let disk = &self.disk_space;
        if !disk.is_low() && self.journal_has_space() {
            *self.journal_reserve.lock() = JournalReserve::default();
            return Ok(());
        }
        // A new leader resends entries that this replica has, to find out where their logs match.
        let last_index = self.raft.metrics().borrow_watched().last_log_index;
        let missing = request.entries.iter().filter(|it| Some(it.log_id.index) > last_index);
        let n_bytes = missing.clone().map(entry_size_bound).sum::<usize>() as u64;
        let first_write = missing.clone().find(|it| takes_space(it));
        let (journal, mut reserve) = (self.journal_space(), self.journal_reserve.lock());
        let append = LowSpaceAppend {
            is_above_floor: self.journal_has_space()
                && disk.free_bytes() >= disk.floor_bytes() + n_bytes,
            fits_in_journal: reserve.fits(journal, ReservePriority::Recovery, n_bytes),
            is_write_committed: first_write.map(|it| Some(it.log_id) <= request.leader_commit),
            was_reported: first_write.is_none() || !disk.take_report_turn(REPORT_INTERVAL),
        };
        if !append.is_accepted() {
            return Err(RaftRejection::Full);
        }
        if !append.is_above_floor {
            reserve.take(journal, n_bytes);
            let deletions = missing.filter(|it| priority_of(it) == Some(ReservePriority::Deletion));
            reserve.count_deletions(deletions.map(entry_size_bound).sum::<usize>() as u64);
        }
        Ok(())
    }

    /// Returns whether so many followers are short of disk space that a write would need one of them.
    pub(crate) fn is_quorum_low_on_space(&self) -> bool {
        let low =
            self.peer_problems.full_since(self.env.monotonic().saturating_sub(REPORT_VALIDITY));
        if low.is_empty() {
            return false;
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let is_available = |id: &&u64| {
            let last_ack = metrics.heartbeat.as_ref().and_then(|it| it.get(*id).copied().flatten());
            let is_responding = last_ack.is_some_and(|it| it.elapsed() < REPORT_INTERVAL);
            **id == self.id.0 || (is_responding && !low.contains(*id))
        };
        metrics.membership_config.membership().get_joint_config().iter().any(|voters| {
            low.iter().any(|it| voters.contains(it))
                && voters.iter().filter(is_available).count() * 2 <= voters.len()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follower_uses_its_reserve_for_what_the_quorum_needs() {
        for (case, is_above_floor, fits_in_journal, is_write_committed, was_reported, expected) in [
            ("deletions", false, true, None, false, true),
            ("too many deletions", false, false, None, false, false),
            ("the first write reports low space", true, true, Some(false), false, false),
            ("the resent write", true, false, Some(true), true, true),
            ("a write that the others committed", false, true, Some(true), true, false),
            ("a write that blocks the log", false, true, Some(false), true, true),
            ("a write that does not fit", false, false, Some(false), true, false),
        ] {
            let append = LowSpaceAppend {
                is_above_floor,
                fits_in_journal,
                is_write_committed,
                was_reported,
            };
            assert_eq!(append.is_accepted(), expected, "{case}");
        }
    }
}
