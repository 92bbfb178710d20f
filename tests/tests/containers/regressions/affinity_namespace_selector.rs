//! Pod anti-affinity honors `namespaceSelector`.

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::{NodeRuntime, TestCluster};

const NAMESPACES: &str = r#"
apiVersion: v1
kind: Namespace
metadata: {name: affinity-a, labels: {tier: a}}
---
apiVersion: v1
kind: Namespace
metadata: {name: affinity-b}
"#;
const DB_POD: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: db, namespace: affinity-a, labels: {app: db}}
spec:
  containers: [{name: c, image: "busybox:latest"}]
"#;
const ANTI_AFFINITY_POD: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: anti-affinity, namespace: affinity-b}
spec:
  affinity:
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/os
        labelSelector: {matchLabels: {app: db}}
        namespaceSelector: {matchLabels: {tier: a}}
  containers: [{name: c, image: "busybox:latest"}]
"#;

#[test]
fn anti_affinity_honors_namespace_selector() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.set_up(NAMESPACES);
    for namespace in ["affinity-a", "affinity-b"] {
        kubectl.wait_for(&["get", "serviceaccount", "default", "-n", namespace], |_| true);
    }
    kubectl.set_up(DB_POD);
    let phase = ["get", "pod", "db", "-n", "affinity-a", "-o", "jsonpath={.status.phase}"];
    kubectl.wait_for(&phase, |it| it == "Running");
    kubectl.set_up(ANTI_AFFINITY_POD);
    let in_namespace_b = kubectl.with_namespace("affinity-b");
    let message_path = "jsonpath={.status.conditions[?(@.type==\"PodScheduled\")].message}";
    in_namespace_b.wait_for(&["get", "pod", "anti-affinity", "-o", message_path], |it| {
        it.contains("node(s) didn't match pod anti-affinity rules")
    });
    // Once the selector no longer matches the namespace, the pod can be scheduled.
    kubectl.ok(&["label", "namespace", "affinity-a", "tier-"]);
    in_namespace_b
        .wait_for(&["get", "pod", "anti-affinity", "-o", "jsonpath={.status.phase}"], |it| {
            it == "Running"
        });
}
