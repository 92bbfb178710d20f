//! RBAC roles and bindings: validation of rules and subjects, and the immutable `roleRef`.

use kactor_json::{Value, json};

use crate::descriptor::{CreateOnUpdate, Kind, Scope, Storage, Strategy};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::labels;
use crate::meta;
use crate::names;
use crate::printer::{self, Column, Printer};

pub const GROUP: &str = "rbac.authorization.k8s.io";

const fn storage(resource: &'static str, kind: &'static str) -> Storage {
    Storage::new("rbac.authorization.k8s.io", "rbac.authorization.k8s.io/v1", resource, kind)
}

const RBAC_KIND: Kind = Kind { group: "rbac.authorization.k8s.io", ..Kind::DEFAULT };

pub(crate) const KINDS: &[Kind] = &[
    Kind {
        kind: "ClusterRoleBinding",
        resource: "clusterrolebindings",
        singular: "clusterrolebinding",
        scope: Scope::Cluster,
        storage: storage("clusterrolebindings", "ClusterRoleBinding"),
        strategy: CLUSTER_BINDING_STRATEGY,
        printer: BINDING_PRINTER,
        ..RBAC_KIND
    },
    Kind {
        kind: "ClusterRole",
        resource: "clusterroles",
        singular: "clusterrole",
        scope: Scope::Cluster,
        storage: storage("clusterroles", "ClusterRole"),
        strategy: CLUSTER_ROLE_STRATEGY,
        printer: ROLE_PRINTER,
        ..RBAC_KIND
    },
    Kind {
        kind: "RoleBinding",
        resource: "rolebindings",
        singular: "rolebinding",
        storage: storage("rolebindings", "RoleBinding"),
        strategy: BINDING_STRATEGY,
        printer: BINDING_PRINTER,
        ..RBAC_KIND
    },
    Kind {
        kind: "Role",
        resource: "roles",
        singular: "role",
        storage: storage("roles", "Role"),
        strategy: ROLE_STRATEGY,
        printer: ROLE_PRINTER,
        ..RBAC_KIND
    },
];

const BASE_STRATEGY: Strategy = Strategy {
    validate_name: names::path_segment,
    create_on_update: CreateOnUpdate::Allow,
    ..Strategy::DEFAULT
};

pub const ROLE_STRATEGY: Strategy = Strategy {
    apply_defaults: default_rules,
    validate: |role| validate_rules(role, RbacScope::Namespace),
    ..BASE_STRATEGY
};

pub const CLUSTER_ROLE_STRATEGY: Strategy =
    Strategy { apply_defaults: default_rules, validate: validate_cluster_role, ..BASE_STRATEGY };

pub const BINDING_STRATEGY: Strategy = Strategy {
    apply_defaults: default_binding,
    validate: |binding| validate_binding(binding, RbacScope::Namespace, &["ClusterRole", "Role"]),
    validate_update: validate_role_ref_unchanged,
    ..BASE_STRATEGY
};

pub const CLUSTER_BINDING_STRATEGY: Strategy = Strategy {
    apply_defaults: default_binding,
    validate: |binding| validate_binding(binding, RbacScope::Cluster, &["ClusterRole"]),
    validate_update: validate_role_ref_unchanged,
    ..BASE_STRATEGY
};

/// Roles print their creation time instead of their age.
pub const ROLE_PRINTER: Printer = Printer::CREATED_AT;

pub const BINDING_PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Role", "The role that is granted."),
        Column::AGE,
        Column::text("Users", "Users that have the role.").wide(),
        Column::text("Groups", "Groups that have the role.").wide(),
        Column::text("ServiceAccounts", "Service accounts that have the role.").wide(),
    ],
    cells: |binding, now| {
        let role = format!(
            "{}/{}",
            json::text(binding, "roleRef.kind"),
            json::text(binding, "roleRef.name")
        );
        let subjects = |kind: &str| {
            let subject_names: Vec<String> = json::list(binding, "subjects")
                .iter()
                .filter(|it| json::text(it, "kind") == kind)
                .map(|it| match kind {
                    "ServiceAccount" => {
                        format!("{}/{}", json::text(it, "namespace"), json::text(it, "name"))
                    }
                    _ => json::text(it, "name").to_owned(),
                })
                .collect();
            json!(subject_names.join(", "))
        };
        vec![
            json!(meta::name(binding)),
            json!(role),
            printer::age(binding, now),
            subjects("User"),
            subjects("Group"),
            subjects("ServiceAccount"),
        ]
    },
};

/// `rules` has no `omitempty`, so upstream prints null when there are none. An empty list is equivalent for clients.
fn default_rules(role: &mut Value) {
    if json::get(role, "rules").is_null() {
        json::set(role, "rules", json!([]));
    }
}

fn default_binding(binding: &mut Value) {
    json::default_if_empty(binding, "roleRef.apiGroup", GROUP);
    for subject in json::each_mut(binding, "subjects") {
        if matches!(json::text(subject, "kind"), "User" | "Group") {
            json::default_if_empty(subject, "apiGroup", GROUP);
        }
    }
}

/// Whether a role or binding is namespaced or cluster-wide.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RbacScope {
    Namespace,
    Cluster,
}

fn validate_rules(role: &Value, scope: RbacScope) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (index, rule) in json::list(role, "rules").iter().enumerate() {
        let path = FieldPath::new("rules").index(index);
        let len = |field| json::list(rule, field).len();
        if len("verbs") == 0 {
            let detail = "verbs must contain at least one value";
            errors.push(FieldError::required(path.child("verbs"), detail));
        }
        if len("nonResourceURLs") > 0 {
            let urls = json::get(rule, "nonResourceURLs").clone();
            let path = path.child("nonResourceURLs");
            if scope == RbacScope::Namespace {
                let detail = "namespaced rules cannot apply to non-resource URLs";
                errors.push(FieldError::invalid(path.clone(), urls.clone(), detail));
            }
            if len("apiGroups") + len("resources") + len("resourceNames") > 0 {
                let detail = "rules cannot apply to both regular resources and non-resource URLs";
                errors.push(FieldError::invalid(path, urls, detail));
            }
            continue;
        }
        if len("apiGroups") == 0 {
            let detail = "resource rules must supply at least one api group";
            errors.push(FieldError::required(path.child("apiGroups"), detail));
        }
        if len("resources") == 0 {
            let detail = "resource rules must supply at least one resource";
            errors.push(FieldError::required(path.child("resources"), detail));
        }
    }
    errors
}

fn validate_cluster_role(role: &Value) -> Vec<FieldError> {
    let mut errors = validate_rules(role, RbacScope::Cluster);
    let selectors = json::get(role, "aggregationRule");
    if selectors.is_null() {
        return errors;
    }
    let path = FieldPath::new("aggregationRule.clusterRoleSelectors");
    let list = json::list(selectors, "clusterRoleSelectors");
    if list.is_empty() {
        let detail = "at least one clusterRoleSelector required if aggregationRule is non-nil";
        errors.push(FieldError::required(path, detail));
        return errors;
    }
    for (index, it) in list.iter().enumerate() {
        errors.extend(labels::validate(it, &path.index(index)));
    }
    errors
}

fn validate_binding(binding: &Value, scope: RbacScope, kinds: &[&str]) -> Vec<FieldError> {
    let path = FieldPath::new("roleRef");
    let mut errors = Vec::new();
    let group = json::text(binding, "roleRef.apiGroup");
    if group != GROUP {
        errors.push(FieldError::not_supported(path.child("apiGroup"), group, &[GROUP]));
    }
    let kind = json::text(binding, "roleRef.kind");
    if !kinds.contains(&kind) {
        errors.push(FieldError::not_supported(path.child("kind"), kind, kinds));
    }
    let name = json::text(binding, "roleRef.name");
    if name.is_empty() {
        errors.push(FieldError::required(path.child("name"), ""));
    } else {
        for detail in names::path_segment(name) {
            errors.push(FieldError::invalid(path.child("name"), name, detail));
        }
    }
    for (index, it) in json::list(binding, "subjects").iter().enumerate() {
        errors.extend(validate_subject(it, scope, &FieldPath::new("subjects").index(index)));
    }
    errors
}

fn validate_subject(subject: &Value, scope: RbacScope, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let (name, group) = (json::text(subject, "name"), json::text(subject, "apiGroup"));
    if name.is_empty() {
        errors.push(FieldError::required(path.child("name"), ""));
    }
    match json::text(subject, "kind") {
        "ServiceAccount" => {
            for detail in names::dns1123_subdomain(name).into_iter().filter(|_| !name.is_empty()) {
                errors.push(FieldError::invalid(path.child("name"), name, detail));
            }
            if !group.is_empty() {
                errors.push(FieldError::not_supported(path.child("apiGroup"), group, &[""]));
            }
            // In a RoleBinding, a ServiceAccount without a namespace is in the binding's namespace.
            if scope == RbacScope::Cluster && json::text(subject, "namespace").is_empty() {
                errors.push(FieldError::required(path.child("namespace"), ""));
            }
        }
        "User" | "Group" if group != GROUP => {
            errors.push(FieldError::not_supported(path.child("apiGroup"), group, &[GROUP]));
        }
        "User" | "Group" => {}
        kind => {
            let supported = ["Group", "ServiceAccount", "User"];
            errors.push(FieldError::not_supported(path.child("kind"), kind, &supported));
        }
    }
    errors
}

fn validate_role_ref_unchanged(new: &Value, old: &Value) -> Vec<FieldError> {
    let (new, old) = (json::get(new, "roleRef"), json::get(old, "roleRef"));
    match new == old {
        true => Vec::new(),
        false => {
            vec![FieldError::invalid(
                FieldPath::new("roleRef"),
                new.clone(),
                "cannot change roleRef",
            )]
        }
    }
}
