//! Parses and validates a conversion webhook's response. The webhook may not change an object's identity, and in the
//! metadata it may change only labels and annotations.

use kactor_json::Value;
use kactor_objects::field_error::{FieldError, FieldPath};
use kactor_objects::{json, labels, meta};

const GROUP: &str = "apiextensions.k8s.io";

/// A response that is not a successful ConversionReview. The messages in this file are upstream's.
#[derive(Debug, thiserror::Error)]
pub(super) enum ResponseError {
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("no response provided")]
    Absent,
    #[error("expected webhook response of {expected}, got {actual}")]
    WrongKind { expected: String, actual: String },
    #[error("expected response.uid={expected:?}, got {actual:?}")]
    WrongUid { expected: String, actual: String },
    #[error("response.result.status was '{status}', not 'Success'")]
    Unsuccessful { status: String },
    /// The webhook's own explanation.
    #[error("{message}")]
    Rejected { message: String },
}

/// Converted objects that do not correspond to the originals.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConvertedObjectError {
    #[error("returned {actual} objects, expected {expected}")]
    WrongCount { expected: usize, actual: usize },
    #[error(
        "returned invalid object at index {index}: invalid groupVersion (expected {expected}, received {actual})"
    )]
    WrongVersion { index: usize, expected: String, actual: String },
    #[error("returned invalid object: must have the same {label}: {before} != {after}")]
    ChangedIdentity { label: &'static str, before: String, after: String },
    #[error("returned invalid metadata: {0}")]
    Metadata(#[from] MetadataError),
}

/// Invalid labels or annotations, as `field` says.
#[derive(Debug, thiserror::Error)]
pub(super) enum MetadataError {
    #[error("invalid metadata.{field} of type {type_name} in converted object")]
    NotAMap { field: &'static str, type_name: &'static str },
    #[error("metadata.{field}[{key}] must be a string, but is {type_name} in converted object")]
    NotAString { field: &'static str, key: String, type_name: &'static str },
    #[error("{}", join_errors(.0))]
    InvalidEntries(Vec<FieldError>),
}

/// Formats an object's type as Go does: `example.com/v1, Kind=Widget`.
pub(super) fn group_version_kind(object: &Value) -> String {
    format!("{}, Kind={}", meta::api_version(object), meta::kind(object))
}

/// Returns the converted objects of a ConversionReview response.
pub(super) fn parse(body: &[u8], version: &str, uid: &str) -> Result<Vec<Value>, ResponseError> {
    let review = kactor_json::parse(body)?;
    let response = json::get(&review, "response");
    if response.is_null() {
        return Err(ResponseError::Absent);
    }
    // v1beta1 webhooks are not required to set these.
    if version == "v1" {
        let (expected, actual) =
            (format!("{GROUP}/v1, Kind=ConversionReview"), group_version_kind(&review));
        if actual != expected {
            return Err(ResponseError::WrongKind { expected, actual });
        }
        let actual = json::text(response, "uid");
        if actual != uid {
            return Err(ResponseError::WrongUid {
                expected: uid.to_owned(),
                actual: actual.to_owned(),
            });
        }
    }
    match (json::text(response, "result.status"), json::text(response, "result.message")) {
        ("Success", _) => Ok(json::list(response, "convertedObjects").to_vec()),
        (status, "") => Err(ResponseError::Unsuccessful { status: status.to_owned() }),
        (_, message) => Err(ResponseError::Rejected { message: message.to_owned() }),
    }
}

/// Validates the converted objects and restores their original metadata.
pub(super) fn validate(
    mut converted: Vec<Value>,
    originals: &[Value],
    desired_version: &str,
) -> Result<Vec<Value>, ConvertedObjectError> {
    if converted.len() != originals.len() {
        let (expected, actual) = (originals.len(), converted.len());
        return Err(ConvertedObjectError::WrongCount { expected, actual });
    }
    for (index, (new, old)) in converted.iter_mut().zip(originals).enumerate() {
        let actual = meta::api_version(new);
        if actual != desired_version {
            let (expected, actual) = (desired_version.to_owned(), actual.to_owned());
            return Err(ConvertedObjectError::WrongVersion { index, expected, actual });
        }
        check_identity(new, old)?;
        restore_metadata(new, old)?;
    }
    Ok(converted)
}

fn check_identity(new: &Value, old: &Value) -> Result<(), ConvertedObjectError> {
    for (label, field) in [
        ("kind", "kind"),
        ("name", "metadata.name"),
        ("namespace", "metadata.namespace"),
        ("UID", "metadata.uid"),
    ] {
        let (before, after) = (json::text(old, field), json::text(new, field));
        if before != after {
            let (before, after) = (before.to_owned(), after.to_owned());
            return Err(ConvertedObjectError::ChangedIdentity { label, before, after });
        }
    }
    Ok(())
}

fn restore_metadata(new: &mut Value, old: &Value) -> Result<(), MetadataError> {
    let mut metadata = json::get(old, "metadata").clone();
    for field in ["labels", "annotations"] {
        let (actual, original) = (&new["metadata"][field], &metadata[field]);
        if actual.is_null() {
            json::remove(&mut metadata, field);
            continue;
        }
        let Some(entries) = actual.as_object() else {
            return Err(MetadataError::NotAMap { field, type_name: go_type_name(actual) });
        };
        if let Some((key, value)) = entries.iter().find(|(_, it)| !it.is_string()) {
            let (key, type_name) = (key.to_string(), go_type_name(value));
            return Err(MetadataError::NotAString { field, key, type_name });
        }
        if actual != original {
            check_entries(field, new)?;
        }
        let actual = actual.clone();
        json::set(&mut metadata, field, actual);
    }
    json::set(new, "metadata", metadata);
    Ok(())
}

/// Validates changed labels and annotations like those written by a client.
fn check_entries(field: &str, new: &Value) -> Result<(), MetadataError> {
    let path = FieldPath::new("metadata").child(field);
    let errors = match field {
        "labels" => labels::validate_labels(meta::labels(new), &path),
        _ => meta::validate::annotations(new, &path),
    };
    if errors.is_empty() { Ok(()) } else { Err(MetadataError::InvalidEntries(errors)) }
}

fn join_errors(errors: &[FieldError]) -> String {
    let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
    match errors.as_slice() {
        [error] => error.clone(),
        errors => format!("[{}]", errors.join(", ")),
    }
}

/// Returns Go's type name for a JSON value, as used in upstream's messages.
fn go_type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "<nil>",
        Value::Bool(_) => "bool",
        Value::Number(it) if it.is_f64() => "float64",
        Value::Number(_) => "int64",
        Value::String(_) => "string",
        Value::Array(_) => "[]interface {}",
        Value::Object(_) => "map[string]interface {}",
    }
}
