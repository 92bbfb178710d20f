//! What a scenario sees of its cluster: objects as the control host has them that knows most, and the picture at the end.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kactor_objects::meta;
use kactor_protocol::HostId;
use serde_json::Value;

use super::manifests::kind_of;
use super::sentence::{Expectation, Target};
use crate::cluster::SimCluster;
use crate::events::{HostPicture, Picture};

/// Most objects that are looked at together.
const ROWS_MAX: usize = 1_000_000;

/// The object as it is now.
pub(super) fn object(cluster: &SimCluster, target: &Target) -> Option<Value> {
    let stored = kind_of(&target.kind).ok()?.stored()?;
    let is_namespaced = kind_of(&target.kind).ok()?.is_namespaced();
    let namespace = if is_namespaced { &*target.namespace } else { "" };
    cluster.best()?.object(stored.group, stored.resource, namespace, &target.name)
}

/// Whether an expectation holds now; what it is instead, if not.
pub(super) fn judge(cluster: &SimCluster, expectation: &Expectation) -> Result<(), String> {
    match expectation {
        Expectation::Gone { target, .. } => match object(cluster, target) {
            None => Ok(()),
            Some(it) if meta::is_terminating(&it) => {
                Err(format!("it is being removed; finalizers {:?}", meta::finalizers(&it)))
            }
            Some(_) => Err("it is there".to_owned()),
        },
        Expectation::Is { target, condition, .. } => {
            let it = object(cluster, target).ok_or("it is not there")?;
            has_condition(&it, condition)
        }
        Expectation::NeverFewer { .. } => Ok(()), // Judged with every change (`NeverFewer`).
    }
}

fn has_condition(object: &Value, wanted: &str) -> Result<(), String> {
    let generation = meta::generation(object);
    let observed = object["status"]["observedGeneration"].as_i64();
    if observed.is_some_and(|it| it < generation) {
        return Err("its controller has not yet seen the last change".to_owned());
    }
    let conditions = object["status"]["conditions"].as_array();
    let conditions = conditions.map(Vec::as_slice).unwrap_or_default();
    let found = conditions.iter().find(|it| it["type"] == wanted);
    let Some(found) = found else {
        let there: Vec<&str> = conditions.iter().filter_map(|it| it["type"].as_str()).collect();
        return Err(format!("it has no condition {wanted}; it has {there:?}"));
    };
    let count = |it: &Value| it.as_i64().unwrap_or(0);
    let replicas = count(&object["spec"]["replicas"]);
    let available = count(&object["status"]["availableReplicas"]);
    if found["status"] != "True" {
        let why = found["message"].as_str().unwrap_or_default();
        return Err(format!("{wanted} is {}: {why}", found["status"].as_str().unwrap_or_default()));
    }
    // A Deployment says Available while some may still lack: a person means all.
    if wanted == "Available" && available < replicas {
        return Err(format!("{available} of {replicas} replicas are available"));
    }
    Ok(())
}

/// The cluster as it is now. What is cut off counts as down: nobody can expect anything of it.
pub(super) fn picture(cluster: &SimCluster, at: Duration) -> Picture {
    let mut picture = Picture { at, ..Picture::default() };
    let together = together(cluster);
    for host in cluster.control_hosts() {
        let store = host.store();
        let seen = store.as_ref().map(|store| {
            let state = store.table().read();
            (state.applied_index(), state.revision(), state.checksums().clone())
        });
        let (index, revision, sums) = seen.unwrap_or_default();
        let is_up = host.is_up() && together.contains(host.id());
        let name: Arc<str> = host.id().as_str().into();
        picture.hosts.insert(name, HostPicture { is_up, index, revision, sums });
    }
    let page = cluster.best().and_then(|it| it.store()?.range("/", None, ROWS_MAX, None).ok());
    picture.objects = page.map(|it| it.items).unwrap_or_default();
    if let Some(api) = cluster.best().and_then(|it| it.api_handle()) {
        let secrets = picture.objects.iter().filter(|it| it.key.resource() == "secrets");
        let opened = secrets.filter_map(|it| Some((it.key.clone(), api.open_stored(it)?)));
        picture.opened = opened.collect();
    }
    for worker in cluster.worker_hosts() {
        let mut control = together.iter();
        if worker.is_up() && control.any(|it| meets(cluster, worker.id(), it)) {
            picture.nodes_up.insert(worker.name().into());
        }
    }
    picture
}

fn meets(cluster: &SimCluster, one: &HostId, other: &HostId) -> bool {
    one == other || (cluster.net.reaches(one, other) && cluster.net.reaches(other, one))
}

/// The control hosts that reach each other and are most of all; none when there is no such majority.
pub(super) fn together(cluster: &SimCluster) -> BTreeSet<HostId> {
    let hosts: Vec<HostId> = cluster.control_hosts().iter().map(|it| it.id().clone()).collect();
    let up = |it: &HostId| cluster.net.reaches(it, it);
    let met_by = |one: &HostId| -> BTreeSet<HostId> {
        let all = hosts.iter().filter(|it| up(it) && meets(cluster, one, it));
        all.cloned().collect()
    };
    let groups = hosts.iter().filter(|it| up(it)).map(met_by);
    let largest = groups.max_by_key(BTreeSet::len).unwrap_or_default();
    if largest.len() * 2 > hosts.len() { largest } else { BTreeSet::new() }
}
