//! Validates the well-known annotations of pods and pod templates: mirror pods, deletion cost, seccomp and AppArmor.
//!
//! The functions accept a pod or a template; both have `metadata` and `spec`.

use std::collections::BTreeSet;

use kactor_json::{Value, json};
pub(crate) use kactor_model::well_known::APPARMOR_CONTAINER_PREFIX;
use kactor_model::well_known::POD_DELETION_COST_ANNOTATION;
pub(crate) use kactor_model::well_known::SECCOMP_CONTAINER_PREFIX;
pub(crate) use kactor_model::well_known::SECCOMP_POD_ANNOTATION as SECCOMP_POD_KEY;

use super::security::{self, containers_with_paths};
use crate::admission::MIRROR_POD;
use crate::field_error::{FieldError, FieldPath, quote};
use crate::json;
use crate::kinds::pod::default::CONTAINER_LISTS;
use crate::meta;
use crate::names;

const TOLERATIONS_ANNOTATION: &str = "scheduler.alpha.kubernetes.io/tolerations";

/// Validates the well-known annotations. `path` is the path of the annotations.
pub(crate) fn validate(pod: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if json::is_empty(meta::annotations(pod)) {
        return errors;
    }
    let spec = json::get(pod, "spec");
    let all_containers = CONTAINER_LISTS.iter().flat_map(|it| json::list(spec, it));
    let container_names: BTreeSet<&str> = all_containers.map(|it| json::text(it, "name")).collect();
    for (key, value) in json::entries(pod, "metadata.annotations") {
        let value = value.as_str().unwrap_or("");
        if key == MIRROR_POD && json::text(spec, "nodeName").is_empty() {
            let detail = "must set spec.nodeName if mirror pod annotation is set";
            errors.push(FieldError::invalid(path.key(key), value, detail));
        } else if key == POD_DELETION_COST_ANNOTATION && !is_deletion_cost(value) {
            errors.push(FieldError::invalid(path.key(key), value, "must be a 32bit integer"));
        } else if key == TOLERATIONS_ANNOTATION && !value.is_empty() {
            errors.extend(match serde_json::from_str::<Option<Vec<Value>>>(value) {
                Ok(list) => {
                    super::validate_toleration_list(&list.unwrap_or_default(), &path.child(key))
                }
                Err(detail) => vec![FieldError::invalid(path.clone(), key, detail.to_string())],
            });
        } else if key == SECCOMP_POD_KEY || key.starts_with(SECCOMP_CONTAINER_PREFIX) {
            errors.extend(validate_seccomp_profile(value, &path.child(key)));
        } else if let Some(name) = key.strip_prefix(APPARMOR_CONTAINER_PREFIX) {
            if !container_names.contains(name) {
                errors.push(FieldError::invalid(path.key(key), name, "container not found"));
            }
            if !value.is_empty() && profile_from_annotation(value).is_none() {
                let detail = format!("invalid AppArmor profile name: {}", quote(value));
                errors.push(FieldError::invalid(path.key(key), value, detail));
            }
        }
    }
    errors
}

fn is_deletion_cost(text: &str) -> bool {
    text.parse::<i32>().is_ok() && (text == "0" || !text.starts_with(['0', '+']))
}

fn validate_seccomp_profile(value: &str, path: &FieldPath) -> Vec<FieldError> {
    match value.strip_prefix("localhost/") {
        Some(file) => FieldError::check(path, file, names::descending_path),
        None if value == "docker/default" || profile_from_annotation(value).is_some() => Vec::new(),
        None => vec![FieldError::invalid(path.clone(), value, "must be a valid seccomp profile")],
    }
}

/// Converts an annotation value to the equivalent profile field.
fn profile_from_annotation(annotation: &str) -> Option<Value> {
    match annotation {
        "unconfined" => Some(json!({"type": "Unconfined"})),
        "runtime/default" => Some(json!({"type": "RuntimeDefault"})),
        _ => {
            let name = annotation.strip_prefix("localhost/")?;
            Some(json!({"type": "Localhost", "localhostProfile": name}))
        }
    }
}

/// If both an annotation and a field specify a profile, they must agree. `path` is the path of the spec.
pub(crate) fn validate_against_fields(pod: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if json::is_empty(meta::annotations(pod)) {
        return errors;
    }
    let (seccomp, apparmor) = ("securityContext.seccompProfile", "securityContext.appArmorProfile");
    let mut compare = |key: &str, profile: &Value, name: &str, path: FieldPath| {
        let annotation = match meta::annotation(pod, key) {
            Some("docker/default") if name == "seccomp" => "runtime/default",
            Some(it) => it,
            None => return,
        };
        if !security::PROFILE_TYPES.contains(&json::text(profile, "type")) {
            return;
        }
        let annotated = profile_from_annotation(annotation).unwrap_or_default();
        let mut fields = [("type", "type"), ("localhostProfile", "profile")].into_iter();
        if let Some((field, field_description)) =
            fields.find(|(it, _)| annotated.get(it) != profile.get(it))
        {
            let detail = format!("{name} {field_description} in annotation and field must match");
            errors.push(FieldError::forbidden(path.child(field), detail));
        }
    };
    let spec = json::get(pod, "spec");
    compare(SECCOMP_POD_KEY, json::get(spec, seccomp), "seccomp", path.child(seccomp));
    for (container, path) in containers_with_paths(spec, path) {
        let name = json::text(container, "name");
        let key = format!("{SECCOMP_CONTAINER_PREFIX}{name}");
        compare(&key, json::get(container, seccomp), "seccomp", path.child(seccomp));
        let profile = match json::get(container, apparmor) {
            Value::Null => json::get(spec, apparmor),
            container_profile => container_profile,
        };
        if json::text(spec, "os.name") != "windows" {
            compare(
                &format!("{APPARMOR_CONTAINER_PREFIX}{name}"),
                profile,
                "apparmor",
                path.child(apparmor),
            );
        }
    }
    errors
}

/// Copies a new pod's AppArmor annotations to its containers' fields, because nodes read only the fields.
pub(crate) fn copy_apparmor_to_fields(pod: &mut Value) {
    let field = "securityContext.appArmorProfile";
    let is_annotated = json::entries(pod, "metadata.annotations")
        .any(|it| it.0.starts_with(APPARMOR_CONTAINER_PREFIX));
    if !is_annotated || json::text(pod, "spec.os.name") == "windows" {
        return;
    }
    let annotations = meta::annotations(pod).clone();
    let spec = json::entry_mut(pod, "spec");
    let pod_profile = json::get(spec, field).clone();
    for list in CONTAINER_LISTS {
        for container in json::each_mut(spec, list) {
            let key = format!("{APPARMOR_CONTAINER_PREFIX}{}", json::text(container, "name"));
            if let Some(profile) =
                annotations.get(&key).and_then(Value::as_str).and_then(profile_from_annotation)
                && profile != pod_profile
                && security::validate_profiles(
                    &json!({"appArmorProfile": profile}),
                    &FieldPath::ROOT,
                )
                .is_empty()
            {
                json::default_if_empty(container, field, profile);
            }
        }
    }
}

/// Rejects changes to the annotations that are immutable after creation.
pub(crate) fn validate_update(new: &Value, old: &Value) -> Vec<FieldError> {
    let error = |key: &str, verb: &str| {
        let description = match key {
            MIRROR_POD => "mirror pod annotation",
            _ if key.starts_with(APPARMOR_CONTAINER_PREFIX) => "AppArmor annotations",
            _ => return None,
        };
        let path = FieldPath::new("metadata.annotations").key(key);
        Some(FieldError::forbidden(path, format!("may not {verb} {description}")))
    };
    let (new, old) = (meta::annotations(new), meta::annotations(old));
    let changed = json::entries(old, "").filter(|(key, value)| new.get(key) != Some(*value));
    let added = json::entries(new, "").filter(|(key, _)| old.get(key).is_none());
    let changed = changed.filter_map(|(key, _)| error(key, "remove or update"));
    changed.chain(added.filter_map(|(key, _)| error(key, "add"))).collect()
}
