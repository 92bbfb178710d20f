//! The oracles (invariant checkers), one per file. Each is pure, has table-driven tests, and must detect injected bugs.

use std::time::Duration;

use kactor_api::parse_without_managed_fields;
use kactor_json::Value;
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use kactor_state::Command;

use crate::events::{FinalState, ObservedChange, ObservedEvent, SimEvent};
use crate::oracle::Oracle;

pub mod acknowledged;
pub mod autoscaling;
pub mod bound_pods;
pub mod consistent_api;
pub mod convergence;
pub mod cron_jobs;
pub mod daemon_pods;
mod digest;
pub mod disruption_budgets;
pub mod election_safety;
pub mod endpoints;
pub mod equal_states;
pub mod exclusive_allocation;
pub mod fencing;
pub mod finalizers;
pub mod job_indexes;
pub mod linearizable;
pub mod live_dependents;
pub mod liveness;
pub mod log_matching;
pub mod node_capacity;
pub mod ordinals;
pub mod owners;
pub mod quotas;
pub(crate) mod readiness;
pub mod revisions;
pub mod rollouts;
pub mod service_pods;
mod stability;
pub mod tolerations;
pub mod volumes;
pub mod watches;

#[cfg(test)]
mod harness;

pub use acknowledged::AcknowledgedWritesOracle;
pub use autoscaling::AutoscalingOracle;
pub use bound_pods::BoundPodsOracle;
pub use consistent_api::ConsistentApiOracle;
pub use convergence::ConvergenceOracle;
pub use cron_jobs::CronJobsOracle;
pub use daemon_pods::DaemonPodsOracle;
pub use disruption_budgets::DisruptionBudgetsOracle;
pub use election_safety::ElectionSafetyOracle;
pub use endpoints::EndpointsOracle;
pub use equal_states::EqualStatesOracle;
pub use exclusive_allocation::ExclusiveAllocationOracle;
pub use fencing::FencingOracle;
pub use finalizers::FinalizersOracle;
pub use job_indexes::JobIndexesOracle;
pub use linearizable::LinearizabilityOracle;
pub use live_dependents::LiveDependentsOracle;
pub use log_matching::LogMatchingOracle;
pub use node_capacity::NodeCapacityOracle;
pub use ordinals::OrdinalsOracle;
pub use owners::OwnersOracle;
pub use quotas::QuotasOracle;
pub use revisions::RevisionsOracle;
pub use rollouts::RolloutsOracle;
pub use service_pods::ServicePodsOracle;
pub use tolerations::TolerationsOracle;
pub use volumes::VolumesOracle;
pub use watches::WatchesOracle;

/// How many past entries or revisions an oracle retains. A host that is further behind gets a snapshot anyway.
const HISTORY_MAX: usize = 200_000;

/// The maximum time between reading state and committing a decision based on it.
const DECISION_LAG_MAX: Duration = Duration::from_secs(60);

/// The oracles for the store, independent of its clients.
pub fn store_oracles() -> Vec<Box<dyn Oracle>> {
    vec![
        Box::new(LinearizabilityOracle::default()),
        Box::new(AcknowledgedWritesOracle::default()),
        Box::new(ElectionSafetyOracle::default()),
        Box::new(LogMatchingOracle::default()),
        Box::new(EqualStatesOracle::default()),
        Box::new(WatchesOracle::default()),
        Box::new(RevisionsOracle::default()),
        Box::new(FencingOracle::default()),
    ]
}

/// The oracles for a cluster's objects and containers.
pub fn cluster_oracles() -> Vec<Box<dyn Oracle>> {
    vec![
        Box::new(RolloutsOracle::default()),
        Box::new(DisruptionBudgetsOracle::default()),
        Box::new(NodeCapacityOracle::default()),
        Box::new(BoundPodsOracle::default()),
        Box::new(OrdinalsOracle::default()),
        Box::new(JobIndexesOracle::default()),
        Box::new(DaemonPodsOracle::default()),
        Box::new(FinalizersOracle::default()),
        Box::new(OwnersOracle),
        Box::new(LiveDependentsOracle::default()),
        Box::new(EndpointsOracle::default()),
        Box::new(ServicePodsOracle::default()),
        Box::new(CronJobsOracle::default()),
        Box::new(QuotasOracle::default()),
        Box::new(VolumesOracle::default()),
        Box::new(AutoscalingOracle::default()),
        Box::new(TolerationsOracle::default()),
        Box::new(ExclusiveAllocationOracle::default()),
        Box::new(ConvergenceOracle),
    ]
}

pub fn all() -> Vec<Box<dyn Oracle>> {
    store_oracles().into_iter().chain(cluster_oracles()).chain(liveness::all()).collect()
}

/// Returns the changes that no host has applied before. `log_matching` compares the logs of all hosts; the other
/// oracles check each entry once, when the first host applies it.
pub(crate) fn new_changes<'a>(
    last_revision: &mut Revision,
    observed: &'a ObservedEvent,
) -> &'a [ObservedChange] {
    let SimEvent::EntryApplied(entry) = &observed.event else { return &[] };
    let from = entry.changes.partition_point(|it| it.revision() <= *last_revision);
    let changes = &entry.changes[from..];
    if let Some(last) = changes.last() {
        *last_revision = last.revision();
    }
    changes
}

/// Returns whether the entry was proposed by a leader-only actor rather than a user. A create that a follower forwards
/// carries a leader epoch too, but scenarios send their manifests to the leader.
fn is_leader_write(observed: &ObservedEvent) -> bool {
    let SimEvent::EntryApplied(entry) = &observed.event else { return false };
    matches!(&entry.command, Some(Command::Transact { proposal, .. }) if proposal.leader_epoch.is_some())
}

/// Returns all objects of a resource in the final state.
fn final_objects<'a>(
    final_state: &'a FinalState,
    group: &str,
    resource: &str,
) -> Vec<(&'a Key, Value)> {
    let is_match = |it: &Key| it.group() == group && it.resource() == resource;
    let all = final_state.objects.iter().filter(|it| is_match(&it.key));
    all.map(|it| (&it.key, parse_without_managed_fields(&it.value.body).unwrap_or_default()))
        .collect()
}

/// Drops the oldest entries beyond `HISTORY_MAX`.
fn trim_history<K: Ord + Clone, V>(history: &mut std::collections::BTreeMap<K, V>) {
    while history.len() > HISTORY_MAX {
        history.pop_first();
    }
}
