//! What an update of a Service keeps, drops and may not change.
//!
//! Clients send back less than they got, and change a type without clearing what only the old one used. Upstream's
//! rules for what they mean: pkg/registry/core/service (patchAllocatedValues, normalizeClusterIPs,
//! dropTypeDependentFields).

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::{is_external, is_unmanaged, wants_node_ports};
use crate::field_error::{FieldError, Path};
use crate::meta::validate::FIELD_IS_IMMUTABLE;
use crate::tree;

const STAYS: &str = "may not change once set";

/// An update that leaves out what was given out keeps it. `clusterIPs` follows `clusterIP`, which older clients know alone.
pub(super) fn keep_allocations(new: &mut Value, old: &Value) {
    let had = tree::text(old, "spec.clusterIP");
    // `None` is kept, too.
    let has_one = |it: &Value| tree::text(it, "spec.type") != "ExternalName";
    if has_one(old) && has_one(new) && tree::text(new, "spec.clusterIP").is_empty() {
        tree::copy(new, old, "spec.clusterIP");
    }
    let now = tree::text(new, "spec.clusterIP").to_owned();
    let ips = tree::at(new, "spec.clusterIPs");
    if now == had && tree::is_empty(ips) {
        tree::copy(new, old, "spec.clusterIPs");
    } else if now != had && (tree::is_empty(ips) || ips == tree::at(old, "spec.clusterIPs")) {
        match now.as_str() {
            "" => drop(tree::remove(new, "spec.clusterIPs")),
            _ => tree::put(new, "spec.clusterIPs", json!([now])),
        }
    }
    if wants_node_ports(old) && wants_node_ports(new) {
        keep_node_ports(new, old);
    }
    if is_checked(old)
        && is_checked(new)
        && tree::integer(new, "spec.healthCheckNodePort").unwrap_or(0) == 0
    {
        tree::copy(new, old, "spec.healthCheckNodePort");
    }
}

/// An update that is silent about families does not take IPv6 away, as the defaults would.
pub(super) fn keep_families(new: &mut Value, old: &Value) {
    let had_ipv6 = tree::list(old, "spec.ipFamilies").iter().any(|it| it == "IPv6");
    if !had_ipv6 || is_unmanaged(old) || tree::text(new, "spec.type") == "ExternalName" {
        return;
    }
    for path in ["spec.ipFamilyPolicy", "spec.ipFamilies"] {
        if tree::is_empty(tree::at(new, path)) {
            tree::copy(new, old, path);
        }
    }
}

/// A port is known by its name: its number may have changed.
fn keep_node_ports(new: &mut Value, old: &Value) {
    let node_port = |port: &Value| tree::integer(port, "nodePort").filter(|it| *it != 0);
    let ports = tree::list(new, "spec.ports").iter();
    let mut used: BTreeSet<i64> = ports.filter_map(node_port).collect();
    let mut before: BTreeMap<&str, i64> = BTreeMap::new();
    for port in tree::list(old, "spec.ports") {
        if let Some(given) = node_port(port) {
            before.entry(tree::text(port, "name")).or_insert(given);
        }
    }
    for port in tree::each_mut(new, "spec.ports") {
        let given = before.get(tree::text(port, "name")).copied();
        if let Some(given) = given.filter(|it| node_port(port).is_none() && used.insert(*it)) {
            tree::put(port, "nodePort", given);
        }
    }
}

/// A load balancer asks the node's port whether there are pods on it.
pub fn is_checked(service: &Value) -> bool {
    tree::text(service, "spec.type") == "LoadBalancer"
        && tree::text(service, "spec.externalTrafficPolicy") == "Local"
}

/// A changed type takes along what only the old type used and the client did not touch; what it touched is refused.
pub(super) fn drop_left_over(new: &mut Value, old: &Value) {
    let kind = |it: &Value| tree::text(it, "spec.type").to_owned();
    let node_ports = |service: &Value| -> BTreeSet<i64> {
        let ports = tree::list(service, "spec.ports").iter();
        ports.filter_map(|it| tree::integer(it, "nodePort")).collect()
    };
    let takes_ports = |it: &Value| matches!(kind(it).as_str(), "NodePort" | "LoadBalancer");
    if takes_ports(old) && !takes_ports(new) && node_ports(new).is_subset(&node_ports(old)) {
        tree::each_mut(new, "spec.ports").for_each(|port| drop(tree::remove(port, "nodePort")));
    }
    let is_named = |it: &Value| kind(it) == "ExternalName";
    let is_balanced = |it: &Value| kind(it) == "LoadBalancer";
    for (lost, fields) in [
        (
            !is_named(old) && is_named(new),
            &["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy"][..],
        ),
        (is_checked(old) && !is_checked(new), &["healthCheckNodePort"]),
        (is_external(old) && !is_external(new), &["externalTrafficPolicy"]),
        (
            is_balanced(old) && !is_balanced(new),
            &["allocateLoadBalancerNodePorts", "loadBalancerClass"],
        ),
    ] {
        for field in fields.iter().filter(|_| lost) {
            let path = format!("spec.{field}");
            if tree::at(new, &path) == tree::at(old, &path) {
                tree::remove(new, &path);
            }
        }
    }
    if !is_balanced(new) {
        tree::put(new, "status.loadBalancer", json!({}));
    }
}

/// Addresses stay for as long as the type has any, and a balancer's class for as long as there is a balancer.
pub(super) fn validate(new: &Value, old: &Value) -> Vec<FieldError> {
    let (spec, mut errors) = (Path::new("spec"), Vec::new());
    let kind = |it: &Value| tree::text(it, "spec.type").to_owned();
    let is_headless = |it: &Value| tree::text(it, "spec.clusterIP") == "None";
    if kind(new) != "ExternalName" && kind(old) != "ExternalName" {
        if !(is_headless(new) && is_headless(old)) {
            errors.extend(kept(new, old, "clusterIPs", &spec));
        }
        if !is_headless(new) && !is_headless(old) {
            errors.extend(kept(new, old, "ipFamilies", &spec));
        }
    }
    let class = |it: &Value| tree::at(it, "spec.loadBalancerClass").clone();
    if kind(new) == "LoadBalancer" && kind(old) == "LoadBalancer" && class(new) != class(old) {
        let path = spec.child("loadBalancerClass");
        errors.push(FieldError::invalid(path, class(new), STAYS));
    }
    let port = |it: &Value| tree::integer(it, "spec.healthCheckNodePort").unwrap_or(0);
    if is_checked(new) && is_checked(old) && port(new) != port(old) {
        let path = spec.child("healthCheckNodePort");
        errors.push(FieldError::forbidden(path, FIELD_IS_IMMUTABLE));
    }
    errors
}

/// One value for each address family: the first stays. Whether a second may come or go is for the api to say.
fn kept(new: &Value, old: &Value, field: &str, spec: &Path) -> Vec<FieldError> {
    let path = spec.child(field);
    let (new_list, old_list) = (tree::list(new, path.as_str()), tree::list(old, path.as_str()));
    let shown = Value::from(new_list.to_vec());
    if new_list.is_empty() && !old_list.is_empty() {
        let why = format!("primary {} can not be unset", field.trim_end_matches('s'));
        return vec![FieldError::invalid(path.index(0), shown, why)];
    }
    let changed = new_list.iter().zip(old_list).enumerate().filter(|(_, (new, old))| new != old);
    changed.map(|(at, _)| FieldError::invalid(path.index(at), shown.clone(), STAYS)).collect()
}
