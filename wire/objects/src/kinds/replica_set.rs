//! ReplicaSet: defaults and validation. The selector must match the template and is immutable.

use kactor_json::{Value, json};

use super::{pod, pod_template};
use crate::descriptor::{
    Kind, SelectableField, Storage, Strategy, Subresource, SubresourceStrategy,
};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::preparation;
use crate::printer::{self, Column, Printer};

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: "apps",
    kind: "ReplicaSet",
    resource: "replicasets",
    singular: "replicaset",
    short_names: &["rs"],
    categories: &["all"],
    subresources: &[Subresource::SCALE, Subresource::status("apps", "v1", "ReplicaSet", STATUS)],
    storage: Storage::new("apps", "apps/v1", "replicasets", "ReplicaSet"),
    strategy: STRATEGY,
    selectable_fields: &[SelectableField::with_default(&["status.replicas"], "0")],
    printer: PRINTER,
    ..Kind::DEFAULT
}];

pub const STRATEGY: Strategy = Strategy {
    apply_defaults: |replica_set| {
        json::default_if_empty(replica_set, "spec.replicas", 1);
        let mut owners = json::list(replica_set, "metadata.ownerReferences").iter();
        match owners.any(|it| json::is_true(it, "controller")) {
            // A Deployment finds its ReplicaSet by comparing templates, and an older kactor release may have stored the
            // Deployment's template without the defaults that were added since.
            true => pod::default::default_stored_spec(json::entry_mut(
                replica_set,
                "spec.template.spec",
            )),
            false => pod::default::default_spec(json::entry_mut(replica_set, "spec.template.spec")),
        }
        json::default_if_empty(replica_set, "spec.template.metadata", json!({}));
    },
    prepare_create: |replica_set| {
        preparation::reset_status(replica_set);
        json::set(replica_set, "status.replicas", 0);
        meta::set_generation(replica_set, 1);
    },
    prepare_update: |new, old| {
        json::copy(new, old, "status");
        preparation::bump_generation(new, old, json::get(new, "spec") != json::get(old, "spec"));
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
    prepare: preparation::prepare_status,
    validate: |new, _| validate_status(new),
};

pub const PRINTER: Printer = Printer {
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
    cells: |replica_set, now| {
        let count = |path| json!(json::integer(replica_set, path).unwrap_or(0));
        let (containers, images) =
            pod_template::names_and_images(json::get(replica_set, "spec.template"));
        vec![
            json!(meta::name(replica_set)),
            count("spec.replicas"),
            count("status.replicas"),
            count("status.readyReplicas"),
            printer::age(replica_set, now),
            json!(containers),
            json!(images),
            json!(crate::labels::print_object(json::get(replica_set, "spec.selector"))),
        ]
    },
};

fn validate(replica_set: &Value) -> Vec<FieldError> {
    let spec = FieldPath::new("spec");
    let mut errors = Vec::new();
    errors.extend(pod_template::validate_non_negative(replica_set, "spec.replicas"));
    errors.extend(pod_template::validate_non_negative(replica_set, "spec.minReadySeconds"));
    errors.extend(pod_template::validate_selector(replica_set, &spec));
    errors.extend(pod_template::validate_workload_template(replica_set, &spec));
    errors
}

/// Rejects negative and inconsistent replica counts.
fn validate_status(replica_set: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let replicas = json::integer(replica_set, "status.replicas").unwrap_or(0);
    for field in ["replicas", "fullyLabeledReplicas", "readyReplicas", "availableReplicas"] {
        let path = FieldPath::new("status").child(field);
        errors.extend(pod_template::validate_non_negative(replica_set, path.as_str()));
        let count = json::integer(replica_set, path.as_str()).unwrap_or(0);
        if count > replicas {
            let detail = "cannot be greater than status.replicas";
            errors.push(FieldError::invalid(path, count, detail));
        }
    }
    errors.extend(pod_template::validate_non_negative(replica_set, "status.observedGeneration"));
    // Terminating pods are not included in `replicas`.
    errors.extend(pod_template::validate_non_negative(replica_set, "status.terminatingReplicas"));
    let ready = json::integer(replica_set, "status.readyReplicas").unwrap_or(0);
    let available = json::integer(replica_set, "status.availableReplicas").unwrap_or(0);
    if available > ready {
        let path = FieldPath::new("status.availableReplicas");
        let detail = "cannot be greater than readyReplicas";
        errors.push(FieldError::invalid(path, available, detail));
    }
    errors
}
