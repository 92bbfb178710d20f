//! EndpointSlice: up to 1000 endpoints of a Service.

use std::collections::BTreeSet;

use kactor_json::{Value, json};

use super::endpoints::{validate_address, validate_hostname_and_node_name};
use crate::descriptor::{Kind, Storage, Strategy};
use crate::field_error::{FieldError, FieldPath, ratcheted_errors};
use crate::ip_warnings;
use crate::json;
use crate::meta;
use crate::names;
use crate::preparation;
use crate::printer::{self, Column, Printer};

const ENDPOINTS_MAX: usize = 1000;
const HINTS_MAX: usize = 8;
const PORTS_MAX: usize = 20_000;
const ADDRESSES_MAX: usize = 100;
const PRINTED_ITEMS_MAX: usize = 3;

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: "discovery.k8s.io",
    kind: "EndpointSlice",
    resource: "endpointslices",
    singular: "endpointslice",
    storage: Storage::new(
        "discovery.k8s.io",
        "discovery.k8s.io/v1",
        "endpointslices",
        "EndpointSlice",
    ),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

pub const STRATEGY: Strategy = Strategy {
    apply_defaults: |slice| {
        // Kubernetes serializes the list even if it is empty, and some clients require it.
        if json::get(slice, "endpoints").is_null() {
            json::set(slice, "endpoints", json!([]));
        }
        for port in json::each_mut(slice, "ports") {
            json::default_if_missing(port, "protocol", "TCP");
            if json::get(port, "name").is_null() {
                json::set(port, "name", "");
            }
        }
    },
    prepare_create: |slice| meta::set_generation(slice, 1),
    prepare_update: |new, old| {
        let field_value = |it: &Value, field| json::get(it, field).clone();
        let changed = ["endpoints", "ports", "addressType", "metadata.labels"]
            .iter()
            .any(|it| field_value(new, it) != field_value(old, it));
        preparation::bump_generation(new, old, changed);
    },
    validate,
    warnings,
    validate_update: |new, old| {
        let mut errors = match json::get(new, "endpoints") == json::get(old, "endpoints") {
            true => Vec::new(),
            false => ratcheted_errors(validate_endpoints, new, old),
        };
        errors.extend(meta::validate::validate_immutable(
            new,
            old,
            "addressType",
            &FieldPath::new("addressType"),
        ));
        errors
    },
    validate_create: validate_endpoints,
    disabled_fields: &["endpoints.*.deprecatedTopology"],
    ..Strategy::DEFAULT
};

pub const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("AddressType", "IPv4, IPv6 or FQDN."),
        Column::text("Ports", "Ports of the endpoints."),
        Column::text("Endpoints", "Addresses of the endpoints."),
        Column::AGE,
    ],
    cells: |slice, now| {
        vec![
            json!(meta::name(slice)),
            json!(json::text(slice, "addressType")),
            json!(format_ports(slice)),
            json!(format_endpoints(slice)),
            printer::age(slice, now),
        ]
    },
};

fn warnings(slice: &Value, old: Option<&Value>) -> Vec<String> {
    let mut warnings = Vec::new();
    if json::text(slice, "addressType") == "FQDN" && old.is_none() {
        warnings.push("spec.addressType: FQDN endpoints are deprecated".to_owned());
        return warnings;
    }
    for (index, endpoint) in json::list(slice, "endpoints").iter().enumerate() {
        let path = FieldPath::new("endpoints").index(index).child("addresses");
        let addresses = json::list(endpoint, "addresses").iter().filter_map(Value::as_str);
        let warning = |(index, it): (usize, &str)| ip_warnings::for_ip(&path.index(index), it);
        warnings.extend(addresses.enumerate().filter_map(warning));
    }
    warnings
}

fn format_ports(slice: &Value) -> String {
    let ports: Vec<String> = json::list(slice, "ports")
        .iter()
        .map(|port| match (json::integer(port, "port"), json::text(port, "name")) {
            (Some(number), _) => number.to_string(),
            (None, "") => "*".to_owned(),
            (None, name) => name.to_owned(),
        })
        .collect();
    join_truncated(&ports, "<unset>")
}

fn format_endpoints(slice: &Value) -> String {
    let addresses: Vec<String> = json::list(slice, "endpoints")
        .iter()
        .flat_map(|it| json::list(it, "addresses"))
        .filter_map(Value::as_str)
        .map(str::to_owned)
        .collect();
    join_truncated(&addresses, "<unset>")
}

fn join_truncated(items: &[String], placeholder: &str) -> String {
    match items.len() {
        0 => placeholder.to_owned(),
        len if len > PRINTED_ITEMS_MAX => {
            let n_hidden = len - PRINTED_ITEMS_MAX;
            format!("{} + {n_hidden} more...", items[..PRINTED_ITEMS_MAX].join(","))
        }
        _ => items.join(","),
    }
}

fn validate(slice: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let address_type = json::text(slice, "addressType");
    match address_type {
        "" => errors.push(FieldError::required(FieldPath::new("addressType"), "")),
        "IPv4" | "IPv6" | "FQDN" => {}
        other => {
            let path = FieldPath::new("addressType");
            errors.push(FieldError::not_supported(path, other, &["FQDN", "IPv4", "IPv6"]));
        }
    }
    errors.extend(validate_ports(json::list(slice, "ports")));
    errors
}

fn validate_endpoints(slice: &Value) -> Vec<FieldError> {
    let (mut errors, address_type) = (Vec::new(), json::text(slice, "addressType"));
    let endpoints = json::list(slice, "endpoints");
    let path = FieldPath::new("endpoints");
    if endpoints.len() > ENDPOINTS_MAX {
        errors.push(FieldError::too_many(path.clone(), endpoints.len(), ENDPOINTS_MAX));
        return errors;
    }
    for (index, endpoint) in endpoints.iter().enumerate() {
        errors.extend(validate_endpoint(endpoint, address_type, &path.index(index)));
    }
    errors
}

fn validate_endpoint(endpoint: &Value, address_type: &str, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let addresses = json::list(endpoint, "addresses");
    let addresses_path = path.child("addresses");
    match addresses.len() {
        0 => {
            let detail = "must contain at least 1 address";
            errors.push(FieldError::required(addresses_path.clone(), detail));
        }
        len if len > ADDRESSES_MAX => {
            errors.push(FieldError::too_many(addresses_path.clone(), len, ADDRESSES_MAX));
        }
        _ => {}
    }
    for (index, it) in addresses.iter().enumerate() {
        let (text, path) = (it.as_str().unwrap_or(""), addresses_path.index(index));
        let messages = match address_type {
            "IPv4" => names::ip(text),
            "IPv6" => names::canonical_ip(text),
            "FQDN" => validate_domain_name(text),
            _ => continue,
        };
        if !messages.is_empty() || address_type == "FQDN" {
            errors.extend(FieldError::each_invalid(&path, text, messages));
            continue;
        }
        if text.contains(':') != (address_type == "IPv6") {
            errors.push(FieldError::invalid(
                addresses_path.clone(),
                text,
                format!("must be an {address_type} address"),
            ));
        }
        errors.extend(validate_address(text, &path));
    }
    errors.extend(validate_hostname_and_node_name(endpoint, path));
    errors.extend(validate_hints(endpoint, "hints.forZones", path, names::label_value));
    errors.extend(validate_hints(endpoint, "hints.forNodes", path, names::dns1123_subdomain));
    errors
}

fn validate_domain_name(text: &str) -> Vec<String> {
    let name = text.strip_suffix('.').unwrap_or(text);
    let messages = names::dns1123_subdomain(name);
    match name.contains('.') {
        _ if !messages.is_empty() => messages,
        true => name.split('.').flat_map(names::dns1123_label).collect(),
        false => vec!["should be a domain with at least two segments separated by dots".to_owned()],
    }
}

fn validate_hints(
    endpoint: &Value,
    list: &str,
    path: &FieldPath,
    validate: fn(&str) -> Vec<String>,
) -> Vec<FieldError> {
    let hints = json::list(endpoint, list);
    if hints.len() > HINTS_MAX {
        return vec![FieldError::too_many(path.child(list), hints.len(), HINTS_MAX)];
    }
    let (mut errors, mut seen) = (Vec::new(), BTreeSet::new());
    for (index, hint) in hints.iter().enumerate() {
        let (name, path) = (json::text(hint, "name"), path.child(list).index(index).child("name"));
        if !seen.insert(name) {
            errors.push(FieldError::duplicate(path.clone(), name));
        }
        errors.extend(FieldError::each_invalid(&path, name, validate(name)));
    }
    errors
}

fn validate_ports(ports: &[Value]) -> Vec<FieldError> {
    let path = FieldPath::new("ports");
    if ports.len() > PORTS_MAX {
        return vec![FieldError::too_many(path, ports.len(), PORTS_MAX)];
    }
    let (mut errors, mut seen) = (Vec::new(), BTreeSet::new());
    for (index, port) in ports.iter().enumerate() {
        let path = path.index(index);
        let name = json::text(port, "name");
        if !seen.insert(name) {
            errors.push(FieldError::duplicate(path.child("name"), name));
        }
        for detail in names::dns1123_label(name) {
            if !name.is_empty() {
                errors.push(FieldError::invalid(path.child("name"), name, detail));
            }
        }
        errors.extend(FieldError::check_enum(port, "protocol", &path, &["SCTP", "TCP", "UDP"]));
        errors.extend(FieldError::check_optional(
            port,
            "appProtocol",
            &path,
            names::qualified_name,
        ));
    }
    errors
}
