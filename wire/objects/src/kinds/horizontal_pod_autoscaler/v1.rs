//! Conversion between autoscaling/v2 and autoscaling/v1, which supports only CPU utilization.
//!
//! Fields that v1 lacks are stored as JSON in annotations, in Kubernetes' format: metrics with their legacy field
//! names, and the behavior with capitalized keys. A round trip loses only the position of the CPU metric, which moves
//! to the end.

use kactor_json::{Map, Value, json};

use super::{DEFAULT_CPU_UTILIZATION, validate, validate_status};
use crate::descriptor::{Strategy, SubresourceStrategy};
use crate::json;
use crate::meta;
use crate::preparation;

const METRICS: &str = "autoscaling.alpha.kubernetes.io/metrics";
const BEHAVIOR: &str = "autoscaling.alpha.kubernetes.io/behavior";
const CURRENT_METRICS: &str = "autoscaling.alpha.kubernetes.io/current-metrics";
const CONDITIONS: &str = "autoscaling.alpha.kubernetes.io/conditions";
const SPEC_ANNOTATIONS: [&str; 2] = [METRICS, BEHAVIOR];
const STATUS_ANNOTATIONS: [&str; 2] = [CURRENT_METRICS, CONDITIONS];
const TARGET_CPU: &str = "spec.targetCPUUtilizationPercentage";
const CURRENT_CPU: &str = "status.currentCPUUtilizationPercentage";

pub(super) const STRATEGY: Strategy = Strategy {
    apply_defaults: |hpa| {
        json::default_if_empty(hpa, "spec.minReplicas", 1);
        let annotated_metrics = meta::annotation(hpa, METRICS).map(parse_json);
        let has_annotated_metrics =
            annotated_metrics.is_some_and(|it| !json::list(&it, "").is_empty());
        if !has_annotated_metrics {
            json::default_if_empty(hpa, TARGET_CPU, DEFAULT_CPU_UTILIZATION);
        }
    },
    prepare_create: |hpa| {
        json::set(hpa, "status", json!({"currentReplicas": 0, "desiredReplicas": 0}));
        STATUS_ANNOTATIONS.iter().for_each(|it| drop(take_annotation(hpa, it)));
        meta::set_generation(hpa, 1);
    },
    prepare_update: |new, old| {
        json::copy(new, old, "status");
        copy_annotations(new, old, &STATUS_ANNOTATIONS);
        // Part of the spec is in annotations.
        let is_changed = to_v2(new.clone())["spec"] != to_v2(old.clone())["spec"];
        preparation::bump_generation(new, old, is_changed);
    },
    validate: |hpa| validate::validate_hpa(&to_v2(hpa.clone())),
    ..Strategy::DEFAULT
};

pub(super) const STATUS: SubresourceStrategy = SubresourceStrategy {
    prepare: |new, old| {
        preparation::prepare_status(new, old);
        copy_annotations(new, old, &SPEC_ANNOTATIONS);
    },
    validate: |new, _| validate_status(new),
};

/// Maps the v2 paths of a metric source to the legacy field names in the annotations. `@` is `target` in a spec and
/// `current` in a status.
type FieldMapping = &'static [(&'static str, &'static str)];
const SOURCES: &[(&str, FieldMapping)] = &[
    (
        "object",
        &[
            ("describedObject", "target"),
            ("metric.name", "metricName"),
            ("metric.selector", "selector"),
            ("@.value", "@Value"),
            ("@.averageValue", "averageValue"),
        ],
    ),
    (
        "pods",
        &[
            ("metric.name", "metricName"),
            ("metric.selector", "selector"),
            ("@.averageValue", "@AverageValue"),
        ],
    ),
    (
        "resource",
        &[
            ("name", "name"),
            ("@.averageUtilization", "@AverageUtilization"),
            ("@.averageValue", "@AverageValue"),
        ],
    ),
    (
        "containerResource",
        &[
            ("name", "name"),
            ("container", "container"),
            ("@.averageUtilization", "@AverageUtilization"),
            ("@.averageValue", "@AverageValue"),
        ],
    ),
    (
        "external",
        &[
            ("metric.name", "metricName"),
            ("metric.selector", "metricSelector"),
            ("@.value", "@Value"),
            ("@.averageValue", "@AverageValue"),
        ],
    ),
];

pub(super) fn from_v2(hpa: Value) -> Value {
    let mut hpa = hpa;
    json::set(&mut hpa, "apiVersion", "autoscaling/v1");
    // Discard existing values of these annotations; only the ones written below are valid.
    SPEC_ANNOTATIONS
        .iter()
        .chain(&STATUS_ANNOTATIONS)
        .for_each(|it| drop(take_annotation(&mut hpa, it)));

    let mut metrics = take_list(&mut hpa, "spec.metrics");
    if let Some(index) = metrics.iter().position(|it| cpu_utilization(it, "target").is_some()) {
        let utilization = cpu_utilization(&metrics.remove(index), "target");
        json::set(&mut hpa, TARGET_CPU, utilization);
    }
    let metrics: Vec<Value> = metrics.iter().map(|it| to_legacy_metric(it, "target")).collect();
    put_annotation_json(&mut hpa, METRICS, Value::Array(metrics));
    if let Some(behavior) = json::remove(&mut hpa, "spec.behavior") {
        put_annotation_json(
            &mut hpa,
            BEHAVIOR,
            map_key_initials(&behavior, |it| it.to_ascii_uppercase()),
        );
    }

    let current = take_list(&mut hpa, "status.currentMetrics");
    let utilization = current.iter().find_map(|it| cpu_utilization(it, "current"));
    if let Some(utilization) = utilization {
        json::set(&mut hpa, CURRENT_CPU, utilization);
    }
    let is_cpu_only = utilization.is_some_and(|it| current == [cpu_metric(it, "current")]);
    if !is_cpu_only {
        let current: Vec<Value> =
            current.iter().map(|it| to_legacy_metric(it, "current")).collect();
        put_annotation_json(&mut hpa, CURRENT_METRICS, Value::Array(current));
    }
    let conditions = take_list(&mut hpa, "status.conditions");
    put_annotation_json(&mut hpa, CONDITIONS, Value::Array(conditions));
    for count in ["status.currentReplicas", "status.desiredReplicas"] {
        json::default_if_empty(&mut hpa, count, 0);
    }
    hpa
}

pub(super) fn to_v2(hpa: Value) -> Value {
    let mut hpa = hpa;
    json::set(&mut hpa, "apiVersion", "autoscaling/v2");
    let mut metrics = take_annotated_metrics(&mut hpa, METRICS, "target");
    let utilization = json::remove(&mut hpa, TARGET_CPU);
    if let Some(utilization) = utilization.as_ref().and_then(Value::as_i64) {
        metrics.push(cpu_metric(utilization, "target"));
    }
    put_unless_empty(&mut hpa, "spec.metrics", Value::Array(metrics));
    let behavior =
        map_key_initials(&take_annotation(&mut hpa, BEHAVIOR), |it| it.to_ascii_lowercase());
    put_unless_empty(&mut hpa, "spec.behavior", behavior);

    let mut current = take_annotated_metrics(&mut hpa, CURRENT_METRICS, "current");
    let utilization = json::remove(&mut hpa, CURRENT_CPU);
    if let Some(utilization) = utilization.as_ref().and_then(Value::as_i64)
        && current.is_empty()
    {
        current.push(cpu_metric(utilization, "current"));
    }
    put_unless_empty(&mut hpa, "status.currentMetrics", Value::Array(current));
    let conditions = take_annotation(&mut hpa, CONDITIONS);
    put_unless_empty(&mut hpa, "status.conditions", conditions);
    if json::integer(&hpa, "status.currentReplicas") == Some(0) {
        json::remove(&mut hpa, "status.currentReplicas");
    }
    if json::is_empty(meta::annotations(&hpa)) {
        json::remove(&mut hpa, "metadata.annotations");
    }
    hpa
}

/// The utilization of a metric, if it is a CPU utilization metric. `value_field` is `target` or `current`.
fn cpu_utilization(metric: &Value, value_field: &str) -> Option<i64> {
    let resource = json::get(metric, "resource");
    let is_cpu = json::text(metric, "type") == "Resource" && json::text(resource, "name") == "cpu";
    json::integer(json::get(resource, value_field), "averageUtilization").filter(|_| is_cpu)
}

fn cpu_metric(utilization: i64, value_field: &str) -> Value {
    let mut metric = json!({"type": "Resource", "resource": {"name": "cpu"}});
    metric["resource"][value_field] = json!({"averageUtilization": utilization});
    if value_field == "target" {
        metric["resource"][value_field]["type"] = json!("Utilization");
    }
    metric
}

fn to_legacy_metric(metric: &Value, value_field: &str) -> Value {
    let mut legacy_metric = json!({"type": json::text(metric, "type")});
    for (source, mapping) in SOURCES {
        for (path, legacy_name) in *mapping {
            let value = json::get(json::get(metric, source), &path.replace('@', value_field));
            if !value.is_null() {
                let legacy_name = legacy_name.replace('@', value_field);
                json::set(&mut legacy_metric, &format!("{source}.{legacy_name}"), value.clone());
            }
        }
    }
    legacy_metric
}

fn from_legacy_metric(legacy_metric: &Value, value_field: &str) -> Value {
    let mut metric = json!({"type": json::text(legacy_metric, "type")});
    for (source, mapping) in SOURCES {
        let legacy = json::get(legacy_metric, source);
        if legacy.is_null() {
            continue;
        }
        let mut converted = json!({});
        for (path, legacy_name) in *mapping {
            let value = json::get(legacy, &legacy_name.replace('@', value_field));
            if !value.is_null() {
                json::set(&mut converted, &path.replace('@', value_field), value.clone());
            }
        }
        let amounts = json::ensure_object(json::entry_mut(&mut converted, value_field));
        // Kubernetes writes a zero `value` when `averageValue` is set.
        if amounts.contains_key("averageValue") && amounts.get("value") == Some(&json!("0")) {
            amounts.remove("value");
        }
        if value_field == "target" {
            let target_type = if amounts.contains_key("averageUtilization") {
                "Utilization"
            } else if amounts.contains_key("averageValue") {
                "AverageValue"
            } else {
                "Value"
            };
            amounts.insert("type", json!(target_type));
        }
        metric[*source] = converted;
    }
    metric
}

/// Changes the case of the first letter of every key.
fn map_key_initials(value: &Value, convert: fn(char) -> char) -> Value {
    match value {
        Value::Object(map) => {
            let non_null_fields = map.iter().filter(|(_, it)| !it.is_null());
            let recased: Map = non_null_fields
                .map(|(key, it)| {
                    let mut chars = key.chars();
                    let first = chars.next().map(convert);
                    (
                        first.into_iter().chain(chars).collect::<String>(),
                        map_key_initials(it, convert),
                    )
                })
                .collect();
            Value::Object(recased)
        }
        Value::Array(list) => list.iter().map(|it| map_key_initials(it, convert)).collect(),
        it => it.clone(),
    }
}

fn take_annotated_metrics(hpa: &mut Value, annotation: &str, value_field: &str) -> Vec<Value> {
    let annotated = take_annotation(hpa, annotation);
    json::list(&annotated, "").iter().map(|it| from_legacy_metric(it, value_field)).collect()
}

fn take_list(hpa: &mut Value, path: &str) -> Vec<Value> {
    match json::remove(hpa, path) {
        Some(Value::Array(it)) => it,
        _ => Vec::new(),
    }
}

fn put_unless_empty(hpa: &mut Value, path: &str, value: Value) {
    if !json::is_empty(&value) {
        json::set(hpa, path, value);
    }
}

fn put_annotation_json(hpa: &mut Value, annotation: &str, value: Value) {
    if !json::is_empty(&value) {
        meta::set_annotation(hpa, annotation, &value.to_string());
    }
}

/// Parses the JSON in an annotation. Invalid JSON is ignored, as in Kubernetes.
fn parse_json(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_default()
}

/// Removes an annotation and returns its parsed value.
fn take_annotation(hpa: &mut Value, annotation: &str) -> Value {
    let annotations = json::find_mut(hpa, "metadata.annotations");
    let taken = annotations.and_then(Value::as_object_mut).and_then(|it| it.remove(annotation));
    taken.as_ref().and_then(Value::as_str).map(parse_json).unwrap_or_default()
}

fn copy_annotations(new: &mut Value, old: &Value, annotations: &[&str]) {
    for key in annotations {
        take_annotation(new, key);
        if let Some(text) = meta::annotation(old, key) {
            meta::set_annotation(new, key, text);
        }
    }
}
