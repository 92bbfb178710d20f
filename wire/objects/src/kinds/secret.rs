//! Secret: merges `stringData` into `data`, checks the required keys of each type, and enforces the `immutable` flag.
//! The `type` cannot change.

use base64::Engine as _;
use kactor_json::{Value, json};
use kactor_model::well_known::SERVICE_ACCOUNT_NAME_ANNOTATION;
pub use kactor_model::well_known::SERVICE_ACCOUNT_TOKEN_TYPE as SERVICE_ACCOUNT_TOKEN;

use super::config_map::{DATA_BYTES_MAX, decoded_len, validate_immutable_data};
use crate::descriptor::{Kind, SelectableField, Storage, Strategy};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::names;
use crate::printer::{self, Column, Printer};

pub const OPAQUE: &str = "Opaque";

pub(crate) const KINDS: &[Kind] = &[Kind {
    kind: "Secret",
    resource: "secrets",
    singular: "secret",
    storage: Storage::new("", "v1", "secrets", "Secret"),
    strategy: STRATEGY,
    selectable_fields: &[SelectableField::text(&["type"])],
    printer: PRINTER,
    ..Kind::DEFAULT
}];

pub const STRATEGY: Strategy =
    Strategy { apply_defaults, validate, validate_update, ..Strategy::DEFAULT };

pub const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Type", "The type of the secret data."),
        Column::text("Data", "Number of entries in data."),
        Column::AGE,
    ],
    cells: |secret, now| {
        vec![
            json!(meta::name(secret)),
            json!(json::text(secret, "type")),
            json!(json::entries(secret, "data").count()),
            printer::age(secret, now),
        ]
    },
};

fn apply_defaults(secret: &mut Value) {
    json::default_if_empty(secret, "type", OPAQUE);
    let Some(Value::Object(string_data)) = json::remove(secret, "stringData") else {
        return;
    };
    for (key, value) in string_data {
        let bytes = value.as_str().unwrap_or("").as_bytes();
        let encoded = base64::engine::general_purpose::STANDARD.encode(bytes);
        json::ensure_object(json::entry_mut(secret, "data")).insert(key, json!(encoded));
    }
}

fn validate(secret: &Value) -> Vec<FieldError> {
    let (mut errors, mut bytes) = (Vec::new(), 0);
    for (key, value) in json::entries(secret, "data") {
        let path = FieldPath::new("data").key(key);
        for detail in names::config_key(key) {
            errors.push(FieldError::invalid(path.clone(), key, detail));
        }
        bytes += decoded_len(value, path, &mut errors);
    }
    if bytes > DATA_BYTES_MAX {
        errors.push(FieldError::too_long(FieldPath::new("data"), DATA_BYTES_MAX));
    }
    errors.extend(validate_type(secret));
    errors
}

/// Checks the keys that the Secret's type requires.
fn validate_type(secret: &Value) -> Vec<FieldError> {
    let data = json::get(secret, "data");
    let is_missing = |key: &str| data.get(key).is_none();
    let required_error = |key: &str| FieldError::required(FieldPath::new("data").key(key), "");
    match json::text(secret, "type") {
        SERVICE_ACCOUNT_TOKEN => {
            let path = FieldPath::new("metadata.annotations").key(SERVICE_ACCOUNT_NAME_ANNOTATION);
            match meta::annotation(secret, SERVICE_ACCOUNT_NAME_ANNOTATION) {
                None | Some("") => vec![FieldError::required(path, "")],
                Some(_) => Vec::new(),
            }
        }
        "kubernetes.io/dockercfg" => validate_json_key(data, ".dockercfg"),
        "kubernetes.io/dockerconfigjson" => validate_json_key(data, ".dockerconfigjson"),
        "kubernetes.io/basic-auth" if is_missing("username") && is_missing("password") => {
            vec![required_error("username"), required_error("password")]
        }
        "kubernetes.io/ssh-auth" if data.get("ssh-privatekey").is_none_or(json::is_empty) => {
            vec![required_error("ssh-privatekey")]
        }
        "kubernetes.io/tls" => ["tls.crt", "tls.key"]
            .into_iter()
            .filter(|it| is_missing(it))
            .map(required_error)
            .collect(),
        _ => Vec::new(),
    }
}

fn validate_json_key(data: &Value, key: &str) -> Vec<FieldError> {
    let path = FieldPath::new("data").key(key);
    let Some(encoded) = data.get(key).and_then(Value::as_str) else {
        return vec![FieldError::required(path, "")];
    };
    let parsed = base64::engine::general_purpose::STANDARD
        .decode(encoded)
        .ok()
        .and_then(|it| kactor_json::parse(&it).ok());
    match parsed {
        Some(Value::Object(_) | Value::Null) => Vec::new(),
        // The value is secret, so it must not appear in the message.
        _ => vec![FieldError::invalid(
            path,
            "<secret contents redacted>",
            "must be a valid JSON object",
        )],
    }
}

fn validate_update(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    errors.extend(meta::validate::validate_immutable(new, old, "type", &FieldPath::new("type")));
    errors.extend(validate_immutable_data(new, old, &["data"]));
    errors
}
