//! Deletion propagation: the finalizers that tell the garbage collector what to do with dependents.
//!
//! Reference: Kubernetes registry/generic/registry/store.go and the strategies' `DefaultGarbageCollectionPolicy`.

use kactor_json::Value;
use kactor_objects::meta;
use kactor_objects::registry::Kind;

use crate::kind_rules::KindRules;
use crate::request::DeletionPropagation;

const ORPHAN: &str = "orphan";
const FOREGROUND: &str = "foregroundDeletion";

/// Returns the effective propagation policy. A requested policy wins. Without one, the result is `None` if the object's
/// finalizers already determine the policy, and otherwise the kind's default.
pub(super) fn effective_policy(
    kind: &Kind,
    object: &Value,
    requested: Option<DeletionPropagation>,
) -> Option<DeletionPropagation> {
    let finalizers = meta::finalizers(object);
    let has_gc_finalizer = finalizers.iter().any(|it| *it == ORPHAN || *it == FOREGROUND);
    let is_undecided = !has_gc_finalizer && !meta::is_terminating(object);
    let orphans_by_default = is_undecided && KindRules::of(kind).orphans_by_default;
    requested.or_else(|| orphans_by_default.then_some(DeletionPropagation::Orphan))
}

/// Returns the kind's warning about its default propagation policy, or an empty string if there is none.
pub(super) fn warning(kind: &Kind, requested: Option<DeletionPropagation>) -> &'static str {
    if requested.is_none() { KindRules::of(kind).default_propagation_warning } else { "" }
}

/// Sets the policy's finalizer. Without a policy, the finalizers are unchanged.
pub(super) fn set_finalizers(object: &mut Value, propagation: Option<DeletionPropagation>) {
    let (orphan, foreground) = match propagation {
        None => return,
        Some(DeletionPropagation::Orphan) => (true, false),
        Some(DeletionPropagation::Foreground) => (false, true),
        Some(DeletionPropagation::Background) => (false, false),
    };
    for (finalizer, is_needed) in [(ORPHAN, orphan), (FOREGROUND, foreground)] {
        if is_needed {
            meta::add_finalizer(object, finalizer);
        } else {
            meta::remove_finalizer(object, finalizer);
        }
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;
    use kactor_objects::registry::registry;

    use super::*;

    #[test]
    fn jobs_and_replication_controllers_orphan_by_default() {
        let background = Some(DeletionPropagation::Background);
        for (group, kind, metadata, requested, expected) in [
            ("batch", "Job", json!({}), None, json!(["orphan"])),
            ("batch", "Job", json!({}), background, json!(null)),
            ("", "ReplicationController", json!({}), None, json!(["orphan"])),
            (
                "",
                "ReplicationController",
                json!({"finalizers": ["foregroundDeletion"]}),
                None,
                json!(["foregroundDeletion"]),
            ),
            ("apps", "ReplicaSet", json!({}), None, json!(null)),
        ] {
            let registry_entry = registry().by_kind(group, "v1", kind).unwrap();
            let mut object = json!({"metadata": metadata});
            let policy = effective_policy(registry_entry, &object, requested);
            set_finalizers(&mut object, policy);
            assert_eq!(object["metadata"]["finalizers"], expected, "{kind} {requested:?}");
            assert_eq!(
                warning(registry_entry, requested).is_empty(),
                kind != "Job" || requested.is_some()
            );
        }
    }
}
