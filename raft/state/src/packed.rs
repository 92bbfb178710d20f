//! A compact form for objects that only wait to expire. A cluster keeps an hour of Events, five for each replaced pod.
//!
//! An object is packed once it has a single version, that version is not newer than the compaction revision, and its
//! body is mapped. It therefore exists at every readable revision, and no retained change refers to it. Readers get a
//! temporary `StoredObject`, and a write first moves the object back. Which objects are packed differs between
//! replicas, and affects no result.

use std::ops::Bound;
use std::sync::Arc;

use kactor_protocol::store::Key;
use kactor_protocol::time::Timestamp;

use crate::object::StoredObject;

mod block;
mod uuid;

use block::{Block, BlockReader, Entry};

/// Longer blocks take less memory, but a lookup decodes half of a block and a change encodes all of it again.
const BLOCK_LEN_MAX: usize = 64;

/// Objects in key order.
#[derive(Debug, Clone, Default)]
pub(crate) struct PackedObjects {
    /// None is empty. Clones of the state, which snapshots and checkpoints take, share them.
    blocks: Vec<Arc<Block>>,
}

fn is_before(key: &[u8], start: Bound<&str>) -> bool {
    match start {
        Bound::Included(start) => key < start.as_bytes(),
        Bound::Excluded(start) => key <= start.as_bytes(),
        Bound::Unbounded => false,
    }
}

impl PackedObjects {
    /// Returns the index of a block, and a reader at the first entry that is not skipped. All skipped keys must sort
    /// before the others.
    fn seek(&self, is_skipped: impl Fn(&[u8]) -> bool) -> Option<(usize, BlockReader<'_>)> {
        let index = self.blocks.partition_point(|it| is_skipped(it.last_key()));
        let mut reader = self.blocks.get(index)?.reader();
        while reader.advance() && is_skipped(reader.entry().key) {}
        Some((index, reader))
    }

    fn find(&self, key: &Key) -> Option<(usize, StoredObject)> {
        let key = key.as_str().as_bytes();
        let (index, reader) = self.seek(|it| it < key)?;
        let entry = reader.entry();
        (entry.key == key).then(|| (index, entry.unpack()))
    }

    pub fn get(&self, key: &Key) -> Option<StoredObject> {
        self.find(key).map(|(_, object)| object)
    }

    /// Returns the objects from `start` on, for as long as their keys start with `prefix`.
    pub fn range<'a>(
        &'a self,
        prefix: &'a str,
        start: Bound<&str>,
    ) -> impl Iterator<Item = StoredObject> + Clone + use<'a> {
        let mut position = self.seek(|key| is_before(key, start));
        std::iter::from_fn(move || {
            let (index, reader) = position.as_mut()?;
            let entry = reader.entry();
            let object = entry.key.starts_with(prefix.as_bytes()).then(|| entry.unpack())?;
            if !reader.advance() {
                let next = *index + 1;
                position = self.blocks.get(next).map(|it| (next, it.reader_at(0)));
            }
            Some(object)
        })
    }

    /// Counts the objects of `range`, and decodes only its first and last block.
    pub fn count(&self, prefix: &str, start: Bound<&str>) -> usize {
        let position = |found: Option<(usize, BlockReader<'_>)>| {
            found.map_or((self.blocks.len(), 0), |(index, reader)| (index, reader.nth()))
        };
        let (first_block, n_before) = position(self.seek(|key| is_before(key, start)));
        let (last_block, n_in_last) =
            position(self.seek(|key| is_before(key, start) || key.starts_with(prefix.as_bytes())));
        let blocks = self.blocks[first_block..last_block].iter();
        blocks.map(|it| it.n_entries()).sum::<usize>() + n_in_last - n_before
    }

    /// Adds or replaces an object. Returns `false` if it does not expire or is not mapped.
    pub fn insert(&mut self, object: &StoredObject) -> bool {
        let Some(entry) = Entry::pack(object) else { return false };
        if self.blocks.is_empty() {
            self.blocks.push(Arc::default());
        }
        let index = self.blocks.partition_point(|it| it.last_key() < entry.key);
        self.set_entry(index.min(self.blocks.len() - 1), entry.key, Some(entry));
        true
    }

    pub fn remove(&mut self, key: &Key) -> Option<StoredObject> {
        let (index, object) = self.find(key)?;
        self.set_entry(index, key.as_str().as_bytes(), None);
        Some(object)
    }

    fn set_entry(&mut self, index: usize, key: &[u8], entry: Option<Entry<'_>>) {
        let block = self.blocks[index].with_entry(key, entry);
        match block.n_entries() {
            0 => drop(self.blocks.remove(index)),
            1..=BLOCK_LEN_MAX => self.blocks[index] = Arc::new(block),
            _ => drop(self.blocks.splice(index..=index, block.halves().map(Arc::new))),
        }
    }

    pub fn next_expiry(&self) -> Option<Timestamp> {
        self.blocks.iter().map(|it| it.first_expiry()).min()
    }

    /// Returns the first `limit` objects that have expired by `now`, ordered by expiry time and then by key.
    pub fn expired(&self, now: Timestamp, limit: usize) -> impl Iterator<Item = StoredObject> {
        let first_expired = |mut all: Vec<(Timestamp, usize, usize)>| {
            all.sort_unstable();
            all.into_iter().take(limit)
        };
        // These objects are all in the `limit` blocks that expire first.
        let blocks = self.blocks.iter().enumerate().map(|(at, it)| (it.first_expiry(), at, 0));
        let mut entries = Vec::new();
        for (_, index, _) in first_expired(blocks.filter(|it| it.0 <= now).collect()) {
            let mut reader = self.blocks[index].reader();
            while reader.advance() {
                let expires_at = reader.entry().expires_at();
                entries.extend((expires_at <= now).then_some((expires_at, index, reader.nth())));
            }
        }
        first_expired(entries)
            .map(move |(_, index, nth)| self.blocks[index].reader_at(nth).entry().unpack())
    }
}
