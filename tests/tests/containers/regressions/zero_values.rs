//! The zero values that typed clients send do not change an object.

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::{NodeRuntime, TestCluster};

const DEPLOYMENT: &str = r#"
{"kind":"Deployment","apiVersion":"apps/v1",
 "metadata":{"name":"zero-values","creationTimestamp":null,"labels":null,"generation":0,"resourceVersion":"","uid":""},
 "spec":{"selector":{"matchLabels":{"app":"zero-values"}},"strategy":{},"minReadySeconds":0,"paused":false,
  "template":{"metadata":{"creationTimestamp":null,"name":"","labels":{"app":"zero-values"}},
   "spec":{"volumes":null,"nodeSelector":null,"nodeName":"","hostNetwork":false,"restartPolicy":"","securityContext":{},
    "containers":[{"name":"c","image":"busybox:latest","imagePullPolicy":"IfNotPresent","command":["sleep","1d"],"args":null,"workingDir":"",
     "ports":[{"name":"","hostPort":0,"containerPort":80,"protocol":""}],"env":[{"name":"A","value":""}],"resources":{}}]}}},
 "status":{}}"#;

/// The same Deployment, with unset fields serialized as another client would.
const EQUIVALENT_PATCH: &str = r#"
{"metadata":{"creationTimestamp":null},
 "spec":{"strategy":{},
  "template":{"metadata":{"creationTimestamp":null,"name":"","annotations":{}},
   "spec":{"initContainers":[],"volumes":[],"hostNetwork":false,"hostname":"","securityContext":{},"terminationGracePeriodSeconds":null,
    "containers":[{"name":"c","image":"busybox:latest","imagePullPolicy":"IfNotPresent","command":["sleep","1d"],"args":[],"tty":false,
     "ports":[{"containerPort":80}],"env":[{"name":"A"}],"volumeMounts":[],"resources":{"limits":{},"requests":null}}]}}},
 "status":{}}"#;

/// An empty struct in a pointer field counts as set.
const CHANGING_PATCH: &str = r#"{"spec":{"template":{"spec":{"affinity":{}}}}}"#;

#[test]
fn unset_fields_cause_no_change() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.ok_with_stdin(&["create", "-f", "-"], DEPLOYMENT);
    kubectl.ok(&["wait", "--for=condition=Available", "deployment/zero-values", "--timeout=120s"]);
    let replica_sets =
        || kubectl.ok(&["get", "replicasets", "-l", "app=zero-values", "-o", "name"]);
    let before = kubectl.field("deployment/zero-values", ".spec");
    let generation = || kubectl.field("deployment/zero-values", ".metadata.generation");
    let initial_generation = generation();

    let patch = |patch: &str| {
        kubectl.ok(&["patch", "deployment", "zero-values", "--type=merge", "-p", patch])
    };
    // kubectl also reports a change if the controller updates the status during the patch.
    let equivalent = ["patch", "deployment", "zero-values", "--type=merge", "-p", EQUIVALENT_PATCH];
    kubectl.wait_for(&equivalent, |it| it.contains("(no change)"));
    assert_eq!(kubectl.field("deployment/zero-values", ".spec"), before);
    assert_eq!(generation(), initial_generation);
    assert_eq!(replica_sets().lines().count(), 1);

    assert!(!patch(CHANGING_PATCH).contains("(no change)"));
    assert_ne!(generation(), initial_generation);
    kubectl.wait_for(&["get", "replicasets", "-l", "app=zero-values", "-o", "name"], |it| {
        it.lines().count() == 2
    });
}
