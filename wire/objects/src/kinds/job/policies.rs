//! Validates a Job's pod failure policy, success policy and pod replacement policy.

use std::collections::BTreeSet;

use kactor_json::Value;

use super::indexes;
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::names;

const RULES_MAX: usize = 20;
const POD_CONDITION_PATTERNS_MAX: usize = 20;
const EXIT_CODES_MAX: usize = 255;
const INDEXES_BYTES_MAX: usize = 64 * 1024;

const ACTIONS: &[&str] = &["Count", "FailIndex", "FailJob", "Ignore"];
const OPERATORS: &[&str] = &["In", "NotIn"];
const STATUSES: &[&str] = &["False", "True", "Unknown"];

/// Validates a required enum value.
fn validate_enum(value: &str, supported: &[&str], path: FieldPath) -> Option<FieldError> {
    match value {
        "" => {
            let supported: Vec<String> = supported.iter().map(|it| format!("\"{it}\"")).collect();
            Some(FieldError::required(path, format!("valid values: [{}]", supported.join(" "))))
        }
        it if supported.contains(&it) => None,
        it => Some(FieldError::not_supported(path, it, supported)),
    }
}

pub(super) fn validate_failure_policy(spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    let (rules, path) = (json::list(spec, "podFailurePolicy.rules"), path.child("rules"));
    let mut errors = Vec::new();
    if rules.len() > RULES_MAX {
        errors.push(FieldError::too_many(path.clone(), rules.len(), RULES_MAX));
    }
    // Rules beyond the limit are skipped to bound the work, because validating a rule scans all containers.
    for (index, rule) in rules.iter().enumerate().take(RULES_MAX) {
        errors.extend(validate_failure_rule(spec, rule, &path.index(index)));
    }
    errors
}

fn validate_failure_rule(spec: &Value, rule: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let action = json::text(rule, "action");
    errors.extend(validate_enum(action, ACTIONS, path.child("action")));
    if action == "FailIndex" && json::get(spec, "backoffLimitPerIndex").is_null() {
        let detail = "requires the backoffLimitPerIndex to be set";
        errors.push(FieldError::invalid(path.child("action"), action, detail));
    }
    let (codes, patterns) = (json::get(rule, "onExitCodes"), json::list(rule, "onPodConditions"));
    if !codes.is_null() {
        errors.extend(validate_exit_codes(spec, codes, &path.child("onExitCodes")));
    }
    errors.extend(validate_pod_conditions(patterns, &path.child("onPodConditions")));
    match (codes.is_null(), patterns.is_empty()) {
        (false, false) => {
            let detail = "specifying both OnExitCodes and OnPodConditions is not supported";
            errors.push(FieldError::invalid_without_value(path.clone(), detail));
        }
        (true, true) => {
            let detail = "specifying one of OnExitCodes and OnPodConditions is required";
            errors.push(FieldError::invalid_without_value(path.clone(), detail));
        }
        _ => {}
    }
    errors
}

fn validate_pod_conditions(patterns: &[Value], path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if patterns.len() > POD_CONDITION_PATTERNS_MAX {
        errors.push(FieldError::too_many(path.clone(), patterns.len(), POD_CONDITION_PATTERNS_MAX));
    }
    for (index, pattern) in patterns.iter().enumerate() {
        let (condition_type, path) = (json::text(pattern, "type"), path.index(index));
        errors.extend(FieldError::each_invalid(
            &path.child("type"),
            condition_type,
            names::qualified_name(condition_type),
        ));
        errors.extend(validate_enum(json::text(pattern, "status"), STATUSES, path.child("status")));
    }
    errors
}

fn validate_exit_codes(spec: &Value, codes: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let operator = json::text(codes, "operator");
    errors.extend(validate_enum(operator, OPERATORS, path.child("operator")));
    if let Some(name) = json::get(codes, "containerName").as_str() {
        let lists = ["template.spec.containers", "template.spec.initContainers"];
        let mut containers = lists.iter().flat_map(|it| json::list(spec, it));
        if !containers.any(|it| json::text(it, "name") == name) {
            let detail = "must be one of the container or initContainer names in the pod template";
            errors.push(FieldError::invalid(path.child("containerName"), name, detail));
        }
    }
    let (values, path) = (json::list(codes, "values"), path.child("values"));
    if values.is_empty() {
        let detail = "at least one value is required";
        errors.push(FieldError::invalid(path.clone(), values.to_vec(), detail));
    } else if values.len() > EXIT_CODES_MAX {
        errors.push(FieldError::too_many(path.clone(), values.len(), EXIT_CODES_MAX));
    }
    let mut seen = BTreeSet::new();
    for (index, value) in values.iter().enumerate() {
        if operator == "In" && value.as_i64() == Some(0) {
            let detail = "must not be 0 for the In operator";
            errors.push(FieldError::invalid(path.index(index), 0, detail));
        }
        if !seen.insert(value.as_i64()) {
            errors.push(FieldError::duplicate(path.index(index), value.clone()));
        }
    }
    if !values.is_sorted_by_key(Value::as_i64) {
        errors.push(FieldError::invalid(path, values.to_vec(), "must be ordered"));
    }
    errors
}

pub(super) fn validate_success_policy(spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    let policy = json::get(spec, "successPolicy");
    if policy.is_null() {
        return Vec::new();
    }
    if json::text(spec, "completionMode") != "Indexed" {
        let detail = "requires indexed completion mode";
        return vec![FieldError::invalid(path.clone(), policy.clone(), detail)];
    }
    let (rules, path) = (json::list(policy, "rules"), path.child("rules"));
    let mut errors = Vec::new();
    if rules.is_empty() {
        let detail = "at least one rules must be specified when the successPolicy is specified";
        errors.push(FieldError::required(path.clone(), detail));
    }
    if rules.len() > RULES_MAX {
        errors.push(FieldError::too_many(path.clone(), rules.len(), RULES_MAX));
    }
    let completions = json::integer(spec, "completions").unwrap_or(0);
    for (index, rule) in rules.iter().enumerate() {
        errors.extend(validate_success_rule(rule, completions, &path.index(index)));
    }
    errors
}

fn validate_success_rule(rule: &Value, completions: i64, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let (indexes, count) =
        (json::get(rule, "succeededIndexes").as_str(), json::integer(rule, "succeededCount"));
    if indexes.is_none() && count.is_none() {
        let detail = "at least one of succeededCount or succeededIndexes must be specified";
        errors.push(FieldError::required(path.clone(), detail));
    }
    let mut n_indexes = 0;
    if let Some(text) = indexes {
        let path = path.child("succeededIndexes");
        if text.len() > INDEXES_BYTES_MAX {
            errors.push(FieldError::too_long(path.clone(), INDEXES_BYTES_MAX));
        }
        match indexes::count_indexes(text, completions) {
            Ok(it) => n_indexes = it,
            Err(detail) => {
                let detail = format!("error parsing succeededIndexes: {detail}");
                errors.push(FieldError::invalid(path, text, detail));
            }
        }
    }
    if let Some(count) = count {
        let path = path.child("succeededCount");
        if count < 0 {
            let detail = "must be greater than or equal to 0";
            errors.push(FieldError::invalid(path.clone(), count, detail));
        }
        if count > completions {
            let detail = format!(
                "must be less than or equal to {completions} (the number of specified completions)"
            );
            errors.push(FieldError::invalid(path.clone(), count, detail));
        }
        if indexes.is_some() && count > n_indexes {
            let detail = format!(
                "must be less than or equal to {n_indexes} (the number of indexes in the specified succeededIndexes field)"
            );
            errors.push(FieldError::invalid(path, count, detail));
        }
    }
    errors
}

/// Validates `podReplacementPolicy`: a pod is replaced once it has failed, or as soon as it is terminating.
pub(super) fn validate_replacement_policy(spec: &Value, path: &FieldPath) -> Option<FieldError> {
    let policy = json::get(spec, "podReplacementPolicy").as_str()?;
    let supported: &[&str] = match json::get(spec, "podFailurePolicy") {
        Value::Null => &["Failed", "TerminatingOrFailed"],
        _ => &["Failed"],
    };
    (!supported.contains(&policy))
        .then(|| FieldError::not_supported(path.clone(), policy, supported))
}
