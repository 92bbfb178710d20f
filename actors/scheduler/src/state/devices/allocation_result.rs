//! Builds a claim's `status.allocation` from the devices that the search chose.

use kactor_cache::devices::DeviceAvailability;
use kactor_cache::{ResourceClaim, json};
use serde_json::{Value, json};

use super::search::{Candidate, lists_request};

pub(super) fn build(claim: &ResourceClaim, chosen: &[&Candidate<'_>], node: &str) -> Value {
    let results: Vec<Value> = chosen.iter().map(|it| device_result(claim, it)).collect();
    let mut allocation = json!({ "devices": { "results": results } });
    let config = collect_config(claim, chosen);
    if !config.is_empty() {
        allocation["devices"]["config"] = json!(config);
    }
    if let Some(selector) = build_node_selector(chosen, node) {
        allocation["nodeSelector"] = selector;
    }
    allocation
}

fn device_result(claim: &ResourceClaim, it: &Candidate<'_>) -> Value {
    let id = &it.device.id;
    let mut result = json!({
        "request": it.request_name, "driver": id.driver, "pool": id.pool, "device": id.name,
    });
    if it.is_admin {
        result["adminAccess"] = json!(true);
    }
    for (source, field) in [
        (it.request, "tolerations"),
        (it.device.device, "bindingConditions"),
        (it.device.device, "bindingFailureConditions"),
    ] {
        if !source[field].is_null() {
            result[field] = source[field].clone();
        }
    }
    if it.is_shared {
        result["shareID"] = share_id(claim, &result).into();
        for share in &it.shares {
            result["consumedCapacity"][share.name] = share.amount.to_string().into();
        }
    }
    result
}

/// A UUID for one result of one allocation. It is derived from the claim's random UID, because plugins have no source
/// of randomness.
fn share_id(claim: &ResourceClaim, result: &Value) -> String {
    let seed = format!("{}/{}/{result}", claim.meta.uid, claim.meta.revision);
    let high = json::fingerprint(seed.as_bytes());
    let low = json::extend_fingerprint(high.rotate_left(32), seed.as_bytes());
    let hex = format!("{high:016x}{low:016x}");
    format!("{}-{}-4{}-8{}-{}", &hex[..8], &hex[8..12], &hex[13..16], &hex[17..20], &hex[20..])
}

/// Collects the driver configuration: first from the classes, then from the claim.
fn collect_config(claim: &ResourceClaim, chosen: &[&Candidate<'_>]) -> Vec<Value> {
    // Each class's configuration is listed once, for all of its requests.
    let mut classes: Vec<(&Value, Vec<&str>)> = Vec::new();
    for it in chosen {
        match classes.iter().position(|known| std::ptr::eq(known.0, it.class)) {
            Some(index) if classes[index].1.contains(&it.request_name) => {}
            Some(index) => classes[index].1.push(it.request_name),
            None => classes.push((it.class, vec![it.request_name])),
        }
    }
    let mut config = Vec::new();
    for (class, names) in classes {
        for entry in json::list(class, "/config") {
            config
                .push(json!({"source": "FromClass", "requests": names, "opaque": entry["opaque"]}));
        }
    }
    for entry in json::list(claim.device_spec(), "/config") {
        let names = json::list(entry, "/requests");
        if names.is_empty() || chosen.iter().any(|it| lists_request(names, it.request_name)) {
            let mut entry = entry.clone();
            entry["source"] = json!("FromClaim");
            config.push(entry);
        }
    }
    config
}

/// Builds the allocation's node selector; `None` means all nodes.
fn build_node_selector(chosen: &[&Candidate<'_>], node: &str) -> Option<Value> {
    let mut expressions: Vec<Value> = Vec::new();
    for it in chosen {
        let binds_to_node = json::is_true(it.device.device, "/bindsToNode");
        if !binds_to_node && *it.device.availability() == DeviceAvailability::Everywhere {
            continue;
        }
        // A device may have its own node selector.
        let device_selector = &it.device.device["nodeSelector"];
        let selector =
            if device_selector.is_object() { device_selector } else { &it.device.slice.selector };
        match json::list(selector, "/nodeSelectorTerms") {
            [term] if !binds_to_node && json::list(term, "/matchFields").is_empty() => {
                let new_expressions = json::list(term, "/matchExpressions").iter();
                let new_expressions: Vec<Value> =
                    new_expressions.filter(|it| !expressions.contains(it)).cloned().collect();
                expressions.extend(new_expressions);
            }
            _ => {
                let name = json!({"key": "metadata.name", "operator": "In", "values": [node]});
                return Some(json!({"nodeSelectorTerms": [{"matchFields": [name]}]}));
            }
        }
    }
    let is_restricted = !expressions.is_empty();
    is_restricted.then(|| json!({"nodeSelectorTerms": [{"matchExpressions": expressions}]}))
}
