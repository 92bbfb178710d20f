//! Tracks whether the cluster is stable: no faults, host starts or crashes, or leader changes. Deadlines for
//! controllers are enforced only while the cluster is stable.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::events::{ObservedEvent, SimEvent};
use crate::oracle::EventRef;

#[derive(Default)]
pub(super) struct StabilityTracker {
    /// The active faults, with a count for each.
    active_faults: BTreeMap<Arc<str>, u64>,
    last_disturbance: Duration,
}

impl StabilityTracker {
    /// Records disturbances: faults, host starts and crashes, and leader changes.
    pub fn on_event(&mut self, observed: &ObservedEvent) {
        match &observed.event {
            SimEvent::FaultStarted(description) => {
                *self.active_faults.entry(description.clone()).or_default() += 1
            }
            SimEvent::FaultEnded(description) => {
                let n = self.active_faults.entry(description.clone()).or_default();
                *n = n.saturating_sub(1);
                self.active_faults.retain(|_, n| *n > 0);
            }
            SimEvent::HostCrashed
            | SimEvent::HostStarted
            | SimEvent::BecameLeader { .. }
            | SimEvent::LostLeadership => {}
            _ => return,
        }
        self.last_disturbance = observed.at;
    }

    /// Returns whether a problem first seen at `since` has persisted for `limit` without any disturbance.
    pub fn is_overdue(&self, since: &EventRef, limit: Duration, now: Duration) -> bool {
        self.active_faults.is_empty() && since.at.max(self.last_disturbance) + limit < now
    }
}
