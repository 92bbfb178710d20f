//! The leader lease: a leader may act only while a quorum has responded recently.
//!
//! A partitioned leader does not learn that another was elected. Its proposals cannot commit, but its leader-only
//! actors would keep planning from stale state and waiting on writes. So its leader epoch (the fencing token that those
//! actors attach to their writes) is deactivated once no quorum has acknowledged anything for the lease duration, and
//! reactivated when a quorum responds again in the same term. This module is pure; `raft_log.rs` polls it. A single
//! voter is its own quorum and needs no clock.

use std::time::Duration;

use kactor_protocol::ids::LeaderEpoch;

/// After a heartbeat, followers do not vote for another candidate for this long (Raft's maximum election timeout). They
/// start an election between half a lease and a full lease later, so a dead leader is replaced within a second.
pub(crate) const LEASE: Duration = Duration::from_millis(500);
/// How often a leader with peers checks its lease. It is short enough that the old leader stops before a new one
/// starts.
pub(crate) const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// This replica's Raft role and lease at one point in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LeaseStatus {
    pub is_leader: bool,
    pub term: u64,
    pub n_voters: usize,
    /// Time since the last quorum acknowledgment in this term, if there was one.
    pub since_quorum_ack: Option<Duration>,
}

impl LeaseStatus {
    /// Returns the leader epoch that leader-only actors may use now. `started` holds the term and the epoch of the last
    /// leader epoch that this replica started.
    pub fn active_epoch(&self, started: Option<(u64, LeaderEpoch)>) -> Option<LeaderEpoch> {
        let (term, leader_epoch) = started?;
        (self.is_leader && term == self.term && self.has_quorum()).then_some(leader_epoch)
    }

    fn has_quorum(&self) -> bool {
        let is_recent = |it: Duration| it < LEASE;
        self.n_voters == 1 || self.since_quorum_ack.is_some_and(is_recent)
    }

    /// Returns whether the lease can expire through the passage of time alone.
    pub fn can_expire(&self) -> bool {
        self.is_leader && self.n_voters != 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STARTED: Option<(u64, LeaderEpoch)> = Some((7, LeaderEpoch(3)));

    fn status(n_voters: usize, since_ack_ms: Option<u64>) -> LeaseStatus {
        let since_quorum_ack = since_ack_ms.map(Duration::from_millis);
        LeaseStatus { is_leader: true, term: 7, n_voters, since_quorum_ack }
    }

    #[test]
    fn lease_expires_without_quorum_ack() {
        assert_eq!(status(3, Some(0)).active_epoch(STARTED), Some(LeaderEpoch(3)));
        assert_eq!(status(3, Some(499)).active_epoch(STARTED), Some(LeaderEpoch(3)));
        assert_eq!(status(3, Some(500)).active_epoch(STARTED), None);
        assert_eq!(status(3, None).active_epoch(STARTED), None, "no quorum has responded yet");
        assert_eq!(
            status(3, Some(40)).active_epoch(STARTED),
            Some(LeaderEpoch(3)),
            "the same leader epoch resumes"
        );
        assert!(status(3, Some(0)).can_expire());
    }

    #[test]
    fn single_voter_lease_never_expires() {
        assert_eq!(status(1, None).active_epoch(STARTED), Some(LeaderEpoch(3)));
        assert_eq!(status(1, Some(90_000)).active_epoch(STARTED), Some(LeaderEpoch(3)));
        assert!(!status(1, None).can_expire(), "an idle host needs no lease timer");
    }

    #[test]
    fn epoch_is_inactive_in_later_term_or_on_follower() {
        let later = LeaseStatus { term: 8, ..status(3, Some(0)) };
        let follower = LeaseStatus { is_leader: false, ..status(3, Some(0)) };
        assert_eq!((later.active_epoch(STARTED), follower.active_epoch(STARTED)), (None, None));
        assert_eq!(status(1, None).active_epoch(None), None, "no epoch was started");
        assert!(!follower.can_expire());
    }
}
