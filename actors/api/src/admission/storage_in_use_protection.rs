//! Claims, volumes and their classes of attributes are born with a finalizer, so that none goes while it is used.
//!
//! The controllers that protect them take it off. Reference: Kubernetes
//! plugin/pkg/admission/storage/storageobjectinuseprotection.

use kactor_objects::meta;
use kactor_objects::status::Status;
use serde_json::Value;

use super::{Admission, Plugin};

/// Group, kind and finalizer.
const FINALIZERS: &[(&str, &str, &str)] = &[
    ("", "PersistentVolume", "kubernetes.io/pv-protection"),
    ("", "PersistentVolumeClaim", "kubernetes.io/pvc-protection"),
    ("storage.k8s.io", "VolumeAttributesClass", "kubernetes.io/vac-protection"),
];

pub(super) struct StorageObjectInUseProtection;

impl Plugin for StorageObjectInUseProtection {
    fn mutate(&self, admission: &Admission<'_>, new: &mut Value) -> Result<(), Status> {
        let row = FINALIZERS.iter().find(|(group, kind, _)| admission.is(group, kind));
        if let (None, Some((_, _, finalizer))) = (admission.old, row) {
            meta::add_finalizer(new, finalizer);
        }
        Ok(())
    }
}
