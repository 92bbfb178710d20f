//! DeviceTaintRule: a taint that an administrator puts on DRA devices, without changing their ResourceSlices.

use kactor_json::{Value, json};

use super::{conditions, csi_driver, dra};
use crate::descriptor::{Kind, Scope, Storage, Strategy, Subresource, SubresourceStrategy};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::preparation;
use crate::printer::{self, Column, Printer};

const GROUP: &str = "resource.k8s.io";
const TIME_ADDED: &str = "spec.taint.timeAdded";
const CONDITIONS_MAX: usize = 8;

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: GROUP,
    kind: "DeviceTaintRule",
    resource: "devicetaintrules",
    singular: "devicetaintrule",
    scope: Scope::Cluster,
    subresources: &[Subresource::status(GROUP, "v1", "DeviceTaintRule", STATUS)],
    storage: Storage::new(GROUP, "resource.k8s.io/v1", "devicetaintrules", "DeviceTaintRule"),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const STRATEGY: Strategy = Strategy {
    prepare_create: |rule| {
        preparation::reset_status(rule);
        meta::set_generation(rule, 1);
        let created = json::text(rule, "metadata.creationTimestamp").to_owned();
        json::default_if_empty(rule, TIME_ADDED, created);
    },
    prepare_update,
    set_timestamps: Some(|rule, _, now| json::default_if_empty(rule, TIME_ADDED, now.rfc3339())),
    validate,
    ..Strategy::DEFAULT
};

const STATUS: SubresourceStrategy =
    SubresourceStrategy { prepare: preparation::prepare_status_only, validate: validate_status };

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Key", "The key of the taint."),
        Column::text("Value", "The value of the taint."),
        Column::text("Effect", "What the taint does to claims that do not tolerate it."),
        Column::text("TimeAdded", "How long the taint has had its effect."),
        Column::AGE,
    ],
    cells: |rule, now| {
        let text = |path| json!(json::text(rule, path));
        vec![
            json!(meta::name(rule)),
            text("spec.taint.key"),
            text("spec.taint.value"),
            text("spec.taint.effect"),
            printer::since(json::text(rule, TIME_ADDED).parse().ok(), now),
            printer::age(rule, now),
        ]
    },
};

fn prepare_update(new: &mut Value, old: &Value) {
    json::copy(new, old, "status");
    // Tolerations count from `timeAdded`, so a new effect gets a new time, unless the client chose one.
    let is_same = |path: &str| json::get(new, path) == json::get(old, path);
    if !is_same("spec.taint.effect") && is_same(TIME_ADDED) {
        json::remove(new, TIME_ADDED);
    }
    preparation::bump_generation(new, old, json::get(new, "spec") != json::get(old, "spec"));
}

fn validate(rule: &Value) -> Vec<FieldError> {
    let (selector, path) =
        (json::get(rule, "spec.deviceSelector"), FieldPath::new("spec.deviceSelector"));
    let mut errors = Vec::new();
    if let Some(driver) = json::get(selector, "driver").as_str() {
        errors.extend(csi_driver::validate_name(driver, &path.child("driver")));
    }
    if let Some(pool) = json::get(selector, "pool").as_str() {
        errors.extend(dra::validate_pool_name(pool, &path.child("pool")));
    }
    if json::get(selector, "device").is_string() {
        errors.extend(dra::validate_dns_label(selector, "device", &path));
    }
    errors
        .extend(dra::validate_taint(json::get(rule, "spec.taint"), &FieldPath::new("spec.taint")));
    errors
}

fn validate_status(new: &Value, _: &Value) -> Vec<FieldError> {
    let (status, path) = (json::get(new, "status"), FieldPath::new("status"));
    let mut errors = conditions::validate(status, &path);
    let n_conditions = json::list(status, "conditions").len();
    if n_conditions > CONDITIONS_MAX {
        errors.push(FieldError::too_many(path.child("conditions"), n_conditions, CONDITIONS_MAX));
    }
    errors
}
