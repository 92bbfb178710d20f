//! ConfigMap: keys must be valid file names, the total size is at most 1 MiB, and `immutable` is enforced.

use base64::Engine as _;
use kactor_json::{Value, json};

use crate::descriptor::{Kind, Storage, Strategy};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::names;
use crate::printer::{self, Column, Printer};

/// Maximum total size of the data in one ConfigMap or Secret.
pub const DATA_BYTES_MAX: usize = 1024 * 1024;

pub(crate) const KINDS: &[Kind] = &[Kind {
    kind: "ConfigMap",
    resource: "configmaps",
    singular: "configmap",
    short_names: &["cm"],
    storage: Storage::new("", "v1", "configmaps", "ConfigMap"),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

pub const STRATEGY: Strategy = Strategy { validate, validate_update, ..Strategy::DEFAULT };

pub const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Data", "Number of entries in data and binaryData."),
        Column::AGE,
    ],
    cells: |config_map, now| {
        let n_entries = json::entries(config_map, "data").count()
            + json::entries(config_map, "binaryData").count();
        vec![json!(meta::name(config_map)), json!(n_entries), printer::age(config_map, now)]
    },
};

fn validate(config_map: &Value) -> Vec<FieldError> {
    let (mut errors, mut bytes) = (Vec::new(), 0);
    for (key, value) in json::entries(config_map, "data") {
        let path = FieldPath::new("data").key(key);
        for detail in names::config_key(key) {
            errors.push(FieldError::invalid(path.clone(), key, detail));
        }
        if json::get(config_map, "binaryData").get(key).is_some() {
            errors.push(FieldError::invalid(path, key, "duplicate of key present in binaryData"));
        }
        bytes += value.as_str().map_or(0, str::len);
    }
    for (key, value) in json::entries(config_map, "binaryData") {
        let path = FieldPath::new("binaryData").key(key);
        for detail in names::config_key(key) {
            errors.push(FieldError::invalid(path.clone(), key, detail));
        }
        bytes += decoded_len(value, path, &mut errors);
    }
    if bytes > DATA_BYTES_MAX {
        // Upstream prints the empty path here, and users search for this exact message.
        errors.push(FieldError::too_long(FieldPath::new("[]"), DATA_BYTES_MAX));
    }
    errors
}

/// Returns the decoded length of a base64 string, or records an error if it is invalid.
pub(crate) fn decoded_len(value: &Value, path: FieldPath, errors: &mut Vec<FieldError>) -> usize {
    let text = value.as_str().unwrap_or("");
    match base64::engine::general_purpose::STANDARD.decode(text) {
        Ok(bytes) => bytes.len(),
        Err(_) => {
            let detail = "must be standard base64 with padding";
            errors.push(FieldError::invalid(path, Value::Null, detail));
            0
        }
    }
}

fn validate_update(new: &Value, old: &Value) -> Vec<FieldError> {
    validate_immutable_data(new, old, &["data", "binaryData"])
}

/// Once `immutable` is true, neither it nor the data may change.
pub(crate) fn validate_immutable_data(
    new: &Value,
    old: &Value,
    fields: &[&str],
) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if !json::is_true(old, "immutable") {
        return errors;
    }
    let detail = "field is immutable when `immutable` is set";
    if !json::is_true(new, "immutable") {
        errors.push(FieldError::forbidden(FieldPath::new("immutable"), detail));
    }
    for field in fields {
        let (new, old) = (json::get(new, field), json::get(old, field));
        if new != old && !(json::is_empty(new) && json::is_empty(old)) {
            errors.push(FieldError::forbidden(FieldPath::new(field), detail));
        }
    }
    errors
}
