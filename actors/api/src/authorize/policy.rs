//! RBAC: the cluster's roles and bindings, and their evaluation for a request.
//!
//! `RbacPolicy` does no IO. Aggregated roles are computed here from the roles that their selectors match, so a new role
//! takes effect at the revision that stored it. RBAC only allows; there are no deny rules. Reference: Kubernetes
//! plugin/pkg/auth/authorizer/rbac.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kactor_json::Value;
use kactor_objects::kinds::service_account::user_name;
use kactor_objects::labels::LabelSelector;

use super::attributes::{Attributes, RequestTarget};
use super::decision::AuthorizationDecision;
use super::privileged_paths;
use super::rule::PolicyRule;
use crate::request::User;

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
struct RoleBinding {
    role: RoleRef,
    subjects: Vec<BindingSubject>,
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

    /// Checks whether any of the user's bindings allows the request.
    pub fn authorize(&self, attributes: &Attributes) -> AuthorizationDecision {
        let namespace =
            attributes.resource().and_then(|it| it.namespace.as_deref()).unwrap_or_default();
        let user = IndexedUser::new(&attributes.user);
        let required_path = self.path_to_be_named(attributes);
        // Many bindings may grant the same large role, so evaluate each role once.
        let mut evaluated_roles = BTreeSet::new();
        for (name, binding) in &self.cluster_bindings {
            let role = &binding.role;
            if binding.has_subject_matching(&user)
                && evaluated_roles.insert(role)
                && self.allows(role, attributes, required_path)
            {
                return allow_decision("ClusterRoleBinding", name, role, &attributes.user);
            }
        }
        for (name, binding) in self.bindings_in(namespace) {
            let role = &binding.role;
            if binding.has_subject_matching(&user)
                && evaluated_roles.insert(role)
                && self.allows(role, attributes, required_path)
            {
                let name = format!("{name}/{namespace}");
                return allow_decision("RoleBinding", &name, role, &attributes.user);
            }
        }
        let unmatched = required_path.and_then(|_| {
            privileged_paths::describe_unmatched(&self.rules_for(&attributes.user, ""))
        });
        let reason = match unmatched {
            Some(it) => format!("RBAC: {it}"),
            None => self.missing_roles_message(&user, namespace),
        };
        AuthorizationDecision::NoOpinion { reason }
    }

    /// Returns the path that a rule must name without a wildcard to allow this request.
    fn path_to_be_named(&self, attributes: &Attributes) -> Option<&'static str> {
        let RequestTarget::Path(path) = &attributes.target else { return None };
        privileged_paths::find(path).filter(|_| {
            !privileged_paths::allows_all_resources(&self.rules_for(&attributes.user, ""))
        })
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

    fn allows(&self, role: &RoleRef, attributes: &Attributes, required_path: Option<&str>) -> bool {
        let names_path = |rule: &PolicyRule| {
            required_path.is_none_or(|path| rule.non_resource_urls.iter().any(|it| it == path))
        };
        let any_allows = |rules: &[Arc<PolicyRule>]| {
            rules.iter().any(|it| it.allows(attributes) && names_path(it))
        };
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
    fn missing_roles_message(&self, user: &IndexedUser<'_>, namespace: &str) -> String {
        let cluster = self.cluster_bindings.values();
        let bindings = cluster.chain(self.bindings_in(namespace).map(|(_, it)| it));
        let mut missing: Vec<String> = bindings
            .filter(|it| it.has_subject_matching(user) && !self.exists(&it.role))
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
    fn from_object(object: &Value, namespace: &str) -> Option<Self> {
        let subjects = object.get("subjects").and_then(Value::as_array);
        let subjects = subjects
            .into_iter()
            .flatten()
            .filter_map(|it| BindingSubject::from_object(it, namespace));
        Some(Self { role: RoleRef::from_binding(object, namespace)?, subjects: subjects.collect() })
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

fn allow_decision(kind: &str, name: &str, role: &RoleRef, user: &User) -> AuthorizationDecision {
    let role = match role {
        RoleRef::ClusterRole(name) => format!("ClusterRole {name:?}"),
        RoleRef::Role { name, .. } => format!("Role {name:?}"),
    };
    AuthorizationDecision::Allow {
        reason: format!("RBAC: allowed by {kind} {name:?} of {role} to {:?}", user.name),
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;
    use crate::request::Resource;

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
        let pods = Resource::new("", "v1", "pods").in_namespace(namespace);
        policy.authorize(&Attributes::new(user, verb, &pods)).is_allowed()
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
        let pods = Resource::new("", "v1", "pods").in_namespace("a");
        let dev = User::authenticated("dev", &["devs"]);
        let decision = policy().authorize(&Attributes::new(&dev, "get", &pods));
        assert_eq!(
            decision.reason(),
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
