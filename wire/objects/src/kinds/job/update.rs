//! Validates Job updates. Parallelism may always change, and some template fields may change while the Job is
//! suspended.

use kactor_json::{Value, json};

use super::has_condition;
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta::validate::{FIELD_IS_IMMUTABLE, validate_immutable};

pub(super) fn validate(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = super::validate::validate_generated_selector(new, Some(old));
    errors.extend(validate_completions(new, old));
    errors.extend(validate_immutable(new, old, "spec.selector", &FieldPath::new("spec.selector")));
    errors.extend(validate_template(new, old));
    for field in [
        "spec.completionMode",
        "spec.podFailurePolicy",
        "spec.backoffLimitPerIndex",
        "spec.managedBy",
        "spec.successPolicy",
    ] {
        errors.extend(validate_immutable(new, old, field, &FieldPath::new(field)));
    }
    errors
}

/// The completions of an Indexed Job may change if they stay equal to its parallelism.
fn validate_completions(new: &Value, old: &Value) -> Option<FieldError> {
    let path = FieldPath::new("spec.completions");
    if json::text(new, "spec.completionMode") != "Indexed" {
        return validate_immutable(new, old, "spec.completions", &path);
    }
    let count = json::integer(new, "spec.completions")?;
    let is_changed = Some(count) != json::integer(old, "spec.completions");
    let equals_parallelism = Some(count) == json::integer(new, "spec.parallelism");
    (is_changed && !equals_parallelism).then(|| {
        let detail = "can only be modified in tandem with spec.parallelism";
        FieldError::invalid(path, count, detail)
    })
}

/// A suspended Job without pods may change its scheduling directives and resources.
fn validate_template(new: &Value, old: &Value) -> Option<FieldError> {
    let requested = json::get(new, "spec.template");
    let mut allowed = json::get(old, "spec.template").clone();
    let is_idle = json::integer(old, "status.active").unwrap_or(0) == 0
        && (json::get(old, "status.startTime").is_null() || has_condition(old, "Suspended"));
    let is_mutable = json::is_true(old, "spec.suspend") && is_idle;
    if is_mutable {
        for field in [
            "metadata.labels",
            "metadata.annotations",
            "spec.nodeSelector",
            "spec.tolerations",
            "spec.schedulingGates",
        ] {
            json::copy(&mut allowed, requested, field);
        }
        copy_node_affinity(&mut allowed, requested);
        copy_resources(&mut allowed, requested);
    }
    let (compared_field, path) =
        if is_mutable { ("spec", "spec.template.spec") } else { ("", "spec.template") };
    let requested = json::get(requested, compared_field);
    (requested != json::get(&allowed, compared_field))
        .then(|| FieldError::invalid(FieldPath::new(path), requested.clone(), FIELD_IS_IMMUTABLE))
}

fn copy_node_affinity(allowed: &mut Value, requested: &Value) {
    if !json::get(requested, "spec.affinity").is_null()
        && json::get(allowed, "spec.affinity").is_null()
    {
        json::set(allowed, "spec.affinity", json!({}));
    }
    if !json::get(allowed, "spec.affinity").is_null() {
        json::copy(allowed, requested, "spec.affinity.nodeAffinity");
    }
    let is_cleared = json::get(requested, "spec.affinity").is_null();
    if is_cleared && json::is_empty(json::get(allowed, "spec.affinity")) {
        json::remove(allowed, "spec.affinity");
    }
}

fn copy_resources(allowed: &mut Value, requested: &Value) {
    for list in ["spec.containers", "spec.initContainers"] {
        for (container, requested_container) in
            json::each_mut(allowed, list).zip(json::list(requested, list))
        {
            if json::text(container, "name") == json::text(requested_container, "name") {
                json::copy(container, requested_container, "resources");
            }
        }
    }
}
