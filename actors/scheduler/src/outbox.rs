//! A request queue that limits the number of requests in flight and sends only the newest request per key.
//!
//! Scheduler and node requests share one executor in the API. Without the limit, node requests would time out behind
//! thousands of scheduler requests, the nodes would be marked unreachable, and more pods would become unschedulable.

use std::collections::BTreeMap;

#[derive(Debug)]
pub(crate) struct Outbox<K, T> {
    queue: BTreeMap<u64, (K, T)>,
    positions: BTreeMap<K, u64>,
    last_position: u64,
    n_slots: usize,
    n_used_slots: usize,
}

impl<K: Ord + Clone, T> Outbox<K, T> {
    pub(crate) fn new(max_in_flight: usize) -> Self {
        Self {
            queue: BTreeMap::new(),
            positions: BTreeMap::new(),
            last_position: 0,
            n_slots: max_in_flight,
            n_used_slots: 0,
        }
    }

    /// Queues a request. It replaces a queued request with the same key and keeps that position.
    pub(crate) fn put(&mut self, key: K, request: T) {
        self.last_position += 1;
        let position = *self.positions.entry(key.clone()).or_insert(self.last_position);
        self.queue.insert(position, (key, request));
    }

    pub(crate) fn forget(&mut self, key: &K) {
        if let Some(position) = self.positions.remove(key) {
            self.queue.remove(&position);
        }
    }

    /// Drops all queued requests. Requests in flight must still call `finish`.
    pub(crate) fn clear(&mut self) {
        self.queue.clear();
        self.positions.clear();
    }

    /// Takes the oldest request if a slot is free. The slot is in use until `finish`.
    pub(crate) fn take(&mut self) -> Option<T> {
        self.take_batch(|_| 1)
    }

    /// Like `take`, for an entry that holds `len` requests. Each uses a slot until its own `finish`, so the limit can
    /// be exceeded by less than one batch.
    pub(crate) fn take_batch(&mut self, len: fn(&T) -> usize) -> Option<T> {
        if self.n_used_slots >= self.n_slots {
            return None;
        }
        let (_, (key, request)) = self.queue.pop_first()?;
        self.positions.remove(&key);
        self.n_used_slots += len(&request);
        Some(request)
    }

    pub(crate) fn finish(&mut self) {
        self.n_used_slots = self.n_used_slots.saturating_sub(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take_all(outbox: &mut Outbox<char, u32>) -> Vec<u32> {
        std::iter::from_fn(|| outbox.take()).collect()
    }

    #[test]
    fn limits_in_flight_and_replaces_by_key() {
        let mut outbox = Outbox::new(2);
        for (key, request) in [('d', 1), ('c', 2), ('b', 3), ('a', 4), ('e', 5), ('b', 6)] {
            outbox.put(key, request);
        }
        assert_eq!(take_all(&mut outbox), [1, 2]);
        outbox.forget(&'a');
        outbox.put('d', 7);
        outbox.finish();
        assert_eq!(take_all(&mut outbox), [6]);
        outbox.finish();
        outbox.finish();
        assert_eq!(take_all(&mut outbox), [5, 7]);
    }

    #[test]
    fn batch_uses_one_slot_per_request() {
        let mut outbox = Outbox::new(2);
        outbox.put('a', 3);
        outbox.put('b', 1);
        assert_eq!(outbox.take_batch(|_| 3), Some(3));
        outbox.finish();
        assert!(take_all(&mut outbox).is_empty());
        outbox.finish();
        assert_eq!(take_all(&mut outbox), [1]);
    }

    #[test]
    fn clear_keeps_in_flight_slots() {
        let mut outbox = Outbox::new(1);
        outbox.put('a', 1);
        outbox.put('b', 2);
        assert_eq!(take_all(&mut outbox), [1]);
        outbox.clear();
        outbox.put('c', 3);
        assert!(take_all(&mut outbox).is_empty());
        outbox.finish();
        assert_eq!(take_all(&mut outbox), [3]);
    }
}
