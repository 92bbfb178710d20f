//! Each reason for stopping a container has its own grace period, and the shortest one applies.

use kactor_tests::harness::kubectl::newest_kubectl;

use crate::containers::{container_cluster, pod_manifest, wait_pod_field, wait_pod_ready};

/// The pod's grace period is ten minutes, but the liveness probe's is two seconds.
const POD: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: probe-grace}
spec:
  terminationGracePeriodSeconds: 600
  containers:
  - name: c
    image: busybox:latest
    imagePullPolicy: IfNotPresent
    command: [sh, -c, 'trap "" TERM; while :; do sleep 1; done']
    livenessProbe:
      exec: {command: ["false"]}
      periodSeconds: 1
      failureThreshold: 1
      terminationGracePeriodSeconds: 2
"#;

/// Returns a pod that ignores SIGTERM and has a ten-minute grace period, longer than any wait in this test.
fn pod_ignoring_sigterm(name: &str, container: &str) -> String {
    pod_manifest(name, "trap '' TERM; while :; do sleep 1; done", container, "")
        .replace("terminationGracePeriodSeconds: 1,", "terminationGracePeriodSeconds: 600,")
}

#[test]
fn probe_uses_own_grace_period_and_deletion_shortens_any() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.set_up(POD);
    wait_pod_field(&kubectl, "probe-grace", ".status.containerStatuses[0].restartCount", |it| {
        it >= "1"
    });
    let last = ".status.containerStatuses[0].lastState.terminated.exitCode";
    wait_pod_field(&kubectl, "probe-grace", last, |it| it == "137");
    kubectl.ok(&["delete", "pod", "probe-grace", "--grace-period=1"]);

    // Deleting the pod with a short grace period shortens a stop that is in progress: first one caused by a probe
    // without its own grace period, then one caused by an earlier deletion.
    let probe =
        "livenessProbe: {exec: {command: ['false']}, periodSeconds: 1, failureThreshold: 1}";
    kubectl.set_up(&pod_ignoring_sigterm("unhealthy", probe));
    kubectl
        .wait_for(&["get", "events", "--field-selector", "involvedObject.name=unhealthy"], |it| {
            it.contains("failed liveness probe, will be restarted")
        });
    kubectl.ok(&["delete", "pod", "unhealthy", "--grace-period=1"]);
    kubectl.set_up(&pod_ignoring_sigterm("long-grace", ""));
    wait_pod_ready(&kubectl, "long-grace");
    kubectl.ok(&["delete", "pod", "long-grace", "--wait=false"]);
    kubectl
        .wait_for(&["get", "events", "--field-selector", "involvedObject.name=long-grace"], |it| {
            it.contains("Stopping container main")
        });
    assert_eq!(kubectl.field("pod/long-grace", ".metadata.deletionGracePeriodSeconds"), "600");
    kubectl.ok(&["delete", "pod", "long-grace", "--grace-period=1"]);

    let ready_probe = POD.replace("livenessProbe", "readinessProbe");
    let error = kubectl.fails_with_stdin(&["apply", "-f", "-"], &ready_probe);
    assert!(error.contains("readinessProbe.terminationGracePeriodSeconds"), "{error}");
}
