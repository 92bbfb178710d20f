//! Each controller's duty to its users, read from the stored objects alone: once the cluster has settled, none is left undone.
//!
//! A duty blames one controller for its own step, so that several can fail in one run and each is named. Something is nearly always
//! under way somewhere (a CronJob's next Job, a pod that starts again), so a run goes on while anything is undone (`Oracle::awaits`),
//! and told is only what stayed undone for `UNDONE_MAX` at its end. Where the API may refuse a controller with good reason, nothing is
//! asked of it: in a namespace that is being deleted, and in a cluster with admission webhooks or policies.

mod api;
mod devices;
mod namespaces;
mod nodes;
mod services;
mod settled;
mod storage;
mod workloads;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_objects::meta;
use kactor_protocol::store::Key;
use serde_json::Value;

use crate::events::{Picture, Seen, SimEvent};
use crate::oracle::{Broken, Oracle};
use crate::world::WALL_START;
pub(crate) use settled::Objects;
use settled::Settled;

/// What stayed undone for so long is not just under way.
pub const UNDONE_MAX: Duration = Duration::from_secs(30);

/// What one controller owes.
struct Duty {
    name: &'static str,
    promise: &'static str,
    rules: &'static [Rule],
}

/// What is undone of one object, in words that follow its key.
type Undone = fn(&Settled<'_>, &Value) -> Option<String>;

/// What is asked of each object of a resource, `GROUP/RESOURCE`.
enum Rule {
    /// Of those that nobody deleted.
    Living(&'static str, Undone),
    /// Of those that were told to end.
    Ending(&'static str, Undone),
}

const DUTIES: &[&[Duty]] = &[
    api::DUTIES,
    devices::DUTIES,
    namespaces::DUTIES,
    nodes::DUTIES,
    services::DUTIES,
    storage::DUTIES,
    workloads::DUTIES,
];

/// An oracle for each duty.
pub fn all() -> impl Iterator<Item = Box<dyn Oracle>> {
    DUTIES.iter().copied().flatten().map(|it| Box::new(Owed::new(it)) as Box<dyn Oracle>)
}

struct Owed {
    duty: &'static Duty,
    /// What was undone at the last look, and at each look since when.
    undone: BTreeMap<Key, (Duration, String)>,
    is_clock_wrong: bool,
}

impl Owed {
    fn new(duty: &'static Duty) -> Self {
        Self { duty, undone: BTreeMap::new(), is_clock_wrong: false }
    }

    fn look(&mut self, picture: &Picture) {
        let before = std::mem::take(&mut self.undone);
        let now = (!self.is_clock_wrong).then(|| WALL_START.plus(picture.at));
        let cluster = Settled::new(picture, now);
        if cluster.has_own_admission() {
            return;
        }
        for rule in self.duty.rules {
            let (Rule::Living(resource, undone) | Rule::Ending(resource, undone)) = rule;
            let of_ending = matches!(rule, Rule::Ending(..));
            for (key, object) in cluster.keyed(resource) {
                if meta::is_terminating(object) != of_ending || cluster.is_closed(key.namespace()) {
                    continue;
                }
                if let Some(what) = undone(&cluster, object) {
                    let since = before.get(key).map_or(picture.at, |it| it.0);
                    self.undone.insert(key.clone(), (since, what));
                }
            }
        }
    }
}

impl Oracle for Owed {
    fn name(&self) -> &'static str {
        self.duty.name
    }

    fn promise(&self) -> &'static str {
        self.duty.promise
    }

    fn see(&mut self, seen: &Seen) -> Result<(), Broken> {
        if let SimEvent::FaultBegan(what) = &seen.event {
            self.is_clock_wrong |= what.contains(" clock of ");
        }
        Ok(())
    }

    fn awaits(&mut self, picture: &Picture) -> bool {
        self.look(picture);
        !self.undone.is_empty()
    }

    fn end(&mut self, end: &Picture) -> Result<(), Broken> {
        if self.undone.is_empty() {
            return Ok(());
        }
        self.look(end);
        match self.undone.iter().find(|(_, (since, _))| *since + UNDONE_MAX <= end.at) {
            Some((key, (_, what))) => Err(Broken::of(self, format!("{key} {what}"))),
            None => Ok(()),
        }
    }
}
