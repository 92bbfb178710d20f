//! Holds kactor to the times that its manual promises, while faults last.
//!
//! Each promise (`promises.rs`) lists what kactor owes now, and since when. After that time, a clock runs whenever the
//! leader can commit, and the promise is broken once that clock passes the promise's margin. A new leader gets the
//! margin again. `status` is held to the same facts (`status_check.rs`). All of this is pure.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kactor_protocol::HostId;
use kactor_sim_volumes::truth::Invariant;
use kactor_text::format::format_duration;
use parking_lot::Mutex;

use self::facts::Facts;
use self::promises::{Debt, Margin, PROMISES, Promise};
use self::status_check::StatusCheck;
use crate::events::{FinalState, ObservedEvent};
use crate::oracle::{Evidence, Oracle, Violation};
use crate::situation::Situation;

mod facts;
mod growth;
mod promises;
mod status_check;
#[cfg(test)]
mod tests;

use self::growth::Growth;

/// A slow disk, link, processor or webhook adds its delay this many times, for the steps that follow one another.
pub(crate) const STEPS_MAX: u32 = 12;
/// The longest time that one sample stands for. After a longer gap, the cluster was suspended.
const SAMPLE_TIME_MAX: Duration = Duration::from_secs(1);
const VOLUMES_ARE_SAFE: (&str, &str) = (
    "volumes-keep-data",
    "A pod starts on the whole and newest data of its volume, and no only copy is removed early.",
);

/// The time that has counted against one debt.
#[derive(Default)]
struct Clock {
    leader: Option<HostId>,
    counted: Duration,
    /// The worst delay of a step since the debt has existed.
    step_delay: Duration,
    due_at: Option<Duration>,
    /// The debt is late, and nothing excuses it any further. The run must show whether it is paid.
    is_awaited: bool,
}

/// A broken promise.
struct Breach {
    message: String,
    /// The causes, with their times.
    evidence: Vec<(Duration, String)>,
}

#[derive(Default)]
pub struct Deadlines {
    facts: Facts,
    /// By the promise's name and the debt's subject.
    clocks: BTreeMap<(&'static str, String), Clock>,
    /// What is late by the calendar, whatever the excuse, and since when.
    overdue: Option<(Duration, String)>,
    status: StatusCheck,
    growth: Growth,
    breaches: BTreeMap<&'static str, Breach>,
}

impl Deadlines {
    pub fn on_event(&mut self, observed: &ObservedEvent) {
        self.facts.on_event(observed);
    }

    pub(crate) fn on_situation(&mut self, situation: Situation) {
        let elapsed = situation.at.saturating_sub(self.facts.now()).min(SAMPLE_TIME_MAX);
        self.facts.on_situation(situation);
        let mut clocks = std::mem::take(&mut self.clocks);
        self.overdue = None;
        if !self.facts.has_calendar() {
            return;
        }
        for promise in PROMISES {
            for debt in (promise.debts)(&self.facts) {
                let key = (promise.name, debt.subject.clone());
                let clock = self.advance(clocks.remove(&key), promise, &debt, elapsed);
                self.clocks.insert(key, clock);
            }
        }
    }

    fn advance(
        &mut self,
        clock: Option<Clock>,
        promise: &Promise,
        debt: &Debt,
        elapsed: Duration,
    ) -> Clock {
        let (situation, zero) = (&self.facts.situation, Duration::ZERO);
        let mut clock = clock.unwrap_or_default();
        clock.step_delay = clock.step_delay.max(situation.faults.step_delay());
        let late_at = debt.promised_at + promise.margin.time();
        if situation.at > late_at && self.overdue.as_ref().is_none_or(|it| late_at < it.0) {
            self.overdue = Some((late_at, debt.missing.clone()));
        }
        let (counts, step_delay) = match promise.margin {
            Margin::OfMajority(_) => (situation.has_healthy_majority, zero),
            Margin::OfLeader(_) => (situation.leader.is_some(), clock.step_delay),
        };
        if situation.leader.is_some() && clock.leader != situation.leader {
            (clock.leader, clock.counted) = (situation.leader.clone(), zero);
        }
        let has_fixed_date = debt.due_at.is_some() && debt.due_at == clock.due_at;
        clock.is_awaited = counts && has_fixed_date && situation.at > debt.promised_at;
        clock.due_at = debt.due_at;
        let Some(due_at) = debt.due_at.filter(|it| situation.at > *it) else {
            clock.counted = zero;
            return clock;
        };
        if counts {
            clock.counted += elapsed.min(situation.at - due_at);
        }
        if clock.counted > promise.margin.time() + step_delay * STEPS_MAX {
            let waited = format_duration((situation.at - debt.cause.0).as_secs());
            let message = format!("{}, {waited} after {}", debt.missing, debt.cause.1);
            let evidence = vec![debt.cause.clone(), (situation.at, "the time is up".to_owned())];
            self.breaches.entry(promise.name).or_insert(Breach { message, evidence });
        }
        clock
    }

    /// `reports` has the summary of `kactor status` on each control host that can answer.
    pub(crate) fn on_status(&mut self, reports: &BTreeMap<HostId, Option<String>>) {
        if let Some((name, message)) = self.status.check(&self.facts, &self.overdue, reports) {
            self.add_breach(name, message);
        }
    }

    pub(crate) fn on_sizes(&mut self, sizes: BTreeMap<String, u64>) {
        if let Some(message) = self.growth.record(sizes) {
            self.add_breach(growth::NAME, message);
        }
    }

    /// The models of volumes check their own invariants, at the moment of each effect.
    pub(crate) fn on_volume_violation(&mut self, rule: Invariant, message: &str) {
        self.add_breach(VOLUMES_ARE_SAFE.0, format!("{rule:?}: {message}"));
    }

    fn awaits(&self, promise: &str) -> bool {
        self.clocks.iter().any(|((name, _), clock)| *name == promise && clock.is_awaited)
    }

    fn add_breach(&mut self, name: &'static str, message: String) {
        let evidence = vec![(self.facts.now(), "this was seen".to_owned())];
        self.breaches.entry(name).or_insert(Breach { message, evidence });
    }

    /// Returns an oracle for each promise. They report what `deadlines` has found.
    pub fn oracles(deadlines: &Arc<Mutex<Self>>) -> Vec<Box<dyn Oracle>> {
        let promises = PROMISES.iter().map(|it| (it.name, it.invariant));
        let all = promises
            .chain(status_check::INVARIANTS)
            .chain([(growth::NAME, growth::INVARIANT), VOLUMES_ARE_SAFE]);
        let oracle = |(name, invariant)| {
            Box::new(DeadlineOracle { name, invariant, deadlines: deadlines.clone() }) as _
        };
        all.map(oracle).collect()
    }
}

struct DeadlineOracle {
    name: &'static str,
    invariant: &'static str,
    deadlines: Arc<Mutex<Deadlines>>,
}

impl Oracle for DeadlineOracle {
    fn name(&self) -> &'static str {
        self.name
    }

    fn invariant(&self) -> &'static str {
        self.invariant
    }

    fn survives_restore(&self) -> bool {
        false
    }

    fn on_event(&mut self, _: &ObservedEvent) -> Result<(), Violation> {
        Ok(())
    }

    fn is_pending(&mut self, _: &FinalState) -> bool {
        self.deadlines.lock().awaits(self.name)
    }

    fn on_tick(&mut self) -> Result<(), Violation> {
        let Some(breach) = self.deadlines.lock().breaches.remove(self.name) else { return Ok(()) };
        let evidence = breach.evidence.into_iter();
        let evidence = evidence.map(|(at, message)| Evidence { at, host: "world".into(), message });
        Err(Violation { evidence: evidence.collect(), ..Violation::new(self, breach.message) })
    }
}
