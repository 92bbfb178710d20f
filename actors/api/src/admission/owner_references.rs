//! The optional plugin OwnerReferencesPermissionEnforcement.
//!
//! An owner reference lets the garbage collector delete an object, and `blockOwnerDeletion` holds up the deletion of
//! its owner. So whoever sets them must be allowed to do the same directly. Reference: Kubernetes
//! plugin/pkg/admission/gc.

use kactor_json::Value;
use kactor_objects::status::Status;
use kactor_objects::{json, meta};

use super::plugin::{AdmissionContext, AdmissionPlugin};
use super::settings::OptionalPlugin;
use crate::admission_output::AdmissionOutput;
use crate::authorize::attributes::Attributes;
use crate::request::Resource;

const OWNERS: &str = "metadata.ownerReferences";

pub(super) struct OwnerReferencesPermissionEnforcement;

impl AdmissionPlugin for OwnerReferencesPermissionEnforcement {
    fn validate(
        &self,
        admission: &AdmissionContext<'_>,
        new: Option<&Value>,
        _: &mut AdmissionOutput,
    ) -> Result<(), Status> {
        let plugin = OptionalPlugin::OwnerReferencesPermissionEnforcement;
        let Some(new) = new.filter(|_| admission.deps.settings.is_enabled(plugin)) else {
            return Ok(());
        };
        check(admission, new).map_err(|it| admission.forbid(meta::name(new), &it))
    }
}

fn check(admission: &AdmissionContext<'_>, new: &Value) -> Result<(), String> {
    let target = &admission.request.resource;
    let owners = json::list(new, OWNERS);
    let old_owners = admission.old.map_or(&[][..], |it| json::list(it, OWNERS));
    let is_pod_status =
        admission.is_kind("", "Pod") && target.subresource.as_deref() == Some("status");
    if is_pod_status || owners == old_owners {
        return Ok(());
    }
    // The creator could also have left the object out.
    if admission.old.is_some() {
        authorize(admission, "delete", target)
            .map_err(|it| format!("cannot set an ownerRef on a resource you can't delete: {it}"))?;
    }
    let blocks = |it: &&Value| json::is_true(it, "blockOwnerDeletion");
    let has_blocked =
        |owner: &Value| old_owners.iter().filter(blocks).any(|it| it["uid"] == owner["uid"]);
    let mut blocked = owners.iter().filter(blocks).filter(|it| !has_blocked(it)).peekable();
    // Whoever may finalize everything may also name a kind that is not served.
    let everything = Resource::new("*", "*", "*").named("*").subresource("finalizers");
    if blocked.peek().is_none() || authorize(admission, "update", &everything).is_ok() {
        return Ok(());
    }
    blocked.try_for_each(|it| check_finalizers(admission, it))
}

fn check_finalizers(admission: &AdmissionContext<'_>, owner: &Value) -> Result<(), String> {
    let (api_version, name) = (json::text(owner, "apiVersion"), json::text(owner, "kind"));
    let kinds = admission.deps.kinds.current();
    let kind = kinds.by_api_version(api_version, name).ok_or_else(|| {
        format!(
            "cannot set blockOwnerDeletion in this case because cannot find RESTMapping for APIVersion {api_version} \
             Kind {name}: no matches for kind {name:?} in version {api_version:?}"
        )
    })?;
    let mut finalizers = Resource::new(kind.group, kind.version, kind.resource)
        .named(json::text(owner, "name"))
        .subresource("finalizers");
    if kind.is_namespaced() {
        finalizers.namespace.clone_from(&admission.request.resource.namespace);
    }
    authorize(admission, "update", &finalizers).map_err(|it| {
        format!(
            "cannot set blockOwnerDeletion if an ownerReference refers to a resource you can't set finalizers on: {it}"
        )
    })
}

/// The error is the end of kube-apiserver's message.
fn authorize(
    admission: &AdmissionContext<'_>,
    verb: &str,
    target: &Resource,
) -> Result<(), String> {
    let attributes = Attributes::new(&admission.request.caller.user, verb, target);
    let decision = admission.permissions.authorize(&admission.deps.authorizer, &attributes);
    if decision.is_allowed() { Ok(()) } else { Err(format!("{}, <nil>", decision.reason())) }
}
