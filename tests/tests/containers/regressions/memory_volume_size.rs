//! The size of a memory-backed emptyDir is limited by the pod's memory limit.

use kactor_tests::harness::kubectl::newest_kubectl;

use super::super::{container_cluster, pod_manifest, wait_pod_field};

#[test]
fn memory_volume_uses_smallest_limit() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let limits = "resources: {limits: {memory: 32Mi}}, ";
    for (name, limits, volume, kibibytes) in [
        ("by-pod", limits, ", sizeLimit: 64Mi", 32 << 10),
        ("by-volume", limits, ", sizeLimit: 1Mi", 1 << 10),
        ("by-pod-alone", limits, "", 32 << 10),
        ("by-volume-alone", "", ", sizeLimit: 64Mi", 64 << 10),
    ] {
        let container = format!("{limits}volumeMounts: [{{name: mem, mountPath: /mem}}]");
        let spec = format!(
            "restartPolicy: Never, volumes: [{{name: mem, emptyDir: {{medium: Memory{volume}}}}}]"
        );
        kubectl.set_up(&pod_manifest(name, "busybox df -k /mem | tail -n 1", &container, &spec));
        wait_pod_field(&kubectl, name, ".status.phase", |it| it == "Succeeded");
        let logs = kubectl.ok(&["logs", name]);
        let size = logs.split_whitespace().nth(1).and_then(|it| it.parse::<u64>().ok());
        assert_eq!(size, Some(kibibytes), "{name}: {logs}");
    }
}
