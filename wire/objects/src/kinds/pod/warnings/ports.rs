//! Warnings about conflicting container ports. The containers of a pod share one IP, so only the first can bind a port.

use kactor_json::Value;

use super::{PAIRWISE_CHECK_ITEMS_MAX, WARNINGS_MAX, containers_with_paths};
use crate::field_error::{FieldPath, quote};
use crate::json;

struct PortEntry<'a> {
    path: FieldPath,
    name: &'a str,
    /// The container port and protocol.
    endpoint: (i64, &'a str),
    host_ip: &'a str,
    host_port: i64,
}

pub(super) fn for_spec(spec: &Value, path: &FieldPath) -> Vec<String> {
    let mut ports: Vec<PortEntry<'_>> = Vec::new();
    for (container, path) in containers_with_paths(spec, path) {
        for (index, it) in json::list(container, "ports").iter().enumerate() {
            let number = |field| json::integer(it, field).unwrap_or(0);
            ports.push(PortEntry {
                path: path.child("ports").index(index),
                name: json::text(it, "name"),
                endpoint: (number("containerPort"), json::text(it, "protocol")),
                host_ip: json::text(it, "hostIP"),
                host_port: number("hostPort"),
            });
        }
    }
    ports.truncate(PAIRWISE_CHECK_ITEMS_MAX);
    let mut warnings = Vec::new();
    for (index, port) in ports.iter().enumerate() {
        if warnings.len() >= WARNINGS_MAX {
            return warnings;
        }
        warnings.extend(host_ip_without_port(port));
        let same_endpoint = ports[..index].iter().filter(|it| it.endpoint == port.endpoint);
        warnings
            .extend(same_endpoint.filter_map(|it| conflict_warning(port, it)).take(WARNINGS_MAX));
    }
    for (index, port) in ports.iter().enumerate().filter(|(_, it)| !it.name.is_empty()) {
        if let Some(first) = ports[..index].iter().find(|it| it.name == port.name) {
            let (path, name, first) = (&port.path, quote(port.name), &first.path);
            warnings.push(format!(
                "{path}: duplicate port name {name} with {first}, services and probes that select ports by name will use {first}"
            ));
        }
    }
    warnings
}

fn host_ip_without_port(port: &PortEntry<'_>) -> Option<String> {
    let PortEntry { path, name, endpoint: (number, protocol), host_ip, host_port } = port;
    (!host_ip.is_empty() && *host_port == 0).then(|| {
        format!(
            "{path}: hostIP set without hostPort: {{Name:{name} HostPort:0 ContainerPort:{number} Protocol:{protocol} HostIP:{host_ip}}}"
        )
    })
}

fn conflict_warning(port: &PortEntry<'_>, other: &PortEntry<'_>) -> Option<String> {
    let same_host_port = port.host_port == other.host_port;
    let conflict_kind = if same_host_port && port.host_ip == other.host_ip {
        "duplicate"
    } else if port.host_port == 0 || other.host_port == 0 {
        "overlapping"
    } else if same_host_port && (port.host_ip.is_empty() != other.host_ip.is_empty()) {
        "dangerously ambiguous"
    } else {
        return None;
    };
    Some(format!("{}: {conflict_kind} port definition with {}", port.path, other.path))
}
