//! Builds the Node object that the agent registers and keeps up to date.
//!
//! Upstream: the kubelet's `initialNode` and nodestatus setters. A condition's transition time changes only with its
//! status. Heartbeats are actor messages rather than API writes, so an idle node writes only its status, once every
//! five minutes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use kactor_devices::DeviceCounts;
use kactor_drivers::Features;
use kactor_drivers::image::Image;
use kactor_interfaces::{HOST_NETWORK_PROBLEM_CONDITION, ProtectionGap, ProtectionGapKind};
use kactor_json::{Value, json};
use kactor_model::hosts::STARTING_REASON;
use kactor_model::quantity::{Format, Quantity};
use kactor_model::well_known::{self, ARCH_LABEL, HOSTNAME_LABEL, OS_LABEL};
use kactor_pod::huge_pages;
use kactor_protocol::node::{LOCAL_PV_ROOT_ANNOTATION, SERVES_DNS_LABEL};
use kactor_protocol::time::Timestamp;

use super::node_options::{NodeOptions, NodeTaint};
use super::stored_node::StoredNode;

/// Schedulers place pods that use these features only on nodes that declare them.
const DECLARED_FEATURES: [&str; 6] = [
    well_known::TRUST_BUNDLE_FEATURE,
    well_known::EXTENDED_RESOURCE_FEATURE,
    well_known::POD_LEVEL_RESIZE_FEATURE,
    well_known::PATH_PROBES_FEATURE,
    well_known::POD_CERTIFICATE_FEATURE,
    well_known::RESTART_ALL_FEATURE,
];

/// Host information read at startup. Only the addresses can change at run time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MachineInfo {
    pub hostname: String,
    pub addresses: Vec<String>,
    pub cpus: u32,
    pub memory_bytes: u64,
    pub swap_bytes: u64,
    pub disk_bytes: u64,
    pub machine_id: String,
    pub boot_id: String,
    pub kernel_version: String,
    pub os_image: String,
    /// The architecture as Go names it, such as `amd64` or `arm64`.
    pub architecture: String,
    /// The container runtime's name and version, such as `embedded://0.1.0`.
    pub runtime_version: String,
    pub kubelet_version: String,
    pub kubelet_port: u16,
    /// Whether the node itself serves cluster DNS to its pods.
    pub serves_dns: bool,
    /// Whether the node tests the paths to other hosts' pods.
    pub tests_paths: bool,
    /// The hard memory eviction threshold, which is not allocatable (kubelet evictionHard memory.available). Defaults
    /// to 100 MiB.
    pub eviction_memory_bytes: Option<u64>,
    /// Preallocated huge pages in bytes, by page size such as `2Mi`.
    pub huge_pages: BTreeMap<String, u64>,
    /// Whether kactor itself runs in a user namespace, as it does in a rootless container.
    pub is_in_user_namespace: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NotReady {
    /// The node waits for its pod CIDR, which needs no administrator.
    Starting,
    Because(String),
}

impl NotReady {
    pub fn message(&self) -> &str {
        match self {
            Self::Starting => "the pod network is not set up yet",
            Self::Because(cause) => cause,
        }
    }
}

/// The parts of the node status that change at run time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeState {
    /// Why the node is not ready; `None` if it is.
    pub not_ready_reason: Option<NotReady>,
    /// A host problem that breaks pod networking although the node is ready.
    pub network_problem: Option<String>,
    /// The pods that the node keeps failing to start or stop, with the errors.
    pub pod_failures: Option<String>,
    /// Sorted, the worst first.
    pub protection_gaps: Vec<ProtectionGap>,
    pub memory_pressure: bool,
    pub disk_pressure: bool,
    pub pid_pressure: bool,
    /// All images on the node.
    pub images: Vec<Image>,
    /// Device plugin resources.
    pub devices: DeviceCounts,
    /// The container runtime's features, once known.
    pub features: Option<Features>,
    pub installed_handlers: BTreeSet<String>,
    /// Number of CPUs that are not allocatable.
    pub n_reserved_cpus: u32,
    pub options: NodeOptions,
    pub stored: StoredNode,
}

pub(crate) const DEFAULT_EVICTION_MEMORY_BYTES: u64 = 100 << 20;

pub fn allocatable_memory_bytes(machine_info: &MachineInfo) -> u64 {
    let eviction_bytes =
        machine_info.eviction_memory_bytes.unwrap_or(DEFAULT_EVICTION_MEMORY_BYTES);
    let reserved =
        machine_info.huge_pages.values().fold(eviction_bytes, |sum, it| sum.saturating_add(*it));
    machine_info.memory_bytes.saturating_sub(reserved)
}

/// Builds the Node object for registration.
pub fn initial_node(
    name: &str,
    machine_info: &MachineInfo,
    node_state: &NodeState,
    now: Timestamp,
) -> Value {
    let mut labels = labels(machine_info);
    node_state.options.add_labels(&mut labels);
    let taints: Vec<Value> = node_state.options.taints.iter().map(NodeTaint::to_json).collect();
    let spec = if taints.is_empty() { json!({}) } else { json!({ "taints": taints }) };
    let mut node = json!({
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": { "name": name, "labels": labels },
        "spec": spec,
        "status": status(machine_info, node_state, &Value::Null, now),
    });
    node_state.options.cloud.add_to_new_node(&mut node);
    node_state.stored.add_to_new_node(&mut node);
    node
}

/// Returns the node's default labels.
fn labels(machine_info: &MachineInfo) -> Value {
    let mut labels = json!({
        HOSTNAME_LABEL: machine_info.hostname,
        OS_LABEL: "linux",
        well_known::KACTOR_HOST_LABEL: "true",
        ARCH_LABEL: machine_info.architecture,
        "beta.kubernetes.io/os": "linux",
        "beta.kubernetes.io/arch": machine_info.architecture,
    });
    if machine_info.serves_dns {
        labels[SERVES_DNS_LABEL] = json!("true");
    }
    labels
}

/// Returns the label patch for an existing Node, which may have been registered with a different container runtime.
pub fn labels_patch(machine_info: &MachineInfo) -> Value {
    let mut labels = labels(machine_info);
    if !machine_info.serves_dns {
        labels[SERVES_DNS_LABEL] = Value::Null;
    }
    labels
}

/// Returns the metadata patch for an existing Node, which may have had another runtime or volume directory.
pub fn metadata_patch(machine_info: &MachineInfo, volumes_dir: &Path) -> Value {
    json!({
        "labels": labels_patch(machine_info),
        "annotations": { LOCAL_PV_ROOT_ANNOTATION: volumes_dir.to_string_lossy() },
    })
}

/// Builds the node status. Unchanged conditions keep their timestamps from `previous`.
pub fn status(
    machine_info: &MachineInfo,
    node_state: &NodeState,
    previous: &Value,
    now: Timestamp,
) -> Value {
    let mut addresses: Vec<Value> = machine_info
        .addresses
        .iter()
        .filter(|_| !node_state.options.cloud.waits_for_addresses())
        .map(|it| json!({ "type": "InternalIP", "address": it }))
        .collect();
    let (options, reserved) = (&node_state.options, node_state.options.system_reserved);
    let external_ips = options.external_ips.iter();
    addresses.extend(external_ips.map(|it| json!({ "type": "ExternalIP", "address": it })));
    addresses.push(json!({ "type": "Hostname", "address": machine_info.hostname }));
    let resources = |memory: u64, disk: u64| {
        let mut list = json!({
            "cpu": machine_info.cpus.to_string(),
            "memory": format!("{}Ki", memory / 1024),
            "pods": options.pods_max.to_string(),
            "ephemeral-storage": format!("{}Ki", disk / 1024),
            "hugepages-1Gi": "0",
            "hugepages-2Mi": "0",
        });
        for (page, bytes) in &machine_info.huge_pages {
            let bytes = i64::try_from(*bytes).unwrap_or(i64::MAX);
            let amount = Quantity::from_units(bytes, Format::BinarySi);
            list[format!("{}{page}", huge_pages::HUGE_PAGES_PREFIX)] = json!(amount.to_string());
        }
        list
    };
    let mut capacity = resources(machine_info.memory_bytes, machine_info.disk_bytes);
    let mut allocatable = resources(
        allocatable_memory_bytes(machine_info).saturating_sub(reserved.memory_bytes),
        machine_info.disk_bytes.saturating_sub(reserved.storage_bytes),
    );
    let cpu_milli = options.allocatable_cpu_milli(machine_info.cpus, node_state.n_reserved_cpus);
    allocatable["cpu"] = json!(Quantity::from_millis(cpu_milli, Format::DecimalSi).to_string());
    for (resource, count) in &node_state.devices {
        capacity[resource] = json!(count.capacity.to_string());
        allocatable[resource] = json!(count.allocatable.to_string());
    }
    let mut declared_features = DECLARED_FEATURES.to_vec();
    declared_features.extend(machine_info.tests_paths.then_some(well_known::PATH_RESULTS_FEATURE));
    declared_features.sort_unstable();
    let mut status = json!({
        "capacity": capacity,
        "allocatable": allocatable,
        "conditions": conditions(machine_info, node_state, previous, now),
        "addresses": addresses,
        "declaredFeatures": Value::Array(declared_features.into_iter().map(Value::from).collect()),
        "daemonEndpoints": { "kubeletEndpoint": { "Port": machine_info.kubelet_port } },
        "nodeInfo": {
            "machineID": machine_info.machine_id,
            "systemUUID": machine_info.machine_id,
            "bootID": machine_info.boot_id,
            "kernelVersion": machine_info.kernel_version,
            "osImage": machine_info.os_image,
            "containerRuntimeVersion": machine_info.runtime_version,
            "kubeletVersion": machine_info.kubelet_version,
            "kubeProxyVersion": "",
            "operatingSystem": "linux",
            "architecture": machine_info.architecture,
            "runningInUserNamespace": machine_info.is_in_user_namespace,
        },
    });
    if machine_info.swap_bytes > 0 {
        status["nodeInfo"]["swap"] = json!({ "capacity": machine_info.swap_bytes });
    }
    if let Some(features) = node_state.features {
        status["runtimeHandlers"] = runtime_handlers(features, &node_state.installed_handlers);
        status["features"] = json!({ "supplementalGroupsPolicy": features.strict_groups });
    }
    let images = images(&node_state.images);
    // The API omits an empty list, but a list that became empty must still be written.
    if !images.is_empty() || !previous["images"].is_null() {
        status["images"] = Value::Array(images);
    }
    status
}

/// Returns the unnamed default handler, the same handler under its RuntimeClass name, and the installed ones.
fn runtime_handlers(features: Features, installed: &BTreeSet<String>) -> Value {
    let features = json!({
        "recursiveReadOnlyMounts": features.recursive_read_only,
        "userNamespaces": features.user_namespaces,
    });
    let default = ["", "runc"].map(|name| json!({ "name": name, "features": features }));
    default.into_iter().chain(installed.iter().map(|name| json!({ "name": name }))).collect()
}

/// Maximum number of images in the node status, and of names per image (kubelet nodeStatusMaxImages,
/// MaxNamesPerImageInNodeStatus).
const IMAGES_MAX: usize = 50;
const NAMES_MAX: usize = 5;

/// Lists the largest images first, because they matter most for the scheduler's image locality score.
fn images(images: &[Image]) -> Vec<Value> {
    let mut sorted: Vec<&Image> = images.iter().collect();
    sorted.sort_by(|a, b| b.size_bytes.cmp(&a.size_bytes).then_with(|| a.id.cmp(&b.id)));
    let to_json = |it: &Image| {
        let names: Vec<&String> = it.digests.iter().chain(&it.tags).take(NAMES_MAX).collect();
        json!({ "names": names, "sizeBytes": it.size_bytes })
    };
    sorted.into_iter().take(IMAGES_MAX).map(to_json).collect()
}

/// A `lastHeartbeatTime` older than this is refreshed even if nothing changed. It is shorter than the agent's
/// `STATUS_REPORT_INTERVAL`, so that every periodic report refreshes the time.
const HEARTBEAT_REFRESH_AFTER: Duration = Duration::from_secs(290);

fn is_recent(heartbeat: &str, now: Timestamp) -> bool {
    heartbeat.parse::<Timestamp>().is_ok_and(|it| now.since(it) < HEARTBEAT_REFRESH_AFTER)
}

fn conditions(
    machine_info: &MachineInfo,
    node_state: &NodeState,
    previous: &Value,
    now: Timestamp,
) -> Vec<Value> {
    let pressure =
        |[problem, healthy]: [&str; 2], is_true: bool, true_reason: &str, false_reason: &str| {
            let reason = if is_true {
                format!("KubeletHas{true_reason}")
            } else {
                format!("KubeletHas{false_reason}")
            };
            let message = format!("kubelet has {}", if is_true { problem } else { healthy });
            (is_true, reason, message)
        };
    let ready = match &node_state.not_ready_reason {
        None => (true, "KubeletReady".to_owned(), "kactor is posting ready status".to_owned()),
        Some(it @ NotReady::Starting) => {
            (false, STARTING_REASON.to_owned(), it.message().to_owned())
        }
        Some(NotReady::Because(cause)) => (false, "KubeletNotReady".to_owned(), cause.clone()),
    };
    let pressure_conditions = [
        (
            "MemoryPressure",
            pressure(
                ["insufficient memory available", "sufficient memory available"],
                node_state.memory_pressure,
                "InsufficientMemory",
                "SufficientMemory",
            ),
        ),
        (
            "DiskPressure",
            pressure(
                ["disk pressure", "no disk pressure"],
                node_state.disk_pressure,
                "DiskPressure",
                "NoDiskPressure",
            ),
        ),
        (
            "PIDPressure",
            pressure(
                ["insufficient PID available", "sufficient PID available"],
                node_state.pid_pressure,
                "InsufficientPID",
                "SufficientPID",
            ),
        ),
    ];
    let network = match &node_state.network_problem {
        None => (
            false,
            "HostNetworkIsUsable".to_owned(),
            "nothing on the host blocks pod traffic".into(),
        ),
        Some(problem) => (true, "PodTrafficBlocked".to_owned(), problem.clone()),
    };
    let pods = match &node_state.pod_failures {
        None => (false, "NoLastingFailure".to_owned(), "the node starts and stops its pods".into()),
        Some(failures) => (true, "PodOperationsFail".to_owned(), failures.clone()),
    };
    let host_conditions = [
        (HOST_NETWORK_PROBLEM_CONDITION, network),
        ("PodRuntimeProblem", pods),
        ("ProtectionDisabled", protection_condition(&node_state.protection_gaps)),
    ];
    // Simulated pods use neither the host's network nor its kernel.
    let has_real_pods = machine_info.serves_dns || machine_info.tests_paths;
    let host_conditions = host_conditions.into_iter().filter(|_| has_real_pods);
    let previous_conditions = previous["conditions"].as_array();
    pressure_conditions
        .into_iter()
        .chain(host_conditions)
        .chain([("Ready", ready)])
        .map(|(kind, (is_true, reason, message))| {
            let status = if is_true { "True" } else { "False" };
            let previous_condition = previous_conditions
                .into_iter()
                .flatten()
                .find(|it| it["type"] == kind && it["status"] == status);
            let transition_time = previous_condition
                .and_then(|it| it["lastTransitionTime"].as_str().map(str::to_owned));
            let heartbeat =
                previous_condition.filter(|it| it["reason"] == reason && it["message"] == message);
            let heartbeat =
                heartbeat.and_then(|it| it["lastHeartbeatTime"].as_str().map(str::to_owned));
            let heartbeat = heartbeat.filter(|it| is_recent(it, now));
            json!({
                "type": kind,
                "status": status,
                "reason": reason,
                "message": message,
                "lastTransitionTime": transition_time.unwrap_or_else(|| now.to_string()),
                "lastHeartbeatTime": heartbeat.unwrap_or_else(|| now.to_string()),
            })
        })
        .collect()
}

/// Returns whether the condition is true, its reason and its message.
fn protection_condition(gaps: &[ProtectionGap]) -> (bool, String, String) {
    let Some(worst) = gaps.first() else {
        return (false, "NoProtectionDisabled".to_owned(), "no protection has failed".to_owned());
    };
    let messages: Vec<&str> = gaps.iter().map(|it| it.message.as_str()).collect();
    let is_problem = worst.kind < ProtectionGapKind::NetworkPolicyDisabled;
    (is_problem, worst.kind.reason().to_owned(), messages.join("; "))
}

/// Returns the node's pod CIDR, if the control plane has assigned one.
pub fn pod_cidr(node: &Value) -> Option<&str> {
    node["spec"]["podCIDR"].as_str().filter(|it| !it.is_empty())
}

/// Like `pod_cidr`, followed by a comma and the IPv6 CIDR in a dual-stack cluster.
pub fn pod_cidrs(node: &Value) -> Option<String> {
    let cidrs = [pod_cidr(node)?].into_iter().chain(node["spec"]["podCIDRs"][1].as_str());
    Some(cidrs.collect::<Vec<_>>().join(","))
}

/// Whether the control plane has marked this node as unreachable. Only the control plane sets a condition to `Unknown`.
pub fn is_marked_unknown(node: &Value) -> bool {
    let conditions = node["status"]["conditions"].as_array();
    conditions.into_iter().flatten().any(|it| it["status"] == "Unknown")
}

/// Whether a client has cleared the node's own status fields. This happens when a client patches the status with a full
/// Go struct, for example to add capacity.
pub fn is_node_info_cleared(node: &Value, machine_info: &MachineInfo) -> bool {
    node["status"]["nodeInfo"]["bootID"] == "" && !machine_info.boot_id.is_empty()
}

#[cfg(test)]
mod tests {
    use kactor_devices::DeviceCount;

    use super::*;

    fn machine_info() -> MachineInfo {
        MachineInfo {
            hostname: "h".to_owned(),
            addresses: vec!["192.0.2.1".to_owned()],
            cpus: 2,
            memory_bytes: 1 << 30,
            ..MachineInfo::default()
        }
    }

    #[test]
    fn reports_swap_capacity_only_if_host_has_swap() {
        let node_state = NodeState::default();
        let swapping = MachineInfo { swap_bytes: 4096, ..machine_info() };
        let before = status(&swapping, &node_state, &Value::Null, Timestamp(0));
        assert_eq!(before["nodeInfo"]["swap"], json!({ "capacity": 4096 }));
        let after = status(&machine_info(), &node_state, &before, Timestamp(0));
        assert_eq!(after["nodeInfo"].get("swap"), None);
    }

    fn condition<'a>(status: &'a Value, kind: &str) -> &'a Value {
        status["conditions"].as_array().unwrap().iter().find(|it| it["type"] == kind).unwrap()
    }

    #[test]
    fn reports_capacity_and_allocatable() {
        let it = initial_node("n1", &machine_info(), &NodeState::default(), Timestamp(1000));
        assert_eq!(it["status"]["capacity"]["memory"], "1048576Ki");
        assert_eq!(it["status"]["allocatable"]["memory"], "946176Ki");
        let no_threshold = MachineInfo { eviction_memory_bytes: Some(0), ..machine_info() };
        assert_eq!(allocatable_memory_bytes(&no_threshold), 1 << 30);
        let huge_pages = BTreeMap::from([("2Mi".to_owned(), 64 << 20)]);
        let no_threshold = MachineInfo { huge_pages, ..no_threshold };
        assert_eq!(allocatable_memory_bytes(&no_threshold), (1 << 30) - (64 << 20));
        let reported = status(&no_threshold, &NodeState::default(), &Value::Null, Timestamp(1000));
        assert_eq!(reported["allocatable"]["hugepages-2Mi"], "64Mi");
        assert_eq!(it["metadata"]["labels"]["kubernetes.io/hostname"], "h");
        assert_eq!(condition(&it["status"], "Ready")["status"], "True");
        assert_eq!(condition(&it["status"], "DiskPressure")["reason"], "KubeletHasNoDiskPressure");
    }

    #[test]
    fn declared_features_are_sorted() {
        for tests_paths in [false, true] {
            let machine_info = MachineInfo { tests_paths, ..machine_info() };
            let it = status(&machine_info, &NodeState::default(), &Value::Null, Timestamp(0));
            let features = kactor_model::json::texts(&it, "declaredFeatures");
            assert!(features.is_sorted());
            assert_eq!(features.iter().any(|it| it == "KactorPathResults"), tests_paths);
            // Also with `--disable dns`, because this condition reports a broken path.
            assert_eq!(it.to_string().contains(HOST_NETWORK_PROBLEM_CONDITION), tests_paths);
        }
    }

    #[test]
    fn reports_runtime_features_once_known() {
        let status_with = |features| {
            let node_state = NodeState { features, ..NodeState::default() };
            status(&machine_info(), &node_state, &Value::Null, Timestamp(1000))
        };
        assert_eq!(status_with(None).get("runtimeHandlers"), None);
        let it = status_with(Some(Features { recursive_read_only: true, ..Features::default() }));
        let features = json!({ "recursiveReadOnlyMounts": true, "userNamespaces": false });
        assert_eq!(it["runtimeHandlers"][0], json!({ "name": "", "features": features }));
        assert_eq!(it["features"]["supplementalGroupsPolicy"], false);
    }

    #[test]
    fn reports_device_plugin_resources() {
        let count = DeviceCount { capacity: 4, allocatable: 3 };
        let devices = [("x.y/gpu".to_owned(), count)].into();
        let node_state = NodeState { devices, ..NodeState::default() };
        let it = status(&machine_info(), &node_state, &Value::Null, Timestamp(1000));
        let reported = (&it["capacity"]["x.y/gpu"], &it["allocatable"]["x.y/gpu"]);
        assert_eq!(reported, (&json!("4"), &json!("3")));
    }

    #[test]
    fn sets_and_removes_serves_dns_label() {
        let serving = MachineInfo { serves_dns: true, ..machine_info() };
        let build_node =
            |it: &MachineInfo| initial_node("n1", it, &NodeState::default(), Timestamp(1000));
        assert_eq!(build_node(&serving)["metadata"]["labels"][SERVES_DNS_LABEL], "true");
        assert_eq!(build_node(&machine_info())["metadata"]["labels"].get(SERVES_DNS_LABEL), None);
        assert_eq!(labels_patch(&serving)[SERVES_DNS_LABEL], "true");
        assert_eq!(labels_patch(&machine_info()).get(SERVES_DNS_LABEL), Some(&Value::Null));
    }

    #[test]
    fn reports_largest_images_by_digest_and_tag() {
        let image = |n: u64| Image {
            id: format!("sha256:{n}"),
            tags: (0..9).map(|tag| format!("r.io/{n}:{tag}")).collect(),
            digests: vec![format!("r.io/{n}@sha256:d")],
            size_bytes: n,
            config: Default::default(),
        };
        let node_state = NodeState { images: (0..60).map(image).collect(), ..NodeState::default() };
        let with_images = status(&machine_info(), &node_state, &Value::Null, Timestamp(1000));
        let reported = with_images["images"].as_array().unwrap();
        assert_eq!(reported.len(), 50);
        assert_eq!(
            (&reported[0]["sizeBytes"], &reported[49]["sizeBytes"]),
            (&json!(59), &json!(10))
        );
        let names = ["r.io/59@sha256:d", "r.io/59:0", "r.io/59:1", "r.io/59:2", "r.io/59:3"];
        assert_eq!(reported[0]["names"], json!(names));
        let without_images =
            |previous| status(&machine_info(), &NodeState::default(), previous, Timestamp(1000));
        assert_eq!(without_images(&Value::Null).get("images"), None);
        assert_eq!(without_images(&with_images)["images"], json!([]));
    }

    #[test]
    fn policies_that_a_plugin_enforces_are_no_problem() {
        use ProtectionGapKind::{AppArmorNotApplied, NetworkPolicyDelegated, SelinuxNotApplied};
        for (kinds, expected) in [
            (vec![], (false, "NoProtectionDisabled")),
            (vec![NetworkPolicyDelegated], (false, "NetworkPolicyDelegated")),
            (vec![SelinuxNotApplied], (false, "SELinuxNotApplied")),
            (vec![AppArmorNotApplied, NetworkPolicyDelegated], (true, "AppArmorNotApplied")),
        ] {
            let gaps = kinds.into_iter().map(|kind| ProtectionGap { kind, message: String::new() });
            let (is_true, reason, _) = protection_condition(&gaps.collect::<Vec<_>>());
            assert_eq!((is_true, reason.as_str()), expected);
        }
    }

    #[test]
    fn detects_being_marked_unknown() {
        let mut it = initial_node("n1", &machine_info(), &NodeState::default(), Timestamp(1000));
        assert!(!is_marked_unknown(&it) && !is_marked_unknown(&json!({})));
        it["status"]["conditions"][3]["status"] = "Unknown".into();
        assert!(is_marked_unknown(&it));
    }

    #[test]
    fn detects_cleared_node_info() {
        let machine_info = MachineInfo { boot_id: "b".to_owned(), ..machine_info() };
        let mut it = initial_node("n1", &machine_info, &NodeState::default(), Timestamp(1000));
        assert!(
            !is_node_info_cleared(&it, &machine_info)
                && !is_node_info_cleared(&json!({}), &machine_info)
        );
        it["status"]["nodeInfo"]["bootID"] = "".into();
        assert!(is_node_info_cleared(&it, &machine_info));
        assert!(
            !is_node_info_cleared(&it, &MachineInfo::default()),
            "without a boot ID there is nothing to restore"
        );
    }

    #[test]
    fn refreshes_heartbeat_time_every_five_minutes() {
        let first = status(&machine_info(), &NodeState::default(), &Value::Null, Timestamp(1000));
        let status_at =
            |now| status(&machine_info(), &NodeState::default(), &first, Timestamp(now));
        let heartbeat_time = |it: &Value| condition(it, "Ready")["lastHeartbeatTime"].clone();
        assert_eq!(heartbeat_time(&status_at(290_000)), "1970-01-01T00:00:01Z");
        assert_eq!(heartbeat_time(&status_at(301_000)), "1970-01-01T00:05:01Z");
        assert_eq!(
            condition(&status_at(301_000), "Ready")["lastTransitionTime"],
            "1970-01-01T00:00:01Z"
        );
    }

    #[test]
    fn status_is_stable_when_nothing_changes() {
        let first = status(&machine_info(), &NodeState::default(), &Value::Null, Timestamp(1000));
        let second = status(&machine_info(), &NodeState::default(), &first, Timestamp(99_000));
        assert_eq!(first, second);
        let node_state = NodeState {
            not_ready_reason: Some(NotReady::Because("no network".to_owned())),
            ..NodeState::default()
        };
        let changed = status(&machine_info(), &node_state, &first, Timestamp(99_000));
        assert_eq!(condition(&changed, "Ready")["lastTransitionTime"], "1970-01-01T00:01:39Z");
        assert_eq!(
            condition(&changed, "PIDPressure")["lastTransitionTime"],
            "1970-01-01T00:00:01Z"
        );
    }

    #[test]
    fn healthy_node_reports_sufficient_resources() {
        let it = status(&machine_info(), &NodeState::default(), &Value::Null, Timestamp(1000));
        for (kind, message) in [
            ("MemoryPressure", "kubelet has sufficient memory available"),
            ("DiskPressure", "kubelet has no disk pressure"),
            ("PIDPressure", "kubelet has sufficient PID available"),
        ] {
            assert_eq!(condition(&it, kind)["message"], message);
        }
    }
}
