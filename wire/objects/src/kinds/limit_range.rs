//! LimitRange: limits and defaults for the resource requests of containers, pods and PVCs in a namespace.

use std::collections::BTreeSet;

use kactor_json::{Map, Value};

use super::{quantities, resource_names};
use crate::descriptor::{CreateOnUpdate, Kind, Storage, Strategy};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::names;
use crate::printer::Printer;
use crate::quantity::{self, Format, Quantity};

const RESOURCE_LISTS: [&str; 5] =
    ["max", "min", "default", "defaultRequest", "maxLimitRequestRatio"];
const STANDARD_LIMIT_TYPES: &[&str] = &["Container", "PersistentVolumeClaim", "Pod"];

pub(crate) const KINDS: &[Kind] = &[Kind {
    kind: "LimitRange",
    resource: "limitranges",
    singular: "limitrange",
    short_names: &["limits"],
    storage: Storage::new("", "v1", "limitranges", "LimitRange"),
    strategy: Strategy {
        apply_defaults,
        prepare_create: |limit_range| {
            if meta::name(limit_range).is_empty() {
                let uid = meta::uid(limit_range).to_owned();
                meta::set_name(limit_range, &uid);
            }
        },
        validate,
        create_on_update: CreateOnUpdate::Allow,
        ..Strategy::DEFAULT
    },
    printer: Printer::CREATED_AT,
    ..Kind::DEFAULT
}];

fn apply_defaults(limit_range: &mut Value) {
    for limit in json::each_mut(limit_range, "spec.limits") {
        if json::text(limit, "type") == "Container" {
            // The order matters: a limit that defaults to the maximum also becomes the default request.
            copy_missing(limit, "default", "max");
            copy_missing(limit, "defaultRequest", "default");
            copy_missing(limit, "defaultRequest", "min");
        }
        for list in RESOURCE_LISTS {
            if let Some(it) = json::find_mut(limit, list) {
                quantities::canonicalize_quantities(it);
            }
        }
    }
}

/// Copies the entries of `from` that `list` lacks.
fn copy_missing(limit: &mut Value, list: &str, from: &str) {
    let source: Map = match json::get(limit, from) {
        Value::Object(it) if !it.is_empty() => it.clone(),
        _ => return,
    };
    let list = json::ensure_object(json::entry_mut(limit, list));
    for (name, amount) in source {
        list.get_or_insert(&name, amount);
    }
}

fn validate(limit_range: &Value) -> Vec<FieldError> {
    let (mut errors, mut seen) = (Vec::new(), BTreeSet::new());
    let path = FieldPath::new("spec.limits");
    for (index, limit) in json::list(limit_range, "spec.limits").iter().enumerate() {
        let (limit_type, path) = (json::text(limit, "type"), path.index(index));
        let type_path = path.child("type");
        errors.extend(FieldError::each_invalid(
            &type_path,
            limit_type,
            names::qualified_name(limit_type),
        ));
        if !limit_type.contains('/')
            && !STANDARD_LIMIT_TYPES.contains(&limit_type)
            && names::qualified_name(limit_type).is_empty()
        {
            let detail = "must be a standard limit type or fully qualified";
            errors.push(FieldError::invalid(type_path.clone(), limit_type, detail));
        }
        if !seen.insert(limit_type) {
            errors.push(FieldError::duplicate(type_path, limit_type));
        }
        errors.extend(validate_lists(limit, limit_type, &path));
        let names: BTreeSet<&str> = RESOURCE_LISTS
            .iter()
            .flat_map(|list| json::entries(limit, list))
            .map(|(name, _)| name)
            .collect();
        for name in names {
            errors.extend(validate_amounts(limit, name, &path));
        }
    }
    errors
}

fn validate_lists(limit: &Value, limit_type: &str, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for list in RESOURCE_LISTS {
        let (entries, path) = (json::get(limit, list), path.child(list));
        if limit_type == "Pod" && list.starts_with("default") && !json::is_empty(entries) {
            let detail = "may not be specified when `type` is 'Pod'";
            errors.push(FieldError::forbidden(path, detail));
            continue;
        }
        for (name, amount) in json::entries(entries, "") {
            let path = path.key(name);
            errors.extend(match limit_type {
                "Pod" | "Container" => resource_names::validate_for_container(name, &path),
                _ => resource_names::validate(name, &path),
            });
            if let Err(detail) = quantity::from_json(amount) {
                errors.push(FieldError::invalid(path, amount.clone(), detail.to_string()));
            }
        }
    }
    let has_storage = |list| json::get(limit, list).get("storage").is_some();
    if limit_type == "PersistentVolumeClaim" && !has_storage("min") && !has_storage("max") {
        let detail =
            "either minimum or maximum storage value is required, but neither was provided";
        errors.push(FieldError::required(path.child("limits"), detail));
    }
    errors
}

/// Checks that the values for one resource are consistent across the lists.
fn validate_amounts(limit: &Value, name: &str, path: &FieldPath) -> Vec<FieldError> {
    let amount = |list| quantity::from_json(json::get(limit, list).get(name)?).ok();
    let (min, max) = (amount("min"), amount("max"));
    let (default, request) = (amount("default"), amount("defaultRequest"));
    let mut errors = Vec::new();
    // Each row holds the lower value and its name, the upper value and its name, the list that the error is reported
    // at, and the value that the error quotes.
    for (low, low_name, high, high_name, list, reported) in [
        (min, "min value", max, "max value", "min", min),
        (min, "min value", request, "default request value", "defaultRequest", request),
        (request, "default request value", max, "max value", "defaultRequest", request),
        (
            request,
            "default request value",
            default,
            "default limit value",
            "defaultRequest",
            request,
        ),
        (min, "min value", default, "default value", "default", min),
        (default, "default value", max, "max value", "default", max),
    ] {
        if let (Some(low), Some(high), Some(reported)) = (low, high, reported)
            && low > high
        {
            let detail = format!("{low_name} {low} is greater than {high_name} {high}");
            errors.push(FieldError::invalid(
                path.child(list).key(name),
                reported.to_string(),
                detail,
            ));
        }
    }
    if let Some(ratio) = amount("maxLimitRequestRatio") {
        errors.extend(validate_ratio(
            ratio,
            min,
            max,
            path.child("maxLimitRequestRatio").key(name),
        ));
    }
    if let (Some(default), Some(request)) = (default, request)
        && default != request
        && !resource_names::may_overcommit(name)
    {
        let detail = format!(
            "default value {default} must equal to defaultRequest value {request} in {name}"
        );
        let path = path.child("defaultRequest").key(name);
        errors.push(FieldError::invalid(path, request.to_string(), detail));
    }
    errors
}

fn validate_ratio(
    ratio: Quantity,
    min: Option<Quantity>,
    max: Option<Quantity>,
    path: FieldPath,
) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if ratio < Quantity::from_units(1, Format::DecimalSi) {
        let detail = format!("ratio {ratio} is less than 1");
        errors.push(FieldError::invalid(path.clone(), ratio.to_string(), detail));
    }
    if let (Some(min), Some(max)) = (min, max)
        && !min.is_zero()
    {
        let max_ratio = max.milli_value() as f64 / min.milli_value() as f64;
        if ratio.milli_value() as f64 / 1000.0 > max_ratio {
            let detail = format!("ratio {ratio} is greater than max/min = {max_ratio:.6}");
            errors.push(FieldError::invalid(path, ratio.to_string(), detail));
        }
    }
    errors
}
