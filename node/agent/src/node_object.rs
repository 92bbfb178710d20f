//! The Node object of this host: what the agent registers and keeps up to date. Pure.
//!
//! Upstream: kubelet `initialNode`, nodestatus setters. Conditions change their transition time only with their
//! status; heartbeats are messages, so an idle node writes its status once in five minutes and nothing else.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use kactor_devices::Counts;
use kactor_drivers::Features;
use kactor_drivers::image::Image;
use kactor_objects::quantity::{Format, Quantity};
use kactor_protocol::node::{FOLDERS_ANNOTATION, SERVES_DNS_LABEL};
use kactor_protocol::time::Timestamp;
use serde_json::{Value, json};

use crate::huge_pages;

/// Most pods of a node (kubelet maxPods).
pub const PODS_MAX: u32 = 110;

/// What the host is, read at the start; only its addresses may change while it runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Machine {
    pub hostname: String,
    pub addresses: Vec<String>,
    pub cpus: u32,
    pub memory_bytes: u64,
    pub disk_bytes: u64,
    pub machine_id: String,
    pub boot_id: String,
    pub kernel_version: String,
    pub os_image: String,
    /// `amd64`, `arm64`, as Go names them.
    pub architecture: String,
    /// `embedded://0.1.0`.
    pub runtime_version: String,
    pub kubelet_version: String,
    pub kubelet_port: u16,
    /// Whether its pods' names are resolved by the node itself.
    pub serves_dns: bool,
    /// Memory that its pods don't get, as it evicts them before (kubelet evictionHard memory.available); 100 MiB if nobody
    /// says otherwise.
    pub memory_kept_bytes: Option<u64>,
    /// Bytes that are set aside, by the size of a page: `2Mi`.
    pub huge_pages: BTreeMap<String, u64>,
}

/// What may change while the node runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Health {
    /// `None` when all is well, else what is not.
    pub not_ready: Option<String>,
    pub memory_pressure: bool,
    pub disk_pressure: bool,
    pub pid_pressure: bool,
    /// All that are here.
    pub images: Vec<Image>,
    /// Of device plugins.
    pub devices: Counts,
    /// Of the driver, once it has said them.
    pub features: Option<Features>,
    /// Processors that pods can't ask for.
    pub n_reserved_cpus: u32,
}

const MEMORY_KEPT_BYTES: u64 = 100 << 20;

pub fn allocatable_memory_bytes(machine: &Machine) -> u64 {
    let kept = machine.memory_kept_bytes.unwrap_or(MEMORY_KEPT_BYTES);
    let set_aside = machine.huge_pages.values().fold(kept, |sum, it| sum.saturating_add(*it));
    machine.memory_bytes.saturating_sub(set_aside)
}

/// The object as it is first created.
pub fn node(name: &str, machine: &Machine, health: &Health, now: Timestamp) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": { "name": name, "labels": labels(machine) },
        "spec": {},
        "status": status(machine, health, &Value::Null, now),
    })
}

/// Labels that a node carries from the start.
fn labels(machine: &Machine) -> Value {
    let mut labels = json!({
        "kubernetes.io/hostname": machine.hostname,
        "kubernetes.io/os": "linux",
        "kubernetes.io/arch": machine.architecture,
        "beta.kubernetes.io/os": "linux",
        "beta.kubernetes.io/arch": machine.architecture,
    });
    if machine.serves_dns {
        labels[SERVES_DNS_LABEL] = json!("true");
    }
    labels
}

/// What brings a node's labels up to date that was here before, perhaps with another runtime.
pub fn relabeled(machine: &Machine) -> Value {
    let mut labels = labels(machine);
    if !machine.serves_dns {
        labels[SERVES_DNS_LABEL] = Value::Null;
    }
    labels
}

/// The metadata of a node that was here before, perhaps with another runtime or elsewhere on its disk.
pub fn renewed(machine: &Machine, folders: &Path) -> Value {
    json!({
        "labels": relabeled(machine),
        "annotations": { FOLDERS_ANNOTATION: folders.to_string_lossy() },
    })
}

/// `status`, with the conditions' times taken from `previous` where nothing changed.
pub fn status(machine: &Machine, health: &Health, previous: &Value, now: Timestamp) -> Value {
    let mut addresses: Vec<Value> =
        machine.addresses.iter().map(|it| json!({ "type": "InternalIP", "address": it })).collect();
    addresses.push(json!({ "type": "Hostname", "address": machine.hostname }));
    let amounts = |memory: u64| {
        let mut out = json!({
            "cpu": machine.cpus.to_string(),
            "memory": format!("{}Ki", memory / 1024),
            "pods": PODS_MAX.to_string(),
            "ephemeral-storage": format!("{}Ki", machine.disk_bytes / 1024),
            "hugepages-1Gi": "0",
            "hugepages-2Mi": "0",
        });
        for (page, bytes) in &machine.huge_pages {
            let bytes = i64::try_from(*bytes).unwrap_or(i64::MAX);
            let amount = Quantity::from_units(bytes, Format::BinarySi);
            out[format!("{}{page}", huge_pages::PREFIX)] = json!(amount.to_string());
        }
        out
    };
    let mut capacity = amounts(machine.memory_bytes);
    let mut allocatable = amounts(allocatable_memory_bytes(machine));
    allocatable["cpu"] = json!(machine.cpus.saturating_sub(health.n_reserved_cpus).to_string());
    for (resource, count) in &health.devices {
        capacity[resource] = json!(count.capacity.to_string());
        allocatable[resource] = json!(count.allocatable.to_string());
    }
    let mut status = json!({
        "capacity": capacity,
        "allocatable": allocatable,
        "conditions": conditions(health, previous, now),
        "addresses": addresses,
        // Kubernetes' own scheduler gives pods with such rules to no node that does not say so.
        "declaredFeatures": ["RestartAllContainersOnContainerExits"],
        "daemonEndpoints": { "kubeletEndpoint": { "Port": machine.kubelet_port } },
        "nodeInfo": {
            "machineID": machine.machine_id,
            "systemUUID": machine.machine_id,
            "bootID": machine.boot_id,
            "kernelVersion": machine.kernel_version,
            "osImage": machine.os_image,
            "containerRuntimeVersion": machine.runtime_version,
            "kubeletVersion": machine.kubelet_version,
            "kubeProxyVersion": "",
            "operatingSystem": "linux",
            "architecture": machine.architecture,
        },
    });
    if let Some(features) = health.features {
        status["runtimeHandlers"] = runtime_handlers(features);
        status["features"] = json!({ "supplementalGroupsPolicy": features.strict_groups });
    }
    let images = images(&health.images);
    // The API shows no empty list; one that became empty must be written all the same.
    if !images.is_empty() || !previous["images"].is_null() {
        status["images"] = Value::Array(images);
    }
    status
}

/// The default one, which has no name, and the same as RuntimeClasses name it.
fn runtime_handlers(features: Features) -> Value {
    let features = json!({
        "recursiveReadOnlyMounts": features.recursive_read_only,
        "userNamespaces": features.own_users,
    });
    json!([{ "name": "", "features": features }, { "name": "runc", "features": features }])
}

/// Most images that a node names, and most names of each (kubelet nodeStatusMaxImages, MaxNamesPerImageInNodeStatus).
const IMAGES_MAX: usize = 50;
const NAMES_MAX: usize = 5;

/// The largest first: a node that has them is worth most to whoever places pods.
fn images(all: &[Image]) -> Vec<Value> {
    let mut sorted: Vec<&Image> = all.iter().collect();
    sorted.sort_by(|a, b| b.size_bytes.cmp(&a.size_bytes).then_with(|| a.id.cmp(&b.id)));
    let shown = |it: &Image| {
        let names: Vec<&String> = it.digests.iter().chain(&it.tags).take(NAMES_MAX).collect();
        json!({ "names": names, "sizeBytes": it.size_bytes })
    };
    sorted.into_iter().take(IMAGES_MAX).map(shown).collect()
}

/// A shown heartbeat that is older is shown anew although nothing changed: less than the agent's `STATUS_EVERY`, so
/// that each look renews it.
const HEARTBEAT_SHOWN: Duration = Duration::from_secs(290);

fn is_recent(beat: &str, now: Timestamp) -> bool {
    beat.parse::<Timestamp>().is_ok_and(|it| now.since(it) < HEARTBEAT_SHOWN)
}

fn conditions(health: &Health, previous: &Value, now: Timestamp) -> Vec<Value> {
    let pressure = |what: &str, holds: bool, has: &str, no: &str| {
        let reason = if holds { format!("KubeletHas{has}") } else { format!("KubeletHas{no}") };
        let message =
            if holds { format!("kubelet has {what}") } else { format!("kubelet has no {what}") };
        (holds, reason, message)
    };
    let ready = match &health.not_ready {
        None => (true, "KubeletReady".to_owned(), "kactor is posting ready status".to_owned()),
        Some(why) => (false, "KubeletNotReady".to_owned(), why.clone()),
    };
    let all = [
        (
            "MemoryPressure",
            pressure(
                "insufficient memory available",
                health.memory_pressure,
                "InsufficientMemory",
                "SufficientMemory",
            ),
        ),
        (
            "DiskPressure",
            pressure("disk pressure", health.disk_pressure, "DiskPressure", "NoDiskPressure"),
        ),
        (
            "PIDPressure",
            pressure(
                "insufficient PID available",
                health.pid_pressure,
                "InsufficientPID",
                "SufficientPID",
            ),
        ),
        ("Ready", ready),
    ];
    let old = previous["conditions"].as_array();
    all.into_iter()
        .map(|(kind, (holds, reason, message))| {
            let status = if holds { "True" } else { "False" };
            let before =
                old.into_iter().flatten().find(|it| it["type"] == kind && it["status"] == status);
            let since = before.and_then(|it| it["lastTransitionTime"].as_str().map(str::to_owned));
            let beat = before.filter(|it| it["reason"] == reason && it["message"] == message);
            let beat = beat.and_then(|it| it["lastHeartbeatTime"].as_str().map(str::to_owned));
            let beat = beat.filter(|it| is_recent(it, now));
            json!({
                "type": kind,
                "status": status,
                "reason": reason,
                "message": message,
                "lastTransitionTime": since.unwrap_or_else(|| now.to_string()),
                "lastHeartbeatTime": beat.unwrap_or_else(|| now.to_string()),
            })
        })
        .collect()
}

/// The pod CIDR that the control plane gave a node, if it has.
pub fn pod_cidr(node: &Value) -> Option<&str> {
    node["spec"]["podCIDR"].as_str().filter(|it| !it.is_empty())
}

/// The same, and in a dual-stack cluster that of IPv6 behind a comma.
pub fn pod_cidrs(node: &Value) -> Option<String> {
    let all = [pod_cidr(node)?].into_iter().chain(node["spec"]["podCIDRs"][1].as_str());
    Some(all.collect::<Vec<_>>().join(","))
}

/// Whether the control plane took this node for lost: only it says `Unknown`.
pub fn is_given_up(node: &Value) -> bool {
    let conditions = node["status"]["conditions"].as_array();
    conditions.into_iter().flatten().any(|it| it["status"] == "Unknown")
}

/// Whether somebody wrote over what only the node knows: clients that patch a node's status with a whole struct, to add to its
/// capacity, empty all that they did not set.
pub fn is_blanked(node: &Value, machine: &Machine) -> bool {
    node["status"]["nodeInfo"]["bootID"] == "" && !machine.boot_id.is_empty()
}

#[cfg(test)]
mod tests {
    use kactor_devices::Count;

    use super::*;

    fn machine() -> Machine {
        Machine {
            hostname: "h".to_owned(),
            addresses: vec!["192.0.2.1".to_owned()],
            cpus: 2,
            memory_bytes: 1 << 30,
            ..Machine::default()
        }
    }

    fn condition<'a>(status: &'a Value, kind: &str) -> &'a Value {
        status["conditions"].as_array().unwrap().iter().find(|it| it["type"] == kind).unwrap()
    }

    #[test]
    fn a_node_says_what_it_offers() {
        let it = node("n1", &machine(), &Health::default(), Timestamp(1000));
        assert_eq!(it["status"]["capacity"]["memory"], "1048576Ki");
        assert_eq!(it["status"]["allocatable"]["memory"], "946176Ki");
        let greedy = Machine { memory_kept_bytes: Some(0), ..machine() };
        assert_eq!(allocatable_memory_bytes(&greedy), 1 << 30);
        let huge_pages = BTreeMap::from([("2Mi".to_owned(), 64 << 20)]);
        let greedy = Machine { huge_pages, ..greedy };
        assert_eq!(allocatable_memory_bytes(&greedy), (1 << 30) - (64 << 20));
        let offered = status(&greedy, &Health::default(), &Value::Null, Timestamp(1000));
        assert_eq!(offered["allocatable"]["hugepages-2Mi"], "64Mi");
        assert_eq!(it["metadata"]["labels"]["kubernetes.io/hostname"], "h");
        assert_eq!(condition(&it["status"], "Ready")["status"], "True");
        assert_eq!(condition(&it["status"], "DiskPressure")["reason"], "KubeletHasNoDiskPressure");
    }

    #[test]
    fn a_node_says_what_its_driver_can_when_it_knows() {
        let of = |features| {
            let health = Health { features, ..Health::default() };
            status(&machine(), &health, &Value::Null, Timestamp(1000))
        };
        assert_eq!(of(None).get("runtimeHandlers"), None);
        let it = of(Some(Features { recursive_read_only: true, ..Features::default() }));
        let features = json!({ "recursiveReadOnlyMounts": true, "userNamespaces": false });
        assert_eq!(it["runtimeHandlers"][0], json!({ "name": "", "features": features }));
        assert_eq!(it["features"]["supplementalGroupsPolicy"], false);
    }

    #[test]
    fn a_node_offers_the_devices_of_its_plugins() {
        let count = Count { capacity: 4, allocatable: 3 };
        let devices = [("x.y/gpu".to_owned(), count)].into();
        let health = Health { devices, ..Health::default() };
        let it = status(&machine(), &health, &Value::Null, Timestamp(1000));
        let said = (&it["capacity"]["x.y/gpu"], &it["allocatable"]["x.y/gpu"]);
        assert_eq!(said, (&json!("4"), &json!("3")));
    }

    #[test]
    fn a_node_says_that_it_serves_dns_and_takes_it_back_with_another_runtime() {
        let serving = Machine { serves_dns: true, ..machine() };
        let of = |it: &Machine| node("n1", it, &Health::default(), Timestamp(1000));
        assert_eq!(of(&serving)["metadata"]["labels"][SERVES_DNS_LABEL], "true");
        assert_eq!(of(&machine())["metadata"]["labels"].get(SERVES_DNS_LABEL), None);
        assert_eq!(relabeled(&serving)[SERVES_DNS_LABEL], "true");
        assert_eq!(relabeled(&machine()).get(SERVES_DNS_LABEL), Some(&Value::Null));
    }

    #[test]
    fn a_node_names_its_largest_images_by_digest_and_tag() {
        let image = |n: u64| Image {
            id: format!("sha256:{n}"),
            tags: (0..9).map(|tag| format!("r.io/{n}:{tag}")).collect(),
            digests: vec![format!("r.io/{n}@sha256:d")],
            size_bytes: n,
            config: Default::default(),
        };
        let health = Health { images: (0..60).map(image).collect(), ..Health::default() };
        let with = status(&machine(), &health, &Value::Null, Timestamp(1000));
        let shown = with["images"].as_array().unwrap();
        assert_eq!(shown.len(), 50);
        assert_eq!((&shown[0]["sizeBytes"], &shown[49]["sizeBytes"]), (&json!(59), &json!(10)));
        let names = ["r.io/59@sha256:d", "r.io/59:0", "r.io/59:1", "r.io/59:2", "r.io/59:3"];
        assert_eq!(shown[0]["names"], json!(names));
        let without = |previous| status(&machine(), &Health::default(), previous, Timestamp(1000));
        assert_eq!(without(&Value::Null).get("images"), None);
        assert_eq!(without(&with)["images"], json!([]));
    }

    #[test]
    fn a_node_sees_that_it_was_given_up() {
        let mut it = node("n1", &machine(), &Health::default(), Timestamp(1000));
        assert!(!is_given_up(&it) && !is_given_up(&json!({})));
        it["status"]["conditions"][3]["status"] = "Unknown".into();
        assert!(is_given_up(&it));
    }

    #[test]
    fn a_node_sees_that_somebody_emptied_what_only_it_knows() {
        let machine = Machine { boot_id: "b".to_owned(), ..machine() };
        let mut it = node("n1", &machine, &Health::default(), Timestamp(1000));
        assert!(!is_blanked(&it, &machine) && !is_blanked(&json!({}), &machine));
        it["status"]["nodeInfo"]["bootID"] = "".into();
        assert!(is_blanked(&it, &machine));
        assert!(!is_blanked(&it, &Machine::default()), "it has nothing better to say");
    }

    #[test]
    fn a_heartbeat_is_shown_anew_once_in_five_minutes() {
        let first = status(&machine(), &Health::default(), &Value::Null, Timestamp(1000));
        let at = |now| status(&machine(), &Health::default(), &first, Timestamp(now));
        let beat = |it: &Value| condition(it, "Ready")["lastHeartbeatTime"].clone();
        assert_eq!(beat(&at(290_000)), "1970-01-01T00:00:01Z");
        assert_eq!(beat(&at(301_000)), "1970-01-01T00:05:01Z");
        assert_eq!(condition(&at(301_000), "Ready")["lastTransitionTime"], "1970-01-01T00:00:01Z");
    }

    #[test]
    fn an_unchanged_node_has_an_unchanged_status() {
        let first = status(&machine(), &Health::default(), &Value::Null, Timestamp(1000));
        let again = status(&machine(), &Health::default(), &first, Timestamp(99_000));
        assert_eq!(first, again);
        let health = Health { not_ready: Some("no network".to_owned()), ..Health::default() };
        let changed = status(&machine(), &health, &first, Timestamp(99_000));
        assert_eq!(condition(&changed, "Ready")["lastTransitionTime"], "1970-01-01T00:01:39Z");
        assert_eq!(
            condition(&changed, "PIDPressure")["lastTransitionTime"],
            "1970-01-01T00:00:01Z"
        );
    }
}
