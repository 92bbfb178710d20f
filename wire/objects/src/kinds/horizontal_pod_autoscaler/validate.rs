//! Validates a HorizontalPodAutoscaler's replica bounds, scale target, metrics and behavior.

use kactor_json::Value;

use super::source_field;
use crate::descriptor::split_api_version;
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::kinds::resource_names;
use crate::names;
use crate::quantity;

const METRIC_TYPES: &[&str] = &["ContainerResource", "External", "Object", "Pods", "Resource"];
const SOURCE_FIELDS: [&str; 5] = ["object", "external", "pods", "resource", "containerResource"];
const SELECT_POLICIES: &[&str] = &["Disabled", "Max", "Min"];
const SCALING_POLICY_TYPES: &[&str] = &["Percent", "Pods"];
const PERIOD_SECONDS_MAX: i64 = 1800;
const STABILIZATION_WINDOW_SECONDS_MAX: i64 = 3600;

pub(super) fn validate_hpa(hpa: &Value) -> Vec<FieldError> {
    let (spec, path) = (json::get(hpa, "spec"), FieldPath::new("spec"));
    let (min, max) =
        (json::integer(spec, "minReplicas"), json::integer(spec, "maxReplicas").unwrap_or(0));
    let mut errors = Vec::new();
    if let Some(min) = min.filter(|it| *it < 0) {
        let detail = "must be greater than or equal to 0";
        errors.push(FieldError::invalid(path.child("minReplicas"), min, detail));
    }
    let max_path = path.child("maxReplicas");
    if max == 0 {
        errors.push(FieldError::required(max_path.clone(), "must be set and greater than 0"));
    } else if max < 0 {
        errors.push(FieldError::invalid(
            max_path.clone(),
            max,
            "must be greater than or equal to 1",
        ));
    }
    if min.is_some_and(|min| max < min) {
        errors.push(FieldError::invalid(
            max_path,
            max,
            "must be greater than or equal to `minReplicas`",
        ));
    }
    errors.extend(validate_reference(
        json::get(spec, "scaleTargetRef"),
        &path.child("scaleTargetRef"),
    ));
    // ReplicationController is the only scalable kind in the core group.
    let version = json::text(spec, "scaleTargetRef.apiVersion");
    if split_api_version(version).0.is_empty()
        && json::text(spec, "scaleTargetRef.kind") != "ReplicationController"
    {
        let detail = "apiVersion must specify API group";
        errors.push(FieldError::invalid(path.child("scaleTargetRef.apiVersion"), version, detail));
    }
    for (index, metric) in json::list(spec, "metrics").iter().enumerate() {
        errors.extend(validate_metric(metric, &path.child("metrics").index(index)));
    }
    // The other metric types are measured on pods, so they could never scale the target up again.
    let needs_no_pods = |it: &Value| matches!(json::text(it, "type"), "Object" | "External");
    if min == Some(0) && !json::list(spec, "metrics").iter().any(needs_no_pods) {
        let detail = "must specify at least one Object or External metric to support scaling to zero replicas";
        errors.push(FieldError::forbidden(path.child("metrics"), detail));
    }
    for direction in ["scaleUp", "scaleDown"] {
        let rules = json::get(json::get(spec, "behavior"), direction);
        if !rules.is_null() {
            errors.extend(validate_scaling_rules(rules, &path.child("behavior").child(direction)));
        }
    }
    errors
}

/// Validates a `CrossVersionObjectReference`.
fn validate_reference(target: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for field in ["kind", "name"] {
        errors.extend(validate_segment(json::text(target, field), "", path.child(field)));
    }
    let version = json::text(target, "apiVersion");
    if split_api_version(version).1.contains('/') {
        let detail = format!("unexpected GroupVersion string: {version}");
        errors.push(FieldError::invalid(path.child("apiVersion"), version, detail));
    }
    errors
}

/// Validates a name that is used as a URL path segment. `required_detail` is the message if the name is empty.
fn validate_segment(name: &str, required_detail: &str, path: FieldPath) -> Vec<FieldError> {
    match name {
        "" => vec![FieldError::required(path, required_detail)],
        _ => FieldError::each_invalid(&path, name, names::path_segment(name)),
    }
}

fn validate_metric(metric: &Value, path: &FieldPath) -> Vec<FieldError> {
    let metric_type = json::text(metric, "type");
    let mut errors = Vec::new();
    let expected = source_field(metric_type);
    if metric_type.is_empty() {
        let detail = "must specify a metric source type";
        errors.push(FieldError::required(path.child("type"), detail));
    }
    if expected.is_none() {
        errors.push(FieldError::not_supported(path.child("type"), metric_type, METRIC_TYPES));
    }
    let populated: Vec<&str> =
        SOURCE_FIELDS.into_iter().filter(|it| !json::get(metric, it).is_null()).collect();
    if let Some(first) = populated.first() {
        errors.extend(validate_source(json::get(metric, first), first, &path.child(first)));
    }
    if let Some(expected) = expected.filter(|it| !populated.contains(it)) {
        let detail = "must populate information for the given metric source";
        errors.push(FieldError::required(path.child(expected), detail));
    }
    if populated.len() != 1 {
        for other in populated.iter().filter(|it| expected != Some(**it)) {
            let detail = "must populate the given metric source only";
            errors.push(FieldError::forbidden(path.child(other), detail));
        }
    }
    errors
}

fn validate_source(source: &Value, source_name: &str, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    match source_name {
        "resource" | "containerResource" => {
            errors.extend(validate_resource(source, source_name == "containerResource", path));
        }
        _ => {
            if source_name == "object" {
                let object = json::get(source, "describedObject");
                errors.extend(validate_reference(object, &path.child("describedObject")));
            }
            let name = json::text(source, "metric.name");
            let detail = "must specify a metric name";
            errors.extend(validate_segment(name, detail, path.child("metric.name")));
        }
    }
    let (target, path) = (json::get(source, "target"), path.child("target"));
    errors.extend(validate_target(target, &path));
    let is_set = |field| !json::get(target, field).is_null();
    let (has_value, has_average_value, has_utilization) =
        (is_set("value"), is_set("averageValue"), is_set("averageUtilization"));
    let required = |field: &str, detail: &str| FieldError::required(path.child(field), detail);
    let forbidden = |field: &str, detail: &str| FieldError::forbidden(path.child(field), detail);
    match source_name {
        "object" if !has_value && !has_average_value => {
            errors.push(required("averageValue", "must set either a target value or averageValue"));
        }
        "external" if !has_value && !has_average_value => {
            let detail = "must set either a target value for metric or a per-pod target";
            errors.push(required("averageValue", detail));
        }
        "external" if has_value && has_average_value => {
            let detail = "may not set both a target value for metric and a per-pod target";
            errors.push(forbidden("value", detail));
        }
        "pods" if !has_average_value => {
            let detail = "must specify a positive target averageValue";
            errors.push(required("averageValue", detail));
        }
        "resource" | "containerResource" if !has_utilization && !has_average_value => {
            let detail = "must set either a target raw value or a target utilization";
            errors.push(required("averageUtilization", detail));
        }
        "resource" | "containerResource" if has_utilization && has_average_value => {
            let detail = "may not set both a target raw value and a target utilization";
            errors.push(forbidden("averageValue", detail));
        }
        _ => {}
    }
    errors
}

fn validate_resource(
    source: &Value,
    is_container_metric: bool,
    path: &FieldPath,
) -> Vec<FieldError> {
    let (name, mut errors) = (json::text(source, "name"), Vec::new());
    if name.is_empty() {
        errors.push(FieldError::required(path.child("name"), "must specify a resource name"));
    } else if is_container_metric {
        errors.extend(resource_names::validate_for_container(name, &path.child("name")));
    }
    let (container, path) = (json::text(source, "container"), path.child("container"));
    if is_container_metric && container.is_empty() {
        errors.push(FieldError::required(path, "must specify a container"));
    } else if is_container_metric {
        errors.extend(FieldError::each_invalid(&path, container, names::dns1123_label(container)));
    }
    errors
}

fn validate_target(target: &Value, path: &FieldPath) -> Vec<FieldError> {
    let (target_type, mut errors) = (json::text(target, "type"), Vec::new());
    if target_type.is_empty() {
        errors.push(FieldError::required(path.child("type"), "must specify a metric target type"));
    }
    if !matches!(target_type, "Utilization" | "Value" | "AverageValue") {
        let detail = "must be either Utilization, Value, or AverageValue";
        errors.push(FieldError::invalid(path.child("type"), target_type, detail));
    }
    for field in ["value", "averageValue"] {
        let amount = json::get(target, field);
        if amount.is_null() {
            continue;
        }
        let detail = match quantity::from_json(amount) {
            Err(detail) => detail.to_string(),
            Ok(it) if it.is_zero() || it.is_negative() => "must be positive".to_owned(),
            Ok(_) => continue,
        };
        errors.push(FieldError::invalid(path.child(field), amount.clone(), detail));
    }
    if let Some(utilization) = json::integer(target, "averageUtilization").filter(|it| *it < 1) {
        let detail = "must be greater than 0";
        errors.push(FieldError::invalid(path.child("averageUtilization"), utilization, detail));
    }
    errors
}

fn validate_scaling_rules(rules: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if let Some(seconds) = json::integer(rules, "stabilizationWindowSeconds") {
        let path = path.child("stabilizationWindowSeconds");
        if seconds < 0 {
            let detail = "must be greater than or equal to zero";
            errors.push(FieldError::invalid(path, seconds, detail));
        } else if seconds > STABILIZATION_WINDOW_SECONDS_MAX {
            let detail =
                format!("must be less than or equal to {STABILIZATION_WINDOW_SECONDS_MAX}");
            errors.push(FieldError::invalid(path, seconds, detail));
        }
    }
    let select_policy = json::text(rules, "selectPolicy");
    if !SELECT_POLICIES.contains(&select_policy) {
        let path = path.child("selectPolicy");
        errors.push(FieldError::not_supported(path, select_policy, SELECT_POLICIES));
    }
    let (policies, policies_path) = (json::list(rules, "policies"), path.child("policies"));
    if policies.is_empty() {
        errors
            .push(FieldError::required(policies_path.clone(), "must specify at least one Policy"));
    }
    for (index, policy) in policies.iter().enumerate() {
        errors.extend(validate_policy(policy, &policies_path.index(index)));
    }
    let tolerance = json::get(rules, "tolerance");
    if quantity::from_json(tolerance).is_ok_and(|it| it.is_negative()) {
        let detail = "must be greater than or equal to 0";
        errors.push(FieldError::invalid(path.child("tolerance"), tolerance.clone(), detail));
    }
    errors
}

fn validate_policy(policy: &Value, path: &FieldPath) -> Vec<FieldError> {
    let (policy_type, mut errors) = (json::text(policy, "type"), Vec::new());
    if !SCALING_POLICY_TYPES.contains(&policy_type) {
        errors.push(FieldError::not_supported(
            path.child("type"),
            policy_type,
            SCALING_POLICY_TYPES,
        ));
    }
    for field in ["value", "periodSeconds"] {
        let number = json::integer(policy, field).unwrap_or(0);
        if number <= 0 {
            let detail = "must be greater than zero";
            errors.push(FieldError::invalid(path.child(field), number, detail));
        }
    }
    let period = json::integer(policy, "periodSeconds").unwrap_or(0);
    if period > PERIOD_SECONDS_MAX {
        let detail = format!("must be less than or equal to {PERIOD_SECONDS_MAX}");
        errors.push(FieldError::invalid(path.child("periodSeconds"), period, detail));
    }
    errors
}
