//! Reads and validates standard conditions (`metav1.Condition`).

use std::collections::BTreeSet;

use kactor_json::Value;

use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::names;

const STATUSES: &[&str] = &["False", "True", "Unknown"];
const REASON_BYTES_MAX: usize = 1024;
const MESSAGE_BYTES_MAX: usize = 32 * 1024;

/// Whether `status.conditions` has a condition of this type with the status `True`.
pub(crate) fn has_condition(object: &Value, condition_type: &str) -> bool {
    let mut conditions = json::list(object, "status.conditions").iter();
    conditions
        .any(|it| json::text(it, "type") == condition_type && json::text(it, "status") == "True")
}

/// Validates the `conditions` of `parent`, which is located at `path`.
pub(super) fn validate(parent: &Value, path: &FieldPath) -> Vec<FieldError> {
    let (mut errors, mut seen) = (Vec::new(), BTreeSet::new());
    for (index, condition) in json::list(parent, "conditions").iter().enumerate() {
        let (path, condition_type) =
            (path.child("conditions").index(index), json::text(condition, "type"));
        if !seen.insert(condition_type) {
            errors.push(FieldError::duplicate(path.child("type"), condition_type));
        }
        errors.extend(FieldError::check(
            &path.child("type"),
            condition_type,
            names::qualified_name,
        ));
        let status = json::text(condition, "status");
        if !STATUSES.contains(&status) {
            errors.push(FieldError::not_supported(path.child("status"), status, STATUSES));
        }
        if let Some(generation @ ..0) = json::integer(condition, "observedGeneration") {
            let detail = "must be greater than or equal to zero";
            errors.push(FieldError::invalid(path.child("observedGeneration"), generation, detail));
        }
        errors.extend(FieldError::missing(condition, &["lastTransitionTime"], &path));
        errors.extend(FieldError::check_required(condition, "reason", &path, validate_reason));
        for (field, bytes_max) in [("reason", REASON_BYTES_MAX), ("message", MESSAGE_BYTES_MAX)] {
            if json::text(condition, field).len() > bytes_max {
                errors.push(FieldError::too_long(path.child(field), bytes_max));
            }
        }
    }
    errors
}

fn validate_reason(reason: &str) -> Vec<String> {
    let is_word = |it: char| it.is_ascii_alphanumeric() || it == '_';
    if reason.starts_with(|it: char| it.is_ascii_alphabetic())
        && reason.ends_with(is_word)
        && reason.chars().all(|it| is_word(it) || it == ',' || it == ':')
    {
        return Vec::new();
    }
    let detail = "a condition reason must start with alphabetic character, optionally followed by a string of alphanumeric characters or '_,:', and must end with an alphanumeric character or '_'";
    vec![detail.to_owned()]
}
