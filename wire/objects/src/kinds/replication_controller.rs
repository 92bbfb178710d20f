//! ReplicationController: the predecessor of ReplicaSet, with a plain label map as its selector.

use kactor_json::{Value, json};

use super::pod_template;
use crate::descriptor::{
    Kind, SelectableField, Storage, Strategy, Subresource, SubresourceStrategy,
};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::labels::LabelSelector;
use crate::meta;
use crate::preparation;
use crate::printer::{self, Column, Printer};

pub(crate) const KINDS: &[Kind] = &[Kind {
    kind: "ReplicationController",
    resource: "replicationcontrollers",
    singular: "replicationcontroller",
    short_names: &["rc"],
    categories: &["all"],
    subresources: &[
        Subresource::SCALE,
        Subresource::status("", "v1", "ReplicationController", STATUS),
    ],
    storage: Storage::new("", "v1", "replicationcontrollers", "ReplicationController"),
    strategy: STRATEGY,
    selectable_fields: &[SelectableField::with_default(&["status.replicas"], "0")],
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const STRATEGY: Strategy = Strategy {
    apply_defaults,
    prepare_create: |controller| {
        json::set(controller, "status", json!({"replicas": 0}));
        meta::set_generation(controller, 1);
    },
    prepare_update: |new, old| {
        json::copy(new, old, "status");
        preparation::bump_generation(new, old, json::get(new, "spec") != json::get(old, "spec"));
    },
    validate,
    warnings: pod_template::warnings,
    pod_spec: Some("spec.template.spec"),
    ..Strategy::DEFAULT
};

const STATUS: SubresourceStrategy = SubresourceStrategy {
    prepare: preparation::prepare_status,
    validate: |new, _| validate_status(new),
};

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::integer("Desired", "Desired number of replicas."),
        Column::integer("Current", "Current number of replicas."),
        Column::integer("Ready", "Number of ready replicas."),
        Column::AGE,
        Column::text("Containers", "Names of the containers in the template.").wide(),
        Column::text("Images", "Images of the containers in the template.").wide(),
        Column::text("Selector", "The label selector of the pods.").wide(),
    ],
    cells: |controller, now| {
        let count = |path| json!(json::integer(controller, path).unwrap_or(0));
        let template = json::get(controller, "spec.template");
        let (containers, images) = pod_template::names_and_images(template);
        let selector = LabelSelector::from_map(json::get(controller, "spec.selector"));
        vec![
            json!(meta::name(controller)),
            count("spec.replicas"),
            count("status.replicas"),
            count("status.readyReplicas"),
            printer::age(controller, now),
            json!(containers),
            json!(images),
            printer::or_none(selector.to_string()),
        ]
    },
};

/// An empty selector and empty labels default to the template's labels.
fn apply_defaults(controller: &mut Value) {
    let labels = json::get(controller, "spec.template.metadata.labels").clone();
    for path in ["spec.selector", "metadata.labels"] {
        if json::is_empty(json::get(controller, path)) && !json::is_empty(&labels) {
            json::set(controller, path, labels.clone());
        }
    }
    json::default_if_empty(controller, "spec.replicas", 1);
    if let Some(template) = json::find_mut(controller, "spec.template") {
        pod_template::apply_defaults(template);
    }
}

fn validate(controller: &Value) -> Vec<FieldError> {
    let (spec, path) = (json::get(controller, "spec"), FieldPath::new("spec"));
    let mut errors = pod_template::validate_counts(spec, &["minReadySeconds"], &path);
    let selector = json::get(spec, "selector");
    if json::is_empty(selector) {
        errors.push(FieldError::required(path.child("selector"), ""));
    }
    errors.extend(pod_template::validate_counts(spec, &["replicas"], &path));
    let (template, template_path) = (json::get(spec, "template"), path.child("template"));
    if template.is_null() {
        errors.push(FieldError::required(template_path, ""));
        return errors;
    }
    errors.extend(pod_template::validate_selector_matches_template(
        &LabelSelector::from_map(selector),
        template,
        &template_path,
    ));
    errors.extend(pod_template::validate(template, &template_path));
    errors.extend(pod_template::validate_restart_policy_and_deadline(
        template,
        "ReplicationController",
        &template_path,
    ));
    errors
}

fn validate_status(controller: &Value) -> Vec<FieldError> {
    let (status, path) = (json::get(controller, "status"), FieldPath::new("status"));
    let subset_counts = ["fullyLabeledReplicas", "readyReplicas", "availableReplicas"];
    let counts = ["replicas", "observedGeneration"];
    let mut errors = pod_template::validate_counts(status, &counts, &path);
    errors.extend(pod_template::validate_counts(status, &subset_counts, &path));
    let count = |field| json::integer(status, field).unwrap_or(0);
    for field in subset_counts {
        if count(field) > count("replicas") {
            let detail = "cannot be greater than status.replicas";
            errors.push(FieldError::invalid(path.child(field), count(field), detail));
        }
    }
    let available = count("availableReplicas");
    if available > count("readyReplicas") {
        let detail = "cannot be greater than readyReplicas";
        errors.push(FieldError::invalid(path.child("availableReplicas"), available, detail));
    }
    errors
}
