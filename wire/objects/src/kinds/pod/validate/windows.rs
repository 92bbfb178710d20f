//! Validates the `windowsOptions` of pods and containers.

use kactor_json::Value;

use super::security::containers_with_paths;
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::names;

const CREDENTIAL_SPEC_BYTES_MAX: usize = 64 * 1024;
const DOMAIN_BYTES_MAX: usize = 255;
const USER_BYTES_MAX: usize = 104;
const HOST_PROCESS: &str = "securityContext.windowsOptions.hostProcess";

/// Validates the options in the security context at `path`.
pub(super) fn validate_options(context: &Value, path: &FieldPath) -> Vec<FieldError> {
    let options = json::get(context, "windowsOptions");
    if options.is_null() {
        return Vec::new();
    }
    let path = path.child("windowsOptions");
    let mut errors = FieldError::check_optional(
        options,
        "gmsaCredentialSpecName",
        &path,
        names::dns1123_subdomain,
    );
    errors.extend(FieldError::check_optional(
        options,
        "gmsaCredentialSpec",
        &path,
        validate_credential_spec,
    ));
    errors.extend(FieldError::check_optional(options, "runAsUserName", &path, validate_user_name));
    errors
}

fn validate_credential_spec(text: &str) -> Vec<String> {
    match text.len() {
        0 => vec!["gmsaCredentialSpec cannot be an empty string".to_owned()],
        1..=CREDENTIAL_SPEC_BYTES_MAX => Vec::new(),
        _ => vec!["gmsaCredentialSpec size must be under 64 KiB".to_owned()],
    }
}

/// Validates `user` or `DOMAIN\user`.
fn validate_user_name(text: &str) -> Vec<String> {
    let (domain, user) = match text.split_once('\\') {
        Some((domain, user)) => (Some(domain), user),
        None => (None, text),
    };
    let detail = if text.is_empty() {
        " cannot be an empty string"
    } else if text.contains(|it: char| it.is_ascii_control()) {
        " cannot contain control characters"
    } else if user.contains('\\') {
        " cannot contain more than one backslash"
    } else if domain.is_some_and(|it| it.len() > DOMAIN_BYTES_MAX) {
        "'s Domain length must be under 256 characters"
    } else if domain.is_some_and(|it| !is_domain(it)) {
        "'s Domain doesn't match the NetBios nor the DNS format"
    } else if user.is_empty() {
        "'s User cannot be empty"
    } else if user.len() > USER_BYTES_MAX {
        "'s User length must not be longer than 104 characters"
    } else if user.chars().all(|it| it == '.' || it == ' ') {
        "'s User cannot contain only periods or spaces"
    } else if user.contains(|it: char| "\"/:;|=,+*?<>@[]".contains(it)) {
        "'s User cannot contain the following characters: \"/\\:;|=,+*?<>@[]"
    } else {
        return Vec::new();
    };
    vec![format!("runAsUserName{detail}")]
}

fn is_domain(domain: &str) -> bool {
    let is_netbios = (1..=15).contains(&domain.chars().count())
        && !domain.starts_with('.')
        && !domain.contains(|it: char| "/:*?\"<>|".contains(it));
    is_netbios
        || domain.split('.').all(|it| names::dns1123_label(&it.to_ascii_lowercase()).is_empty())
}

/// Either all containers of a pod are HostProcess containers or none, and they require `hostNetwork`.
pub(super) fn validate_host_process(spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    let pod_value = json::get(spec, HOST_PROCESS).as_bool();
    let (mut errors, mut has_host_process, mut has_other) = (Vec::new(), false, false);
    for (container, path) in containers_with_paths(spec, path) {
        let container_value = json::get(container, HOST_PROCESS).as_bool();
        if let (Some(container_value), Some(pod_value)) = (container_value, pod_value)
            && container_value != pod_value
        {
            let detail = format!(
                "pod hostProcess value must be identical if both are specified, was {pod_value}"
            );
            errors.push(FieldError::invalid(path.child(HOST_PROCESS), container_value, detail));
        }
        match container_value.or(pod_value) {
            Some(true) => has_host_process = true,
            _ => has_other = true,
        }
    }
    if has_host_process && has_other {
        let detail = "If pod contains any hostProcess containers then all containers must be HostProcess containers";
        errors.push(FieldError::invalid(path.clone(), "", detail));
    }
    if has_host_process && !json::is_true(spec, "hostNetwork") {
        let detail = "hostNetwork must be true if pod contains any hostProcess containers";
        errors.push(FieldError::invalid(path.child("hostNetwork"), false, detail));
    }
    errors
}
