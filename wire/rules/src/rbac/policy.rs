//! RBAC: the cluster's roles and bindings, and their evaluation for a request.
//!
//! `RbacPolicy` does no IO. Aggregated roles are computed here from the roles that their selectors match, so a new role
//! takes effect at the revision that stored it. RBAC only allows; there are no deny rules. Reference: Kubernetes
//! plugin/pkg/auth/authorizer/rbac.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kactor_json::Value;
use kactor_model::labels::LabelSelector;

use super::rule::PolicyRule;
use super::user::{User, user_name};

/// All roles and bindings, by namespace and name.
#[derive(Debug, Clone, Default)]
pub struct RbacPolicy {
    cluster_roles: BTreeMap<String, ClusterRole>,
    roles: BTreeMap<(String, String), Vec<Arc<PolicyRule>>>,
    cluster_bindings: BTreeMap<String, RoleBinding>,
    bindings: BTreeMap<String, BTreeMap<String, RoleBinding>>,
}

#[derive(Debug, Clone)]
struct ClusterRole {
    labels: Value,
    rules: Vec<Arc<PolicyRule>>,
    aggregation: Vec<LabelSelector>,
}

/// A binding's role and subjects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoleBinding {
    role: RoleRef,
    subjects: Vec<BindingSubject>,
}

/// The binding that allows a request.
#[derive(Debug, Clone, Copy)]
pub struct Grant<'a> {
    /// Empty for a ClusterRoleBinding.
    pub namespace: &'a str,
    pub binding: &'a str,
    pub role: &'a RoleRef,
}

/// Which role a binding grants.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum RoleRef {
    ClusterRole(String),
    Role { namespace: String, name: String },
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum BindingSubject {
    User(String),
    Group(String),
}

/// A user with sorted groups, for binary search. Both an access review and a binding may list thousands of groups.
struct IndexedUser<'a> {
    name: &'a str,
    groups: Vec<&'a str>,
}

impl<'a> IndexedUser<'a> {
    fn new(user: &'a User) -> Self {
        let mut groups: Vec<&str> = user.groups.iter().map(String::as_str).collect();
        groups.sort_unstable();
        Self { name: &user.name, groups }
    }
}

impl RbacPolicy {
    /// Updates one `rbac.authorization.k8s.io` object; `None` removes it.
    pub fn set(&mut self, resource: &str, namespace: &str, name: &str, object: Option<&Value>) {
        let (ns, key) = (namespace.to_owned(), name.to_owned());
        match resource {
            "clusterroles" => {
                insert_or_remove(&mut self.cluster_roles, key, object.map(ClusterRole::from_object))
            }
            "roles" => {
                insert_or_remove(&mut self.roles, (ns, key), object.map(PolicyRule::from_role))
            }
            "clusterrolebindings" => {
                insert_or_remove(
                    &mut self.cluster_bindings,
                    key,
                    object.and_then(|it| RoleBinding::from_object(it, "")),
                );
            }
            "rolebindings" => {
                let binding = object.and_then(|it| RoleBinding::from_object(it, namespace));
                insert_or_remove(self.bindings.entry(ns).or_default(), key, binding);
            }
            _ => {}
        }
    }

    /// Returns the first of the user's bindings whose role has a rule that `allows` accepts. `namespace` is that of the
    /// request, and empty at the cluster scope.
    pub fn find_grant<'a>(
        &'a self,
        user: &User,
        namespace: &'a str,
        allows: impl Fn(&PolicyRule) -> bool,
    ) -> Option<Grant<'a>> {
        let user = IndexedUser::new(user);
        // Many bindings may grant the same large role, so evaluate each role once.
        let mut evaluated_roles = BTreeSet::new();
        let mut is_granting = |it: &(&'a String, &'a RoleBinding)| {
            it.1.has_subject_matching(&user)
                && evaluated_roles.insert(&it.1.role)
                && self.has_rule(&it.1.role, &allows)
        };
        let (namespace, (name, binding)) = match self.cluster_bindings.iter().find(&mut is_granting)
        {
            Some(it) => ("", it),
            None => (namespace, self.bindings_in(namespace).find(&mut is_granting)?),
        };
        Some(Grant { namespace, binding: name, role: &binding.role })
    }

    /// Returns the user's roles, each with the namespace in which it is bound. That is empty for the whole cluster.
    pub fn roles_of(&self, user: &User) -> BTreeSet<(&str, &RoleRef)> {
        let user = IndexedUser::new(user);
        let scopes = self.bindings.iter().map(|it| (it.0.as_str(), it.1));
        let scopes = scopes.chain([("", &self.cluster_bindings)]);
        let bindings = scopes.flat_map(|(scope, all)| all.values().map(move |it| (scope, it)));
        bindings
            .filter(|it| it.1.has_subject_matching(&user))
            .map(|it| (it.0, &it.1.role))
            .collect()
    }

    /// Everything that bindings grant to the user in `namespace` (and in the cluster).
    pub fn rules_for(&self, user: &User, namespace: &str) -> Vec<Arc<PolicyRule>> {
        let (indexed_user, mut seen) = (IndexedUser::new(user), BTreeSet::new());
        let cluster = self.cluster_bindings.values();
        let bindings = cluster.chain(self.bindings_in(namespace).map(|(_, it)| it));
        let roles = bindings.filter(|it| it.has_subject_matching(&indexed_user)).map(|it| &it.role);
        let roles = roles.filter(|it| seen.insert(*it));
        roles.flat_map(|it| self.rules_of(it).unwrap_or_default()).collect()
    }

    /// Returns a role's rules, including aggregated ones, or `None` if the role does not exist.
    pub fn rules_of(&self, role: &RoleRef) -> Option<Vec<Arc<PolicyRule>>> {
        match role {
            RoleRef::Role { namespace, name } => {
                self.roles.get(&(namespace.clone(), name.clone())).cloned()
            }
            RoleRef::ClusterRole(name) => {
                let role = self.cluster_roles.get(name)?;
                let mut seen: BTreeSet<&PolicyRule> = role.rules.iter().map(|it| &**it).collect();
                let mut rules = role.rules.clone();
                for rule in self.aggregated_roles(role).into_iter().flat_map(|it| &it.rules) {
                    if seen.insert(&**rule) {
                        rules.push(rule.clone());
                    }
                }
                Some(rules)
            }
        }
    }

    /// Returns the roles that `role` aggregates, directly or transitively (admin → edit → view), in depth-first order
    /// and without duplicates.
    fn aggregated_roles<'a>(&'a self, role: &'a ClusterRole) -> Vec<&'a ClusterRole> {
        let (mut roles, mut seen) = (Vec::new(), BTreeSet::new());
        let mut pending = Vec::new();
        let mut parent = role;
        loop {
            if !parent.aggregation.is_empty() {
                for (name, other) in self.cluster_roles.iter().rev() {
                    let is_selected = parent.aggregation.iter().any(|it| it.matches(&other.labels));
                    if is_selected && seen.insert(name) {
                        pending.push(other);
                    }
                }
            }
            let Some(next) = pending.pop() else { return roles };
            roles.push(next);
            parent = next;
        }
    }

    fn has_rule(&self, role: &RoleRef, allows: &impl Fn(&PolicyRule) -> bool) -> bool {
        let any_allows = |rules: &[Arc<PolicyRule>]| rules.iter().any(|it| allows(it));
        match role {
            RoleRef::ClusterRole(name) => self.cluster_roles.get(name).is_some_and(|role| {
                any_allows(&role.rules)
                    || self.aggregated_roles(role).iter().any(|it| any_allows(&it.rules))
            }),
            RoleRef::Role { namespace, name } => {
                self.roles.get(&(namespace.clone(), name.clone())).is_some_and(|it| any_allows(it))
            }
        }
    }

    fn bindings_in(&self, namespace: &str) -> impl Iterator<Item = (&String, &RoleBinding)> {
        self.bindings.get(namespace).into_iter().flatten().filter(move |_| !namespace.is_empty())
    }

    /// Lists the missing roles that the user's bindings refer to. Kubernetes appends this to a Forbidden message.
    pub fn missing_roles_message(&self, user: &User, namespace: &str) -> String {
        let (user, cluster) = (IndexedUser::new(user), self.cluster_bindings.values());
        let bindings = cluster.chain(self.bindings_in(namespace).map(|(_, it)| it));
        let mut missing: Vec<String> = bindings
            .filter(|it| it.has_subject_matching(&user) && !self.exists(&it.role))
            .map(|it| match &it.role {
                RoleRef::ClusterRole(name) => {
                    format!("clusterrole.rbac.authorization.k8s.io {name:?} not found")
                }
                RoleRef::Role { name, .. } => {
                    format!("role.rbac.authorization.k8s.io {name:?} not found")
                }
            })
            .collect();
        missing.dedup();
        match missing.as_slice() {
            [] => String::new(),
            [message] => format!("RBAC: {message}"),
            messages => format!("RBAC: [{}]", messages.join(", ")),
        }
    }

    fn exists(&self, role: &RoleRef) -> bool {
        match role {
            RoleRef::ClusterRole(name) => self.cluster_roles.contains_key(name),
            RoleRef::Role { namespace, name } => {
                self.roles.contains_key(&(namespace.clone(), name.clone()))
            }
        }
    }
}

impl ClusterRole {
    fn from_object(object: &Value) -> Self {
        let selectors =
            object.pointer("/aggregationRule/clusterRoleSelectors").and_then(Value::as_array);
        Self {
            labels: object.pointer("/metadata/labels").cloned().unwrap_or_default(),
            rules: PolicyRule::from_role(object),
            aggregation: selectors
                .into_iter()
                .flatten()
                .filter_map(|it| LabelSelector::from_object(it).ok())
                .collect(),
        }
    }
}

impl RoleRef {
    /// The `roleRef` of a binding in `namespace`.
    pub fn from_binding(binding: &Value, namespace: &str) -> Option<Self> {
        let name = binding.pointer("/roleRef/name")?.as_str()?.to_owned();
        match binding.pointer("/roleRef/kind")?.as_str()? {
            "ClusterRole" => Some(Self::ClusterRole(name)),
            "Role" => Some(Self::Role { namespace: namespace.to_owned(), name }),
            _ => None,
        }
    }
}

impl RoleBinding {
    pub fn from_object(object: &Value, namespace: &str) -> Option<Self> {
        let subjects = object.get("subjects").and_then(Value::as_array);
        let subjects = subjects
            .into_iter()
            .flatten()
            .filter_map(|it| BindingSubject::from_object(it, namespace));
        Some(Self { role: RoleRef::from_binding(object, namespace)?, subjects: subjects.collect() })
    }

    pub fn applies_to(&self, user: &User) -> bool {
        self.has_subject_matching(&IndexedUser::new(user))
    }

    fn has_subject_matching(&self, user: &IndexedUser<'_>) -> bool {
        self.subjects.iter().any(|it| match it {
            BindingSubject::User(name) => *name == user.name,
            BindingSubject::Group(name) => user.groups.binary_search(&name.as_str()).is_ok(),
        })
    }
}

impl BindingSubject {
    fn from_object(subject: &Value, binding_namespace: &str) -> Option<Self> {
        let name = subject.get("name")?.as_str()?;
        match subject.get("kind")?.as_str()? {
            "User" => Some(Self::User(name.to_owned())),
            "Group" => Some(Self::Group(name.to_owned())),
            "ServiceAccount" => {
                let subject_namespace =
                    subject.get("namespace").and_then(Value::as_str).filter(|it| !it.is_empty());
                let namespace = subject_namespace.unwrap_or(binding_namespace);
                Some(Self::User(user_name(namespace, name)))
            }
            _ => None,
        }
    }
}

fn insert_or_remove<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => {
            map.insert(key, value);
        }
        None => {
            map.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;
    use crate::rbac::ResourceRequest;

    fn policy() -> RbacPolicy {
        let mut policy = RbacPolicy::default();
        let role = |verbs: &[&str]| json!({"rules": [{"verbs": verbs, "apiGroups": [""], "resources": ["pods"]}]});
        let bind = |kind: &str, role: &str, subject: Value| json!({"roleRef": {"kind": kind, "name": role}, "subjects": [subject]});
        policy.set("clusterroles", "", "reader", Some(&role(&["get", "list"])));
        policy.set("roles", "a", "writer", Some(&role(&["create"])));
        let ann = json!({"kind": "User", "name": "ann"});
        policy.set(
            "clusterrolebindings",
            "",
            "r",
            Some(&bind("ClusterRole", "reader", ann.clone())),
        );
        policy.set("rolebindings", "a", "w", Some(&bind("Role", "writer", ann)));
        let robot = json!({"kind": "ServiceAccount", "name": "robot", "namespace": "b"});
        policy.set("rolebindings", "a", "s", Some(&bind("ClusterRole", "reader", robot)));
        let group = json!({"kind": "Group", "name": "devs"});
        policy.set("rolebindings", "a", "g", Some(&bind("Role", "missing", group)));
        policy
    }

    fn is_allowed(policy: &RbacPolicy, user: &User, verb: &str, namespace: &str) -> bool {
        let pods =
            ResourceRequest { verb, group: "", resource: "pods", subresource: None, name: None };
        policy.find_grant(user, namespace, |it| it.allows(&pods)).is_some()
    }

    #[test]
    fn role_bindings_apply_only_in_their_namespace() {
        let policy = policy();
        let ann = User::authenticated("ann", &[]);
        let robot = User::service_account("b", "robot");
        for (user, verb, namespace, expected) in [
            (&ann, "get", "a", true),
            (&ann, "get", "", true),
            (&ann, "create", "a", true),
            (&ann, "create", "b", false),
            (&robot, "list", "a", true),
            (&robot, "list", "b", false),
            (&robot, "list", "", false),
        ] {
            assert_eq!(
                is_allowed(&policy, user, verb, namespace),
                expected,
                "{} {verb} {namespace:?}",
                user.name
            );
        }
    }

    #[test]
    fn reason_names_missing_role() {
        let dev = User::authenticated("dev", &["devs"]);
        assert_eq!(
            policy().missing_roles_message(&dev, "a"),
            r#"RBAC: role.rbac.authorization.k8s.io "missing" not found"#
        );
    }

    #[test]
    fn aggregation_is_transitive() {
        let mut policy = policy();
        let selecting = |label: &str| {
            json!({"aggregationRule": {"clusterRoleSelectors": [{"matchLabels": {label: "true"}}]},
                   "metadata": {"labels": {"to-top": "true"}}, "rules": null})
        };
        policy.set("clusterroles", "", "top", Some(&selecting("to-top")));
        policy.set("clusterroles", "", "middle", Some(&selecting("to-middle")));
        let leaf = json!({"metadata": {"labels": {"to-middle": "true"}},
                          "rules": [{"verbs": ["delete"], "apiGroups": [""], "resources": ["pods"]}]});
        policy.set("clusterroles", "", "leaf", Some(&leaf));
        let bob = json!({"roleRef": {"kind": "ClusterRole", "name": "top"},
                         "subjects": [{"kind": "User", "name": "bob"}]});
        policy.set("clusterrolebindings", "", "b", Some(&bob));
        let bob = User::authenticated("bob", &[]);
        assert!(is_allowed(&policy, &bob, "delete", "a"));
        policy.set("clusterroles", "", "leaf", None);
        assert!(
            !is_allowed(&policy, &bob, "delete", "a"),
            "a deleted role no longer grants anything"
        );
    }

    #[test]
    fn empty_selector_aggregates_all_cluster_roles() {
        let mut policy = policy();
        let role = json!({"aggregationRule": {"clusterRoleSelectors": [{}]}});
        policy.set("clusterroles", "", "all", Some(&role));
        let rules = |name: &str| policy.rules_of(&RoleRef::ClusterRole(name.to_owned())).unwrap();
        assert_eq!(rules("all").len(), 1);
        assert_eq!(rules("all"), rules("reader"));
    }

    #[test]
    fn aggregation_cycles_terminate() {
        let mut policy = RbacPolicy::default();
        for n in 0..40 {
            let role = json!({
                "metadata": {"labels": {"all": "true"}},
                "aggregationRule": {"clusterRoleSelectors": [{"matchLabels": {"all": "true"}}]},
                "rules": [{"verbs": [format!("v{n}")], "apiGroups": [""], "resources": ["pods"]}],
            });
            policy.set("clusterroles", "", &format!("r{n}"), Some(&role));
        }
        let rules = policy.rules_of(&RoleRef::ClusterRole("r0".to_owned()));
        assert_eq!(rules.unwrap().len(), 40);
    }
}
