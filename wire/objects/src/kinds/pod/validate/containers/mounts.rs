//! Validates a container's `volumeMounts` and `volumeDevices`.

use std::collections::BTreeSet;

use kactor_json::Value;

use super::VolumesByName;
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::names;

const PROPAGATIONS: &[&str] = &["Bidirectional", "HostToContainer", "None"];
const RECURSIVE_READ_ONLY: &[&str] = &["Disabled", "Enabled", "IfPossible"];

pub(super) fn validate(
    container: &Value,
    volumes: &VolumesByName<'_>,
    path: &FieldPath,
) -> Vec<FieldError> {
    let mut errors = validate_mounts(container, volumes, &path.child("volumeMounts"));
    errors.extend(validate_devices(container, volumes, &path.child("volumeDevices")));
    errors
}

fn validate_mounts(
    container: &Value,
    volumes: &VolumesByName<'_>,
    path: &FieldPath,
) -> Vec<FieldError> {
    let (mut errors, mut seen) = (Vec::new(), BTreeSet::new());
    let devices = json::list(container, "volumeDevices");
    let device_names: BTreeSet<&str> = devices.iter().map(|it| json::text(it, "name")).collect();
    let device_paths: BTreeSet<&str> =
        devices.iter().map(|it| json::text(it, "devicePath")).collect();
    for (index, mount) in json::list(container, "volumeMounts").iter().enumerate() {
        // Upstream reports subpath and propagation errors at the path of the list, not of the mount.
        errors.extend(validate_sub_paths(mount, path, index));
        errors.extend(validate_propagation(mount, container, path));
        let path = path.index(index);
        let name = json::text(mount, "name");
        if name.is_empty() {
            errors.push(FieldError::required(path.child("name"), ""));
        }
        if !volumes.contains_key(name) {
            errors.push(FieldError::not_found(path.child("name"), name));
        }
        let target = json::text(mount, "mountPath");
        if target.is_empty() {
            errors.push(FieldError::required(path.child("mountPath"), ""));
        }
        if seen.contains(&target) {
            let detail = "must be unique";
            errors.push(FieldError::invalid(path.child("mountPath"), target, detail));
        }
        seen.insert(target);
        if device_names.contains(name) {
            let detail = "must not already exist in volumeDevices";
            errors.push(FieldError::invalid(path.child("name"), name, detail));
        }
        if device_paths.contains(target) {
            let detail = "must not already exist as a path in volumeDevices";
            errors.push(FieldError::invalid(path.child("mountPath"), target, detail));
        }
    }
    errors
}

fn validate_sub_paths(mount: &Value, path: &FieldPath, index: usize) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for field in ["subPath", "subPathExpr"] {
        let value = json::text(mount, field);
        let messages = names::descending_path(value);
        errors.extend(FieldError::each_invalid(&path.child(field), value, messages));
    }
    let sub_path_expr = json::text(mount, "subPathExpr");
    if !sub_path_expr.is_empty() && !json::text(mount, "subPath").is_empty() {
        let detail = "subPathExpr and subPath are mutually exclusive";
        errors.push(FieldError::invalid(
            path.index(index).child("subPathExpr"),
            sub_path_expr,
            detail,
        ));
    }
    errors
}

fn validate_propagation(mount: &Value, container: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let value = json::text(mount, "mountPropagation");
    let propagation_path = path.child("mountPropagation");
    if mount.get("mountPropagation").is_some() && !PROPAGATIONS.contains(&value) {
        errors.push(FieldError::not_supported(propagation_path, value, PROPAGATIONS));
    } else if value == "Bidirectional" && !json::is_true(container, "securityContext.privileged") {
        let detail = "Bidirectional mount propagation is available only to privileged containers";
        errors.push(FieldError::forbidden(propagation_path, detail));
    }
    let path = path.child("recursiveReadOnly");
    match json::get(mount, "recursiveReadOnly").as_str().unwrap_or("Disabled") {
        "Disabled" => {}
        it if !RECURSIVE_READ_ONLY.contains(&it) => {
            errors.push(FieldError::not_supported(path, it, RECURSIVE_READ_ONLY));
        }
        _ => {
            if !json::is_true(mount, "readOnly") {
                let detail = "may only be specified when readOnly is true";
                errors.push(FieldError::forbidden(path.clone(), detail));
            }
            if !matches!(value, "" | "None") {
                let detail = "may only be specified when mountPropagation is None or not specified";
                errors.push(FieldError::forbidden(path, detail));
            }
        }
    }
    errors
}

fn validate_devices(
    container: &Value,
    volumes: &VolumesByName<'_>,
    path: &FieldPath,
) -> Vec<FieldError> {
    let (mut errors, mut names_seen, mut paths_seen) =
        (Vec::new(), BTreeSet::new(), BTreeSet::new());
    let mounts = json::list(container, "volumeMounts");
    let mount_names: BTreeSet<&str> = mounts.iter().map(|it| json::text(it, "name")).collect();
    let mount_paths: BTreeSet<&str> = mounts.iter().map(|it| json::text(it, "mountPath")).collect();
    for (index, device) in json::list(container, "volumeDevices").iter().enumerate() {
        let path = path.index(index);
        let (name, target) = (json::text(device, "name"), json::text(device, "devicePath"));
        for (field, value, seen) in
            [("name", name, &mut names_seen), ("devicePath", target, &mut paths_seen)]
        {
            let path = path.child(field);
            if value.is_empty() {
                errors.push(FieldError::required(path, ""));
            } else if seen.contains(&value) {
                errors.push(FieldError::invalid(path, value, "must be unique"));
            }
            seen.insert(value);
        }
        if target.split('/').any(|it| it == "..") {
            let detail = "can not contain backsteps ('..')";
            errors.push(FieldError::invalid(path.child("devicePath"), target, detail));
        }
        if mount_names.contains(name) {
            errors.push(FieldError::invalid(
                path.child("name"),
                name,
                "must not already exist in volumeMounts",
            ));
        }
        if mount_paths.contains(target) {
            let detail = "must not already exist as a path in volumeMounts";
            errors.push(FieldError::invalid(path.child("devicePath"), target, detail));
        }
        let is_pvc = |it: &Value| {
            ["persistentVolumeClaim", "ephemeral"]
                .iter()
                .any(|source_type| !json::get(it, source_type).is_null())
        };
        match volumes.get(name) {
            None => errors.push(FieldError::not_found(path.child("name"), name)),
            Some(it) if !is_pvc(it) => {
                let detail = "can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode";
                errors.push(FieldError::invalid(path.child("name"), name, detail));
            }
            Some(_) => {}
        }
    }
    errors
}
