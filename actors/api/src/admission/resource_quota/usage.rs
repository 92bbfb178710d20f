//! Computes an object's usage by quota resource name: `pods`, `requests.cpu`, `count/deployments.apps`.
//!
//! `count/pods` counts all pods; all other usage stops when the pod terminates, even if its object remains. Reference:
//! Kubernetes pkg/quota/v1/evaluator/core.

use std::time::Duration;

use kactor_json::Value;
use kactor_model::pod_resources::{self, ResourceSource};
use kactor_objects::quantity::{self, Format, Quantity};
use kactor_objects::{json, meta};
use kactor_protocol::time::Timestamp;

use crate::admission::classes;
use crate::admission::resource_list::{self, LIMITS, REQUESTS, ResourceList};

/// If a quota limits one of these, every container must specify it.
pub(super) const REQUIRED_RESOURCES: [&str; 6] =
    ["cpu", "limits.cpu", "limits.memory", "memory", "requests.cpu", "requests.memory"];
/// Core resources that are also counted without the `count/` prefix.
const COUNTED_BY_NAME: [&str; 4] =
    ["configmaps", "replicationcontrollers", "resourcequotas", "secrets"];
const PVCS: &str = "persistentvolumeclaims";
const STORAGE: &str = "requests.storage";
const STORAGE_CLASS_INFIX: &str = ".storageclass.storage.k8s.io/";
/// Followed by the name of a DeviceClass, this is an extended resource that the class provides.
pub(super) const DEVICE_CLASS_PREFIX: &str = "deviceclass.resource.kubernetes.io/";
pub(super) const DEVICE_CLASS_SUFFIX: &str = ".deviceclass.resource.k8s.io/devices";
/// The maximum number of devices that a request with `allocationMode: All` can get.
const DEVICES_MAX: i64 = 32;

/// Group and resource of a kind.
pub(super) type ResourceKey<'a> = (&'a str, &'a str);

/// Events are exempt from quota, because they are created and expire automatically.
pub(super) fn is_never_counted(group: &str, resource: &str) -> bool {
    resource == "events" && matches!(group, "" | "events.k8s.io")
}

/// Whether usage depends on the objects' contents, and not only on their number.
pub(super) fn needs_body(key: ResourceKey<'_>) -> bool {
    matches!(key, ("", "pods" | "services" | PVCS) | ("resource.k8s.io", "resourceclaims"))
}

/// Returns the resource whose objects count against this quota resource name.
pub(super) fn counted_resource(name: &str) -> ResourceKey<'_> {
    if let Some(counted) = name.strip_prefix("count/") {
        let with_group = counted.split_once('.').map(|(resource, group)| (group, resource));
        return with_group.unwrap_or(("", counted));
    }
    match name {
        PVCS | STORAGE => ("", PVCS),
        "services" | "services.loadbalancers" | "services.nodeports" => ("", "services"),
        _ if COUNTED_BY_NAME.contains(&name) => ("", name),
        _ if name.contains(STORAGE_CLASS_INFIX) => ("", PVCS),
        _ if name.ends_with(DEVICE_CLASS_SUFFIX) => ("resource.k8s.io", "resourceclaims"),
        _ => ("", "pods"),
    }
}

/// Returns the object's usage. Pods that were overdue (see `is_overdue`) at the time `overdue_cutoff` count only toward
/// `count/pods`.
pub(super) fn object_usage(
    key: ResourceKey<'_>,
    object: &Value,
    overdue_cutoff: Option<Timestamp>,
) -> ResourceList {
    let (group, resource) = key;
    let counted = match group {
        "" => format!("count/{resource}"),
        _ => format!("count/{resource}.{group}"),
    };
    let mut used = ResourceList::from([(counted, units(1))]);
    match key {
        ("", "pods") => {
            let is_excluded = overdue_cutoff.is_some_and(|it| is_overdue(object, it));
            if !is_terminated(object) && !is_excluded {
                add_pod(object, &mut used);
            }
        }
        ("", "services") => add_service(object, &mut used),
        ("", PVCS) => add_pvc(object, &mut used),
        ("", _) if COUNTED_BY_NAME.contains(&resource) => {
            used.insert(resource.to_owned(), units(1));
        }
        ("resource.k8s.io", "resourceclaims") => add_devices(object, &mut used),
        _ => {}
    }
    used
}

fn units(n: i64) -> Quantity {
    Quantity::from_units(n, Format::DecimalSi)
}

fn is_terminated(pod: &Value) -> bool {
    matches!(json::text(pod, "status.phase"), "Succeeded" | "Failed")
}

/// Whether the pod is stuck terminating: one more grace period has passed since its `deletionTimestamp`. Its node is
/// presumably unreachable, and replacement pods need the quota.
pub(super) fn is_overdue(pod: &Value, now: Timestamp) -> bool {
    let grace = meta::deletion_grace_period_seconds(pod).map(|it| it.max(0).unsigned_abs());
    match (meta::deletion_timestamp(pod), grace) {
        (Some(deletion_deadline), Some(grace)) => {
            deletion_deadline.plus(Duration::from_secs(grace)) < now
        }
        _ => false,
    }
}

fn add_pod(pod: &Value, used: &mut ResourceList) {
    // A pod that is being shrunk keeps its quota until the node has applied the resize.
    let requests: ResourceList = pod_resources::pod_requests(pod, ResourceSource::SpecAndStatus);
    let limits = pod_resources::pod_limits(pod, ResourceSource::SpecAndStatus);
    used.insert("pods".to_owned(), units(1));
    used.extend(by_quota_name(&requests, &limits));
}

/// Maps requests and limits to quota resource names.
fn by_quota_name(requests: &ResourceList, limits: &ResourceList) -> ResourceList {
    let is_standard = |name: &str| matches!(name, "cpu" | "memory" | "ephemeral-storage");
    let mut by_quota_name = ResourceList::new();
    for (name, amount) in requests {
        let is_extended_resource = name.starts_with(DEVICE_CLASS_PREFIX)
            || (name.contains('/') && !name.contains("kubernetes.io/"));
        let counts_with_and_without_prefix = is_standard(name) || name.starts_with("hugepages-");
        if counts_with_and_without_prefix {
            by_quota_name.insert(name.clone(), *amount);
        }
        if counts_with_and_without_prefix || is_extended_resource {
            by_quota_name.insert(format!("requests.{name}"), *amount);
        }
    }
    let limits = limits.iter().filter(|(name, _)| is_standard(name));
    by_quota_name.extend(limits.map(|(name, amount)| (format!("limits.{name}"), *amount)));
    by_quota_name
}

/// Returns the names of the containers that do not specify the resource.
pub(super) fn containers_missing<'a>(pod: &'a Value, name: &str) -> Vec<&'a str> {
    let is_missing = |container: &&Value| {
        let read = |list| resource_list::parse(json::get(container, list));
        !by_quota_name(&read(REQUESTS), &read(LIMITS)).contains_key(name)
    };
    ["spec.containers", "spec.initContainers"]
        .into_iter()
        .flat_map(|it| json::list(pod, it))
        .filter(is_missing)
        .map(|it| json::text(it, "name"))
        .collect()
}

/// Adds a Service's usage. It counts the node ports that the spec requests, because they may not be allocated yet.
fn add_service(service: &Value, used: &mut ResourceList) {
    let ports = json::list(service, "spec.ports");
    let service_type = json::text(service, "spec.type");
    let explicit_ports = ports.iter().filter(|it| json::integer(it, "nodePort").unwrap_or(0) != 0);
    let allocates_node_ports =
        json::get(service, "spec.allocateLoadBalancerNodePorts").as_bool() != Some(false);
    let n_ports = match service_type {
        "NodePort" => ports.len(),
        "LoadBalancer" if allocates_node_ports => ports.len(),
        "LoadBalancer" => explicit_ports.count(),
        _ => 0,
    };
    used.insert("services".to_owned(), units(1));
    used.insert("services.nodeports".to_owned(), units(n_ports as i64));
    used.insert(
        "services.loadbalancers".to_owned(),
        units(i64::from(service_type == "LoadBalancer")),
    );
}

fn add_pvc(claim: &Value, used: &mut ResourceList) {
    let size = |path| quantity::from_json(json::get(claim, path)).unwrap_or(Quantity::ZERO);
    // A PVC whose request was lowered still counts what has been allocated to it.
    let storage =
        size("spec.resources.requests.storage").max(size("status.allocatedResources.storage"));
    let class = classes::pvc_storage_class(claim).filter(|it| !it.is_empty());
    for (name, amount) in [(PVCS, units(1)), (STORAGE, storage)] {
        if let Some(class) = class {
            used.insert(format!("{class}{STORAGE_CLASS_INFIX}{name}"), amount);
        }
        used.insert(name.to_owned(), amount);
    }
}

/// Adds a ResourceClaim's devices. For a request with `firstAvailable` alternatives, the largest count for each device
/// class is charged.
fn add_devices(claim: &Value, used: &mut ResourceList) {
    for request in json::list(claim, "spec.devices.requests") {
        let exact_request = json::get(request, "exactly");
        let alternatives = json::list(request, "firstAvailable").iter();
        let mut maximums = ResourceList::new();
        for it in alternatives.chain(Some(exact_request).filter(|it| !it.is_null())) {
            let n_devices = match json::text(it, "allocationMode") {
                "All" => DEVICES_MAX,
                _ => json::integer(it, "count").unwrap_or(1),
            };
            let class = format!("{}{DEVICE_CLASS_SUFFIX}", json::text(it, "deviceClassName"));
            let maximum = maximums.entry(class).or_insert(Quantity::ZERO);
            *maximum = (*maximum).max(units(n_devices));
        }
        resource_list::add(used, &maximums);
    }
}

#[cfg(test)]
mod tests;
