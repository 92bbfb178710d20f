//! DaemonSet: one pod on each node. The template generation is stored in an annotation, where old clients read it.

use kactor_json::{Value, json};

use super::pod_template;
use crate::descriptor::{Kind, Storage, Strategy, Subresource, SubresourceStrategy};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::labels::{self, LabelSelector};
use crate::meta;
use crate::preparation;
use crate::printer::{self, Column, Printer};

const ROLLING_UPDATE: &str = "RollingUpdate";
const ON_DELETE: &str = "OnDelete";
const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: "apps",
    kind: "DaemonSet",
    resource: "daemonsets",
    singular: "daemonset",
    short_names: &["ds"],
    categories: &["all"],
    subresources: &[Subresource::status("apps", "v1", "DaemonSet", STATUS)],
    storage: Storage::new("apps", "apps/v1", "daemonsets", "DaemonSet"),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const STRATEGY: Strategy = Strategy {
    apply_defaults,
    prepare_create: |daemon_set| {
        let status = json!({
            "currentNumberScheduled": 0,
            "desiredNumberScheduled": 0,
            "numberMisscheduled": 0,
            "numberReady": 0,
        });
        json::set(daemon_set, "status", status);
        meta::set_generation(daemon_set, 1);
        put_template_generation(daemon_set, template_generation(daemon_set).max(1));
    },
    prepare_update: |new, old| {
        json::copy(new, old, "status");
        let is_changed = |path| json::get(new, path) != json::get(old, path);
        let (spec_changed, template_changed) = (is_changed("spec"), is_changed("spec.template"));
        preparation::bump_generation(new, old, spec_changed);
        // Saturate, because a client may have set any initial value.
        let generation = template_generation(old).saturating_add(i64::from(template_changed));
        put_template_generation(new, generation);
    },
    validate,
    validate_update: |new, old| {
        let path = FieldPath::new("spec.selector");
        meta::validate::validate_immutable(new, old, "spec.selector", &path).into_iter().collect()
    },
    warnings: |new, old| pod_template::template_warnings(new, old, "spec.template"),
    pod_spec: Some("spec.template.spec"),
    ..Strategy::DEFAULT
};

const STATUS: SubresourceStrategy = SubresourceStrategy {
    prepare: |new, old| {
        preparation::prepare_status(new, old);
        put_template_generation(new, template_generation(old));
    },
    validate: |new, old| {
        let counts = [
            "currentNumberScheduled",
            "numberMisscheduled",
            "desiredNumberScheduled",
            "numberReady",
            "observedGeneration",
            "updatedNumberScheduled",
            "numberAvailable",
            "numberUnavailable",
            "collisionCount",
        ];
        let status = json::get(new, "status");
        let mut errors = pod_template::validate_counts(status, &counts, &FieldPath::new("status"));
        errors.extend(pod_template::validate_collision_count(new, old));
        errors
    },
};

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::integer("Desired", "Number of nodes that should run the pod."),
        Column::integer("Current", "Number of nodes that run the pod."),
        Column::integer("Ready", "Number of nodes where the pod is ready."),
        Column::integer("Up-to-date", "Number of nodes that run the latest template."),
        Column::integer(
            "Available",
            "Number of nodes where the pod has been ready for minReadySeconds.",
        ),
        Column::text("Node Selector", "The node selector of the template."),
        Column::AGE,
        Column::text("Containers", "Names of the containers in the template.").wide(),
        Column::text("Images", "Images of the containers in the template.").wide(),
        Column::text("Selector", "The label selector of the pods.").wide(),
    ],
    cells: |daemon_set, now| {
        let count =
            |field| json!(json::integer(json::get(daemon_set, "status"), field).unwrap_or(0));
        let (containers, images) =
            pod_template::names_and_images(json::get(daemon_set, "spec.template"));
        let node_selector =
            LabelSelector::from_map(json::get(daemon_set, "spec.template.spec.nodeSelector"));
        vec![
            json!(meta::name(daemon_set)),
            count("desiredNumberScheduled"),
            count("currentNumberScheduled"),
            count("numberReady"),
            count("updatedNumberScheduled"),
            count("numberAvailable"),
            printer::or_none(node_selector.to_string()),
            printer::age(daemon_set, now),
            json!(containers),
            json!(images),
            json!(labels::print_object(json::get(daemon_set, "spec.selector"))),
        ]
    },
};

fn template_generation(daemon_set: &Value) -> i64 {
    meta::annotation(daemon_set, TEMPLATE_GENERATION).and_then(|it| it.parse().ok()).unwrap_or(0)
}

fn put_template_generation(daemon_set: &mut Value, generation: i64) {
    meta::set_annotation(daemon_set, TEMPLATE_GENERATION, &generation.to_string());
}

fn apply_defaults(daemon_set: &mut Value) {
    json::default_if_empty(daemon_set, "spec.updateStrategy.type", ROLLING_UPDATE);
    if json::text(daemon_set, "spec.updateStrategy.type") == ROLLING_UPDATE {
        json::default_if_missing(daemon_set, "spec.updateStrategy.rollingUpdate.maxUnavailable", 1);
        json::default_if_missing(daemon_set, "spec.updateStrategy.rollingUpdate.maxSurge", 0);
    }
    json::default_if_empty(daemon_set, "spec.revisionHistoryLimit", 10);
    pod_template::apply_defaults(json::entry_mut(daemon_set, "spec.template"));
}

fn validate(daemon_set: &Value) -> Vec<FieldError> {
    let (spec, path) = (json::get(daemon_set, "spec"), FieldPath::new("spec"));
    let (template, template_path) = (json::get(spec, "template"), path.child("template"));
    let selector = json::get(spec, "selector");
    let mut errors = labels::validate(selector, &path.child("selector"));
    match pod_template::parse_valid_selector(selector) {
        Some(it) if it.is_everything() => {
            let detail = "empty selector is invalid for daemonset";
            errors.push(FieldError::invalid(path.child("selector"), selector.clone(), detail));
        }
        Some(it) => errors.extend(pod_template::validate_selector_matches_template(
            &it,
            template,
            &template_path,
        )),
        None => {}
    }
    errors.extend(pod_template::validate(template, &template_path));
    errors.extend(pod_template::validate_restart_policy_and_deadline(
        template,
        "DaemonSet",
        &template_path,
    ));
    let counts = ["minReadySeconds", "revisionHistoryLimit"];
    errors.extend(pod_template::validate_counts(spec, &counts, &path));
    let strategy = json::get(spec, "updateStrategy");
    errors.extend(validate_strategy(strategy, &path.child("updateStrategy")));
    errors
}

fn validate_strategy(strategy: &Value, path: &FieldPath) -> Vec<FieldError> {
    match json::text(strategy, "type") {
        ON_DELETE => return Vec::new(),
        ROLLING_UPDATE => {}
        other => {
            let supported = [ON_DELETE, ROLLING_UPDATE];
            return vec![FieldError::not_supported(path.clone(), other, &supported)];
        }
    }
    let path = path.child("rollingUpdate");
    let int_or_percent = |field| json::get(json::get(strategy, "rollingUpdate"), field);
    let mut errors = Vec::new();
    for field in ["maxUnavailable", "maxSurge"] {
        errors.extend(pod_template::validate_pod_count_or_percent(
            int_or_percent(field),
            &path.child(field),
        ));
    }
    let surge = int_or_percent("maxSurge");
    match (
        pod_template::is_zero_int_or_percent(int_or_percent("maxUnavailable")),
        pod_template::is_zero_int_or_percent(surge),
    ) {
        (false, false) => {
            let detail = "may not be set when maxUnavailable is non-zero";
            errors.push(FieldError::invalid(path.child("maxSurge"), surge.clone(), detail));
        }
        (true, true) => {
            let detail = "cannot be 0 when maxSurge is 0";
            errors.push(FieldError::required(path.child("maxUnavailable"), detail));
        }
        _ => {}
    }
    errors
}
