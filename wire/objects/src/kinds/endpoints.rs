//! Endpoints: the legacy list of a Service's addresses, which old clients still read.

use kactor_json::{Value, json};

use crate::descriptor::{CreateOnUpdate, Deprecation, Kind, Storage, Strategy};
use crate::field_error::{FieldError, FieldPath};
use crate::ip_warnings;
use crate::json;
use crate::meta;
use crate::names;
use crate::printer::{self, Column, Printer};

/// Number of addresses printed in a table before `+ N more...`.
const PRINTED_ADDRESSES_MAX: usize = 3;

pub(crate) const KINDS: &[Kind] = &[Kind {
    kind: "Endpoints",
    resource: "endpoints",
    singular: "endpoints",
    short_names: &["ep"],
    storage: Storage::new("", "v1", "endpoints", "Endpoints"),
    strategy: STRATEGY,
    printer: PRINTER,
    deprecated: Some(Deprecation {
        since: "1.33",
        replacement: "discovery.k8s.io/v1 EndpointSlice",
    }),
    ..Kind::DEFAULT
}];

pub const STRATEGY: Strategy = Strategy {
    apply_defaults: |endpoints| {
        for subset in json::each_mut(endpoints, "subsets") {
            for port in json::each_mut(subset, "ports") {
                json::default_if_empty(port, "protocol", "TCP");
            }
        }
    },
    validate,
    warnings: |endpoints, _| {
        let mut warnings = Vec::new();
        for (index, subset) in json::list(endpoints, "subsets").iter().enumerate() {
            for list in ["addresses", "notReadyAddresses"] {
                let path = FieldPath::new("subsets").index(index).child(list);
                let addresses = json::list(subset, list).iter().enumerate();
                warnings.extend(addresses.filter_map(|(index, it)| {
                    ip_warnings::for_ip(&path.index(index).child("ip"), json::text(it, "ip"))
                }));
            }
        }
        warnings
    },
    create_on_update: CreateOnUpdate::Allow,
    ..Strategy::DEFAULT
};

pub const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Endpoints", "Ready addresses with their ports."),
        Column::AGE,
    ],
    cells: |endpoints, now| {
        vec![
            json!(meta::name(endpoints)),
            json!(format_endpoints(endpoints)),
            printer::age(endpoints, now),
        ]
    },
};

fn format_endpoints(endpoints: &Value) -> String {
    let subsets = json::list(endpoints, "subsets");
    if subsets.is_empty() {
        return "<none>".to_owned();
    }
    let (mut printed, mut count) = (Vec::new(), 0);
    for subset in subsets {
        let ips = json::list(subset, "addresses").iter().map(|it| json::text(it, "ip"));
        let ports = json::list(subset, "ports");
        count += ips.len() * ports.len().max(1);
        if ports.is_empty() {
            printed
                .extend(ips.clone().take(PRINTED_ADDRESSES_MAX - printed.len()).map(str::to_owned));
        }
        for port in ports.iter().map(|it| json::integer(it, "port").unwrap_or(0)) {
            printed.extend(
                ips.clone()
                    .take(PRINTED_ADDRESSES_MAX - printed.len())
                    .map(|ip| join_host_port(ip, port)),
            );
        }
    }
    match count.saturating_sub(PRINTED_ADDRESSES_MAX) {
        0 => printed.join(","),
        n_hidden => format!("{} + {n_hidden} more...", printed.join(",")),
    }
}

fn join_host_port(ip: &str, port: i64) -> String {
    match ip.contains(':') {
        true => format!("[{ip}]:{port}"),
        false => format!("{ip}:{port}"),
    }
}

fn validate(endpoints: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (index, subset) in json::list(endpoints, "subsets").iter().enumerate() {
        let path = FieldPath::new("subsets").index(index);
        let ready = json::list(subset, "addresses");
        let not_ready = json::list(subset, "notReadyAddresses");
        if ready.is_empty() && not_ready.is_empty() {
            let detail = "must specify `addresses` or `notReadyAddresses`";
            errors.push(FieldError::required(path.clone(), detail));
        }
        for (field, addresses) in [("addresses", ready), ("notReadyAddresses", not_ready)] {
            for (index, address) in addresses.iter().enumerate() {
                let ip = json::text(address, "ip");
                let path = path.child(field).index(index);
                errors.extend(validate_address(ip, &path.child("ip")));
                errors.extend(validate_hostname_and_node_name(address, &path));
            }
        }
        let ports = json::list(subset, "ports");
        for (index, port) in ports.iter().enumerate() {
            let path = path.child("ports").index(index);
            errors.extend(validate_port(port, &path));
            if ports.len() > 1 && json::text(port, "name").is_empty() {
                errors.push(FieldError::required(path.child("name"), ""));
            }
        }
    }
    errors
}

/// Validates an endpoint's `hostname` and `nodeName`. The hostname must be a DNS label, because cluster DNS serves it.
pub(super) fn validate_hostname_and_node_name(
    endpoint: &Value,
    path: &FieldPath,
) -> Vec<FieldError> {
    let mut errors = FieldError::check_optional(endpoint, "hostname", path, names::dns1123_label);
    errors.extend(FieldError::check_optional(endpoint, "nodeName", path, names::dns1123_subdomain));
    errors
}

/// Rejects loopback, link-local, link-local multicast and unspecified addresses.
pub(crate) fn validate_address(ip: &str, path: &FieldPath) -> Vec<FieldError> {
    let invalid = |detail: &str| vec![FieldError::invalid(path.clone(), ip, detail)];
    let messages = names::ip(ip);
    let Some(parsed) = ip.parse::<std::net::IpAddr>().ok().filter(|_| messages.is_empty()) else {
        return invalid(&messages.concat());
    };
    if parsed.is_unspecified() {
        return invalid("may not be unspecified (0.0.0.0 or ::)");
    }
    if parsed.is_loopback() {
        return invalid("may not be in the loopback range (127.0.0.0/8, ::1/128)");
    }
    let is_link_local_multicast = match parsed {
        std::net::IpAddr::V4(it) => it.octets()[..3] == [224, 0, 0],
        std::net::IpAddr::V6(it) => it.segments()[0] & 0xff0f == 0xff02,
    };
    if is_link_local_multicast {
        return invalid("may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)");
    }
    match parsed {
        std::net::IpAddr::V4(it) if it.is_link_local() => {
            invalid("may not be in the link-local range (169.254.0.0/16, fe80::/10)")
        }
        std::net::IpAddr::V6(it) if it.is_unicast_link_local() => {
            invalid("may not be in the link-local range (169.254.0.0/16, fe80::/10)")
        }
        _ => Vec::new(),
    }
}

fn validate_port(port: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let name = json::text(port, "name");
    if !name.is_empty() {
        for detail in names::dns1123_label(name) {
            errors.push(FieldError::invalid(path.child("name"), name, detail));
        }
    }
    let number = json::integer(port, "port").unwrap_or(0);
    for detail in names::port_number(number) {
        errors.push(FieldError::invalid(path.child("port"), number, detail));
    }
    errors.extend(super::ports::validate_protocol(port, path));
    errors.extend(FieldError::check_optional(port, "appProtocol", path, names::qualified_name));
    errors
}
