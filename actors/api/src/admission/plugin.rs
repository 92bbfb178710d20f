//! The interface of admission plugins, and the attributes of a write that they see.

use std::sync::OnceLock;

use kactor_json::Value;
use kactor_objects::meta;
use kactor_objects::registry::{Kind, Subresource};
use kactor_objects::status::Status;

use super::deps::AdmissionDeps;
use crate::admission_output::AdmissionOutput;
use crate::authorize::permission_checks::PermissionChecks;
use crate::request::Request;

/// An admission plugin. Most plugins handle one kind and ignore all others.
pub(crate) trait AdmissionPlugin: Sync {
    /// Mutates an object as the client sent it, with defaults. It may lack a name, a UID and a status.
    fn mutate(&self, _: &AdmissionContext<'_>, _new: &mut Value) -> Result<(), Status> {
        Ok(())
    }

    /// Adds to a prepared object what a strategy or a controller would add in Kubernetes.
    fn complete(&self, _: &AdmissionContext<'_>, _new: &mut Value) -> Result<(), Status> {
        Ok(())
    }

    /// Admits or rejects an object that has passed schema validation. `None` means a deletion.
    fn validate(
        &self,
        _: &AdmissionContext<'_>,
        _new: Option<&Value>,
        _: &mut AdmissionOutput,
    ) -> Result<(), Status> {
        Ok(())
    }
}

/// The attributes of a write that admission plugins see.
pub(crate) struct AdmissionContext<'a> {
    pub deps: &'a AdmissionDeps,
    pub request: &'a Request,
    pub kind: &'a Kind,
    pub subresource: Option<&'static Subresource>,
    /// `None` for a create.
    pub old: Option<&'a Value>,
    /// The random suffix for generated names. It stays the same when the write is retried.
    pub name_suffix: &'a OnceLock<String>,
    /// Only `validate` may check permissions, because only it runs again after an authorization webhook has responded.
    pub permissions: &'a PermissionChecks,
}

impl AdmissionContext<'_> {
    pub fn is_kind(&self, group: &str, kind: &str) -> bool {
        self.kind.kind == kind && self.kind.group == group
    }

    pub fn forbid(&self, name: &str, message: &str) -> Status {
        Status::forbidden(self.kind, name, message)
    }

    /// Rejects an object whose name may not have been generated yet.
    pub fn forbid_object(&self, object: &Value, message: &str) -> Status {
        match meta::name(object) {
            "" => self.forbid(meta::generate_name(object), message),
            name => self.forbid(name, message),
        }
    }
}
