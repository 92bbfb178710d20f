//! Limits on what a pod can cost the node, and the cgroups above pods.

use std::fs;
use std::path::Path;

use kactor_tests::harness::TestCluster;
use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::wait::wait_until;
use nix::sys::signal::Signal;

use super::{SLEEP, host_resources, uid};
use crate::containers::{
    container_cluster, pod_manifest, start_idle_pod, wait_pod_field, wait_pod_ready,
};

#[test]
fn no_pod_exhausts_the_stack_or_the_memory_of_kactor() {
    let Some(mut cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    cluster.stop_with(Signal::SIGTERM);
    cluster.spawn_with_memory_limit(1 << 30);
    cluster.wait_ready();

    let script = "cd /work; p=$(printf 'd/%.0s' $(seq 999)); mkdir top; for i in $(seq 15); do mkdir -p new/$p && mv \
         top new/$p && mv new top; done; echo created; exec sleep 100000";
    let mount = "volumeMounts: [{name: work, mountPath: /work}]";
    kubectl.set_up(&pod_manifest(
        "deep",
        script,
        mount,
        "volumes: [{name: work, emptyDir: {sizeLimit: 1Gi}}]",
    ));

    let doubling = (1..30).map(|n| format!(", {{name: V{n}, value: '$(V{0})$(V{0})'}}", n - 1));
    let env =
        format!("env: [{{name: V0, value: xxxxxxxxxxxxxxxx}}{}]", doubling.collect::<String>());
    kubectl.set_up(&pod_manifest("variables", "true", &env, ""));

    let big = "x".repeat(900_000);
    let config =
        format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: big}}\ndata: {{k: {big}}}\n");
    kubectl.ok_with_stdin(&["create", "-f", "-"], &config);
    let items: Vec<String> = (0..2000).map(|it| format!("{{key: k, path: f{it}}}")).collect();
    let copies = format!(
        "volumes: [{{name: work, configMap: {{name: big, items: [{}]}}}}]",
        items.join(", ")
    );
    kubectl.set_up(&pod_manifest("files", "true", mount, &copies));

    let message = ".status.containerStatuses[0].state.waiting.message";
    wait_pod_field(&kubectl, "variables", message, |it| it.contains("variable V13 is too long"));
    kubectl.wait_for(&["get", "events"], |it| it.contains("the volume's files take more than"));
    kubectl.wait_for(&["logs", "deep"], |it| it == "created\n");
    let dir = cluster.data_dir().join("kubelet/pods").join(uid(&kubectl, "deep"));
    kubectl.ok(&["delete", "pod", "deep", "variables", "files"]);
    wait_until("the pod's directory is removed", || match dir.exists() {
        true => Err(format!("{} exists", dir.display())),
        false => Ok(()),
    });
    assert!(cluster.is_running());
}

#[test]
fn a_pod_is_limited_as_a_whole() {
    let Some(mut cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    cluster.stop_with(Signal::SIGTERM);
    cluster.spawn_with(&["--pod-max-pids", "40"]);
    cluster.wait_ready();

    let fill = |path: &str| format!("dd if=/dev/zero of={path} bs=1M count=50");
    let limits = "resources: {limits: {memory: 64Mi}}";
    let leaves_memory = format!(
        "initContainers: [{{name: seed, image: 'busybox:latest', imagePullPolicy: Never, command: [sh, -c, '{}'], {limits}}}]",
        fill("/dev/shm/seed")
    );
    let script = format!("{} && echo the pod holds 100 MiB", fill("/dev/shm/work"));
    let never = "restartPolicy: Never";
    kubectl.set_up(&pod_manifest("memory", &script, limits, &format!("{leaves_memory}, {never}")));
    let script = "for i in $(seq 100); do sleep 1000 & done; echo all have started";
    kubectl.set_up(&pod_manifest("forks", script, "", never));
    for (pod, expected) in [("memory", "OOMKilled"), ("forks", "Error")] {
        let reason = ".status.containerStatuses[0].state.terminated.reason";
        wait_pod_field(&kubectl, pod, reason, |it| !it.is_empty());
        assert_eq!(kubectl.field(&format!("pod/{pod}"), reason), expected, "{pod}");
    }
    assert!(kubectl.ok(&["logs", "forks"]).contains("can't fork"));
}

/// Waits until a file of the cgroup at `path` has a value that satisfies `condition`. `files` are its names in cgroup
/// v1 and v2.
#[track_caller]
fn wait_for_cgroup(
    cluster: &TestCluster,
    path: &str,
    files: [&str; 2],
    condition: impl Fn(&str, u64) -> bool,
) {
    let roots = host_resources(cluster, "cgroup");
    let read = |file: &str| {
        roots.iter().find_map(|it| fs::read_to_string(Path::new(it).join(path).join(file)).ok())
    };
    wait_until(&format!("{files:?} of {path}"), || {
        let (file, text) =
            files.iter().find_map(|it| Some((*it, read(it)?))).ok_or("no such file")?;
        if text.trim().parse().is_ok_and(|it| condition(file, it)) { Ok(()) } else { Err(text) }
    });
}

#[test]
fn cgroups_follow_qos_class_requests_and_pod_level_resize() {
    const MEMORY: [&str; 2] = ["memory.limit_in_bytes", "memory.max"];
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let wait_for_shares = |path: &str, shares: u64| {
        let weight = 1 + (shares - 2) * 9999 / 262_142;
        let condition =
            |file: &str, value| value == if file == "cpu.shares" { shares } else { weight };
        wait_for_cgroup(&cluster, path, ["cpu.shares", "cpu.weight"], condition);
    };
    kubectl.set_up(&pod_manifest(
        "guaranteed",
        SLEEP,
        "resources: {limits: {cpu: 125m, memory: 32Mi}}",
        "",
    ));
    // This pod's container has its own limits, so the resize below only changes the pod's cgroup.
    let container_resources =
        "resources: {requests: {cpu: 10m, memory: 8Mi}, limits: {cpu: 500m, memory: 32Mi}}";
    let pod_level =
        "resources: {requests: {cpu: 250m, memory: 16Mi}, limits: {cpu: '1', memory: 64Mi}}";
    kubectl.set_up(&pod_manifest("pod-level", SLEEP, container_resources, pod_level));
    start_idle_pod(&kubectl, "idle");
    wait_pod_ready(&kubectl, "guaranteed");
    wait_pod_ready(&kubectl, "pod-level");
    let node = format!("node/{}", cluster.node());
    let cpus: u64 = kubectl.field(&node, ".status.allocatable.cpu").parse().unwrap();
    wait_for_shares("kubepods", cpus * 1024);
    wait_for_shares("kubepods/guaranteed", 128);
    wait_for_shares("kubepods/burstable", 256);
    wait_for_shares("kubepods/besteffort", 2);
    let memory = kubectl.field(&node, ".status.allocatable.memory");
    let kibibytes: u64 = memory.strip_suffix("Ki").unwrap().parse().unwrap();
    wait_for_cgroup(&cluster, "kubepods", MEMORY, |_, it| it.abs_diff(kibibytes << 10) < 64 << 10);

    let patch = r#"{"spec":{"resources":{"requests":{"cpu":"500m"},"limits":{"memory":"128Mi"}}}}"#;
    kubectl.ok(&["patch", "pod", "pod-level", "--subresource=resize", "-p", patch]);
    wait_pod_field(&kubectl, "pod-level", ".status.resources.limits.memory", |it| it == "128Mi");
    let pod_cgroup = format!("kubepods/burstable/pod{}", uid(&kubectl, "pod-level"));
    wait_for_cgroup(&cluster, &pod_cgroup, MEMORY, |_, it| it == 128 << 20);
    wait_for_shares(&pod_cgroup, 512);
    wait_for_shares("kubepods/burstable", 512);
    let cpu_only = r#"{"spec":{"resources":{"requests":{"cpu":"750m"}}}}"#;
    kubectl.ok(&["patch", "pod", "pod-level", "--subresource=resize", "-p", cpu_only]);
    wait_for_shares(&pod_cgroup, 768);
    wait_for_cgroup(&cluster, &pod_cgroup, MEMORY, |_, it| it == 128 << 20);
    assert_eq!(kubectl.field("pod/pod-level", ".status.containerStatuses[0].restartCount"), "0");
}
