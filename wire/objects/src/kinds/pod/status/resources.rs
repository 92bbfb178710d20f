//! Validates that the ResourceClaims and devices in a pod's status match its spec.

use std::collections::{BTreeMap, BTreeSet};

use kactor_json::Value;

use super::STATUS_LISTS;
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::names;

const HEALTH_STATUSES: &[&str] = &["Healthy", "Unhealthy", "Unknown"];
const MESSAGE_BYTES_MAX: usize = 1024;

pub(super) fn validate(pod: &Value) -> Vec<FieldError> {
    let mut errors = validate_claim_statuses(pod);
    errors.extend(validate_extended_resource_claim(pod));
    for (statuses, list) in STATUS_LISTS {
        errors.extend(validate_allocated_resources(pod, statuses, list));
    }
    errors
}

fn validate_claim_statuses(pod: &Value) -> Vec<FieldError> {
    let claims: BTreeSet<&str> =
        json::list(pod, "spec.resourceClaims").iter().map(|it| json::text(it, "name")).collect();
    let (mut errors, mut seen) = (Vec::new(), BTreeSet::new());
    let field = "status.resourceClaimStatuses";
    for (index, status) in json::list(pod, field).iter().enumerate() {
        let (name, path) = (json::text(status, "name"), FieldPath::new(field).index(index));
        if !claims.contains(name) {
            let detail = "must match the name of an entry in `spec.resourceClaims`";
            errors.push(FieldError::invalid(path.child("name"), name, detail));
        }
        if !seen.insert(name) {
            errors.push(FieldError::duplicate(path.child("name"), name));
        }
        errors.extend(FieldError::check_optional(
            status,
            "resourceClaimName",
            &path,
            names::dns1123_subdomain,
        ));
    }
    errors
}

fn validate_extended_resource_claim(pod: &Value) -> Vec<FieldError> {
    let field = "status.extendedResourceClaimStatus";
    let status = json::get(pod, field);
    if status.is_null() {
        return Vec::new();
    }
    let containers =
        json::list(pod, "spec.initContainers").iter().chain(json::list(pod, "spec.containers"));
    let requests: BTreeMap<&str, &Value> = containers
        .map(|it| (json::text(it, "name"), json::get(it, "resources.requests")))
        .collect();
    let (mut errors, mut seen, path) = (Vec::new(), BTreeSet::new(), FieldPath::new(field));
    let mappings = json::list(status, "requestMappings");
    if mappings.is_empty() {
        let detail = "at least one request mapping is required";
        errors.push(FieldError::required(path.child("requestMappings"), detail));
    }
    for (index, mapping) in mappings.iter().enumerate() {
        let fields = ["containerName", "resourceName", "requestName"];
        let key = fields.map(|it| json::text(mapping, it));
        let ([container, resource, request], mapping_path) =
            (key, path.child("requestMappings").index(index));
        match requests.get(container) {
            None => {
                let detail = "must match the name of an entry in spec.initContainers.name or spec.containers.name";
                errors.push(FieldError::invalid(
                    mapping_path.child("containerName"),
                    container,
                    detail,
                ));
            }
            Some(requests) if requests.get(resource).is_none() => {
                let detail = "must match the extended resource name of an entry in spec.initContainers.resources.requests or spec.containers.resources.requests";
                errors.push(FieldError::invalid(
                    mapping_path.child("resourceName"),
                    resource,
                    detail,
                ));
            }
            Some(_) => {}
        }
        errors.extend(FieldError::check(&path.child("requestName"), request, names::dns1123_label));
        if !seen.insert(key) {
            let duplicate = |(field, value): (&str, &str)| {
                FieldError::duplicate(mapping_path.child(field), value)
            };
            errors.extend(fields.into_iter().zip(key).map(duplicate));
        }
    }
    errors.extend(FieldError::check_required(
        status,
        "resourceClaimName",
        &path,
        names::dns1123_subdomain,
    ));
    errors
}

fn validate_allocated_resources(pod: &Value, statuses: &str, list: &str) -> Vec<FieldError> {
    let field = "allocatedResourcesStatus";
    let mut errors = Vec::new();
    if json::list(pod, statuses).iter().all(|it| json::list(it, field).is_empty()) {
        return errors;
    }
    let valid_names: BTreeMap<&str, BTreeSet<String>> = json::list(pod, list)
        .iter()
        .map(|it| (json::text(it, "name"), resource_names(it)))
        .collect();
    for (index, status) in json::list(pod, statuses).iter().enumerate() {
        let (reported, path) =
            (json::list(status, field), FieldPath::new(statuses).index(index).child(field));
        if list == "spec.ephemeralContainers" && !reported.is_empty() {
            errors.push(FieldError::forbidden(path, "must not be specified in container status"));
            continue;
        }
        let valid_names = valid_names.get(json::text(status, "name"));
        for (index, resource) in reported.iter().enumerate() {
            let (name, path) = (json::text(resource, "name"), path.index(index));
            if valid_names.is_some_and(|it| !it.contains(name)) {
                let detail = match name.starts_with("claim:") {
                    true => {
                        "must match one of the container's resource claims in a format 'claim:<claimName>/<request>' or 'claim:<claimName>' if request is empty"
                    }
                    false => "must match one of the container's resource requests",
                };
                errors.push(FieldError::invalid(path.child("name"), name, detail));
            }
            errors.extend(validate_device_health(
                json::list(resource, "resources"),
                &path.child("resources"),
            ));
        }
    }
    errors
}

/// The names under which a container's devices are reported.
fn resource_names(container: &Value) -> BTreeSet<String> {
    let requests = json::entries(container, "resources.requests").map(|(name, _)| name.to_owned());
    let claims = json::list(container, "resources.claims").iter().map(|it| {
        match (json::text(it, "name"), json::text(it, "request")) {
            (name, "") => format!("claim:{name}"),
            (name, request) => format!("claim:{name}/{request}"),
        }
    });
    requests.chain(claims).collect()
}

fn validate_device_health(devices: &[Value], path: &FieldPath) -> Vec<FieldError> {
    let (mut errors, mut seen) = (Vec::new(), BTreeSet::new());
    for (index, device) in devices.iter().enumerate() {
        let (health, id, path) =
            (json::text(device, "health"), json::text(device, "resourceID"), path.index(index));
        if !HEALTH_STATUSES.contains(&health) {
            errors.push(FieldError::not_supported(path.child("health"), health, HEALTH_STATUSES));
        }
        match json::get(device, "message").as_str() {
            Some("") => errors.push(FieldError::required(
                path.child("message"),
                "must be non-empty if specified",
            )),
            Some(it) if it.len() > MESSAGE_BYTES_MAX => {
                errors.push(FieldError::too_long(path.child("message"), MESSAGE_BYTES_MAX));
            }
            _ => {}
        }
        if !seen.insert(id) {
            errors.push(FieldError::duplicate(path.child("resourceID"), id));
        }
    }
    errors
}
