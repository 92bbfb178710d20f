//! Garbage collector: what no living owner holds is deleted, in the way that the owner's deletion asked for.
//!
//! Follows kubernetes pkg/controller/garbagecollector over the view's graph of owner references, which has every
//! registered kind. Three cases: an object that orphans its dependents, one that waits for them (foreground), and an
//! object whose owners are gone or waiting. An owner that the view lacks is read live before its dependents are
//! deleted: deletion cannot be taken back, a late read can. Keys are the objects themselves.

use std::sync::Arc;

use kactor_protocol::store::Key;
use kactor_view::{Changed, ClusterView, Meta, Object, OwnerRef};
use serde_json::{Value, json};

use crate::controller::{Controller, NoMemory, Pass};
use crate::owner::{self, owners_patch};
use crate::plan::{Plan, Propagation, Request, Severity};

const ORPHAN: &str = "orphan";
const FOREGROUND: &str = "foregroundDeletion";

pub struct GarbageCollector;

impl Controller for GarbageCollector {
    const NAME: &'static str = "generic-garbage-collector";
    type Memory = NoMemory;

    fn wakes(&self, changed: &Changed, view: &ClusterView) -> Vec<Key> {
        let mut keys = Vec::new();
        for side in changed.sides() {
            let meta = side.meta();
            let waits = meta.has_finalizer(ORPHAN) || meta.has_finalizer(FOREGROUND);
            if !meta.owners.is_empty() || (meta.is_terminating() && waits) {
                keys.push(meta.key.clone());
            }
            // Owners that wait for this one.
            let owners = meta.owners.iter().filter_map(|it| view.by_uid(&it.uid));
            keys.extend(owners.filter(|it| it.is_terminating()).map(|it| it.key.clone()));
        }
        let has_new_life =
            |it: &Meta| changed.after.as_ref().is_some_and(|new| new.meta().uid == it.uid);
        if let Some(before) = changed.before.as_ref().map(|it| it.meta()) {
            // Not at each change of its status while it waits: that comes with each dependent that goes.
            let began_to_wait = changed.after.as_ref().map(Object::meta).is_some_and(|it| {
                it.is_terminating()
                    && (!before.is_terminating() || before.finalizers != it.finalizers)
            });
            if !has_new_life(before) || began_to_wait {
                keys.extend(view.dependents(&before.uid).map(|it| it.key.clone()));
            }
        }
        keys.sort();
        keys.dedup();
        keys
    }

    fn reconcile(&self, pass: &Pass<'_>, _: &mut NoMemory) -> Plan {
        let mut plan = Plan::new();
        let Some(object) = pass.view.meta(pass.key) else {
            return plan;
        };
        if object.is_terminating() && object.has_finalizer(ORPHAN) {
            orphan_dependents(&mut plan, object, pass.view);
        } else if object.is_terminating() && object.has_finalizer(FOREGROUND) {
            delete_dependents(&mut plan, object, pass.view);
        } else if !object.is_terminating() && !object.owners.is_empty() {
            judge_owners(&mut plan, object, pass);
        }
        plan
    }
}

fn orphan_dependents(plan: &mut Plan, owner: &Meta, view: &ClusterView) {
    let dependents: Vec<&Arc<Meta>> = within_reach(owner, view).collect();
    for dependent in &dependents {
        plan.patch_exactly(dependent, owners_patch(dependent, |it| it.uid != owner.uid));
    }
    if dependents.is_empty() {
        remove_finalizer(plan, owner, ORPHAN);
    }
}

/// Deletes what blocks the owner, in the foreground too; the owner goes when none of them is left.
fn delete_dependents(plan: &mut Plan, owner: &Meta, view: &ClusterView) {
    let blocking: Vec<&Arc<Meta>> = within_reach(owner, view)
        .filter(|it| it.owners.iter().any(|it| it.uid == owner.uid && it.blocks_deletion))
        .collect();
    if blocking.is_empty() {
        remove_finalizer(plan, owner, FOREGROUND);
        return;
    }
    // Each dependent is a key of its own and judges its owners there; here is only the waiting.
    plan.trace(
        &owner.key,
        "WaitingForDependents",
        format!("{} dependents block its deletion", blocking.len()),
    );
}

/// The dependents that it can own: nobody holds up what another namespace deletes.
fn within_reach<'a>(owner: &'a Meta, view: &'a ClusterView) -> impl Iterator<Item = &'a Arc<Meta>> {
    let namespace = owner.namespace();
    view.dependents(&owner.uid)
        .filter(move |it| namespace.is_empty() || it.namespace() == namespace)
}

fn remove_finalizer(plan: &mut Plan, object: &Meta, finalizer: &str) {
    let left: Vec<&String> = object.finalizers.iter().filter(|it| *it != finalizer).collect();
    plan.patch_exactly(object, json!({"metadata": {"finalizers": left}}));
}

/// What an owner reference points at.
enum Owner {
    /// It lives.
    Solid,
    /// It is gone, and that was read live.
    Dangling,
    /// It is being deleted and waits for its dependents.
    Waiting,
    /// Not decided: it must be read live first.
    Unread(Key),
    /// Nobody can say: a kind that is not known, or a namespaced owner of what has no namespace.
    Unknown(String),
}

fn judge_owners(plan: &mut Plan, object: &Meta, pass: &Pass<'_>) {
    let mut solid = false;
    let mut gone: Vec<&OwnerRef> = Vec::new();
    let mut waiting: Vec<&OwnerRef> = Vec::new();
    let mut is_decided = true;
    for reference in &object.owners {
        match judge(reference, object, pass) {
            Owner::Solid => solid = true,
            Owner::Dangling => {
                gone.push(reference);
                // It is there, so whoever wrote the reference will wonder why its dependent goes.
                if pass.view.by_uid(&reference.uid).is_some() {
                    let OwnerRef { api_version, kind, name, uid, .. } = reference;
                    let namespace = object.namespace();
                    let message = format!(
                        "ownerRef [{api_version}/{kind}, namespace: {namespace}, name: {name}, uid: {uid}] does not exist in namespace {namespace:?}"
                    );
                    plan.note(&object.key, Severity::Warning, "OwnerRefInvalidNamespace", message);
                }
            }
            Owner::Waiting => waiting.push(reference),
            Owner::Unread(key) => {
                is_decided = false;
                plan.add(key, Request::Get);
            }
            Owner::Unknown(why) => {
                is_decided = false;
                plan.note(&object.key, Severity::Trace, "OwnerUnknown", why);
            }
        }
    }
    if !is_decided || (gone.is_empty() && waiting.is_empty()) {
        return;
    }
    if solid {
        let lost = |it: &OwnerRef| gone.contains(&it) || waiting.contains(&it);
        plan.patch_exactly(object, owners_patch(object, |it| !lost(it)));
        return;
    }
    delete(plan, object, !waiting.is_empty(), pass.view);
}

/// In the foreground if an owner waits and this object has dependents of its own; else as its finalizers ask.
fn delete(plan: &mut Plan, object: &Meta, owner_waits: bool, view: &ClusterView) {
    let waits = |it: &Arc<Meta>| it.is_terminating() && it.has_finalizer(FOREGROUND);
    if owner_waits && within_reach(object, view).any(waits) {
        // Perhaps a circle, in which each would wait for the next for ever. It follows when its owner is gone.
        plan.patch_exactly(object, unblocking_patch(object));
        return;
    }
    let has_dependents = within_reach(object, view).next().is_some();
    let propagation = if owner_waits && has_dependents {
        Propagation::Foreground
    } else if object.has_finalizer(ORPHAN) {
        Propagation::Orphan
    } else if object.has_finalizer(FOREGROUND) {
        Propagation::Foreground
    } else {
        Propagation::Background
    };
    plan.delete_exactly(object, Some(propagation));
}

/// Keeps its owners, but holds up none of them.
fn unblocking_patch(object: &Meta) -> Value {
    let unblocked = |it: &OwnerRef| OwnerRef { blocks_deletion: false, ..it.clone() };
    let owners: Vec<Value> =
        object.owners.iter().map(|it| owner::to_value(&unblocked(it))).collect();
    json!({"metadata": {"ownerReferences": owners}})
}

fn judge(reference: &OwnerRef, object: &Meta, pass: &Pass<'_>) -> Owner {
    let owner = pass.view.by_uid(&reference.uid);
    let is_reachable = |it: &&Arc<Meta>| {
        it.key.namespace().is_empty() || it.key.namespace() == object.key.namespace()
    };
    // An owner in another namespace is none: what stands under that name in the object's own is read instead.
    if let Some(owner) = owner.filter(is_reachable) {
        let waits = owner.is_terminating() && owner.has_finalizer(FOREGROUND);
        // It waits for those that block it; others see it alive until it is gone.
        return if waits && reference.blocks_deletion { Owner::Waiting } else { Owner::Solid };
    }
    let Some((key, _)) = pass.view.owner_key(reference, object.key.namespace()) else {
        let why = format!(
            "no kind {} in {} that could own it is known",
            reference.kind, reference.api_version
        );
        return Owner::Unknown(why);
    };
    match pass.facts.read(&key) {
        None => Owner::Unread(key),
        Some(Ok(Some(uid))) if *uid == reference.uid => Owner::Solid,
        Some(Ok(Some(_))) => Owner::Dangling,
        Some(Ok(None)) => Owner::Unread(key),
        Some(Err(refusal)) if refusal.code == 404 && refusal.reason == "NotFound" => {
            Owner::Dangling
        }
        Some(Err(refusal)) => Owner::Unknown(format!("reading {key}: {}", refusal.message)),
    }
}

#[cfg(test)]
mod tests;
