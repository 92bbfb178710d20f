//! Validates a container's `restartPolicy` and the exit code rules that take precedence over it.

use kactor_json::Value;

use crate::field_error::{FieldError, FieldPath};
use crate::json;

const POLICIES: &[&str] = &["Always", "Never", "OnFailure"];
const ACTIONS: &[&str] = &["Restart", "RestartAllContainers"];
const OPERATORS: &[&str] = &["In", "NotIn"];
const RULES_MAX: usize = 20;
const EXIT_CODES_MAX: usize = 255;

pub(super) fn validate(container: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors =
        Vec::from_iter(FieldError::check_enum(container, "restartPolicy", path, POLICIES));
    let rules = json::list(container, "restartPolicyRules");
    if container.get("restartPolicy").is_none() && !rules.is_empty() {
        let detail = "must specify restartPolicy when restart rules are used";
        errors.push(FieldError::required(path.child("restartPolicy"), detail));
    }
    if rules.len() > RULES_MAX {
        errors.push(FieldError::too_many(path.child("restartPolicyRules"), rules.len(), RULES_MAX));
    }
    for (index, rule) in rules.iter().enumerate() {
        errors.extend(validate_rule(rule, &path.child("restartPolicyRules").index(index)));
    }
    errors
}

fn validate_rule(rule: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let action = json::text(rule, "action");
    if !ACTIONS.contains(&action) {
        errors.push(FieldError::not_supported(path.child("action"), action, ACTIONS));
    }
    let (codes, path) = (json::get(rule, "exitCodes"), path.child("exitCodes"));
    if codes.is_null() {
        errors.push(FieldError::required(path, "must be specified"));
        return errors;
    }
    let operator = json::text(codes, "operator");
    if !OPERATORS.contains(&operator) {
        errors.push(FieldError::not_supported(path.child("operator"), operator, OPERATORS));
    }
    let n_codes = json::list(codes, "values").len();
    if n_codes > EXIT_CODES_MAX {
        errors.push(FieldError::too_many(path.child("values"), n_codes, EXIT_CODES_MAX));
    }
    errors
}
