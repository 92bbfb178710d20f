//! HorizontalPodAutoscaler, stored as autoscaling/v2 and also served as autoscaling/v1 (see the `v1` module).

use kactor_json::{Value, json};

use crate::descriptor::{
    Kind, Storage, StorageInfo, Strategy, Subresource, SubresourceStrategy, no_conversion,
};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::preparation;
use crate::printer::{self, Column, Printer};
use crate::quantity;

mod v1;
mod validate;

/// The default target CPU utilization, as a percentage of the pods' requests.
const DEFAULT_CPU_UTILIZATION: i64 = 80;
/// Maximum number of metrics in the Targets column.
const PRINTED_METRICS_MAX: usize = 2;
const QUANTITY_FIELDS: [&str; 4] =
    ["target.value", "target.averageValue", "current.value", "current.averageValue"];

const BASE_KIND: Kind = Kind {
    group: "autoscaling",
    kind: "HorizontalPodAutoscaler",
    resource: "horizontalpodautoscalers",
    singular: "horizontalpodautoscaler",
    short_names: &["hpa"],
    categories: &["all"],
    ..Kind::DEFAULT
};

pub(crate) const KINDS: &[Kind] = &[
    Kind {
        version: "v2",
        subresources: &[Subresource::status(
            "autoscaling",
            "v2",
            "HorizontalPodAutoscaler",
            STATUS,
        )],
        storage: storage_with_converters(no_conversion, no_conversion),
        strategy: STRATEGY,
        printer: PRINTER,
        ..BASE_KIND
    },
    Kind {
        subresources: &[Subresource::status(
            "autoscaling",
            "v1",
            "HorizontalPodAutoscaler",
            v1::STATUS,
        )],
        storage: storage_with_converters(v1::from_v2, v1::to_v2),
        strategy: v1::STRATEGY,
        printer: Printer { cells: |it, now| cells(&v1::to_v2(it.clone()), now), ..PRINTER },
        ..BASE_KIND
    },
];

const fn storage_with_converters(
    from_storage: fn(Value) -> Value,
    to_storage: fn(Value) -> Value,
) -> Storage {
    Storage::Stored(StorageInfo {
        group: "autoscaling",
        resource: "horizontalpodautoscalers",
        api_version: "autoscaling/v2",
        kind: "HorizontalPodAutoscaler",
        version: 1,
        from_storage,
        to_storage,
    })
}

const STRATEGY: Strategy = Strategy {
    apply_defaults,
    prepare_create: |hpa| {
        json::set(hpa, "status", json!({"desiredReplicas": 0}));
        meta::set_generation(hpa, 1);
    },
    prepare_update: |new, old| {
        json::copy(new, old, "status");
        let is_changed = json::get(new, "spec") != json::get(old, "spec");
        preparation::bump_generation(new, old, is_changed);
    },
    validate: validate::validate_hpa,
    preserve_empty: &["spec.behavior.scaleUp.policies", "spec.behavior.scaleDown.policies"],
    ..Strategy::DEFAULT
};

const STATUS: SubresourceStrategy = SubresourceStrategy {
    prepare: preparation::prepare_status,
    validate: |new, _| validate_status(new),
};

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Reference", "The scale target."),
        Column::text("Targets", "The current and target value of each metric."),
        Column::text("MinPods", "Minimum number of replicas."),
        Column::text("MaxPods", "Maximum number of replicas."),
        Column::text("Replicas", "Number of replicas last observed."),
        Column::AGE,
    ],
    cells,
};

fn cells(hpa: &Value, now: kactor_protocol::Timestamp) -> Vec<Value> {
    let target = json::get(hpa, "spec.scaleTargetRef");
    let min = match json::integer(hpa, "spec.minReplicas") {
        Some(it) => it.to_string(),
        None => "<unset>".to_owned(),
    };
    vec![
        json!(meta::name(hpa)),
        json!(format!("{}/{}", json::text(target, "kind"), json::text(target, "name"))),
        json!(format_targets(hpa)),
        json!(min),
        json!(json::integer(hpa, "spec.maxReplicas").unwrap_or(0)),
        json!(json::integer(hpa, "status.currentReplicas").unwrap_or(0)),
        printer::age(hpa, now),
    ]
}

fn format_targets(hpa: &Value) -> String {
    let metrics = json::list(hpa, "spec.metrics");
    let current = json::list(hpa, "status.currentMetrics");
    if metrics.is_empty() {
        return "<none>".to_owned();
    }
    let printed_metrics = metrics.iter().enumerate().take(PRINTED_METRICS_MAX);
    let printed: Vec<String> = printed_metrics
        .map(|(index, it)| format_target(it, current.get(index).unwrap_or(&Value::Null)))
        .collect();
    let printed = printed.join(", ");
    match metrics.len().saturating_sub(PRINTED_METRICS_MAX) {
        0 => printed,
        n_hidden => format!("{printed} + {n_hidden} more..."),
    }
}

/// Formats one metric: `cpu: 10%/80%` or `12/100 (avg)`.
fn format_target(metric: &Value, status: &Value) -> String {
    let Some(source) = source_field(json::text(metric, "type")) else {
        return "<unknown type>".to_owned();
    };
    let (desired, current) = (json::get(metric, source), json::get(status, source));
    let (desired, current, name) =
        (json::get(desired, "target"), json::get(current, "current"), json::text(desired, "name"));
    let format_current_and_target = |field: &str| {
        let current_value = json::get(current, field).as_str().unwrap_or("<unknown>");
        format!("{current_value}/{}", json::get(desired, field).as_str().unwrap_or("0"))
    };
    let has_average = !json::get(desired, "averageValue").is_null();
    match source {
        "resource" | "containerResource" if has_average => {
            format!("{name}: {}", format_current_and_target("averageValue"))
        }
        "resource" | "containerResource" => {
            let utilization =
                |it: &Value, placeholder: &str| match json::integer(it, "averageUtilization") {
                    Some(it) => format!("{it}%"),
                    None => placeholder.to_owned(),
                };
            format!(
                "{name}: {}/{}",
                utilization(current, "<unknown>"),
                utilization(desired, "<auto>")
            )
        }
        "pods" => format_current_and_target("averageValue"),
        _ if has_average => format!("{} (avg)", format_current_and_target("averageValue")),
        _ => format_current_and_target("value"),
    }
}

/// The name of the source field for a metric type.
fn source_field(metric_type: &str) -> Option<&'static str> {
    match metric_type {
        "ContainerResource" => Some("containerResource"),
        "External" => Some("external"),
        "Object" => Some("object"),
        "Pods" => Some("pods"),
        "Resource" => Some("resource"),
        _ => None,
    }
}

fn apply_defaults(hpa: &mut Value) {
    json::default_if_empty(hpa, "spec.minReplicas", 1);
    if json::list(hpa, "spec.metrics").is_empty() {
        let target = json!({"type": "Utilization", "averageUtilization": DEFAULT_CPU_UTILIZATION});
        let cpu = json!({"type": "Resource", "resource": {"name": "cpu", "target": target}});
        json::set(hpa, "spec.metrics", json!([cpu]));
    }
    if !json::get(hpa, "spec.behavior").is_null() {
        default_behavior(json::entry_mut(hpa, "spec.behavior"));
    }
    for list in ["spec.metrics", "status.currentMetrics"] {
        for metric in json::each_mut(hpa, list) {
            for source in json::ensure_object(metric).values_mut().filter(|it| it.is_object()) {
                QUANTITY_FIELDS.iter().for_each(|it| canonicalize(source, it));
            }
        }
    }
}

/// If either direction is specified, both are fully defaulted.
fn default_behavior(behavior: &mut Value) {
    let hundred_percent = json!({"type": "Percent", "value": 100, "periodSeconds": 15});
    let four_pods = json!({"type": "Pods", "value": 4, "periodSeconds": 15});
    json::default_if_empty(behavior, "scaleUp.stabilizationWindowSeconds", 0);
    json::default_if_empty(behavior, "scaleUp.policies", json!([four_pods, hundred_percent]));
    json::default_if_empty(behavior, "scaleDown.policies", json!([hundred_percent]));
    for direction in ["scaleUp", "scaleDown"] {
        json::default_if_missing(behavior, &format!("{direction}.selectPolicy"), "Max");
        canonicalize(behavior, &format!("{direction}.tolerance"));
    }
}

fn canonicalize(value: &mut Value, path: &str) {
    if let Some(it) = json::find_mut(value, path)
        && let Ok(amount) = quantity::from_json(it)
    {
        *it = json!(amount.to_string());
    }
}

fn validate_status(hpa: &Value) -> Vec<FieldError> {
    let counts = ["currentReplicas", "desiredReplicas"];
    let status = json::get(hpa, "status");
    super::pod_template::validate_counts(status, &counts, &FieldPath::new("status"))
}
