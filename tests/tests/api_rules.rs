//! Defaults, validation and tables agree with kube-apiserver.

use kactor_tests::harness::cluster::{NodeRuntime, TestCluster};
use kactor_tests::harness::kubectl::{self, Kubectl};
use serde_json::{Value, json};

const CREATE: &[&str] = &["create", "-f", "-"];

fn object(api_version: &str, kind: &str, spec: Value) -> String {
    json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": "a"}, "spec": spec})
        .to_string()
}

/// Runs the test with the pod `a`, which is never scheduled, so only the test writes its status.
fn with_pod(test: impl Fn(&Kubectl)) {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    let Some(kubectl) = kubectl::newest_kubectl(&cluster) else { return };
    let containers = ["one", "two"].map(|name| json!({"name": name, "image": "FILLED_IN_LATER"}));
    let spec = json!({
        "schedulerName": "nobody", "restartPolicy": "Never", "containers": containers,
        "schedulingGroup": {"podGroupName": "g"},
    });
    kubectl.ok_with_stdin(CREATE, &object("v1", "Pod", spec));
    test(&kubectl);
}

fn patch_status(kubectl: &Kubectl, status: Value) -> String {
    let patch = json!({"status": status}).to_string();
    kubectl.run(&["patch", "pod/a", "--subresource=status", "--type=merge", "-p", &patch]).stderr
}

#[test]
fn pod_defaults_match_kubernetes() {
    with_pod(|kubectl| {
        assert_eq!(kubectl.field("pod/a", ".spec.containers[0].imagePullPolicy"), "IfNotPresent");
        assert_eq!(kubectl.field("pod/a", ".spec.schedulingGroup"), "");
    });
}

#[test]
fn validates_pod_status_and_shows_failure_in_table() {
    with_pod(|kubectl| {
        let error = patch_status(kubectl, json!({"qosClass": "Guaranteed"}));
        assert!(error.contains("field is immutable"), "{error}");
        let statuses = [("one", 0, "Completed"), ("two", 3, "Error")].map(|(name, code, reason)| {
            json!({"name": name, "state": {"terminated": {"exitCode": code, "reason": reason}}})
        });
        let status = json!({"phase": "Failed", "podIP": "10.0.0.1", "containerStatuses": statuses});
        assert_eq!(patch_status(kubectl, status), "");
        assert_eq!(kubectl.field("pod/a", ".status.podIPs[0].ip"), "10.0.0.1");
        let table = kubectl.ok(&["get", "pod/a"]);
        assert!(table.contains(" Error "), "{table}");
    });
}

#[test]
fn spec_and_name_validation_matches_kubernetes() {
    with_pod(|kubectl| {
        let event = json!({
            "apiVersion": "v1", "kind": "Event", "metadata": {"name": "system:Viewer.18f"},
            "involvedObject": {"kind": "Role", "name": "system:Viewer", "namespace": kubectl.field("pod/a", ".metadata.namespace")},
        });
        kubectl.ok_with_stdin(CREATE, &event.to_string());
        let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"});
        let autoscaler = json!({"scaleTargetRef": target, "maxReplicas": 2, "behavior": {"scaleUp": {"policies": []}}});
        let policy = json!({"ingress": [{"from": [{"ipBlock": {"cidr": "198.51.100.9/24"}}]}]});
        for (manifest, field) in [
            (object("autoscaling/v2", "HorizontalPodAutoscaler", autoscaler), "scaleUp.policies"),
            (object("networking.k8s.io/v1", "NetworkPolicy", policy), "ipBlock.cidr"),
        ] {
            let error = kubectl.fails_with_stdin(CREATE, &manifest);
            assert!(error.contains(field), "{error}");
        }
    });
}
