//! Requires the author of an admission policy or binding to have read permission on the parameters that its expressions
//! see.
//!
//! Reference: Kubernetes pkg/registry/admissionregistration, authz.go of each kind.

use kactor_json::Value;
use kactor_objects::kinds::webhook_configuration::GROUP;
use kactor_objects::registry::split_api_version;
use kactor_objects::status::Status;
use kactor_objects::{FieldError, FieldPath, json, meta};
use kactor_protocol::store::Key;

use super::deps::AdmissionDeps;
use super::plugin::{AdmissionContext, AdmissionPlugin};
use crate::admission_output::AdmissionOutput;
use crate::authorize::attributes::Attributes;
use crate::request::{GROUP_MASTERS, Resource, User};

pub(super) struct PolicyParams;

impl AdmissionPlugin for PolicyParams {
    fn validate(
        &self,
        admission: &AdmissionContext<'_>,
        new: Option<&Value>,
        _: &mut AdmissionOutput,
    ) -> Result<(), Status> {
        let (kind, old) = (admission.kind, admission.old);
        let user = &admission.request.caller.user;
        let Some(new) = new.filter(|_| kind.group == GROUP && admission.subresource.is_none())
        else {
            return Ok(());
        };
        let is_unchanged =
            |field| old.is_some_and(|it| json::get(it, field) == json::get(new, field));
        let (field, denial) = match kind.resource {
            "validatingadmissionpolicies" | "mutatingadmissionpolicies" => {
                let field = "spec.paramKind";
                (field, if is_unchanged(field) { None } else { check_policy(admission, new) })
            }
            "validatingadmissionpolicybindings" | "mutatingadmissionpolicybindings" => {
                let field = "spec.paramRef";
                let is_unchanged = is_unchanged(field) && is_unchanged("spec.policyName");
                let policies = kind.resource.replace("policybindings", "policies");
                (field, if is_unchanged { None } else { check_binding(admission, new, &policies) })
            }
            _ => return Ok(()),
        };
        match denial.filter(|_| !user.is_in_group(GROUP_MASTERS)) {
            None => Ok(()),
            Some(message) => {
                let error = FieldError::forbidden(FieldPath::new(field), message);
                Err(Status::invalid(kind, meta::name(new), &[error]))
            }
        }
    }
}

fn check_policy(admission: &AdmissionContext<'_>, policy: &Value) -> Option<String> {
    let (deps, user) = (admission.deps, &admission.request.caller.user);
    let kind = json::get(policy, "spec.paramKind");
    let all_params = param_resource(deps, kind).in_namespace("*").named("*");
    if kind.is_null()
        || admission
            .permissions
            .authorize(&admission.deps.authorizer, &Attributes::new(user, "get", &all_params))
            .is_allowed()
    {
        return None;
    }
    let (version, name) = (json::text(kind, "apiVersion"), json::text(kind, "kind"));
    Some(format!(
        "user {} must have \"get\" permission on all objects of the referenced paramKind (kind={name}, apiVersion={version})",
        format_user(user)
    ))
}

fn check_binding(
    admission: &AdmissionContext<'_>,
    binding: &Value,
    policy_resource: &str,
) -> Option<String> {
    let (deps, user) = (admission.deps, &admission.request.caller.user);
    let reference = json::get(binding, "spec.paramRef");
    if reference.is_null() {
        return None;
    }
    let key = Key::new(GROUP, policy_resource, "", json::text(binding, "spec.policyName")).ok();
    let policy = key.and_then(|it| deps.store.get(&it));
    let policy: Value =
        policy.and_then(|it| serde_json::from_slice(&it.value.body).ok()).unwrap_or_default();
    let non_empty_field =
        |field| Some(json::text(reference, field).to_owned()).filter(|it| !it.is_empty());
    let resource = Resource {
        namespace: non_empty_field("namespace"),
        name: non_empty_field("name"),
        ..param_resource(deps, json::get(&policy, "spec.paramKind"))
    };
    let verb = if resource.name.is_some() { "get" } else { "list" };
    let is_allowed = admission
        .permissions
        .authorize(&admission.deps.authorizer, &Attributes::new(user, verb, &resource))
        .is_allowed();
    (!is_allowed).then(|| {
        let user = format_user(user);
        format!(
            "user {user} does not have {verb:?} permission on the object referenced by paramRef"
        )
    })
}

/// Returns the resource of a `paramKind`, with wildcards if it is unknown.
fn param_resource(deps: &AdmissionDeps, kind: &Value) -> Resource {
    if kind.is_null() {
        return Resource::new("*", "*", "*");
    }
    let (api_version, name) = (json::text(kind, "apiVersion"), json::text(kind, "kind"));
    let (group, version) = split_api_version(api_version);
    let resource =
        deps.kinds.current().by_api_version(api_version, name).map_or("*", |it| it.resource);
    Resource::new(group, version, resource)
}

/// Formats a user as Go does.
fn format_user(user: &User) -> String {
    let User { name, uid, groups, extra } = user;
    let extra: Vec<String> =
        extra.iter().map(|(key, values)| format!("{key}:[{}]", values.join(" "))).collect();
    format!("&{{{name} {uid} [{}] map[{}]}}", groups.join(" "), extra.join(" "))
}
