//! A file's contents with crash semantics: durable and cached bytes, tracked per sector.

use std::collections::BTreeSet;

use crate::rng::SimRng;

/// The disk's unit of writing.
pub const SECTOR_BYTES: usize = 512;

/// Whether a crash can tear a sector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TornWrites {
    /// Any subset of the unsynced sectors is written, each one atomically.
    BetweenSectors,
    /// A sector may also be partly written: new bytes up to some offset, old bytes after it.
    InsideSectors,
}

/// The data that a sync in progress will make durable.
pub(crate) struct PendingSync {
    sectors: Vec<(usize, Vec<u8>)>,
    len: usize,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Sectors {
    /// The page cache, which reads return.
    cached: Vec<u8>,
    durable: Vec<u8>,
    /// Sectors that may differ from their durable contents.
    dirty: BTreeSet<usize>,
}

impl Sectors {
    pub(crate) fn len(&self) -> usize {
        self.cached.len()
    }

    pub(crate) fn read(&self, offset: usize, out: &mut [u8]) -> usize {
        let rest = self.cached.get(offset..).unwrap_or_default();
        let n = rest.len().min(out.len());
        out[..n].copy_from_slice(&rest[..n]);
        n
    }

    pub(crate) fn write(&mut self, offset: usize, data: &[u8]) {
        let end = offset + data.len();
        if end > self.cached.len() {
            self.set_len(end);
        }
        self.cached[offset..end].copy_from_slice(data);
        self.mark_dirty(offset, end);
    }

    pub(crate) fn set_len(&mut self, len: usize) {
        let before = self.cached.len();
        self.cached.resize(len, 0);
        self.mark_dirty(before.min(len), before.max(len));
    }

    fn mark_dirty(&mut self, from: usize, to: usize) {
        if from < to {
            self.dirty.extend(from / SECTOR_BYTES..=(to - 1) / SECTOR_BYTES);
        }
    }

    pub(crate) fn snapshot(&self) -> PendingSync {
        let sectors = self.dirty.iter().map(|it| (*it, sector(&self.cached, *it).to_vec()));
        PendingSync { sectors: sectors.collect(), len: self.cached.len() }
    }

    /// Completes the sync that started at `snapshot`. Later writes stay unsynced.
    pub(crate) fn complete_sync(&mut self, snapshot: PendingSync) {
        self.durable.resize(snapshot.len, 0);
        for (nth, bytes) in snapshot.sectors {
            let offset = nth * SECTOR_BYTES;
            if offset + bytes.len() <= self.durable.len() {
                self.durable[offset..offset + bytes.len()].copy_from_slice(&bytes);
            }
            if sector(&self.cached, nth) == bytes {
                self.dirty.remove(&nth);
            }
        }
    }

    /// Simulates a failed sync: all sectors are marked clean, as on Linux, but only some are written.
    pub(crate) fn fail_sync(&mut self, rng: &SimRng) {
        for nth in std::mem::take(&mut self.dirty) {
            if rng.percent_chance(50) {
                self.persist(nth, SECTOR_BYTES);
            }
        }
    }

    /// Simulates power loss. Durable bytes are kept; each unsynced sector, and the new length, is kept or lost at
    /// random.
    pub(crate) fn crash(&mut self, rng: &SimRng, torn: TornWrites) {
        let len_before = self.durable.len();
        for nth in std::mem::take(&mut self.dirty) {
            match rng.below(3) {
                0 => {}
                1 if torn == TornWrites::InsideSectors => {
                    let n_bytes = rng.below(SECTOR_BYTES as u64) as usize;
                    self.persist(nth, n_bytes);
                }
                _ => self.persist(nth, SECTOR_BYTES),
            }
        }
        let cached_len = self.cached.len();
        if rng.percent_chance(50) && cached_len != len_before {
            // Apply the new length: extend with zeros, or truncate.
            self.durable.resize(cached_len, 0);
        }
        self.cached = self.durable.clone();
    }

    /// Writes the first `n_bytes` of a cached sector to disk, extending the file if needed.
    fn persist(&mut self, nth: usize, n_bytes: usize) {
        let bytes = sector(&self.cached, nth);
        let (offset, n) = (nth * SECTOR_BYTES, bytes.len().min(n_bytes));
        if n == 0 {
            return;
        }
        if self.durable.len() < offset + n {
            self.durable.resize(offset + n, 0);
        }
        self.durable[offset..offset + n].copy_from_slice(&self.cached[offset..offset + n]);
    }

    /// Flips a bit in both the durable and the cached copy.
    pub(crate) fn flip(&mut self, offset: usize, bit: u32) {
        for bytes in [&mut self.cached, &mut self.durable] {
            if let Some(byte) = bytes.get_mut(offset) {
                *byte ^= 1 << (bit % 8);
            }
        }
    }
}

fn sector(bytes: &[u8], nth: usize) -> &[u8] {
    let offset = (nth * SECTOR_BYTES).min(bytes.len());
    &bytes[offset..bytes.len().min(offset + SECTOR_BYTES)]
}
