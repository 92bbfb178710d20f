//! Storage version migrations, the PVC condition `Unused`, and HPAs whose target has no replicas.

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::{Kubectl, NodeRuntime, TestCluster};

const HATS: &str = "\
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: hats.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: hats, kind: Hat}
  versions:
  - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}
  - {name: v2, served: true, storage: false, schema: {openAPIV3Schema: {type: object}}}
";

const CLAIM: &str = "\
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {storageClassName: '', accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
";

const POD: &str = "\
apiVersion: v1
kind: Pod
metadata: {name: reader}
spec:
  containers: [{name: app, image: 'demo:1'}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
";

const AUTOSCALER: &str = "\
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: web}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
  minReplicas: 0
  maxReplicas: 3
";

const EXTERNAL_METRIC: &str = "  metrics: [{type: External, external: {metric: {name: jobs}, target: {type: Value, value: 1}}}]\n";

#[test]
fn migrations_unused_claims_and_zero_replicas() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    check_migration(&kubectl);
    check_unused_claim(&kubectl);
    check_autoscaler_at_zero(&kubectl);
}

#[track_caller]
fn wait_for_condition(
    kubectl: &Kubectl,
    object: &str,
    condition: &str,
    field: &str,
    expected: &str,
) {
    let path = format!("jsonpath={{.status.conditions[?(@.type==\"{condition}\")].{field}}}");
    kubectl.wait_for(&["get", object, "-o", &path], |it| it == expected);
}

#[track_caller]
fn migrate(kubectl: &Kubectl, group: &str, resource: &str, result: &str) {
    kubectl.apply(&format!(
        "apiVersion: storagemigration.k8s.io/v1\nkind: StorageVersionMigration\nmetadata: {{name: {resource}}}\n\
         spec: {{resource: {{group: '{group}', resource: {resource}}}}}\n"
    ));
    let object = format!("storageversionmigration/{resource}");
    wait_for_condition(kubectl, &object, result, "status", "True");
}

fn check_migration(kubectl: &Kubectl) {
    let crd = "crd/hats.example.com";
    kubectl.apply(HATS);
    wait_for_condition(kubectl, crd, "Established", "status", "True");
    kubectl.apply("apiVersion: example.com/v1\nkind: Hat\nmetadata: {name: a}\n");
    let before = kubectl.field("hat/a", ".metadata.resourceVersion");
    let switch = r#"[{"op": "replace", "path": "/spec/versions/0/storage", "value": false},
        {"op": "replace", "path": "/spec/versions/1/storage", "value": true}]"#;
    kubectl.ok(&["patch", crd, "--type=json", "-p", switch]);
    assert_eq!(kubectl.field(crd, ".status.storedVersions[*]"), "v1 v2");
    migrate(kubectl, "example.com", "hats", "Succeeded");
    assert_ne!(kubectl.field("hat/a", ".metadata.resourceVersion"), before);
    assert_eq!(kubectl.field(crd, ".status.storedVersions[*]"), "v2");
    kubectl.ok(&[
        "patch",
        crd,
        "--type=json",
        "-p",
        r#"[{"op": "remove", "path": "/spec/versions/0"}]"#,
    ]);
    // Other controllers write ConfigMaps with updates, which the migrator's role does not allow.
    migrate(kubectl, "", "configmaps", "Succeeded");
    migrate(kubectl, "authentication.k8s.io", "tokenreviews", "Failed");
}

fn check_unused_claim(kubectl: &Kubectl) {
    kubectl.apply(CLAIM);
    wait_for_condition(kubectl, "pvc/data", "Unused", "status", "True");
    kubectl.apply(POD);
    wait_for_condition(kubectl, "pvc/data", "Unused", "status", "False");
    kubectl.ok(&["delete", "pod", "reader"]);
    wait_for_condition(kubectl, "pvc/data", "Unused", "status", "True");
}

fn check_autoscaler_at_zero(kubectl: &Kubectl) {
    let error = kubectl.fails_with_stdin(&["create", "-f", "-"], AUTOSCALER);
    assert!(error.contains("at least one Object or External metric"), "{error}");
    kubectl.ok(&["create", "deployment", "web", "--image=demo:1", "--replicas=0"]);
    kubectl.apply(&format!("{AUTOSCALER}{EXTERNAL_METRIC}"));
    wait_for_condition(kubectl, "hpa/web", "ScalingActive", "reason", "ScalingDisabled");
    kubectl.ok(&["patch", "hpa/web", "-p", r#"{"spec": {"minReplicas": 2}}"#]);
    wait_for_condition(kubectl, "hpa/web", "ScalingActive", "observedGeneration", "2");
    assert_eq!(kubectl.field("deployment/web", ".spec.replicas"), "0");
}
