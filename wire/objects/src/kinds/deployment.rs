//! Deployment: rolling update defaults and validation. Changes to the spec or the annotations increment the generation.

use kactor_json::{Value, json};

use super::pod_template;
use crate::descriptor::{Kind, Storage, Strategy, Subresource, SubresourceStrategy};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::preparation;
use crate::printer::{self, Column, Printer};

const ROLLING_UPDATE: &str = "RollingUpdate";
const RECREATE: &str = "Recreate";

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: "apps",
    kind: "Deployment",
    resource: "deployments",
    singular: "deployment",
    short_names: &["deploy"],
    categories: &["all"],
    subresources: &[Subresource::SCALE, Subresource::status("apps", "v1", "Deployment", STATUS)],
    storage: Storage::new("apps", "apps/v1", "deployments", "Deployment"),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

pub const STRATEGY: Strategy = Strategy {
    apply_defaults,
    prepare_create: |deployment| {
        preparation::reset_status(deployment);
        meta::set_generation(deployment, 1);
    },
    prepare_update: |new, old| {
        json::copy(new, old, "status");
        // Annotation changes count too, because annotations are copied to the ReplicaSets.
        let annotations = |it: &Value| match meta::annotations(it) {
            it if json::is_empty(it) => Value::Null,
            it => it.clone(),
        };
        let changed = json::get(new, "spec") != json::get(old, "spec")
            || annotations(new) != annotations(old);
        preparation::bump_generation(new, old, changed);
    },
    validate,
    warnings: pod_template::warnings,
    validate_update: |new, old| {
        let path = FieldPath::new("spec.selector");
        meta::validate::validate_immutable(new, old, "spec.selector", &path).into_iter().collect()
    },
    pod_spec: Some("spec.template.spec"),
    ..Strategy::DEFAULT
};

pub const STATUS: SubresourceStrategy = SubresourceStrategy {
    prepare: |new, old| {
        preparation::prepare_status(new, old);
        json::copy(new, old, "metadata.labels");
    },
    validate: |new, old| {
        let mut errors = validate_status(new);
        errors.extend(pod_template::validate_collision_count(new, old));
        errors
    },
};

pub const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Ready", "Ready replicas out of the desired number."),
        Column::text("Up-to-date", "Number of replicas with the latest template."),
        Column::text("Available", "Number of replicas that have been ready for minReadySeconds."),
        Column::AGE,
        Column::text("Containers", "Names of the containers in the template.").wide(),
        Column::text("Images", "Images of the containers in the template.").wide(),
        Column::text("Selector", "The label selector of the pods.").wide(),
    ],
    cells: |it, now| {
        let count = |path| json::integer(it, path).unwrap_or(0);
        let (containers, images) = pod_template::names_and_images(json::get(it, "spec.template"));
        let ready = format!("{}/{}", count("status.readyReplicas"), count("spec.replicas"));
        vec![
            json!(meta::name(it)),
            json!(ready),
            json!(count("status.updatedReplicas")),
            json!(count("status.availableReplicas")),
            printer::age(it, now),
            json!(containers),
            json!(images),
            json!(crate::labels::print_object(json::get(it, "spec.selector"))),
        ]
    },
};

fn apply_defaults(deployment: &mut Value) {
    json::default_if_empty(deployment, "spec.replicas", 1);
    json::default_if_empty(deployment, "spec.strategy.type", ROLLING_UPDATE);
    if json::text(deployment, "spec.strategy.type") == ROLLING_UPDATE {
        for field in ["maxUnavailable", "maxSurge"] {
            let path = format!("spec.strategy.rollingUpdate.{field}");
            json::default_if_missing(deployment, &path, "25%");
        }
    }
    json::default_if_empty(deployment, "spec.revisionHistoryLimit", 10);
    json::default_if_empty(deployment, "spec.progressDeadlineSeconds", 600);
    pod_template::apply_defaults(json::entry_mut(deployment, "spec.template"));
}

fn validate(deployment: &Value) -> Vec<FieldError> {
    let spec = FieldPath::new("spec");
    let mut errors = Vec::new();
    errors.extend(pod_template::validate_non_negative(deployment, "spec.replicas"));
    errors.extend(pod_template::validate_selector(deployment, &spec));
    errors.extend(pod_template::validate_workload_template(deployment, &spec));
    errors.extend(validate_strategy(json::get(deployment, "spec.strategy")));
    for field in ["spec.minReadySeconds", "spec.revisionHistoryLimit"] {
        errors.extend(pod_template::validate_non_negative(deployment, field));
    }
    errors.extend(pod_template::validate_non_negative(deployment, "spec.progressDeadlineSeconds"));
    let min_ready = json::integer(deployment, "spec.minReadySeconds").unwrap_or(0);
    if let Some(deadline) = json::integer(deployment, "spec.progressDeadlineSeconds")
        && deadline <= min_ready
    {
        let path = FieldPath::new("spec.progressDeadlineSeconds");
        let detail = "must be greater than minReadySeconds";
        errors.push(FieldError::invalid(path, deadline, detail));
    }
    errors
}

fn validate_strategy(strategy: &Value) -> Vec<FieldError> {
    let path = FieldPath::new("spec.strategy");
    let rolling_update = json::get(strategy, "rollingUpdate");
    match json::text(strategy, "type") {
        RECREATE if rolling_update.is_null() => Vec::new(),
        RECREATE => vec![FieldError::forbidden(
            path.child("rollingUpdate"),
            "may not be specified when strategy `type` is 'Recreate'",
        )],
        ROLLING_UPDATE => validate_rolling_update(rolling_update, &path.child("rollingUpdate")),
        other => {
            vec![FieldError::not_supported(path, other, &[RECREATE, ROLLING_UPDATE])]
        }
    }
}

fn validate_rolling_update(rolling_update: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for field in ["maxUnavailable", "maxSurge"] {
        let value = json::get(rolling_update, field);
        errors.extend(pod_template::validate_int_or_percent(value, &path.child(field)));
    }
    let is_zero = |field| pod_template::is_zero_int_or_percent(json::get(rolling_update, field));
    if is_zero("maxUnavailable") && is_zero("maxSurge") {
        errors.push(FieldError::invalid(
            path.child("maxUnavailable"),
            json::get(rolling_update, "maxUnavailable").clone(),
            "may not be 0 when `maxSurge` is 0",
        ));
    }
    if let Some(percent) = pod_template::parse_percent(json::get(rolling_update, "maxUnavailable"))
        && percent > 100
    {
        errors.push(FieldError::invalid(
            path.child("maxUnavailable"),
            json::get(rolling_update, "maxUnavailable").clone(),
            "must not be greater than 100%",
        ));
    }
    errors
}

fn validate_status(deployment: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let replicas = json::integer(deployment, "status.replicas").unwrap_or(0);
    for field in [
        "observedGeneration",
        "replicas",
        "updatedReplicas",
        "readyReplicas",
        "availableReplicas",
        "unavailableReplicas",
        "terminatingReplicas",
        "collisionCount",
    ] {
        let path = FieldPath::new("status").child(field);
        errors.extend(pod_template::validate_non_negative(deployment, path.as_str()));
        let is_subset_of_replicas =
            matches!(field, "updatedReplicas" | "readyReplicas" | "availableReplicas");
        let count = json::integer(deployment, path.as_str()).unwrap_or(0);
        if is_subset_of_replicas && count > replicas {
            let detail = "cannot be greater than status.replicas";
            errors.push(FieldError::invalid(path, count, detail));
        }
    }
    let ready = json::integer(deployment, "status.readyReplicas").unwrap_or(0);
    let available = json::integer(deployment, "status.availableReplicas").unwrap_or(0);
    if available > ready {
        let path = FieldPath::new("status.availableReplicas");
        let detail = "cannot be greater than readyReplicas";
        errors.push(FieldError::invalid(path, available, detail));
    }
    errors
}
