//! Validates a webhook's `clientConfig`: a URL or a Service reference.
//!
//! Follows Kubernetes' apiserver pkg/util/webhook/validation.go.

use kactor_json::Value;

use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::names;

pub const DEFAULT_SERVICE_PORT: i64 = 443;

fn validate_target(client_config: &Value, path: &FieldPath) -> Vec<FieldError> {
    match (json::get(client_config, "url"), json::get(client_config, "service")) {
        (Value::String(it), Value::Null) => validate_url(it, &path.child("url")),
        (Value::Null, it) if !it.is_null() => validate_service(it, &path.child("service")),
        _ => {
            let detail = "exactly one of url or service is required";
            vec![FieldError::required(path.clone(), detail)]
        }
    }
}

/// Swaps the field paths of the errors for a missing service name and namespace, because upstream has this bug.
/// The message still names the right field.
pub(crate) fn validate(client_config: &Value, path: &FieldPath) -> Vec<FieldError> {
    let (name, namespace) = (path.child("service.name"), path.child("service.namespace"));
    let mut errors = validate_target(client_config, path);
    for error in &mut errors {
        if error.path == name {
            error.path = namespace.clone();
        } else if error.path == namespace {
            error.path = name.clone();
        }
    }
    errors
}

fn validate_url(text: &str, path: &FieldPath) -> Vec<FieldError> {
    let format_hint = "; desired format: https://host[/path]";
    let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
    let (rest, fragment) = rest.split_once('#').unwrap_or((rest, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let host = rest.split('/').next().unwrap_or_default();
    let (user, host) = host.rsplit_once('@').unwrap_or(("", host));
    let mut errors = Vec::new();
    let mut invalid = |value: &str, detail: String| {
        errors.push(FieldError::invalid(path.clone(), value, detail));
    };
    if scheme != "https" {
        invalid(scheme, format!("'https' is the only allowed URL scheme{format_hint}"));
    }
    if host.is_empty() {
        invalid(host, format!("host must be specified{format_hint}"));
    }
    if !user.is_empty() {
        invalid(user, "user information is not permitted in the URL".to_owned());
    }
    if !fragment.is_empty() {
        invalid(fragment, "fragments are not permitted in the URL".to_owned());
    }
    if !query.is_empty() {
        invalid(query, "query parameters are not permitted in the URL".to_owned());
    }
    errors
}

fn validate_service(service: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for field in ["name", "namespace"] {
        if json::text(service, field).is_empty() {
            let detail = format!("service {field} is required");
            errors.push(FieldError::required(path.child(field), detail));
        }
    }
    let port = json::integer(service, "port").unwrap_or(DEFAULT_SERVICE_PORT);
    let messages = names::port_number(port);
    if !messages.is_empty() {
        let detail = format!("port is not valid: {}", messages.join(","));
        errors.push(FieldError::invalid(path.child("port"), port, detail));
    }
    let (text, path) = (json::text(service, "path"), path.child("path"));
    if matches!(text, "" | "/") {
        return errors;
    }
    if !text.starts_with('/') {
        errors.push(FieldError::invalid(path.clone(), text, "must start with a '/'"));
    }
    let segments = text.strip_prefix('/').unwrap_or(text);
    for (index, segment) in segments.strip_suffix('/').unwrap_or(segments).split('/').enumerate() {
        let messages = match segment {
            "" => vec![format!("segment[{index}] may not be empty")],
            segment => {
                let messages = names::dns1123_subdomain(segment).into_iter();
                messages.map(|detail| format!("segment[{index}]: {detail}")).collect()
            }
        };
        if !messages.is_empty() {
            errors.extend(FieldError::each_invalid(&path, text, messages));
            break; // Report only the first invalid segment, because each error repeats the full path.
        }
    }
    errors
}
