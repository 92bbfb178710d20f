//! The `Oracle` trait, whose implementations each check one invariant, and the runner that passes all events to them.
//!
//! An oracle is pure: it has no clock or randomness and never waits. It processes the events in order and reports a
//! violation when they contradict its invariant. In long runs it discards state that can no longer matter.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use crate::events::{FinalState, ObservedEvent, SimEvent};
use crate::trace::Trace;

/// Maximum number of violations stored. Further ones are only counted.
const VIOLATIONS_MAX: usize = 64;

/// Checks one invariant.
pub trait Oracle: Send {
    fn name(&self) -> &'static str;

    /// A description of the invariant, printed when it is violated.
    fn invariant(&self) -> &'static str;

    fn on_event(&mut self, observed: &ObservedEvent) -> Result<(), Violation>;

    /// Called as time passes, for a violation that consists in something not happening.
    fn on_tick(&mut self) -> Result<(), Violation> {
        Ok(())
    }

    /// Whether the oracle stays active after a restore. Oracles that compare an object with its own history do not,
    /// since a restore rewrites that history.
    fn survives_restore(&self) -> bool {
        true
    }

    /// Whether the oracle is still waiting for something to happen. The runner polls this before the end of a run, and
    /// extends the run, up to a limit, while it returns true.
    fn is_pending(&mut self, _: &FinalState) -> bool {
        false
    }

    /// Called once, after all faults have ended and the cluster has had time to converge.
    fn check_final(&mut self, _: &FinalState) -> Result<(), Violation> {
        Ok(())
    }
}

/// An invariant violation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub oracle: &'static str,
    pub invariant: &'static str,
    /// A one-sentence description of the violation.
    pub message: String,
    /// The conflicting events, oldest first.
    pub evidence: Vec<Evidence>,
    /// The number of events seen before the violation.
    pub event_number: u64,
    /// Set if the violation is reported only when it has ended.
    pub began_at: Option<Duration>,
}

/// An event that is part of a violation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Evidence {
    pub at: Duration,
    pub host: Arc<str>,
    pub message: String,
}

/// The time and host of an event, stored by oracles as possible evidence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventRef {
    pub at: Duration,
    pub host: Arc<str>,
}

impl Violation {
    pub fn new(oracle: &dyn Oracle, message: impl Into<String>) -> Self {
        let (invariant, oracle) = (oracle.invariant(), oracle.name());
        let (message, evidence) = (message.into(), Vec::new());
        Self { oracle, invariant, message, evidence, event_number: 0, began_at: None }
    }

    /// Adds an earlier event as evidence.
    #[must_use]
    pub fn with_earlier(mut self, event_ref: &EventRef, message: impl Into<String>) -> Self {
        self.evidence.push(Evidence {
            at: event_ref.at,
            host: event_ref.host.clone(),
            message: message.into(),
        });
        self
    }

    /// Adds the current event as evidence.
    #[must_use]
    pub fn with_event(self, observed: &ObservedEvent) -> Self {
        let message = observed.event.to_string();
        self.with_earlier(&EventRef::of(observed), message)
    }
}

impl EventRef {
    pub fn of(observed: &ObservedEvent) -> Self {
        Self { at: observed.at, host: observed.host.clone() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "invariant violated ({}): {}", self.oracle, self.invariant)?;
        writeln!(f, "  {}", self.message)?;
        for it in &self.evidence {
            let (seconds, micros) = (it.at.as_secs(), it.at.subsec_micros());
            writeln!(f, "  {seconds:>6}.{micros:06} {}: {}", it.host, it.message)?;
        }
        write!(f, "  detected at event {}", self.event_number)
    }
}

impl std::error::Error for Violation {}

/// Passes every event to every oracle. Clones share the same state.
#[derive(Clone, Default)]
pub struct OracleRunner(Arc<Mutex<RunnerState>>);

#[derive(Default)]
struct RunnerState {
    listeners: Vec<Listener>,
    oracles: Vec<OracleSlot>,
    violations: Vec<Violation>,
    n_events: u64,
    n_violations: u64,
    /// The trace that all events are written to.
    trace: Option<Trace>,
}

type Listener = Box<dyn Fn(&ObservedEvent) + Send>;

struct OracleSlot {
    oracle: Box<dyn Oracle>,
    invariant_holds: bool,
    /// Cleared after a violation, and after a restore for oracles that do not survive one.
    is_active: bool,
}

impl OracleRunner {
    pub fn new(oracles: Vec<Box<dyn Oracle>>) -> Self {
        let slot = |oracle| OracleSlot { oracle, invariant_holds: true, is_active: true };
        let oracles = oracles.into_iter().map(slot).collect();
        Self(Arc::new(Mutex::new(RunnerState { oracles, ..RunnerState::default() })))
    }

    /// Also writes every event to `trace`.
    pub fn set_trace(&self, trace: Trace) {
        self.lock().trace = Some(trace);
    }

    /// Also passes every event to `listener`, before the oracles get it.
    pub(crate) fn add_listener<T: Send + 'static>(
        &self,
        listener: &Arc<Mutex<T>>,
        on_event: fn(&mut T, &ObservedEvent),
    ) {
        let listener = listener.clone();
        self.lock().listeners.push(Box::new(move |it| on_event(&mut listener.lock(), it)));
    }

    pub fn record(&self, observed: &ObservedEvent) {
        let mut inner = self.lock();
        inner.n_events += 1;
        if let Some(trace) = &inner.trace {
            trace.write(observed.at, format_args!("{} {}", observed.host, observed.event));
        }
        inner.listeners.iter().for_each(|it| it(observed));
        inner.run_checks((observed.at, &observed.host), |oracle| oracle.on_event(observed));
        if matches!(observed.event, SimEvent::Restored(_)) {
            for it in inner.oracles.iter_mut().filter(|it| !it.oracle.survives_restore()) {
                it.is_active = false;
            }
        }
    }

    pub(crate) fn tick(&self, at: Duration) {
        self.lock().run_checks((at, "world"), |oracle| oracle.on_tick());
    }

    /// Returns whether any oracle is still pending. All are polled, since each tracks how long it has waited.
    pub fn is_pending(&self, final_state: &FinalState) -> bool {
        let mut inner = self.lock();
        let active = inner.oracles.iter_mut().filter(|it| it.is_active);
        active.fold(false, |any, it| any | it.oracle.is_pending(final_state))
    }

    /// Runs all oracles' checks of the final state.
    pub fn check_final(&self, final_state: &FinalState) {
        self.lock().run_checks((final_state.at, "world"), |oracle| oracle.check_final(final_state));
    }

    /// Returns the first violation.
    pub fn first_violation(&self) -> Option<Violation> {
        self.lock().violations.first().cloned()
    }

    /// Returns the violations in the order in which they occurred.
    pub fn violations(&self) -> Vec<Violation> {
        self.lock().violations.clone()
    }

    pub fn n_events(&self) -> u64 {
        self.lock().n_events
    }

    /// Returns, for each oracle name, whether its invariant has held so far.
    pub fn results(&self) -> BTreeMap<&'static str, bool> {
        let mut results = BTreeMap::new();
        // Each `never fewer than` expectation has its own oracle of the same name.
        for it in &self.lock().oracles {
            *results.entry(it.oracle.name()).or_insert(true) &= it.invariant_holds;
        }
        results
    }

    fn lock(&self) -> MutexGuard<'_, RunnerState> {
        self.0.lock()
    }
}

impl RunnerState {
    fn run_checks(
        &mut self,
        (at, source): (Duration, &str),
        mut check: impl FnMut(&mut dyn Oracle) -> Result<(), Violation>,
    ) {
        for slot in self.oracles.iter_mut().filter(|it| it.is_active) {
            let Err(violation) = check(slot.oracle.as_mut()) else { continue };
            (slot.invariant_holds, slot.is_active) = (false, false);
            self.n_violations += 1;
            if let Some(trace) = &self.trace {
                let Violation { oracle, message, .. } = &violation;
                trace.write(at, format_args!("{source} invariant violated ({oracle}): {message}"));
            }
            if self.violations.len() < VIOLATIONS_MAX {
                self.violations.push(Violation { event_number: self.n_events, ..violation });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct NoCrash;

    impl Oracle for NoCrash {
        fn name(&self) -> &'static str {
            "no-crash"
        }

        fn invariant(&self) -> &'static str {
            "No host crashes."
        }

        fn on_event(&mut self, observed: &ObservedEvent) -> Result<(), Violation> {
            match observed.event {
                SimEvent::HostCrashed => {
                    Err(Violation::new(self, "a host crashed").with_event(observed))
                }
                _ => Ok(()),
            }
        }
    }

    #[test]
    fn reports_violation_once_with_evidence() {
        let runner = OracleRunner::new(vec![Box::new(NoCrash)]);
        let trace = Trace::default();
        runner.set_trace(trace.clone());
        let record =
            |at, event| runner.record(&ObservedEvent::new(Duration::from_millis(at), "h1", event));
        record(1, SimEvent::HostStarted);
        assert!(runner.first_violation().is_none());
        record(1500, SimEvent::HostCrashed);
        record(1600, SimEvent::HostCrashed);
        let violations = runner.violations();
        assert_eq!(violations.len(), 1, "an oracle is disabled after its first violation");
        let expected = "invariant violated (no-crash): No host crashes.\n  a host crashed\n       1.500000 h1: \
             crashes\n  detected at event 2";
        assert_eq!(violations[0].to_string(), expected);
        assert_eq!(runner.results(), BTreeMap::from([("no-crash", false)]));
        assert_eq!(runner.n_events(), 3);
        let lines = trace.lines();
        assert_eq!(lines[2], "      1500.000 h1 invariant violated (no-crash): a host crashed");
        assert_eq!(lines.len(), 4, "{lines:?}");
    }
}
