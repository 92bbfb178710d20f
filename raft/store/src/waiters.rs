//! Readers waiting for the state machine to reach a revision or log index. They are woken in target order, and only
//! once their target is reached.

use std::collections::BTreeMap;
use std::task::Waker;

/// Wakers, ordered by the revision or index that they wait for.
#[derive(Default)]
pub(crate) struct Waiters {
    next_id: u64,
    waiting: BTreeMap<(u64, u64), Waker>,
}

impl Waiters {
    /// Registers a waiter or updates its waker. Returns the waiter's ID.
    pub fn register(&mut self, target: u64, id: Option<u64>, waker: Waker) -> u64 {
        let id = id.unwrap_or_else(|| {
            self.next_id += 1;
            self.next_id
        });
        self.waiting.insert((target, id), waker);
        id
    }

    pub fn remove(&mut self, target: u64, id: u64) {
        self.waiting.remove(&(target, id));
    }

    /// Removes and returns the waiters whose target is at most `reached`.
    pub fn take_reached(&mut self, reached: u64) -> Vec<Waker> {
        if self.waiting.first_key_value().is_none_or(|((target, _), _)| *target > reached) {
            return Vec::new();
        }
        let later = self.waiting.split_off(&(reached.saturating_add(1), 0));
        std::mem::replace(&mut self.waiting, later).into_values().collect()
    }

    pub fn take_all(&mut self) -> Vec<Waker> {
        std::mem::take(&mut self.waiting).into_values().collect()
    }
}
