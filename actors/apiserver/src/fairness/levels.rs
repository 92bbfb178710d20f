//! Seat accounting for the priority levels of API Priority and Fairness: each level has a nominal share of the seats,
//! and can lend unused seats or borrow seats from other levels.
//!
//! This module does no IO or waiting: it assigns seats to queued requests and returns their wakers (`W`). Kubernetes
//! reallocates seats between levels every ten seconds, based on demand. Here a seat is lent on demand, and the level
//! that owns the seat has priority when the seat becomes free.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kactor_api::{FlowClassification, LevelLimit, PriorityLevel};

use super::metrics::{LevelMetrics, RejectReason, SchemaCounts};
use super::queues::{QueueSet, QueuedRequest};
use super::shuffle_sharding;

/// Maximum number of waiting requests on this host, over all queues.
const WAITING_MAX: usize = 10_000;
/// Maximum percentage of its level's share that one request can occupy.
const WIDTH_PERCENT_MAX: u32 = 15;

pub(super) struct PriorityLevels<W> {
    /// The total number of seats to distribute.
    seats: u32,
    /// The generation of the configuration that the shares were computed from.
    generation: u64,
    by_name: BTreeMap<String, LevelState<W>>,
    n_waiting: usize,
    next_ticket: u64,
}

/// Identifies a request that is queued or executing.
#[derive(Debug, Clone)]
pub(super) struct SeatTicket {
    flow: FlowClassification,
    queue: u32,
    seats: u32,
    ticket: u64,
}

#[derive(Debug)]
pub(super) enum SeatDecision {
    Seated(SeatTicket),
    Queued(SeatTicket),
    Rejected,
}

struct LevelState<W> {
    share: SeatShare,
    in_use: u32,
    queues: QueueSet<W>,
    counts: SchemaCounts,
    /// Whether the level's configuration was deleted. If so, the level is removed when its last request finishes.
    is_deleted: bool,
}

/// The seat limits of one level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct SeatShare {
    nominal: u32,
    /// Seats that are never lent.
    reserved: u32,
    /// The nominal seats plus those that it may borrow.
    limit_with_borrowing: u32,
}

impl SeatShare {
    /// Computes a level's part of `seats`, given the total `shares` of all levels.
    fn compute(limit: &LevelLimit, shares: u64, seats: u32) -> Self {
        let percent_of = |total: u32, percent: u32| {
            let exact = (u64::from(total) * u64::from(percent) + 50) / 100;
            u32::try_from(exact).unwrap_or(u32::MAX)
        };
        let nominal = (u64::from(seats) * u64::from(limit.shares)).div_ceil(shares.max(1));
        let nominal = u32::try_from(nominal).expect("a level's seats do not exceed the total");
        let borrowed = limit.borrowing_percent.map_or(u32::MAX, |it| percent_of(nominal, it));
        Self {
            nominal,
            reserved: nominal.saturating_sub(percent_of(nominal, limit.lendable_percent)),
            limit_with_borrowing: nominal.saturating_add(borrowed),
        }
    }
}

impl<W> LevelState<W> {
    fn new() -> Self {
        Self {
            share: SeatShare::default(),
            in_use: 0,
            queues: QueueSet::new(),
            counts: SchemaCounts::default(),
            is_deleted: false,
        }
    }

    /// Seats that are currently unavailable to other levels.
    fn held(&self) -> u32 {
        self.in_use.max(self.share.reserved)
    }

    fn is_idle(&self) -> bool {
        self.in_use == 0 && self.queues.n_waiting() == 0
    }

    /// Whether `seats` more are available, either from its own share or by borrowing.
    fn has_capacity(
        &self,
        seats: u32,
        (held_by_others, total_seats): (u32, u32),
        may_borrow: bool,
    ) -> bool {
        let SeatShare { nominal, reserved, limit_with_borrowing } = self.share;
        let needed = self.in_use.saturating_add(seats);
        match () {
            // However small its share, a level always executes one request. A level with no share at all executes none.
            () if self.in_use == 0 && (nominal > 0 || self.is_deleted) => true,
            () if needed <= reserved => true,
            () if needed > limit_with_borrowing || (needed > nominal && !may_borrow) => false,
            () => held_by_others.saturating_add(needed) <= total_seats,
        }
    }
}

impl<W> PriorityLevels<W> {
    pub fn new(seats: u32) -> Self {
        Self { seats, generation: 0, by_name: BTreeMap::new(), n_waiting: 0, next_ticket: 0 }
    }

    /// Redistributes the seats for a newer configuration. Returns the wakers of the requests that got seats.
    pub fn configure(&mut self, generation: u64, levels: &[Arc<PriorityLevel>]) -> Vec<W> {
        if generation <= self.generation {
            return Vec::new();
        }
        self.generation = generation;
        for level in self.by_name.values_mut() {
            (level.is_deleted, level.share) = (true, SeatShare::default());
        }
        let limits: Vec<(&String, &LevelLimit)> =
            levels.iter().filter_map(|it| Some((&it.name, it.limit.as_ref()?))).collect();
        let shares: u64 = limits.iter().map(|(_, it)| u64::from(it.shares)).sum();
        for (name, limit) in limits {
            let level = self.by_name.entry(name.clone()).or_insert_with(LevelState::new);
            (level.is_deleted, level.share) =
                (false, SeatShare::compute(limit, shares, self.seats));
        }
        self.by_name.retain(|_, it| !it.is_deleted || !it.is_idle());
        self.dispatch()
    }

    /// Admits, queues or rejects a request, given its flow's hash and the seats that it needs.
    pub fn enter(
        &mut self,
        flow: &FlowClassification,
        limit: &LevelLimit,
        (hash, seats): (u64, u32),
        waker: W,
    ) -> SeatDecision {
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        let (seat_usage, is_full) =
            (self.held_by_others(&flow.level.name), self.n_waiting >= WAITING_MAX);
        let Some(level) = self.by_name.get_mut(&flow.level.name) else {
            // The level has just been deleted.
            return SeatDecision::Seated(SeatTicket {
                flow: flow.clone(),
                queue: 0,
                seats: 0,
                ticket,
            });
        };
        let width_max = u64::from(level.share.nominal) * u64::from(WIDTH_PERCENT_MAX) / 100;
        let seats = seats.clamp(1, u32::try_from(width_max).unwrap_or(u32::MAX).max(1));
        let hand = limit.queuing.map(|it| shuffle_sharding::deal(hash, it.queues, it.hand_size));
        let (queue, queue_len) = level.queues.shortest(&hand.unwrap_or_default());
        let seat_ticket = SeatTicket { flow: flow.clone(), queue, seats, ticket };
        if level.queues.n_waiting() == 0 && level.has_capacity(seats, seat_usage, true) {
            level.in_use += seats;
            level.queues.start_request(queue, seats);
            return SeatDecision::Seated(seat_ticket);
        }
        let Some(queuing) = limit.queuing else {
            level.counts.record_rejected(&flow.schema.name, RejectReason::ConcurrencyLimit);
            return SeatDecision::Rejected;
        };
        let len_max = usize::try_from(queuing.queue_len_max).unwrap_or(usize::MAX);
        if is_full || queue_len >= len_max {
            level.counts.record_rejected(&flow.schema.name, RejectReason::QueueFull);
            return SeatDecision::Rejected;
        }
        level.queues.push(queue, QueuedRequest { ticket, seats, waker });
        self.n_waiting += 1;
        SeatDecision::Queued(seat_ticket)
    }

    /// Removes a request that finished or stopped waiting. Returns the wakers of the requests that got its seats.
    pub fn leave(&mut self, seat_ticket: &SeatTicket, elapsed: Duration) -> Vec<W> {
        let name = &seat_ticket.flow.level.name;
        let Some(level) = self.by_name.get_mut(name) else { return Vec::new() };
        if level.queues.cancel(seat_ticket.queue, seat_ticket.ticket) {
            self.n_waiting -= 1;
        } else {
            level.in_use = level.in_use.saturating_sub(seat_ticket.seats);
            level.queues.finish_request(seat_ticket.queue, seat_ticket.seats, elapsed);
            level.counts.record_dispatched(&seat_ticket.flow.schema.name);
        }
        if level.is_deleted && level.is_idle() {
            self.by_name.remove(name);
        }
        self.dispatch()
    }

    /// Counts a request that was rejected because it waited too long.
    pub fn record_rejected(&mut self, flow: &FlowClassification, reason: RejectReason) {
        if let Some(level) = self.by_name.get_mut(&flow.level.name) {
            level.counts.record_rejected(&flow.schema.name, reason);
        }
    }

    pub fn metrics(&self) -> BTreeMap<String, LevelMetrics> {
        let metrics = |it: &LevelState<W>| LevelMetrics {
            nominal: it.share.nominal,
            in_use: it.in_use,
            n_waiting: it.queues.n_waiting(),
            counts: it.counts.clone(),
        };
        self.by_name.iter().map(|(name, it)| (name.clone(), metrics(it))).collect()
    }

    /// Returns the seats held by all other levels, and the total number of seats.
    fn held_by_others(&self, name: &str) -> (u32, u32) {
        self.by_name.iter().fold((0, 0), |(others, total_seats), (level_name, level)| {
            let held = if level_name == name { 0 } else { level.held() };
            (others + held, total_seats + level.share.nominal)
        })
    }

    /// Dispatches as many queued requests as possible: first those within their level's share, then those that need to
    /// borrow.
    fn dispatch(&mut self) -> Vec<W> {
        let mut woken = Vec::new();
        if self.n_waiting == 0 {
            return woken;
        }
        let waiting = self.by_name.iter().filter(|(_, it)| it.queues.n_waiting() > 0);
        let waiting: Vec<String> = waiting.map(|(name, _)| name.clone()).collect();
        for may_borrow in [false, true] {
            loop {
                let n_before = woken.len();
                woken.extend(waiting.iter().filter_map(|it| self.dispatch_next(it, may_borrow)));
                if woken.len() == n_before {
                    break;
                }
            }
        }
        woken
    }

    fn dispatch_next(&mut self, name: &str, may_borrow: bool) -> Option<W> {
        let seat_usage = self.held_by_others(name);
        let level = self.by_name.get_mut(name)?;
        let (queue, seats) = level.queues.peek_next()?;
        if !level.has_capacity(seats, seat_usage, may_borrow) {
            return None;
        }
        level.in_use += seats;
        self.n_waiting -= 1;
        level.queues.dispatch(queue)
    }
}

#[cfg(test)]
mod tests;
