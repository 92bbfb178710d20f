//! Validates probes and lifecycle hooks: exactly one handler each, valid numbers, and the containers that may have
//! them.

use kactor_json::Value;

use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::names;

const HANDLER_TYPES: [&str; 5] = ["exec", "httpGet", "tcpSocket", "grpc", "sleep"];

/// Whether a container is a regular (`Main`) or an init container. Init containers may have probes and hooks only if
/// they are sidecars.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ContainerRole {
    Main,
    Init,
}

pub(super) fn validate(
    container: &Value,
    role: ContainerRole,
    spec: &Value,
    path: &FieldPath,
) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let is_main = role == ContainerRole::Main;
    let is_sidecar = json::text(container, "restartPolicy") == "Always";
    for field in ["livenessProbe", "readinessProbe", "startupProbe"] {
        let probe = json::get(container, field);
        if probe.is_null() {
            continue;
        }
        let path = path.child(field);
        if !is_main && !is_sidecar {
            let detail = "may not be set for init containers without restartPolicy=Always";
            errors.push(FieldError::forbidden(path, detail));
            continue;
        }
        errors.extend(validate_probe(probe, &path));
        let probe_grace = json::get(probe, "terminationGracePeriodSeconds");
        // A failed readiness probe never terminates the container.
        if field == "readinessProbe" && !probe_grace.is_null() {
            let detail = "must not be set for readinessProbes";
            let path = path.child("terminationGracePeriodSeconds");
            errors.push(FieldError::invalid(path, probe_grace.clone(), detail));
        }
        let successes = json::integer(probe, "successThreshold").unwrap_or(1);
        if field != "readinessProbe" && successes != 1 {
            let detail = "must be 1";
            errors.push(FieldError::invalid(path.child("successThreshold"), successes, detail));
        }
    }
    let lifecycle = json::get(container, "lifecycle");
    if !lifecycle.is_null() && !is_main && !is_sidecar {
        let detail = "may not be set for init containers without restartPolicy=Always";
        errors.push(FieldError::forbidden(path.child("lifecycle"), detail));
        return errors;
    }
    for hook in ["postStart", "preStop"] {
        let it = json::get(lifecycle, hook);
        if !it.is_null() {
            let path = path.child("lifecycle").child(hook);
            errors.extend(validate_handler(it, &path));
            errors.extend(validate_sleep(it, spec, &path));
        }
    }
    errors
}

/// A sleep hook must not exceed the pod's termination grace period.
fn validate_sleep(hook: &Value, spec: &Value, path: &FieldPath) -> Option<FieldError> {
    let grace = json::integer(spec, "terminationGracePeriodSeconds").unwrap_or(0);
    let is_only_action = json::entries(hook, "").count() == 1;
    let seconds = json::integer(hook, "sleep.seconds")
        .filter(|it| is_only_action && !(0..=grace).contains(it))?;
    let detail =
        format!("must be non-negative and less than terminationGracePeriodSeconds ({grace})");
    Some(FieldError::invalid(path.child("sleep"), seconds, detail))
}

fn validate_probe(probe: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = validate_handler(probe, path);
    for field in [
        "initialDelaySeconds",
        "timeoutSeconds",
        "periodSeconds",
        "successThreshold",
        "failureThreshold",
    ] {
        let value = json::integer(probe, field).unwrap_or(0);
        if value < 0 {
            let detail = "must be greater than or equal to 0";
            errors.push(FieldError::invalid(path.child(field), value, detail));
        }
    }
    if let Some(seconds @ ..=0) = json::integer(probe, "terminationGracePeriodSeconds") {
        let path = path.child("terminationGracePeriodSeconds");
        errors.push(FieldError::invalid(path, seconds, "must be greater than 0"));
    }
    errors
}

fn validate_handler(handler: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let present: Vec<&str> =
        HANDLER_TYPES.into_iter().filter(|it| !json::get(handler, it).is_null()).collect();
    if present.is_empty() {
        errors.push(FieldError::required(path.clone(), "must specify a handler type"));
    }
    for extra in present.iter().skip(1) {
        let detail = "may not specify more than 1 handler type";
        errors.push(FieldError::forbidden(path.child(extra), detail));
    }
    if let Some(handler_type) = present.first() {
        errors.extend(validate_handler_fields(
            handler_type,
            json::get(handler, handler_type),
            &path.child(handler_type),
        ));
    }
    errors
}

fn validate_handler_fields(
    handler_type: &str,
    action: &Value,
    path: &FieldPath,
) -> Vec<FieldError> {
    let mut errors = Vec::new();
    match handler_type {
        "exec" if json::list(action, "command").is_empty() => {
            errors.push(FieldError::required(path.child("command"), ""));
        }
        "httpGet" => {
            if json::text(action, "path").is_empty() {
                errors.push(FieldError::required(path.child("path"), ""));
            }
            errors.extend(validate_port(action, path));
            let scheme = json::text(action, "scheme");
            if !matches!(scheme, "HTTP" | "HTTPS") {
                let supported = ["HTTP", "HTTPS"];
                errors.push(FieldError::not_supported(path.child("scheme"), scheme, &supported));
            }
            for header in json::list(action, "httpHeaders") {
                let name = json::text(header, "name");
                let valid = |it: char| it.is_ascii_alphanumeric() || it == '-';
                if name.is_empty() || !name.chars().all(valid) {
                    let detail = "a valid HTTP header must consist of alphanumeric characters or '-' (e.g. 'X-Header-Name', regex used for validation is '[-A-Za-z0-9]+')";
                    let path = path.child("httpHeaders");
                    errors.push(FieldError::invalid(path, name, detail));
                }
            }
        }
        "tcpSocket" | "grpc" => errors.extend(validate_port(action, path)),
        _ => {}
    }
    errors
}

fn validate_port(action: &Value, path: &FieldPath) -> Vec<FieldError> {
    let (port, path) = (json::get(action, "port"), path.child("port"));
    let messages = match port {
        Value::String(name) => names::port_name(name),
        other => names::port_number(other.as_i64().unwrap_or(0)),
    };
    messages
        .into_iter()
        .map(|detail| FieldError::invalid(path.clone(), port.clone(), detail))
        .collect()
}
