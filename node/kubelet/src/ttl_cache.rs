//! A bounded map whose entries expire.
//!
//! When it is full, the entry that expires first is evicted, so a flood of new keys costs cache misses but no
//! additional memory.

use std::collections::BTreeMap;
use std::time::Duration;

/// All times are from `Env`'s monotonic clock.
pub struct TtlCache<K, V> {
    entries: BTreeMap<K, (Duration, V)>,
    len_max: usize,
}

impl<K: Ord + Clone, V: Clone> TtlCache<K, V> {
    pub fn new(len_max: usize) -> Self {
        assert!(len_max > 0, "the cache capacity must be positive");
        Self { entries: BTreeMap::new(), len_max }
    }

    pub fn get(&self, key: &K, now: Duration) -> Option<V> {
        self.entries
            .get(key)
            .filter(|(expires_at, _)| now < *expires_at)
            .map(|(_, value)| value.clone())
    }

    pub fn put(&mut self, key: K, value: V, expires_at: Duration) {
        if self.entries.len() >= self.len_max && !self.entries.contains_key(&key) {
            let earliest = self.entries.iter().min_by_key(|(_, (expires_at, _))| *expires_at);
            if let Some(earliest) = earliest.map(|(key, _)| key.clone()) {
                self.entries.remove(&earliest);
            }
        }
        self.entries.insert(key, (expires_at, value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at_second(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn expires_entries_and_evicts_earliest_expiry() {
        let mut cache = TtlCache::new(2);
        cache.put("a", 1, at_second(10));
        cache.put("b", 2, at_second(5));
        assert_eq!(cache.get(&"a", at_second(9)), Some(1));
        assert_eq!(cache.get(&"a", at_second(10)), None);
        cache.put("c", 3, at_second(20));
        assert_eq!(cache.get(&"b", at_second(1)), None, "b had the earliest expiry");
        assert_eq!(
            (cache.get(&"a", at_second(1)), cache.get(&"c", at_second(1))),
            (Some(1), Some(3))
        );
        cache.put("c", 4, at_second(30));
        assert_eq!(cache.get(&"a", at_second(1)), Some(1), "replacing an entry evicts nothing");
    }
}
