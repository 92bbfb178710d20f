//! Validates the schemas under `allOf`, `anyOf`, `oneOf` and `not`, which may constrain values but not define
//! structure.

use kactor_json::{Value, json};

use crate::field_error::{FieldError, FieldPath};
use crate::json;

use super::super::pattern;
use super::is_zero;

const UNDEFINED: &str = "must be undefined to be structural";
const EMPTY: &str = "must be empty to be structural";
const FALSE: &str = "must be false to be structural";

const FORBIDDEN: [(&str, &str); 13] = [
    ("type", EMPTY),
    ("additionalProperties", UNDEFINED),
    ("default", UNDEFINED),
    ("title", EMPTY),
    ("description", EMPTY),
    ("nullable", FALSE),
    ("x-kubernetes-preserve-unknown-fields", FALSE),
    ("x-kubernetes-embedded-resource", FALSE),
    ("x-kubernetes-int-or-string", FALSE),
    ("x-kubernetes-list-map-keys", EMPTY),
    ("x-kubernetes-list-type", UNDEFINED),
    ("x-kubernetes-map-type", UNDEFINED),
    ("x-kubernetes-validations", EMPTY),
];

/// Checks the value constraints of a node that is not itself under `allOf`, `anyOf`, `oneOf` or `not`.
pub(super) fn check(schema: &Value, path: &FieldPath, errors: &mut Vec<FieldError>) {
    check_values(schema, NestedPosition::NotNested, path, errors);
}

/// Where a node is relative to `allOf`, `anyOf`, `oneOf` and `not`. An int-or-string may list its two types in its own
/// `anyOf` or in that of its first `allOf`; `type` is forbidden in all other nested schemas.
#[derive(Debug, Clone, Copy, PartialEq)]
enum NestedPosition {
    NotNested,
    FirstAllOf,
    Other,
}

fn check_values(
    schema: &Value,
    position: NestedPosition,
    path: &FieldPath,
    errors: &mut Vec<FieldError>,
) {
    let is_int_or_string = position != NestedPosition::Other
        && *json::get(schema, "anyOf") == json!([{"type": "integer"}, {"type": "string"}]);
    for key in ["anyOf", "allOf", "oneOf"] {
        if key == "anyOf" && is_int_or_string {
            continue;
        }
        for (index, subschema) in json::list(schema, key).iter().enumerate() {
            let is_first_all_of =
                position == NestedPosition::NotNested && key == "allOf" && index == 0;
            let position =
                if is_first_all_of { NestedPosition::FirstAllOf } else { NestedPosition::Other };
            check_subschema(subschema, position, &path.child(key).index(index), errors);
        }
    }
    let not = json::get(schema, "not");
    if not.is_object() {
        check_subschema(not, NestedPosition::Other, &path.child("not"), errors);
    }
    let pattern = json::text(schema, "pattern");
    if !pattern.is_empty()
        && let Err(detail) = pattern::check(pattern)
    {
        let detail = format!("must be a valid regular expression, but isn't: {detail}");
        errors.push(FieldError::invalid(path.child("pattern"), pattern, detail));
    }
}

fn check_subschema(
    schema: &Value,
    position: NestedPosition,
    path: &FieldPath,
    errors: &mut Vec<FieldError>,
) {
    check_values(schema, position, path, errors);
    let items = json::get(schema, "items");
    if items.is_object() {
        check_subschema(items, NestedPosition::Other, &path.child("items"), errors);
    }
    for (name, property) in json::entries(schema, "properties") {
        let path = path.child("properties").key(name);
        check_subschema(property, NestedPosition::Other, &path, errors);
        if name == "metadata" {
            errors.push(FieldError::forbidden(path, "must not be specified in a nested context"));
        }
    }
    for (key, detail) in FORBIDDEN {
        let value = json::get(schema, key);
        let is_set = if detail == UNDEFINED { !value.is_null() } else { !is_zero(value) };
        if is_set {
            errors.push(FieldError::forbidden(path.child(key), detail));
        }
    }
}

/// Every field mentioned under the root's `allOf`, `anyOf`, `oneOf` or `not` must also be defined outside of them.
pub(super) fn check_completeness(schema: &Value, path: &FieldPath, errors: &mut Vec<FieldError>) {
    check_combinators_complete(schema, schema, path, path, errors);
}

/// Checks that `outer_schema` defines every field that the `allOf`, `anyOf`, `oneOf` or `not` of `values` mentions.
/// `path` is the location of `outer_schema`, and `nested_path` is the location of `values`.
fn check_combinators_complete(
    values: &Value,
    outer_schema: &Value,
    path: &FieldPath,
    nested_path: &FieldPath,
    errors: &mut Vec<FieldError>,
) {
    for key in ["allOf", "anyOf", "oneOf"] {
        for (index, subschema) in json::list(values, key).iter().enumerate() {
            check_subschema_complete(
                subschema,
                outer_schema,
                path,
                &nested_path.child(key).index(index),
                errors,
            );
        }
    }
    check_subschema_complete(
        json::get(values, "not"),
        outer_schema,
        path,
        &nested_path.child("not"),
        errors,
    );
}

fn check_subschema_complete(
    subschema: &Value,
    outer_schema: &Value,
    path: &FieldPath,
    nested_path: &FieldPath,
    errors: &mut Vec<FieldError>,
) {
    if !subschema.is_object() {
        return;
    }
    if !outer_schema.is_object() {
        let detail = format!("because it is defined in {nested_path}");
        return errors.push(FieldError::required(path.clone(), detail));
    }
    check_combinators_complete(subschema, outer_schema, path, nested_path, errors);
    let (nested_items, outer_items) =
        (json::get(subschema, "items"), json::get(outer_schema, "items"));
    check_subschema_complete(
        nested_items,
        outer_items,
        &path.child("items"),
        &nested_path.child("items"),
        errors,
    );
    let outer_properties = json::get(outer_schema, "properties");
    for (name, property) in json::entries(subschema, "properties") {
        let (path, nested_path) =
            (path.child("properties").key(name), nested_path.child("properties").key(name));
        check_subschema_complete(
            property,
            outer_properties.get(name).unwrap_or(&Value::Null),
            &path,
            &nested_path,
            errors,
        );
    }
}
