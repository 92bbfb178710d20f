//! The oracles: one promise per file, each pure, each proven by its own tables and by the sabotages that it must catch.

use std::time::Duration;

use kactor_objects::tree;
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use kactor_state::Command;
use serde_json::Value;

use crate::events::{Picture, Seen, SeenChange, SimEvent};
use crate::oracle::Oracle;

pub mod acknowledged;
pub mod bound_pods;
pub mod budgets;
mod calm;
pub mod convergence;
pub mod cron_times;
pub mod daemon_pods;
pub mod deposed;
pub mod duties;
pub mod endpoints;
pub mod equal_states;
pub mod finalizers;
pub mod given_once;
pub mod job_indexes;
pub mod kept_dependents;
pub mod linearizable;
pub mod log_matching;
pub mod node_room;
pub mod ordinals;
pub mod owners;
pub mod quotas;
pub mod reigns;
pub mod revisions;
pub mod rollouts;
pub mod scaled_in_bounds;
pub mod service_pods;
pub mod tolerations;
pub mod volumes;
pub mod watches;

#[cfg(test)]
mod bench;

pub use acknowledged::Acknowledged;
pub use bound_pods::BoundPods;
pub use budgets::Budgets;
pub use convergence::Convergence;
pub use cron_times::CronTimes;
pub use daemon_pods::DaemonPods;
pub use deposed::Deposed;
pub use endpoints::Endpoints;
pub use equal_states::EqualStates;
pub use finalizers::Finalizers;
pub use given_once::GivenOnce;
pub use job_indexes::JobIndexes;
pub use kept_dependents::KeptDependents;
pub use linearizable::Linearizable;
pub use log_matching::LogMatching;
pub use node_room::NodeRoom;
pub use ordinals::Ordinals;
pub use owners::Owners;
pub use quotas::Quotas;
pub use reigns::Reigns;
pub use revisions::Revisions;
pub use rollouts::Rollouts;
pub use scaled_in_bounds::ScaledInBounds;
pub use service_pods::ServicePods;
pub use tolerations::Tolerations;
pub use volumes::Volumes;
pub use watches::Watches;

/// Entries and revisions of the past that an oracle keeps; a host that is further behind gets a snapshot anyway.
const PAST_MAX: usize = 200_000;

/// The longest that a decision may be on its way: what it was decided on may be so old when it is committed.
const DECIDED_MAX: Duration = Duration::from_secs(60);

/// What holds of the store alone, whoever uses it.
pub fn of_the_store() -> Vec<Box<dyn Oracle>> {
    vec![
        Box::new(Linearizable::default()),
        Box::new(Acknowledged::default()),
        Box::new(Reigns::default()),
        Box::new(LogMatching::default()),
        Box::new(EqualStates::default()),
        Box::new(Watches::default()),
        Box::new(Revisions::default()),
        Box::new(Deposed::default()),
    ]
}

/// What holds of a cluster's objects and containers.
pub fn of_the_cluster() -> Vec<Box<dyn Oracle>> {
    vec![
        Box::new(Rollouts::default()),
        Box::new(Budgets::default()),
        Box::new(NodeRoom::default()),
        Box::new(BoundPods::default()),
        Box::new(Ordinals::default()),
        Box::new(JobIndexes::default()),
        Box::new(DaemonPods::default()),
        Box::new(Finalizers::default()),
        Box::new(Owners),
        Box::new(KeptDependents::default()),
        Box::new(Endpoints::default()),
        Box::new(ServicePods::default()),
        Box::new(CronTimes::default()),
        Box::new(Quotas::default()),
        Box::new(Volumes::default()),
        Box::new(ScaledInBounds::default()),
        Box::new(Tolerations::default()),
        Box::new(GivenOnce::default()),
        Box::new(Convergence),
    ]
}

pub fn all() -> Vec<Box<dyn Oracle>> {
    of_the_store().into_iter().chain(of_the_cluster()).chain(duties::all()).collect()
}

/// The changes that no host had applied before: hosts are compared by `log_matching`, all else looks at the first one.
fn fresh<'a>(newest: &mut Revision, seen: &'a Seen) -> &'a [SeenChange] {
    let SimEvent::Applied(entry) = &seen.event else { return &[] };
    let from = entry.changes.partition_point(|it| it.revision() <= *newest);
    let changes = &entry.changes[from..];
    if let Some(last) = changes.last() {
        *newest = last.revision();
    }
    changes
}

/// Whether a leader's actor asked for it, and no user.
fn is_leaders(seen: &Seen) -> bool {
    let SimEvent::Applied(entry) = &seen.event else { return false };
    matches!(&entry.command, Some(Command::Transact { propose, .. }) if propose.reign.is_some())
}

/// All objects of a resource as they are at the end.
fn objects<'a>(end: &'a Picture, group: &str, resource: &str) -> Vec<(&'a Key, Value)> {
    let is_of = |it: &Key| it.group() == group && it.resource() == resource;
    let all = end.objects.iter().filter(|it| is_of(&it.key));
    all.map(|it| (&it.key, serde_json::from_slice(&it.value.body).unwrap_or_default())).collect()
}

/// Ready, and not on its way out.
fn is_ready(pod: &Value) -> bool {
    let mut conditions = tree::list(pod, "status.conditions").iter();
    let ready = conditions
        .any(|it| tree::text(it, "type") == "Ready" && tree::text(it, "status") == "True");
    ready && tree::at(pod, "metadata.deletionTimestamp").is_null()
}

/// Forgets what is oldest beyond `PAST_MAX`.
fn forget<K: Ord + Clone, V>(past: &mut std::collections::BTreeMap<K, V>) {
    while past.len() > PAST_MAX {
        past.pop_first();
    }
}
