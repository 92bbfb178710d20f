//! Allows admin access to devices only in namespaces that have the `admin-access` label.
//!
//! Reference: Kubernetes pkg/registry/resource `AuthorizedForAdmin` and `AuthorizedForAdminStatus`.

use kactor_json::Value;
use kactor_objects::field_error::{FieldError, FieldPath};
use kactor_objects::status::Status;
use kactor_objects::{json, meta};

use super::classes;
use super::plugin::{AdmissionContext, AdmissionPlugin};
use crate::admission_output::AdmissionOutput;

const GROUP: &str = "resource.k8s.io";
const LABEL: &str = "resource.kubernetes.io/admin-access";

pub(super) struct DeviceAdminAccess;

impl AdmissionPlugin for DeviceAdminAccess {
    fn validate(
        &self,
        admission: &AdmissionContext<'_>,
        new: Option<&Value>,
        _: &mut AdmissionOutput,
    ) -> Result<(), Status> {
        let (path, field) = match admission.old {
            Some(_) if admission.is_kind(GROUP, "ResourceClaim") => {
                ("status.allocation.devices.results", "adminAccess")
            }
            // The spec is immutable.
            Some(_) => return Ok(()),
            None if admission.is_kind(GROUP, "ResourceClaim") => {
                ("spec.devices.requests", "exactly.adminAccess")
            }
            None if admission.is_kind(GROUP, "ResourceClaimTemplate") => {
                ("spec.spec.devices.requests", "exactly.adminAccess")
            }
            None => return Ok(()),
        };
        let Some(new) = new else { return Ok(()) };
        let first_with_access = |object: &Value| {
            json::list(object, path).iter().position(|it| json::is_true(it, field))
        };
        let Some(index) = first_with_access(new) else { return Ok(()) };
        if admission.old.and_then(first_with_access).is_some()
            || namespace_allows_admin_access(admission)
        {
            return Ok(());
        }
        let message = format!(
            "admin access to devices requires the `{LABEL}: true` label on the containing namespace"
        );
        let error =
            FieldError::forbidden(FieldPath::new(path).index(index).child("adminAccess"), message);
        Err(Status::invalid(admission.kind, meta::name(new), &[error]))
    }
}

fn namespace_allows_admin_access(admission: &AdmissionContext<'_>) -> bool {
    let name = admission.request.resource.namespace.as_deref().unwrap_or_default();
    let namespace = classes::get_cluster_scoped(&admission.deps.store, "", "namespaces", name);
    namespace.is_some_and(|it| meta::label(&it, LABEL) == Some("true"))
}
