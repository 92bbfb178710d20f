//! Checks that a quorum has answered requests that the leader sent after a linearizable read arrived (Raft
//! dissertation, section 6.4).
//!
//! openraft checks this too, but it credits an acknowledgment to every queued append with the same last entry, even to
//! one that was never sent. With pipelined appends, late acknowledgments would let a deposed leader serve a stale read.
//! Here each response counts only for its own request, and the order comes from a counter instead of a clock.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

/// The position of a read or an append among all those of this process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SequenceNumber(u64);

/// A point in a leader's term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TermPosition {
    pub term: u64,
    pub sequence: SequenceNumber,
}

#[derive(Default)]
pub(crate) struct ReadQuorum {
    next_sequence: AtomicU64,
    /// For each peer, the latest append that it answered without reporting a higher vote.
    answered: Mutex<BTreeMap<u64, TermPosition>>,
    changed: Notify,
}

impl ReadQuorum {
    /// Call it when a read arrives, and before an append is sent.
    pub fn next_sequence(&self) -> SequenceNumber {
        SequenceNumber(self.next_sequence.fetch_add(1, Ordering::SeqCst))
    }

    /// Records that `peer` accepted this leader's vote when it handled the append that was sent at `sent`.
    pub fn record_answer(&self, peer: u64, sent: TermPosition) {
        let mut answered = self.lock();
        let latest = answered.entry(peer).or_insert(sent);
        *latest = sent.max(*latest);
        drop(answered);
        self.changed.notify_waiters();
    }

    /// Waits until a majority of each voter set has answered an append that was sent after `read`, in the same term.
    pub async fn wait_confirmed(
        &self,
        leader: u64,
        voter_sets: &[BTreeSet<u64>],
        read: TermPosition,
    ) {
        loop {
            let mut changed = pin!(self.changed.notified());
            changed.as_mut().enable();
            if self.is_confirmed(leader, voter_sets, read) {
                return;
            }
            changed.await;
        }
    }

    fn is_confirmed(&self, leader: u64, voter_sets: &[BTreeSet<u64>], read: TermPosition) -> bool {
        let answered = self.lock();
        let has_answered = |id: &&u64| {
            **id == leader || answered.get(id).is_some_and(|it| it.term == read.term && *it > read)
        };
        !voter_sets.is_empty()
            && voter_sets
                .iter()
                .all(|voters| 2 * voters.iter().filter(has_answered).count() > voters.len())
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, TermPosition>> {
        self.answered.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A peer, and the term and sequence number of the append that it answered.
    type Answer = (u64, u64, u64);
    type VoterSets = &'static [&'static [u64]];

    #[test]
    fn read_needs_later_answers_from_a_majority_of_each_voter_set() {
        let cases: [(VoterSets, &[Answer], bool); 10] = [
            (&[&[1]], &[], true),
            (&[&[1, 2, 3]], &[], false),
            (&[&[1, 2, 3]], &[(2, 5, 11)], true),
            (&[&[1, 2, 3]], &[(2, 5, 11), (2, 5, 9)], true),
            (&[&[1, 2, 3]], &[(2, 5, 9), (3, 5, 8)], false),
            (&[&[1, 2, 3]], &[(2, 4, 11), (3, 6, 12)], false),
            (&[&[1, 2, 3]], &[(4, 5, 11)], false),
            (&[&[2, 3]], &[(2, 5, 11)], false),
            (&[&[1, 2, 3], &[1, 4, 5]], &[(2, 5, 11)], false),
            (&[&[1, 2, 3], &[1, 4, 5]], &[(2, 5, 11), (5, 5, 12)], true),
        ];
        let at = |term, sequence| TermPosition { term, sequence: SequenceNumber(sequence) };
        for (voter_sets, answers, expected) in cases {
            let quorum = ReadQuorum::default();
            answers.iter().for_each(|it| quorum.record_answer(it.0, at(it.1, it.2)));
            let sets: Vec<_> = voter_sets.iter().map(|it| it.iter().copied().collect()).collect();
            assert_eq!(quorum.is_confirmed(1, &sets, at(5, 10)), expected, "{sets:?} {answers:?}");
        }
    }
}
