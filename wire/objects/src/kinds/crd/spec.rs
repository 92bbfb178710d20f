//! Validates a CRD in upstream's order (apiextensions-apiserver, pkg/apis/apiextensions/validation).
//!
//! Upstream validates the parts that all versions share only once, at a top-level path. For example, errors in the
//! schema of a single version are reported at `spec.validation`. Clients depend on these messages.

use std::collections::BTreeSet;

use kactor_json::Value;

use super::{ESTABLISHED, conversion, has_condition, names, version};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::names::dns1123_subdomain;

/// The fields of a version, each with the name that errors use when all versions have the same value.
const VERSION_FIELDS: [(&str, &str); 4] = [
    ("schema", "validation"),
    ("subresources", "subresources"),
    ("additionalPrinterColumns", "additionalPrinterColumns"),
    ("selectableFields", "selectableFields"),
];
const APPROVAL_ANNOTATION: &str = "api-approved.kubernetes.io";

/// Validation for both create and update.
pub(super) fn validate(crd: &Value) -> Vec<FieldError> {
    let (spec, path) = (json::get(crd, "spec"), FieldPath::new("spec"));
    let mut errors = Vec::new();
    errors.extend(validate_group(spec, &path));
    errors.extend(validate_scope(spec, &path));
    errors.extend(validate_versions(spec, &path));
    let names_path = path.child("names");
    errors.extend(names::validate_required(json::get(spec, "names"), &names_path));
    errors.extend(names::validate_syntax(json::get(spec, "names"), &names_path));
    errors.extend(validate_shared_fields(spec, &path));
    errors.extend(conversion::validate(json::get(spec, "conversion"), &path.child("conversion")));
    errors.extend(validate_status(crd));
    errors.extend(validate_stored_versions(crd));
    if json::is_true(spec, "preserveUnknownFields") {
        let detail = "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead";
        errors.push(FieldError::invalid(path.child("preserveUnknownFields"), true, detail));
    }
    errors
}

/// The object name must be `<plural>.<group>`.
pub(super) fn validate_create(crd: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let name = meta::name(crd);
    let (plural, group) = (json::text(crd, "spec.names.plural"), json::text(crd, "spec.group"));
    if !name.is_empty() && name != format!("{plural}.{group}") {
        let detail = "must be spec.names.plural+\".\"+spec.group";
        errors.push(FieldError::invalid(FieldPath::new("metadata.name"), name, detail));
    }
    errors.extend(validate_approval(crd));
    errors
}

pub(super) fn validate_update(new: &Value, old: &Value) -> Vec<FieldError> {
    let is_established = has_condition(old, ESTABLISHED);
    // These fields determine the storage location and the kind of the stored objects.
    let immutable = [
        ("spec.scope", is_established),
        ("spec.names.kind", is_established),
        ("spec.group", true),
        ("spec.names.plural", true),
    ];
    let mut errors: Vec<FieldError> = immutable
        .iter()
        .filter(|(_, is_immutable)| *is_immutable)
        .filter_map(|(field, _)| {
            meta::validate::validate_immutable(new, old, field, &FieldPath::new(field))
        })
        .collect();
    if is_established {
        errors.extend(conversion::validate_ca_bundle_update(new, old));
    }
    if meta::annotation(new, APPROVAL_ANNOTATION) != meta::annotation(old, APPROVAL_ANNOTATION) {
        errors.extend(validate_approval(new));
    }
    errors
}

pub(super) fn validate_status(crd: &Value) -> Vec<FieldError> {
    let accepted = json::get(crd, "status.acceptedNames");
    names::validate_syntax(accepted, &FieldPath::new("status.acceptedNames"))
}

fn validate_group(spec: &Value, path: &FieldPath) -> Option<FieldError> {
    let (group, path) = (json::text(spec, "group"), path.child("group"));
    if group.is_empty() {
        return Some(FieldError::required(path, ""));
    }
    let messages = dns1123_subdomain(group);
    if !messages.is_empty() {
        return Some(FieldError::invalid(path, group, messages.join(",")));
    }
    let detail = "should be a domain with at least one dot";
    (!group.contains('.')).then(|| FieldError::invalid(path, group, detail))
}

fn validate_scope(spec: &Value, path: &FieldPath) -> Option<FieldError> {
    let path = path.child("scope");
    match json::text(spec, "scope") {
        "Cluster" | "Namespaced" => None,
        "" => Some(FieldError::required(path, "")),
        other => Some(FieldError::not_supported(path, other, &["Cluster", "Namespaced"])),
    }
}

fn validate_versions(spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    let (versions, versions_path) = (json::list(spec, "versions"), path.child("versions"));
    let mut errors = Vec::new();
    for (index, it) in versions.iter().enumerate() {
        if json::get(it, "schema.openAPIV3Schema").is_null() {
            let path = versions_path.index(index).child("schema.openAPIV3Schema");
            errors.push(FieldError::required(path, "schemas are required"));
        }
    }
    let per_version: Vec<_> = VERSION_FIELDS
        .iter()
        .filter(|(field, _)| !is_same_in_all_versions(versions, field))
        .collect();
    for (index, it) in versions.iter().enumerate() {
        let path = versions_path.index(index);
        errors.extend(names::validate_dns_label(json::text(it, "name"), path.child("name")));
        errors.extend(version::validate_deprecation(it, &path.child("deprecationWarning")));
        for (field, _) in &per_version {
            let has_status = version::has_status(it);
            errors.extend(version::validate_field(field, it, has_status, &path.child(field)));
        }
    }
    let names: Vec<&str> = versions.iter().map(|it| json::text(it, "name")).collect();
    let value = json::get(spec, "versions");
    if names.iter().collect::<BTreeSet<_>>().len() < names.len() {
        let detail = "must contain unique version names";
        errors.push(FieldError::invalid(versions_path.clone(), value.clone(), detail));
    }
    if versions.iter().filter(|it| json::is_true(it, "storage")).count() != 1 {
        let detail = "must have exactly one version marked as storage version";
        errors.push(FieldError::invalid(versions_path, value.clone(), detail));
    }
    if let Some(first) = names.first() {
        errors.extend(names::validate_optional_dns_label(first, path.child("version")));
    }
    errors
}

fn is_same_in_all_versions(versions: &[Value], field: &str) -> bool {
    versions.windows(2).all(|it| json::get(&it[0], field) == json::get(&it[1], field))
}

fn validate_shared_fields(spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    let versions = json::list(spec, "versions");
    let Some(first) = versions.first() else { return Vec::new() };
    let has_status = versions.iter().any(version::has_status);
    let shared =
        VERSION_FIELDS.iter().filter(|(field, _)| is_same_in_all_versions(versions, field));
    let errors = shared.flat_map(|(field, shared_name)| {
        version::validate_field(field, first, has_status, &path.child(shared_name))
    });
    errors.collect()
}

/// A version in which objects may still be stored must remain in `spec.versions`.
fn validate_stored_versions(crd: &Value) -> Vec<FieldError> {
    let path = FieldPath::new("status.storedVersions");
    let stored = json::list(crd, "status.storedVersions");
    if stored.is_empty() {
        let detail = "must have at least one stored version";
        return vec![FieldError::invalid(path, Value::Array(Vec::new()), detail)];
    }
    let versions = json::list(crd, "spec.versions").iter();
    let versions: BTreeSet<&str> = versions.map(|it| json::text(it, "name")).collect();
    let mut errors = Vec::new();
    let mut stored_names: BTreeSet<&str> = stored.iter().map(|it| json::text(it, "")).collect();
    let storage = json::list(crd, "spec.versions").iter().filter(|it| it["storage"] == true);
    if let Some(name) = storage.map(|it| json::text(it, "name")).find(|it| !stored_names.remove(it))
    {
        let detail = format!("must have the storage version {name}");
        errors.push(FieldError::invalid(path.clone(), stored.to_vec(), detail));
    }
    for (index, it) in stored.iter().enumerate() {
        let name = it.as_str().unwrap_or_default();
        if !versions.contains(name) {
            let detail = format!(
                "missing from spec.versions; {name} was previously a storage version, and must remain in spec.versions until a storage migration ensures no data remains persisted in {name} and removes {name} from status.storedVersions"
            );
            errors.push(FieldError::invalid(path.index(index), name, detail));
        }
    }
    errors
}

/// A CRD in a Kubernetes-owned group must link to its API review, or state that it is unapproved.
fn validate_approval(crd: &Value) -> Option<FieldError> {
    let group = json::text(crd, "spec.group");
    let is_in_domain = |domain: &str| {
        group.strip_suffix(domain).is_some_and(|it| it.is_empty() || it.ends_with('.'))
    };
    if !is_in_domain("k8s.io") && !is_in_domain("kubernetes.io") {
        return None;
    }
    let path = FieldPath::new("metadata.annotations").key(APPROVAL_ANNOTATION);
    let rule = format!("protected groups must have approval annotation \"{APPROVAL_ANNOTATION}\"");
    let see_also = "see https://github.com/kubernetes/enhancements/pull/1111";
    let text = meta::annotation(crd, APPROVAL_ANNOTATION).unwrap_or_default();
    let is_url = text.split_once("://").is_some_and(|(scheme, rest)| {
        !scheme.is_empty() && !rest.is_empty() && !rest.starts_with('/')
    });
    match text {
        "" => Some(FieldError::required(path, format!("{rule}, {see_also}"))),
        _ if is_url || text.starts_with("unapproved") => None,
        _ => {
            let detail = "with either a URL or a reason starting with \"unapproved\"";
            Some(FieldError::invalid(path, text, format!("{rule} {detail}, {see_also}")))
        }
    }
}
