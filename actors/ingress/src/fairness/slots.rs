//! `SlotPool`: a limited number of slots, which no single holder can use up.
//!
//! A holder gets another slot only while it has fewer than nine times the free ones. Alone, it can use 90% of the pool.
//! Under pressure the largest holders are refused first, so the slots that they release go to the smaller ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

const HELD_PER_FREE_MAX: usize = 9;

#[derive(Clone)]
pub(crate) struct SlotPool(Arc<Mutex<PoolUsage>>);

struct PoolUsage {
    n_total: usize,
    n_used: usize,
    by_holder: BTreeMap<Arc<str>, usize>,
}

/// Returns to its pool when it is dropped.
pub(crate) struct Slot {
    pool: SlotPool,
    holder: Arc<str>,
    n_slots: usize,
}

impl SlotPool {
    pub fn new(n_slots: usize) -> Self {
        Self(Arc::new(Mutex::new(PoolUsage {
            n_total: n_slots,
            n_used: 0,
            by_holder: BTreeMap::new(),
        })))
    }

    /// The slots that are in use stay valid, even if they exceed the new size.
    pub fn resize(&self, n_slots: usize) {
        self.0.lock().n_total = n_slots;
    }

    /// Returns `None` if the holder has its share.
    pub fn try_take(&self, holder: &str) -> Option<Slot> {
        self.try_take_many(holder, 1)
    }

    /// Like `try_take`, for a pool whose slots are bytes.
    pub fn try_take_many(&self, holder: &str, n_slots: usize) -> Option<Slot> {
        let mut usage = self.0.lock();
        let n_held = usage.by_holder.get(holder).copied().unwrap_or(0);
        let n_free = usage.n_total.saturating_sub(usage.n_used);
        if n_slots > n_free || n_held >= n_free.saturating_mul(HELD_PER_FREE_MAX) {
            return None;
        }
        let holder: Arc<str> = holder.into();
        usage.n_used += n_slots;
        usage.by_holder.insert(holder.clone(), n_held + n_slots);
        Some(Slot { pool: self.clone(), holder, n_slots })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut usage = self.pool.0.lock();
        usage.n_used -= self.n_slots;
        if let Some((holder, n_held)) = usage.by_holder.remove_entry(&*self.holder)
            && n_held > self.n_slots
        {
            usage.by_holder.insert(holder, n_held - self.n_slots);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_holder_uses_up_the_pool() {
        let pool = SlotPool::new(1000);
        let take_all = |it: &str| std::iter::from_fn(|| pool.try_take(it)).collect::<Vec<_>>();
        let [mut first, second, third] = ["a", "b", "c"].map(take_all);
        assert_eq!([first.len(), second.len(), third.len()], [900, 90, 9]);
        first.truncate(850);
        assert!(pool.try_take("a").is_none() && pool.try_take("b").is_some());
        drop((first, second, third));
        assert!(pool.0.lock().by_holder.is_empty());
        assert_eq!(take_all("c").len(), 900);
    }
}
