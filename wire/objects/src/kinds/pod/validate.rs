//! Validates a pod spec, with upstream's messages. The larger parts are in submodules.

use std::collections::BTreeSet;

use kactor_json::{Value, json};

use crate::admission::MIRROR_POD;
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::labels;
use crate::meta;
use crate::names;

mod affinity;
pub(crate) mod annotations;
mod certificates;
mod claims;
pub(super) mod containers;
mod dns;
mod ephemeral;
mod field_refs;
mod pod_resources;
pub(super) mod security;
mod spec_owner;
mod volumes;
mod windows;

pub(crate) use affinity::validate_node_selector;
pub(crate) use containers::validate_resources;
pub use spec_owner::SpecOwner;

const RESTART_POLICIES: &[&str] = &["Always", "Never", "OnFailure"];
const DNS_POLICIES: &[&str] = &["ClusterFirst", "ClusterFirstWithHostNet", "Default", "None"];
const DEADLINE_SECONDS_MAX: i64 = i32::MAX as i64;

pub(super) fn validate_pod(pod: &Value) -> Vec<FieldError> {
    let path = FieldPath::new("spec");
    let mut errors =
        validate_spec(json::get(pod, "spec"), SpecOwner::Pod { name: meta::name(pod) }, &path);
    if json::text(pod, "spec.serviceAccountName").is_empty() {
        for (index, volume) in json::list(pod, "spec.volumes").iter().enumerate() {
            let path = path.child("volumes").index(index).child("projected.sources");
            for (index, source) in json::list(volume, "projected.sources").iter().enumerate() {
                if !json::get(source, "serviceAccountToken").is_null() {
                    let detail = "must not be specified when serviceAccountName is not set";
                    let path = path.index(index).child("serviceAccountToken");
                    errors.push(FieldError::forbidden(path, detail));
                }
            }
        }
    }
    errors.extend(annotations::validate(pod, &FieldPath::new("metadata.annotations")));
    if meta::annotation(pod, MIRROR_POD).is_some()
        && !json::list(pod, "spec.resourceClaims").is_empty()
    {
        errors.push(FieldError::forbidden(
            FieldPath::unnamed(),
            "static pods do not support resource claims",
        ));
    }
    errors
}

/// Additional checks on create, including fields that only an update may set.
pub(super) fn validate_create(pod: &Value) -> Vec<FieldError> {
    let mut errors = annotations::validate_against_fields(pod, &FieldPath::new("spec"));
    if !json::list(pod, "spec.ephemeralContainers").is_empty() {
        let path = FieldPath::new("spec.ephemeralContainers");
        errors.push(FieldError::forbidden(path, "cannot be set on create"));
    }
    if !json::list(pod, "spec.schedulingGates").is_empty()
        && !json::text(pod, "spec.nodeName").is_empty()
    {
        errors.push(FieldError::forbidden(
            FieldPath::new("spec.nodeName"),
            "cannot be set until all schedulingGates have been cleared",
        ));
    }
    errors
}

/// Validates the spec of a pod or a template.
pub fn validate_spec(spec: &Value, owner: SpecOwner<'_>, path: &FieldPath) -> Vec<FieldError> {
    let (volumes, mut errors) =
        volumes::validate(json::list(spec, "volumes"), owner, &path.child("volumes"));
    errors.extend(containers::validate_all(spec, volumes, owner, path));
    errors.extend(claims::validate(spec, path));
    errors.extend(pod_resources::validate(spec, path));
    errors.extend(validate_host_ports(spec, owner, path));
    errors.extend(validate_enum(spec, path, "restartPolicy", RESTART_POLICIES));
    errors.extend(validate_enum(spec, path, "dnsPolicy", DNS_POLICIES));
    errors.extend(labels::validate_labels(
        json::get(spec, "nodeSelector"),
        &path.child("nodeSelector"),
    ));
    errors.extend(security::validate_pod(spec, path));
    errors.extend(validate_deadline_and_grace_period(spec, path));
    errors.extend(validate_names(spec, path));
    errors.extend(validate_gates(spec, path));
    errors.extend(validate_tolerations(spec, path));
    errors.extend(affinity::validate(spec, path));
    errors.extend(dns::validate(spec, &path.child("dnsConfig")));
    errors.extend(windows::validate_host_process(spec, path));
    if let Some(overhead) = spec.get("overhead") {
        errors.extend(validate_resources(&json!({"limits": overhead}), &path.child("overhead")));
    }
    errors
}

fn validate_enum(
    spec: &Value,
    path: &FieldPath,
    field: &str,
    supported: &[&str],
) -> Option<FieldError> {
    let path = path.child(field);
    match json::text(spec, field) {
        "" => Some(FieldError::required(path, "")),
        it if supported.contains(&it) => None,
        it => Some(FieldError::not_supported(path, it, supported)),
    }
}

fn validate_deadline_and_grace_period(spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if let Some(seconds) = json::integer(spec, "activeDeadlineSeconds")
        && !(1..=DEADLINE_SECONDS_MAX).contains(&seconds)
    {
        let detail = names::out_of_range(1, DEADLINE_SECONDS_MAX);
        errors.push(FieldError::invalid(path.child("activeDeadlineSeconds"), seconds, detail));
    }
    // A negative grace period is accepted with a warning and treated as one second.
    if json::get(spec, "terminationGracePeriodSeconds").is_null() {
        errors.push(FieldError::required(path.child("terminationGracePeriodSeconds"), ""));
    }
    errors
}

fn validate_names(spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    type Validator = fn(&str) -> Vec<String>;
    let rules: [(&str, Validator); 7] = [
        ("serviceAccountName", names::dns1123_subdomain),
        ("nodeName", names::dns1123_subdomain),
        ("hostname", names::dns1123_label),
        ("subdomain", names::dns1123_label),
        ("priorityClassName", names::dns1123_subdomain),
        ("runtimeClassName", names::dns1123_subdomain),
        ("hostnameOverride", names::dns1123_subdomain),
    ];
    for (field, validate) in rules {
        let may_be_empty = !matches!(field, "runtimeClassName" | "hostnameOverride");
        if !(may_be_empty && json::text(spec, field).is_empty()) {
            errors.extend(FieldError::check_optional(spec, field, path, validate));
        }
    }
    errors.extend(validate_hostname_override(spec, &path.child("hostnameOverride")));
    if spec.get("preemptionPolicy").is_some() {
        errors.extend(validate_enum(
            spec,
            path,
            "preemptionPolicy",
            &["Never", "PreemptLowerPriority"],
        ));
    }
    for (index, it) in json::list(spec, "hostAliases").iter().enumerate() {
        let path = path.child("hostAliases").index(index);
        let ip = json::text(it, "ip");
        for detail in names::ip(ip) {
            errors.push(FieldError::invalid(path.child("ip"), ip, detail));
        }
        for (index, name) in json::list(it, "hostnames").iter().enumerate() {
            let (name, path) = (name.as_str().unwrap_or(""), path.child("hostnames").index(index));
            errors.extend(FieldError::each_invalid(&path, name, names::dns1123_subdomain(name)));
        }
    }
    errors
}

/// The maximum length of a hostname.
const HOST_NAME_BYTES_MAX: usize = 64;

fn validate_hostname_override(spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    let Some(name) = json::get(spec, "hostnameOverride").as_str() else { return Vec::new() };
    let mut errors = Vec::new();
    for field in ["setHostnameAsFQDN", "hostNetwork"] {
        if json::is_true(spec, field) {
            let detail = format!("may not be specified when {field} is true");
            errors.push(FieldError::forbidden(path.clone(), detail));
        }
    }
    if name.len() > HOST_NAME_BYTES_MAX {
        errors.push(FieldError::too_long(path.clone(), HOST_NAME_BYTES_MAX));
    }
    errors
}

/// Validates the readiness gates and scheduling gates.
fn validate_gates(spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (index, it) in json::list(spec, "readinessGates").iter().enumerate() {
        let path = path.child("readinessGates").index(index).child("conditionType");
        let name = json::text(it, "conditionType");
        errors.extend(FieldError::each_invalid(&path, name, names::qualified_name(name)));
    }
    let mut seen = BTreeSet::new();
    for (index, it) in json::list(spec, "schedulingGates").iter().enumerate() {
        let (name, path) = (json::text(it, "name"), path.child("schedulingGates").index(index));
        errors.extend(FieldError::each_invalid(&path, name, names::qualified_name(name)));
        if seen.contains(&name) {
            errors.push(FieldError::duplicate(path, name));
        }
        seen.insert(name);
    }
    errors
}

pub(crate) fn validate_tolerations(spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    validate_toleration_list(json::list(spec, "tolerations"), &path.child("tolerations"))
}

fn validate_toleration_list(list: &[Value], path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (index, it) in list.iter().enumerate() {
        let path = path.index(index);
        let text = |field| json::text(it, field);
        let (key, operator, value, effect) =
            (text("key"), text("operator"), text("value"), text("effect"));
        for detail in names::qualified_name(key).into_iter().filter(|_| !key.is_empty()) {
            errors.push(FieldError::invalid(path.child("key"), key, detail));
        }
        if key.is_empty() && operator != "Exists" {
            let detail = "operator must be Exists when `key` is empty, which means \"match all values and all keys\"";
            errors.push(FieldError::invalid(path.child("operator"), operator, detail));
        }
        if !json::get(it, "tolerationSeconds").is_null() && effect != "NoExecute" {
            let detail = "effect must be 'NoExecute' when `tolerationSeconds` is set";
            errors.push(FieldError::invalid(path.child("effect"), effect, detail));
        }
        match operator {
            "" | "Equal" => {
                for detail in names::label_value(value) {
                    errors.push(FieldError::invalid(path.child("operator"), value, detail));
                }
            }
            "Exists" if !value.is_empty() => {
                let detail = "value must be empty when `operator` is 'Exists'";
                errors.push(FieldError::invalid(path.child("operator"), value, detail));
            }
            "Exists" => {}
            other => {
                let supported = ["Equal", "Exists"];
                errors.push(FieldError::not_supported(path.child("operator"), other, &supported));
            }
        }
        if !effect.is_empty() && !crate::kinds::node::TAINT_EFFECTS.contains(&effect) {
            let supported = crate::kinds::node::TAINT_EFFECTS;
            errors.push(FieldError::not_supported(path.child("effect"), effect, supported));
        }
    }
    errors
}

/// With `hostNetwork`, `hostPort` must equal `containerPort`. A template may omit it, because it is defaulted when the
/// pod is created.
fn validate_host_ports(spec: &Value, owner: SpecOwner<'_>, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if !json::is_true(spec, "hostNetwork") {
        return errors;
    }
    for (index, container) in json::list(spec, "containers").iter().enumerate() {
        for (port_index, port) in json::list(container, "ports").iter().enumerate() {
            let number = |field| json::integer(port, field).unwrap_or(0);
            let (host_port, container_port) = (number("hostPort"), number("containerPort"));
            let is_unset = owner == SpecOwner::Template && host_port == 0;
            if host_port != container_port && !is_unset {
                let path = path.child("containers").index(index).child("ports").index(port_index);
                let detail = "must match `containerPort` when `hostNetwork` is true";
                errors.push(FieldError::invalid(path.child("hostPort"), host_port, detail));
            }
        }
    }
    errors
}
