//! Validates `x-kubernetes-list-type`, `x-kubernetes-list-map-keys` and `x-kubernetes-map-type`.

use std::collections::BTreeSet;

use kactor_json::Value;

use crate::field_error::{FieldError, FieldPath};
use crate::json;

const LIST_TYPE: &str = "x-kubernetes-list-type";
const MAP_TYPE: &str = "x-kubernetes-map-type";
const KEYS: &str = "x-kubernetes-list-map-keys";
/// Maximum number of errors reported for the keys of one list.
const ERRORS_MAX: usize = 100;

pub(super) fn check(schema: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let (list_type, keys) = (json::text(schema, LIST_TYPE), json::list(schema, KEYS));
    check_enum_keyword(schema, MAP_TYPE, ("object", &["atomic", "granular"]), path, &mut errors);
    check_enum_keyword(schema, LIST_TYPE, ("array", &["atomic", "set", "map"]), path, &mut errors);
    if !keys.is_empty() && list_type != "map" {
        let detail = "must be map if x-kubernetes-list-map-keys is non-empty";
        errors.push(required_or_invalid(path.child(LIST_TYPE), list_type, detail));
    }
    let (items, items_path) = (json::get(schema, "items"), path.child("items"));
    match list_type {
        "set" if json::text(schema, "type") == "array" => {
            check_set(items, &items_path, &mut errors)
        }
        "map" => check_map(schema, path, &mut errors),
        _ => {}
    }
    if matches!(list_type, "set" | "map") && json::is_true(items, "nullable") {
        let detail = format!("cannot be nullable when x-kubernetes-list-type is {list_type}");
        errors.push(FieldError::forbidden(items_path.child("nullable"), detail));
    }
    errors
}

/// A `Required` error if the value is empty, otherwise an `Invalid` error.
fn required_or_invalid(path: FieldPath, value: &str, detail: &str) -> FieldError {
    match value {
        "" => FieldError::required(path, detail),
        _ => FieldError::invalid(path, value, detail),
    }
}

/// Validates an enum keyword that applies to only one type.
fn check_enum_keyword(
    schema: &Value,
    key: &str,
    (json_type, supported): (&str, &[&str]),
    path: &FieldPath,
    errors: &mut Vec<FieldError>,
) {
    let value = json::text(schema, key);
    if value.is_empty() {
        return;
    }
    let actual_type = json::text(schema, "type");
    if actual_type != json_type {
        let detail = format!("must be {json_type} if {key} is specified");
        errors.push(required_or_invalid(path.child("type"), actual_type, &detail));
    }
    if !supported.contains(&value) {
        errors.push(FieldError::not_supported(path.child(key), value, supported));
    }
}

/// Set elements are compared as a whole, so they must be atomic.
fn check_set(items: &Value, path: &FieldPath, errors: &mut Vec<FieldError>) {
    let detail = "must be atomic as item of a list with x-kubernetes-list-type=set";
    let (key, is_atomic) = match json::text(items, "type") {
        "array" => (LIST_TYPE, matches!(json::text(items, LIST_TYPE), "" | "atomic")),
        "object" => (MAP_TYPE, json::text(items, MAP_TYPE) == "atomic"),
        _ => return,
    };
    if !is_atomic {
        // Upstream's error quotes the list type, even if the error is about the map type.
        errors.push(FieldError::invalid(
            path.child(key),
            json::get(items, LIST_TYPE).clone(),
            detail,
        ));
    }
}

fn check_map(schema: &Value, path: &FieldPath, errors: &mut Vec<FieldError>) {
    let (items, keys) = (json::get(schema, "items"), json::list(schema, KEYS));
    let (items_path, keys_path) = (path.child("items"), path.child(KEYS));
    if keys.is_empty() {
        let detail = "must not be empty if x-kubernetes-list-type is map";
        errors.push(FieldError::required(keys_path.clone(), detail));
    }
    if items.is_null() {
        let detail = "must have a schema if x-kubernetes-list-type is map";
        return errors.push(FieldError::required(items_path, detail));
    }
    let json_type = json::text(items, "type");
    if json_type != "object" {
        let detail = "must be object if parent array's x-kubernetes-list-type is map";
        return errors.push(FieldError::invalid(items_path.child("type"), json_type, detail));
    }
    let required = json::list(items, "required").iter();
    let required: BTreeSet<&str> = required.filter_map(Value::as_str).collect();
    let (is_duplicate, initial_error_count) = (json::mark_duplicates(keys), errors.len());
    for (index, key) in keys.iter().enumerate() {
        if errors.len() > initial_error_count + ERRORS_MAX {
            return; // Limits the size of the response, because each error contains all the keys.
        }
        let name = key.as_str().unwrap_or_default();
        let property_path = items_path.child("properties").key(name);
        let all_keys = || Value::from(keys);
        match json::get(items, "properties").get(name) {
            None => {
                let detail = "entries must all be names of item properties";
                errors.push(FieldError::invalid(keys_path.clone(), all_keys(), detail));
            }
            Some(property) => {
                if matches!(json::text(property, "type"), "array" | "object") {
                    let detail =
                        "must be a scalar type if parent array's x-kubernetes-list-type is map";
                    errors.push(FieldError::invalid(
                        property_path.child("type"),
                        json_type,
                        detail,
                    ));
                }
                if !required.contains(name) && json::get(property, "default").is_null() {
                    let detail = "this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property";
                    errors.push(FieldError::required(property_path.child("default"), detail));
                }
                if json::is_true(property, "nullable") {
                    let detail =
                        "this property is in x-kubernetes-list-map-keys, so it cannot be nullable";
                    errors.push(FieldError::forbidden(property_path.child("nullable"), detail));
                }
            }
        }
        if is_duplicate[index] {
            let detail = "must not contain duplicate entries";
            errors.push(FieldError::invalid(keys_path.clone(), all_keys(), detail));
        }
    }
}
