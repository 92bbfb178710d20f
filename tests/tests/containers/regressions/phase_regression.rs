//! A pod's phase never regresses, and failed starts back off.

use kactor_tests::harness::kubectl::newest_kubectl;
use serde_json::Value;

use crate::containers::{container_cluster, wait_pod_field, wait_pod_ready};

const MANIFESTS: &str = r#"
apiVersion: v1
kind: ConfigMap
metadata: {name: phase}
data: {key: value}
---
apiVersion: v1
kind: Pod
metadata: {name: phase}
spec:
  containers:
  - name: c
    image: busybox:latest
    imagePullPolicy: IfNotPresent
    command: [sh, -c, 'while [ ! -e /end ]; do sleep 1; done']
    env:
    - {name: KEY, valueFrom: {configMapKeyRef: {name: phase, key: key}}}
"#;

#[test]
fn pod_stays_running_while_container_restart_fails() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.set_up(MANIFESTS);
    wait_pod_ready(&kubectl, "phase");
    kubectl.ok(&["delete", "configmap", "phase"]);
    // Creating the file makes the container exit. That can kill `touch` before it exits, so its result is ignored.
    kubectl.run(&["exec", "phase", "--", "touch", "/end"]);
    let waiting_reason = ".status.containerStatuses[0].state.waiting.reason";
    wait_pod_field(&kubectl, "phase", waiting_reason, |it| it == "CreateContainerConfigError");
    kubectl.ok(&["wait", "--for=condition=Ready=False", "pod/phase", "--timeout=120s"]);
    let get_pod = || kubectl.json(&["get", "pod", "phase"]);
    let first = get_pod();
    assert_eq!(first["status"]["phase"], "Running");
    let it = &first["status"]["containerStatuses"][0];
    assert_eq!(it["lastState"]["terminated"]["exitCode"], 0, "{it}");
    assert_eq!(it["restartCount"], 0);

    // The Event count shows that the start was retried. The retries must not have updated the pod.
    let selector = "involvedObject.name=phase,reason=Failed";
    let events =
        ["get", "events", "--field-selector", selector, "-o", "jsonpath={.items[*].count}"];
    kubectl.wait_for(&events, |it| it.split(' ').any(|it| it.parse().is_ok_and(|it: u32| it >= 2)));
    let version = |it: &Value| it["metadata"]["resourceVersion"].clone();
    assert_eq!(version(&get_pod()), version(&first));

    kubectl.ok(&["create", "configmap", "phase", "--from-literal=key=value"]);
    wait_pod_ready(&kubectl, "phase");
    assert_eq!(kubectl.field("pod/phase", ".status.containerStatuses[0].restartCount"), "1");
    kubectl.ok(&["delete", "pod", "phase", "--grace-period=1"]);
}
