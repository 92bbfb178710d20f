//! The queues of one priority level of API Priority and Fairness, and the order in which they are served.
//!
//! This is start-time fair queuing: a queue's virtual clock advances by the seats that its requests held multiplied by
//! their duration, and the queue with the earliest clock is next. A queue exists only while it has waiting or executing
//! requests, so configuring many costs nothing.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The assumed duration of a request until it has finished.
const ESTIMATED_DURATION_US: u64 = 3_000;

pub(super) struct QueuedRequest<W> {
    pub ticket: u64,
    pub seats: u32,
    pub waker: W,
}

pub(super) struct QueueSet<W> {
    by_index: BTreeMap<u32, FairQueue<W>>,
    /// The start time of the last dispatched request. A new queue's clock starts there.
    virtual_time: u64,
    n_waiting: usize,
}

struct FairQueue<W> {
    waiting: VecDeque<QueuedRequest<W>>,
    /// Seats that its requests hold.
    held: u32,
    clock: u64,
}

impl<W> QueueSet<W> {
    pub fn new() -> Self {
        Self { by_index: BTreeMap::new(), virtual_time: 0, n_waiting: 0 }
    }

    pub fn n_waiting(&self) -> usize {
        self.n_waiting
    }

    /// Returns the least loaded queue in a flow's shuffle sharding hand, and the number of requests waiting in it.
    pub fn shortest(&self, hand: &[u32]) -> (u32, usize) {
        let load = |index: &u32| {
            let queued_seats =
                |it: &FairQueue<W>| it.waiting.iter().map(|it| it.seats).sum::<u32>();
            self.by_index.get(index).map_or(0, |it| it.held + queued_seats(it))
        };
        let index = hand.iter().copied().min_by_key(load).unwrap_or(0);
        (index, self.by_index.get(&index).map_or(0, |it| it.waiting.len()))
    }

    pub fn push(&mut self, index: u32, waiting: QueuedRequest<W>) {
        self.queue(index).waiting.push_back(waiting);
        self.n_waiting += 1;
    }

    /// Returns the next queue to serve, and the seats that its first request needs.
    pub fn peek_next(&self) -> Option<(u32, u32)> {
        let first = |(index, queue): (&u32, &FairQueue<W>)| {
            Some((queue.clock, *index, queue.waiting.front()?.seats))
        };
        let next = self.by_index.iter().filter_map(first).min();
        next.map(|(_, index, seats)| (index, seats))
    }

    /// Starts executing the first request of a queue.
    pub fn dispatch(&mut self, index: u32) -> Option<W> {
        let first = self.by_index.get_mut(&index)?.waiting.pop_front()?;
        self.n_waiting -= 1;
        self.start_request(index, first.seats);
        Some(first.waker)
    }

    pub fn start_request(&mut self, index: u32, seats: u32) {
        let queue = self.queue(index);
        let start = queue.clock;
        queue.held += seats;
        queue.clock = start.saturating_add(u64::from(seats) * ESTIMATED_DURATION_US);
        self.virtual_time = self.virtual_time.max(start);
    }

    pub fn finish_request(&mut self, index: u32, seats: u32, elapsed: Duration) {
        let Some(queue) = self.by_index.get_mut(&index) else { return };
        let elapsed = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
        let cost = elapsed.saturating_mul(u64::from(seats));
        queue.clock = queue
            .clock
            .saturating_add(cost)
            .saturating_sub(u64::from(seats) * ESTIMATED_DURATION_US);
        queue.held = queue.held.saturating_sub(seats);
        self.remove_if_idle(index);
    }

    /// Removes a waiting request. Returns false if no request with this ticket is waiting.
    pub fn cancel(&mut self, index: u32, ticket: u64) -> bool {
        let Some(queue) = self.by_index.get_mut(&index) else { return false };
        let position = queue.waiting.iter().position(|it| it.ticket == ticket);
        let Some(position) = position else { return false };
        queue.waiting.remove(position);
        self.n_waiting -= 1;
        self.remove_if_idle(index);
        true
    }

    fn queue(&mut self, index: u32) -> &mut FairQueue<W> {
        let clock = self.virtual_time;
        let fresh = || FairQueue { waiting: VecDeque::new(), held: 0, clock };
        self.by_index.entry(index).or_insert_with(fresh)
    }

    fn remove_if_idle(&mut self, index: u32) {
        let is_idle = |it: &FairQueue<W>| it.waiting.is_empty() && it.held == 0;
        if self.by_index.get(&index).is_some_and(is_idle) {
            self.by_index.remove(&index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn enqueue(queues: &mut QueueSet<&'static str>, index: u32, names: &[&'static str]) {
        for &waker in names {
            let ticket = queues.n_waiting as u64;
            queues.push(index, QueuedRequest { ticket, seats: 1, waker });
        }
    }

    /// Serves all waiting requests one after another, each with the given duration, and returns their order.
    fn serve_all(queues: &mut QueueSet<&'static str>, ms: impl Fn(&str) -> u64) -> String {
        let mut order = Vec::new();
        while let Some((index, seats)) = queues.peek_next() {
            let name = queues.dispatch(index).unwrap();
            queues.finish_request(index, seats, Duration::from_millis(ms(name)));
            order.push(name);
        }
        order.join(" ")
    }

    #[test]
    fn queues_alternate_by_time_used() {
        let mut queues = QueueSet::new();
        enqueue(&mut queues, 1, &["a", "b", "c"]);
        enqueue(&mut queues, 2, &["x", "y", "z"]);
        assert_eq!(serve_all(&mut queues, |_| 5), "a x b y c z");
        assert!(queues.by_index.is_empty(), "idle queues are removed");

        enqueue(&mut queues, 1, &["slow", "b"]);
        enqueue(&mut queues, 2, &["x", "y", "z"]);
        let ms = |name: &str| if name == "slow" { 12 } else { 5 };
        assert_eq!(serve_all(&mut queues, ms), "slow x y z b");
    }

    #[test]
    fn request_joins_shortest_queue_of_hand_and_can_cancel() {
        let mut queues = QueueSet::new();
        assert_eq!(queues.shortest(&[]), (0, 0));
        queues.start_request(1, 3);
        enqueue(&mut queues, 4, &["a"]);
        assert_eq!(queues.shortest(&[1, 4]), (4, 1));
        assert_eq!(queues.shortest(&[1, 4, 6]), (6, 0));
        assert!(!queues.cancel(1, 0), "an executing request cannot be canceled");
        assert!(queues.cancel(4, 0));
        assert_eq!((queues.n_waiting(), queues.peek_next()), (0, None));
    }
}
