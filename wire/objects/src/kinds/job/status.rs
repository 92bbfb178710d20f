//! Validates Job status updates from any controller: terminal conditions are final, and the counts must agree with
//! them.

use std::collections::BTreeSet;

use kactor_json::Value;

use super::{has_condition, indexes};
use crate::field_error::{FieldError, FieldPath, ratcheted_errors};
use crate::json;
use crate::kinds::pod_template;
use crate::meta;
use crate::meta::validate::FIELD_IS_IMMUTABLE;

/// Pairs of mutually exclusive conditions, each with its error message.
const EXCLUSIVE_CONDITIONS: &[(&str, &str, &str)] = &[
    ("Complete", "Failed", "cannot set Complete=True and Failed=true conditions"),
    ("Complete", "FailureTarget", "cannot set Complete=True and FailureTarget=true conditions"),
    (
        "SuccessCriteriaMet",
        "Failed",
        "cannot set SuccessCriteriaMet=True and Failed=true conditions",
    ),
    (
        "SuccessCriteriaMet",
        "FailureTarget",
        "cannot set SuccessCriteriaMet=True and FailureTarget=true conditions",
    ),
];

/// Each terminal condition, with the interim condition that must precede it and the error message.
const PREREQUISITES: &[(&str, &str, &str)] = &[
    (
        "Failed",
        "FailureTarget",
        "cannot set Failed=True condition without the FailureTarget=true condition",
    ),
    (
        "Complete",
        "SuccessCriteriaMet",
        "cannot set Complete=True condition without the SuccessCriteriaMet=true condition",
    ),
];

pub(super) fn validate(new: &Value, old: &Value) -> Vec<FieldError> {
    let (status, path) = (json::get(new, "status"), FieldPath::new("status"));
    let counts = ["active", "succeeded", "failed", "ready", "terminating"];
    let mut errors = pod_template::validate_counts(status, &counts, &path);
    errors.extend(validate_uncounted_pods(status, &path.child("uncountedTerminatedPods")));
    errors.extend(validate_conditions(new, old));
    errors.extend(validate_times(new, old));
    errors.extend(validate_pod_counts(new, &path));
    // Only new errors count, because an Indexed Job that was scaled down still lists indexes beyond its completions.
    errors.extend(ratcheted_errors(|job| validate_index_lists(job, &path), new, old));
    let is_elastic_indexed_job = json::text(new, "spec.completionMode") == "Indexed"
        && json::get(new, "spec.completions") == json::get(new, "spec.parallelism");
    let count = |job: &Value, field| json::integer(json::get(job, "status"), field).unwrap_or(0);
    for field in ["failed", "succeeded"] {
        if count(new, field) < count(old, field)
            && !(is_elastic_indexed_job && field == "succeeded")
        {
            let detail = format!("cannot decrease the {field} counter");
            errors.push(FieldError::invalid(path.child(field), count(new, field), detail));
        }
    }
    errors
}

/// Validates `uncountedTerminatedPods`: UIDs must be non-empty and unique.
fn validate_uncounted_pods(status: &Value, path: &FieldPath) -> Vec<FieldError> {
    let (mut errors, mut seen) = (Vec::new(), BTreeSet::new());
    for list in ["succeeded", "failed"] {
        let uids = json::list(json::get(status, "uncountedTerminatedPods"), list);
        for (index, uid) in uids.iter().enumerate() {
            let (uid, path) = (uid.as_str().unwrap_or(""), path.child(list).index(index));
            if uid.is_empty() {
                errors.push(FieldError::invalid(path, uid, "must not be empty"));
            } else if !seen.insert(uid) {
                errors.push(FieldError::duplicate(path, uid));
            }
        }
    }
    errors
}

fn validate_conditions(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut messages = Vec::new();
    for (first, second, detail) in EXCLUSIVE_CONDITIONS {
        if has_condition(new, first) && has_condition(new, second) {
            messages.push((*detail).to_owned());
        }
    }
    for (terminal, interim, detail) in PREREQUISITES {
        if has_condition(new, terminal)
            && !has_condition(old, terminal)
            && !has_condition(new, interim)
        {
            messages.push((*detail).to_owned());
        }
    }
    for condition_type in ["Failed", "Complete", "FailureTarget"] {
        if has_condition(old, condition_type) && !has_condition(new, condition_type) {
            messages.push(format!("cannot disable the terminal {condition_type}=True condition"));
        }
    }
    if has_condition(old, "SuccessCriteriaMet") && !has_condition(new, "SuccessCriteriaMet") {
        messages.push("cannot disable the SuccessCriteriaMet=True condition".to_owned());
    }
    let path = FieldPath::new("status.conditions");
    messages
        .into_iter()
        .map(|detail| FieldError::invalid_without_value(path.clone(), detail))
        .collect()
}

fn validate_times(new: &Value, old: &Value) -> Vec<FieldError> {
    let (start_path, completion_path) =
        (FieldPath::new("status.startTime"), FieldPath::new("status.completionTime"));
    let (start_time, completion_time) =
        (json::text(new, "status.startTime"), json::text(new, "status.completionTime"));
    let mut errors = Vec::new();
    if !completion_time.is_empty() && !has_condition(new, "Complete") {
        let detail = "cannot set completionTime when there is no Complete=True condition";
        errors.push(FieldError::invalid(completion_path.clone(), completion_time, detail));
    }
    if completion_time.is_empty() && has_condition(new, "Complete") {
        let detail = "completionTime is required for Complete jobs";
        errors.push(FieldError::required(completion_path.clone(), detail));
    }
    let never_starts =
        json::is_true(new, "spec.suspend") && json::integer(new, "spec.completions") == Some(0);
    if start_time.is_empty() && is_finished(new) && !never_starts {
        errors.push(FieldError::required(
            start_path.clone(),
            "startTime is required for finished job",
        ));
    }
    let time = |path| meta::time(new, path);
    if let (Some(from), Some(to)) = (time("status.startTime"), time("status.completionTime"))
        && to < from
    {
        let detail = "must be equal to or after `startTime`";
        errors.push(FieldError::invalid(completion_path.clone(), completion_time, detail));
    }
    let old_completion_time = json::text(old, "status.completionTime");
    if !completion_time.is_empty()
        && !old_completion_time.is_empty()
        && completion_time != old_completion_time
    {
        errors.push(FieldError::invalid(completion_path, completion_time, FIELD_IS_IMMUTABLE));
    }
    let old_start_time = json::text(old, "status.startTime");
    let start_changed = !old_start_time.is_empty() && start_time != old_start_time;
    let is_resumed = has_condition(old, "Suspended") && !has_condition(new, "Suspended");
    if start_changed && !is_resumed && !json::is_true(new, "spec.suspend") {
        let detail = "field is immutable for unsuspended job once set";
        errors.push(FieldError::invalid(start_path, start_time, detail));
    }
    errors
}

fn is_finished(job: &Value) -> bool {
    has_condition(job, "Complete") || has_condition(job, "Failed")
}

fn validate_pod_counts(job: &Value, path: &FieldPath) -> Vec<FieldError> {
    let status = json::get(job, "status");
    let count = |field| json::integer(status, field).unwrap_or(0);
    let mut errors = Vec::new();
    if count("ready") > count("active") {
        let detail = "cannot set more ready pods than active";
        errors.push(FieldError::invalid(path.child("ready"), count("ready"), detail));
    }
    if !is_finished(job) {
        return errors;
    }
    for field in ["active", "terminating"] {
        if count(field) > 0 {
            let detail = format!("{field}>0 is invalid for finished job");
            errors.push(FieldError::invalid(path.child(field), count(field), detail));
        }
    }
    let uncounted = json::get(status, "uncountedTerminatedPods");
    if json::entries(uncounted, "").any(|(_, it)| !json::is_empty(it)) {
        let path = path.child("uncountedTerminatedPods");
        errors.push(FieldError::invalid(path, uncounted.clone(), "must be empty for finished job"));
    }
    errors
}

fn validate_index_lists(job: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let completions = json::integer(job, "spec.completions");
    let text = |field| json::get(json::get(job, "status"), field).as_str();
    for field in ["completedIndexes", "failedIndexes"] {
        if let (Some(completions), Some(text)) = (completions, text(field))
            && let Err(detail) = indexes::count_indexes(text, completions)
        {
            let detail = format!("error parsing {field}: {detail}");
            errors.push(FieldError::invalid(path.child(field), text, detail));
        }
    }
    if let Some(text) = text("completedIndexes").filter(|it| !it.is_empty())
        && json::text(job, "spec.completionMode") != "Indexed"
    {
        let detail = "cannot set non-empty completedIndexes when non-indexed completion mode";
        errors.push(FieldError::invalid(path.child("completedIndexes"), text, detail));
    }
    if let Some(text) = text("failedIndexes")
        && json::get(job, "spec.backoffLimitPerIndex").is_null()
    {
        let detail = "cannot set non-null failedIndexes when backoffLimitPerIndex is null";
        errors.push(FieldError::invalid(path.child("failedIndexes"), text, detail));
    }
    errors
}
