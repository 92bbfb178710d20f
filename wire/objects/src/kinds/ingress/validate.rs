//! Validates an Ingress, with upstream's messages.

use std::net::IpAddr;

use kactor_json::Value;

use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::names;

const PATH_TYPES: &[&str] = &["Exact", "ImplementationSpecific", "Prefix"];
/// Path sequences that a proxy would normalize away.
const INVALID_PATH_SEQUENCES: &[&str] = &["//", "/./", "/../", "%2f", "%2F"];
const INVALID_PATH_SUFFIXES: &[&str] = &["/..", "/."];

pub(super) fn validate_ingress(ingress: &Value) -> Vec<FieldError> {
    let (spec, path) = (json::get(ingress, "spec"), FieldPath::new("spec"));
    let (rules, default_backend) = (json::list(spec, "rules"), json::get(spec, "defaultBackend"));
    let mut errors = Vec::new();
    if default_backend.is_null() {
        if rules.is_empty() {
            let detail = "either `defaultBackend` or `rules` must be specified";
            errors.push(FieldError::invalid(path.clone(), Value::Null, detail));
        }
    } else {
        errors.extend(validate_backend(default_backend, &path.child("defaultBackend")));
    }
    for (index, it) in rules.iter().enumerate() {
        errors.extend(validate_rule(it, &path.child("rules").index(index)));
    }
    for (index, it) in json::list(spec, "tls").iter().enumerate() {
        errors.extend(validate_tls(it, &path.child("tls").index(index)));
    }
    if let Some(class) = json::get(spec, "ingressClassName").as_str() {
        let path = path.child("ingressClassName");
        errors.extend(FieldError::each_invalid(&path, class, names::dns1123_subdomain(class)));
    }
    errors
}

fn validate_host(host: &str) -> Vec<String> {
    match host.contains('*') {
        true => names::wildcard_subdomain(host),
        false => names::dns1123_subdomain(host),
    }
}

/// A host must be a DNS name, because a request to an IP address has no host name to route by.
pub(super) fn validate_not_ip(host: &str, path: &FieldPath) -> Option<FieldError> {
    let is_address = host.parse::<IpAddr>().is_ok();
    let detail = "must be a DNS name, not an IP address";
    is_address.then(|| FieldError::invalid(path.clone(), host, detail))
}

fn validate_tls(tls: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (index, host) in json::list(tls, "hosts").iter().enumerate() {
        let host = host.as_str().unwrap_or("");
        let path = path.child("hosts").index(index);
        errors.extend(FieldError::each_invalid(&path, host, validate_host(host)));
    }
    let secret = json::text(tls, "secretName");
    if !secret.is_empty() {
        let path = path.child("secretName");
        errors.extend(FieldError::each_invalid(&path, secret, names::dns1123_subdomain(secret)));
    }
    errors
}

fn validate_rule(rule: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let host = json::text(rule, "host");
    if !host.is_empty() {
        let path = path.child("host");
        errors.extend(validate_not_ip(host, &path));
        errors.extend(FieldError::each_invalid(&path, host, validate_host(host)));
    }
    if json::get(rule, "http").is_null() {
        return errors;
    }
    let (paths, path) = (json::list(rule, "http.paths"), path.child("http.paths"));
    if paths.is_empty() {
        errors.push(FieldError::required(path.clone(), ""));
    }
    for (index, it) in paths.iter().enumerate() {
        errors.extend(validate_http_path(it, &path.index(index)));
    }
    errors
}

fn validate_http_path(http_path: &Value, path: &FieldPath) -> Vec<FieldError> {
    let Some(path_type) = json::get(http_path, "pathType").as_str() else {
        return vec![FieldError::required(path.child("pathType"), "pathType must be specified")];
    };
    let (value, field_path) = (json::text(http_path, "path"), path.child("path"));
    let mut errors = Vec::new();
    let mut invalid =
        |detail: String| errors.push(FieldError::invalid(field_path.clone(), value, detail));
    let may_be_empty = path_type == "ImplementationSpecific" && value.is_empty();
    if PATH_TYPES.contains(&path_type) && !value.starts_with('/') && !may_be_empty {
        invalid("must be an absolute path".to_owned());
    }
    if matches!(path_type, "Exact" | "Prefix") {
        for sequence in INVALID_PATH_SEQUENCES.iter().filter(|it| value.contains(**it)) {
            invalid(format!("must not contain '{sequence}'"));
        }
        for suffix in INVALID_PATH_SUFFIXES.iter().filter(|it| value.ends_with(**it)) {
            invalid(format!("cannot end with '{suffix}'"));
        }
    }
    if !PATH_TYPES.contains(&path_type) {
        errors.push(FieldError::not_supported(path.child("pathType"), path_type, PATH_TYPES));
    }
    errors.extend(validate_backend(json::get(http_path, "backend"), &path.child("backend")));
    errors
}

fn validate_backend(backend: &Value, path: &FieldPath) -> Vec<FieldError> {
    let (resource, service) = (json::get(backend, "resource"), json::get(backend, "service"));
    let invalid = |detail: &str| vec![FieldError::invalid(path.clone(), "", detail)];
    match (resource.is_null(), service.is_null()) {
        (false, false) => invalid("cannot set both resource and service backends"),
        (false, true) => validate_reference(resource, &path.child("resource")),
        (true, false) => validate_service_backend(service, path),
        (true, true) => invalid("resource or service backend is required"),
    }
}

fn validate_service_backend(service: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let (name, name_path) = (json::text(service, "name"), path.child("service.name"));
    if name.is_empty() {
        errors.push(FieldError::required(name_path, ""));
    } else {
        errors.extend(FieldError::each_invalid(&name_path, name, names::dns1123_label(name)));
    }
    let port = json::text(service, "port.name");
    let number = json::integer(service, "port.number").unwrap_or(0);
    match (port, number) {
        ("", 0) => {
            let detail = "port name or number is required";
            errors.push(FieldError::required(path.clone(), detail));
        }
        ("", _) => {
            for detail in names::port_number(number) {
                errors.push(FieldError::invalid(path.child("service.port.number"), number, detail));
            }
        }
        (_, 0) => {
            let path = path.child("service.port.name");
            errors.extend(FieldError::each_invalid(&path, port, names::port_name(port)));
        }
        _ => {
            let detail = "cannot set both port name & port number";
            errors.push(FieldError::invalid(path.clone(), "", detail));
        }
    }
    errors
}

/// Validates a typed reference to a resource backend or to IngressClass parameters.
pub(crate) fn validate_reference(reference: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if let Some(group) = json::get(reference, "apiGroup").as_str() {
        let path = path.child("apiGroup");
        errors.extend(FieldError::each_invalid(&path, group, names::dns1123_subdomain(group)));
    }
    for field in ["kind", "name"] {
        let (value, path) = (json::text(reference, field), path.child(field));
        if value.is_empty() {
            errors.push(FieldError::required(path, format!("{field} is required")));
        } else {
            errors.extend(FieldError::each_invalid(&path, value, names::path_segment(value)));
        }
    }
    errors
}
