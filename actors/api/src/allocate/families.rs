//! Which address families a Service has: those that it asks for, as far as its policy and the cluster allow.
//!
//! Pure. Rules, words and the exception for unmanaged Services: kubernetes pkg/registry/core/service/storage/alloc.go. A Service
//! comes here with a policy and a first family (kactor-objects' `default_ip_families`).

use std::net::IpAddr;

use kactor_objects::kinds::service::{is_unmanaged, wants_cluster_ip};
use kactor_objects::{FieldError, Path, names, tree};
use serde_json::Value;

use crate::service_range::{ServiceRange, family_of};

const POLICY: &str = "spec.ipFamilyPolicy";
pub(super) const FAMILIES: &str = "spec.ipFamilies";
pub(super) const ADDRESSES: &str = "spec.clusterIPs";
const SINGLE: &str = "SingleStack";

/// Adds or drops the second family as the policy says, or tells what the Service asks for in vain. What an earlier release
/// stored may stay.
pub(super) fn settle(range: ServiceRange, old: Option<&Value>, new: &mut Value) -> Vec<FieldError> {
    let is_as_before = |path| old.is_some_and(|it| tree::at(it, path) == tree::at(new, path));
    let asks_anew = !is_as_before(POLICY) || !is_as_before(FAMILIES);
    if tree::text(new, "spec.type") == "ExternalName" {
        return Vec::new();
    }
    if !range.is_dual_stack() {
        return if asks_anew && !is_unmanaged(new) { beyond_ipv4(new) } else { Vec::new() };
    }
    if !asks_anew && is_as_before(ADDRESSES) {
        return Vec::new();
    }
    let mut errors = unfit_addresses(new);
    errors.extend(count(old, new));
    if errors.is_empty() && tree::text(new, POLICY) != SINGLE {
        let is_ipv6 = tree::list(new, FAMILIES).first().is_some_and(|it| it == "IPv6");
        tree::put(new, FAMILIES, if is_ipv6 { vec!["IPv6", "IPv4"] } else { vec!["IPv4", "IPv6"] });
    }
    errors
}

fn beyond_ipv4(service: &Value) -> Vec<FieldError> {
    let mut out = Vec::new();
    if tree::text(service, POLICY) == "RequireDualStack" {
        let detail = "this cluster is not configured for dual-stack services";
        out.push(FieldError::invalid(Path::new(POLICY), "RequireDualStack", detail));
    }
    for (at, family) in tree::list(service, FAMILIES).iter().enumerate() {
        if family == "IPv6" {
            let path = Path::new(FAMILIES).index(at);
            out.push(FieldError::invalid(path, "IPv6", "not configured on this cluster"));
        }
    }
    out
}

/// Addresses are of different families, in the order of `ipFamilies`.
fn unfit_addresses(service: &Value) -> Vec<FieldError> {
    let (mut errors, mut seen) = (Vec::new(), None);
    let all = tree::list(service, ADDRESSES);
    for (at, text) in all.iter().enumerate().filter(|_| wants_cluster_ip(service)) {
        let (path, text) = (Path::new(ADDRESSES).index(at), text.as_str().unwrap_or(""));
        let Ok(family) = text.parse::<IpAddr>().map(family_of) else {
            errors.extend(FieldError::each_invalid(&path, text, names::ip(text)));
            continue;
        };
        if seen.replace(family) == Some(family) {
            let why = "may specify no more than one IP for each IP family";
            errors.push(FieldError::invalid(Path::new(ADDRESSES), all.to_vec(), why));
        }
        let named = tree::list(service, FAMILIES).get(at).and_then(Value::as_str);
        if let Some(named) = named.filter(|it| *it != family) {
            let why = format!("expected an {named} value as indicated by `ipFamilies[{at}]`");
            errors.push(FieldError::invalid(path, text, why));
        }
    }
    errors
}

/// Nobody gets or loses a second family but by the policy. `SingleStack` alone is enough to give it back.
fn count(old: Option<&Value>, new: &mut Value) -> Vec<FieldError> {
    let policy = tree::text(new, POLICY).to_owned();
    let mut errors = Vec::new();
    for (path, one, several) in
        [(ADDRESSES, "cluster IP", "cluster IPs"), (FAMILIES, "IP family", "IP families")]
    {
        let (has, had) = (tree::list(new, path), old.map_or(&[][..], |it| tree::list(it, path)));
        let why = match (policy == SINGLE, has) {
            (true, [first, _]) if has == had => {
                let first = vec![first.clone()];
                tree::put(new, path, first);
                continue;
            }
            (true, [_, _]) => format!(
                "must be 'RequireDualStack' or 'PreferDualStack' when multiple {several} are specified"
            ),
            (false, [_]) if had.len() > 1 => {
                format!("must be 'SingleStack' to release the secondary {one}")
            }
            _ => continue,
        };
        errors.push(FieldError::invalid(Path::new(POLICY), policy.as_str(), why));
    }
    errors
}
