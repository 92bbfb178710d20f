//! The RBAC authorizer: applies `kactor_rules::rbac` to a request, except that no wildcard opens a privileged path.

use kactor_rules::rbac::{Grant, RbacPolicy, ResourceRequest, RoleRef};

use super::attributes::{Attributes, RequestTarget};
use super::decision::AuthorizationDecision;
use super::privileged_paths;
use crate::request::User;

/// Checks whether any of the user's bindings allows the request.
pub(super) fn authorize(policy: &RbacPolicy, attributes: &Attributes) -> AuthorizationDecision {
    let Attributes { user, verb, target, .. } = attributes;
    let namespace =
        attributes.resource().and_then(|it| it.namespace.as_deref()).unwrap_or_default();
    let required_path = path_to_be_named(policy, attributes);
    let grant = match target {
        RequestTarget::Path(path) => policy.find_grant(user, namespace, |rule| {
            rule.allows_path(verb, path)
                && required_path
                    .is_none_or(|path| rule.non_resource_urls.iter().any(|it| it == path))
        }),
        RequestTarget::Resource(it) => {
            let request = ResourceRequest {
                verb,
                group: &it.group,
                resource: &it.resource,
                subresource: it.subresource.as_deref(),
                name: it.name.as_deref(),
            };
            policy.find_grant(user, namespace, |rule| rule.allows(&request))
        }
    };
    if let Some(grant) = grant {
        return allow_decision(grant, user);
    }
    let unmatched = required_path
        .and_then(|_| privileged_paths::describe_unmatched(&policy.rules_for(user, "")));
    let reason = match unmatched {
        Some(it) => format!("RBAC: {it}"),
        None => policy.missing_roles_message(user, namespace),
    };
    AuthorizationDecision::NoOpinion { reason }
}

/// Returns the path that a rule must name without a wildcard to allow this request.
fn path_to_be_named(policy: &RbacPolicy, attributes: &Attributes) -> Option<&'static str> {
    let RequestTarget::Path(path) = &attributes.target else { return None };
    privileged_paths::find(path).filter(|_| {
        !privileged_paths::allows_all_resources(&policy.rules_for(&attributes.user, ""))
    })
}

fn allow_decision(
    Grant { namespace, binding, role }: Grant<'_>,
    user: &User,
) -> AuthorizationDecision {
    let (kind, name) = match namespace {
        "" => ("ClusterRoleBinding", binding.to_owned()),
        _ => ("RoleBinding", format!("{binding}/{namespace}")),
    };
    let (role_kind, role) = match role {
        RoleRef::ClusterRole(name) => ("ClusterRole", name),
        RoleRef::Role { name, .. } => ("Role", name),
    };
    AuthorizationDecision::Allow {
        reason: format!(
            "RBAC: allowed by {kind} {name:?} of {role_kind} {role:?} to {:?}",
            user.name
        ),
    }
}
