//! Keeps the garbage collector from deleting the dependents of objects that are not copied.

use std::collections::BTreeSet;

use kactor_json::Value;
use kactor_objects::{json, meta};

use crate::inventory::{Inventory, ObjectId};
use crate::plan::Outcome;
use crate::source::{OnProgress, Progress};

const OWNERS: &str = "metadata.ownerReferences";
/// The resources that controllers generate and that hold no data, with owners before their dependents. They are left
/// out with their owner. Any other dependent, such as a PVC or a Secret, is kept.
const GENERATED: [(&str, &str); 7] = [
    ("apps", "deployments"),
    ("apps", "daemonsets"),
    ("batch", "jobs"),
    ("apps", "replicasets"),
    ("apps", "controllerrevisions"),
    ("", "pods"),
    ("discovery.k8s.io", "endpointslices"),
];

pub(super) fn resolve(inventory: &mut Inventory, on_progress: &mut OnProgress<'_>) {
    for (group, resource) in GENERATED {
        for id in inventory.ids(group, resource) {
            exclude_with_owners(inventory, &id);
        }
    }
    let mut uids = BTreeSet::new();
    let mut dependents: Vec<(ObjectId, Vec<String>)> = Vec::new();
    let ids = inventory.all_ids();
    let total = ids.len() as u64;
    for (index, id) in ids.into_iter().enumerate() {
        on_progress(Progress { step: "checking owners", done: index as u64, total });
        let Some(mut object) = inventory.get(&id) else { continue };
        uids.insert(meta::uid(&object).to_owned());
        remove_excluded_owners(inventory, &id, &mut object);
        let owners = json::list(&object, OWNERS).iter().map(|it| json::text(it, "uid").to_owned());
        let owners: Vec<String> = owners.collect();
        if !owners.is_empty() {
            dependents.push((id, owners));
        }
    }
    for (id, owners) in dependents {
        if !owners.iter().any(|it| uids.contains(it)) {
            let reason = "none of its owners is in the source; as in Kubernetes, the garbage collector deletes \
                 it once it has confirmed that they are gone";
            inventory.report(Outcome::Note, &id.to_string(), reason);
        }
    }
}

fn exclude_with_owners(inventory: &mut Inventory, id: &ObjectId) {
    let Some(object) = inventory.get(id) else { return };
    let exclusion = |owner: &Value| {
        // What the user must create again keeps its running pods.
        let exclusion = inventory.exclusion(json::text(owner, "uid"));
        exclusion.filter(|it| it.0 != Outcome::WillNotWork).cloned()
    };
    let exclusions: Option<Vec<_>> = json::list(&object, OWNERS).iter().map(exclusion).collect();
    if let Some((outcome, reason)) = exclusions.and_then(|mut it| it.pop()) {
        inventory.exclude(id, outcome, &reason);
    }
}

fn remove_excluded_owners(inventory: &mut Inventory, id: &ObjectId, object: &mut Value) {
    let owners = json::list(object, OWNERS);
    let is_copied = |it: &&Value| inventory.exclusion(json::text(it, "uid")).is_none();
    let remaining: Vec<Value> = owners.iter().filter(is_copied).cloned().collect();
    if remaining.len() == owners.len() {
        return;
    }
    if remaining.is_empty() {
        json::remove(object, OWNERS);
    } else {
        json::set(object, OWNERS, remaining);
    }
    inventory.update(id, object);
    let reason =
        "its reference to an owner that is not copied is removed, so that it is not deleted";
    inventory.report(Outcome::Changed, &id.to_string(), reason);
}
