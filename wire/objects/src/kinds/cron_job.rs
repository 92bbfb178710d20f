//! CronJob: a schedule (`kactor_rules::cron`) and the template of the Jobs that it creates.

use jiff::tz::TimeZoneDatabase;
use kactor_json::{Value, json};
use kactor_rules::cron;

use super::{job, pod, pod_template};
use crate::descriptor::{Kind, Storage, Strategy, Subresource, SubresourceStrategy};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::labels;
use crate::meta;
use crate::preparation;
use crate::printer::{self, Column, Printer};

/// A Job name has at most 63 bytes, 11 of which are the timestamp suffix.
const NAME_BYTES_MAX: usize = 52;
/// Maximum length of one component of a time zone name in the tz database.
const TIME_ZONE_COMPONENT_BYTES_MAX: usize = 14;
const CONCURRENCY_POLICIES: &[&str] = &["Allow", "Forbid", "Replace"];

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: "batch",
    kind: "CronJob",
    resource: "cronjobs",
    singular: "cronjob",
    short_names: &["cj"],
    categories: &["all"],
    subresources: &[Subresource::status("batch", "v1", "CronJob", STATUS)],
    storage: Storage::new("batch", "batch/v1", "cronjobs", "CronJob"),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const STRATEGY: Strategy = Strategy {
    disabled_fields: &["spec.jobTemplate.spec.scheduling"],
    apply_defaults: |cron_job| {
        json::default_if_empty(cron_job, "spec.concurrencyPolicy", "Allow");
        json::default_if_empty(cron_job, "spec.suspend", false);
        json::default_if_empty(cron_job, "spec.successfulJobsHistoryLimit", 3);
        json::default_if_empty(cron_job, "spec.failedJobsHistoryLimit", 1);
        pod_template::apply_defaults(json::entry_mut(cron_job, "spec.jobTemplate.spec.template"));
    },
    prepare_create: |cron_job| {
        preparation::reset_status(cron_job);
        meta::set_generation(cron_job, 1);
    },
    prepare_update: |new, old| {
        json::copy(new, old, "status");
        preparation::bump_generation(new, old, json::get(new, "spec") != json::get(old, "spec"));
    },
    validate,
    validate_create: |cron_job| {
        let name = meta::name(cron_job);
        let is_too_long = name.len() > NAME_BYTES_MAX;
        let detail = "must be no more than 52 characters";
        let error =
            is_too_long.then(|| FieldError::invalid(FieldPath::new("metadata.name"), name, detail));
        error.into_iter().chain(validate_time_zone_exists(cron_job)).collect()
    },
    // An unchanged time zone does not block an update, even if it is unknown.
    validate_update: |new, old| {
        let is_changed = json::get(new, "spec.timeZone") != json::get(old, "spec.timeZone");
        validate_time_zone_exists(new).filter(|_| is_changed).into_iter().collect()
    },
    warnings,
    pod_spec: Some("spec.jobTemplate.spec.template.spec"),
    ..Strategy::DEFAULT
};

const STATUS: SubresourceStrategy =
    SubresourceStrategy { prepare: preparation::prepare_status, validate: |_, _| Vec::new() };

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Schedule", "The schedule in cron format."),
        Column::text("Timezone", "The time zone of the schedule."),
        Column::boolean("Suspend", "Whether new Jobs are suspended."),
        Column::integer("Active", "Number of running Jobs."),
        Column::text("Last Schedule", "Time since the last Job was scheduled."),
        Column::AGE,
        Column::text("Containers", "Names of the containers in the template.").wide(),
        Column::text("Images", "Images of the containers in the template.").wide(),
        Column::text("Selector", "The label selector of the Jobs' pods.").wide(),
    ],
    cells: |cron_job, now| {
        let job = json::get(cron_job, "spec.jobTemplate.spec");
        let (containers, images) = pod_template::names_and_images(json::get(job, "template"));
        let is_suspended = match json::get(cron_job, "spec.suspend") {
            Value::Bool(true) => "True",
            Value::Bool(false) => "False",
            _ => "<unset>",
        };
        let last_schedule = match meta::time(cron_job, "status.lastScheduleTime") {
            None => json!("<none>"),
            last_schedule => printer::since(last_schedule, now),
        };
        vec![
            json!(meta::name(cron_job)),
            json!(json::text(cron_job, "spec.schedule")),
            printer::or_none(json::text(cron_job, "spec.timeZone")),
            json!(is_suspended),
            json!(json::list(cron_job, "status.active").len()),
            last_schedule,
            printer::age(cron_job, now),
            json!(containers),
            json!(images),
            json!(labels::print_object(json::get(job, "selector"))),
        ]
    },
};

fn validate(cron_job: &Value) -> Vec<FieldError> {
    let (spec, path) = (json::get(cron_job, "spec"), FieldPath::new("spec"));
    let mut errors = Vec::new();
    match json::text(spec, "schedule") {
        "" => errors.push(FieldError::required(path.child("schedule"), "")),
        schedule => {
            if let Err(error) = cron::parse(schedule) {
                errors.push(FieldError::invalid(
                    path.child("schedule"),
                    schedule,
                    error.to_string(),
                ));
            }
        }
    }
    let counts =
        ["startingDeadlineSeconds", "successfulJobsHistoryLimit", "failedJobsHistoryLimit"];
    errors.extend(pod_template::validate_counts(spec, &counts, &path));
    errors.extend(validate_time_zone_syntax(spec, &path.child("timeZone")));
    let policy = json::text(spec, "concurrencyPolicy");
    if !CONCURRENCY_POLICIES.contains(&policy) {
        let path = path.child("concurrencyPolicy");
        errors.push(FieldError::not_supported(path, policy, CONCURRENCY_POLICIES));
    }
    let (job, path) = (json::get(spec, "jobTemplate.spec"), path.child("jobTemplate.spec"));
    errors.extend(job::validate::validate_spec(job, &path));
    let selector = json::get(job, "selector");
    if !selector.is_null() {
        let detail = "`selector` will be auto-generated";
        errors.push(FieldError::invalid(path.child("selector"), selector.clone(), detail));
    }
    if json::is_true(job, "manualSelector") {
        let path = path.child("manualSelector");
        errors.push(FieldError::not_supported(path, true, &["nil", "false"]));
    }
    errors
}

/// Rejects a well-formed time zone name that is not in the tz database.
fn validate_time_zone_exists(cron_job: &Value) -> Option<FieldError> {
    let (spec, path) = (json::get(cron_job, "spec"), FieldPath::new("spec.timeZone"));
    let zone = json::get(spec, "timeZone").as_str()?;
    let is_known = TimeZoneDatabase::bundled().get(zone).is_ok_and(|it| !it.is_unknown());
    (!is_known && validate_time_zone_syntax(spec, &path).is_none())
        .then(|| FieldError::invalid(path, zone, format!("unknown time zone {zone}")))
}

/// Validates the syntax of the time zone name.
fn validate_time_zone_syntax(spec: &Value, path: &FieldPath) -> Option<FieldError> {
    let zone = json::get(spec, "timeZone").as_str()?;
    let is_valid_component = |part: &str| {
        let is_valid_char = |it: char| it.is_ascii_alphanumeric() || ".-_+".contains(it);
        (1..=TIME_ZONE_COMPONENT_BYTES_MAX).contains(&part.len())
            && part.chars().all(is_valid_char)
            && !part.starts_with('-')
            && !matches!(part, "." | "..")
    };
    let detail = if zone.is_empty() {
        "timeZone must be nil or non-empty string".to_owned()
    } else if !zone.split('/').all(is_valid_component) {
        format!("unknown time zone {zone}")
    } else if zone.eq_ignore_ascii_case("Local") {
        "timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones"
            .to_owned()
    } else {
        return None;
    };
    Some(FieldError::invalid(path.clone(), zone, detail))
}

fn warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let mut warnings = Vec::new();
    if old.is_none() {
        warnings.extend(pod::warnings::for_name(new, "Pod names and hostnames"));
    }
    let template = "spec.jobTemplate.spec.template";
    warnings.extend(pod_template::template_warnings(new, old, template));
    if old.is_none_or(|old| meta::generation(old) != meta::generation(new)) {
        let job = json::get(new, "spec.jobTemplate.spec");
        warnings.extend(job::validate::many_indexes_warning(job));
    }
    warnings
}
