//! Validates embedded resources, which need an `apiVersion`, a `kind` and valid object metadata.

use kactor_json::{Map, Value};
use kactor_schema::{Schema, check_types};

use crate::annotations;
use crate::field_error::FieldError;
use crate::{labels, meta, names};

use super::location::Location;
use super::node::StructuralNode;
use super::validate::ValidationResult;

/// Validates the resources embedded in an object. The object's own metadata is validated as for any other kind.
pub(super) fn validate(
    root: &StructuralNode,
    object: &Value,
    location: &Location<'_>,
) -> Vec<FieldError> {
    let mut result = ValidationResult::default();
    root.for_each_child(object, location, |node, value, location| {
        walk(node, value, location, &mut result)
    });
    result.errors
}

/// Validates a value that may itself be an embedded resource.
pub(super) fn validate_subtree(
    node: &StructuralNode,
    value: &Value,
    location: &Location<'_>,
) -> Vec<FieldError> {
    let mut result = ValidationResult::default();
    walk(node, value, location, &mut result);
    result.errors
}

fn walk(
    node: &StructuralNode,
    value: &Value,
    location: &Location<'_>,
    result: &mut ValidationResult,
) {
    if let Value::Object(fields) = value
        && node.is_resource
    {
        check_type(fields, location, result);
        if fields.get("metadata").is_some_and(|it| !it.is_null()) {
            check_metadata(value, &Location::Field(location, "metadata"), result);
        }
    }
    node.for_each_child(value, location, |node, value, location| {
        walk(node, value, location, result)
    });
}

fn check_type(fields: &Map, location: &Location<'_>, result: &mut ValidationResult) {
    for name in ["apiVersion", "kind"] {
        let field_location = Location::Field(location, name);
        let detail = match fields.get(name) {
            None => {
                result.push(FieldError::required(field_location.path(), ""));
                continue;
            }
            Some(Value::String(text)) if text.is_empty() => "must not be empty".to_owned(),
            Some(Value::String(text)) if name == "kind" => {
                let messages = names::dns1035_label(&text.to_lowercase());
                if messages.is_empty() {
                    continue;
                }
                let messages = messages.join(",");
                format!("may have mixed case, but should otherwise match: {messages}")
            }
            Some(Value::String(text)) if text.matches('/').count() < 2 => continue,
            Some(Value::String(text)) => format!("unexpected GroupVersion string: {text}"),
            Some(_) => "must be a string".to_owned(),
        };
        result.invalid(&field_location, fields[name].clone(), detail);
    }
}

fn check_metadata(object: &Value, location: &Location<'_>, result: &mut ValidationResult) {
    let path = location.path();
    if let Err(error) = check_types(Schema::object_meta(), &object["metadata"]) {
        return result.invalid(location, object["metadata"].clone(), error.to_string());
    }
    let (name, namespace) = (meta::name(object), meta::namespace(object));
    let mut errors = FieldError::each_invalid(&path.child("name"), name, names::path_segment(name));
    if !namespace.is_empty() {
        let messages = names::dns1123_label(namespace);
        errors.extend(FieldError::each_invalid(&path.child("namespace"), namespace, messages));
    }
    errors.extend(labels::validate_labels(meta::labels(object), &path.child("labels")));
    errors.extend(annotations::validate(object, &path.child("annotations")));
    errors.into_iter().for_each(|it| result.push(it));
}
