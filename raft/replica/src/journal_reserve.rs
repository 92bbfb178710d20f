//! Divides the journal's preallocated space among the writes that a full disk still accepts. No I/O.
//!
//! A pod can take every free block, but not what the journal has allocated: at least half a segment when the disk
//! fills. No checkpoint can renew that space, so each priority must leave a part of it to the higher ones.

use std::time::Duration;

use kactor_store::ReservePriority;

/// An admitted entry has reached the journal's writer after this time, or never will.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// The journal at one moment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct JournalSpace {
    pub now: Duration,
    pub segment_bytes: u64,
    /// What can be written without allocating.
    pub unused_bytes: u64,
    pub is_syncing: bool,
}

impl JournalSpace {
    fn bytes_to_leave(self, priority: ReservePriority) -> u64 {
        let sixteenths = match priority {
            ReservePriority::Upkeep => 7,
            ReservePriority::Deletion => 4,
            // The rest is for elections and restarts. A journal that cannot write ends the process.
            ReservePriority::Recovery => 1,
        };
        self.segment_bytes / 16 * sixteenths
    }
}

/// The use of the reserve since this replica last accepted ordinary writes.
#[derive(Debug, Default)]
pub(crate) struct JournalReserve {
    /// When the last entry was admitted, and the space that is unused once it is written.
    last_admission: Option<(Duration, u64)>,
    deletion_bytes: u64,
}

impl JournalReserve {
    fn unused_bytes(&self, journal: JournalSpace) -> u64 {
        let is_unsettled = |at: Duration| journal.is_syncing || journal.now < at + SETTLE_TIME;
        let expected = self.last_admission.filter(|it| is_unsettled(it.0));
        expected.map_or(journal.unused_bytes, |it| it.1.min(journal.unused_bytes))
    }

    pub fn fits(&self, journal: JournalSpace, priority: ReservePriority, n_bytes: u64) -> bool {
        self.unused_bytes(journal) >= n_bytes + journal.bytes_to_leave(priority)
    }

    /// Counts entries that are about to be appended.
    pub fn take(&mut self, journal: JournalSpace, n_bytes: u64) {
        let unused_bytes = self.unused_bytes(journal).saturating_sub(n_bytes);
        self.last_admission = Some((journal.now, unused_bytes));
    }

    /// A follower counts deletions too, because it may be the next leader.
    pub fn count_deletions(&mut self, n_bytes: u64) {
        self.deletion_bytes += n_bytes;
    }

    /// Decides on the leader whether an entry may use the reserve, and counts it if so.
    pub fn admit(
        &mut self,
        journal: JournalSpace,
        n_voters: usize,
        priority: ReservePriority,
        n_bytes: u64,
    ) -> bool {
        // The leader knows of another voter only that it had half a segment.
        let suits_other_voters = match priority {
            ReservePriority::Upkeep => false,
            ReservePriority::Deletion => {
                let needed = self.deletion_bytes + n_bytes + journal.bytes_to_leave(priority);
                needed <= journal.segment_bytes / 2
            }
            ReservePriority::Recovery => true,
        };
        if (n_voters > 1 && !suits_other_voters) || !self.fits(journal, priority, n_bytes) {
            return false;
        }
        self.take(journal, n_bytes);
        if priority == ReservePriority::Deletion {
            self.count_deletions(n_bytes);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use kactor_store::ReservePriority::{Deletion, Recovery, Upkeep};

    use super::*;

    fn journal(seconds: u64, unused_bytes: u64, is_syncing: bool) -> JournalSpace {
        let now = Duration::from_secs(seconds);
        JournalSpace { now, segment_bytes: 160, unused_bytes, is_syncing }
    }

    #[test]
    fn a_flood_of_each_priority_leaves_space_for_the_next() {
        for (n_voters, unused_bytes, expected) in [
            (1, 80, [10, 30, 30]),
            (1, 160, [90, 30, 30]),
            (1, 25, [0, 0, 15]),
            (3, 80, [0, 40, 30]),
            (3, 160, [0, 40, 110]),
        ] {
            let (mut reserve, space) = (JournalReserve::default(), journal(0, unused_bytes, false));
            let admitted = [Upkeep, Deletion, Recovery]
                .map(|it| (0..200).filter(|_| reserve.admit(space, n_voters, it, 1)).count());
            assert_eq!(admitted, expected, "{n_voters} voters, {unused_bytes} bytes");
        }
    }

    #[test]
    fn an_admitted_entry_counts_until_the_journal_would_show_it() {
        let mut reserve = JournalReserve::default();
        reserve.take(journal(10, 80, false), 30);
        for (case, space, expected) in [
            ("on its way", journal(11, 80, false), 50),
            ("written", journal(11, 50, false), 50),
            ("others were written too", journal(11, 45, false), 45),
            ("behind a slow sync", journal(20, 80, true), 50),
            ("never appended", journal(20, 80, false), 80),
        ] {
            assert_eq!(reserve.unused_bytes(space), expected, "{case}");
        }
    }
}
