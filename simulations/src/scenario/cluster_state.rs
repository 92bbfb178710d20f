//! Reads a scenario's cluster state: objects from the most up-to-date control host, and the final state for the
//! oracles.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kactor_api::parse_without_managed_fields;
use kactor_json::Value;
use kactor_objects::meta;
use kactor_protocol::HostId;

use super::kinds::ScenarioKinds;
use super::syntax::{Expectation, ObjectTarget};
use crate::cluster::SimCluster;
use crate::events::{FinalHostState, FinalState};

/// Maximum number of objects listed at once.
const LIST_LIMIT: usize = 1_000_000;

/// Returns the object's current state.
pub(super) fn object(
    cluster: &SimCluster,
    kinds: &ScenarioKinds,
    target: &ObjectTarget,
) -> Option<Value> {
    let key = target.key(kinds)?;
    parse_without_managed_fields(&cluster.most_up_to_date()?.store()?.get(&key)?.value.body)
}

/// Checks an expectation now. The error describes the actual state.
pub(super) fn check_expectation(
    cluster: &SimCluster,
    kinds: &ScenarioKinds,
    expectation: &Expectation,
) -> Result<(), String> {
    match expectation {
        Expectation::Deleted { target, .. } => match object(cluster, kinds, target) {
            None => Ok(()),
            Some(it) if meta::is_terminating(&it) => {
                Err(format!("it is terminating, with finalizers {:?}", meta::finalizers(&it)))
            }
            Some(_) => Err("it still exists".to_owned()),
        },
        Expectation::Condition { target, condition, .. } => {
            let it = object(cluster, kinds, target).ok_or("it does not exist")?;
            has_condition(&it, condition)
        }
        Expectation::MinReady { .. } => Ok(()), // Checked on every change by `MinReadyOracle`.
        Expectation::StaysPending(_) | Expectation::MayStayPending(_) => Ok(()), // See `PendingPods`.
    }
}

/// Checks that a condition is True for the object's current generation.
///
/// # Errors
/// Describes the actual state.
pub fn has_condition(object: &Value, condition_type: &str) -> Result<(), String> {
    let generation = meta::generation(object);
    let observed = object["status"]["observedGeneration"].as_i64();
    if observed.is_some_and(|it| it < generation) {
        return Err("its controller has not observed the latest generation".to_owned());
    }
    let conditions = object["status"]["conditions"].as_array();
    let conditions = conditions.map(Vec::as_slice).unwrap_or_default();
    let condition = conditions.iter().find(|it| it["type"] == condition_type);
    let Some(condition) = condition else {
        let present: Vec<&str> = conditions.iter().filter_map(|it| it["type"].as_str()).collect();
        return Err(format!("it has no condition {condition_type}; it has {present:?}"));
    };
    let count = |it: &Value| it.as_i64().unwrap_or(0);
    let replicas = count(&object["spec"]["replicas"]);
    let available = count(&object["status"]["availableReplicas"]);
    if condition["status"] != "True" {
        let message = condition["message"].as_str().unwrap_or_default();
        return Err(format!(
            "{condition_type} is {}: {message}",
            condition["status"].as_str().unwrap_or_default()
        ));
    }
    // A Deployment is Available while some replicas are still missing, but users expect all replicas to be available.
    if condition_type == "Available" && available < replicas {
        return Err(format!("{available} of {replicas} replicas are available"));
    }
    Ok(())
}

/// Captures the cluster's current state. Partitioned hosts count as down, since nothing can be expected of them.
pub(super) fn capture_final_state(cluster: &SimCluster, at: Duration) -> FinalState {
    let mut final_state = FinalState { at, ..FinalState::default() };
    let majority = connected_majority(cluster);
    for host in cluster.control_hosts() {
        let store = host.store();
        let summary = store.as_ref().map(|store| {
            let state = store.shared_state().read();
            (state.applied_index(), state.revision(), state.checksums().clone())
        });
        let (index, revision, checksums) = summary.unwrap_or_default();
        let is_up = host.is_up() && majority.contains(host.id());
        if is_up && host.runtime().is_some() {
            final_state.nodes_up.insert(host.id().as_str().into());
        }
        // Its node goes on, but its replica cannot catch up.
        let is_up = is_up && !host.host().disk().is_stalled();
        let name: Arc<str> = host.id().as_str().into();
        final_state
            .hosts
            .insert(name, FinalHostState { is_up, applied_index: index, revision, checksums });
    }
    let page = cluster
        .most_up_to_date()
        .and_then(|it| it.store()?.range("/", None, LIST_LIMIT, None).ok());
    final_state.objects = page.map(|it| it.items).unwrap_or_default();
    if let Some(api) = cluster.most_up_to_date().and_then(|it| it.api_handle()) {
        let secrets = final_state.objects.iter().filter(|it| it.key.resource() == "secrets");
        let decrypted = secrets.filter_map(|it| Some((it.key.clone(), api.decrypt_stored(it)?)));
        final_state.decrypted = decrypted.collect();
    }
    for worker in cluster.worker_hosts() {
        let mut control_hosts = majority.iter();
        if worker.is_up() && control_hosts.any(|it| are_connected(cluster, worker.id(), it)) {
            final_state.nodes_up.insert(worker.name().into());
        }
    }
    final_state
}

fn are_connected(cluster: &SimCluster, one: &HostId, other: &HostId) -> bool {
    one == other || (cluster.net.can_reach(one, other) && cluster.net.can_reach(other, one))
}

/// Returns the control hosts that are connected to a majority of the voters, or an empty set if there are none.
pub(super) fn connected_majority(cluster: &SimCluster) -> BTreeSet<HostId> {
    let hosts: Vec<HostId> = cluster.control_hosts().iter().map(|it| it.id().clone()).collect();
    let is_up = |it: &HostId| cluster.net.can_reach(it, it);
    let connected_to = |one: &HostId| -> BTreeSet<HostId> {
        let connected = hosts.iter().filter(|it| is_up(it) && are_connected(cluster, one, it));
        connected.cloned().collect()
    };
    let groups = hosts.iter().filter(|it| is_up(it)).map(connected_to);
    let voters = cluster.voter_hosts();
    let majorities = groups.filter(|it| it.intersection(&voters).count() * 2 > voters.len());
    majorities.max_by_key(BTreeSet::len).unwrap_or_default()
}
