//! The `resize` subresource, which changes container and pod-level CPU and memory.

use kactor_json::Value;

use super::{pod_level_defaults, qos_class, reset_all_except};
use crate::admission::MIRROR_POD;
use crate::field_error::{self, FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::preparation;

const CONTAINER_LISTS: [&str; 2] = ["containers", "initContainers"];

/// Takes only the resources from the request. A container list whose names differ from the stored ones is kept as sent,
/// so that `validate` rejects it.
pub(super) fn prepare(new: &mut Value, old: &Value) {
    let requested = json::get(new, "spec").clone();
    reset_all_except(new, old, &["spec.resources"]);
    pod_level_defaults::keep_if_omitted(new, old);
    let spec = json::entry_mut(new, "spec");
    for list in CONTAINER_LISTS {
        if validate_same_containers(&requested, spec, list).is_some() {
            json::copy(spec, &requested, list);
            continue;
        }
        for (container, requested) in json::each_mut(spec, list).zip(json::list(&requested, list)) {
            json::copy(container, requested, "resources");
            json::copy(container, requested, "resizePolicy");
        }
    }
    preparation::bump_generation(new, old, json::get(new, "spec") != json::get(old, "spec"));
}

pub(super) fn validate(new: &Value, old: &Value) -> Vec<FieldError> {
    if meta::annotation(old, MIRROR_POD).is_some() {
        return vec![FieldError::forbidden(FieldPath::unnamed(), "static pods cannot be resized")];
    }
    if json::text(old, "spec.os.name") == "windows" {
        return vec![FieldError::forbidden(FieldPath::unnamed(), "windows pods cannot be resized")];
    }
    let path = FieldPath::new("spec");
    let mut errors = field_error::ratcheted_errors(super::validate::validate_pod, new, old);
    if qos_class(new) != qos_class(old) {
        let detail = "Pod QOS Class may not change as a result of resizing";
        errors.push(FieldError::invalid(path.clone(), qos_class(old), detail));
    }
    let (new, old) = (json::get(new, "spec"), json::get(old, "spec"));
    errors.extend(validate_pod_level(
        json::get(new, "resources"),
        json::get(old, "resources"),
        &path,
    ));
    for list in CONTAINER_LISTS {
        if let Some(error) = validate_same_containers(new, old, list) {
            errors.push(error);
            continue;
        }
        for (index, (new, old)) in
            json::list(new, list).iter().zip(json::list(old, list)).enumerate()
        {
            errors.extend(validate_container(new, old, list, index));
        }
    }
    errors
}

fn validate_same_containers(new: &Value, old: &Value, list: &str) -> Option<FieldError> {
    let (new, old, path) =
        (json::list(new, list), json::list(old, list), FieldPath::new("spec").child(list));
    if new.len() != old.len() {
        return Some(FieldError::forbidden(
            path,
            format!("{list} may not be added or removed on resize"),
        ));
    }
    let index = new.iter().zip(old).position(|(new, old)| new.get("name") != old.get("name"))?;
    let detail = format!("{list} may not be renamed or reordered on resize");
    Some(FieldError::forbidden(path.index(index).child("name"), detail))
}

fn validate_pod_level(new: &Value, old: &Value, spec: &FieldPath) -> Vec<FieldError> {
    let path = spec.child("resources");
    let mut errors = validate_not_removed(new, old, "pod-level resource", &path);
    if immutable_resources(new) != immutable_resources(old) {
        let detail = "only cpu and memory resources are mutable at pod-level";
        errors.push(FieldError::forbidden(spec.clone(), detail));
    }
    errors
}

fn validate_container(new: &Value, old: &Value, list: &str, index: usize) -> Vec<FieldError> {
    let (path, is_init) =
        (FieldPath::new("spec").child(list).index(index), list == "initContainers");
    let (resources, old_resources) = (json::get(new, "resources"), json::get(old, "resources"));
    let mut errors =
        validate_not_removed(resources, old_resources, "resource", &path.child("resources"));
    let changes_immutable = immutable_resources(resources) != immutable_resources(old_resources)
        || ["resizePolicy", "resources.claims"]
            .iter()
            .any(|it| json::list(new, it) != json::list(old, it));
    if changes_immutable && is_init {
        let detail = "only cpu and memory resources for init or sidecar containers are mutable";
        errors.push(FieldError::forbidden(path.clone(), detail));
    } else if changes_immutable {
        errors.push(FieldError::forbidden(
            FieldPath::new("spec"),
            "only cpu and memory resources are mutable",
        ));
    }
    let mut policies = json::list(new, "resizePolicy").iter();
    let needs_restart = policies.any(|it| json::text(it, "restartPolicy") == "RestartContainer");
    if is_init && needs_restart && new != old && json::text(new, "restartPolicy") != "Always" {
        let detail = "non-sidecar init containers with a resize policy of RestartContainer cannot be resized";
        errors.push(FieldError::forbidden(path, detail));
    }
    errors
}

/// All requests and limits except CPU and memory.
fn immutable_resources(resources: &Value) -> Vec<(&str, &str, &Value)> {
    let entries = ["limits", "requests"].into_iter().flat_map(|list| {
        json::entries(resources, list).map(move |(name, amount)| (list, name, amount))
    });
    entries.filter(|(_, name, _)| !matches!(*name, "cpu" | "memory")).collect()
}

fn validate_not_removed(
    new: &Value,
    old: &Value,
    subject: &str,
    path: &FieldPath,
) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for list in ["requests", "limits"] {
        let remaining = json::get(new, list);
        if json::entries(old, list).any(|(name, _)| remaining.get(name).is_none()) {
            errors.push(FieldError::forbidden(
                path.child(list),
                format!("{subject} {list} cannot be removed"),
            ));
        }
    }
    errors
}
