//! Which batches the archive has, and which of them it must give up. Pure.
//!
//! The batches are contiguous, and the first one holds the entry after the last abandoned one.

use std::collections::VecDeque;
use std::time::Duration;

/// Entries may contain Secrets that have since been deleted.
const AGE_MAX: Duration = Duration::from_secs(3600);
/// Most objects compress to less. sled writes each byte about three times.
const CHEAP_BYTES_PER_ENTRY: u64 = 200;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct BatchInfo {
    pub first: u64,
    pub last: u64,
    /// An upper bound on the size before compression.
    pub entry_bytes: u64,
    pub stored_bytes: u64,
    /// The CRC-32C of the stored bytes.
    pub crc: u32,
    /// Monotonic.
    pub written_at: Duration,
}

impl BatchInfo {
    /// Whether to write the batch although no follower is known to need it. Data that does not compress would be
    /// written to the disk a third time, after the journal and the checkpoint.
    pub fn is_cheap(&self) -> bool {
        self.stored_bytes <= (self.last + 1 - self.first) * CHEAP_BYTES_PER_ENTRY
    }
}

#[derive(Debug)]
pub(super) struct ArchiveIndex {
    abandoned: Option<u64>,
    batches: VecDeque<BatchInfo>,
}

impl ArchiveIndex {
    pub fn after(abandoned: Option<u64>) -> Self {
        Self { abandoned, batches: VecDeque::new() }
    }

    pub fn abandoned(&self) -> Option<u64> {
        self.abandoned
    }

    /// The first entry that is neither archived nor abandoned.
    pub fn next_index(&self) -> u64 {
        self.batches.back().map(|it| it.last).or(self.abandoned).map_or(0, |it| it + 1)
    }

    pub fn first_key(&self) -> Option<u64> {
        self.batches.front().map(|it| it.first)
    }

    pub fn stored_bytes(&self) -> u64 {
        self.batches.iter().map(|it| it.stored_bytes).sum()
    }

    pub fn find(&self, index: u64) -> Option<BatchInfo> {
        let position = self.batches.partition_point(|it| it.last < index);
        self.batches.get(position).filter(|it| it.first <= index).copied()
    }

    /// Whether a follower may lack this entry and can still catch up from the log. `matched` has the last entry of each
    /// follower, if it is known.
    pub fn is_needed(&self, index: u64, matched: &[Option<u64>]) -> bool {
        let servable = self.abandoned.unwrap_or(0)..index;
        matched.iter().any(|it| it.is_none_or(|it| servable.contains(&it)))
    }

    /// Adds a written batch, unless it was abandoned during the write.
    pub fn push(&mut self, batch: BatchInfo) {
        assert!(batch.first <= self.next_index(), "the archive has no gaps");
        if Some(batch.last) > self.abandoned {
            self.batches.push_back(batch);
        }
    }

    /// Returns whether that is news.
    pub fn abandon(&mut self, index: u64) -> bool {
        self.batches.drain(..self.batches.partition_point(|it| it.last <= index));
        let is_new = Some(index) > self.abandoned;
        self.abandoned = self.abandoned.max(Some(index));
        is_new
    }

    /// Abandons the oldest batches until the rest are within the limits.
    pub fn trim(&mut self, entry_bytes_max: u64, now: Duration) {
        let (mut entry_bytes, mut stored_bytes) = (0, 0);
        let newest_excess = self.batches.iter().rev().find(|it| {
            entry_bytes += it.entry_bytes;
            stored_bytes += it.stored_bytes;
            entry_bytes > entry_bytes_max
                || stored_bytes > entry_bytes_max / 4
                || now.saturating_sub(it.written_at) >= AGE_MAX
        });
        if let Some(last) = newest_excess.map(|it| it.last) {
            self.abandon(last);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Entries `10 * nth + 1` to `10 * nth + 10`, written after `nth` minutes.
    fn batch(nth: u32, stored_bytes: u64) -> BatchInfo {
        let (first, written_at) = (u64::from(nth) * 10 + 1, MINUTE * nth);
        BatchInfo { first, last: first + 9, entry_bytes: 1000, stored_bytes, crc: 0, written_at }
    }

    fn three_batches(stored_bytes: u64) -> ArchiveIndex {
        let mut index = ArchiveIndex::after(Some(0));
        (0..3).for_each(|nth| index.push(batch(nth, stored_bytes)));
        index
    }

    #[test]
    fn oldest_batches_go_when_a_limit_is_reached() {
        for (case, stored_bytes, entry_bytes_max, minutes, abandoned) in [
            ("within all limits", 100, 3000, 59, 0),
            ("too many entries", 100, 2999, 2, 10),
            ("too large on the disk", 400, 3000, 2, 20),
            ("too old", 100, 3000, 61, 20),
            ("nothing fits", 100, 999, 2, 30),
        ] {
            let mut index = three_batches(stored_bytes);
            index.trim(entry_bytes_max, MINUTE * minutes);
            assert_eq!(index.abandoned(), Some(abandoned), "{case}");
            assert_eq!(index.first_key(), (abandoned < 30).then_some(abandoned + 1), "{case}");
            assert_eq!(index.next_index(), 31, "{case}");
        }
    }

    #[test]
    fn entries_are_found_until_their_whole_batch_is_abandoned() {
        let mut index = three_batches(100);
        assert!(index.abandon(15));
        assert!(!index.abandon(12));
        let found = [10, 11, 20, 21, 30, 31].map(|it| index.find(it).map(|it| it.first));
        assert_eq!(found, [None, Some(11), Some(11), Some(21), Some(21), None]);
    }

    #[test]
    fn entry_is_needed_by_a_follower_that_the_log_can_still_serve() {
        for (matched, expected) in [
            (&[][..], false),
            (&[Some(50), Some(60)], false),
            (&[Some(60), Some(49)], true),
            (&[Some(10)], true),
            (&[Some(9)], false),
            (&[None], true),
        ] {
            assert_eq!(
                ArchiveIndex::after(Some(10)).is_needed(50, matched),
                expected,
                "{matched:?}"
            );
        }
    }

    #[test]
    fn batch_that_was_abandoned_during_its_write_is_dropped() {
        for (abandoned, first_key, next_index) in [(35, Some(31), 41), (70, None, 71)] {
            let mut index = three_batches(100);
            index.abandon(abandoned);
            index.push(batch(3, 100));
            assert_eq!((index.first_key(), index.next_index()), (first_key, next_index));
        }
    }
}
