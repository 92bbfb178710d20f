//! Job: the generated selector and labels, and defaults that depend on each other.
//!
//! The spec, which CronJobs embed, is validated in `validate`, and the status in `status`.

use kactor_json::{Value, json};

use super::conditions::has_condition;
use super::pod_template;
use crate::descriptor::{
    Kind, SelectableField, Storage, Strategy, Subresource, SubresourceStrategy,
};
use crate::human_duration;
use crate::json;
use crate::labels;
use crate::meta;
use crate::preparation;
use crate::printer::{self, Column, Printer};

mod indexes;
mod policies;
mod status;
mod update;
pub(crate) mod validate;

const JOB_NAME: &str = "batch.kubernetes.io/job-name";
const CONTROLLER_UID: &str = "batch.kubernetes.io/controller-uid";
/// The legacy names of the same labels, without a domain prefix.
const LEGACY_JOB_NAME: &str = "job-name";
const LEGACY_CONTROLLER_UID: &str = "controller-uid";

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: "batch",
    kind: "Job",
    resource: "jobs",
    singular: "job",
    categories: &["all"],
    subresources: &[Subresource::status("batch", "v1", "Job", STATUS)],
    storage: Storage::new("batch", "batch/v1", "jobs", "Job"),
    strategy: STRATEGY,
    selectable_fields: &[SelectableField {
        label: "status.successful",
        paths: &["status.succeeded"],
        default: "0",
    }],
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const STRATEGY: Strategy = Strategy {
    disabled_fields: &["spec.scheduling"],
    apply_defaults,
    prepare_create: |job| {
        if !json::is_true(job, "spec.manualSelector") {
            generate_selector(job);
        }
        default_labels_from_template(job);
        preparation::reset_status(job);
        meta::set_generation(job, 1);
    },
    prepare_update: |new, old| {
        default_labels_from_template(new);
        json::copy(new, old, "status");
        preparation::bump_generation(new, old, json::get(new, "spec") != json::get(old, "spec"));
    },
    validate: validate::validate_job,
    validate_create: |job| validate::validate_generated_selector(job, None),
    validate_update: update::validate,
    warnings,
    pod_spec: Some("spec.template.spec"),
    ..Strategy::DEFAULT
};

const STATUS: SubresourceStrategy =
    SubresourceStrategy { prepare: preparation::prepare_status, validate: status::validate };

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Status", "The status of the Job."),
        Column::text("Completions", "Succeeded pods out of the desired number."),
        Column::text("Duration", "How long it ran, or has been running."),
        Column::AGE,
        Column::text("Containers", "Names of the containers in the template.").wide(),
        Column::text("Images", "Images of the containers in the template.").wide(),
        Column::text("Selector", "The label selector of the pods.").wide(),
    ],
    cells: |job, now| {
        let start_time = meta::time(job, "status.startTime");
        let end_time = meta::time(job, "status.completionTime").unwrap_or(now);
        let duration =
            start_time.map(|it| human_duration::format(end_time.since(it))).unwrap_or_default();
        let (containers, images) = pod_template::names_and_images(json::get(job, "spec.template"));
        vec![
            json!(meta::name(job)),
            json!(format_status(job)),
            json!(format_completions(job)),
            json!(duration),
            printer::age(job, now),
            json!(containers),
            json!(images),
            json!(labels::print_object(json::get(job, "spec.selector"))),
        ]
    },
};

fn format_status(job: &Value) -> &'static str {
    if has_condition(job, "Complete") {
        "Complete"
    } else if has_condition(job, "Failed") {
        "Failed"
    } else if meta::is_terminating(job) {
        "Terminating"
    } else if has_condition(job, "Suspended") {
        "Suspended"
    } else if has_condition(job, "FailureTarget") {
        "FailureTarget"
    } else if has_condition(job, "SuccessCriteriaMet") {
        "SuccessCriteriaMet"
    } else {
        "Running"
    }
}

fn format_completions(job: &Value) -> String {
    let succeeded = json::integer(job, "status.succeeded").unwrap_or(0);
    let parallelism = json::integer(job, "spec.parallelism").unwrap_or(0);
    match json::integer(job, "spec.completions") {
        Some(desired) => format!("{succeeded}/{desired}"),
        None if parallelism > 1 => format!("{succeeded}/1 of {parallelism}"),
        None => format!("{succeeded}/1"),
    }
}

fn apply_defaults(job: &mut Value) {
    let is_absent = |path: &str| json::get(job, path).is_null();
    let runs_once = is_absent("spec.completions") && is_absent("spec.parallelism");
    let has_backoff_limit_per_index = !is_absent("spec.backoffLimitPerIndex");
    let has_failure_policy = !is_absent("spec.podFailurePolicy");
    if runs_once {
        json::set(job, "spec.completions", 1);
    }
    json::default_if_empty(job, "spec.parallelism", 1);
    json::default_if_empty(
        job,
        "spec.backoffLimit",
        if has_backoff_limit_per_index { i32::MAX } else { 6 },
    );
    json::default_if_missing(job, "spec.completionMode", "NonIndexed");
    json::default_if_empty(job, "spec.suspend", false);
    json::default_if_empty(job, "spec.manualSelector", false);
    let replacement_policy = if has_failure_policy { "Failed" } else { "TerminatingOrFailed" };
    json::default_if_missing(job, "spec.podReplacementPolicy", replacement_policy);
    for rule in json::each_mut(job, "spec.podFailurePolicy.rules") {
        for pattern in json::each_mut(rule, "onPodConditions") {
            json::default_if_empty(pattern, "status", "True");
        }
    }
    pod_template::apply_defaults(json::entry_mut(job, "spec.template"));
}

/// Adds the Job's name and UID to the template labels, unless the client set them, and selects by the UID.
fn generate_selector(job: &mut Value) {
    let (name, uid) = (meta::name(job).to_owned(), meta::uid(job).to_owned());
    let template_labels =
        json::ensure_object(json::entry_mut(job, "spec.template.metadata.labels"));
    for (key, value) in [
        (JOB_NAME, &name),
        (LEGACY_JOB_NAME, &name),
        (CONTROLLER_UID, &uid),
        (LEGACY_CONTROLLER_UID, &uid),
    ] {
        template_labels.get_or_insert(key, json!(value));
    }
    let match_labels = json::ensure_object(json::entry_mut(job, "spec.selector.matchLabels"));
    match_labels.get_or_insert(CONTROLLER_UID, json!(uid));
}

/// A Job without labels inherits the template's, including the generated ones.
pub fn default_labels_from_template(job: &mut Value) {
    let labels = json::get(job, "spec.template.metadata.labels").clone();
    if json::is_empty(meta::labels(job)) && !json::is_empty(&labels) {
        json::set(job, "metadata.labels", labels);
    }
}

fn warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let mut warnings = pod_template::warnings(new, old);
    if old.is_none_or(|old| meta::generation(old) != meta::generation(new)) {
        warnings.extend(validate::many_indexes_warning(json::get(new, "spec")));
    }
    warnings
}
