//! Garbage collector: deletes objects whose owners are gone, following the owner's propagation policy.
//!
//! Follows Kubernetes' pkg/controller/garbagecollector, using the cache's owner reference graph, which covers every
//! kind. There are three cases: an object that orphans its dependents, one that waits for them (foreground deletion),
//! and one whose owners are gone or waiting. If an owner is missing from the cache, a live read from the API confirms
//! that it is gone before its dependents are deleted, because deletion is irreversible. The work queue's keys are the
//! objects themselves.

use std::sync::Arc;

use kactor_cache::watches::Watches;
use kactor_cache::{ClusterCache, Meta, Object, ObjectChange, OwnerRef};
use kactor_protocol::store::Key;
use serde_json::{Value, json};

use crate::controller::{Controller, NoState, ReconcileContext};
use crate::owner::{self, owners_patch};
use crate::plan::{EventSeverity, Plan, PlanOperation, PropagationPolicy};

const ORPHAN: &str = "orphan";
const FOREGROUND: &str = "foregroundDeletion";

pub struct GarbageCollector;

impl Controller for GarbageCollector {
    const NAME: &'static str = "generic-garbage-collector";
    /// Any object can be an owner or a dependent.
    const WATCHES: Watches = Watches::All;
    type KeyState = NoState;

    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        let mut keys = Vec::new();
        for state in change.states() {
            let meta = state.meta();
            let mut may_be_garbage = false;
            for reference in &meta.owners {
                let owner = cache.by_uid(&reference.uid);
                may_be_garbage |=
                    owner.is_none_or(|it| it.is_terminating() || !is_in_scope(meta, it));
                // Terminating owners may be waiting for this object.
                keys.extend(owner.filter(|it| it.is_terminating()).map(|it| it.key.clone()));
            }
            let waits_for_dependents = meta.has_finalizer(ORPHAN) || meta.has_finalizer(FOREGROUND);
            let has_work =
                if meta.is_terminating() { waits_for_dependents } else { may_be_garbage };
            if has_work {
                keys.push(meta.key.clone());
            }
        }
        let still_exists =
            |it: &Meta| change.after.as_ref().is_some_and(|new| new.meta().uid == it.uid);
        if let Some(before) = change.before.as_ref().map(|it| it.meta()) {
            // Do not requeue the dependents on every status change of a waiting owner, because its status changes for
            // each deleted dependent.
            let started_terminating = change.after.as_ref().map(Object::meta).is_some_and(|it| {
                it.is_terminating()
                    && (!before.is_terminating() || before.finalizers != it.finalizers)
            });
            if !still_exists(before) || started_terminating {
                keys.extend(cache.dependents(&before.uid).map(|it| it.key.clone()));
            }
        }
        keys.sort();
        keys.dedup();
        keys
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, _: &mut NoState) -> Plan {
        let mut plan = Plan::new();
        let Some(object) = ctx.cache.meta(ctx.key) else {
            return plan;
        };
        if object.is_terminating() && object.has_finalizer(ORPHAN) {
            orphan_dependents(&mut plan, object, ctx.cache);
        } else if object.is_terminating() && object.has_finalizer(FOREGROUND) {
            wait_for_dependents(&mut plan, object, ctx.cache);
        } else if !object.is_terminating() && !object.owners.is_empty() {
            check_owners(&mut plan, object, ctx);
        }
        plan
    }
}

fn orphan_dependents(plan: &mut Plan, owner: &Meta, cache: &ClusterCache) {
    let dependents: Vec<&Arc<Meta>> = dependents_in_scope(owner, cache).collect();
    for dependent in &dependents {
        plan.patch_if_unchanged(dependent, owners_patch(dependent, |it| it.uid != owner.uid));
    }
    if dependents.is_empty() {
        remove_finalizer(plan, owner, ORPHAN);
    }
}

/// Foreground deletion: removes the finalizer once no blocking dependent is left.
fn wait_for_dependents(plan: &mut Plan, owner: &Meta, cache: &ClusterCache) {
    let blocking: Vec<&Arc<Meta>> = dependents_in_scope(owner, cache)
        .filter(|it| it.owners.iter().any(|it| it.uid == owner.uid && it.blocks_deletion))
        .collect();
    if blocking.is_empty() {
        remove_finalizer(plan, owner, FOREGROUND);
        return;
    }
    // Each dependent is deleted by its own reconcile; the owner only waits.
    plan.explain(
        &owner.key,
        "WaitingForDependents",
        format!("{} dependents block its deletion", blocking.len()),
    );
}

/// The dependents in the owner's scope. An object in another namespace cannot block its deletion.
fn dependents_in_scope<'a>(
    owner: &'a Meta,
    cache: &'a ClusterCache,
) -> impl Iterator<Item = &'a Arc<Meta>> {
    cache.dependents(&owner.uid).filter(move |it| is_in_scope(it, owner))
}

fn is_in_scope(dependent: &Meta, owner: &Meta) -> bool {
    owner.namespace().is_empty() || owner.namespace() == dependent.namespace()
}

fn remove_finalizer(plan: &mut Plan, object: &Meta, finalizer: &str) {
    let remaining: Vec<&String> = object.finalizers.iter().filter(|it| *it != finalizer).collect();
    plan.patch_if_unchanged(object, json!({"metadata": {"finalizers": remaining}}));
}

/// The state of a referenced owner.
enum OwnerState {
    /// The owner exists ("solid" in Kubernetes' garbage collector).
    Exists,
    /// A live read confirmed that the owner is gone.
    Dangling,
    /// The owner is being deleted in the foreground.
    Waiting,
    /// The owner is not in the cache and needs a live read.
    NeedsLiveRead(Key),
    /// The owner cannot be resolved: its kind is unknown, it is namespaced while the dependent is not, or the read
    /// failed.
    Unknown(String),
}

fn check_owners(plan: &mut Plan, object: &Meta, ctx: &ReconcileContext<'_>) {
    let mut has_live_owner = false;
    let mut dangling: Vec<&OwnerRef> = Vec::new();
    let mut waiting: Vec<&OwnerRef> = Vec::new();
    let mut is_decided = true;
    for reference in &object.owners {
        match classify_owner(reference, object, ctx) {
            OwnerState::Exists => has_live_owner = true,
            OwnerState::Dangling => {
                dangling.push(reference);
                // The owner exists in another namespace, so explain why the dependent is deleted.
                if ctx.cache.by_uid(&reference.uid).is_some() {
                    let OwnerRef { api_version, kind, name, uid, .. } = reference;
                    let namespace = object.namespace();
                    let message = format!(
                        "ownerRef [{api_version}/{kind}, namespace: {namespace}, name: {name}, uid: {uid}] does not exist in namespace {namespace:?}"
                    );
                    plan.record_event(
                        &object.key,
                        EventSeverity::Warning,
                        "OwnerRefInvalidNamespace",
                        message,
                    );
                }
            }
            OwnerState::Waiting => waiting.push(reference),
            OwnerState::NeedsLiveRead(key) => {
                is_decided = false;
                plan.add(key, PlanOperation::Get);
            }
            OwnerState::Unknown(message) => {
                is_decided = false;
                plan.record_event(&object.key, EventSeverity::Trace, "OwnerUnknown", message);
            }
        }
    }
    if !is_decided || (dangling.is_empty() && waiting.is_empty()) {
        return;
    }
    if has_live_owner {
        let is_removed = |it: &OwnerRef| dangling.contains(&it) || waiting.contains(&it);
        plan.patch_if_unchanged(object, owners_patch(object, |it| !is_removed(it)));
        return;
    }
    delete(plan, object, !waiting.is_empty(), ctx.cache);
}

/// Deletes in the foreground if an owner waits and the object has dependents; otherwise as its finalizers specify.
fn delete(plan: &mut Plan, object: &Meta, owner_waits: bool, cache: &ClusterCache) {
    let waits_for_dependents = |it: &Arc<Meta>| it.is_terminating() && it.has_finalizer(FOREGROUND);
    let blocks_owner = object.owners.iter().any(|it| it.blocks_deletion);
    if owner_waits && blocks_owner && dependents_in_scope(object, cache).any(waits_for_dependents) {
        // The owner references may form a cycle, which would deadlock. Unblock the owners; the next reconcile deletes
        // the object.
        plan.patch_if_unchanged(object, unblocking_patch(object));
        return;
    }
    let has_dependents = dependents_in_scope(object, cache).next().is_some();
    let propagation = if owner_waits && has_dependents {
        PropagationPolicy::Foreground
    } else if object.has_finalizer(ORPHAN) {
        PropagationPolicy::Orphan
    } else if object.has_finalizer(FOREGROUND) {
        PropagationPolicy::Foreground
    } else {
        PropagationPolicy::Background
    };
    plan.delete_if_unchanged(object, Some(propagation));
}

/// Clears `blockOwnerDeletion` on all owner references.
fn unblocking_patch(object: &Meta) -> Value {
    let unblocked = |it: &OwnerRef| OwnerRef { blocks_deletion: false, ..it.clone() };
    let owners: Vec<Value> =
        object.owners.iter().map(|it| owner::to_value(&unblocked(it))).collect();
    json!({"metadata": {"ownerReferences": owners}})
}

fn classify_owner(reference: &OwnerRef, object: &Meta, ctx: &ReconcileContext<'_>) -> OwnerState {
    let owner = ctx.cache.by_uid(&reference.uid);
    // An owner in another namespace does not count. The name is looked up in the object's own namespace instead.
    if let Some(owner) = owner.filter(|it| is_in_scope(object, it)) {
        let waits_for_dependents = owner.is_terminating() && owner.has_finalizer(FOREGROUND);
        // `blockOwnerDeletion` only decides whether the owner waits. Its other dependents are deleted at once too.
        return if waits_for_dependents { OwnerState::Waiting } else { OwnerState::Exists };
    }
    let Some((key, _)) = ctx.cache.owner_key(reference, object.key.namespace()) else {
        let message = format!(
            "cannot resolve owner kind {} in {} for this object",
            reference.kind, reference.api_version
        );
        return OwnerState::Unknown(message);
    };
    match ctx.observations.live_read(&key) {
        None => OwnerState::NeedsLiveRead(key),
        Some(Ok(Some(uid))) if *uid == reference.uid => OwnerState::Exists,
        Some(Ok(Some(_))) => OwnerState::Dangling,
        Some(Ok(None)) => OwnerState::NeedsLiveRead(key),
        Some(Err(failure)) if failure.code == 404 && failure.reason == "NotFound" => {
            OwnerState::Dangling
        }
        Some(Err(failure)) => {
            OwnerState::Unknown(format!("failed to read {key}: {}", failure.message))
        }
    }
}

#[cfg(test)]
mod tests;
