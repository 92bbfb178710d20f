//! The lifecycle of namespaces, and a cluster that is stopped and restarted.

use kactor_tests::harness::kubectl::with_each_kubectl;
use kactor_tests::{harness::NodeRuntime, harness::TestCluster};
use nix::sys::signal::Signal;

use crate::kubectl::reading::{WEB, pod, wait_running};

#[test]
fn deleting_namespace_deletes_its_contents() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    with_each_kubectl(&cluster, |kubectl| {
        let name = format!("{}-gone", kubectl.namespace);
        kubectl.ok(&["create", "namespace", &name]);
        let in_namespace = kubectl.with_namespace(&name);
        in_namespace.wait_for(&["get", "serviceaccount", "default"], |_| true);
        in_namespace.apply(WEB);
        in_namespace.ok(&["rollout", "status", "deployment/web", "--timeout=100s"]);
        in_namespace.ok(&["create", "secret", "generic", "s", "--from-literal=a=b"]);
        kubectl.ok(&["delete", "namespace", &name, "--wait=false"]);
        let error = in_namespace.fails(&["create", "configmap", "late"]);
        assert!(error.contains("being terminated") || error.contains("not found"), "{error}");
        kubectl.wait_for_failure(&["get", "namespace", &name], "not found");
        kubectl.ok(&["create", "namespace", &name]);
        let remaining = in_namespace.ok(&[
            "get",
            "deployments,replicasets,pods,services,secrets",
            "-o",
            "name",
        ]);
        assert_eq!(remaining, "");
    });
    let forbidden = "Error from server (Forbidden): namespaces \"default\" is forbidden: this namespace may not be deleted";
    assert_default_is_protected(&cluster, forbidden);
}

/// Asserts that the `default` namespace cannot be deleted.
fn assert_default_is_protected(cluster: &TestCluster, message: &str) {
    for binary in kactor_tests::harness::kubectl::kubectl_binaries() {
        let admin =
            kactor_tests::harness::Kubectl::new(binary, cluster, &cluster.kubeconfig(), "default");
        assert_eq!(admin.fails(&["delete", "namespace", "default"]).trim(), message);
    }
}

#[test]
fn restarted_cluster_keeps_objects_and_pods() {
    let mut cluster = TestCluster::start(NodeRuntime::Hollow);
    let mut uids = Vec::new();
    let get_uid = ["get", "pod", "web", "-o", "jsonpath={.metadata.uid}"];
    with_each_kubectl(&cluster, |kubectl| {
        kubectl.apply(&pod("web"));
        wait_running(kubectl, "web");
        uids.push((kubectl.ok(&get_uid), kubectl.with_namespace(&kubectl.namespace)));
    });
    for signal in [Signal::SIGTERM, Signal::SIGINT] {
        let status = cluster.stop_with(signal);
        assert!(status.success(), "{signal} must stop kactor cleanly, but it exited with {status}");
        assert!(!cluster.kactor(&["status"]).is_ok(), "a stopped kactor has no status");
        cluster.restart();
        for (uid, kubectl) in &uids {
            assert_eq!(&kubectl.ok(&get_uid), uid);
            wait_running(kubectl, "web");
        }
    }
    let down = cluster.kactor(&["down"]);
    assert!(down.is_ok(), "{down:?}");
    assert!(cluster.wait_exit().success());
    let second_down = cluster.kactor(&["down"]);
    assert!(second_down.combined().contains("kactor is not running"), "{second_down:?}");
    let purged = cluster.kactor(&["down", "--purge"]);
    assert!(purged.is_ok(), "{purged:?}");
    assert!(!cluster.data_dir().exists(), "--purge leaves nothing");
}
