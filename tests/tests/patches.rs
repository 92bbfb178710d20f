//! Patches, server-side apply and custom resources agree with kube-apiserver.

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::{Kubectl, NodeRuntime, TestCluster};
use serde_json::{Value, json};

const POD_AND_JOB: &str = "\
apiVersion: v1
kind: Pod
metadata: {name: migrated}
spec: {schedulerName: none, containers: [{name: c, image: busybox}]}
---
apiVersion: batch/v1
kind: Job
metadata: {name: migrated}
spec: {suspend: true, template: {spec: {restartPolicy: Never, containers: [{name: c, image: busybox}]}}}
";

/// A CRD with the kinds of validation rules that Traefik's and Istio's CRDs use.
const SIGNERS: &str = r#"
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: signers.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: signers, kind: Signer}
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            x-kubernetes-validations:
            - rule: has(self.ca) != has(self.expiry)
              messageExpression: "'%s must set exactly %d of ca and expiry'.format([self.note, 1])"
            properties:
              note: {type: string}
              expiry: {type: string, nullable: true}
              ca: {type: object, properties: {key: {type: string}}}
              urls:
                type: array
                items: {type: string, x-kubernetes-validations: [{rule: isURL(self)}]}
              labels:
                type: object
                additionalProperties: {type: string}
                x-kubernetes-validations: [{rule: "self.all(key, key.matches('^[a-z]+$'))"}]
"#;

#[test]
fn kubectl_applies_patches_and_explains_as_with_kubernetes() {
    let cluster = TestCluster::start(NodeRuntime::None);
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    check_client_to_server_side_apply(&kubectl);
    check_ownership_of_nulls_and_empty_structs(&kubectl);
    check_duplicate_merge_key_is_rejected(&kubectl);
    let explained = kubectl.ok(&["explain", "pod.spec.restartPolicy"]);
    assert!(explained.contains("ENUM:") && explained.contains("    OnFailure"), "{explained}");
}

fn check_client_to_server_side_apply(kubectl: &Kubectl) {
    kubectl.wait_for(&["get", "serviceaccounts", "-o", "name"], |it| it.contains("default"));
    kubectl.apply(POD_AND_JOB);
    for _ in 0..2 {
        let applied = kubectl.run_with_stdin(&["apply", "--server-side", "-f", "-"], POD_AND_JOB);
        assert!(applied.is_ok() && applied.stderr.is_empty(), "{applied:?}");
    }
}

fn check_ownership_of_nulls_and_empty_structs(kubectl: &Kubectl) {
    kubectl.apply(SIGNERS);
    kubectl.ok(&[
        "wait",
        "--for=condition=Established",
        "crd/signers.example.com",
        "--timeout=90s",
    ]);
    assert_eq!(kubectl.field("crd/signers.example.com", ".metadata.finalizers"), "");
    let apply = |manager: &str, spec: Value| {
        let signer = json!({"apiVersion": "example.com/v1", "kind": "Signer", "metadata": {"name": "a"}, "spec": spec});
        let arguments = ["apply", "--server-side", "--field-manager", manager, "-f", "-"];
        kubectl.run_with_stdin(&arguments, &signer.to_string())
    };
    let neither = apply("one", json!({"note": "a", "expiry": null}));
    assert!(neither.stderr.contains("a must set exactly 1 of ca and expiry"), "{neither:?}");
    let emptied = json!({"note": "a", "ca": {}, "expiry": null});
    for spec in [json!({"note": "a", "ca": {"key": "k"}}), emptied.clone()] {
        let applied = apply("one", spec);
        assert!(applied.is_ok(), "{applied:?}");
    }
    assert_eq!(kubectl.json(&["get", "signer", "a"])["spec"], emptied);
    let other = apply("two", json!({"expiry": "noon"}));
    assert!(other.stderr.contains(r#"conflict with "one": .spec.expiry"#), "{other:?}");
}

fn check_duplicate_merge_key_is_rejected(kubectl: &Kubectl) {
    let container = |index: u32| json!({"name": "c", "env": [{"name": format!("E{index}")}]});
    let patch = json!({"spec": {"containers": (0..10_000).map(container).collect::<Vec<_>>()}});
    let file = kubectl.write_file("repeated.json", &patch.to_string());
    let error = kubectl.fails(&["patch", "pod", "migrated", "--patch-file", &file]);
    assert!(error.contains("repeats a value of the merge key"), "{error}");
}
