//! PodDisruptionBudget: how many pods of a set must remain available during evictions.

use kactor_json::{Value, json};

use super::{conditions, pod_template};
use crate::descriptor::{
    Kind, Storage, Strategy, Subresource, SubresourceStrategy, UnconditionalUpdate,
};
use crate::field_error::{FieldError, FieldPath, ratcheted_errors};
use crate::json;
use crate::labels;
use crate::meta;
use crate::preparation;
use crate::printer::{self, Column, Printer};

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: "policy",
    kind: "PodDisruptionBudget",
    resource: "poddisruptionbudgets",
    singular: "poddisruptionbudget",
    short_names: &["pdb"],
    subresources: &[Subresource::status("policy", "v1", "PodDisruptionBudget", STATUS)],
    storage: Storage::new("policy", "policy/v1", "poddisruptionbudgets", "PodDisruptionBudget"),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

pub const STRATEGY: Strategy = Strategy {
    prepare_create: |pdb| {
        let status = json!({"disruptionsAllowed": 0, "currentHealthy": 0, "desiredHealthy": 0, "expectedPods": 0});
        json::set(pdb, "status", status);
        meta::set_generation(pdb, 1);
    },
    prepare_update: |new, old| {
        json::copy(new, old, "status");
        preparation::bump_generation(new, old, json::get(new, "spec") != json::get(old, "spec"));
    },
    validate,
    // Kubernetes has no name rule for this kind, so only the rule for all kinds applies.
    validate_name: crate::names::path_segment,
    unconditional_update: UnconditionalUpdate::Reject,
    ..Strategy::DEFAULT
};

pub const STATUS: SubresourceStrategy = SubresourceStrategy {
    prepare: preparation::prepare_status,
    validate: |new, old| {
        let (status, path) = (json::get(new, "status"), FieldPath::new("status"));
        let counts = ["disruptionsAllowed", "currentHealthy", "desiredHealthy", "expectedPods"];
        let mut errors = pod_template::validate_counts(status, &counts, &path);
        errors.extend(ratcheted_errors(
            |it| conditions::validate(json::get(it, "status"), &path),
            new,
            old,
        ));
        errors
    },
};

pub const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Min Available", "Pods that must stay available."),
        Column::text("Max Unavailable", "Pods that may be unavailable."),
        Column::integer("Allowed Disruptions", "Pods that may be disrupted now."),
        Column::AGE,
    ],
    cells: |pdb, now| {
        let limit = |path| match json::get(pdb, path) {
            Value::Null => json!("N/A"),
            Value::String(it) => json!(it),
            it => json!(it.to_string()),
        };
        vec![
            json!(meta::name(pdb)),
            limit("spec.minAvailable"),
            limit("spec.maxUnavailable"),
            json!(json::integer(pdb, "status.disruptionsAllowed").unwrap_or(0)),
            printer::age(pdb, now),
        ]
    },
};

fn validate(pdb: &Value) -> Vec<FieldError> {
    let spec = FieldPath::new("spec");
    let mut errors = Vec::new();
    let is_set = |field| !json::get(pdb, field).is_null();
    if is_set("spec.minAvailable") && is_set("spec.maxUnavailable") {
        errors.push(FieldError::invalid(
            spec.clone(),
            json::get(pdb, "spec").clone(),
            "minAvailable and maxUnavailable cannot be both set",
        ));
    }
    for field in ["minAvailable", "maxUnavailable"] {
        let value = json::get(pdb, "spec").get(field).unwrap_or(&Value::Null);
        if value.is_null() {
            continue;
        }
        let path = spec.child(field);
        errors.extend(pod_template::validate_int_or_percent(value, &path));
        if pod_template::parse_percent(value).is_some_and(|it| it > 100) {
            errors.push(FieldError::invalid(path, value.clone(), "must not be greater than 100%"));
        }
    }
    errors.extend(labels::validate(json::get(pdb, "spec.selector"), &spec.child("selector")));
    let supported = ["AlwaysAllow", "IfHealthyBudget"];
    errors.extend(FieldError::check_enum(
        json::get(pdb, "spec"),
        "unhealthyPodEvictionPolicy",
        &spec,
        &supported,
    ));
    errors
}
