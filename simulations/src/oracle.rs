//! Who judges a run: oracles, each with one promise, and the witness that shows them every event.
//!
//! An oracle is pure: no clock, no chance, no waiting. It folds events and says when two of them contradict each other.
//! Where runs are long it forgets what can't matter any more.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::events::{Picture, Seen, SimEvent};
use crate::trace::Trace;

/// Broken promises that are kept; more are counted.
const KEPT_MAX: usize = 64;

/// Guards one promise.
pub trait Oracle: Send {
    fn name(&self) -> &'static str;

    /// The promise in words, printed when it breaks.
    fn promise(&self) -> &'static str;

    fn see(&mut self, seen: &Seen) -> Result<(), Broken>;

    /// Whether it goes on behind a restore. What relates an object to its own past does not: the past is another one then.
    fn outlives_restores(&self) -> bool {
        true
    }

    /// Whether something that it is owed may still come. Asked again and again before the end, which waits for it while it can.
    fn awaits(&mut self, _: &Picture) -> bool {
        false
    }

    /// Once, when faults have ended and the cluster had its time to converge.
    fn end(&mut self, _: &Picture) -> Result<(), Broken> {
        Ok(())
    }
}

/// A promise that was broken, as an operator is told.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Broken {
    pub oracle: &'static str,
    pub promise: &'static str,
    /// What contradicts the promise, in a sentence.
    pub what: String,
    /// The events that contradict each other, oldest first.
    pub evidence: Vec<Evidence>,
    /// How many events the witness had seen.
    pub position: u64,
}

/// Where and when something was seen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Evidence {
    pub at: Duration,
    pub host: Arc<str>,
    pub what: String,
}

/// Where and when, kept by oracles for later evidence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mark {
    pub at: Duration,
    pub host: Arc<str>,
}

impl Broken {
    pub fn of(oracle: &dyn Oracle, what: impl Into<String>) -> Self {
        let (promise, oracle) = (oracle.promise(), oracle.name());
        Self { oracle, promise, what: what.into(), evidence: Vec::new(), position: 0 }
    }

    /// Adds what was seen earlier.
    #[must_use]
    pub fn after(mut self, mark: &Mark, what: impl Into<String>) -> Self {
        self.evidence.push(Evidence { at: mark.at, host: mark.host.clone(), what: what.into() });
        self
    }

    /// Adds the event that is seen now.
    #[must_use]
    pub fn by(self, seen: &Seen) -> Self {
        let what = seen.event.to_string();
        self.after(&Mark::of(seen), what)
    }
}

impl Mark {
    pub fn of(seen: &Seen) -> Self {
        Self { at: seen.at, host: seen.host.clone() }
    }
}

impl fmt::Display for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "broken promise ({}): {}", self.oracle, self.promise)?;
        writeln!(f, "  {}", self.what)?;
        for it in &self.evidence {
            let (seconds, micros) = (it.at.as_secs(), it.at.subsec_micros());
            writeln!(f, "  {seconds:>6}.{micros:06} {}: {}", it.host, it.what)?;
        }
        write!(f, "  seen with event {}", self.position)
    }
}

impl std::error::Error for Broken {}

/// Shows every event to every oracle. A clone is the same witness.
#[derive(Clone, Default)]
pub struct Witness(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    oracles: Vec<Judge>,
    broken: Vec<Broken>,
    n_events: u64,
    n_broken: u64,
    /// Where every event is written down.
    trace: Option<Trace>,
}

struct Judge {
    oracle: Box<dyn Oracle>,
    holds: bool,
    /// One that found its promise broken is asked no more, and some are not behind a restore: what they know is no longer true.
    is_asked: bool,
}

impl Witness {
    pub fn new(oracles: Vec<Box<dyn Oracle>>) -> Self {
        let judge = |oracle| Judge { oracle, holds: true, is_asked: true };
        let oracles = oracles.into_iter().map(judge).collect();
        Self(Arc::new(Mutex::new(Inner { oracles, ..Inner::default() })))
    }

    /// Writes every event into this trace, too.
    pub fn write_to(&self, trace: Trace) {
        self.locked().trace = Some(trace);
    }

    pub fn note(&self, seen: &Seen) {
        let mut inner = self.locked();
        inner.n_events += 1;
        if let Some(trace) = &inner.trace {
            trace.write(seen.at, format_args!("{} {}", seen.host, seen.event));
        }
        inner.ask((seen.at, &seen.host), |oracle| oracle.see(seen));
        if matches!(seen.event, SimEvent::Restored(_)) {
            for it in inner.oracles.iter_mut().filter(|it| !it.oracle.outlives_restores()) {
                it.is_asked = false;
            }
        }
    }

    /// Whether any oracle still waits for something. Each is asked: it keeps since when.
    pub fn awaits(&self, picture: &Picture) -> bool {
        let mut inner = self.locked();
        let asked = inner.oracles.iter_mut().filter(|it| it.is_asked);
        asked.fold(false, |any, it| any | it.oracle.awaits(picture))
    }

    /// Asks all oracles once more, with the cluster as it is at the end.
    pub fn end(&self, picture: &Picture) {
        self.locked().ask((picture.at, "world"), |oracle| oracle.end(picture));
    }

    /// The promise that broke first.
    pub fn first_broken(&self) -> Option<Broken> {
        self.locked().broken.first().cloned()
    }

    /// Broken promises in the order in which they broke.
    pub fn broken(&self) -> Vec<Broken> {
        self.locked().broken.clone()
    }

    pub fn n_events(&self) -> u64 {
        self.locked().n_events
    }

    /// Every oracle by its name, and whether its promise held so far.
    pub fn verdicts(&self) -> BTreeMap<&'static str, bool> {
        self.locked().oracles.iter().map(|it| (it.oracle.name(), it.holds)).collect()
    }

    fn locked(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inner {
    fn ask(
        &mut self,
        (at, place): (Duration, &str),
        mut of: impl FnMut(&mut dyn Oracle) -> Result<(), Broken>,
    ) {
        for judge in self.oracles.iter_mut().filter(|it| it.is_asked) {
            let Err(broken) = of(judge.oracle.as_mut()) else { continue };
            (judge.holds, judge.is_asked) = (false, false);
            self.n_broken += 1;
            if let Some(trace) = &self.trace {
                let Broken { oracle, what, .. } = &broken;
                trace.write(at, format_args!("{place} broken promise ({oracle}): {what}"));
            }
            if self.broken.len() < KEPT_MAX {
                self.broken.push(Broken { position: self.n_events, ..broken });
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

        fn promise(&self) -> &'static str {
            "No host crashes."
        }

        fn see(&mut self, seen: &Seen) -> Result<(), Broken> {
            match seen.event {
                SimEvent::HostCrashed => Err(Broken::of(self, "one did").by(seen)),
                _ => Ok(()),
            }
        }
    }

    #[test]
    fn a_broken_promise_is_told_once_with_its_place_and_its_evidence() {
        let witness = Witness::new(vec![Box::new(NoCrash)]);
        let trace = Trace::default();
        witness.write_to(trace.clone());
        let note = |at, event| witness.note(&Seen::new(Duration::from_millis(at), "h1", event));
        note(1, SimEvent::HostStarted);
        assert!(witness.first_broken().is_none());
        note(1500, SimEvent::HostCrashed);
        note(1600, SimEvent::HostCrashed);
        let broken = witness.broken();
        assert_eq!(broken.len(), 1, "an oracle that found its promise broken is asked no more");
        let told = "broken promise (no-crash): No host crashes.\n  one did\n       1.500000 h1: crashes\n  seen with event 2";
        assert_eq!(broken[0].to_string(), told);
        assert_eq!(witness.verdicts(), BTreeMap::from([("no-crash", false)]));
        assert_eq!(witness.n_events(), 3);
        let lines = trace.lines();
        assert_eq!(lines[2], "      1500.000 h1 broken promise (no-crash): one did");
        assert_eq!(lines.len(), 4, "{lines:?}");
    }
}
