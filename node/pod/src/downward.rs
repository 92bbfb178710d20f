//! The downward API: a pod's own fields and resources, for environment variables and files.
//!
//! Upstream: pkg/fieldpath and pkg/api/v1/resource (`ExtractResourceValueByContainerName`). A resource is divided by
//! its divisor and rounded up; an unset limit defaults to the pod's limit, then to the node's allocatable amount.

use std::collections::BTreeMap;

use kactor_json::Map;
use kactor_model::field_error::quote;
use kactor_model::quantity::Quantity;

use crate::spec::Pod;

/// Downward API values that only the node knows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeValues {
    pub node_name: String,
    pub host_addresses: Vec<String>,
    pub pod_addresses: Vec<String>,
    pub allocatable_cpu_milli: i64,
    pub allocatable_memory_bytes: i64,
    pub allocatable_storage_bytes: i64,
}

/// Returns a field by its path, or `None` if the downward API does not support it.
pub fn field(pod: &Pod, node: &NodeValues, path: &str) -> Option<String> {
    let meta = &pod.metadata;
    let first = |list: &[String]| list.first().cloned().unwrap_or_default();
    if let Some(key) = subscript(path, "metadata.labels") {
        return Some(meta.labels.get(key).cloned().unwrap_or_default());
    }
    if let Some(key) = subscript(path, "metadata.annotations") {
        return Some(meta.annotations.get(key).cloned().unwrap_or_default());
    }
    Some(match path {
        "metadata.name" => meta.name.clone(),
        "metadata.namespace" => meta.namespace.clone(),
        "metadata.uid" => meta.uid.clone(),
        "metadata.labels" => format_map(&meta.labels),
        "metadata.annotations" => format_map(&meta.annotations),
        "spec.nodeName" => node.node_name.clone(),
        "spec.serviceAccountName" => pod.spec.service_account_name.clone().unwrap_or_default(),
        "status.hostIP" => first(&node.host_addresses),
        "status.hostIPs" => node.host_addresses.join(","),
        "status.podIP" => first(&node.pod_addresses),
        "status.podIPs" => node.pod_addresses.join(","),
        _ => return None,
    })
}

/// Returns the key in a subscript: `app` for `metadata.labels['app']`.
fn subscript<'a>(path: &'a str, map: &str) -> Option<&'a str> {
    path.strip_prefix(map)?.strip_prefix("['")?.strip_suffix("']")
}

/// Formats a map as sorted `key="value"` lines.
fn format_map(map: &BTreeMap<String, String>) -> String {
    let lines: Vec<String> =
        map.iter().map(|(key, value)| format!("{key}={}", quote(value))).collect();
    lines.join("\n")
}

/// Returns a resource such as `limits.memory`, divided by the divisor and rounded up.
pub fn resource(
    pod: &Pod,
    node: &NodeValues,
    container: &str,
    resource: &str,
    divisor: &str,
) -> Option<String> {
    let containers = pod.spec.init_containers.iter().chain(&pod.spec.containers);
    let container = containers.into_iter().find(|it| it.name == container)?;
    let divisor: Quantity = if divisor == "0" { "1" } else { divisor }.parse().ok()?;
    let (kind, name) = resource.split_once('.')?;
    let amount =
        |map: &Map| map.get(name).and_then(|it| kactor_model::quantity::from_json(it).ok());
    let resources = &container.resources;
    // A zero limit counts as unset.
    let limit = |limits| amount(limits).filter(|it| !it.is_zero());
    let quantity = match (kind, name) {
        ("limits", "cpu" | "memory") => {
            limit(&resources.limits).or_else(|| limit(&pod.spec.resources.limits))
        }
        ("limits", _) => limit(&resources.limits),
        ("requests", _) => amount(&resources.requests).or_else(|| limit(&resources.limits)),
        _ => return None,
    };
    let milli = match (quantity, kind, name) {
        (Some(it), _, "cpu") => it.milli_value(),
        (Some(it), _, _) => it.value().saturating_mul(1000),
        (None, "limits", "cpu") => node.allocatable_cpu_milli,
        (None, "limits", "memory") => node.allocatable_memory_bytes.saturating_mul(1000),
        (None, "limits", "ephemeral-storage") => {
            node.allocatable_storage_bytes.saturating_mul(1000)
        }
        (None, "requests", "cpu" | "memory" | "ephemeral-storage") => 0,
        (None, _, name) if name.starts_with("hugepages-") => 0,
        _ => return None,
    };
    let divisor_milli = divisor.milli_value().max(1);
    Some(
        milli
            .div_euclid(divisor_milli)
            .saturating_add(i64::from(milli.rem_euclid(divisor_milli) != 0))
            .to_string(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod() -> Pod {
        crate::spec::parse(
            br#"{"metadata":{"name":"web","namespace":"d","uid":"u","labels":{"b":"2","a":"1\""}},"spec":{"containers":[
            {"name":"c","resources":{"limits":{"cpu":"1500m"},"requests":{"memory":"64Mi"}}}]}}"#,
        )
        .unwrap()
    }

    fn node_values() -> NodeValues {
        NodeValues {
            node_name: "n".to_owned(),
            pod_addresses: vec!["10.0.0.1".to_owned(), "fd00::1".to_owned()],
            allocatable_memory_bytes: 1 << 30,
            allocatable_storage_bytes: 2 << 30,
            ..NodeValues::default()
        }
    }

    #[test]
    fn resolves_documented_fields() {
        for (path, expected) in [
            ("metadata.labels['b']", Some("2")),
            ("metadata.labels['zz']", Some("")),
            ("metadata.labels", Some("a=\"1\\\"\"\nb=\"2\"")),
            ("spec.nodeName", Some("n")),
            ("status.podIPs", Some("10.0.0.1,fd00::1")),
            ("status.podIP", Some("10.0.0.1")),
            ("spec.containers", None),
        ] {
            assert_eq!(field(&pod(), &node_values(), path).as_deref(), expected, "{path}");
        }
    }

    #[test]
    fn divides_resources_and_rounds_up() {
        for (name, divisor, expected) in [
            ("limits.cpu", "1", Some("2")),
            ("limits.cpu", "1m", Some("1500")),
            ("requests.cpu", "1m", Some("1500")),
            ("requests.memory", "1Mi", Some("64")),
            ("limits.memory", "1Mi", Some("1024")),
            ("limits.ephemeral-storage", "1Mi", Some("2048")),
            ("limits.hugepages-2Mi", "1", Some("0")),
            ("limits.nonsense", "1", None),
            ("requests.memory", "x", None),
        ] {
            assert_eq!(
                resource(&pod(), &node_values(), "c", name, divisor).as_deref(),
                expected,
                "{name}"
            );
        }
        assert_eq!(resource(&pod(), &node_values(), "missing", "limits.cpu", "1"), None);
    }

    #[test]
    fn unset_limit_defaults_to_the_pod_level_limit() {
        for (name, pod_limit, divisor, expected) in [
            ("memory", "256Mi", "1Mi", "256"),
            ("memory", "0", "1Mi", "1024"),
            ("cpu", "4", "1m", "1500"),
            ("hugepages-2Mi", "4Mi", "1Mi", "0"),
        ] {
            let mut pod = pod();
            pod.spec.resources.limits.insert(name.to_owned(), pod_limit.into());
            let actual = resource(&pod, &node_values(), "c", &format!("limits.{name}"), divisor);
            assert_eq!(actual.as_deref(), Some(expected), "{name}: {pod_limit}");
        }
    }
}
