//! An exec probe's command is killed when it times out.

use kactor_tests::harness::kubectl::newest_kubectl;

use crate::containers::container_cluster;

const SLOW_PROBE_POD: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: exec-probe}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: c
    image: busybox:latest
    imagePullPolicy: IfNotPresent
    command: [sleep, 1d]
    readinessProbe:
      exec: {command: [sleep, "4711"]}
      periodSeconds: 1
      timeoutSeconds: 1
"#;

#[test]
fn timed_out_probe_leaves_no_process() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.set_up(SLOW_PROBE_POD);
    let message = r#"Readiness probe failed: command timed out: "sleep 4711" timed out after 1s"#;
    let events =
        ["get", "events", "-o", "jsonpath={range .items[*]}{.count} {.message}{'\\n'}{end}"];
    // Wait for three timeouts.
    kubectl.wait_for(&events, |it| {
        let probe_events =
            it.lines().filter_map(|it| it.split_once(' ')).filter(|it| it.1 == message);
        probe_events.filter_map(|it| it.0.parse::<u32>().ok()).sum::<u32>() >= 3
    });
    // The next probe can start before the killed one has exited.
    kubectl
        .wait_for(&["exec", "exec-probe", "--", "ps"], |it| it.matches("sleep 4711").count() <= 1);
}
