//! Validates admission policy bindings, with upstream's messages (pkg/apis/admissionregistration/validation).

use kactor_json::Value;

use super::matching;
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::labels;
use crate::names;

const ACTIONS: &[&str] = &["Audit", "Deny", "Warn"];

pub(super) fn validate_validating(binding: &Value) -> Vec<FieldError> {
    let (spec, path) = (json::get(binding, "spec"), FieldPath::new("spec"));
    let mut errors = validate(spec, &path);
    errors.extend(validate_actions(spec, &path.child("validationActions")));
    errors
}

pub(super) fn validate_mutating(binding: &Value) -> Vec<FieldError> {
    let (spec, path) = (json::get(binding, "spec"), FieldPath::new("spec"));
    let mut errors = validate(spec, &path);
    let match_resources = json::get(spec, "matchResources");
    errors.extend(matching::validate_mutating_operations(
        match_resources,
        &path.child("matchResources"),
    ));
    errors
}

fn validate(spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let (policy, policy_path) = (json::text(spec, "policyName"), path.child("policyName"));
    match policy {
        "" => errors.push(FieldError::required(policy_path, "")),
        name => {
            let messages = names::dns1123_subdomain(name);
            errors.extend(FieldError::each_invalid(&policy_path, name, messages));
        }
    }
    errors.extend(validate_params(json::get(spec, "paramRef"), &path.child("paramRef")));
    let match_resources = json::get(spec, "matchResources");
    errors.extend(matching::validate(match_resources, &path.child("matchResources")));
    errors
}

fn validate_params(reference: &Value, path: &FieldPath) -> Vec<FieldError> {
    if reference.is_null() {
        return Vec::new();
    }
    let mut errors = Vec::new();
    let (name, selector) = (json::text(reference, "name"), json::get(reference, "selector"));
    let name_path = path.child("name");
    errors.extend(FieldError::each_invalid(&name_path, name, names::path_segment(name)));
    let selector_path = path.child("selector");
    if !selector.is_null() {
        errors.extend(labels::validate(selector, &selector_path));
    }
    match (name, selector.is_null()) {
        ("", true) => {
            let detail = "one of name or selector must be specified";
            errors.push(FieldError::required(path.clone(), detail));
        }
        ("", false) | (_, true) => {}
        (_, false) => {
            let detail = "name and selector are mutually exclusive";
            errors.push(FieldError::forbidden(name_path, detail));
            errors.push(FieldError::forbidden(selector_path, detail));
        }
    }
    let action_path = path.child("parameterNotFoundAction");
    match json::text(reference, "parameterNotFoundAction") {
        "" => errors.push(FieldError::required(action_path, "")),
        "Allow" | "Deny" => {}
        other => errors.push(FieldError::not_supported(action_path, other, &["Allow", "Deny"])),
    }
    errors
}

fn validate_actions(spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let actions = json::list(spec, "validationActions");
    let is_duplicate = json::mark_duplicates(actions);
    for (index, action) in actions.iter().enumerate() {
        let (path, text) = (path.index(index), action.as_str().unwrap_or_default());
        if !ACTIONS.contains(&text) {
            errors.push(FieldError::not_supported(path.clone(), text, ACTIONS));
        }
        if is_duplicate[index] {
            errors.push(FieldError::duplicate(path, text));
        }
    }
    let has_action = |name: &str| actions.iter().any(|it| it == name);
    if has_action("Deny") && has_action("Warn") {
        let detail = "must not contain both Deny and Warn (repeating the same validation failure information in the API response and headers serves no purpose)";
        errors.push(FieldError::invalid(path.clone(), actions.to_vec(), detail));
    }
    if actions.is_empty() {
        let detail = "at least one validation action is required";
        errors.push(FieldError::required(path.clone(), detail));
    }
    errors
}
