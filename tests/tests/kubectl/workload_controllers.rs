//! StatefulSets, DaemonSets and ReplicationControllers through kubectl.

use kactor_tests::harness::kubectl::with_each_kubectl;
use kactor_tests::{harness::Kubectl, harness::NodeRuntime, harness::TestCluster};

const WORKLOADS: &str = "\
apiVersion: apps/v1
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
      containers: [{name: app, image: 'demo:1'}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: agent}
spec:
  selector: {matchLabels: {app: agent}}
  template:
    metadata: {labels: {app: agent}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: app, image: 'demo:1'}]
---
apiVersion: v1
kind: ReplicationController
metadata: {name: old}
spec:
  replicas: 1
  selector: {app: old}
  template:
    metadata: {labels: {app: old}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: app, image: 'demo:1'}]
";

#[test]
fn roll_out_undo_restart_scale_and_delete() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    with_each_kubectl(&cluster, |kubectl| {
        kubectl.apply(WORKLOADS);
        check_rollouts(kubectl, "statefulset.apps/db", "app=db", "roll out complete: 2 new pods");
        check_rollouts(
            kubectl,
            "daemonset.apps/agent",
            "app=agent",
            "\"agent\" successfully rolled out",
        );
        for workload in ["statefulset.apps/db", "replicationcontroller/old"] {
            let scaled = kubectl.ok(&["scale", workload, "--replicas=3"]);
            assert_eq!(scaled.trim(), format!("{workload} scaled"));
            kubectl.wait_for(&["get", workload, "-o", "jsonpath={.status.readyReplicas}"], |it| {
                it == "3"
            });
        }
        let descriptions = [
            ("statefulset/db", ["3 Running / 0 Waiting", "Create Pod db-2 in StatefulSet db"]),
            ("daemonset/agent", ["1 Running / 0 Waiting", "Created pod: agent-"]),
            ("replicationcontroller/old", ["3 current / 3 desired", "Created pod: old-"]),
        ];
        for (workload, parts) in descriptions {
            kubectl
                .wait_for(&["describe", workload], |it| parts.iter().all(|part| it.contains(part)));
        }
        let row = kubectl.ok(&["get", "daemonset", "agent", "--no-headers"]);
        let row: Vec<&str> = row.split_whitespace().take(7).collect();
        assert_eq!(row, ["agent", "1", "1", "1", "1", "1", "<none>"]);
        kubectl.ok(&["scale", "statefulset/db", "--replicas=1"]);
        let pods = ["get", "pods", "-l", "app=db", "-o", "name"];
        kubectl.wait_for(&pods, |it| it.trim() == "pod/db-0");
        kubectl.ok(&["delete", "statefulset/db", "daemonset/agent", "replicationcontroller/old"]);
        kubectl.wait_for(&["get", "pods,controllerrevisions", "-o", "name"], str::is_empty);
    });
}

/// Checks the initial rollout, an image update, an undo and a restart.
#[track_caller]
fn check_rollouts(kubectl: &Kubectl, workload: &str, label: &str, completion_message: &str) {
    let wait_rollout = || {
        let output = kubectl.ok(&["rollout", "status", workload, "--timeout=100s"]);
        assert!(output.contains(completion_message), "{output}");
    };
    let images = "jsonpath={.items[*].spec.containers[0].image}";
    let wait_image = |image: &str| {
        kubectl.wait_for(&["get", "pods", "-l", label, "-o", images], |it| {
            it.split(' ').all(|it| it == image)
        });
    };
    wait_rollout();
    kubectl.ok(&["set", "image", workload, "app=demo:2"]);
    wait_rollout();
    wait_image("demo:2");
    assert!(kubectl.ok(&["rollout", "history", workload, "--revision=1"]).contains("demo:1"));
    let undone = kubectl.ok(&["rollout", "undo", workload]);
    assert_eq!(undone.trim(), format!("{workload} rolled back"));
    wait_rollout();
    wait_image("demo:1");
    let restarted = kubectl.ok(&["rollout", "restart", workload]);
    assert_eq!(restarted.trim(), format!("{workload} restarted"));
    wait_rollout();
    let annotations = "jsonpath={.items[*].metadata.annotations}";
    kubectl.wait_for(&["get", "pods", "-l", label, "-o", annotations], |it| {
        it.contains("kubectl.kubernetes.io/restartedAt")
    });
}
