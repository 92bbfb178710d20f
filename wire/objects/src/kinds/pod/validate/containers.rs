//! Validates container names, images, ports and resources. Environment, mounts and probes are in submodules.

use std::collections::{BTreeMap, BTreeSet};

use kactor_json::Value;

use super::spec_owner::SpecOwner;
use super::{ephemeral, security};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::kinds::resource_names::{self, is_integer_resource, may_overcommit};
use crate::names;
use crate::quantity::{self, Quantity};

mod environment;
mod mounts;
mod probes;
mod restart_rules;

pub(super) const PULL_POLICIES: &[&str] = &["Always", "IfNotPresent", "Never"];

pub(super) type VolumesByName<'a> = BTreeMap<&'a str, &'a Value>;

/// The parts of the pod spec that each container is validated against.
struct PodSpecContext<'a> {
    spec: &'a Value,
    /// Only valid volumes can be mounted.
    valid_volumes: VolumesByName<'a>,
    volumes: VolumesByName<'a>,
    owner: SpecOwner<'a>,
}

/// Validates all three container lists. Names must be unique across them, and mounts must name volumes of the spec.
pub(super) fn validate_all<'a>(
    spec: &'a Value,
    valid_volumes: VolumesByName<'a>,
    owner: SpecOwner<'a>,
    path: &FieldPath,
) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let volumes =
        json::list(spec, "volumes").iter().map(|it| (json::text(it, "name"), it)).collect();
    let context = PodSpecContext { spec, valid_volumes, volumes, owner };
    let target_container_names =
        json::list(spec, "containers").iter().chain(json::list(spec, "initContainers"));
    let target_container_names: BTreeSet<&str> =
        target_container_names.map(|it| json::text(it, "name")).collect();
    if json::list(spec, "containers").is_empty() {
        errors.push(FieldError::required(path.child("containers"), ""));
    }
    let mut seen: BTreeSet<&str> = BTreeSet::new();
    for list in ["containers", "initContainers", "ephemeralContainers"] {
        for (index, container) in json::list(spec, list).iter().enumerate() {
            let path = path.child(list).index(index);
            let name = json::text(container, "name");
            if seen.contains(&name) {
                errors.push(FieldError::duplicate(path.child("name"), name));
            }
            seen.insert(name);
            errors.extend(validate_container(container, &context, &path));
            if list == "ephemeralContainers" {
                errors.extend(ephemeral::validate(container, &target_container_names, &path));
            } else {
                let role = match list {
                    "containers" => probes::ContainerRole::Main,
                    _ => probes::ContainerRole::Init,
                };
                errors.extend(restart_rules::validate(container, &path));
                errors.extend(probes::validate(container, role, spec, &path));
                if role == probes::ContainerRole::Init {
                    errors.extend(validate_init_resize_policy(
                        container,
                        &path.child("resizePolicy"),
                    ));
                }
            }
        }
    }
    errors.extend(validate_host_port_conflicts(
        json::list(spec, "containers"),
        &path.child("containers"),
    ));
    // Init containers run one at a time, so a host port can conflict only with another port of the same init container.
    for container in json::list(spec, "initContainers").chunks(1) {
        errors.extend(validate_host_port_conflicts(container, &path.child("initContainers")));
    }
    errors
}

fn validate_container(
    container: &Value,
    context: &PodSpecContext<'_>,
    path: &FieldPath,
) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let name = json::text(container, "name");
    if name.is_empty() {
        errors.push(FieldError::required(path.child("name"), ""));
    } else {
        errors.extend(FieldError::each_invalid(
            &path.child("name"),
            name,
            names::dns1123_label(name),
        ));
    }
    let image = json::text(container, "image");
    // A template's image may be a placeholder that is replaced later, so surrounding whitespace is allowed there.
    if image.is_empty() {
        errors.push(FieldError::required(path.child("image"), ""));
    } else if image.trim() != image && context.owner != SpecOwner::Template {
        let detail = "must not have leading or trailing whitespace";
        errors.push(FieldError::invalid(path.child("image"), image, detail));
    }
    for (field, supported) in [
        ("imagePullPolicy", PULL_POLICIES),
        ("terminationMessagePolicy", &["FallbackToLogsOnError", "File"]),
    ] {
        match json::text(container, field) {
            "" => errors.push(FieldError::required(path.child(field), "")),
            it if supported.contains(&it) => {}
            it => errors.push(FieldError::not_supported(path.child(field), it, supported)),
        }
    }
    errors.extend(validate_ports(container, &path.child("ports")));
    errors.extend(environment::validate(container, &context.volumes, path));
    errors.extend(mounts::validate(container, &context.valid_volumes, path));
    errors.extend(validate_resources(json::get(container, "resources"), &path.child("resources")));
    errors.extend(validate_resize_policy(container, context.spec, &path.child("resizePolicy")));
    errors.extend(security::validate_container(container, context.spec, path));
    errors
}

/// Validates `resizePolicy`, which decides whether a resize restarts the container.
fn validate_resize_policy(container: &Value, spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    let (mut errors, mut seen) = (Vec::new(), BTreeSet::new());
    for (index, it) in json::list(container, "resizePolicy").iter().enumerate() {
        let (resource, policy) = (json::text(it, "resourceName"), json::text(it, "restartPolicy"));
        if seen.contains(&resource) {
            errors.push(FieldError::duplicate(path.index(index), resource));
        }
        seen.insert(resource);
        for (value, supported) in
            [(resource, ["cpu", "memory"]), (policy, ["NotRequired", "RestartContainer"])]
        {
            if value.is_empty() {
                errors.push(FieldError::required(path.clone(), ""));
            } else if !supported.contains(&value) {
                errors.push(FieldError::not_supported(path.clone(), value, &supported));
            }
        }
        if json::text(spec, "restartPolicy") == "Never" && policy != "NotRequired" {
            let detail = "must be 'NotRequired' when pod `restartPolicy` is 'Never'";
            errors.push(FieldError::invalid(path.clone(), policy, detail));
        }
    }
    errors
}

/// An init container that is not a sidecar cannot be restarted for a resize.
fn validate_init_resize_policy(container: &Value, path: &FieldPath) -> Vec<FieldError> {
    if json::text(container, "restartPolicy") == "Always" {
        return Vec::new();
    }
    let detail = "must not be set to 'RestartContainer' for non-sidecar initContainers";
    let policies = json::list(container, "resizePolicy").iter().enumerate();
    policies
        .filter(|(_, it)| json::text(it, "restartPolicy") == "RestartContainer")
        .map(|(index, _)| {
            FieldError::invalid(
                path.index(index).child("restartPolicy"),
                "RestartContainer",
                detail,
            )
        })
        .collect()
}

fn validate_ports(container: &Value, path: &FieldPath) -> Vec<FieldError> {
    let (mut errors, mut seen) = (Vec::new(), BTreeSet::new());
    for (index, port) in json::list(container, "ports").iter().enumerate() {
        let path = path.index(index);
        let name = json::text(port, "name");
        if !name.is_empty() {
            let messages = names::port_name(name);
            if messages.is_empty() && seen.contains(&name) {
                errors.push(FieldError::duplicate(path.child("name"), name));
            }
            seen.insert(name);
            for detail in messages {
                errors.push(FieldError::invalid(path.child("name"), name, detail));
            }
        }
        let number = json::integer(port, "containerPort").unwrap_or(0);
        if number == 0 {
            errors.push(FieldError::required(path.child("containerPort"), ""));
        } else {
            for detail in names::port_number(number) {
                errors.push(FieldError::invalid(path.child("containerPort"), number, detail));
            }
        }
        let host_port = json::integer(port, "hostPort").unwrap_or(0);
        for detail in names::port_number(host_port).into_iter().filter(|_| host_port != 0) {
            errors.push(FieldError::invalid(path.child("hostPort"), host_port, detail));
        }
        errors.extend(crate::kinds::ports::validate_protocol(port, &path));
        // Stricter than upstream: with an invalid `hostIP`, the node would publish the port on all its addresses.
        let host_ip = json::text(port, "hostIP");
        for detail in names::ip(host_ip).into_iter().filter(|_| !host_ip.is_empty()) {
            errors.push(FieldError::invalid(path.child("hostIP"), host_ip, detail));
        }
    }
    errors
}

/// Two containers of a pod cannot use the same host port.
fn validate_host_port_conflicts(containers: &[Value], path: &FieldPath) -> Vec<FieldError> {
    let (mut errors, mut seen) = (Vec::new(), BTreeSet::new());
    for (index, container) in containers.iter().enumerate() {
        for (port_index, port) in json::list(container, "ports").iter().enumerate() {
            let Some(number @ 1..) = json::integer(port, "hostPort") else {
                continue;
            };
            let binding = (number, json::text(port, "hostIP"), json::text(port, "protocol"));
            if seen.contains(&binding) {
                let path = path.index(index).child("ports").index(port_index);
                let printed = format!("{}/{}/{number}", binding.2, binding.1);
                errors.push(FieldError::duplicate(path.child("hostPort"), printed));
            }
            seen.insert(binding);
        }
    }
    errors
}

/// Requests and limits must be non-negative quantities, and requests must not exceed limits.
pub(crate) fn validate_resources(resources: &Value, path: &FieldPath) -> Vec<FieldError> {
    validate_requirements(resources, resource_names::validate_for_container, path)
}

/// Like `validate_resources`, with a custom validator for resource names.
pub(super) fn validate_requirements(
    resources: &Value,
    validate_name: fn(&str, &FieldPath) -> Vec<FieldError>,
    path: &FieldPath,
) -> Vec<FieldError> {
    let (mut errors, mut has_huge_pages, mut has_compute) = (Vec::new(), false, false);
    for list in ["limits", "requests"] {
        for (name, value) in json::entries(resources, list) {
            let path = path.child(list).key(name);
            errors.extend(validate_name(name, &path));
            errors.extend(validate_quantity(name, value, &path));
            has_huge_pages |= name.starts_with("hugepages-");
            has_compute |= matches!(name, "cpu" | "memory");
        }
    }
    if has_huge_pages && !has_compute {
        errors.push(FieldError::forbidden(path.clone(), "HugePages require cpu or memory"));
    }
    let limits_path = path.child("limits");
    for (name, request) in json::entries(resources, "requests") {
        let limit = json::get(resources, "limits").get(name);
        let path = path.child("requests");
        let (Ok(request), limit) = (quantity::from_json(request), limit.map(quantity::from_json))
        else {
            continue;
        };
        match limit {
            Some(Ok(limit)) if request > limit => {
                let detail = format!("must be less than or equal to {name} limit of {limit}");
                errors.push(FieldError::invalid(path, request.to_string(), detail));
            }
            Some(Ok(limit)) if !may_overcommit(name) && request != limit => {
                let detail = format!("must be equal to {name} limit of {limit}");
                errors.push(FieldError::invalid(path, request.to_string(), detail));
            }
            None if !may_overcommit(name) => {
                let detail = "Limit must be set for non overcommitable resources";
                errors.push(FieldError::required(limits_path.clone(), detail));
            }
            _ => {}
        }
    }
    errors
}

fn validate_quantity(name: &str, value: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    match quantity::from_json(value) {
        Err(detail) => {
            errors.push(FieldError::invalid(path.clone(), value.clone(), detail.to_string()))
        }
        Ok(it) if it.is_negative() => {
            let detail = "must be greater than or equal to 0";
            errors.push(FieldError::invalid(path.clone(), it.to_string(), detail));
        }
        Ok(it) if is_integer_resource(name) && !it.is_integer() => {
            errors.push(FieldError::invalid(path.clone(), it.to_string(), "must be an integer"));
        }
        Ok(it) if !is_page_multiple(name, it) => {
            let detail = format!("{it} is not positive integer multiple of {name}");
            errors.push(FieldError::invalid(path.clone(), it.to_string(), detail));
        }
        Ok(_) => {}
    }
    errors
}

/// Whether the amount is a multiple of the page size. Always true for resources other than huge pages.
fn is_page_multiple(name: &str, amount: Quantity) -> bool {
    let Some(size) = name.strip_prefix("hugepages-") else { return true };
    let size = quantity::from_json(&Value::from(size)).map_or(0, Quantity::value);
    size > 0 && amount.value() % size == 0
}
