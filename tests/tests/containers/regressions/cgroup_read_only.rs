//! A container cannot modify its own cgroup limits.

use kactor_tests::harness::kubectl::newest_kubectl;

use super::super::{container_cluster, pod_manifest, wait_pod_field};

/// Rewrites the current limits, creates a cgroup and prints the cgroup mounts.
const SCRIPT: &str = "for f in memory/memory.limit_in_bytes cpu/cpu.shares memory.max cpu.max; do f=/sys/fs/cgroup/$f; [ -e $f \
     ] || continue; v=$(cat $f); (echo $v > $f) 2>&1 && echo $f written; done; mkdir /sys/fs/cgroup/memory/own \
     2>/dev/null && echo created; mkdir /sys/fs/cgroup/own 2>/dev/null && echo created; (echo 1 > \
     /proc/sys/net/ipv4/ip_forward) 2>&1 && echo sysctl written; grep cgroup /proc/mounts";

#[test]
fn only_privileged_container_can_write_its_limits() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let limits = "resources: {limits: {memory: 64Mi, cpu: 200m}}";
    let run = |name: &str, security: &str| {
        let container = format!("{limits}, securityContext: {{{security}}}");
        kubectl.set_up(&pod_manifest(name, SCRIPT, &container, "restartPolicy: Never"));
        wait_pod_field(&kubectl, name, ".status.phase", |it| it == "Succeeded");
        kubectl.ok(&["logs", name])
    };
    let logs = run("own-limits", "");
    assert!(!logs.contains("written") && !logs.contains("created"), "{logs}");
    assert!(logs.matches("Read-only file system").count() >= 3, "{logs}");
    let is_mount = |it: &&str| !it.starts_with("sh:") && it.contains(" /sys/fs/cgroup");
    let mounts: Vec<&str> = logs.lines().filter(is_mount).collect();
    assert!(!mounts.is_empty() && mounts.iter().all(|it| it.contains(" ro,")), "{logs}");

    let logs = run("manager", "privileged: true");
    assert!(logs.contains("written"), "{logs}");
}

#[test]
fn privileged_container_sees_host_devices() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let script = "busybox find /dev -type c -o -type b | busybox sort";
    let privileged = "securityContext: {privileged: true}";
    kubectl.set_up(&pod_manifest("devices", script, privileged, "restartPolicy: Never"));
    wait_pod_field(&kubectl, "devices", ".status.phase", |it| it == "Succeeded");
    let devices = kubectl.ok(&["logs", "devices"]);
    for device in ["/dev/kmsg", "/dev/net/tun", "/dev/fuse"] {
        let exists = std::path::Path::new(device).exists();
        assert_eq!(devices.lines().any(|it| it == device), exists, "{device}: {devices}");
    }
}
