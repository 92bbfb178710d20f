//! An unsupported `fieldPath` is rejected by validation.

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::{NodeRuntime, TestCluster};

const POD: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: field-ref}
spec:
  containers:
  - name: c
    image: busybox:latest
    imagePullPolicy: IfNotPresent
    command: [sleep, 1d]
    env:
    - {name: PHASE, valueFrom: {fieldRef: {fieldPath: status.phase}}}
    - {name: ZONE, valueFrom: {fieldRef: {fieldPath: spec.zone}}}
    - {name: NAMES, valueFrom: {fieldRef: {fieldPath: "metadata.name['a']"}}}
"#;

const DEPLOYMENT: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: field-ref}
spec:
  selector: {matchLabels: {app: field-ref}}
  template:
    metadata: {labels: {app: field-ref}}
    spec:
      containers:
      - {name: c, image: "busybox:latest"}
      volumes:
      - {name: v, downwardAPI: {items: [{path: node, fieldRef: {fieldPath: spec.nodeName}}]}}
"#;

#[test]
fn rejects_unsupported_field_paths() {
    let cluster = TestCluster::start(NodeRuntime::None);
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let error = kubectl.fails_with_stdin(&["apply", "-f", "-"], POD);
    for expected in [
        r#"env[0].valueFrom.fieldRef.fieldPath: Unsupported value: "status.phase""#,
        "env[1].valueFrom.fieldRef.fieldPath: Invalid value",
        "field label not supported: spec.zone",
        "env[2].valueFrom.fieldRef.fieldPath: Invalid value",
        "field label does not support subscript: metadata.name['a']",
    ] {
        assert!(error.contains(expected), "{expected}: {error}");
    }
    let error = kubectl.fails_with_stdin(&["apply", "-f", "-"], DEPLOYMENT);
    assert!(error.contains("spec.template.spec.volumes[0].downwardAPI"), "{error}");
    assert!(error.contains(r#"Unsupported value: "spec.nodeName""#), "{error}");
}
