//! Parses and validates a conversion webhook's response. The webhook may not change an object's identity, and in the
//! metadata it may change only labels and annotations.

use kactor_json::Value;
use kactor_objects::field_error::FieldPath;
use kactor_objects::{json, labels, meta};

const GROUP: &str = "apiextensions.k8s.io";

/// Formats an object's type as Go does: `example.com/v1, Kind=Widget`.
pub(super) fn group_version_kind(object: &Value) -> String {
    format!("{}, Kind={}", meta::api_version(object), meta::kind(object))
}

/// Returns the converted objects of a ConversionReview response.
pub(super) fn parse(body: &[u8], version: &str, uid: &str) -> Result<Vec<Value>, String> {
    let review = kactor_json::parse(body).map_err(|it| it.to_string())?;
    let response = json::get(&review, "response");
    if response.is_null() {
        return Err("no response provided".to_owned());
    }
    // v1beta1 webhooks are not required to set these.
    if version == "v1" {
        let (expected, actual) =
            (format!("{GROUP}/v1, Kind=ConversionReview"), group_version_kind(&review));
        if actual != expected {
            return Err(format!("expected webhook response of {expected}, got {actual}"));
        }
        let actual = json::text(response, "uid");
        if actual != uid {
            return Err(format!("expected response.uid={uid:?}, got {actual:?}"));
        }
    }
    match (json::text(response, "result.status"), json::text(response, "result.message")) {
        ("Success", _) => Ok(json::list(response, "convertedObjects").to_vec()),
        (status, "") => Err(format!("response.result.status was '{status}', not 'Success'")),
        (_, message) => Err(message.to_owned()),
    }
}

/// Validates the converted objects and restores their original metadata.
pub(super) fn validate(
    mut converted: Vec<Value>,
    originals: &[Value],
    desired_version: &str,
) -> Result<Vec<Value>, String> {
    if converted.len() != originals.len() {
        return Err(format!("returned {} objects, expected {}", converted.len(), originals.len()));
    }
    for (index, (new, old)) in converted.iter_mut().zip(originals).enumerate() {
        let actual = meta::api_version(new);
        if actual != desired_version {
            return Err(format!(
                "returned invalid object at index {index}: invalid groupVersion (expected {desired_version}, received {actual})"
            ));
        }
        check_identity(new, old).map_err(|cause| format!("returned invalid object: {cause}"))?;
        restore_metadata(new, old)
            .map_err(|cause| format!("returned invalid metadata: {cause}"))?;
    }
    Ok(converted)
}

fn check_identity(new: &Value, old: &Value) -> Result<(), String> {
    for (label, field) in [
        ("kind", "kind"),
        ("name", "metadata.name"),
        ("namespace", "metadata.namespace"),
        ("UID", "metadata.uid"),
    ] {
        let (before, after) = (json::text(old, field), json::text(new, field));
        if before != after {
            return Err(format!("must have the same {label}: {before} != {after}"));
        }
    }
    Ok(())
}

fn restore_metadata(new: &mut Value, old: &Value) -> Result<(), String> {
    let mut metadata = json::get(old, "metadata").clone();
    for field in ["labels", "annotations"] {
        let (actual, original) = (&new["metadata"][field], &metadata[field]);
        if actual.is_null() {
            json::remove(&mut metadata, field);
            continue;
        }
        let Some(entries) = actual.as_object() else {
            let type_name = go_type_name(actual);
            return Err(format!(
                "invalid metadata.{field} of type {type_name} in converted object"
            ));
        };
        if let Some((key, value)) = entries.iter().find(|(_, it)| !it.is_string()) {
            let type_name = go_type_name(value);
            return Err(format!(
                "metadata.{field}[{key}] must be a string, but is {type_name} in converted object"
            ));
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
fn check_entries(field: &str, new: &Value) -> Result<(), String> {
    let path = FieldPath::new("metadata").child(field);
    let errors = match field {
        "labels" => labels::validate_labels(meta::labels(new), &path),
        _ => meta::validate::annotations(new, &path),
    };
    let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
    match errors.as_slice() {
        [] => Ok(()),
        [error] => Err(error.clone()),
        errors => Err(format!("[{}]", errors.join(", "))),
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
