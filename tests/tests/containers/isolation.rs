//! Resource limits and security contexts are enforced.

use kactor_tests::harness::kubectl::{Kubectl, newest_kubectl};

use super::{container_cluster, pod_manifest, wait_pod_field, wait_pod_ready, wait_state_reason};

fn run_to_completion(
    kubectl: &Kubectl,
    name: &str,
    script: &str,
    container: &str,
    spec: &str,
) -> String {
    let spec = ["restartPolicy: Never", spec]
        .iter()
        .filter(|it| !it.is_empty())
        .copied()
        .collect::<Vec<_>>()
        .join(", ");
    kubectl.set_up(&pod_manifest(name, script, container, &spec));
    wait_pod_field(kubectl, name, ".status.phase", |it| it == "Succeeded" || it == "Failed");
    kubectl.ok(&["logs", name])
}

#[test]
fn enforces_limits_and_reports_oom_kill() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let limits = "resources: {limits: {memory: 16Mi, cpu: 250m}}";
    // `tail` buffers the current line, and /dev/zero has no newline.
    kubectl.set_up(&pod_manifest("oom", "exec tail /dev/zero", limits, "restartPolicy: Never"));
    wait_pod_field(&kubectl, "oom", ".status.phase", |it| it == "Failed");
    let terminated = ".status.containerStatuses[0].state.terminated";
    assert_eq!(kubectl.field("pod/oom", &format!("{terminated}.reason")), "OOMKilled");
    assert_eq!(kubectl.field("pod/oom", &format!("{terminated}.exitCode")), "137");
    assert_eq!(kubectl.field("pod/oom", ".status.qosClass"), "Guaranteed");

    // Leave enough memory for `exec`.
    let limits = "resources: {limits: {memory: 128Mi, cpu: 250m}}";
    kubectl.set_up(&pod_manifest("cpu-limited", "exec sleep 100000", limits, ""));
    wait_pod_ready(&kubectl, "cpu-limited");
    let quota = "cat /sys/fs/cgroup/cpu/cpu.cfs_quota_us 2>/dev/null || cat /sys/fs/cgroup/cpu.max";
    let quota = kubectl.ok(&["exec", "cpu-limited", "--", "sh", "-c", quota]);
    assert_eq!(quota.split_whitespace().next(), Some("25000"), "{quota}");
}

#[test]
fn applies_security_context() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let user = "securityContext: {runAsUser: 1000, runAsGroup: 3000, fsGroup: 2000}";
    let volume = format!("{user}, volumes: [{{name: v, emptyDir: {{}}}}]");
    let mount = "volumeMounts: [{name: v, mountPath: /v}]";
    let script = "id -u; id -g; id -G; touch /v/mine && stat -c %g /v/mine; touch /root-file 2>/dev/null || echo refused";
    assert_eq!(
        run_to_completion(&kubectl, "user", script, mount, &volume),
        "1000\n3000\n3000 2000\n2000\nrefused\n"
    );

    let read_only = "securityContext: {readOnlyRootFilesystem: true}";
    let script = "touch /file 2>&1 | grep -o 'Read-only file system'";
    assert_eq!(
        run_to_completion(&kubectl, "read-only-root", script, read_only, ""),
        "Read-only file system\n"
    );

    let dropped = "securityContext: {capabilities: {drop: [ALL], add: [NET_BIND_SERVICE]}, allowPrivilegeEscalation: false}";
    let script = "grep -E 'CapEff|NoNewPrivs' /proc/self/status | tr -d '\\t'";
    assert_eq!(
        run_to_completion(&kubectl, "no-capabilities", script, dropped, ""),
        "CapEff:0000000000000400\nNoNewPrivs:1\n"
    );

    // The harness starts kactor with SIGHUP ignored, as nohup and service managers do, and kactor's allocator disables
    // transparent huge pages. Containers must inherit neither.
    let script = "grep -E 'Sig(Ign|Blk)|THP' /proc/self/status | tr -d '\\t'";
    assert_eq!(
        run_to_completion(&kubectl, "signals", script, "", ""),
        "THP_enabled:1\nSigBlk:0000000000000000\nSigIgn:0000000000000000\n"
    );

    let not_root = "securityContext: {runAsNonRoot: true}";
    kubectl.set_up(&pod_manifest("root", "id -u", not_root, "restartPolicy: Never"));
    let path = ".status.containerStatuses[0].state.waiting";
    let message = wait_state_reason(&kubectl, "root", path, "CreateContainerConfigError");
    assert!(message.contains("root"), "{message}");
}
