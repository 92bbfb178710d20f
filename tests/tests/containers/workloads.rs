//! A StatefulSet whose data survives pod and kactor restarts, and an Indexed Job.

use kactor_tests::harness::kubectl::newest_kubectl;
use nix::sys::signal::Signal;

use super::container_cluster;

const DB: &str = "apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  replicas: 2
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: main
        image: busybox:latest
        imagePullPolicy: Never
        command: [sh, -c, hostname >> /data/starts; exec sleep 100000]
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
";

const INDEXED_JOB: &str = "\
apiVersion: batch/v1
kind: Job
metadata: {name: ranks}
spec:
  completions: 3
  parallelism: 2
  completionMode: Indexed
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: main
        image: busybox:latest
        imagePullPolicy: Never
        command: [sh, -c, echo index $JOB_COMPLETION_INDEX]
";

#[test]
fn pvc_data_survives_restarts_and_indexed_job_completes() {
    let Some(mut cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.set_up(DB);
    kubectl.set_up(INDEXED_JOB);
    // Each start of a pod appends a line with its name.
    let wait_starts = |pod: &str, times: usize| {
        let expected = format!("{pod}\n").repeat(times);
        kubectl.wait_for(&["exec", pod, "--", "cat", "/data/starts"], |it| it == expected);
    };
    wait_starts("db-0", 1);
    wait_starts("db-1", 1);
    kubectl.ok(&["wait", "--for=condition=Complete", "job/ranks", "--timeout=100s"]);
    let log = kubectl.ok(&["logs", "-l", "batch.kubernetes.io/job-name=ranks"]);
    let mut lines: Vec<&str> = log.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, ["index 0", "index 1", "index 2"]);
    assert_eq!(kubectl.field("job/ranks", ".status.completedIndexes"), "0-2");

    kubectl.ok(&["delete", "pod", "db-1"]);
    wait_starts("db-1", 2);
    assert!(cluster.stop_with(Signal::SIGTERM).success());
    cluster.restart();
    kubectl.ok(&["delete", "pod", "db-0", "db-1"]);
    wait_starts("db-0", 2);
    wait_starts("db-1", 3);

    kubectl.ok(&["delete", "statefulset", "db"]);
    let claims = kubectl.ok(&["get", "pvc", "-o", "jsonpath={.items[*].status.phase}"]);
    assert_eq!(claims, "Bound Bound", "PVCs outlive their StatefulSet");
    kubectl.ok(&["delete", "pvc", "--all", "--timeout=100s"]);
    kubectl.wait_for(&["get", "pv", "-o", "name"], str::is_empty);
}
