//! Validates `requestPolicy`, which restricts the amounts in which a shared device's capacity can be requested.

use std::collections::BTreeSet;

use kactor_json::Value;

use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::quantity::{self, Quantity};

const VALUES_MAX: usize = 10;

fn amount(parent: &Value, field: &str) -> Option<Quantity> {
    quantity::from_json(json::get(parent, field)).ok()
}

pub(super) fn validate(capacity: &Value, device: &Value, path: &FieldPath) -> Vec<FieldError> {
    let Some(policy) = capacity.get("requestPolicy") else { return Vec::new() };
    let path = path.child("requestPolicy");
    if !json::is_true(device, "allowMultipleAllocations") {
        return vec![FieldError::forbidden(path, "allowMultipleAllocations must be true")];
    }
    let (values, range) = (json::list(policy, "validValues"), policy.get("validRange"));
    let field = match (values, range) {
        ([], None) => return Vec::new(),
        ([], Some(_)) => "validRange",
        (_, None) => "validValues",
        (_, Some(_)) => {
            let detail = "exactly one policy can be specified, cannot specify \"validValues\" and \"validRange\" at the same time";
            return vec![FieldError::forbidden(path, detail)];
        }
    };
    let Some(default) = amount(policy, "default") else {
        return vec![FieldError::required(
            path.child("default"),
            format!("required when {field} is defined"),
        )];
    };
    let total = amount(capacity, "value").unwrap_or(Quantity::ZERO);
    match range {
        Some(range) => validate_range(range, default, total, &path.child(field)),
        None => validate_values(values, default, total, &path.child(field)),
    }
}

fn validate_values(
    values: &[Value],
    default: Quantity,
    total: Quantity,
    path: &FieldPath,
) -> Vec<FieldError> {
    if values.len() > VALUES_MAX {
        return vec![FieldError::too_many(path.clone(), values.len(), VALUES_MAX)];
    }
    let values: Vec<Quantity> =
        values.iter().map(|it| amount(it, "").unwrap_or(Quantity::ZERO)).collect();
    let (mut errors, mut seen) = (Vec::new(), BTreeSet::new());
    for (index, value) in values.iter().enumerate() {
        let (path, printed) = (path.index(index), value.to_string());
        if index > 0 && values[index - 1] > *value {
            errors.push(FieldError::invalid(
                path.clone(),
                printed.as_str(),
                "values must be sorted in ascending order",
            ));
        }
        if *value > total {
            let detail = format!("option is larger than capacity value: {total}");
            errors.push(FieldError::invalid(path.clone(), printed.as_str(), detail));
        }
        if !seen.insert(*value) {
            errors.push(FieldError::duplicate(path, printed));
        }
    }
    if !values.contains(&default) {
        let detail = "default value is not valid according to the requestPolicy";
        errors.push(FieldError::invalid(path.clone(), default.to_string(), detail));
    }
    errors
}

fn validate_range(
    range: &Value,
    default: Quantity,
    total: Quantity,
    path: &FieldPath,
) -> Vec<FieldError> {
    let Some(min) = amount(range, "min") else {
        return vec![FieldError::required(
            path.child("min"),
            "required when validRange is defined",
        )];
    };
    let mut errors = Vec::new();
    let mut reject_if = |is_invalid: bool, field: &str, value: Quantity, detail: String| {
        if is_invalid {
            errors.push(FieldError::invalid(path.child(field), value.to_string(), detail));
        }
    };
    reject_if(min > total, "min", min, format!("min is larger than capacity value: {total}"));
    reject_if(default < min, "min", default, format!("default is less than min: {min}"));
    let max = amount(range, "max");
    if let Some(max) = max {
        reject_if(min > max, "max", min, format!("min is larger than max: {max}"));
        reject_if(max > total, "max", max, format!("max is larger than capacity value: {total}"));
        reject_if(default > max, "max", default, format!("default is more than max: {max}"));
    }
    let step = amount(range, "step");
    let bounds = [("default", Some(default)), ("min", Some(min)), ("max", max), ("step", step)];
    // A range with a fraction is computed in thousandths.
    let is_fractional = bounds.iter().any(|it| it.1.is_some_and(|it| !it.is_integer()));
    let scaled = |it: Quantity| if is_fractional { it.milli_value() } else { it.value() };
    let mut is_exact = true;
    for (field, bound) in bounds.into_iter().filter(|_| is_fractional) {
        let Some(bound) = bound else { continue };
        let is_rounded = Quantity::from_millis(bound.milli_value(), bound.format()) != bound;
        let detail = "value cannot be represented as a milli value";
        reject_if(is_rounded, field, bound, detail.to_owned());
        is_exact &= !is_rounded;
    }
    match step.filter(|_| is_exact) {
        None => {}
        Some(step) if step <= Quantity::ZERO => {
            reject_if(true, "step", step, "must be greater than zero".to_owned());
        }
        Some(step) => {
            let next = min.plus(step);
            let detail = format!("one step {next} is larger than capacity value: {total}");
            reject_if(next > total, "step", step, detail);
            for value in max.into_iter().chain([default]) {
                let remainder = scaled(value).saturating_sub(scaled(min)).checked_rem(scaled(step));
                let detail =
                    format!("value is not a multiple of a given step ({step}) from ({min})");
                reject_if(remainder != Some(0), "step", value, detail);
            }
        }
    }
    errors
}
