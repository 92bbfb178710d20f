//! `matchLabelKeys` are merged into the selectors when a pod is created.

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::{NodeRuntime, TestCluster};

use super::super::wait_pod_ready;

/// These pods only have anti-affinity to `app: keys` pods of their own version, so two versions can share a node.
const POD: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: keys-VERSION, labels: {app: keys, version: "VERSION"}}
spec:
  affinity:
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/os
        labelSelector: {matchLabels: {app: keys}}
        matchLabelKeys: [version]
  containers:
  - {name: c, image: "busybox:latest", imagePullPolicy: IfNotPresent, command: [sleep, 1d]}
---
"#;

#[test]
fn match_label_keys_narrow_affinity() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.set_up(&["1", "2"].map(|it| POD.replace("VERSION", it)).concat());
    wait_pod_ready(&kubectl, "keys-1");
    wait_pod_ready(&kubectl, "keys-2");
    let term = ".spec.affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution[0]";
    let merged = kubectl.field("pod/keys-2", &format!("{term}.labelSelector.matchExpressions"));
    assert_eq!(merged, r#"[{"key":"version","operator":"In","values":["2"]}]"#);
}
