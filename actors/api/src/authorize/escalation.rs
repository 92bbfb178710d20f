//! RBAC privilege escalation prevention for writes of roles and bindings.
//!
//! A role may contain only rules that its author holds, unless the author has `escalate`. A binding may grant only a
//! role whose rules its author holds, unless the author has `bind`. The API's bootstrap runs as `system:masters` and is
//! exempt. Reference: Kubernetes pkg/registry/rbac and rbac/policybased.

use std::sync::Arc;

use kactor_json::Value;
use kactor_objects::status::{GroupResource, Status};
use kactor_rules::rbac::{PolicyRule, RoleRef};

use super::attributes::Attributes;
use super::authorizer::RequestAuthorizer;
use super::coverage::{self, RuleCoverage};
use super::permission_checks::PermissionChecks;
use crate::request::{GROUP_MASTERS, Resource, User};

/// The API group of roles and bindings.
pub const RBAC_GROUP: &str = "rbac.authorization.k8s.io";

/// Rejects a role or binding that grants more than its author holds.
///
/// An update that changes only garbage collection fields (finalizers, owner references) is exempt. A label change is
/// not exempt, because aggregated ClusterRoles select other roles by label.
pub(crate) fn check(
    (authorizer, permissions): (&RequestAuthorizer, &PermissionChecks),
    user: &User,
    resource: &Resource,
    old: Option<&Value>,
    new: &Value,
) -> Result<(), Status> {
    if resource.group != RBAC_GROUP || user.is_in_group(GROUP_MASTERS) {
        return Ok(());
    }
    let name = new.pointer("/metadata/name").and_then(Value::as_str).unwrap_or_default();
    let namespace = resource.namespace.as_deref().unwrap_or_default();
    if old.is_some_and(|it| strip_gc_fields(it) == strip_gc_fields(new)) {
        return Ok(());
    }
    let is_allowed = |verb: &str, target: &Resource| {
        permissions.authorize(authorizer, &Attributes::new(user, verb, target)).is_allowed()
    };
    let granted = match resource.resource.as_str() {
        "roles" | "clusterroles" => {
            if is_allowed("escalate", resource) {
                return Ok(());
            }
            let is_aggregated =
                |it: &Value| it.get("aggregationRule").is_some_and(|it| !it.is_null());
            if is_aggregated(new) || old.is_some_and(is_aggregated) {
                return check_aggregation(authorizer, user, resource, name);
            }
            PolicyRule::from_role(new)
        }
        "rolebindings" | "clusterrolebindings" => {
            let Some(role) = RoleRef::from_binding(new, namespace) else {
                return Ok(()); // Validation has already rejected it.
            };
            if is_allowed("bind", &role_resource(&role, namespace)) {
                return Ok(());
            }
            match authorizer.builtin().with_policy(|it| it.rules_of(&role)) {
                Some(rules) => rules,
                None => return Err(missing_role(&role)),
            }
        }
        _ => return Ok(()),
    };
    let held = authorizer.builtin().with_policy(|it| it.rules_for(user, namespace));
    let groups: Vec<String> = user.groups.iter().map(|it| format!("{it:?}")).collect();
    let subject = format!("user {:?} (groups=[{}])", user.name, groups.join(" "));
    let message = match coverage::check(&held, &granted) {
        RuleCoverage::Complete => return Ok(()),
        RuleCoverage::Missing { rules, is_truncated } => format!(
            "{subject} is attempting to grant RBAC permissions not currently held:\n{}{}",
            Vec::from_iter(rules.iter().map(PolicyRule::to_string)).join("\n"),
            if is_truncated { "\n(further permissions are not listed)" } else { "" }
        ),
        RuleCoverage::TooComplex => format!(
            "{subject} is attempting to grant more RBAC permissions than can be checked; split the role into smaller ones, or have a user with the verb \"escalate\" or \"bind\" write it"
        ),
    };
    let group_resource = GroupResource { group: &resource.group, resource: &resource.resource };
    Err(Status::forbidden(group_resource, name, &message))
}

/// An aggregated role can gain any rule, so only a user with all permissions may write one.
fn check_aggregation(
    authorizer: &RequestAuthorizer,
    user: &User,
    resource: &Resource,
    name: &str,
) -> Result<(), Status> {
    let wildcard = || vec!["*".to_owned()];
    let cluster_admin_rules = [
        PolicyRule {
            verbs: wildcard(),
            api_groups: wildcard(),
            resources: wildcard(),
            ..PolicyRule::default()
        },
        PolicyRule { verbs: wildcard(), non_resource_urls: wildcard(), ..PolicyRule::default() },
    ];
    let held = authorizer.builtin().with_policy(|it| it.rules_for(user, ""));
    if coverage::check(&held, &cluster_admin_rules.map(Arc::new)) == RuleCoverage::Complete {
        return Ok(());
    }
    Err(Status::forbidden(
        GroupResource { group: &resource.group, resource: &resource.resource },
        name,
        "must have cluster-admin privileges to use the aggregationRule",
    ))
}

/// Returns the object without the metadata that garbage collection and the store change.
pub(crate) fn strip_gc_fields(object: &Value) -> Value {
    let mut stripped = object.clone();
    if let Some(metadata) = stripped.get_mut("metadata").and_then(Value::as_object_mut) {
        for field in
            ["finalizers", "generation", "managedFields", "ownerReferences", "resourceVersion"]
        {
            metadata.remove(field);
        }
    }
    stripped
}

/// `bind` on a ClusterRole is checked in the binding's namespace, so that it can be granted for a single namespace.
fn role_resource(role: &RoleRef, namespace: &str) -> Resource {
    let (resource, name) = match role {
        RoleRef::ClusterRole(name) => ("clusterroles", name),
        RoleRef::Role { name, .. } => ("roles", name),
    };
    Resource::new(RBAC_GROUP, "v1", resource).in_namespace(namespace).named(name)
}

fn missing_role(role: &RoleRef) -> Status {
    let group_resource = |resource| GroupResource { group: RBAC_GROUP, resource };
    match role {
        RoleRef::ClusterRole(name) => Status::not_found(group_resource("clusterroles"), name),
        RoleRef::Role { name, .. } => Status::not_found(group_resource("roles"), name),
    }
}
