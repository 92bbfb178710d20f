//! Validates the structure of a schema: every value that it defines must have a type, outside of `allOf`, `anyOf`,
//! `oneOf` and `not`.

use kactor_json::Value;

use crate::field_error::{FieldError, FieldPath};
use crate::json;

use super::super::node::is_meta_field;
use super::{is_zero, nested};

/// Errors are sorted by message, as upstream.
pub(super) fn check(schema: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    walk(schema, SchemaLevel::Root, path, &mut errors);
    nested::check_completeness(schema, path, &mut errors);
    errors.sort_by_cached_key(ToString::to_string);
    errors
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum SchemaLevel {
    Root,
    Item,
    Field,
}

fn walk(schema: &Value, level: SchemaLevel, path: &FieldPath, errors: &mut Vec<FieldError>) {
    let items = json::get(schema, "items");
    if items.is_object() {
        walk(items, SchemaLevel::Item, &path.child("items"), errors);
    } else if json::text(schema, "type") == "array" {
        errors.push(FieldError::required(path.child("items"), "must be specified"));
    }
    for (name, property) in json::entries(schema, "properties") {
        walk(property, SchemaLevel::Field, &path.child("properties").key(name), errors);
    }
    let additional = json::get(schema, "additionalProperties");
    if !additional.is_null() && level == SchemaLevel::Root {
        let detail = "must not be used at the root";
        errors.push(FieldError::forbidden(path.child("additionalProperties"), detail));
    }
    if additional.is_object() {
        walk(additional, SchemaLevel::Field, &path.child("additionalProperties"), errors);
    }
    nested::check(schema, path, errors);
    check_type(schema, level, path, errors);
    check_resource(schema, level, path, errors);
}

fn check_type(schema: &Value, level: SchemaLevel, path: &FieldPath, errors: &mut Vec<FieldError>) {
    let is_enabled = |key: &str| json::is_true(schema, key);
    let (int_or_string, preserves_unknown, is_resource) = (
        is_enabled("x-kubernetes-int-or-string"),
        is_enabled("x-kubernetes-preserve-unknown-fields"),
        is_enabled("x-kubernetes-embedded-resource"),
    );
    for (key, is_set) in [
        ("x-kubernetes-preserve-unknown-fields", preserves_unknown),
        ("x-kubernetes-embedded-resource", is_resource),
    ] {
        if int_or_string && is_set {
            let detail = "must be false if x-kubernetes-int-or-string is true";
            errors.push(FieldError::invalid(path.child(key), true, detail));
        }
    }
    let (json_type, path) = (json::text(schema, "type"), path.child("type"));
    let missing_type_detail = match level {
        _ if is_resource => "must be object if x-kubernetes-embedded-resource is true",
        SchemaLevel::Root => "must not be empty at the root",
        SchemaLevel::Item => "must not be empty for specified array items",
        SchemaLevel::Field => "must not be empty for specified object fields",
    };
    match json_type {
        "" if is_resource || !(int_or_string || preserves_unknown) => {
            errors.push(FieldError::required(path, missing_type_detail));
        }
        "" | "object" => {}
        _ if is_resource => errors.push(FieldError::invalid(path, json_type, missing_type_detail)),
        _ if level == SchemaLevel::Root => {
            errors.push(FieldError::invalid(path, json_type, "must be object at the root"));
        }
        _ => {}
    }
}

/// Kubernetes defines the `apiVersion`, `kind` and `metadata` of root and embedded resources.
fn check_resource(
    schema: &Value,
    level: SchemaLevel,
    path: &FieldPath,
    errors: &mut Vec<FieldError>,
) {
    let is_resource = json::is_true(schema, "x-kubernetes-embedded-resource");
    if is_resource && !json::get(schema, "additionalProperties").is_null() {
        let detail = "must not be used if x-kubernetes-embedded-resource is set";
        errors.push(FieldError::forbidden(path.child("additionalProperties"), detail));
    }
    let preserves_unknown = json::is_true(schema, "x-kubernetes-preserve-unknown-fields");
    if is_resource && !preserves_unknown && json::is_empty(json::get(schema, "properties")) {
        let detail = "must not be empty if x-kubernetes-embedded-resource is true without x-kubernetes-preserve-unknown-fields";
        errors.push(FieldError::required(path.child("properties"), detail));
    }
    if !is_resource && level != SchemaLevel::Root {
        return;
    }
    for (name, property) in
        json::entries(schema, "properties").filter(|(name, _)| is_meta_field(name))
    {
        let path = path.child("properties").key(name);
        let expected = if name == "metadata" { "object" } else { "string" };
        let json_type = json::text(property, "type");
        if json_type != expected {
            let detail = format!("must be {expected}");
            errors.push(FieldError::invalid(path.child("type"), json_type, detail));
        }
        if name == "metadata" && level == SchemaLevel::Root && specifies_more_than_names(property) {
            let detail = "must not specify anything other than name and generateName, but metadata is implicitly specified";
            errors.push(FieldError::forbidden(path, detail));
        }
    }
}

fn specifies_more_than_names(metadata: &Value) -> bool {
    json::entries(metadata, "").any(|(key, value)| match key {
        "type" | "default" => false, // both are validated elsewhere
        "properties" => {
            json::entries(value, "").any(|(it, _)| it != "name" && it != "generateName")
        }
        _ => !is_zero(value),
    })
}
