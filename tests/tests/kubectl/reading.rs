//! Read-only commands: get, watch, explain, api-resources, describe, logs and raw paths.

use kactor_tests::harness::cluster::NODE;
use kactor_tests::harness::kubectl::with_each_kubectl;
use kactor_tests::{harness::Kubectl, harness::NodeRuntime, harness::TestCluster};
use serde_json::Value;

pub const WEB: &str = "\
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, labels: {app: web}}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: app, image: 'demo:1', ports: [{containerPort: 8080}]}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
";

/// Returns the manifest of a standalone pod for the hollow runtime.
pub fn pod(name: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec:\n  \
         terminationGracePeriodSeconds: 1\n  containers: [{{name: app, image: 'demo:1'}}]\n"
    )
}

/// Waits until a pod is Ready.
pub fn wait_running(kubectl: &Kubectl, name: &str) {
    kubectl.ok(&["wait", "--for=condition=Ready", &format!("pod/{name}"), "--timeout=100s"]);
}

#[test]
fn get_wide_shows_nodes_and_pods_of_all_namespaces() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    with_each_kubectl(&cluster, |kubectl| {
        kubectl.apply(&pod("web"));
        wait_running(kubectl, "web");
        let nodes = kubectl.ok(&["get", "nodes", "-o", "wide"]);
        let node = nodes.lines().find(|it| it.starts_with(NODE)).unwrap();
        assert!(node.split_whitespace().nth(1) == Some("Ready"), "{nodes}");
        assert!(node.contains("hollow"), "the runtime is named: {nodes}");
        let pods = kubectl.ok(&["get", "pods", "-A", "-o", "wide"]);
        let row = pods.lines().find(|it| it.starts_with(&kubectl.namespace)).unwrap();
        assert!(row.contains("1/1") && row.contains("Running") && row.contains(NODE), "{pods}");
        let nodes_and_pods = kubectl.ok(&["get", "nodes,pods", "-A", "-o", "wide"]);
        assert!(
            nodes_and_pods.contains(&format!("node/{NODE}")) && nodes_and_pods.contains("pod/web"),
            "{nodes_and_pods}"
        );
        let empty_namespace = kubectl.run(&["get", "pods", "-n", "nowhere"]);
        assert!(
            empty_namespace.stderr.contains("No resources found in nowhere namespace"),
            "{empty_namespace:?}"
        );
    });
}

#[test]
fn watch_shows_pod_lifecycle() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    with_each_kubectl(&cluster, |kubectl| {
        let mut watch = kubectl.start(&["get", "pods", "-w", "--output-watch-events"]);
        kubectl.apply(&pod("web"));
        let added = watch.wait_for("web");
        assert!(added.starts_with("ADDED"), "{added}");
        // If kubectl starts slowly, the pod is already running when it is listed.
        if !added.contains("Running") {
            watch.wait_for("Running");
        }
        kubectl.ok(&["delete", "pod", "web", "--wait=false"]);
        watch.wait_for("Terminating");
        watch.wait_for("DELETED");
    });
}

#[test]
fn api_resources_and_explain_use_server_discovery() {
    let cluster = TestCluster::start(NodeRuntime::None);
    with_each_kubectl(&cluster, |kubectl| {
        let resources = kubectl.ok(&["api-resources"]);
        for kind in ["pods", "nodes", "deployments", "endpointslices", "leases", "clusterroles"] {
            assert!(resources.lines().any(|it| it.starts_with(kind)), "{kind}:\n{resources}");
        }
        let absent = kubectl.fails(&["get", "gadgets"]);
        assert!(absent.contains("doesn't have a resource type \"gadgets\""), "{absent}");
        let replicas = kubectl.ok(&["explain", "deployment.spec.replicas"]);
        assert!(replicas.contains("replicas") && replicas.contains("<integer>"), "{replicas}");
        let recursive = kubectl.ok(&["explain", "pod", "--recursive"]);
        assert!(recursive.contains("initContainers"), "{recursive}");
        let unknown = kubectl.fails(&["explain", "pod.spec.nonsense"]);
        assert!(unknown.contains("field \"nonsense\" does not exist"), "{unknown}");
    });
}

#[test]
fn raw_paths_serve_health_version_metrics_and_openapi() {
    let cluster = TestCluster::start(NodeRuntime::None);
    with_each_kubectl(&cluster, |kubectl| {
        let raw = |path: &str| kubectl.ok(&["get", "--raw", path]);
        assert_eq!(raw("/readyz"), "ok");
        let verbose = raw("/readyz?verbose");
        assert!(verbose.contains("[+]") && verbose.contains("readyz check passed"), "{verbose}");
        let version: Value = serde_json::from_str(&raw("/version")).unwrap();
        assert_eq!(
            (&version["major"], &version["minor"]),
            (&"1".into(), &kactor_model::version::MINOR.into())
        );
        assert!(raw("/metrics").contains("apiserver_request_total"));
        let index: Value = serde_json::from_str(&raw("/openapi/v3")).unwrap();
        let url = index["paths"]["apis/apps/v1"]["serverRelativeURL"].as_str().unwrap();
        let apps: Value = serde_json::from_str(&raw(url)).unwrap();
        assert!(apps["components"]["schemas"]["io.k8s.api.apps.v1.Deployment"].is_object());
    });
}

#[test]
fn describes_pods_deployments_services_and_nodes() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    with_each_kubectl(&cluster, |kubectl| {
        kubectl.apply(WEB);
        kubectl.ok(&["rollout", "status", "deployment/web", "--timeout=100s"]);
        let pod = kubectl.wait_for(&["describe", "pods", "-l", "app=web"], |it| {
            it.contains("Successfully assigned")
        });
        for part in [
            "Status:",
            "Running",
            "demo:1",
            "Controlled By:  ReplicaSet/web-",
            "Events:",
            "Scheduled",
        ] {
            assert!(pod.contains(part), "{part:?} not in\n{pod}");
        }
        let deployment = kubectl
            .wait_for(&["describe", "deployment", "web"], |it| it.contains("ScalingReplicaSet"));
        for part in
            ["2 desired | 2 updated | 2 total | 2 available", "ScalingReplicaSet", "RollingUpdate"]
        {
            assert!(deployment.contains(part), "{part:?} not in\n{deployment}");
        }
        let has_endpoints =
            |it: &str| it.lines().any(|it| it.starts_with("Endpoints:") && it.contains(":8080"));
        kubectl.wait_for(&["describe", "service", "web"], has_endpoints);
        let node = kubectl.ok(&["describe", "node", NODE]);
        for part in
            ["Capacity:", "Allocatable:", "Ready", "Non-terminated Pods:", "Allocated resources:"]
        {
            assert!(node.contains(part), "{part:?} not in\n{node}");
        }
    });
}

#[test]
fn logs_show_hollow_container_output() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    with_each_kubectl(&cluster, |kubectl| {
        kubectl.apply(&pod("web"));
        wait_running(kubectl, "web");
        assert_eq!(kubectl.ok(&["logs", "web"]).trim(), "app is a simulation of demo:1");
        assert!(kubectl.ok(&["logs", "web", "--timestamps"]).starts_with("20"));
        let mut follow = kubectl.start(&["logs", "-f", "web"]);
        follow.wait_for("app is a simulation of demo:1");
        let error = kubectl.fails(&["logs", "web", "-c", "other"]);
        assert!(error.contains("container other is not valid for pod web"), "{error}");
    });
}

#[test]
fn events_report_pod_scheduling_and_start() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    with_each_kubectl(&cluster, |kubectl| {
        kubectl.apply(&pod("web"));
        wait_running(kubectl, "web");
        let reasons = ["Scheduled", "Started"];
        kubectl.wait_for(&["get", "events"], |it| reasons.iter().all(|reason| it.contains(reason)));
        let pod_events =
            kubectl.wait_for(&["events", "--for", "pod/web"], |it| it.contains("Scheduled"));
        assert!(pod_events.contains("web"), "{pod_events}");
    });
}
