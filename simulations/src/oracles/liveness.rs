//! Liveness checks for each controller, based only on the stored objects: once the cluster has settled, no work is left
//! pending.
//!
//! Each check covers only the work of one controller, so a failure identifies that controller, and several can fail in
//! one run. Some work is nearly always in progress (a CronJob's next Job, a restarting pod), so a run continues while
//! anything is pending (`Oracle::is_pending`), and only work pending for `PENDING_MAX` at the end is reported. Nothing
//! is required where the API may legitimately reject a controller's requests: in a terminating namespace, or in a
//! cluster with admission webhooks or policies.

mod api;
mod devices;
mod namespaces;
mod nodes;
mod services;
mod settled_cluster;
mod storage;
mod workloads;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_json::Value;
use kactor_objects::meta;
use kactor_protocol::store::Key;

use crate::events::{FinalState, ObservedEvent, SimEvent};
use crate::oracle::{Oracle, Violation};
use crate::world::WALL_START;
use settled_cluster::SettledCluster;

/// Work pending for this long is considered stuck.
pub const PENDING_MAX: Duration = Duration::from_secs(30);

/// The liveness invariant of one controller.
struct LivenessCheck {
    name: &'static str,
    invariant: &'static str,
    rules: &'static [LivenessRule],
}

/// Describes an object's pending work, if any. The text is appended to the object's key in the violation message.
type PendingFn = fn(&SettledCluster<'_>, &Value) -> Option<String>;

/// A check of every object of a resource, given as `GROUP/RESOURCE`.
enum LivenessRule {
    /// Applies to objects that are not being deleted.
    Live(&'static str, PendingFn),
    /// Applies to terminating objects.
    Terminating(&'static str, PendingFn),
}

const CHECKS: &[&[LivenessCheck]] = &[
    api::CHECKS,
    devices::CHECKS,
    namespaces::CHECKS,
    nodes::CHECKS,
    services::CHECKS,
    storage::CHECKS,
    workloads::CHECKS,
];

/// Returns one oracle per check.
pub fn all() -> impl Iterator<Item = Box<dyn Oracle>> {
    CHECKS.iter().copied().flatten().map(|it| Box::new(LivenessOracle::new(it)) as Box<dyn Oracle>)
}

struct LivenessOracle {
    check: &'static LivenessCheck,
    /// The work pending at the last poll, and since when it has been pending.
    pending: BTreeMap<Key, (Duration, String)>,
    had_clock_fault: bool,
}

impl LivenessOracle {
    fn new(check: &'static LivenessCheck) -> Self {
        Self { check, pending: BTreeMap::new(), had_clock_fault: false }
    }

    fn poll(&mut self, final_state: &FinalState) {
        let previously_pending = std::mem::take(&mut self.pending);
        let now = (!self.had_clock_fault).then(|| WALL_START.plus(final_state.at));
        let cluster = SettledCluster::new(final_state, now);
        if cluster.has_custom_admission() {
            return;
        }
        for rule in self.check.rules {
            let (LivenessRule::Live(resource, describe_pending)
            | LivenessRule::Terminating(resource, describe_pending)) = rule;
            let for_terminating = matches!(rule, LivenessRule::Terminating(..));
            for (key, object) in cluster.list_with_keys(resource) {
                if meta::is_terminating(object) != for_terminating
                    || cluster.is_namespace_terminating(key.namespace())
                {
                    continue;
                }
                if let Some(description) = describe_pending(&cluster, object) {
                    let since = previously_pending.get(key).map_or(final_state.at, |it| it.0);
                    self.pending.insert(key.clone(), (since, description));
                }
            }
        }
    }
}

impl Oracle for LivenessOracle {
    fn name(&self) -> &'static str {
        self.check.name
    }

    fn invariant(&self) -> &'static str {
        self.check.invariant
    }

    fn on_event(&mut self, observed: &ObservedEvent) -> Result<(), Violation> {
        if let SimEvent::FaultStarted(description) = &observed.event {
            self.had_clock_fault |= description.contains(" clock of ");
        }
        Ok(())
    }

    fn is_pending(&mut self, final_state: &FinalState) -> bool {
        self.poll(final_state);
        !self.pending.is_empty()
    }

    fn check_final(&mut self, final_state: &FinalState) -> Result<(), Violation> {
        if self.pending.is_empty() {
            return Ok(());
        }
        self.poll(final_state);
        match self.pending.iter().find(|(_, (since, _))| *since + PENDING_MAX <= final_state.at) {
            Some((key, (_, description))) => {
                Err(Violation::new(self, format!("{key} {description}")))
            }
            None => Ok(()),
        }
    }
}
