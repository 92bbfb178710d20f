//! The status of a PodDisruptionBudget agrees with the responses to evictions.

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::{NodeRuntime, TestCluster};

const DEPLOYMENT_AND_PDB: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: budget}
spec:
  replicas: 3
  selector: {matchLabels: {app: budget}}
  template:
    metadata: {labels: {app: budget}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - {name: c, image: "busybox:latest", command: [sleep, 1d]}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: budget}
spec:
  minAvailable: 3
  selector: {matchLabels: {app: budget}}
"#;

#[test]
fn pdb_status_reports_allowed_disruptions() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.set_up(DEPLOYMENT_AND_PDB);
    kubectl.ok(&["rollout", "status", "deployment/budget", "--timeout=100s"]);
    let path = "jsonpath={.status.expectedPods} {.status.desiredHealthy} {.status.currentHealthy} \
                {.status.disruptionsAllowed} {.status.observedGeneration} {.status.conditions[0].reason}";
    let counts = ["get", "pdb", "budget", "-o", path];
    kubectl.wait_for(&counts, |it| it == "3 3 3 0 1 InsufficientPods");
    let pod = kubectl.ok(&["get", "pods", "-o", "jsonpath={.items[0].metadata.name}"]);
    let url = format!("/api/v1/namespaces/{}/pods/{pod}/eviction", kubectl.namespace);
    let eviction = format!(
        r#"{{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {{"name": "{pod}"}}}}"#
    );
    let evict = ["create", "--raw", &url, "-f", "-"];
    let error = kubectl.fails_with_stdin(&evict, &eviction);
    assert!(error.contains("disruption budget"), "{error}");
    let spec = r#"{"spec": {"minAvailable": null, "maxUnavailable": "30%"}}"#;
    kubectl.ok(&["patch", "pdb", "budget", "--type=merge", "-p", spec]);
    kubectl.wait_for(&counts, |it| it == "3 2 3 1 2 SufficientPods");
    kubectl.ok_with_stdin(&evict, &eviction);
    // The Deployment creates a replacement, and the budget allows one disruption again.
    kubectl.wait_for(&counts, |it| it == "3 2 3 1 2 SufficientPods");
}
