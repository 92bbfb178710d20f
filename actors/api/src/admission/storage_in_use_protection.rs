//! Adds a protection finalizer to new PVCs, PersistentVolumes and VolumeAttributesClasses, so that they are not deleted
//! while in use.
//!
//! The protection controllers remove it. Reference: Kubernetes
//! plugin/pkg/admission/storage/storageobjectinuseprotection.

use kactor_json::Value;
use kactor_model::well_known::{
    PV_PROTECTION_FINALIZER, PVC_PROTECTION_FINALIZER, VAC_PROTECTION_FINALIZER,
};
use kactor_objects::meta;
use kactor_objects::status::Status;

use super::plugin::{AdmissionContext, AdmissionPlugin};

/// Group, kind and finalizer.
const FINALIZERS: &[(&str, &str, &str)] = &[
    ("", "PersistentVolume", PV_PROTECTION_FINALIZER),
    ("", "PersistentVolumeClaim", PVC_PROTECTION_FINALIZER),
    ("storage.k8s.io", "VolumeAttributesClass", VAC_PROTECTION_FINALIZER),
];

pub(super) struct StorageObjectInUseProtection;

impl AdmissionPlugin for StorageObjectInUseProtection {
    fn mutate(&self, admission: &AdmissionContext<'_>, new: &mut Value) -> Result<(), Status> {
        let entry = FINALIZERS.iter().find(|(group, kind, _)| admission.is_kind(group, kind));
        if let (None, Some((_, _, finalizer))) = (admission.old, entry) {
            meta::add_finalizer(new, finalizer);
        }
        Ok(())
    }
}
