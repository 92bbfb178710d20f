//! How a learner finds that the only voter's disk was rolled back. That voter syncs every entry before it commits it,
//! and no other leader exists that could notice the loss.

use kactor_protocol::ids::ReplicaId;
use kactor_protocol::raft::{LogId, RaftVote};

/// What a learner knows to be committed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CommittedLog {
    /// `None` if the cluster has several voters.
    pub only_voter: Option<ReplicaId>,
    /// The last entry that the learner has applied.
    pub applied: LogId,
}

impl CommittedLog {
    /// Returns an applied entry that `peer` committed as the only voter, if its disk lacked that entry when its process
    /// started. `vote` and `last` are what it found on its disk.
    pub fn entry_lost_by_only_voter(
        self,
        peer: ReplicaId,
        vote: Option<RaftVote>,
        last: Option<LogId>,
    ) -> Option<u64> {
        let Self { only_voter, applied } = self;
        // An entry of any other term may have been written after the peer started.
        let was_leader =
            vote == Some(RaftVote { term: applied.term, voted_for: peer, committed: true });
        (only_voter == Some(peer) && was_leader && last < Some(applied)).then_some(applied.index)
    }

    /// Returns false if `sender` is the only voter and has another entry where the learner has applied one. `ids` are
    /// entries of the sender's log.
    pub fn keeps_applied(self, sender: ReplicaId, mut ids: impl Iterator<Item = LogId>) -> bool {
        // Terms do not decrease along a log, so no applied entry has a higher term than the last one.
        self.only_voter != Some(sender)
            || !ids.any(|it| it.index <= self.applied.index && it.term > self.applied.term)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: ReplicaId = ReplicaId(1);

    fn id(term: u64, index: u64) -> LogId {
        LogId { term, index }
    }

    fn committed_log(only_voter: Option<u64>) -> CommittedLog {
        CommittedLog { only_voter: only_voter.map(ReplicaId), applied: id(3, 10) }
    }

    #[test]
    fn entry_is_lost_only_if_the_only_voter_led_its_term_and_lacks_it() {
        let vote = |term, replica, committed| {
            Some(RaftVote { term, voted_for: ReplicaId(replica), committed })
        };
        for (only_voter, vote, last, expected) in [
            (Some(1), vote(3, 1, true), Some(id(3, 9)), Some(10)),
            (Some(1), vote(3, 1, true), Some(id(2, 12)), Some(10)),
            (Some(1), vote(3, 1, true), None, Some(10)),
            (Some(1), vote(3, 1, true), Some(id(3, 10)), None),
            (Some(1), vote(2, 1, true), Some(id(2, 5)), None),
            (Some(1), vote(4, 1, true), Some(id(3, 9)), None),
            (Some(1), vote(3, 1, false), Some(id(2, 5)), None),
            (Some(1), vote(3, 2, true), Some(id(3, 9)), None),
            (Some(1), None, None, None),
            (Some(2), vote(3, 1, true), Some(id(3, 9)), None),
            (None, vote(3, 1, true), Some(id(3, 9)), None),
        ] {
            let lost = committed_log(only_voter).entry_lost_by_only_voter(PEER, vote, last);
            assert_eq!(lost, expected, "{only_voter:?} {vote:?} {last:?}");
        }
    }

    #[test]
    fn only_a_later_term_at_an_applied_index_is_a_conflict() {
        for (only_voter, ids, expected) in [
            (Some(1), vec![], true),
            (Some(1), vec![id(2, 4), id(3, 5)], true),
            (Some(1), vec![id(3, 10), id(4, 11)], true),
            (Some(1), vec![id(4, 10)], false),
            (Some(1), vec![id(3, 6), id(4, 7)], false),
            (Some(2), vec![id(4, 10)], true),
            (None, vec![id(4, 10)], true),
        ] {
            let keeps = committed_log(only_voter).keeps_applied(PEER, ids.iter().copied());
            assert_eq!(keeps, expected, "{only_voter:?} {ids:?}");
        }
    }
}
