//! Defaulting and validation shared by all workloads: pod template, selector and replica counts.

use kactor_json::Value;

use super::pod;
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::labels::{self, LabelSelector};
use crate::meta;

/// Applies defaults to a template.
pub(crate) fn apply_defaults(template: &mut Value) {
    json::default_if_empty(template, "metadata", kactor_json::json!({}));
    pod::default::default_spec(json::entry_mut(template, "spec"));
}

/// The container names and images, for the Containers and Images columns of `kubectl get -o wide`.
pub(crate) fn names_and_images(template: &Value) -> (String, String) {
    let containers = json::list(template, "spec.containers");
    let join = |field| {
        let values: Vec<&str> = containers.iter().map(|it| json::text(it, field)).collect();
        values.join(",")
    };
    (join("name"), join("image"))
}

/// `spec.selector` must be present, valid and non-empty.
pub(crate) fn validate_selector(workload: &Value, spec_path: &FieldPath) -> Vec<FieldError> {
    let (selector, path) = (json::get(workload, "spec.selector"), spec_path.child("selector"));
    if selector.is_null() {
        return vec![FieldError::required(path, "")];
    }
    let mut errors = labels::validate(selector, &path);
    if json::entries(selector, "matchLabels").count() == 0
        && json::list(selector, "matchExpressions").is_empty()
    {
        let detail = "empty selector is invalid for deployment";
        errors.push(FieldError::invalid(path, selector.clone(), detail));
    }
    errors
}

/// Validates the template of a workload whose pods always restart.
pub(crate) fn validate_workload_template(
    workload: &Value,
    spec_path: &FieldPath,
) -> Vec<FieldError> {
    let (template, path) = (json::get(workload, "spec.template"), spec_path.child("template"));
    let selector = json::get(workload, "spec.selector");
    let Some(parsed) = parse_valid_selector(selector) else {
        return vec![FieldError::invalid(
            spec_path.child("selector"),
            selector.clone(),
            "invalid label selector",
        )];
    };
    let mut errors = Vec::from_iter(validate_selector_matches_template(&parsed, template, &path));
    errors.extend(validate(template, &path));
    errors.extend(validate_restart_policy_and_deadline(template, "ReplicaSet", &path));
    errors
}

/// Parses the selector, unless it has an invalid key, value or operator.
pub(crate) fn parse_valid_selector(selector: &Value) -> Option<LabelSelector> {
    LabelSelector::from_object(selector)
        .ok()
        .filter(|_| labels::validate(selector, &FieldPath::ROOT).is_empty())
}

/// Checks that the selector matches the template's labels. An absent selector does not match. An empty selector
/// matches; the kinds that forbid an empty selector reject it elsewhere.
pub(crate) fn validate_selector_matches_template(
    selector: &LabelSelector,
    template: &Value,
    path: &FieldPath,
) -> Option<FieldError> {
    let template_labels = json::get(template, "metadata.labels");
    (!selector.matches(template_labels)).then(|| {
        let detail = "`selector` does not match template `labels`";
        FieldError::invalid(path.child("metadata.labels"), template_labels.clone(), detail)
    })
}

/// Validates a pod template of any kind of owner.
pub(crate) fn validate(template: &Value, path: &FieldPath) -> Vec<FieldError> {
    let template_labels = json::get(template, "metadata.labels");
    let mut errors = labels::validate_labels(template_labels, &path.child("labels"));
    errors.extend(meta::validate::annotations(template, &path.child("annotations")));
    let spec_path = path.child("spec");
    errors.extend(pod::validate::annotations::validate(template, &path.child("annotations")));
    errors.extend(pod::validate::annotations::validate_against_fields(template, &spec_path));
    errors.extend(pod::validate::validate_spec(
        json::get(template, "spec"),
        pod::validate::SpecOwner::Template,
        &spec_path,
    ));
    if !json::list(template, "spec.ephemeralContainers").is_empty() {
        let detail = "ephemeral containers not allowed in pod template";
        errors.push(FieldError::forbidden(spec_path.child("ephemeralContainers"), detail));
    }
    errors
}

/// The pods of the workload kind `owner` run indefinitely, so they need `restartPolicy: Always` and no deadline.
pub(crate) fn validate_restart_policy_and_deadline(
    template: &Value,
    owner: &str,
    path: &FieldPath,
) -> Vec<FieldError> {
    let (mut errors, spec_path) = (Vec::new(), path.child("spec"));
    let policy = json::text(template, "spec.restartPolicy");
    if policy != "Always" {
        let path = spec_path.child("restartPolicy");
        errors.push(FieldError::not_supported(path, policy, &["Always"]));
    }
    if !json::get(template, "spec.activeDeadlineSeconds").is_null() {
        let detail = format!("activeDeadlineSeconds in {owner} is not Supported");
        errors.push(FieldError::forbidden(spec_path.child("activeDeadlineSeconds"), detail));
    }
    errors
}

/// Warnings for a workload: its name and its pod template.
pub(crate) fn warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let mut warnings = Vec::new();
    if old.is_none() {
        warnings.extend(pod::warnings::for_name(new, "Pod names and hostnames"));
    }
    warnings.extend(template_warnings(new, old, "spec.template"));
    warnings
}

/// Warnings for the template at `path`. An update that does not change the generation gets no warnings.
pub(crate) fn template_warnings(new: &Value, old: Option<&Value>, path: &str) -> Vec<String> {
    match old {
        Some(old) if meta::generation(old) == meta::generation(new) => Vec::new(),
        _ => pod::warnings::for_template(json::get(new, path), &FieldPath::new(path)),
    }
}

/// Checks that these fields of `value`, which is located at `path`, are not negative.
pub(crate) fn validate_counts(value: &Value, fields: &[&str], path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for field in fields {
        let count = json::integer(value, field).unwrap_or(0);
        if count < 0 {
            let detail = "must be greater than or equal to 0";
            errors.push(FieldError::invalid(path.child(field), count, detail));
        }
    }
    errors
}

/// `status.collisionCount` can only increase.
pub(crate) fn validate_collision_count(new: &Value, old: &Value) -> Option<FieldError> {
    let count = |it: &Value| json::integer(it, "status.collisionCount").unwrap_or(0);
    (count(new) < count(old)).then(|| {
        let path = FieldPath::new("status.collisionCount");
        FieldError::invalid(path, count(new), "cannot be decremented")
    })
}

/// Validates a number of pods: a count, or a percentage of at most 100%.
pub(crate) fn validate_pod_count_or_percent(value: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors: Vec<FieldError> = validate_int_or_percent(value, path).into_iter().collect();
    if parse_percent(value).is_some_and(|it| it > 100) {
        let detail = "must not be greater than 100%";
        errors.push(FieldError::invalid(path.clone(), value.clone(), detail));
    }
    errors
}

/// Whether a count or percentage is zero or absent.
pub(crate) fn is_zero_int_or_percent(value: &Value) -> bool {
    match value {
        Value::String(_) => parse_percent(value).unwrap_or(0) == 0,
        it => it.as_i64().unwrap_or(0) == 0,
    }
}

/// Checks that the number at `path` is not negative.
pub(crate) fn validate_non_negative(object: &Value, path: &str) -> Option<FieldError> {
    let value = json::integer(object, path).unwrap_or(0);
    (value < 0).then(|| {
        FieldError::invalid(FieldPath::new(path), value, "must be greater than or equal to 0")
    })
}

/// Validates a count or a percentage such as `25%`.
pub(crate) fn validate_int_or_percent(value: &Value, path: &FieldPath) -> Option<FieldError> {
    match value {
        Value::String(text) if parse_percent(value).is_none() => {
            let detail = "a valid percent string must be a numeric string followed by an ending '%' (e.g. '1%',  or '93%', regex used for validation is '[0-9]+%')";
            Some(FieldError::invalid(path.clone(), text.as_str(), detail))
        }
        Value::Number(it) if it.as_i64().is_some_and(|it| it < 0) => Some(FieldError::invalid(
            path.clone(),
            value.clone(),
            "must be greater than or equal to 0",
        )),
        _ => None,
    }
}

/// Parses a percentage such as `25%`.
pub(crate) fn parse_percent(value: &Value) -> Option<u64> {
    let digits = value.as_str()?.strip_suffix('%')?;
    digits.bytes().all(|it| it.is_ascii_digit()).then(|| digits.parse().ok()).flatten()
}
