//! Decides which writes may use the store's reserve, after the store has rejected them because its disk is full.
//!
//! A write helps to free space if it brings its object closer to removal, or is part of moving a volume. No write that
//! leads away from removal is accepted, so an object has only a limited number of such steps. A tenant may still have
//! many objects, so the last part of the reserve is kept for administrators and for the volumes themselves.

use kactor_json::Value;
use kactor_model::volume_transfer::VolumeTransfer;
use kactor_model::well_known::RESTORE_ANNOTATION;
use kactor_model::{json, meta};
use kactor_protocol::store::{WRITES_PER_TRANSACTION_MAX, Write};
use kactor_store::ReservePriority::{self, Deletion, Recovery, Upkeep};
use kactor_store::{DerivedData, StoredObject};

use super::WritePlan;
use crate::api::Api;
use crate::field_masks::parse_without_managed_fields;
use crate::request::{Caller, GROUP_MASTERS, Request, Resource};

/// An update that removes a finalizer must not bring new data along.
const GROWTH_BYTES_MAX: usize = 1024;

/// The object of a write. It is null before its creation and after its removal.
struct ObjectVersions {
    old: Value,
    new: Value,
    growth_bytes: usize,
}

impl ObjectVersions {
    fn is_step_toward_removal(&self) -> bool {
        let Self { old, new, growth_bytes } = self;
        let is_marked = meta::is_terminating(new) && !meta::is_terminating(old);
        let is_closer = *growth_bytes <= GROWTH_BYTES_MAX && obstacles(new) < obstacles(old);
        new.is_null() || (!old.is_null() && (is_marked || is_closer))
    }

    /// Whether a PV is moved, has lost its claim, or is no longer restored. Its other writes recur on a schedule.
    fn frees_volume(&self) -> bool {
        let is_moved = |it: &Value| VolumeTransfer::of(it).is_some_and(|it| it.is_move());
        let is_restored = |it: &Value| meta::annotation(it, RESTORE_ANNOTATION).is_some();
        is_moved(&self.old)
            || is_moved(&self.new)
            || json::text(&self.new, "status.phase") == "Released"
            || (is_restored(&self.old) && !is_restored(&self.new))
    }
}

/// What delays the removal of an object or of its owners, most significant first.
fn obstacles(object: &Value) -> (usize, Option<u32>, usize) {
    let n_finalizers = meta::finalizers(object).len() + json::list(object, "spec.finalizers").len();
    // Only its magnitude counts, or a long grace period could be shortened millions of times.
    let grace = meta::deletion_grace_period_seconds(object).and_then(i64::checked_ilog2);
    let owners = json::list(object, "metadata.ownerReferences");
    let n_blocked = owners.iter().filter(|it| json::is_true(it, "blockOwnerDeletion")).count();
    (n_finalizers, grace, owners.len() + n_blocked)
}

fn priority(
    caller: &Caller,
    target: &Resource,
    object: &ObjectVersions,
) -> Option<ReservePriority> {
    let resource = (target.group.as_str(), target.resource.as_str());
    let is_node = caller.user.node_name().is_some();
    let is_system = caller.is_in_process || is_node;
    let is_volume = resource == ("", "persistentvolumes");
    if object.is_step_toward_removal() {
        // This ends what an administrator may have begun, and is smaller than that beginning.
        let releases_volume = matches!(resource, ("", "pods" | "persistentvolumeclaims"))
            && is_system
            && meta::is_terminating(&object.old)
            && object.new.is_null();
        let is_recovery = is_volume || releases_volume || caller.user.is_in_group(GROUP_MASTERS);
        return Some(if is_recovery { Recovery } else { Deletion });
    }
    if is_volume {
        return object.frees_volume().then_some(Recovery);
    }
    if !is_system {
        return None;
    }
    let has_finished = matches!(json::text(&object.new, "status.phase"), "Succeeded" | "Failed");
    match (resource, target.subresource.as_deref()) {
        // A host lists a volume in its trash before it lets the PV go.
        (("", "nodes"), None) if is_node && !object.old.is_null() => Some(Recovery),
        // A node keeps a finished pod's files until its exit codes are stored, and a Job its uncounted pods.
        (("", "pods"), Some("status")) if has_finished => Some(Deletion),
        (("batch", "jobs"), Some("status")) => Some(Deletion),
        // Only the node's own word: a node that is marked as lost would lose pods that cannot be replaced.
        (("", "nodes") | ("coordination.k8s.io", "leases"), _) => is_node.then_some(Upkeep),
        (("", "endpoints") | ("discovery.k8s.io", "endpointslices"), None) => Some(Upkeep),
        (("", "events"), None) => {
            let subject = json::text(&object.new, "involvedObject.kind");
            matches!(subject, "Node" | "PersistentVolume" | "PersistentVolumeClaim")
                .then_some(Upkeep)
        }
        (_, Some("status")) if meta::is_terminating(&object.old) => Some(Upkeep),
        _ => None,
    }
}

impl Api {
    /// Marks the plan if it may use the reserve, and returns whether it may. The first write decides; the others are
    /// its consequences, such as a quota's usage, or more of the same in a batch.
    pub(crate) fn mark_for_reserve(&self, request: &Request, plan: &mut WritePlan) -> bool {
        let object = plan.writes.first().and_then(|it| self.object_versions(it));
        match object.and_then(|it| priority(&request.caller, &request.resource, &it)) {
            Some(priority) if plan.guards.len() < WRITES_PER_TRANSACTION_MAX => {
                priority.mark(&mut plan.guards);
                true
            }
            _ => false,
        }
    }

    fn object_versions(&self, write: &Write) -> Option<ObjectVersions> {
        let parse = |it: &StoredObject| parse_without_managed_fields(&self.decrypt_stored(it)?);
        let stored = self.store().get(write.key());
        let old = stored.as_ref().and_then(parse).unwrap_or(Value::Null);
        let (new, growth_bytes) = match (write, stored) {
            (Write::Delete { .. }, _) => (Value::Null, 0),
            (Write::Put { value, .. }, None) => {
                (parse_without_managed_fields(&value.body)?, value.body.len())
            }
            (Write::Put { value, .. }, Some(stored)) => {
                let growth_bytes = value.body.len().saturating_sub(stored.value.body.len());
                let (value, derived) = (value.clone(), DerivedData::default());
                (parse(&StoredObject { value, derived, ..stored })?, growth_bytes)
            }
            (Write::Touch { .. } | Write::Add { .. }, _) => return None,
        };
        Some(ObjectVersions { old, new, growth_bytes })
    }
}

#[cfg(test)]
mod tests {
    use kactor_model::well_known::TRANSFER_ANNOTATION;
    use kactor_protocol::{Timestamp, TraceId};

    use super::*;
    use crate::request::User;

    fn object(words: &str) -> Value {
        let mut object = kactor_json::json!({ "metadata": { "name": "a" } });
        let transfer = VolumeTransfer::new_move("b", false);
        let clone = VolumeTransfer::new_clone("b", "a");
        for word in words.split_whitespace() {
            let it = &mut object;
            match word.split_once('=').unwrap_or((word, "")) {
                ("none", _) => return Value::Null,
                ("live" | "large", _) => {}
                ("grace", seconds) => {
                    meta::mark_deleted(it, Timestamp(0), seconds.parse().unwrap())
                }
                ("finalizer", _) => meta::add_finalizer(it, "example.com/a"),
                ("owner", _) => json::set(it, "metadata.ownerReferences", kactor_json::json!([{}])),
                ("move", _) => {
                    meta::set_annotation(it, TRANSFER_ANNOTATION, &transfer.to_annotation())
                }
                ("clone", _) => {
                    meta::set_annotation(it, TRANSFER_ANNOTATION, &clone.to_annotation())
                }
                ("restore", _) => meta::set_annotation(it, RESTORE_ANNOTATION, "{}"),
                ("phase", phase) => json::set(it, "status.phase", phase),
                ("about", kind) => json::set(it, "involvedObject.kind", kind),
                _ => panic!("unknown word {word}"),
            }
        }
        object
    }

    fn caller(name: &str) -> Caller {
        let (user, is_in_process) = match name {
            "admin" => (User::authenticated(name, &[GROUP_MASTERS]), false),
            "node" => (User::node("a"), true),
            "controller" => (User::controller("a"), true),
            _ => (User::authenticated(name, &[]), false),
        };
        Caller { is_in_process, ..Caller::internal(user, "test", TraceId::NONE) }
    }

    #[test]
    fn only_progress_toward_free_space_uses_the_reserve() {
        for (user, path, old, new, expected) in [
            ("admin", "/configmaps", "none", "live", None),
            ("admin", "/configmaps", "live", "live", None),
            ("admin", "/pods", "live", "grace=30", Some(Recovery)),
            ("tenant", "/pods", "live", "grace=30 finalizer", Some(Deletion)),
            ("tenant", "/pods", "grace=30", "grace=0", Some(Deletion)),
            ("tenant", "/pods", "grace=1000", "grace=999", None),
            ("tenant", "/pods", "grace=30", "grace=30 finalizer", None),
            ("tenant", "/pods", "grace=30", "none", Some(Deletion)),
            ("tenant", "/pods/status", "grace=30", "grace=30 phase=Failed", None),
            ("tenant", "/secrets", "finalizer", "live", Some(Deletion)),
            ("tenant", "/secrets", "finalizer", "large", None),
            ("tenant", "/secrets", "owner", "finalizer", None),
            ("tenant", "/events", "none", "about=Node", None),
            ("tenant", "coordination.k8s.io/leases", "live", "live", None),
            ("tenant", "example.com/persistentvolumes", "live", "move", None),
            ("controller", "/pods", "none", "live", None),
            ("controller", "/pods", "live", "grace=30", Some(Deletion)),
            ("controller", "/pods", "owner", "live", Some(Deletion)),
            ("controller", "/persistentvolumeclaims", "grace=0", "none", Some(Recovery)),
            ("controller", "/persistentvolumes/status", "live", "phase=Released", Some(Recovery)),
            ("controller", "/persistentvolumes", "live", "grace=0", Some(Recovery)),
            ("controller", "/namespaces/status", "grace=0", "grace=0", Some(Upkeep)),
            ("controller", "batch/jobs/status", "live", "live", Some(Deletion)),
            ("controller", "/nodes/status", "live", "live", None),
            ("storage-admin", "/persistentvolumes", "live", "move", Some(Recovery)),
            ("admin", "/persistentvolumes", "move", "live", Some(Recovery)),
            ("admin", "/persistentvolumes", "clone", "clone", None),
            ("admin", "/persistentvolumes", "live", "restore", None),
            ("admin", "/persistentvolumes", "restore", "live", Some(Recovery)),
            ("node", "/pods/status", "live", "phase=Running", None),
            ("node", "/pods/status", "live", "phase=Failed", Some(Deletion)),
            ("node", "/pods", "grace=30", "none", Some(Recovery)),
            ("node", "/nodes", "live", "live", Some(Recovery)),
            ("node", "/nodes/status", "live", "live", Some(Upkeep)),
            ("node", "coordination.k8s.io/leases", "live", "live", Some(Upkeep)),
            ("node", "/events", "none", "about=PersistentVolumeClaim", Some(Upkeep)),
            ("node", "/events", "none", "about=Pod", None),
        ] {
            let parts: Vec<&str> = path.split('/').collect();
            let subresource = parts.get(2).map(|it| (*it).to_owned());
            let target = Resource { subresource, ..Resource::new(parts[0], "v1", parts[1]) };
            let growth_bytes = GROWTH_BYTES_MAX + usize::from(new == "large");
            let versions = ObjectVersions { old: object(old), new: object(new), growth_bytes };
            let actual = priority(&caller(user), &target, &versions);
            assert_eq!(actual, expected, "{user} {path}: {old} to {new}");
        }
    }
}
