//! How writes and deletions differ by kind. The generic write path reads these rules and never compares a kind's name.
//!
//! Reference: the storage and strategy of each kind in Kubernetes pkg/registry.

use std::time::Duration;

use kactor_json::Value;
use kactor_objects::json;
use kactor_objects::kinds::{crd, job, pod};
use kactor_objects::registry::Kind;
use kactor_protocol::time::Timestamp;

const JOB_WARNING: &str = "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background to remove them or set propagationPolicy=Orphan to suppress this warning";

/// The rules for one stored resource.
pub(crate) struct KindRules {
    /// How long an object is kept after its last write.
    pub ttl: Option<Duration>,
    /// Sets the defaults that mutating webhooks must see, and that preparation sets if no webhook changes the object.
    pub default_for_webhooks: fn(&mut Value),
    /// Sets the defaults that depend on what mutating admission has done. It gets the old object and the subresource.
    pub default_after_admission: fn(&mut Value, Option<&Value>, Option<&str>),
    /// Whether a deletion returns the object instead of a `Status`. Typed clients can decode nothing else.
    pub returns_deleted_object: bool,
    /// Whether a deletion without a propagation policy orphans the dependents. This is true for kinds that predate the
    /// garbage collector.
    pub orphans_by_default: bool,
    /// The warning for a deletion without a propagation policy, or an empty string.
    pub default_propagation_warning: &'static str,
    /// A kind-specific way to mark the object for deletion. If it returns true, the generic code does not mark the
    /// object.
    pub begin_deletion: fn(&Kind, &mut Value, Timestamp) -> bool,
    /// Modifies an object that the generic code has marked for deletion.
    pub mark_terminating: fn(&mut Value),
    /// Whether finalizers outside `metadata` block the object's removal.
    pub has_own_finalizers: fn(&Value) -> bool,
}

const DEFAULT: KindRules = KindRules {
    ttl: None,
    default_for_webhooks: |_| {},
    default_after_admission: |_, _, _| {},
    returns_deleted_object: false,
    orphans_by_default: false,
    default_propagation_warning: "",
    begin_deletion: |_, _, _| false,
    mark_terminating: |_| {},
    has_own_finalizers: |_| false,
};

impl KindRules {
    pub fn of(kind: &Kind) -> Self {
        let Some(storage) = kind.storage_info() else { return DEFAULT };
        match (storage.group, storage.resource) {
            ("", "namespaces") => Self {
                mark_terminating: |namespace| json::set(namespace, "status.phase", "Terminating"),
                has_own_finalizers: |namespace| {
                    !json::list(namespace, "spec.finalizers").is_empty()
                },
                ..DEFAULT
            },
            ("", "events") => Self { ttl: Some(Duration::from_secs(3600)), ..DEFAULT },
            ("", "replicationcontrollers") => Self { orphans_by_default: true, ..DEFAULT },
            ("batch", "jobs") => Self {
                default_for_webhooks: job::default_labels_from_template,
                orphans_by_default: true,
                default_propagation_warning: JOB_WARNING,
                ..DEFAULT
            },
            ("apiextensions.k8s.io", "customresourcedefinitions") => {
                Self { begin_deletion: crd::start_deletion, ..DEFAULT }
            }
            ("", "pods") => Self {
                default_after_admission: |object, old, subresource| {
                    if old.is_none() {
                        pod::label_keys::merge_into_selectors(object);
                    }
                    if old.is_none() || subresource == Some("resize") {
                        pod::default_pod_level_resources(object, old);
                    }
                },
                returns_deleted_object: true,
                ..DEFAULT
            },
            ("", "persistentvolumeclaims" | "persistentvolumes")
            | ("", "podtemplates" | "resourcequotas" | "serviceaccounts" | "services")
            | ("resource.k8s.io", "deviceclasses" | "devicetaintrules" | "resourceslices")
            | ("resource.k8s.io", "resourceclaims" | "resourceclaimtemplates")
            | ("storage.k8s.io", "csidrivers" | "csinodes" | "storageclasses")
            | ("storage.k8s.io", "volumeattachments" | "volumeattributesclasses") => {
                Self { returns_deleted_object: true, ..DEFAULT }
            }
            _ => DEFAULT,
        }
    }
}

#[cfg(test)]
mod tests {
    use kactor_objects::registry::registry;

    #[test]
    fn generic_write_code_does_not_special_case_kinds() {
        for (file, source) in [
            ("admit.rs", include_str!("admit.rs")),
            ("commit.rs", include_str!("commit.rs")),
            ("delete.rs", include_str!("delete.rs")),
            ("delete/propagation.rs", include_str!("delete/propagation.rs")),
            ("dispatch.rs", include_str!("dispatch.rs")),
            ("write.rs", include_str!("write.rs")),
            ("write/create.rs", include_str!("write/create.rs")),
            ("write/owners.rs", include_str!("write/owners.rs")),
            ("write/requests.rs", include_str!("write/requests.rs")),
            ("write/update.rs", include_str!("write/update.rs")),
        ] {
            let code = source.split("cfg(test)").next().unwrap();
            assert!(!code.contains("kactor_objects::kinds"), "{file} imports a kind's module");
            for name in registry().iter().flat_map(|it| [it.kind, it.resource]) {
                assert!(!code.contains(&format!("{name:?}")), "{file} names {name}");
            }
        }
    }
}
