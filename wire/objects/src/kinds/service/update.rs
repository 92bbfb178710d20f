//! Service updates: which values are preserved, dropped or immutable.
//!
//! Clients omit allocated values, and change the type without clearing the fields of the old type. Their intent is
//! inferred as in upstream's pkg/registry/core/service (patchAllocatedValues, normalizeClusterIPs,
//! dropTypeDependentFields).

use std::collections::{BTreeMap, BTreeSet};

use kactor_json::{Value, json};

use super::{is_external, is_headless_selectorless, needs_node_ports};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta::validate::FIELD_IS_IMMUTABLE;

const IMMUTABLE_MESSAGE: &str = "may not change once set";

/// Preserves the allocated values that an update omits. `clusterIPs` follows `clusterIP`, the only field that older
/// clients know.
pub(super) fn preserve_allocations(new: &mut Value, old: &Value) {
    let old_ip = json::text(old, "spec.clusterIP");
    // `clusterIP: None` is preserved too.
    let has_cluster_ip = |it: &Value| json::text(it, "spec.type") != "ExternalName";
    if has_cluster_ip(old) && has_cluster_ip(new) && json::text(new, "spec.clusterIP").is_empty() {
        json::copy(new, old, "spec.clusterIP");
    }
    let new_ip = json::text(new, "spec.clusterIP").to_owned();
    let ips = json::get(new, "spec.clusterIPs");
    if new_ip == old_ip && json::is_empty(ips) {
        json::copy(new, old, "spec.clusterIPs");
    } else if new_ip != old_ip && (json::is_empty(ips) || ips == json::get(old, "spec.clusterIPs"))
    {
        match new_ip.as_str() {
            "" => drop(json::remove(new, "spec.clusterIPs")),
            _ => json::set(new, "spec.clusterIPs", json!([new_ip])),
        }
    }
    if needs_node_ports(old) && needs_node_ports(new) {
        preserve_node_ports(new, old);
    }
    if needs_health_check_node_port(old)
        && needs_health_check_node_port(new)
        && json::integer(new, "spec.healthCheckNodePort").unwrap_or(0) == 0
    {
        json::copy(new, old, "spec.healthCheckNodePort");
    }
}

/// If an update omits the IP families of a Service that has IPv6, keeps the stored families. Defaulting would otherwise
/// remove IPv6.
pub(super) fn preserve_ip_families(new: &mut Value, old: &Value) {
    let had_ipv6 = json::list(old, "spec.ipFamilies").iter().any(|it| it == "IPv6");
    if !had_ipv6 || is_headless_selectorless(old) || json::text(new, "spec.type") == "ExternalName"
    {
        return;
    }
    for path in ["spec.ipFamilyPolicy", "spec.ipFamilies"] {
        if json::is_empty(json::get(new, path)) {
            json::copy(new, old, path);
        }
    }
}

/// Matches ports by name, because the port number may have changed.
fn preserve_node_ports(new: &mut Value, old: &Value) {
    let node_port = |port: &Value| json::integer(port, "nodePort").filter(|it| *it != 0);
    let ports = json::list(new, "spec.ports").iter();
    let used: BTreeSet<i64> = ports.filter_map(node_port).collect();
    let mut old_node_ports: BTreeMap<&str, i64> = BTreeMap::new();
    for port in json::list(old, "spec.ports") {
        if let Some(allocated) = node_port(port) {
            old_node_ports.entry(json::text(port, "name")).or_insert(allocated);
        }
    }
    for port in json::each_mut(new, "spec.ports") {
        let allocated = old_node_ports.get(json::text(port, "name")).copied();
        if let Some(allocated) =
            allocated.filter(|it| node_port(port).is_none() && !used.contains(it))
        {
            json::set(port, "nodePort", allocated);
        }
    }
}

/// Whether the Service needs a health check node port, which tells the load balancer whether a node has local
/// endpoints.
pub fn needs_health_check_node_port(service: &Value) -> bool {
    json::text(service, "spec.type") == "LoadBalancer"
        && json::text(service, "spec.externalTrafficPolicy") == "Local"
}

/// When the type changes, drops the fields that only the old type used, if the client did not modify them. Modified
/// ones fail validation.
pub(super) fn drop_type_dependent_fields(new: &mut Value, old: &Value) {
    let service_type = |it: &Value| json::text(it, "spec.type").to_owned();
    let node_ports = |service: &Value| -> BTreeSet<i64> {
        let ports = json::list(service, "spec.ports").iter();
        ports.filter_map(|it| json::integer(it, "nodePort")).collect()
    };
    let has_node_ports =
        |it: &Value| matches!(service_type(it).as_str(), "NodePort" | "LoadBalancer");
    if has_node_ports(old) && !has_node_ports(new) && node_ports(new).is_subset(&node_ports(old)) {
        json::each_mut(new, "spec.ports").for_each(|port| drop(json::remove(port, "nodePort")));
    }
    let is_external_name = |it: &Value| service_type(it) == "ExternalName";
    let is_load_balancer = |it: &Value| service_type(it) == "LoadBalancer";
    for (no_longer_applies, fields) in [
        (
            !is_external_name(old) && is_external_name(new),
            &["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy"][..],
        ),
        (
            needs_health_check_node_port(old) && !needs_health_check_node_port(new),
            &["healthCheckNodePort"],
        ),
        (is_external(old) && !is_external(new), &["externalTrafficPolicy"]),
        (
            is_load_balancer(old) && !is_load_balancer(new),
            &["allocateLoadBalancerNodePorts", "loadBalancerClass"],
        ),
    ] {
        for field in fields.iter().filter(|_| no_longer_applies) {
            let path = format!("spec.{field}");
            if json::get(new, &path) == json::get(old, &path) {
                json::remove(new, &path);
            }
        }
    }
    if !is_load_balancer(new) {
        json::set(new, "status.loadBalancer", json!({}));
    }
}

/// Cluster IPs and IP families are immutable unless the old or new type is ExternalName. `loadBalancerClass` is
/// immutable while the type is LoadBalancer.
pub(super) fn validate(new: &Value, old: &Value) -> Vec<FieldError> {
    let (spec, mut errors) = (FieldPath::new("spec"), Vec::new());
    let service_type = |it: &Value| json::text(it, "spec.type").to_owned();
    let is_headless = |it: &Value| json::text(it, "spec.clusterIP") == "None";
    if service_type(new) != "ExternalName" && service_type(old) != "ExternalName" {
        if !(is_headless(new) && is_headless(old)) {
            errors.extend(validate_per_family_list(new, old, "clusterIPs", &spec));
        }
        if !is_headless(new) && !is_headless(old) {
            errors.extend(validate_per_family_list(new, old, "ipFamilies", &spec));
        }
    }
    let class = |it: &Value| json::get(it, "spec.loadBalancerClass").clone();
    if service_type(new) == "LoadBalancer"
        && service_type(old) == "LoadBalancer"
        && class(new) != class(old)
    {
        let path = spec.child("loadBalancerClass");
        errors.push(FieldError::invalid(path, class(new), IMMUTABLE_MESSAGE));
    }
    let port = |it: &Value| json::integer(it, "spec.healthCheckNodePort").unwrap_or(0);
    if needs_health_check_node_port(new)
        && needs_health_check_node_port(old)
        && port(new) != port(old)
    {
        let path = spec.child("healthCheckNodePort");
        errors.push(FieldError::forbidden(path, FIELD_IS_IMMUTABLE));
    }
    errors
}

/// Validates a list with one value per IP family. Existing values are immutable; the API server decides whether a
/// second one may be added or removed.
fn validate_per_family_list(
    new: &Value,
    old: &Value,
    field: &str,
    spec: &FieldPath,
) -> Vec<FieldError> {
    let path = spec.child(field);
    let (new_list, old_list) = (json::list(new, path.as_str()), json::list(old, path.as_str()));
    let reported = Value::from(new_list.to_vec());
    if new_list.is_empty() && !old_list.is_empty() {
        let detail = format!("primary {} can not be unset", field.trim_end_matches('s'));
        return vec![FieldError::invalid(path.index(0), reported, detail)];
    }
    // Compare at most two entries, one per family, because each error repeats the full list.
    let changed =
        new_list.iter().zip(old_list).enumerate().take(2).filter(|(_, (new, old))| new != old);
    changed
        .map(|(index, _)| {
            FieldError::invalid(path.index(index), reported.clone(), IMMUTABLE_MESSAGE)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::preserve_node_ports;

    #[test]
    fn node_port_shared_by_two_protocols_is_preserved() {
        let ports = json!([{"name": "tcp", "nodePort": 30053}, {"name": "udp", "nodePort": 30053}]);
        let old = json!({"spec": {"ports": ports}});
        let mut new = json!({"spec": {"ports": [{"name": "tcp"}, {"name": "udp"}]}});
        preserve_node_ports(&mut new, &old);
        assert_eq!(new, old);
    }
}
