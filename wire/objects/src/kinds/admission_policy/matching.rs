//! Defaulting and validation of `matchConstraints` and `matchResources`, which select the requests that a policy or
//! binding applies to.

use kactor_json::{Value, json};

use super::super::webhook_configuration::validate::validate_rule;
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::labels;
use crate::names;

/// The operations that a mutating policy may match. A DELETE has no object to mutate.
const MUTATING_OPERATIONS: &[&str] = &["*", "CONNECT", "CREATE", "UPDATE"];

pub(super) fn apply_defaults(match_resources: &mut Value) {
    json::default_if_missing(match_resources, "matchPolicy", "Equivalent");
    json::default_if_empty(match_resources, "namespaceSelector", json!({}));
    json::default_if_empty(match_resources, "objectSelector", json!({}));
    for list in ["resourceRules", "excludeResourceRules"] {
        for rule in json::each_mut(match_resources, list) {
            json::default_if_missing(rule, "scope", "*");
        }
    }
}

/// Validates a `MatchResources`. An absent value is valid.
pub(super) fn validate(match_resources: &Value, path: &FieldPath) -> Vec<FieldError> {
    if match_resources.is_null() {
        return Vec::new();
    }
    let mut errors = Vec::new();
    let (policy, supported) = (json::text(match_resources, "matchPolicy"), ["Equivalent", "Exact"]);
    if !supported.contains(&policy) {
        errors.push(FieldError::not_supported(path.child("matchPolicy"), policy, &supported));
    }
    for field in ["namespaceSelector", "objectSelector"] {
        errors.extend(labels::validate(json::get(match_resources, field), &path.child(field)));
    }
    for list in ["resourceRules", "excludeResourceRules"] {
        for (index, rule) in json::list(match_resources, list).iter().enumerate() {
            let path = path.child(list).index(index);
            errors.extend(validate_resource_names(rule, &path.child("resourceNames")));
            errors.extend(validate_rule(rule, &path));
        }
    }
    errors
}

fn validate_resource_names(rule: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let resource_names = json::list(rule, "resourceNames");
    let is_duplicate = json::mark_duplicates(resource_names);
    for (index, name) in resource_names.iter().enumerate() {
        let (path, text) = (path.index(index), name.as_str().unwrap_or_default());
        errors.extend(FieldError::each_invalid(&path, text, names::path_segment(text)));
        if is_duplicate[index] {
            errors.push(FieldError::duplicate(path, text));
        }
    }
    errors
}

pub(super) fn validate_mutating_operations(
    match_resources: &Value,
    path: &FieldPath,
) -> Vec<FieldError> {
    let rules = json::list(match_resources, "resourceRules").iter();
    let operations = rules.flat_map(|it| json::list(it, "operations")).filter_map(Value::as_str);
    let unsupported = operations.filter(|it| !MUTATING_OPERATIONS.contains(it));
    let path = path.child("resourceRules.operations");
    unsupported.map(|it| FieldError::not_supported(path.clone(), it, MUTATING_OPERATIONS)).collect()
}
