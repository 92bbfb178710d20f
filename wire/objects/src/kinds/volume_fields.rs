//! Validation and printing shared by PVs and PVCs: access modes, volume mode, StorageClass and storage quantities.

use kactor_json::{Value, json};
pub(super) use kactor_model::well_known::STORAGE_CLASS_ANNOTATION as CLASS_ANNOTATION;

use crate::field_error::{FieldError, FieldPath, quote};
use crate::json;
use crate::meta;
use crate::names;
use crate::quantity;

/// The access modes with their abbreviations, in the order that tables print them.
const ACCESS_MODES: &[(&str, &str)] = &[
    ("ReadWriteOnce", "RWO"),
    ("ReadOnlyMany", "ROX"),
    ("ReadWriteMany", "RWX"),
    ("ReadWriteOncePod", "RWOP"),
];
const READ_WRITE_ONCE_POD: &str = "ReadWriteOncePod";
pub(super) const FILESYSTEM: &str = "Filesystem";

/// Formats access modes like `RWO,ROX`.
pub(super) fn format_access_modes(modes: &[Value]) -> String {
    let is_listed = |mode: &str| modes.iter().any(|it| it.as_str() == Some(mode));
    let short_names: Vec<&str> =
        ACCESS_MODES.iter().filter(|(mode, _)| is_listed(mode)).map(|(_, short)| *short).collect();
    short_names.join(",")
}

/// The StorageClass of a PV or PVC, or an empty string.
pub(super) fn storage_class(object: &Value) -> &str {
    let annotation_class = meta::annotation(object, CLASS_ANNOTATION);
    annotation_class.unwrap_or_else(|| json::text(object, "spec.storageClassName"))
}

/// The Status column of a PV or PVC.
pub(super) fn phase(object: &Value) -> &str {
    match meta::is_terminating(object) {
        true => "Terminating",
        false => json::text(object, "status.phase"),
    }
}

pub(super) fn or_unset(object: &Value, path: &str) -> Value {
    json!(json::get(object, path).as_str().unwrap_or("<unset>"))
}

/// Validates `accessModes`, `volumeMode` and `storageClassName` in a spec.
pub(super) fn validate(spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors =
        validate_access_modes(json::list(spec, "accessModes"), &path.child("accessModes"));
    let class = json::text(spec, "storageClassName");
    if !class.is_empty() {
        let messages = names::dns1123_subdomain(class);
        errors.extend(FieldError::each_invalid(&path.child("storageClassName"), class, messages));
    }
    if let Some(mode) = json::get(spec, "volumeMode").as_str()
        && !matches!(mode, FILESYSTEM | "Block")
    {
        let supported = ["Block", FILESYSTEM];
        errors.push(FieldError::not_supported(path.child("volumeMode"), mode, &supported));
    }
    errors
}

pub(super) fn validate_access_modes(modes: &[Value], path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let supported: Vec<&str> = ACCESS_MODES.iter().map(|(mode, _)| *mode).collect();
    let (mut n_single_pod, mut n_others) = (0, 0);
    for mode in modes.iter().map(|it| it.as_str().unwrap_or("")) {
        if mode == READ_WRITE_ONCE_POD {
            n_single_pod += 1;
        } else if supported.contains(&mode) {
            n_others += 1;
        } else {
            errors.push(FieldError::not_supported(path.clone(), mode, &supported));
        }
    }
    if n_single_pod > 0 && n_others > 0 {
        let detail = "may not use ReadWriteOncePod with other access modes";
        errors.push(FieldError::forbidden(path.clone(), detail));
    }
    errors
}

/// Validates a quantity that must be greater than zero.
pub(super) fn validate_positive(amount: &Value, path: &FieldPath) -> Option<FieldError> {
    match quantity::from_json(amount) {
        Ok(it) if it.is_zero() || it.is_negative() => {
            let detail = "must be greater than zero";
            Some(FieldError::invalid(path.clone(), it.to_string(), detail))
        }
        Ok(_) => None,
        Err(detail) => Some(FieldError::invalid(path.clone(), amount.clone(), detail.to_string())),
    }
}

/// Validates a resource list in a status. Quantities must not be negative.
pub(super) fn validate_non_negative(amounts: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (name, amount) in json::entries(amounts, "") {
        let path = path.key(name);
        match quantity::from_json(amount) {
            Ok(it) if it.is_negative() => {
                let detail = "must be a valid resource quantity";
                errors.push(FieldError::invalid(path, it.to_string(), detail));
            }
            Ok(_) => {}
            Err(detail) => {
                errors.push(FieldError::invalid(path, amount.clone(), detail.to_string()))
            }
        }
    }
    errors
}

/// Warns about a fractional byte value, usually `m` written for `M`.
pub(super) fn fractional_bytes_warning(amounts: &Value, path: &FieldPath) -> Option<String> {
    let amount = quantity::from_json(amounts.get("storage")?).ok().filter(|it| !it.is_integer())?;
    let (path, amount) = (path.key("storage"), quote(&amount.to_string()));
    Some(format!("{path}: fractional byte value {amount} is invalid, must be an integer"))
}
