//! Validates a container's `env` and `envFrom`: variable names, and exactly one source for each value.

use kactor_json::Value;

use super::super::field_refs::{self, FieldRefContext};
use super::VolumesByName;
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::names;

pub(super) fn validate(
    container: &Value,
    volumes: &VolumesByName<'_>,
    path: &FieldPath,
) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (index, it) in json::list(container, "env").iter().enumerate() {
        let path = path.child("env").index(index);
        let name = json::text(it, "name");
        if name.is_empty() {
            errors.push(FieldError::required(path.child("name"), ""));
        } else {
            let messages = names::environment_variable(name);
            errors.extend(FieldError::each_invalid(&path.child("name"), name, messages));
        }
        errors.extend(validate_value_from(it, volumes, &path.child("valueFrom")));
    }
    for (index, it) in json::list(container, "envFrom").iter().enumerate() {
        errors.extend(validate_env_from(it, &path.child("envFrom"), index));
    }
    errors
}

/// Validates an `envFrom` entry, which imports all keys of a ConfigMap or Secret with an optional prefix.
fn validate_env_from(source: &Value, list_path: &FieldPath, index: usize) -> Vec<FieldError> {
    let (mut errors, path) = (Vec::new(), list_path.index(index));
    let prefix = json::text(source, "prefix");
    if !prefix.is_empty() {
        let messages = names::environment_variable(prefix);
        errors.extend(FieldError::each_invalid(&path.child("prefix"), prefix, messages));
    }
    let present: Vec<&str> = ["configMapRef", "secretRef"]
        .into_iter()
        .filter(|it| !json::get(source, it).is_null())
        .collect();
    for source_field in &present {
        let (name, path) =
            (json::text(json::get(source, source_field), "name"), path.child(source_field));
        match name {
            "" => errors.push(FieldError::required(path.child("name"), "")),
            _ => {
                let messages = names::dns1123_subdomain(name);
                errors.extend(FieldError::each_invalid(&path.child("name"), name, messages));
            }
        }
    }
    let detail = match present.len() {
        0 => "must specify one of: `configMapRef` or `secretRef`",
        1 => return errors,
        _ => "may not have more than one field specified at a time",
    };
    errors.push(FieldError::invalid(list_path.clone(), "", detail));
    errors
}

fn validate_value_from(
    variable: &Value,
    volumes: &VolumesByName<'_>,
    path: &FieldPath,
) -> Vec<FieldError> {
    let source = json::get(variable, "valueFrom");
    if source.is_null() {
        return Vec::new();
    }
    let mut errors = Vec::new();
    let mut n_sources = 0;
    for (source_field, reference) in json::entries(source, "") {
        let path = path.child(source_field);
        errors.extend(match source_field {
            "fieldRef" => field_refs::validate_field_ref(reference, field_refs::ENV_FIELDS, &path),
            "resourceFieldRef" => {
                field_refs::validate_resource_field_ref(reference, FieldRefContext::Env, &path)
            }
            "configMapKeyRef" | "secretKeyRef" => validate_key_ref(reference, &path),
            "fileKeyRef" => validate_file_key_ref(reference, volumes, &path),
            _ => continue,
        });
        n_sources += 1;
    }
    let detail = match n_sources {
        0 => {
            "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef`, `secretKeyRef` or `fileKeyRef`"
        }
        _ if !json::text(variable, "value").is_empty() => {
            "may not be specified when `value` is not empty"
        }
        1 => return errors,
        _ => "may not have more than one field specified at a time",
    };
    errors.push(FieldError::invalid(path.clone(), "", detail));
    errors
}

fn validate_key_ref(reference: &Value, path: &FieldPath) -> Vec<FieldError> {
    let (name, key) = (json::text(reference, "name"), json::text(reference, "key"));
    let mut errors =
        FieldError::each_invalid(&path.child("name"), name, names::dns1123_subdomain(name));
    match key {
        "" => errors.push(FieldError::required(path.child("key"), "")),
        _ => {
            let messages = names::config_key(key);
            errors.extend(FieldError::each_invalid(&path.child("key"), key, messages));
        }
    }
    errors
}

/// Validates a `fileKeyRef`: a variable from a file that an init container wrote to an emptyDir.
fn validate_file_key_ref(
    reference: &Value,
    volumes: &VolumesByName<'_>,
    path: &FieldPath,
) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for field in ["key", "path", "volumeName"] {
        if json::text(reference, field).is_empty() {
            errors.push(FieldError::required(path.child(field), ""));
        }
    }
    let (key, file) = (json::text(reference, "key"), json::text(reference, "path"));
    if !key.is_empty() {
        let messages = names::environment_variable(key);
        errors.extend(FieldError::each_invalid(&path.child("key"), key, messages));
    }
    if file.split('/').any(|it| it == "..") {
        errors.push(FieldError::invalid(path.child("path"), file, "must not contain '..'"));
    }
    let (name, path) = (json::text(reference, "volumeName"), path.child("volumeName"));
    if !name.is_empty() {
        errors.extend(FieldError::check(&path, name, names::dns1123_label));
    }
    match volumes.get(name) {
        None => errors.push(FieldError::not_found(path, name)),
        Some(it) if json::get(it, "emptyDir").is_null() => {
            let detail = "referenced volume must be of type emptyDir";
            errors.push(FieldError::invalid(path, name, detail));
        }
        Some(_) => {}
    }
    errors
}
