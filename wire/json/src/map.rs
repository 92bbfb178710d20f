//! A JSON object: entries in key order, shared between clones and copied on write.

use std::collections::BTreeMap;
use std::sync::Arc;

use ecow::EcoVec;

use crate::{SmolStr, Value};

mod iter;

pub use iter::{IntoIter, Iter, IterMut};

/// Larger maps are B-trees. Inserting into a slice takes linear time, and a client can send 300,000 keys in one map.
pub(crate) const SLICE_ENTRIES_MAX: usize = 48;

pub(crate) type Entry = (SmolStr, Value);

/// A JSON object. Mutable access copies the entries if a clone shares them; nested maps stay shared.
#[derive(Clone)]
pub struct Map {
    entries: Entries,
    /// A Bloom filter: the `key_bit` of every key that was inserted. Defaulting and validation look up hundreds of
    /// fields that an object does not have.
    key_filter: u64,
}

#[derive(Clone)]
enum Entries {
    Slice(EcoVec<Entry>),
    Tree(Arc<BTreeMap<SmolStr, Value>>),
}

impl Map {
    pub const fn new() -> Self {
        Self { entries: Entries::Slice(EcoVec::new()), key_filter: 0 }
    }

    #[inline]
    pub fn len(&self) -> usize {
        match &self.entries {
            Entries::Slice(entries) => entries.len(),
            Entries::Tree(entries) => entries.len(),
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether both maps are unchanged clones of one map, which implies that they are equal.
    pub fn ptr_eq(&self, other: &Map) -> bool {
        match (&self.entries, &other.entries) {
            (Entries::Slice(a), Entries::Slice(b)) => std::ptr::eq(a.as_slice(), b.as_slice()),
            (Entries::Tree(a), Entries::Tree(b)) => Arc::ptr_eq(a, b),
            _ => false,
        }
    }

    #[inline]
    fn may_contain(&self, key: &str) -> bool {
        self.key_filter & key_bit(key) != 0
    }

    pub fn get(&self, key: &str) -> Option<&Value> {
        if !self.may_contain(key) {
            return None;
        }
        match &self.entries {
            Entries::Slice(entries) => Some(&entries[position(entries, key)?].1),
            Entries::Tree(entries) => entries.get(key),
        }
    }

    /// Returns the value at a dotted path of keys, such as `spec.nodeName`.
    pub fn get_path(&self, path: &str) -> Option<&Value> {
        if !self.may_contain(path) {
            return None;
        }
        match path.bytes().position(|it| it == b'.') {
            None => self.get(path),
            Some(dot) => self.get(&path[..dot])?.as_object()?.get_path(&path[dot + 1..]),
        }
    }

    pub fn contains_key(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    pub fn get_mut(&mut self, key: &str) -> Option<&mut Value> {
        if !self.may_contain(key) {
            return None;
        }
        match &mut self.entries {
            Entries::Slice(entries) => {
                let index = position(entries, key)?;
                Some(&mut entries.make_mut()[index].1)
            }
            Entries::Tree(entries) if !entries.contains_key(key) => None,
            Entries::Tree(entries) => Arc::make_mut(entries).get_mut(key),
        }
    }

    /// Returns the key's value, after inserting `default` if the key is missing.
    pub fn get_or_insert(&mut self, key: &str, default: Value) -> &mut Value {
        if self.contains_key(key) {
            return self.get_mut(key).expect("the map contains the key");
        }
        self.insert_missing(key.into(), default)
    }

    /// Sets the key's value and returns the previous one.
    pub fn insert(&mut self, key: impl Into<SmolStr>, value: Value) -> Option<Value> {
        self.replace(key.into(), value)
    }

    /// Not generic, so that callers do not compile their own copies.
    fn replace(&mut self, key: SmolStr, value: Value) -> Option<Value> {
        if let Some(current) = self.get_mut(&key) {
            return Some(std::mem::replace(current, value));
        }
        self.insert_missing(key, value);
        None
    }

    fn insert_missing(&mut self, key: SmolStr, value: Value) -> &mut Value {
        self.key_filter |= key_bit(&key);
        if let Entries::Slice(entries) = &mut self.entries
            && entries.len() == SLICE_ENTRIES_MAX
        {
            self.entries = Entries::Tree(Arc::new(std::mem::take(entries).into_iter().collect()));
        }
        match &mut self.entries {
            Entries::Slice(entries) => {
                let index = entries.partition_point(|it| precedes(&it.0, &key));
                entries.insert(index, (key, value));
                &mut entries.make_mut()[index].1
            }
            Entries::Tree(entries) => Arc::make_mut(entries).entry(key).or_insert(value),
        }
    }

    pub fn remove(&mut self, key: &str) -> Option<Value> {
        match &mut self.entries {
            Entries::Slice(entries) => Some(entries.remove(position(entries, key)?).1),
            Entries::Tree(entries) if !entries.contains_key(key) => None,
            Entries::Tree(entries) => Arc::make_mut(entries).remove(key),
        }
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&SmolStr, &mut Value) -> bool) {
        self.retain_dyn(&mut keep);
    }

    fn retain_dyn(&mut self, keep: &mut dyn FnMut(&SmolStr, &mut Value) -> bool) {
        match &mut self.entries {
            Entries::Slice(entries) => entries.retain(|(key, value)| keep(key, value)),
            Entries::Tree(entries) => Arc::make_mut(entries).retain(keep),
        }
    }

    /// Moves `buffer[start..]` into a map without spare capacity. Of entries with the same key, the last one wins.
    pub(crate) fn from_tail(buffer: &mut Vec<Entry>, start: usize) -> Self {
        let is_strictly_sorted = |it: &[Entry]| it.is_sorted_by(|a, b| precedes(&a.0, &b.0));
        let tail = &mut buffer[start..];
        let fits_slice = tail.len() <= SLICE_ENTRIES_MAX
            && (is_strictly_sorted(tail) || {
                tail.sort_by(|a, b| a.0.cmp(&b.0));
                is_strictly_sorted(tail)
            });
        if fits_slice {
            let key_filter = tail.iter().fold(0, |bits, it| bits | key_bit(&it.0));
            return Self { entries: Entries::Slice(buffer.drain(start..).collect()), key_filter };
        }
        let mut map = Map::new();
        map.extend(buffer.drain(start..));
        map
    }
}

/// Hashes the first two bytes, so that a dotted path has the same bit as its first key.
#[inline]
fn key_bit(key: &str) -> u64 {
    match *key.as_bytes() {
        [first, second, ..] if first != b'.' && second != b'.' => {
            1 << ((11 * u32::from(first) + u32::from(second)) % 64)
        }
        _ => 1,
    }
}

/// A scan rejects most keys by their length, which beats a binary search at these sizes.
#[inline]
fn position(entries: &[Entry], key: &str) -> Option<usize> {
    entries.iter().position(|it| is_same_key(&it.0, key))
}

/// `a == b`, without a call to `memcmp` for keys of the usual lengths: their first and last words cover them.
#[inline]
pub fn is_same_key(a: &str, b: &str) -> bool {
    fn has_same_ends<const N: usize>(a: &[u8], b: &[u8]) -> bool {
        a.first_chunk::<N>() == b.first_chunk() && a.last_chunk::<N>() == b.last_chunk()
    }
    let (a, b) = (a.as_bytes(), b.as_bytes());
    a.len() == b.len()
        && match a.len() {
            4..8 => has_same_ends::<4>(a, b),
            8..16 => has_same_ends::<8>(a, b),
            16..=32 => has_same_ends::<16>(a, b),
            _ => a == b,
        }
}

/// `a < b` without a call to `memcmp`: keys usually differ within their first bytes.
#[inline]
fn precedes(a: &str, b: &str) -> bool {
    a.bytes().lt(b.bytes())
}

impl Default for Map {
    fn default() -> Self {
        Self::new()
    }
}

impl PartialEq for Map {
    fn eq(&self, other: &Map) -> bool {
        self.ptr_eq(other) || (self.len() == other.len() && self.iter().eq(other))
    }
}

impl Eq for Map {}

/// A missing key reads as null.
impl<K: AsRef<str> + ?Sized> std::ops::Index<&K> for Map {
    type Output = Value;

    fn index(&self, key: &K) -> &Value {
        self.get(key.as_ref()).unwrap_or_default()
    }
}

impl<K: Into<SmolStr>> Extend<(K, Value)> for Map {
    fn extend<I: IntoIterator<Item = (K, Value)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Into<SmolStr>> FromIterator<(K, Value)> for Map {
    fn from_iter<I: IntoIterator<Item = (K, Value)>>(entries: I) -> Self {
        let entries = entries.into_iter().map(|(key, value)| (key.into(), value));
        Self::from_tail(&mut entries.collect(), 0)
    }
}
