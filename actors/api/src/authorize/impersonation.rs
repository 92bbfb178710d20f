//! Impersonation: the permissions that it requires, and the resulting user.
//!
//! The verb `impersonate` allows everything that the other user may do. A constrained mode requires two permissions
//! instead: `impersonate:MODE` on the identity, and `impersonate-on:MODE:VERB` on the request's target. Reference:
//! k8s.io/apiserver pkg/endpoints/filters/impersonation.

use kactor_model::well_known::NODE_NAME_EXTRA_KEY;
use kactor_objects::names;
use kactor_objects::status::Status;
use kactor_protocol::time::Deadline;

use super::attributes::Attributes;
use super::authorizer::RequestAuthorizer;
use crate::request::{
    Caller, GROUP_AUTHENTICATED, GROUP_MASTERS, GROUP_UNAUTHENTICATED, Resource, USER_ANONYMOUS,
    User,
};

const VERB: &str = "impersonate";
const AUTHENTICATION_GROUP: &str = "authentication.k8s.io";
const ASSOCIATED_NODE_KEYS: &str = "authentication.kubernetes.io/associated-node-keys";
/// With at least this many groups or extra values, a wildcard permission is checked first.
const WILDCARD_THRESHOLD: usize = 4;

/// A mode of constrained impersonation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ImpersonationMode {
    /// A service account acts as the node that its token is bound to.
    AssociatedNode,
    ArbitraryNode,
    ServiceAccount,
    /// Any user that is neither a node nor a service account.
    UserInfo,
}

impl ImpersonationMode {
    fn as_str(self) -> &'static str {
        match self {
            Self::AssociatedNode => "associated-node",
            Self::ArbitraryNode => "arbitrary-node",
            Self::ServiceAccount => "serviceaccount",
            Self::UserInfo => "user-info",
        }
    }

    /// The modes that apply, narrowest first.
    fn applicable_modes(user: &User, impersonated: &User) -> &'static [Self] {
        let has_only_name = impersonated.uid.is_empty()
            && impersonated.groups.is_empty()
            && impersonated.extra.is_empty();
        let is_bound_to = |node: &str| {
            parse_service_account(user).is_some()
                && user.extra.get(NODE_NAME_EXTRA_KEY).is_some_and(|it| *it == [node])
        };
        match (parse_node_name(impersonated), parse_service_account(impersonated), has_only_name) {
            (Some(node), _, true) if is_bound_to(node) => {
                &[Self::AssociatedNode, Self::ArbitraryNode]
            }
            (Some(_), _, true) => &[Self::ArbitraryNode],
            (_, Some(_), true) => &[Self::ServiceAccount],
            (None, None, _) if is_constrainable(impersonated) => &[Self::UserInfo],
            _ => &[],
        }
    }

    /// Returns the caller as authorizers see it. In `AssociatedNode` mode the extra values, which identify the pod and
    /// its node, are replaced by the list of their keys, so that the permission cannot depend on the particular pod.
    fn requester(self, user: &User) -> User {
        let mut requester = user.clone();
        if self == Self::AssociatedNode {
            let keys: Vec<String> = user.extra.keys().cloned().collect();
            requester.extra = [(ASSOCIATED_NODE_KEYS.to_owned(), keys)].into();
        }
        requester
    }
}

impl RequestAuthorizer {
    /// Authorizes impersonation for `request` and returns the effective user. It tries the constrained modes first, and
    /// then the unconstrained verb `impersonate`.
    pub async fn impersonate_for(
        &self,
        caller: &Caller,
        request: &Attributes,
        impersonated: &User,
        deadline: Deadline,
    ) -> Result<User, Status> {
        let mut constrained_error = None;
        for &mode in ImpersonationMode::applicable_modes(&caller.user, impersonated) {
            let user = mode.requester(&caller.user);
            let verb = format!("impersonate-on:{}:{}", mode.as_str(), request.verb);
            let action = Attributes { user, verb, ..request.clone() };
            if !self.authorize_with_webhooks(&action, deadline).await.is_allowed() {
                continue;
            }
            let verb = format!("{VERB}:{}", mode.as_str());
            match self.authorize_identity(&action.user, (mode, &verb), impersonated, deadline).await
            {
                Ok(()) => {
                    if let Some(origin) = &caller.origin {
                        let _ = origin.impersonation_constraint.set(verb);
                    }
                    return Ok(parse_node_name(impersonated)
                        .map_or_else(|| effective_user(impersonated), User::node));
                }
                Err(error) => constrained_error = constrained_error.or(Some(error)),
            }
        }
        let unconstrained =
            self.impersonate_unconstrained(&caller.user, impersonated, deadline).await;
        unconstrained.map_err(|error| constrained_error.unwrap_or(error))
    }

    /// Authorizes unconstrained impersonation of `impersonated` and returns the effective user.
    pub async fn impersonate_unconstrained(
        &self,
        user: &User,
        impersonated: &User,
        deadline: Deadline,
    ) -> Result<User, Status> {
        self.authorize_all(user, VERB, &impersonation_targets(impersonated), deadline).await?;
        Ok(effective_user(impersonated))
    }

    /// Like [`Self::impersonate_unconstrained`], but synchronous, using [`Self::authorize`].
    pub fn impersonate(&self, user: &User, impersonated: &User) -> Result<User, Status> {
        for target in impersonation_targets(impersonated) {
            self.require_access(&Attributes::new(user, VERB, &target))?;
        }
        Ok(effective_user(impersonated))
    }

    async fn authorize_identity(
        &self,
        user: &User,
        (mode, verb): (ImpersonationMode, &str),
        impersonated: &User,
        deadline: Deadline,
    ) -> Result<(), Status> {
        let name = match (mode, parse_node_name(impersonated)) {
            (ImpersonationMode::AssociatedNode, _) => target(AUTHENTICATION_GROUP, "nodes", "*"),
            (_, Some(node)) => target(AUTHENTICATION_GROUP, "nodes", node),
            (_, None) => name_target(AUTHENTICATION_GROUP, impersonated),
        };
        let identity: Vec<Resource> = [name].into_iter().chain(uid_target(impersonated)).collect();
        self.authorize_all(user, verb, &identity, deadline).await?;
        for (individual, wildcard) in [
            (
                group_targets(AUTHENTICATION_GROUP, impersonated),
                target(AUTHENTICATION_GROUP, "groups", "*"),
            ),
            (
                extra_targets(impersonated),
                target(AUTHENTICATION_GROUP, "userextras", "*").subresource("*"),
            ),
        ] {
            let has_wildcard = individual.len() >= WILDCARD_THRESHOLD
                && self.authorize_all(user, verb, &[wildcard], deadline).await.is_ok();
            if !has_wildcard {
                self.authorize_all(user, verb, &individual, deadline).await?;
            }
        }
        Ok(())
    }

    async fn authorize_all(
        &self,
        user: &User,
        verb: &str,
        targets: &[Resource],
        deadline: Deadline,
    ) -> Result<(), Status> {
        for target in targets {
            let attributes = Attributes::new(user, verb, target);
            self.authorize_with_webhooks(&attributes, deadline).await.to_result(&attributes)?;
        }
        Ok(())
    }
}

/// Whether a constrained mode can grant these groups and extra values at all.
fn is_constrainable(impersonated: &User) -> bool {
    let is_domain_prefixed = |key: &str| {
        key.split_once('/').is_some_and(|(domain, path)| {
            names::dns1123_subdomain(domain).is_empty() && !path.is_empty()
        })
    };
    !impersonated.is_in_group("")
        && !impersonated.is_in_group(GROUP_MASTERS)
        && impersonated.extra.iter().all(|(key, values)| {
            is_domain_prefixed(key)
                && *key == key.to_lowercase()
                && !values.is_empty()
                && !values.iter().any(String::is_empty)
        })
}

/// Returns the user, groups, UID and extra values on which the verb `impersonate` is required.
fn impersonation_targets(impersonated: &User) -> Vec<Resource> {
    let mut targets = vec![name_target("", impersonated)];
    targets.extend(group_targets("", impersonated));
    targets.extend(uid_target(impersonated));
    targets.extend(extra_targets(impersonated));
    targets
}

fn target(group: &str, resource: &str, name: &str) -> Resource {
    Resource::new(group, "v1", resource).named(name)
}

fn name_target(group: &str, impersonated: &User) -> Resource {
    match parse_service_account(impersonated) {
        Some((namespace, name)) => target(group, "serviceaccounts", name).in_namespace(namespace),
        None => target(group, "users", &impersonated.name),
    }
}

fn uid_target(impersonated: &User) -> Option<Resource> {
    (!impersonated.uid.is_empty()).then(|| target(AUTHENTICATION_GROUP, "uids", &impersonated.uid))
}

fn group_targets(group: &str, impersonated: &User) -> Vec<Resource> {
    impersonated.groups.iter().map(|it| target(group, "groups", it)).collect()
}

fn extra_targets(impersonated: &User) -> Vec<Resource> {
    let mut targets = Vec::new();
    for (key, values) in &impersonated.extra {
        targets.extend(
            values.iter().map(|it| target(AUTHENTICATION_GROUP, "userextras", it).subresource(key)),
        );
    }
    targets
}

/// Returns the user with the implicit groups that Kubernetes adds.
fn effective_user(impersonated: &User) -> User {
    let mut effective_user = impersonated.clone();
    if let Some((namespace, name)) = parse_service_account(impersonated)
        && effective_user.groups.is_empty()
    {
        effective_user.groups = User::service_account(namespace, name).groups;
    }
    let is_anonymous = effective_user.name == USER_ANONYMOUS;
    let implicit_group = if is_anonymous { GROUP_UNAUTHENTICATED } else { GROUP_AUTHENTICATED };
    // A user that is explicitly in `system:unauthenticated` does not become authenticated.
    if !effective_user.is_in_group(implicit_group)
        && !effective_user.is_in_group(GROUP_UNAUTHENTICATED)
    {
        effective_user.groups.push(implicit_group.to_owned());
    }
    effective_user
}

/// Returns the namespace and name if the user is a service account.
fn parse_service_account(user: &User) -> Option<(&str, &str)> {
    let (namespace, name) = user.name.strip_prefix("system:serviceaccount:")?.split_once(':')?;
    let is_valid =
        names::dns1123_label(namespace).is_empty() && names::dns1123_subdomain(name).is_empty();
    is_valid.then_some((namespace, name))
}

/// Returns the node name in the user name, regardless of the groups.
fn parse_node_name(user: &User) -> Option<&str> {
    user.name.strip_prefix("system:node:").filter(|it| names::dns1123_subdomain(it).is_empty())
}
