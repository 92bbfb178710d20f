//! Allows a PVC to expand only if it is bound and its StorageClass allows volume expansion.
//!
//! Reference: Kubernetes plugin/pkg/admission/storage/persistentvolume/resize.

use kactor_json::Value;
use kactor_objects::quantity::{self, Quantity};
use kactor_objects::status::Status;
use kactor_objects::{json, meta};

use super::classes;
use super::plugin::{AdmissionContext, AdmissionPlugin};
use crate::admission_output::AdmissionOutput;

pub(super) struct PersistentVolumeClaimResize;

impl AdmissionPlugin for PersistentVolumeClaimResize {
    fn validate(
        &self,
        admission: &AdmissionContext<'_>,
        new: Option<&Value>,
        _: &mut AdmissionOutput,
    ) -> Result<(), Status> {
        let (Some(old), Some(new)) = (admission.old, new) else {
            return Ok(());
        };
        if !admission.is_kind("", "PersistentVolumeClaim")
            || admission.subresource.is_some()
            || size(new) <= size(old)
        {
            return Ok(());
        }
        if json::text(old, "status.phase") != "Bound" {
            let message = "Only bound persistent volume claims can be expanded";
            return Err(admission.forbid(meta::name(new), message));
        }
        if allows_expansion(admission, new, old) {
            return Ok(());
        }
        let message = "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must \
                   support resize";
        Err(admission.forbid(meta::name(new), message))
    }
}

fn size(claim: &Value) -> Quantity {
    quantity::from_json(json::get(claim, "spec.resources.requests.storage"))
        .unwrap_or(Quantity::ZERO)
}

fn allows_expansion(admission: &AdmissionContext<'_>, new: &Value, old: &Value) -> bool {
    let class = classes::pvc_storage_class(new).filter(|it| !it.is_empty());
    class.filter(|_| class == classes::pvc_storage_class(old)).is_some_and(|name| {
        classes::get_cluster_scoped(&admission.deps.store, "storage.k8s.io", "storageclasses", name)
            .is_some_and(|it| json::is_true(&it, "allowVolumeExpansion"))
    })
}
