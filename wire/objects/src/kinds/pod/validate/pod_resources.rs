//! Validates pod-level resources (`spec.resources`), which must cover the containers' resources.

use kactor_json::Value;
use kactor_model::pod_resources::aggregate_containers;
use kactor_model::resource_list;

use super::containers::validate_requirements;
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::kinds::resource_names;

const SUPPORTED_RESOURCES: [&str; 3] = ["cpu", "hugepages-", "memory"];

pub(super) fn validate(spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    let pod_level = json::get(spec, "resources");
    if json::is_empty(pod_level) {
        return Vec::new();
    }
    let path = path.child("resources");
    if json::text(spec, "os.name") == "windows" {
        return vec![FieldError::forbidden(path, "may not be set for a windows pod")];
    }
    let mut errors = validate_requirements(pod_level, validate_name, &path);
    if !json::list(pod_level, "claims").is_empty() {
        let detail = "claims may not be set for Resources at pod-level";
        errors.push(FieldError::forbidden(path.child("claims"), detail));
    }
    let container_total = aggregate_containers(spec, "resources.requests");
    for (name, request) in resource_list::parse(json::get(pod_level, "requests")) {
        if let Some(container_total) = container_total.get(&name).filter(|it| **it > request) {
            let detail = format!(
                "must be greater than or equal to aggregate container requests of {container_total}"
            );
            let path = path.child("requests").key(&name);
            errors.push(FieldError::invalid(path, request.to_string(), detail));
        }
    }
    let limits = resource_list::parse(json::get(pod_level, "limits"));
    for (name, container_total) in aggregate_containers(spec, "resources.limits") {
        if let Some(limit) =
            limits.get(&name).filter(|it| name.starts_with("hugepages-") && container_total > **it)
        {
            let detail = format!(
                "must be greater than or equal to aggregate container limits of {container_total}"
            );
            errors.push(FieldError::invalid(
                path.child("limits").key(&name),
                limit.to_string(),
                detail,
            ));
        }
    }
    for (index, container) in json::list(spec, "containers").iter().enumerate() {
        for (name, limit) in resource_list::parse(json::get(container, "resources.limits")) {
            if let Some(pod_limit) = limits.get(&name).filter(|it| limit > **it) {
                let detail = format!("must be less than or equal to pod limits of {pod_limit}");
                let path = path.child("containers").index(index).key(&name).child("limits");
                errors.push(FieldError::invalid(path, limit.to_string(), detail));
            }
        }
    }
    errors
}

fn validate_name(name: &str, path: &FieldPath) -> Vec<FieldError> {
    let errors = resource_names::validate(name, path);
    if errors.is_empty() && !SUPPORTED_RESOURCES.contains(&name) && !name.starts_with("hugepages-")
    {
        return vec![FieldError::not_supported(path.clone(), name, &SUPPORTED_RESOURCES)];
    }
    errors
}
