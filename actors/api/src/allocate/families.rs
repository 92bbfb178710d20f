//! Determines a Service's IP families from its request, its `ipFamilyPolicy` and the cluster's configuration.
//!
//! The functions are pure. The Service already has a policy and a primary family (`default_ip_families` in
//! kactor-objects). The rules, the messages and the exception for headless Services without a selector follow
//! Kubernetes pkg/registry/core/service/storage/alloc.go.

use std::net::IpAddr;

use kactor_json::Value;
use kactor_objects::kinds::service::{is_headless_selectorless, needs_cluster_ip};
use kactor_objects::{FieldError, FieldPath, json, names};

use crate::service_range::{ServiceRange, family_of};

const IP_FAMILY_POLICY: &str = "spec.ipFamilyPolicy";
pub(super) const IP_FAMILIES: &str = "spec.ipFamilies";
pub(super) const CLUSTER_IPS: &str = "spec.clusterIPs";
const SINGLE_STACK: &str = "SingleStack";

/// Adds or drops the secondary family according to the policy, and returns errors for requests that cannot be met.
/// Unchanged values from an earlier release are accepted.
pub(super) fn resolve(
    range: ServiceRange,
    old: Option<&Value>,
    new: &mut Value,
) -> Vec<FieldError> {
    let is_unchanged = |path| old.is_some_and(|it| json::get(it, path) == json::get(new, path));
    let is_request_changed = !is_unchanged(IP_FAMILY_POLICY) || !is_unchanged(IP_FAMILIES);
    if json::text(new, "spec.type") == "ExternalName" {
        return Vec::new();
    }
    if !range.is_dual_stack() {
        return if is_request_changed && !is_headless_selectorless(new) {
            validate_ipv4_only(new)
        } else {
            Vec::new()
        };
    }
    if !is_request_changed && is_unchanged(CLUSTER_IPS) {
        return Vec::new();
    }
    let mut errors = validate_addresses(new);
    errors.extend(apply_policy(old, new));
    if errors.is_empty() && json::text(new, IP_FAMILY_POLICY) != SINGLE_STACK {
        let is_ipv6 = json::list(new, IP_FAMILIES).first().is_some_and(|it| it == "IPv6");
        json::set(
            new,
            IP_FAMILIES,
            if is_ipv6 { vec!["IPv6", "IPv4"] } else { vec!["IPv4", "IPv6"] },
        );
    }
    errors
}

fn validate_ipv4_only(service: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if json::text(service, IP_FAMILY_POLICY) == "RequireDualStack" {
        let detail = "this cluster is not configured for dual-stack services";
        errors.push(FieldError::invalid(
            FieldPath::new(IP_FAMILY_POLICY),
            "RequireDualStack",
            detail,
        ));
    }
    for (index, family) in json::list(service, IP_FAMILIES).iter().enumerate() {
        if family == "IPv6" {
            let path = FieldPath::new(IP_FAMILIES).index(index);
            errors.push(FieldError::invalid(path, "IPv6", "not configured on this cluster"));
        }
    }
    errors
}

/// Checks that the cluster IPs are of different families, in the order of `ipFamilies`.
fn validate_addresses(service: &Value) -> Vec<FieldError> {
    let (mut errors, mut previous_family) = (Vec::new(), None);
    let cluster_ips = json::list(service, CLUSTER_IPS);
    for (index, text) in cluster_ips.iter().enumerate().filter(|_| needs_cluster_ip(service)) {
        let (path, text) = (FieldPath::new(CLUSTER_IPS).index(index), text.as_str().unwrap_or(""));
        let Ok(family) = text.parse::<IpAddr>().map(family_of) else {
            errors.extend(FieldError::each_invalid(&path, text, names::ip(text)));
            continue;
        };
        if previous_family.replace(family) == Some(family) {
            let message = "may specify no more than one IP for each IP family";
            errors.push(FieldError::invalid(
                FieldPath::new(CLUSTER_IPS),
                cluster_ips.to_vec(),
                message,
            ));
        }
        let declared_family = json::list(service, IP_FAMILIES).get(index).and_then(Value::as_str);
        if let Some(declared_family) = declared_family.filter(|it| *it != family) {
            let message = format!(
                "expected an {declared_family} value as indicated by `ipFamilies[{index}]`"
            );
            errors.push(FieldError::invalid(path, text, message));
        }
    }
    errors
}

/// Checks that a secondary family is added or released only through the policy. Setting `SingleStack` alone releases
/// it.
fn apply_policy(old: Option<&Value>, new: &mut Value) -> Vec<FieldError> {
    let policy = json::text(new, IP_FAMILY_POLICY).to_owned();
    let mut errors = Vec::new();
    for (path, singular, plural) in
        [(CLUSTER_IPS, "cluster IP", "cluster IPs"), (IP_FAMILIES, "IP family", "IP families")]
    {
        let (current, previous) =
            (json::list(new, path), old.map_or(&[][..], |it| json::list(it, path)));
        let message = match (policy == SINGLE_STACK, current) {
            (true, [first, _]) if current == previous => {
                let first = vec![first.clone()];
                json::set(new, path, first);
                continue;
            }
            (true, [_, _]) => format!(
                "must be 'RequireDualStack' or 'PreferDualStack' when multiple {plural} are specified"
            ),
            (false, [_]) if previous.len() > 1 => {
                format!("must be 'SingleStack' to release the secondary {singular}")
            }
            _ => continue,
        };
        errors.push(FieldError::invalid(
            FieldPath::new(IP_FAMILY_POLICY),
            policy.as_str(),
            message,
        ));
    }
    errors
}
