//! A map whose entries expire, bounded by their number and optionally by their size.
//!
//! When it is full, the entries closest to expiry are evicted, so a flood of new keys costs cache misses but no
//! additional memory.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// An entry may take this fraction of the size limit, so that a single large entry cannot evict many others.
const ENTRY_SIZE_DIVISOR: usize = 64;

/// All times are from `Env`'s monotonic clock.
pub struct TtlCache<K, V> {
    entries: BTreeMap<K, TtlEntry<V>>,
    by_expiry: BTreeSet<(Duration, K)>,
    len_bytes: usize,
    len_max: usize,
    bytes_max: usize,
}

struct TtlEntry<V> {
    value: V,
    expires_at: Duration,
    len_bytes: usize,
}

impl<K: Ord + Clone, V> TtlCache<K, V> {
    pub fn new(len_max: usize) -> Self {
        Self::with_bytes_max(len_max, usize::MAX)
    }

    /// Also limits the sum of the sizes that are passed to `insert_sized`.
    pub fn with_bytes_max(len_max: usize, bytes_max: usize) -> Self {
        assert!(len_max > 0, "the cache capacity must be positive");
        Self {
            entries: BTreeMap::new(),
            by_expiry: BTreeSet::new(),
            len_bytes: 0,
            len_max,
            bytes_max,
        }
    }

    pub fn get(&self, key: &K, now: Duration) -> Option<&V> {
        self.entries.get(key).filter(|it| now < it.expires_at).map(|it| &it.value)
    }

    pub fn insert(&mut self, key: K, value: V, now: Duration, ttl: Duration) {
        self.insert_sized(key, value, 0, now, ttl);
    }

    /// Removes the key's previous value even if the new one is too large to be cached.
    pub fn insert_sized(
        &mut self,
        key: K,
        value: V,
        len_bytes: usize,
        now: Duration,
        ttl: Duration,
    ) {
        self.remove(&key);
        if ttl.is_zero() || len_bytes > self.bytes_max / ENTRY_SIZE_DIVISOR {
            return;
        }
        while let Some((expires_at, first)) = self.by_expiry.first()
            && (*expires_at <= now
                || self.entries.len() >= self.len_max
                || self.len_bytes + len_bytes > self.bytes_max)
        {
            self.remove(&first.clone());
        }
        let expires_at = now.saturating_add(ttl);
        self.by_expiry.insert((expires_at, key.clone()));
        self.entries.insert(key, TtlEntry { value, expires_at, len_bytes });
        self.len_bytes += len_bytes;
    }

    fn remove(&mut self, key: &K) {
        if let Some((key, entry)) = self.entries.remove_entry(key) {
            self.by_expiry.remove(&(entry.expires_at, key));
            self.len_bytes -= entry.len_bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENTRIES_MAX: usize = 100;
    const BYTES_MAX: usize = 1 << 20;
    const ENTRY_BYTES_MAX: usize = BYTES_MAX / ENTRY_SIZE_DIVISOR;

    #[test]
    fn replacing_an_entry_of_a_full_cache_evicts_nothing() {
        let (mut cache, secs) = (TtlCache::new(2), Duration::from_secs);
        cache.insert("a", 1, secs(0), secs(10));
        cache.insert("b", 2, secs(0), secs(20));
        cache.insert("b", 3, secs(0), secs(30));
        assert_eq!(["a", "b"].map(|it| cache.get(&it, secs(1))), [Some(&1), Some(&3)]);
    }

    #[test]
    fn entry_expires_after_ttl() {
        let (mut cache, secs) =
            (TtlCache::with_bytes_max(ENTRIES_MAX, BYTES_MAX), Duration::from_secs);
        cache.insert_sized(1, "old", 1, secs(0), secs(100));
        cache.insert_sized(1, "new", 1, secs(10), secs(5));
        cache.insert_sized(2, "zero ttl", 1, secs(10), secs(0));
        cache.insert_sized(3, "too long", ENTRY_BYTES_MAX + 1, secs(10), secs(5));
        assert_eq!(cache.get(&1, secs(14)), Some(&"new"));
        assert_eq!(cache.get(&1, secs(15)), None);
        assert_eq!((cache.entries.len(), cache.by_expiry.len(), cache.len_bytes), (1, 1, 1));
        cache.insert_sized(4, "forever", 2, secs(15), Duration::MAX);
        assert_eq!((cache.entries.len(), cache.len_bytes), (1, 2), "expired entries are evicted");
    }

    #[test]
    fn evicts_entry_closest_to_expiry() {
        for (len_bytes, capacity) in [(1, ENTRIES_MAX), (ENTRY_BYTES_MAX, 64)] {
            let (mut cache, secs) =
                (TtlCache::with_bytes_max(ENTRIES_MAX, BYTES_MAX), Duration::from_secs);
            cache.insert_sized(0, 0, len_bytes, secs(0), secs(300));
            for nth in 1..=capacity {
                cache.insert_sized(nth, nth, len_bytes, secs(0), secs(30));
            }
            assert_eq!(cache.entries.len(), capacity);
            let values = [0, 1, capacity].map(|it| cache.get(&it, secs(1)).copied());
            assert_eq!(values, [Some(0), None, Some(capacity)]);
        }
    }
}
