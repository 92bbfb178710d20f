//! The static CPU manager policy: a Guaranteed pod gets exclusive CPUs, also across kactor restarts.

use kactor_tests::harness::kubectl::{Kubectl, newest_kubectl};
use kactor_tests::harness::skip::skip;

use super::{container_cluster_with, pod_manifest, start_idle_pod, wait_pod_field, wait_pod_ready};

#[track_caller]
fn wait_cpuset(kubectl: &Kubectl, pod: &str, cpus: &str) {
    let script = "sed -n 's/^Cpus_allowed_list:[^0-9]*//p' /proc/1/status";
    kubectl.wait_for(&["exec", pod, "--", "sh", "-c", script], |it| it.trim() == cpus);
}

#[test]
fn guaranteed_pod_gets_exclusive_cpu_until_deleted() {
    let all_cpus =
        std::fs::read_to_string("/sys/devices/system/cpu/online").unwrap().trim().to_owned();
    let Some(last) = all_cpus.strip_prefix("0-").and_then(|it| it.parse::<u32>().ok()) else {
        skip("exclusive CPUs need a machine with two or more CPUs, all online");
        return;
    };
    let exclusive_cpu = last.to_string();
    let shared_cpus = if last == 1 { "0".to_owned() } else { format!("0-{}", last - 1) };
    let flags = ["--cpu-manager-policy", "static", "--reserved-cpus", &shared_cpus];
    let Some(mut cluster) = container_cluster_with(&flags, |_| ()) else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    assert_eq!(kubectl.field(&format!("node/{}", cluster.node()), ".status.allocatable.cpu"), "1");
    start_idle_pod(&kubectl, "other");
    wait_cpuset(&kubectl, "other", &all_cpus);
    let guaranteed = "resources: {limits: {cpu: 1, memory: 64Mi}}";
    kubectl.set_up(&pod_manifest("exclusive", "exec sleep 100000", guaranteed, ""));
    wait_pod_ready(&kubectl, "exclusive");
    wait_cpuset(&kubectl, "exclusive", &exclusive_cpu);
    wait_cpuset(&kubectl, "other", &shared_cpus);

    cluster.kill();
    cluster.spawn_with(&flags);
    cluster.wait_ready();
    start_idle_pod(&kubectl, "later");
    wait_cpuset(&kubectl, "later", &shared_cpus);
    wait_cpuset(&kubectl, "exclusive", &exclusive_cpu);
    let node_name = format!("nodeName: {}", cluster.node());
    kubectl.set_up(&pod_manifest("second", "exec sleep 100000", guaranteed, &node_name));
    wait_pod_field(&kubectl, "second", ".status.reason", |it| it == "OutOfcpu");

    kubectl.ok(&["delete", "pod", "exclusive"]);
    wait_cpuset(&kubectl, "other", &all_cpus);
    wait_cpuset(&kubectl, "later", &all_cpus);
}
