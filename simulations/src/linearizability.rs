//! A linearizability checker for the history of a single register.
//!
//! It uses Wing and Gong's search over a list of calls and returns, with Lowe's cache of (linearized calls, value). It
//! ignores revisions, so it does not trust the store's own order. A write with an unknown outcome may take effect at
//! any later time or never, so it has no return event. Written values must be unique, so that a read identifies its
//! write. References: Wing and Gong 1993; Lowe 2017. The structure follows Porcupine.

use std::collections::BTreeSet;
use std::time::Duration;

/// A register value. Each written number is unique, and `None` means absent.
pub type RegisterValue = Option<u64>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RegisterOp {
    Write(u64),
    Remove,
    Read(RegisterValue),
}

/// One client operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisterCall {
    pub op: RegisterOp,
    pub called_at: Duration,
    /// The return time, or `None` if the outcome is unknown. Reads with an unknown outcome are left out of the history.
    pub returned_at: Option<Duration>,
}

/// The search gives up after this many steps.
const STEPS_MAX: usize = 20_000_000;

/// The result of a check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LinearizabilityResult {
    Linearizable,
    /// No valid order exists. `furthest_call` is the furthest call that the search could not linearize.
    NotLinearizable {
        furthest_call: RegisterCall,
    },
    /// The search exceeded its step limit.
    TooLarge,
}

/// Checks the history of a register whose initial value is `None`.
pub fn check(history: &[RegisterCall]) -> LinearizabilityResult {
    let mut search = LinearizationSearch::new(history);
    let mut entry = search.next[HEAD];
    let mut furthest = 0;
    for _ in 0..STEPS_MAX {
        if search.next[HEAD] == END || search.open_returns == 0 {
            return LinearizabilityResult::Linearizable; // All remaining calls have unknown outcomes.
        }
        let call = search.events[entry - 1].call_index;
        if search.events[entry - 1].is_call {
            match search.try_linearize(call, entry) {
                true => entry = search.next[HEAD],
                false => entry = search.next[entry],
            }
            continue;
        }
        // Reached the return of a call that is not linearized yet: backtrack.
        if search.events[entry - 1].position > search.events[furthest].position {
            furthest = entry - 1;
        }
        match search.backtrack() {
            Some(undone_entry) => entry = search.next[undone_entry],
            None => {
                let furthest_call = history[search.events[furthest].call_index].clone();
                return LinearizabilityResult::NotLinearizable { furthest_call };
            }
        }
    }
    LinearizabilityResult::TooLarge
}

const HEAD: usize = 0;
const END: usize = usize::MAX;

struct HistoryEvent {
    call_index: usize,
    is_call: bool,
    position: usize,
}

/// A linked list of the events that are not linearized yet. Entry 0 is the head, and entry `i + 1` is event `i`.
struct LinearizationSearch<'a> {
    history: &'a [RegisterCall],
    events: Vec<HistoryEvent>,
    next: Vec<usize>,
    previous: Vec<usize>,
    /// The entry of each call's return, or `END` if it has none.
    returns: Vec<usize>,
    /// The number of returns still in the list.
    open_returns: usize,
    value: RegisterValue,
    linearized: Vec<u64>,
    seen: BTreeSet<(Vec<u64>, RegisterValue)>,
    stack: Vec<(usize, RegisterValue)>,
}

impl<'a> LinearizationSearch<'a> {
    fn new(history: &'a [RegisterCall]) -> Self {
        // At equal times, calls sort before returns, so an operation that starts when another returns is concurrent
        // with it.
        let mut times = Vec::new();
        for (call, it) in history.iter().enumerate() {
            times.push((it.called_at, false, call));
            times.extend(it.returned_at.map(|until| (until, true, call)));
        }
        times.sort();
        let events: Vec<HistoryEvent> = times
            .iter()
            .enumerate()
            .map(|(rank, it)| HistoryEvent { call_index: it.2, is_call: !it.1, position: rank })
            .collect();
        let n = events.len();
        let mut next: Vec<usize> = (1..=n).collect();
        next.push(END);
        let previous = (0..=n).map(|it: usize| it.saturating_sub(1)).collect();
        let mut returns = vec![END; history.len()];
        for (position, event) in events.iter().enumerate().filter(|it| !it.1.is_call) {
            returns[event.call_index] = position + 1;
        }
        Self {
            history,
            open_returns: returns.iter().filter(|it| **it != END).count(),
            events,
            next,
            previous,
            returns,
            value: None,
            linearized: vec![0; history.len().div_ceil(64)],
            seen: BTreeSet::new(),
            stack: Vec::new(),
        }
    }

    /// Linearizes the call next, if it is consistent with the value and this state was not tried before.
    fn try_linearize(&mut self, call: usize, entry: usize) -> bool {
        let next_value = match self.history[call].op {
            RegisterOp::Write(value) => Some(value),
            RegisterOp::Remove => None,
            RegisterOp::Read(value) if value == self.value => value,
            RegisterOp::Read(_) => return false,
        };
        let bit = 1 << (call % 64);
        self.linearized[call / 64] |= bit;
        if !self.seen.insert((self.linearized.clone(), next_value)) {
            self.linearized[call / 64] &= !bit;
            return false;
        }
        self.stack.push((entry, self.value));
        self.value = next_value;
        self.unlink(entry);
        if self.returns[call] != END {
            self.unlink(self.returns[call]);
            self.open_returns -= 1;
        }
        true
    }

    /// Undoes the last step and returns its entry, after which the search continues.
    fn backtrack(&mut self) -> Option<usize> {
        let (entry, value) = self.stack.pop()?;
        let call = self.events[entry - 1].call_index;
        self.value = value;
        self.linearized[call / 64] &= !(1 << (call % 64));
        if self.returns[call] != END {
            self.relink(self.returns[call]);
            self.open_returns += 1;
        }
        self.relink(entry);
        Some(entry)
    }

    fn unlink(&mut self, entry: usize) {
        let (before, after) = (self.previous[entry], self.next[entry]);
        self.next[before] = after;
        if after != END {
            self.previous[after] = before;
        }
    }

    /// Must be called in the reverse order of `unlink`, so that the entry's neighbors are unchanged.
    fn relink(&mut self, entry: usize) {
        let (before, after) = (self.previous[entry], self.next[entry]);
        self.next[before] = entry;
        if after != END {
            self.previous[after] = entry;
        }
    }
}

#[cfg(test)]
mod tests;
