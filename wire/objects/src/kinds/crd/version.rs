//! Validates the fields of a CRD version: schema, subresources, printer columns, selectable fields and deprecation.

use std::collections::BTreeSet;

use kactor_json::Value;

use crate::custom::structural;
use crate::field_error::{FieldError, FieldPath};
use crate::json;

const COLUMN_TYPES: [&str; 5] = ["boolean", "date", "integer", "number", "string"];
const COLUMN_FORMATS: [&str; 8] =
    ["byte", "date", "date-time", "double", "float", "int32", "int64", "password"];
const SELECTABLE_FIELDS_MAX: usize = 8;
const DEPRECATION_WARNING_BYTES_MAX: usize = 256;

pub(super) fn has_status(version: &Value) -> bool {
    !json::get(version, "subresources.status").is_null()
}

/// Validates one of `spec::VERSION_FIELDS`, which is located at `path`.
pub(super) fn validate_field(
    name: &str,
    version: &Value,
    has_status: bool,
    path: &FieldPath,
) -> Vec<FieldError> {
    let value = json::get(version, name);
    match name {
        "schema" => validate_schema(json::get(value, "openAPIV3Schema"), has_status, path),
        "subresources" => validate_scale(json::get(value, "scale"), &path.child("scale")),
        "additionalPrinterColumns" => validate_columns(json::list(version, name), path),
        _ => validate_selectable_fields(version, path),
    }
}

fn validate_schema(schema: &Value, has_status: bool, path: &FieldPath) -> Vec<FieldError> {
    if schema.is_null() {
        return Vec::new(); // a missing schema has already been reported
    }
    let path = path.child("openAPIV3Schema");
    match has_status {
        true => structural::check_with_status(schema, &path),
        false => structural::check(schema, &path),
    }
}

fn validate_scale(scale: &Value, path: &FieldPath) -> Vec<FieldError> {
    if scale.is_null() {
        return Vec::new();
    }
    let rules: [(&str, &[&str], &str); 3] = [
        ("specReplicasPath", &[".spec."], "should be a json path under .spec"),
        ("statusReplicasPath", &[".status."], "should be a json path under .status"),
        (
            "labelSelectorPath",
            &[".spec.", ".status."],
            "should be a json path under either .spec or .status",
        ),
    ];
    let mut errors = Vec::new();
    for (field, prefixes, detail) in rules {
        let (text, path) = (json::text(scale, field), path.child(field));
        if text.is_empty() {
            let is_required = field != "labelSelectorPath";
            errors.extend(is_required.then(|| FieldError::required(path, "")));
        } else if let Some(error) = validate_json_path(text, &path) {
            errors.push(error);
        } else if !prefixes.iter().any(|it| text.starts_with(it)) {
            errors.push(FieldError::invalid(path, text, detail));
        }
    }
    errors
}

fn validate_json_path(text: &str, path: &FieldPath) -> Option<FieldError> {
    let detail = "must be a simple json path starting with .";
    (!text.starts_with('.')).then(|| FieldError::invalid(path.clone(), text, detail))
}

fn validate_columns(columns: &[Value], path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (index, column) in columns.iter().enumerate() {
        let path = path.index(index);
        if json::text(column, "name").is_empty() {
            errors.push(FieldError::required(path.child("name"), ""));
        }
        let type_detail = format!("must be one of {}", COLUMN_TYPES.join(","));
        match json::text(column, "type") {
            "" => errors.push(FieldError::required(path.child("type"), type_detail)),
            it if COLUMN_TYPES.contains(&it) => {}
            it => errors.push(FieldError::invalid(path.child("type"), it, type_detail)),
        }
        let format = json::text(column, "format");
        if !format.is_empty() && !COLUMN_FORMATS.contains(&format) {
            let detail = format!("must be one of {}", COLUMN_FORMATS.join(","));
            errors.push(FieldError::invalid(path.child("format"), format, detail));
        }
        let json_path = path.child("JSONPath");
        match json::text(column, "jsonPath") {
            "" => errors.push(FieldError::required(json_path, "")),
            it => errors.extend(validate_json_path(it, &json_path)),
        }
    }
    errors
}

fn validate_selectable_fields(version: &Value, path: &FieldPath) -> Vec<FieldError> {
    let schema = json::get(version, "schema.openAPIV3Schema");
    let (mut errors, mut seen) = (Vec::new(), BTreeSet::new());
    let mut n_fields = 0;
    for (index, field) in json::list(version, "selectableFields").iter().enumerate() {
        let (text, path) = (json::text(field, "jsonPath"), path.index(index).child("jsonPath"));
        let segments: Vec<&str> = text.split('.').skip(1).collect();
        let property = |schema, name: &&str| json::get(schema, "properties").get(*name);
        let target = segments.iter().try_fold(schema, property);
        let invalid = |detail: &str| FieldError::invalid(path.clone(), text, detail);
        match target.map(|it| json::text(it, "type")) {
            _ if text.is_empty() => errors.push(FieldError::required(path.clone(), "")),
            _ if segments.first() == Some(&"metadata") => {
                errors.push(invalid("must not point to fields in metadata"));
            }
            _ if !text.starts_with('.') => {
                errors.push(invalid("is an invalid path: it must start with a dot"));
            }
            None => errors.push(invalid("is an invalid path: does not refer to a valid field")),
            Some("boolean" | "integer" | "string") => {}
            Some(_) => errors.push(invalid("must point to a field of type string, boolean or integer. Enum string fields and strings with formats are allowed.")),
        }
        if !seen.insert(text) && !text.is_empty() {
            errors.push(FieldError::duplicate(path.clone(), text));
        } else {
            n_fields += 1;
        }
    }
    if n_fields > SELECTABLE_FIELDS_MAX {
        errors.push(FieldError::too_many(path.clone(), n_fields, SELECTABLE_FIELDS_MAX));
    }
    errors
}

/// Validates `deprecationWarning`, which is returned to clients of a deprecated version.
pub(super) fn validate_deprecation(version: &Value, path: &FieldPath) -> Vec<FieldError> {
    let Some(text) = json::get(version, "deprecationWarning").as_str() else { return Vec::new() };
    let mut messages = Vec::new();
    if !json::is_true(version, "deprecated") {
        messages.push("can only be set for deprecated versions".to_owned());
        return FieldError::each_invalid(path, text, messages);
    }
    if text.len() > DEPRECATION_WARNING_BYTES_MAX {
        messages.push(format!("must be <= {DEPRECATION_WARNING_BYTES_MAX} characters long"));
    }
    if text.is_empty() {
        messages.push("must not be an empty string".to_owned());
    }
    if let Some((index, _)) = text.char_indices().find(|(_, it)| it.is_control()) {
        messages.push(format!(
            "must only contain printable UTF-8 characters; non-printable character found at index {index}"
        ));
    }
    FieldError::each_invalid(path, text, messages)
}
