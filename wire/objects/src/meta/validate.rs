//! Metadata validation for every kind, on create and on update.

use std::collections::BTreeSet;

use kactor_json::Value;

use crate::descriptor::{Kind, split_api_version};
use crate::field_error::{FieldError, FieldPath, quote};
use crate::json;
use crate::labels;
use crate::meta;
use crate::names;

pub use crate::annotations::validate as annotations;

pub const FIELD_IS_IMMUTABLE: &str = "field is immutable";

/// Validates the metadata of a new object. Any generated name must already be set.
pub fn validate_create(kind: &Kind, object: &Value) -> Vec<FieldError> {
    let path = FieldPath::new("metadata");
    let mut errors = Vec::new();
    let (name, prefix) = (meta::name(object), meta::generate_name(object));
    if !prefix.is_empty() {
        for detail in (kind.strategy.validate_name)(&mask_trailing_dash(prefix)) {
            errors.push(FieldError::invalid(path.child("generateName"), prefix, detail));
        }
    }
    if name.is_empty() {
        errors.push(FieldError::required(path.child("name"), "name or generateName is required"));
    } else {
        for detail in (kind.strategy.validate_name)(name) {
            errors.push(FieldError::invalid(path.child("name"), name, detail));
        }
    }
    let namespace = meta::namespace(object);
    if !kind.is_namespaced() {
        if !namespace.is_empty() {
            let detail = "not allowed on this type";
            errors.push(FieldError::forbidden(path.child("namespace"), detail));
        }
    } else if namespace.is_empty() {
        errors.push(FieldError::required(path.child("namespace"), ""));
    } else {
        for detail in names::dns1123_label(namespace) {
            errors.push(FieldError::invalid(path.child("namespace"), namespace, detail));
        }
    }
    errors.extend(validate_common(kind, object, &path));
    errors
}

/// Validates the metadata of an update against the stored object.
pub fn validate_update(kind: &Kind, new: &Value, old: &Value) -> Vec<FieldError> {
    let path = FieldPath::new("metadata");
    let mut errors = Vec::new();
    if meta::is_terminating(old) {
        let existing: BTreeSet<&str> = meta::finalizers(old).into_iter().collect();
        let mut added = meta::finalizers(new);
        added.retain(|it| !existing.contains(it));
        added.sort_unstable();
        if !added.is_empty() {
            let added: Vec<String> = added.into_iter().map(quote).collect();
            let detail = format!(
                "no new finalizers can be added if the object is being deleted, found new finalizers []string{{{}}}",
                added.join(", ")
            );
            errors.push(FieldError::forbidden(path.child("finalizers"), detail));
        }
    }
    for field in [
        "name",
        "namespace",
        "uid",
        "creationTimestamp",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
    ] {
        let field_path = path.child(field);
        errors.extend(validate_immutable(new, old, field_path.as_str(), &field_path));
    }
    errors.extend(validate_common(kind, new, &path));
    errors
}

/// Returns an error at `path` unless `field` is equal in both objects. An absent field equals an empty one. A removed
/// string is reported as an empty string, and any other removed value as null.
pub fn validate_immutable(
    new: &Value,
    old: &Value,
    field: &str,
    path: &FieldPath,
) -> Option<FieldError> {
    let (new, old) = (json::get(new, field), json::get(old, field));
    let is_equal = new == old || (json::is_empty(new) && json::is_empty(old));
    let reported = match (new, old) {
        (Value::Null, Value::String(_)) => Value::String(String::new().into()),
        _ => new.clone(),
    };
    (!is_equal).then(|| FieldError::invalid(path.clone(), reported, FIELD_IS_IMMUTABLE))
}

/// A `generateName` prefix may end in a dash, because a suffix follows. Replaces the dash with a letter for validation.
/// For the same reason, `.` and `..` are valid prefixes of a path segment.
fn mask_trailing_dash(prefix: &str) -> String {
    match prefix.strip_suffix('-') {
        Some("") => "a".to_owned(),
        Some(rest) => format!("{rest}a"),
        None if matches!(prefix, "." | "..") => format!("{prefix}a"),
        None => prefix.to_owned(),
    }
}

fn validate_common(kind: &Kind, object: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let generation = meta::generation(object);
    if generation < 0 {
        errors.push(FieldError::invalid(
            path.child("generation"),
            generation,
            "must be greater than or equal to 0",
        ));
    }
    errors.extend(labels::validate_labels(meta::labels(object), &path.child("labels")));
    errors.extend(annotations(object, &path.child("annotations")));
    errors.extend(validate_owner_references(object, &path.child("ownerReferences")));
    errors.extend(validate_finalizers(kind, object, &path.child("finalizers")));
    errors
}

/// Validates the metadata of a PVC or ResourceClaim template, which may have only labels and annotations. `path` is the
/// path of the metadata.
pub(crate) fn validate_template_metadata(template: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = annotations(template, &path.child("annotations"));
    errors.extend(labels::validate_labels(meta::labels(template), &path.child("labels")));
    for (field, value) in json::entries(template, "metadata") {
        if !matches!(field, "annotations" | "labels") && !json::is_empty(value) {
            let field = if field == "uid" { "uID" } else { field }; // Upstream's error spells the field `uID`.
            errors.push(FieldError::forbidden(path.child(field), "cannot be set"));
        }
    }
    errors
}

fn validate_owner_references(object: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let mut controller: Option<String> = None;
    let mut references_to_report = Some(json::get(object, "metadata.ownerReferences"));
    for it in json::list(object, "metadata.ownerReferences") {
        let api_version = json::text(it, "apiVersion");
        if split_api_version(api_version).1.is_empty() {
            errors.push(FieldError::invalid(
                path.child("apiVersion"),
                api_version,
                "version must not be empty",
            ));
        }
        for field in ["kind", "name", "uid"] {
            if json::text(it, field).is_empty() {
                errors.push(FieldError::invalid(path.child(field), "", "must not be empty"));
            }
        }
        if (api_version, json::text(it, "kind")) == ("v1", "Event") {
            let detail = "/v1, Kind=Event is disallowed from being an owner";
            errors.push(FieldError::invalid(path.clone(), it.clone(), detail));
        }
        if json::is_true(it, "controller") {
            let owner = format!("{:.256}/{:.256}", json::text(it, "kind"), json::text(it, "name"));
            match &controller {
                None => controller = Some(owner),
                Some(first) => {
                    let detail = format!(
                        "Only one reference can have Controller set to true. Found \"true\" in references for {first} and {owner}"
                    );
                    // Include the list only in the first error; otherwise the error for each further controller would
                    // copy it again.
                    let references = references_to_report.take().cloned().unwrap_or_default();
                    errors.push(FieldError::invalid(path.clone(), references, detail));
                }
            }
        }
    }
    errors
}

/// The finalizers that Kubernetes defines. All others need a domain prefix.
pub(crate) const STANDARD_FINALIZERS: [&str; 4] =
    ["kubernetes", "orphan", "foregroundDeletion", "customresourcecleanup.apiextensions.k8s.io"];

/// CRDs and custom resources may have finalizers without a domain, which only causes a warning.
fn validate_finalizers(kind: &Kind, object: &Value, path: &FieldPath) -> Vec<FieldError> {
    let finalizers = meta::finalizers(object);
    let mut errors = Vec::new();
    for (index, it) in finalizers.iter().enumerate() {
        for detail in names::qualified_name(it) {
            errors.push(FieldError::invalid(path.clone(), *it, detail));
        }
        let needs_domain = kind.custom.is_none() && kind.group != "apiextensions.k8s.io";
        if needs_domain && !it.contains('/') && !STANDARD_FINALIZERS.contains(it) {
            let detail = "name is neither a standard finalizer name nor is it fully qualified";
            errors.push(FieldError::invalid(path.index(index), *it, detail));
        }
    }
    if finalizers.contains(&"orphan") && finalizers.contains(&"foregroundDeletion") {
        errors.push(FieldError::invalid(
            path.clone(),
            finalizers,
            "finalizer foregroundDeletion and orphan cannot be both set",
        ));
    }
    errors
}
