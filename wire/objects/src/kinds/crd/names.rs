//! Validates the requested and the accepted names of a CRD.

use kactor_json::Value;

use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::names;

/// Checks that the names required in the spec are present.
pub(super) fn validate_required(names: &Value, path: &FieldPath) -> Vec<FieldError> {
    ["plural", "singular", "kind", "listKind"]
        .iter()
        .filter(|it| json::text(names, it).is_empty())
        .map(|it| FieldError::required(path.child(it), ""))
        .collect()
}

/// Checks the syntax of the names that are present.
pub(super) fn validate_syntax(names: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for field in ["plural", "singular"] {
        errors.extend(validate_optional_dns_label(json::text(names, field), path.child(field)));
    }
    for field in ["kind", "listKind"] {
        let name = json::text(names, field);
        let messages = names::dns1035_label(&name.to_lowercase());
        if !name.is_empty() && !messages.is_empty() {
            let detail = "may have mixed case, but should otherwise match: ";
            let detail = format!("{detail}{}", messages.join(","));
            errors.push(FieldError::invalid(path.child(field), name, detail));
        }
    }
    errors.extend(validate_dns_labels(names, "shortNames", path));
    let (kind, list_kind) = (json::text(names, "kind"), json::text(names, "listKind"));
    if !kind.is_empty() && kind == list_kind {
        let detail = "kind and listKind may not be the same";
        errors.push(FieldError::invalid(path.child("listKind"), list_kind, detail));
    }
    errors.extend(validate_dns_labels(names, "categories", path));
    errors
}

fn validate_dns_labels(names: &Value, field: &str, path: &FieldPath) -> Vec<FieldError> {
    let labels = json::list(names, field).iter().enumerate();
    labels
        .filter_map(|(index, it)| validate_dns_label(it.as_str()?, path.child(field).index(index)))
        .collect()
}

/// Checks that the name is empty or a DNS-1035 label.
pub(super) fn validate_optional_dns_label(text: &str, path: FieldPath) -> Option<FieldError> {
    if text.is_empty() { None } else { validate_dns_label(text, path) }
}

pub(super) fn validate_dns_label(text: &str, path: FieldPath) -> Option<FieldError> {
    let messages = names::dns1035_label(text);
    (!messages.is_empty()).then(|| FieldError::invalid(path, text, messages.join(",")))
}
