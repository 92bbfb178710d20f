//! Users, and the groups that the cluster puts them in.

use std::collections::BTreeMap;

/// The group that bypasses authorization.
pub const GROUP_MASTERS: &str = "system:masters";
pub const GROUP_AUTHENTICATED: &str = "system:authenticated";
pub const GROUP_UNAUTHENTICATED: &str = "system:unauthenticated";
pub const GROUP_NODES: &str = "system:nodes";
pub const GROUP_SERVICE_ACCOUNTS: &str = "system:serviceaccounts";
pub const USER_ANONYMOUS: &str = "system:anonymous";
/// The API server's own user.
pub const USER_API_SERVER: &str = "system:apiserver";

/// An authenticated user.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct User {
    pub name: String,
    pub uid: String,
    pub groups: Vec<String>,
    pub extra: BTreeMap<String, Vec<String>>,
}

impl User {
    /// A user in `groups` and `system:authenticated`.
    pub fn authenticated(name: impl Into<String>, groups: &[&str]) -> Self {
        let mut groups: Vec<String> = groups.iter().map(|it| (*it).to_owned()).collect();
        groups.push(GROUP_AUTHENTICATED.to_owned());
        Self { name: name.into(), groups, ..Self::default() }
    }

    /// The API server itself: `system:apiserver`, in `system:masters`.
    pub fn api_server() -> Self {
        Self::authenticated(USER_API_SERVER, &[GROUP_MASTERS])
    }

    /// A service account, with the groups that its tokens carry.
    pub fn service_account(namespace: &str, name: &str) -> Self {
        let namespace_group = format!("{GROUP_SERVICE_ACCOUNTS}:{namespace}");
        Self::authenticated(user_name(namespace, name), &[GROUP_SERVICE_ACCOUNTS, &namespace_group])
    }

    /// A controller's service account in `kube-system`.
    pub fn controller(name: &str) -> Self {
        Self::service_account("kube-system", name)
    }

    /// A node agent: `system:node:NAME`.
    pub fn node(name: &str) -> Self {
        Self::authenticated(format!("system:node:{name}"), &[GROUP_NODES])
    }

    pub fn anonymous() -> Self {
        Self {
            name: USER_ANONYMOUS.to_owned(),
            groups: vec![GROUP_UNAUTHENTICATED.to_owned()],
            ..Self::default()
        }
    }

    pub fn is_in_group(&self, group: &str) -> bool {
        self.groups.iter().any(|it| it == group)
    }

    /// Returns the node's name if this user is a node agent.
    pub fn node_name(&self) -> Option<&str> {
        if !self.is_in_group(GROUP_NODES) {
            return None;
        }
        self.name.strip_prefix("system:node:").filter(|it| !it.is_empty())
    }
}

/// The user name of a service account: `system:serviceaccount:NAMESPACE:NAME`.
pub fn user_name(namespace: &str, name: &str) -> String {
    format!("system:serviceaccount:{namespace}:{name}")
}
