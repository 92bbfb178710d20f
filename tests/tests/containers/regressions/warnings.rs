//! Valid but misleading fields produce API warnings.

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::{NodeRuntime, TestCluster};

const POD: &str = r#"
apiVersion: v1
kind: Pod
metadata:
  name: warnings
  annotations: {scheduler.alpha.kubernetes.io/critical-pod: ""}
spec:
  nodeSelector: {beta.kubernetes.io/os: linux}
  imagePullSecrets: [{name: a}, {name: a}]
  containers:
  - name: c
    image: busybox:latest
    imagePullPolicy: IfNotPresent
    command: [sleep, 1d]
    env: [{name: A, value: "1"}, {name: A, value: "2"}]
    ports: [{containerPort: 80, name: a}, {containerPort: 80, name: b}]
    resources: {limits: {memory: 100500m}}
"#;

const WARNINGS: &[&str] = &[
    r#"spec.nodeSelector[beta.kubernetes.io/os]: deprecated since v1.14; use "kubernetes.io/os" instead"#,
    r#"metadata.annotations[scheduler.alpha.kubernetes.io/critical-pod]: non-functional in v1.16+; use the "priorityClassName" field instead"#,
    r#"spec.imagePullSecrets[1].name: duplicate name "a""#,
    r#"spec.containers[0].resources.limits[memory]: fractional byte value "100500m" is invalid, must be an integer"#,
    r#"spec.containers[0].resources.requests[memory]: fractional byte value "100500m" is invalid, must be an integer"#,
    r#"spec.containers[0].env[1]: hides previous definition of "A", which may be dropped when using apply"#,
    "spec.containers[0].ports[1]: duplicate port definition with spec.containers[0].ports[0]",
];

#[test]
fn misleading_fields_produce_warnings() {
    let cluster = TestCluster::start(NodeRuntime::None);
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    for args in [&["create", "--dry-run=server", "-f", "-"][..], &["create", "-f", "-"]] {
        let result = kubectl.run_with_stdin(args, POD);
        assert!(result.is_ok(), "{}", result.combined());
        let warnings: Vec<&str> =
            result.stderr.lines().filter_map(|it| it.strip_prefix("Warning: ")).collect();
        assert_eq!(warnings, WARNINGS, "{args:?}");
    }
    let result = kubectl.run(&["get", "endpoints"]);
    let warning =
        "Warning: v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice";
    assert!(result.stderr.contains(warning), "{}", result.combined());
}
