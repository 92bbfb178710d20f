//! Validates ephemeral containers, which are for debugging and are never part of the workload.

use std::collections::BTreeSet;

use kactor_json::Value;

use crate::field_error::{FieldError, FieldPath};
use crate::json;

const FORBIDDEN_MESSAGE: &str = "cannot be set for an Ephemeral Container";
/// The fields that only regular containers may set.
const FORBIDDEN_FIELDS: &[&str] = &[
    "lifecycle",
    "livenessProbe",
    "ports",
    "readinessProbe",
    "resizePolicy",
    "resources",
    "restartPolicy",
    "restartPolicyRules",
    "startupProbe",
];

/// Runs the checks that apply only to ephemeral containers. `targets` holds the valid values of
/// `targetContainerName`.
pub(super) fn validate(
    container: &Value,
    targets: &BTreeSet<&str>,
    path: &FieldPath,
) -> Vec<FieldError> {
    let mut errors: Vec<FieldError> = FORBIDDEN_FIELDS
        .iter()
        .filter(|it| !json::is_empty(json::get(container, it)))
        .map(|it| FieldError::forbidden(path.child(it), FORBIDDEN_MESSAGE))
        .collect();
    let target = json::text(container, "targetContainerName");
    if !target.is_empty() && !targets.contains(target) {
        errors.push(FieldError::not_found(path.child("targetContainerName"), target));
    }
    for (index, mount) in json::list(container, "volumeMounts").iter().enumerate() {
        for field in ["subPath", "subPathExpr"] {
            if !json::text(mount, field).is_empty() {
                let path = path.child("volumeMounts").index(index).child(field);
                errors.push(FieldError::forbidden(path, FORBIDDEN_MESSAGE));
            }
        }
    }
    errors
}
