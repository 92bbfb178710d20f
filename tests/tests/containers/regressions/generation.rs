//! `metadata.generation` counts user changes.

use kactor_tests::harness::kubectl::newest_kubectl;

use super::super::{container_cluster, start_idle_pod, wait_pod_ready};

const DEPLOYMENT: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: generation}
spec:
  selector: {matchLabels: {app: generation}}
  template:
    metadata: {labels: {app: generation}}
    spec:
      containers:
      - {name: c, image: "busybox:latest", imagePullPolicy: IfNotPresent, command: [sleep, 1d]}
"#;

#[test]
fn generation_counts_user_changes() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.ok_with_stdin(&["create", "-f", "-"], DEPLOYMENT);
    // Waits for `generation`, `observedGeneration` and `availableReplicas`.
    let wait_status = |expected: &str| {
        let status =
            "{.metadata.generation} {.status.observedGeneration} {.status.availableReplicas}";
        let args = ["get", "deployment", "generation", "-o", &format!("jsonpath={status}")];
        kubectl.wait_for(&args, |it| it == expected);
    };
    wait_status("1 1 1");
    kubectl.ok(&["label", "deployment", "generation", "a=b"]);
    wait_status("1 1 1");
    kubectl.ok(&["annotate", "deployment", "generation", "a=b"]);
    wait_status("2 2 1");
    kubectl.ok(&["set", "env", "deployment/generation", "A=1"]);
    wait_status("3 3 1");

    start_idle_pod(&kubectl, "single");
    wait_pod_ready(&kubectl, "single");
    assert_eq!(kubectl.field("pod/single", ".metadata.generation"), "1");
}
