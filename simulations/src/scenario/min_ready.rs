//! The oracle (invariant checker) for the scenario expectation "never fewer than N ready". It reports the first period
//! with fewer serving pods when that period ends, so that it can say how long it was.

use std::sync::Arc;
use std::time::Duration;

use kactor_protocol::store::Key;
use kactor_text::format::format_duration;
use parking_lot::Mutex;

use super::Scenario;
use super::syntax::{Expectation, ObjectTarget};
use crate::availability::{Availability, Dip};
use crate::events::{FinalState, ObservedEvent, SimEvent};
use crate::oracle::{EventRef, Oracle, Violation};

/// Call it when the faults are over. Describes the expectations that they cannot have tested, because the count has not
/// been reached yet. `availability` has a meter for each, in order.
pub(super) fn untested_lines(scenario: &Scenario, availability: &Availability) -> Vec<String> {
    let faults = &scenario.faults.faults;
    let has_more_to_come = !scenario.actions.is_empty()
        || !scenario.container_behavior.0.is_empty()
        || faults.iter().any(|it| it.duration.is_none());
    // The lines for plain manifests are not the user's to correct.
    if faults.is_empty() || has_more_to_come || scenario.is_from_manifests {
        return Vec::new();
    }
    let lines =
        scenario.expectations.iter().filter(|it| matches!(it, Expectation::MinReady { .. }));
    let unreached = lines.enumerate().filter(|it| !availability.meter(it.0).has_reached);
    let describe =
        |(_, line)| format!("expect: \"{line}\" was not reached before the last fault ended");
    unreached.map(describe).collect()
}

pub(super) struct MinReadyOracle {
    min_ready: u64,
    target: ObjectTarget,
    /// It gets each event before this oracle does.
    availability: Arc<Mutex<Availability>>,
    meter: usize,
}

impl MinReadyOracle {
    pub fn new(
        min_ready: u64,
        (target, key): (&ObjectTarget, Key),
        availability: &Arc<Mutex<Availability>>,
    ) -> Self {
        let meter = availability.lock().watch(key, min_ready);
        Self { min_ready, target: target.clone(), availability: availability.clone(), meter }
    }

    fn first_dip(&self) -> Option<Dip> {
        self.availability.lock().meter(self.meter).first_dip
    }

    fn has_reached(&self) -> bool {
        self.availability.lock().meter(self.meter).has_reached
    }

    fn violation(&self, dip: Dip, now: Duration) -> Violation {
        let Self { target, min_ready, .. } = self;
        let length = match dip.until.unwrap_or(now).saturating_sub(dip.since) {
            it if it.as_secs() == 0 => format!("{}ms", it.as_millis()),
            it => format_duration(it.as_secs()),
        };
        let end = if dip.until.is_some() { "" } else { ", and did not recover" };
        let message = format!(
            "{target} had {} ready pods, fewer than {min_ready}, for {length}{end}",
            dip.lowest
        );
        let start = EventRef { at: dip.since, host: "world".into() };
        let violation = Violation { began_at: Some(dip.since), ..Violation::new(self, message) };
        violation.with_earlier(&start, "the count dropped")
    }
}

impl Oracle for MinReadyOracle {
    fn name(&self) -> &'static str {
        "never-fewer"
    }

    fn invariant(&self) -> &'static str {
        "Once the scenario's number of ready pods is reached, the count never drops below it."
    }

    /// A restore may lower the count, but does not excuse a count that was never reached.
    fn survives_restore(&self) -> bool {
        !self.has_reached()
    }

    fn on_event(&mut self, observed: &ObservedEvent) -> Result<(), Violation> {
        let is_due = |dip: &Dip| match observed.event {
            SimEvent::Restored(_) => dip.since < observed.at,
            _ => dip.until.is_some(),
        };
        self.first_dip().filter(is_due).map_or(Ok(()), |it| Err(self.violation(it, observed.at)))
    }

    fn check_final(&mut self, state: &FinalState) -> Result<(), Violation> {
        self.availability.lock().advance(state.at);
        if !self.has_reached() {
            let message = format!("{} never had {} ready pods", self.target, self.min_ready);
            return Err(Violation::new(self, message));
        }
        self.first_dip().map_or(Ok(()), |it| Err(self.violation(it, state.at)))
    }
}
