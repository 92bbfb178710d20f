//! Validates a Job spec, either of a Job or of a CronJob's template.

use kactor_json::Value;

use super::{CONTROLLER_UID, JOB_NAME, LEGACY_CONTROLLER_UID, LEGACY_JOB_NAME, policies};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::kinds::pod_template;
use crate::labels;
use crate::meta;
use crate::names;

const INDEXED: &str = "Indexed";
/// Maximum parallelism of an Indexed Job. More indexes than this could not be listed in the status.
const PARALLELISM_MAX: i64 = 100_000;
const FAILED_INDEXES_MAX: i64 = 100_000;
/// Above this number of completions, `parallelism` and `maxFailedIndexes` have a smaller maximum.
const COMPLETIONS_SOFT_LIMIT: i64 = 100_000;
const LIMIT_WITH_HIGH_COMPLETIONS: i64 = 10_000;
const MANAGED_BY_BYTES_MAX: usize = 63;

pub(super) fn validate_job(job: &Value) -> Vec<FieldError> {
    let path = FieldPath::new("spec");
    let mut errors = validate_spec(json::get(job, "spec"), &path);
    let selector = json::get(job, "spec.selector");
    if selector.is_null() {
        errors.push(FieldError::required(path.child("selector"), ""));
    }
    errors.extend(labels::validate(selector, &path.child("selector")));
    if let Some(selector) = pod_template::parse_valid_selector(selector) {
        let template = json::get(job, "spec.template");
        errors.extend(pod_template::validate_selector_matches_template(
            &selector,
            template,
            &path.child("template"),
        ));
    }
    errors.extend(validate_hostnames(job));
    errors
}

/// Without `manualSelector`, the selector and its labels must be the generated ones. The domain-prefixed labels are
/// required only for a new Job, or one that already had them.
pub(super) fn validate_generated_selector(job: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let selector = json::get(job, "spec.selector");
    if json::is_true(job, "spec.manualSelector") || selector.is_null() {
        return Vec::new();
    }
    let (name, uid) = (meta::name(job), meta::uid(job));
    let path = FieldPath::new("spec.template.metadata.labels");
    let template_labels = json::get(job, "spec.template.metadata.labels");
    let mut errors = Vec::new();
    let mut expected = kactor_json::Map::new();
    let old_has_label =
        |key: &str| old.is_none_or(|it| json::get(it, path.as_str()).get(key).is_some());
    let mut required = vec![(LEGACY_CONTROLLER_UID, uid), (LEGACY_JOB_NAME, name)];
    if old_has_label(CONTROLLER_UID) && old_has_label(JOB_NAME) {
        required.extend([(CONTROLLER_UID, uid), (JOB_NAME, name)]);
    }
    for (key, value) in required {
        let detail = format!("must be '{value}'");
        match template_labels.get(key).and_then(Value::as_str) {
            None => errors.push(FieldError::required(path.key(key), detail)),
            Some(it) if it != value => {
                errors.push(FieldError::invalid(path.key(key), template_labels.clone(), detail));
            }
            Some(_) => {}
        }
        expected.insert(key.to_owned(), Value::from(value));
    }
    if pod_template::parse_valid_selector(selector)
        .is_some_and(|it| !it.matches(&Value::Object(expected)))
    {
        let detail = "`selector` not auto-generated";
        errors.push(FieldError::invalid(FieldPath::new("spec.selector"), selector.clone(), detail));
    }
    errors
}

/// The pods of an Indexed Job get the hostname `<name>-<index>`, which must be a DNS label.
fn validate_hostnames(job: &Value) -> Option<FieldError> {
    let completions = json::integer(job, "spec.completions").unwrap_or(0);
    if json::text(job, "spec.completionMode") != INDEXED || completions <= 0 {
        return None;
    }
    let host = format!("{}-{}", meta::name(job), completions - 1);
    (!names::dns1123_label(&host).is_empty()).then(|| {
        let detail = format!("will not able to create pod with invalid DNS label: {host}");
        FieldError::invalid(FieldPath::new("metadata.name"), meta::name(job), detail)
    })
}

pub(crate) fn validate_spec(spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    let counts = [
        "parallelism",
        "completions",
        "activeDeadlineSeconds",
        "backoffLimit",
        "ttlSecondsAfterFinished",
        "backoffLimitPerIndex",
        "maxFailedIndexes",
    ];
    let mut errors = pod_template::validate_counts(spec, &counts, path);
    let is_absent = |field| json::get(spec, field).is_null();
    if !is_absent("maxFailedIndexes") && is_absent("backoffLimitPerIndex") {
        let detail = "when maxFailedIndexes is specified";
        errors.push(FieldError::required(path.child("backoffLimitPerIndex"), detail));
    }
    errors.extend(validate_managed_by(spec, &path.child("managedBy")));
    errors.extend(validate_completion_mode(spec, path));
    errors.extend(policies::validate_failure_policy(spec, &path.child("podFailurePolicy")));
    errors.extend(policies::validate_success_policy(spec, &path.child("successPolicy")));
    errors.extend(policies::validate_replacement_policy(spec, &path.child("podReplacementPolicy")));
    let (template, field_path) = (json::get(spec, "template"), path.child("template"));
    errors.extend(pod_template::validate(template, &field_path));
    let (policy, field_path) =
        (json::text(template, "spec.restartPolicy"), field_path.child("spec.restartPolicy"));
    match policy {
        "" | "Always" => {
            let detail = "valid values: \"OnFailure\", \"Never\"";
            errors.push(FieldError::required(field_path, detail));
        }
        "OnFailure" if !is_absent("podFailurePolicy") => {
            let detail = "only \"Never\" is supported when podFailurePolicy is specified";
            errors.push(FieldError::invalid(field_path, policy, detail));
        }
        "OnFailure" | "Never" => {}
        _ => errors.push(FieldError::not_supported(field_path, policy, &["OnFailure", "Never"])),
    }
    errors
}

/// Validates `managedBy`, the domain-prefixed name of an external controller.
fn validate_managed_by(spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    let Some(name) = json::get(spec, "managedBy").as_str() else { return Vec::new() };
    let mut errors = Vec::new();
    match name.split_once('/') {
        Some((domain, rest)) if !domain.is_empty() && !rest.is_empty() => {
            errors.extend(FieldError::each_invalid(path, domain, names::dns1123_subdomain(domain)));
        }
        _ if name.is_empty() => errors.push(FieldError::required(path.clone(), "")),
        _ => {
            let detail = "must be a domain-prefixed path (such as \"acme.io/foo\")";
            errors.push(FieldError::invalid(path.clone(), name, detail));
        }
    }
    if name.len() > MANAGED_BY_BYTES_MAX {
        errors.push(FieldError::too_long(path.clone(), MANAGED_BY_BYTES_MAX));
    }
    errors
}

fn validate_completion_mode(spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    match json::get(spec, "completionMode").as_str().unwrap_or("NonIndexed") {
        INDEXED => return validate_indexed(spec, path),
        "NonIndexed" => {
            for field in ["backoffLimitPerIndex", "maxFailedIndexes"] {
                if let Some(count) = json::integer(spec, field) {
                    let detail = "requires indexed completion mode";
                    errors.push(FieldError::invalid(path.child(field), count, detail));
                }
            }
        }
        other => {
            let supported = [INDEXED, "NonIndexed"];
            errors.push(FieldError::not_supported(path.child("completionMode"), other, &supported));
        }
    }
    errors
}

fn validate_indexed(spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let mut check_max = |field: &str, max: i64, detail: String| {
        if let Some(count) = json::integer(spec, field).filter(|it| *it > max) {
            errors.push(FieldError::invalid(path.child(field), count, detail));
        }
    };
    let completions = json::integer(spec, "completions");
    let detail = format!(
        "must be less than or equal to {PARALLELISM_MAX} when completion mode is {INDEXED}"
    );
    check_max("parallelism", PARALLELISM_MAX, detail);
    if let Some(completions) = completions {
        let detail = "must be less than or equal to completions";
        check_max("maxFailedIndexes", completions, detail.to_owned());
    }
    let detail = format!("must be less than or equal to {FAILED_INDEXES_MAX}");
    check_max("maxFailedIndexes", FAILED_INDEXES_MAX, detail);
    let is_large = completions.is_some_and(|it| it > COMPLETIONS_SOFT_LIMIT)
        && !json::get(spec, "backoffLimitPerIndex").is_null();
    if is_large {
        let detail = format!(
            "must be less than or equal to {LIMIT_WITH_HIGH_COMPLETIONS} when completions are above {COMPLETIONS_SOFT_LIMIT} and used with backoff limit per index"
        );
        check_max("parallelism", LIMIT_WITH_HIGH_COMPLETIONS, detail.clone());
        check_max("maxFailedIndexes", LIMIT_WITH_HIGH_COMPLETIONS, detail);
        if json::get(spec, "maxFailedIndexes").is_null() {
            let detail =
                format!("must be specified when completions is above {COMPLETIONS_SOFT_LIMIT}");
            errors.push(FieldError::required(path.child("maxFailedIndexes"), detail));
        }
    }
    if completions.is_none() {
        let detail = format!("when completion mode is {INDEXED}");
        errors.push(FieldError::required(path.child("completions"), detail));
    }
    errors
}

/// Warns that the index lists may not fit in the status if many indexes fail.
pub(crate) fn many_indexes_warning(spec: &Value) -> Option<String> {
    let count = |field| json::integer(spec, field).unwrap_or(0);
    let is_large = json::text(spec, "completionMode") == INDEXED
        && count("completions") > COMPLETIONS_SOFT_LIMIT
        && count("parallelism") > LIMIT_WITH_HIGH_COMPLETIONS;
    is_large.then(|| {
        format!(
            "In Indexed Jobs with a number of completions higher than {COMPLETIONS_SOFT_LIMIT} and a parallelism higher than {LIMIT_WITH_HIGH_COMPLETIONS}, Kubernetes might not be able to track completedIndexes when a big number of indexes fail"
        )
    })
}
