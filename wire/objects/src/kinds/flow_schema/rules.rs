//! Validates the rules of a FlowSchema: subjects, resource rules and non-resource rules.

use kactor_json::Value;

use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::names;

const VERBS: &[&str] =
    &["create", "delete", "deletecollection", "get", "list", "patch", "proxy", "update", "watch"];
/// The subject kinds, each with the field that identifies the subject.
const SUBJECTS: [(&str, &str); 3] =
    [("Group", "group"), ("ServiceAccount", "serviceAccount"), ("User", "user")];

pub(super) fn validate(rule: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let (subjects, subjects_path) = (json::list(rule, "subjects"), path.child("subjects"));
    if subjects.is_empty() {
        let detail = "subjects must contain at least one value";
        errors.push(FieldError::required(subjects_path.clone(), detail));
    }
    for (index, it) in subjects.iter().enumerate() {
        errors.extend(validate_subject(it, &subjects_path.index(index)));
    }
    let (resource_rules, non_resource_rules) =
        (json::list(rule, "resourceRules"), json::list(rule, "nonResourceRules"));
    if resource_rules.is_empty() && non_resource_rules.is_empty() {
        let detail = "at least one of resourceRules and nonResourceRules has to be non-empty";
        errors.push(FieldError::required(path.clone(), detail));
    }
    for (index, it) in resource_rules.iter().enumerate() {
        errors.extend(validate_resource_rule(it, &path.child("resourceRules").index(index)));
    }
    for (index, it) in non_resource_rules.iter().enumerate() {
        errors.extend(validate_non_resource_rule(it, &path.child("nonResourceRules").index(index)));
    }
    errors
}

fn validate_subject(subject: &Value, path: &FieldPath) -> Vec<FieldError> {
    let (mut errors, kind) = (Vec::new(), json::text(subject, "kind"));
    if !SUBJECTS.iter().any(|(supported, _)| *supported == kind) {
        let supported = SUBJECTS.map(|(supported, _)| supported);
        return vec![FieldError::not_supported(path.child("kind"), kind, &supported)];
    }
    for (subject_kind, field) in SUBJECTS {
        let (subject_ref, path) = (json::get(subject, field), path.child(field));
        match (subject_kind == kind, subject_ref.is_null()) {
            (true, true) => {
                let detail = format!("{field} is required when subject kind is '{subject_kind}'");
                errors.push(FieldError::required(path, detail));
            }
            (false, false) => {
                let detail =
                    format!("{field} is forbidden when subject kind is not '{subject_kind}'");
                errors.push(FieldError::forbidden(path, detail));
            }
            (false, true) => {}
            (true, false) => {
                if json::text(subject_ref, "name").is_empty() {
                    errors.push(FieldError::required(path.child("name"), ""));
                }
                if subject_kind == "ServiceAccount"
                    && json::text(subject_ref, "namespace").is_empty()
                {
                    let detail = "must specify namespace for service account";
                    errors.push(FieldError::required(path.child("namespace"), detail));
                } else if subject_kind == "ServiceAccount" {
                    errors.extend(FieldError::check_optional(
                        subject_ref,
                        "namespace",
                        &path,
                        names::dns1123_label,
                    ));
                }
                if subject_kind == "ServiceAccount"
                    && !matches!(json::text(subject_ref, "name"), "" | "*")
                {
                    errors.extend(FieldError::check_optional(
                        subject_ref,
                        "name",
                        &path,
                        names::dns1123_subdomain,
                    ));
                }
            }
        }
    }
    errors
}

/// Validates that a list is not empty, and that a list which contains `*` has no other item.
fn validate_list(
    rule: &Value,
    path: &FieldPath,
    field: &str,
    empty_detail: &str,
    item_description: &str,
) -> Option<FieldError> {
    let (list, path) = (json::get(rule, field), path.child(field));
    let items = json::list(list, "");
    if items.is_empty() {
        return Some(FieldError::required(path, empty_detail));
    }
    let has_wildcard = items.iter().any(|it| it.as_str() == Some("*"));
    let detail = format!("if '*' is present, must not specify other {item_description}");
    (has_wildcard && items.len() > 1).then(|| FieldError::invalid(path, list.clone(), detail))
}

/// Validates `verbs`. Upstream allows the same verbs for resource and non-resource rules.
fn validate_verbs(rule: &Value, path: &FieldPath) -> Option<FieldError> {
    let empty_detail = "verbs must contain at least one value";
    validate_list(rule, path, "verbs", empty_detail, "verbs").or_else(|| {
        let verbs = json::get(rule, "verbs");
        let is_supported =
            |it: &Value| it.as_str().is_some_and(|it| it == "*" || VERBS.contains(&it));
        let all_supported = json::list(verbs, "").iter().all(is_supported);
        (!all_supported)
            .then(|| FieldError::not_supported(path.child("verbs"), verbs.clone(), VERBS))
    })
}

fn validate_resource_rule(rule: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors: Vec<FieldError> = validate_verbs(rule, path).into_iter().collect();
    let empty_detail = "resource rules must supply at least one api group";
    errors.extend(validate_list(rule, path, "apiGroups", empty_detail, "api groups"));
    let empty_detail = "resource rules must supply at least one resource";
    errors.extend(validate_list(rule, path, "resources", empty_detail, "resources"));
    let namespaces = json::list(rule, "namespaces");
    if namespaces.is_empty() && json::is_true(rule, "clusterScope") {
        return errors;
    }
    let empty_detail =
        "resource rules that are not cluster scoped must supply at least one namespace";
    errors.extend(validate_list(rule, path, "namespaces", empty_detail, "namespaces"));
    for (index, it) in namespaces.iter().enumerate() {
        let (name, path) = (it.as_str().unwrap_or(""), path.child("namespaces").index(index));
        if name != "*" {
            errors.extend(FieldError::each_invalid(&path, name, names::dns1123_label(name)));
        }
    }
    errors
}

fn validate_non_resource_rule(rule: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors: Vec<FieldError> = validate_verbs(rule, path).into_iter().collect();
    let empty_detail = "nonResourceURLs must contain at least one value";
    errors.extend(validate_list(rule, path, "nonResourceURLs", empty_detail, "non-resource URLs"));
    for (index, it) in json::list(rule, "nonResourceURLs").iter().enumerate() {
        let url = it.as_str().unwrap_or("");
        let detail = match url {
            "*" | "/" => continue,
            "" => "must not be empty",
            _ if !url.starts_with('/') => "must start with slash",
            _ if url.contains("//") => "must not contain double slash",
            _ if url.contains(' ') => "must not contain white-space",
            _ if url.strip_suffix("/*").unwrap_or(url).contains('*') => {
                "wildcard can only do suffix matching"
            }
            _ => continue,
        };
        errors.push(FieldError::invalid(path.child("nonResourceURLs").index(index), url, detail));
    }
    errors
}
