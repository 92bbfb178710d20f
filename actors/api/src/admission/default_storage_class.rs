//! Assigns the default StorageClass, if any, to a PVC that has no class.
//!
//! Reference: Kubernetes plugin/pkg/admission/storage/storageclass/setdefault.

use kactor_json::Value;
use kactor_objects::json;
use kactor_objects::status::Status;

use super::classes;
use super::plugin::{AdmissionContext, AdmissionPlugin};

const ANNOTATIONS: &[&str] = &[
    "storageclass.kubernetes.io/is-default-class",
    "storageclass.beta.kubernetes.io/is-default-class",
];

pub(super) struct DefaultStorageClass;

impl AdmissionPlugin for DefaultStorageClass {
    fn mutate(&self, admission: &AdmissionContext<'_>, new: &mut Value) -> Result<(), Status> {
        let is_new = admission.old.is_none() && admission.is_kind("", "PersistentVolumeClaim");
        if is_new
            && classes::pvc_storage_class(new).is_none()
            && let Some(class) = classes::find_default(
                &admission.deps.store,
                "storage.k8s.io",
                "storageclasses",
                ANNOTATIONS,
            )
        {
            json::set(new, "spec.storageClassName", class);
        }
        Ok(())
    }
}
