//! Requests that wait their turn: few are under way at once, and of one key only the newest is sent.
//!
//! Nodes' requests wait on the same lane. Behind thousands of the scheduler's they would not be heard in time, and each node
//! that counts as lost has more Pods refused.

use std::collections::BTreeMap;

#[derive(Debug)]
pub(crate) struct Outbox<K, T> {
    line: BTreeMap<u64, (K, T)>,
    places: BTreeMap<K, u64>,
    n_ever: u64,
    /// How many more may be under way.
    room: usize,
}

impl<K: Ord + Clone, T> Outbox<K, T> {
    pub fn new(at_once: usize) -> Self {
        Self { line: BTreeMap::new(), places: BTreeMap::new(), n_ever: 0, room: at_once }
    }

    /// It takes the place of what waits under this key.
    pub fn put(&mut self, key: K, request: T) {
        self.n_ever += 1;
        let place = *self.places.entry(key.clone()).or_insert(self.n_ever);
        self.line.insert(place, (key, request));
    }

    pub fn forget(&mut self, key: &K) {
        if let Some(place) = self.places.remove(key) {
            self.line.remove(&place);
        }
    }

    /// Forgets all that waits; what is under way still ends.
    pub fn clear(&mut self) {
        self.line.clear();
        self.places.clear();
    }

    /// The one that waits longest, if there is room. It is under way until `ended`.
    pub fn take(&mut self) -> Option<T> {
        let room = self.room.checked_sub(1)?;
        let (_, (key, request)) = self.line.pop_first()?;
        self.places.remove(&key);
        self.room = room;
        Some(request)
    }

    pub fn ended(&mut self) {
        self.room += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn taken(outbox: &mut Outbox<char, u32>) -> Vec<u32> {
        std::iter::from_fn(|| outbox.take()).collect()
    }

    #[test]
    fn few_are_under_way_and_of_a_key_the_newest_goes_in_the_place_of_the_first() {
        let mut outbox = Outbox::new(2);
        for (key, request) in [('d', 1), ('c', 2), ('b', 3), ('a', 4), ('e', 5), ('b', 6)] {
            outbox.put(key, request);
        }
        assert_eq!(taken(&mut outbox), [1, 2]);
        outbox.forget(&'a');
        outbox.put('d', 7);
        outbox.ended();
        assert_eq!(taken(&mut outbox), [6]);
        outbox.ended();
        outbox.ended();
        assert_eq!(taken(&mut outbox), [5, 7]);
    }

    #[test]
    fn what_is_under_way_counts_after_the_rest_was_forgotten() {
        let mut outbox = Outbox::new(1);
        outbox.put('a', 1);
        outbox.put('b', 2);
        assert_eq!(taken(&mut outbox), [1]);
        outbox.clear();
        outbox.put('c', 3);
        assert!(taken(&mut outbox).is_empty());
        outbox.ended();
        assert_eq!(taken(&mut outbox), [3]);
    }
}
