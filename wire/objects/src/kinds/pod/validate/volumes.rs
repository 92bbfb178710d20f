//! Validates a pod's volumes: unique names, exactly one source each, and the fields of that source.

use std::collections::BTreeSet;

use kactor_json::Value;

use super::certificates;
use super::containers::VolumesByName;
use super::field_refs;
use super::spec_owner::SpecOwner;
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::kinds::persistent_volume::sources::{self, SourceOwner};
use crate::kinds::{csi_driver, persistent_volume_claim};
use crate::meta;
use crate::names;
use crate::quantity;

/// The volume source fields, in upstream's order. If several sources are set, the first is validated and the others are
/// rejected.
const SOURCES: &[&str] = &[
    "emptyDir",
    "hostPath",
    "gitRepo",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "secret",
    "nfs",
    "iscsi",
    "glusterfs",
    "flocker",
    "persistentVolumeClaim",
    "rbd",
    "cinder",
    "cephfs",
    "quobyte",
    "downwardAPI",
    "fc",
    "flexVolume",
    "configMap",
    "azureFile",
    "vsphereVolume",
    "photonPersistentDisk",
    "portworxVolume",
    "azureDisk",
    "storageos",
    "projected",
    "scaleIO",
    "csi",
    "ephemeral",
    "image",
];
const MODE_MAX: i64 = 0o777;
const TOKEN_SECONDS_MIN: i64 = 600;

/// Returns the valid volumes, and the errors of the others.
pub(super) fn validate<'a>(
    volumes: &'a [Value],
    owner: SpecOwner<'_>,
    path: &FieldPath,
) -> (VolumesByName<'a>, Vec<FieldError>) {
    let pod_name = match owner {
        // An invalid pod name is reported separately.
        SpecOwner::Pod { name } if names::dns1123_subdomain(name).is_empty() => Some(name),
        _ => None,
    };
    let ephemeral = volumes.iter().filter(|it| !json::get(it, "ephemeral").is_null());
    let claim_name = |volume: &Value| Some(format!("{}-{}", pod_name?, json::text(volume, "name")));
    let created_claims: BTreeSet<String> = ephemeral.filter_map(claim_name).collect();
    let (mut valid, mut errors) = (VolumesByName::new(), Vec::new());
    for (index, volume) in volumes.iter().enumerate() {
        let (path, name, initial_error_count) =
            (path.index(index), json::text(volume, "name"), errors.len());
        errors.extend(FieldError::check_required(volume, "name", &path, names::dns1123_label));
        if valid.contains_key(name) {
            errors.push(FieldError::duplicate(path.child("name"), name));
        }
        errors.extend(validate_sources(volume, owner, &path));
        if !name.is_empty()
            && !json::get(volume, "ephemeral").is_null()
            && let Some(claim) = claim_name(volume)
        {
            let messages = names::dns1123_subdomain(&claim).into_iter();
            let messages = messages.map(|detail| format!("PVC name {claim:?}: {detail}")).collect();
            errors.extend(FieldError::each_invalid(&path.child("name"), name, messages));
        }
        if errors.len() == initial_error_count {
            valid.insert(name, volume);
        }
        let field = "persistentVolumeClaim.claimName";
        if created_claims.contains(json::text(volume, field)) {
            let detail = "must not reference a PVC that gets created for an ephemeral volume";
            errors.push(FieldError::invalid(path.child(field), json::text(volume, field), detail));
        }
    }
    (valid, errors)
}

fn validate_sources(volume: &Value, owner: SpecOwner<'_>, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (index, source_type) in SOURCES.iter().filter(|it| volume.get(**it).is_some()).enumerate() {
        match index {
            0 => errors.extend(validate_source(
                source_type,
                json::get(volume, source_type),
                owner,
                path,
            )),
            _ => errors.push(sources::extra_source_error(source_type, path)),
        }
    }
    let name = json::text(volume, "name");
    if sources::is_iscsi_name_too_long(name, json::get(volume, "iscsi")) {
        errors.push(FieldError::invalid(path.child("name"), name, sources::ISCSI_NAME_TOO_LONG));
    }
    errors
}

fn validate_source(
    source_type: &str,
    source: &Value,
    owner: SpecOwner<'_>,
    volume_path: &FieldPath,
) -> Vec<FieldError> {
    let path = &volume_path.child(source_type);
    match source_type {
        "emptyDir" => validate_empty_dir(source, path),
        "gitRepo" => {
            let mut errors = validate_required(source, "repository", path);
            errors.extend(FieldError::check_optional(
                source,
                "directory",
                path,
                names::descending_path,
            ));
            errors
        }
        "image" => {
            let fields: &[&str] = if owner == SpecOwner::Template {
                &["pullPolicy"]
            } else {
                &["reference", "pullPolicy"]
            };
            let mut errors = FieldError::missing(source, fields, path);
            errors.extend(FieldError::check_enum(
                source,
                "pullPolicy",
                path,
                super::containers::PULL_POLICIES,
            ));
            errors
        }
        "secret" => {
            let mut errors = validate_required(source, "secretName", path);
            errors.extend(validate_mode_and_items(source, path));
            errors
        }
        "configMap" => {
            let mut errors = validate_required(source, "name", path);
            errors.extend(validate_mode_and_items(source, path));
            errors
        }
        "downwardAPI" => {
            let mut errors: Vec<FieldError> =
                validate_mode(source, "defaultMode", path).into_iter().collect();
            errors.extend(validate_downward_api_items(source, path));
            errors
        }
        "projected" => validate_projected(source, path),
        "persistentVolumeClaim" => validate_required(source, "claimName", path),
        "csi" => validate_csi(source, path),
        "ephemeral" => validate_ephemeral(source, path),
        _ => sources::validate_source(source_type, source, SourceOwner::Pod, volume_path),
    }
}

fn validate_csi(source: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = csi_driver::validate_name(json::text(source, "driver"), &path.child("driver"));
    let secret = json::get(source, "nodePublishSecretRef");
    if !secret.is_null() {
        match json::text(secret, "name") {
            "" => errors.push(FieldError::required(path.child("nodePublishSecretRef.name"), "")),
            name => errors.extend(FieldError::check(
                &path.child("name"),
                name,
                names::dns1123_subdomain,
            )),
        }
    }
    errors
}

fn validate_ephemeral(source: &Value, path: &FieldPath) -> Vec<FieldError> {
    let (template, path) =
        (json::get(source, "volumeClaimTemplate"), path.child("volumeClaimTemplate"));
    match template.is_null() {
        true => vec![FieldError::required(path, "")],
        false => {
            let spec = json::get(template, "spec");
            let mut errors = persistent_volume_claim::validate_spec(spec, &path.child("spec"));
            errors.extend(meta::validate::validate_template_metadata(
                template,
                &path.child("metadata"),
            ));
            errors
        }
    }
}

fn validate_required(source: &Value, field: &str, path: &FieldPath) -> Vec<FieldError> {
    match json::text(source, field) {
        "" => vec![FieldError::required(path.child(field), "")],
        _ => Vec::new(),
    }
}

fn validate_empty_dir(source: &Value, path: &FieldPath) -> Vec<FieldError> {
    let limit = json::get(source, "sizeLimit");
    if limit.is_null() {
        return Vec::new();
    }
    let path = path.child("sizeLimit");
    match quantity::from_json(limit) {
        Ok(it) if it.is_negative() => {
            vec![FieldError::forbidden(path, "SizeLimit field must be a valid resource quantity")]
        }
        Ok(_) => Vec::new(),
        Err(detail) => vec![FieldError::invalid(path, limit.clone(), detail.to_string())],
    }
}

fn validate_projected(source: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors: Vec<FieldError> =
        validate_mode(source, "defaultMode", path).into_iter().collect();
    errors.extend(validate_unique_paths(source, path));
    for (index, it) in json::list(source, "sources").iter().enumerate() {
        let token = json::get(it, "serviceAccountToken");
        if !token.is_null() {
            errors.extend(validate_item_path(token, path));
        }
        let path = path.child("sources").index(index);
        if json::entries(it, "").count() > 1 {
            let detail = "may not specify more than 1 volume type per source";
            errors.push(FieldError::forbidden(path.clone(), detail));
        }
        for (source_type, name) in [("secret", "name"), ("configMap", "name")] {
            let projection = json::get(it, source_type);
            if !projection.is_null() {
                errors.extend(validate_required(projection, name, &path.child(source_type)));
                errors.extend(validate_items(projection, &path.child(source_type)));
            }
        }
        errors.extend(certificates::validate(it, &path));
        for field in certificates::FILE_FIELDS {
            if let Some(file) = json::opt_text(it, field) {
                errors.extend(validate_file_path(file, path.child(field)));
            }
        }
        let downward = json::get(it, "downwardAPI");
        errors.extend(validate_downward_api_items(downward, &path.child("downwardAPI")));
        if !token.is_null() {
            errors.extend(validate_token_projection(token, &path.child("serviceAccountToken")));
        }
    }
    errors
}

/// Reports a duplicate path with the name of the second source that uses it, as Kubernetes does. A downward API source
/// has no name, so the path itself is reported.
fn validate_unique_paths(projected: &Value, path: &FieldPath) -> Vec<FieldError> {
    let (mut errors, mut seen) = (Vec::new(), BTreeSet::new());
    for source in json::list(projected, "sources") {
        for file in certificates::FILE_FIELDS.iter().filter_map(|it| json::opt_text(source, it)) {
            if !seen.insert(file) {
                errors.push(FieldError::invalid(path.clone(), file, "conflicting duplicate paths"));
            }
        }
        for projection in ["secret", "configMap", "downwardAPI"].map(|it| json::get(source, it)) {
            for file in json::list(projection, "items").iter().map(|it| json::text(it, "path")) {
                if !file.is_empty() && !seen.insert(file) {
                    let reported = json::get(projection, "name").as_str().unwrap_or(file);
                    errors.push(FieldError::invalid(
                        path.clone(),
                        reported,
                        "conflicting duplicate paths",
                    ));
                    break; // Further errors of this source would be the same.
                }
            }
        }
    }
    errors
}

fn validate_token_projection(token: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let seconds = json::integer(token, "expirationSeconds").unwrap_or(0);
    if seconds < TOKEN_SECONDS_MIN {
        errors.push(FieldError::invalid(
            path.child("expirationSeconds"),
            seconds,
            "may not specify a duration less than 10 minutes",
        ));
    }
    if seconds > 1 << 32 {
        errors.push(FieldError::invalid(
            path.child("expirationSeconds"),
            seconds,
            "may not specify a duration larger than 2^32 seconds",
        ));
    }
    errors
}

fn validate_mode(source: &Value, field: &str, path: &FieldPath) -> Option<FieldError> {
    let mode = json::integer(source, field)?;
    let detail = "must be a number between 0 and 0777 (octal), both inclusive";
    (!(0..=MODE_MAX).contains(&mode)).then(|| FieldError::invalid(path.child(field), mode, detail))
}

fn validate_mode_and_items(source: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors: Vec<FieldError> =
        validate_mode(source, "defaultMode", path).into_iter().collect();
    errors.extend(validate_items(source, path));
    errors
}

fn validate_items(source: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (index, it) in json::list(source, "items").iter().enumerate() {
        let path = path.child("items").index(index);
        errors.extend(validate_required(it, "key", &path));
        errors.extend(validate_item_path(it, &path));
        errors.extend(validate_mode(it, "mode", &path));
    }
    errors
}

fn validate_downward_api_items(source: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for it in json::list(source, "items") {
        let path = path.clone(); // Upstream's errors do not include the item's index.
        errors.extend(validate_item_path(it, &path));
        errors.extend(validate_mode(it, "mode", &path));
        let has_field_ref = !json::get(it, "fieldRef").is_null();
        let has_resource_field_ref = !json::get(it, "resourceFieldRef").is_null();
        if has_field_ref {
            let path = path.child("fieldRef");
            let reference = json::get(it, "fieldRef");
            errors.extend(field_refs::validate_field_ref(
                reference,
                field_refs::VOLUME_FIELDS,
                &path,
            ));
        } else if has_resource_field_ref {
            let path = path.child("resourceFieldRef");
            let reference = json::get(it, "resourceFieldRef");
            errors.extend(field_refs::validate_resource_field_ref(
                reference,
                field_refs::FieldRefContext::Volume,
                &path,
            ));
        }
        if has_field_ref && has_resource_field_ref {
            let detail = "fieldRef and resourceFieldRef can not be specified simultaneously";
            errors.push(FieldError::invalid(path, "resource", detail));
        } else if !has_field_ref && !has_resource_field_ref {
            let detail = "one of fieldRef and resourceFieldRef is required";
            errors.push(FieldError::required(path, detail));
        }
    }
    errors
}

/// The path of a file in a volume must be relative and must not escape the volume.
fn validate_item_path(item: &Value, path: &FieldPath) -> Vec<FieldError> {
    validate_file_path(json::text(item, "path"), path.child("path"))
}

fn validate_file_path(value: &str, path: FieldPath) -> Vec<FieldError> {
    if value.is_empty() {
        return vec![FieldError::required(path, "")];
    }
    let mut errors = Vec::new();
    if value.starts_with('/') {
        errors.push(FieldError::invalid(path.clone(), value, "must be a relative path"));
    }
    if value.split('/').any(|it| it == "..") {
        errors.push(FieldError::invalid(path.clone(), value, "must not contain '..'"));
    }
    if value.starts_with("..") && !value.starts_with("../") && value != ".." {
        errors.push(FieldError::invalid(path, value, "must not start with '..'"));
    }
    errors
}
