//! Authorizes writes to a ResourceClaim's status: schedulers write the allocation, and drivers write the status of
//! their devices.
//!
//! Reference: Kubernetes pkg/registry/resource `AuthorizedForBinding` and `AuthorizedForDeviceStatus`.

use std::collections::BTreeSet;

use kactor_json::Value;
use kactor_model::well_known::NODE_NAME_EXTRA_KEY;
use kactor_objects::field_error::{FieldError, FieldPath};
use kactor_objects::status::Status;
use kactor_objects::{json, meta};

use super::plugin::{AdmissionContext, AdmissionPlugin};
use crate::admission_output::AdmissionOutput;
use crate::authorize::attributes::Attributes;
use crate::request::{Resource, User};

const GROUP: &str = "resource.k8s.io";

pub(super) struct ResourceClaimStatus;

impl AdmissionPlugin for ResourceClaimStatus {
    fn validate(
        &self,
        admission: &AdmissionContext<'_>,
        new: Option<&Value>,
        _: &mut AdmissionOutput,
    ) -> Result<(), Status> {
        let is_status = admission.subresource.is_some_and(|it| it.name == "status")
            && admission.is_kind(GROUP, "ResourceClaim");
        let (Some(old), Some(new)) = (admission.old, new.filter(|_| is_status)) else {
            return Ok(());
        };
        let mut errors = check_devices(admission, old, new);
        errors.extend(check_binding(admission, old, new));
        if errors.is_empty() {
            return Ok(());
        }
        Err(Status::invalid(admission.kind, meta::name(new), &errors))
    }
}

fn check_binding(admission: &AdmissionContext<'_>, old: &Value, new: &Value) -> Option<FieldError> {
    let is_unchanged = json::get(old, "status.allocation") == json::get(new, "status.allocation")
        && json::list(old, "status.reservedFor") == json::list(new, "status.reservedFor");
    if is_unchanged {
        return None;
    }
    let verb = admission.request.operation.verb();
    let binding = Resource::new(GROUP, "v1", "resourceclaims").subresource("binding");
    let message = denial_message(admission, verb, &binding)?;
    let message = format!(
        "changing status.allocation or status.reservedFor requires resource=\"resourceclaims/binding\", verb=\"{verb}\" permission: {message}"
    );
    Some(FieldError::forbidden(FieldPath::new("status.allocation"), message))
}

/// Checks the permission for each driver whose device status changes.
fn check_devices(admission: &AdmissionContext<'_>, old: &Value, new: &Value) -> Vec<FieldError> {
    // Deallocating a claim may also clear its device status.
    if json::get(new, "status.allocation").is_null() && json::list(new, "status.devices").is_empty()
    {
        return Vec::new();
    }
    let request = admission.request;
    let verb = request.operation.verb();
    let mut verbs = vec![format!("arbitrary-node:{verb}")];
    if allocated_node(new).is_some_and(|it| is_service_account_on_node(&request.caller.user, it)) {
        verbs.insert(0, format!("associated-node:{verb}"));
    }
    let namespace = request.resource.namespace.as_deref().unwrap_or_default();
    let check_driver = |driver: &str| {
        let claims = Resource::new(GROUP, "v1", "resourceclaims").in_namespace(namespace);
        let driver = claims.subresource("driver").named(driver);
        // The caller needs only one of the verbs.
        let denials: Option<Vec<String>> =
            verbs.iter().map(|it| denial_message(admission, it, &driver)).collect();
        let message = denials?.swap_remove(0);
        let verbs = verbs.join(" ");
        let message = format!(
            "changing status.devices requires resource=\"resourceclaims/driver\", verb=\"[{verbs}]\" permission: {message}"
        );
        Some(FieldError::forbidden(FieldPath::new("status.devices"), message))
    };
    changed_drivers(old, new).into_iter().filter_map(check_driver).collect()
}

/// Returns `None` if the caller is authorized.
fn denial_message(
    admission: &AdmissionContext<'_>,
    verb: &str,
    resource: &Resource,
) -> Option<String> {
    let attributes = Attributes::new(&admission.request.caller.user, verb, resource);
    admission
        .permissions
        .authorize(&admission.deps.authorizer, &attributes)
        .to_result(&attributes)
        .err()
        .map(|it| it.message)
}

fn changed_drivers<'a>(old: &'a Value, new: &'a Value) -> BTreeSet<&'a str> {
    let (old, new) = (json::list(old, "status.devices"), json::list(new, "status.devices"));
    let added = new.iter().filter(|it| !old.contains(it));
    let removed = old.iter().filter(|it| !new.contains(it));
    added.chain(removed).map(|it| json::text(it, "driver")).collect()
}

/// Returns the node of the allocated devices, if they are local to one node.
fn allocated_node(claim: &Value) -> Option<&str> {
    let [term] = json::list(claim, "status.allocation.nodeSelector.nodeSelectorTerms") else {
        return None;
    };
    let [field] = json::list(term, "matchFields") else { return None };
    let [name] = json::list(field, "values") else { return None };
    let is_by_name = json::list(term, "matchExpressions").is_empty()
        && json::text(field, "key") == "metadata.name"
        && json::text(field, "operator") == "In";
    name.as_str().filter(|_| is_by_name)
}

fn is_service_account_on_node(user: &User, node: &str) -> bool {
    user.name.starts_with("system:serviceaccount:")
        && user.extra.get(NODE_NAME_EXTRA_KEY).is_some_and(|it| *it == [node])
}
