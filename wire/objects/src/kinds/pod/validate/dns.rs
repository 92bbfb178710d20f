//! Validates `dnsConfig` against the limits of common libc resolvers.

use kactor_json::Value;

use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::names;

const NAMESERVERS_MAX: usize = 3;
const SEARCH_PATHS_MAX: usize = 32;
const SEARCH_LIST_BYTES_MAX: usize = 2048;

pub(super) fn validate(spec: &Value, path: &FieldPath) -> Vec<FieldError> {
    let config = json::get(spec, "dnsConfig");
    let (servers, searches) = (json::list(config, "nameservers"), json::list(config, "searches"));
    if json::text(spec, "dnsPolicy") == "None" && servers.is_empty() {
        return vec![match config {
            Value::Null => FieldError::required(
                path.clone(),
                "must provide `dnsConfig` when `dnsPolicy` is None",
            ),
            _ => FieldError::required(
                path.child("nameservers"),
                "must provide at least one DNS nameserver when `dnsPolicy` is None",
            ),
        }];
    }
    let mut errors = Vec::new();
    let servers_path = path.child("nameservers");
    if servers.len() > NAMESERVERS_MAX {
        let detail = format!("must not have more than {NAMESERVERS_MAX} nameservers");
        errors.push(FieldError::invalid(servers_path.clone(), servers.to_vec(), detail));
    }
    for (index, it) in servers.iter().enumerate() {
        let ip = it.as_str().unwrap_or("");
        errors.extend(FieldError::each_invalid(&servers_path.index(index), ip, names::ip(ip)));
    }
    let searches_path = path.child("searches");
    let domains: Vec<&str> = searches.iter().filter_map(Value::as_str).collect();
    let detail = match domains.join(" ").len() {
        _ if searches.len() > SEARCH_PATHS_MAX => {
            Some(format!("must not have more than {SEARCH_PATHS_MAX} search paths"))
        }
        len if len > SEARCH_LIST_BYTES_MAX => Some(format!(
            "must not have more than {SEARCH_LIST_BYTES_MAX} characters (including spaces) in the search list"
        )),
        _ => None,
    };
    errors
        .extend(detail.map(|it| FieldError::invalid(searches_path.clone(), searches.to_vec(), it)));
    for (index, it) in domains.iter().enumerate().filter(|(_, it)| **it != ".") {
        // Search domains may contain SRV-style labels (`_ldap._tcp`).
        let normalized = it.strip_suffix('.').unwrap_or(it);
        let normalized = match normalized
            .split('.')
            .any(|label| label.ends_with('_') || label.starts_with("__"))
        {
            true => normalized.to_owned(),
            false => normalized.replace('_', "a"),
        };
        let messages = names::dns1123_subdomain(&normalized);
        errors.extend(FieldError::each_invalid(&searches_path.index(index), it, messages));
    }
    for (index, it) in json::list(config, "options").iter().enumerate() {
        if json::text(it, "name").is_empty() {
            let path = path.child("options").index(index);
            errors.push(FieldError::required(path, "must not be empty"));
        }
    }
    errors
}
