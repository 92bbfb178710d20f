//! A TTL cache, bounded by entry count and size. The entries closest to expiry are evicted first.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const ENTRIES_MAX: usize = 8192;
const BYTES_MAX: usize = 16 << 20;
/// Maximum size of one entry, so that a single large entry cannot evict many others.
const ENTRY_BYTES_MAX: usize = BYTES_MAX / 64;

/// The cache key: a digest of a TokenReview or SubjectAccessReview request, so that tokens themselves are not stored.
pub(super) type ReviewDigest = [u8; 32];

pub(super) struct TtlCache<T> {
    entries: BTreeMap<ReviewDigest, TtlEntry<T>>,
    by_expiry: BTreeSet<(Duration, ReviewDigest)>,
    len_bytes: usize,
}

struct TtlEntry<T> {
    value: T,
    expires_at: Duration,
    len_bytes: usize,
}

impl<T> TtlCache<T> {
    pub fn new() -> Self {
        Self { entries: BTreeMap::new(), by_expiry: BTreeSet::new(), len_bytes: 0 }
    }

    pub fn get(&self, key: &ReviewDigest, now: Duration) -> Option<&T> {
        self.entries.get(key).filter(|it| now < it.expires_at).map(|it| &it.value)
    }

    pub fn insert(
        &mut self,
        key: ReviewDigest,
        value: T,
        len_bytes: usize,
        now: Duration,
        ttl: Duration,
    ) {
        self.remove(&key);
        if ttl.is_zero() || len_bytes > ENTRY_BYTES_MAX {
            return;
        }
        while let Some((expires_at, first)) = self.by_expiry.first().copied()
            && (expires_at <= now
                || self.entries.len() >= ENTRIES_MAX
                || self.len_bytes + len_bytes > BYTES_MAX)
        {
            self.remove(&first);
        }
        let expires_at = now.saturating_add(ttl);
        self.entries.insert(key, TtlEntry { value, expires_at, len_bytes });
        self.by_expiry.insert((expires_at, key));
        self.len_bytes += len_bytes;
    }

    fn remove(&mut self, key: &ReviewDigest) {
        if let Some(it) = self.entries.remove(key) {
            self.by_expiry.remove(&(it.expires_at, *key));
            self.len_bytes -= it.len_bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(nth: usize) -> ReviewDigest {
        let mut key = ReviewDigest::default();
        key[..8].copy_from_slice(&(nth as u64).to_be_bytes());
        key
    }

    #[test]
    fn entry_expires_after_ttl() {
        let (mut cache, secs) = (TtlCache::new(), Duration::from_secs);
        cache.insert(key(1), "old", 1, secs(0), secs(100));
        cache.insert(key(1), "new", 1, secs(10), secs(5));
        cache.insert(key(2), "zero ttl", 1, secs(10), secs(0));
        cache.insert(key(3), "too long", ENTRY_BYTES_MAX + 1, secs(10), secs(5));
        assert_eq!(cache.get(&key(1), secs(14)), Some(&"new"));
        assert_eq!(cache.get(&key(1), secs(15)), None);
        assert_eq!((cache.entries.len(), cache.by_expiry.len(), cache.len_bytes), (1, 1, 1));
        cache.insert(key(4), "forever", 2, secs(15), Duration::MAX);
        assert_eq!((cache.entries.len(), cache.len_bytes), (1, 2), "expired entries are evicted");
    }

    #[test]
    fn evicts_entry_closest_to_expiry() {
        for (len_bytes, capacity) in [(1, ENTRIES_MAX), (ENTRY_BYTES_MAX, 64)] {
            let (mut cache, secs) = (TtlCache::new(), Duration::from_secs);
            cache.insert(key(0), 0, len_bytes, secs(0), secs(300));
            for nth in 1..=capacity {
                cache.insert(key(nth), nth, len_bytes, secs(0), secs(30));
            }
            assert_eq!(cache.entries.len(), capacity);
            let values = [0, 1, capacity].map(|it| cache.get(&key(it), secs(1)).copied());
            assert_eq!(values, [Some(0), None, Some(capacity)]);
        }
    }
}
