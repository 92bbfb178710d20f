//! Validates a ResourceSlice: its pool, node selection, devices and shared counters.

use std::sync::LazyLock;

use kactor_json::Value;
use regex::Regex;

use super::capacity;
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::kinds::csi_driver;
use crate::kinds::dra::{self, validate_list, validate_unique_list};
use crate::kinds::pod::validate::validate_node_selector;
use crate::names;

const DEVICES_MAX: usize = 128;
/// Maximum number of devices if any device has taints or consumes counters.
const ADVANCED_DEVICES_MAX: usize = 64;
const COUNTER_SETS_MAX: usize = 8;
const CONSUMED_SETS_MAX: usize = 2;
const COUNTERS_MAX: usize = 32;
const TAINTS_MAX: usize = 16;
/// Maximum number of attributes and capacities of one device combined.
const ATTRIBUTES_MAX: usize = 32;
const VALUE_BYTES_MAX: usize = 64;
/// The node selection fields. A device supports the first three.
const NODE_FIELDS: [&str; 4] = ["nodeName", "nodeSelector", "allNodes", "perDeviceNodeSelection"];

static SEMVER: LazyLock<Regex> = LazyLock::new(|| {
    let number = "(0|[1-9][0-9]*)";
    let pre_release = format!("({number}|[0-9]*[a-zA-Z-][0-9a-zA-Z-]*)");
    let build = "[0-9a-zA-Z-]+";
    Regex::new(&format!(
        r"^{number}\.{number}\.{number}(-{pre_release}(\.{pre_release})*)?(\+{build}(\.{build})*)?$"
    ))
    .expect("the regex is valid")
});

pub(super) fn validate_slice(slice: &Value) -> Vec<FieldError> {
    let (spec, path) = (json::get(slice, "spec"), FieldPath::new("spec"));
    let mut errors = csi_driver::validate_name(json::text(spec, "driver"), &path.child("driver"));
    errors.extend(validate_pool(json::get(spec, "pool"), &path.child("pool")));
    errors.extend(validate_node_selection(spec, &NODE_FIELDS, &path));
    let terms = json::list(spec, "nodeSelector.nodeSelectorTerms");
    if spec.get("nodeSelector").is_some() && terms.len() != 1 {
        let detail = "must have exactly one node selector term";
        errors.push(FieldError::invalid(
            path.child("nodeSelector.nodeSelectorTerms"),
            terms.to_vec(),
            detail,
        ));
    }
    let devices = json::list(spec, "devices");
    if !devices.is_empty() && !json::list(spec, "sharedCounters").is_empty() {
        errors.push(FieldError::invalid(
            path.clone(),
            "",
            "only one of `sharedCounters` or `devices` is allowed",
        ));
    }
    let is_advanced = |it: &Value| {
        ["taints", "consumesCounters"].iter().any(|field| !json::list(it, field).is_empty())
    };
    let len_max = if devices.iter().any(is_advanced) { ADVANCED_DEVICES_MAX } else { DEVICES_MAX };
    errors.extend(validate_unique_list(
        spec,
        ("devices", &["name"]),
        len_max,
        &path,
        |it, path| validate_device(it, spec, path),
    ));
    errors.extend(validate_unique_list(
        spec,
        ("sharedCounters", &["name"]),
        COUNTER_SETS_MAX,
        &path,
        |it, path| validate_counters(it, "name", path),
    ));
    errors
}

fn validate_pool(pool: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = dra::validate_pool_name(json::text(pool, "name"), &path.child("name"));
    for (field, min, detail) in [
        ("resourceSliceCount", 1, "must be greater than zero"),
        ("generation", 0, "must be greater than or equal to zero"),
    ] {
        let count = json::integer(pool, field).unwrap_or(0);
        if count < min {
            errors.push(FieldError::invalid(path.child(field), count, detail));
        }
    }
    errors
}

/// Exactly one of `fields` must select the nodes of a slice or a device.
fn validate_node_selection(parent: &Value, fields: &[&str], path: &FieldPath) -> Vec<FieldError> {
    let (mut errors, mut present) = (Vec::new(), Vec::new());
    for field in fields {
        let path = path.child(field);
        match json::get(parent, field) {
            Value::Null => continue,
            Value::Bool(false) => {
                errors.push(FieldError::invalid(
                    path,
                    false,
                    "must be either unset or set to true",
                ));
                continue;
            }
            Value::String(name) if name.is_empty() => {
                errors.push(FieldError::invalid(
                    path,
                    "",
                    "must be either unset or set to a non-empty string",
                ));
                continue;
            }
            Value::Bool(true) => {}
            Value::String(name) => {
                errors.extend(FieldError::check(&path, name, names::dns1123_subdomain))
            }
            selector => errors.extend(validate_node_selector(selector, &path)),
        }
        present.push(format!("`{field}`"));
    }
    let detail = format!("exactly one of `{}` is required", fields.join("`, `"));
    match present.len() {
        0 => errors.push(FieldError::required(path.clone(), detail)),
        1 => {}
        _ => {
            let present = format!("{{{}}}", present.join(", "));
            errors.push(FieldError::invalid(
                path.clone(),
                present,
                format!("{detail}, but multiple fields are set"),
            ));
        }
    }
    errors
}

fn validate_device(device: &Value, spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = dra::validate_dns_label(device, "name", path);
    let n_attributes =
        json::entries(device, "attributes").count() + json::entries(device, "capacity").count();
    if n_attributes > ATTRIBUTES_MAX {
        let detail = format!(
            "the total number of attributes and capacities must not exceed {ATTRIBUTES_MAX}"
        );
        errors.push(FieldError::invalid(path.clone(), n_attributes, detail));
    }
    for field in ["attributes", "capacity"] {
        for (name, value) in json::entries(device, field) {
            let path = path.child(field);
            errors.extend(dra::validate_attribute_name(name, &path));
            errors.extend(match field {
                "attributes" => validate_attribute(value, &path.key(name)),
                _ => capacity::validate(value, device, &path.key(name)),
            });
        }
    }
    errors.extend(validate_list(device, "taints", TAINTS_MAX, path, dra::validate_taint));
    errors.extend(validate_unique_list(
        device,
        ("consumesCounters", &["counterSet"]),
        CONSUMED_SETS_MAX,
        path,
        |it, path| validate_counters(it, "counterSet", path),
    ));
    let node_fields = &NODE_FIELDS[..3];
    if json::is_true(spec, "perDeviceNodeSelection") {
        errors.extend(validate_node_selection(device, node_fields, path));
    } else if node_fields.iter().any(|it| device.get(it).is_some()) {
        let detail = "`nodeName`, `nodeSelector` and `allNodes` can only be set if `perDeviceNodeSelection` is set to true in the ResourceSlice spec";
        errors.push(FieldError::invalid(path.clone(), Value::Null, detail));
    }
    errors.extend(dra::validate_binding_conditions(device, path));
    errors
}

fn validate_attribute(attribute: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for field in ["string", "version"] {
        if json::text(attribute, field).len() > VALUE_BYTES_MAX {
            errors.push(FieldError::too_long(path.child(field), VALUE_BYTES_MAX));
        }
    }
    if let Some(version) =
        json::get(attribute, "version").as_str().filter(|it| !SEMVER.is_match(it))
    {
        let detail = "must be a string compatible with semver.org spec 2.0.0";
        errors.push(FieldError::invalid(path.child("version"), version, detail));
    }
    if json::entries(attribute, "").count() != 1 {
        errors.push(FieldError::invalid(
            path.clone(),
            attribute.clone(),
            "exactly one value must be specified",
        ));
    }
    errors
}

/// Validates a counter set, or a device's consumption of one. `name_field` holds the name of the set.
fn validate_counters(set: &Value, name_field: &str, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = FieldError::check_required(set, name_field, path, names::dns1123_label);
    let path = path.child("counters");
    match json::entries(set, "counters").count() {
        0 => errors.push(FieldError::required(path, "")),
        1..=COUNTERS_MAX => {
            for (name, _) in json::entries(set, "counters") {
                errors.extend(FieldError::check(&path, name, names::dns1123_label));
            }
        }
        len => errors.push(FieldError::too_many(path, len, COUNTERS_MAX)),
    }
    errors
}
