//! Memory QoS and swap limits under each runtime. They need cgroup v2, and use the host's swap space as it is.

use std::path::Path;

use kactor_tests::harness::NodeRuntime;
use kactor_tests::harness::cluster::NODE;
use kactor_tests::harness::skip::{KernelFeature, skip_for_kernel};
use serde_json::json;

use super::node::{RuntimeNode, pod};

const MIB: u64 = 1 << 20;

fn meminfo_bytes(key: &str) -> u64 {
    let meminfo = std::fs::read_to_string("/proc/meminfo").unwrap();
    let amount = meminfo.lines().find_map(|it| it.strip_prefix(key)).unwrap();
    amount.split_whitespace().next().unwrap().parse::<u64>().unwrap() * 1024
}

/// The kernel rounds the limit down to whole pages.
fn swap_limit(request_bytes: u64) -> u64 {
    meminfo_bytes("SwapTotal:") * request_bytes / meminfo_bytes("MemTotal:") / 4096 * 4096
}

fn start_with_pods(runtime: NodeRuntime, flags: &[&str]) -> Option<RuntimeNode> {
    if !Path::new("/sys/fs/cgroup/cgroup.controllers").exists() {
        skip_for_kernel(KernelFeature::CgroupV2);
        return None;
    }
    let node = RuntimeNode::start_with(runtime, flags)?;
    let pods = [
        ("burstable", "{requests: {memory: 32Mi}, limits: {memory: 96Mi}}"),
        ("guaranteed", "{limits: {cpu: 500m, memory: 48Mi}}"),
    ];
    node.create(&pods.map(|(name, resources)| {
        pod(name, "exec sleep 1d", &format!("{{longRunning: true, resources: {resources}}}"))
    }));
    node.wait_until_settled();
    Some(node)
}

/// `files` are the names of cgroup files, and `expected` their contents, both separated by spaces.
fn wait_for_files(node: &RuntimeNode, pod: &str, files: &str, expected: &str) {
    let script = format!("cd /sys/fs/cgroup; echo $(cat {files})");
    node.kubectl.wait_for(&["exec", pod, "--", "sh", "-c", &script], |it| it.trim() == expected);
}

fn check_controls_follow_requests(runtime: NodeRuntime) {
    let flags = [
        "--memory-throttling-factor=0.5",
        "--memory-reservation-policy=TieredReservation",
        "--swap-behavior=LimitedSwap",
    ];
    let Some(node) = start_with_pods(runtime, &flags) else { return };
    let files = "memory.min memory.low memory.high memory.swap.max";
    wait_for_files(&node, "guaranteed", files, &format!("{} 0 max 0", 48 * MIB));
    let expected = format!("0 {} {} {}", 32 * MIB, 64 * MIB, swap_limit(32 * MIB));
    wait_for_files(&node, "burstable", files, &expected);

    let resized = format!("0 {} {} {}", 64 * MIB, 80 * MIB, swap_limit(64 * MIB));
    for (request, expected) in [("64Mi", resized), ("96Mi", format!("0 {} max 0", 96 * MIB))] {
        let container =
            json!({ "name": "main", "resources": { "requests": { "memory": request } } });
        let patch = json!({ "spec": { "containers": [container] } }).to_string();
        node.kubectl.ok(&["patch", "pod", "burstable", "--subresource=resize", "-p", &patch]);
        wait_for_files(&node, "burstable", files, &expected);
    }
    let capacity = node.kubectl.field(&format!("node/{NODE}"), ".status.nodeInfo.swap.capacity");
    assert_eq!(capacity.parse::<u64>().unwrap_or(0), meminfo_bytes("SwapTotal:"));
}

#[test]
fn controls_follow_requests_embedded() {
    check_controls_follow_requests(NodeRuntime::Embedded);
}

#[test]
fn controls_follow_requests_cri() {
    check_controls_follow_requests(NodeRuntime::Cri);
}

#[test]
fn swap_is_limited_docker() {
    let flags = ["--swap-behavior=LimitedSwap"];
    let Some(node) = start_with_pods(NodeRuntime::Docker, &flags) else { return };
    wait_for_files(&node, "guaranteed", "memory.swap.max", "0");
    wait_for_files(&node, "burstable", "memory.swap.max", &swap_limit(32 * MIB).to_string());
}
