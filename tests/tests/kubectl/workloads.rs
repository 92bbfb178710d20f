//! Deployments through kubectl: create, scale, set image, rollouts and their history, and drains.

use kactor_tests::harness::cluster::NODE;
use kactor_tests::harness::kubectl::with_each_kubectl;
use kactor_tests::{harness::NodeRuntime, harness::TestCluster};

use crate::kubectl::reading::{WEB, pod, wait_running};

#[test]
fn deployment_is_created_scaled_and_deleted_with_its_pods() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    with_each_kubectl(&cluster, |kubectl| {
        kubectl.ok(&["create", "deployment", "web", "--image=demo:1", "--replicas=2"]);
        kubectl.ok(&["rollout", "status", "deployment/web", "--timeout=100s"]);
        for count in [5, 1, 0] {
            let replicas = format!("--replicas={count}");
            assert_eq!(
                kubectl.ok(&["scale", "deployment", "web", &replicas]).trim(),
                "deployment.apps/web scaled"
            );
            let names = ["get", "pods", "-l", "app=web", "-o", "name"];
            kubectl.wait_for(&names, |it| it.lines().count() == count);
        }
        kubectl.ok(&["scale", "deployment", "web", "--replicas=3"]);
        let ready = ["get", "deployment", "web"];
        kubectl.wait_for(&ready, |it| it.contains("3/3"));
        kubectl.ok(&["delete", "deployment", "web"]);
        kubectl.wait_for(&["get", "replicasets,pods", "-o", "name"], str::is_empty);
    });
}

#[test]
fn image_update_rolls_out_and_can_be_undone() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    with_each_kubectl(&cluster, |kubectl| {
        kubectl.apply(WEB);
        let status = ["rollout", "status", "deployment/web", "--timeout=100s"];
        let done = kubectl.ok(&status);
        assert!(done.contains("deployment \"web\" successfully rolled out"), "{done}");
        kubectl.ok(&["set", "image", "deployment/web", "app=demo:2"]);
        kubectl.ok(&status);
        let images =
            ["get", "pods", "-l", "app=web", "-o", "jsonpath={.items[*].spec.containers[0].image}"];
        kubectl.wait_for(&images, |it| it.split(' ').all(|it| it == "demo:2"));
        let history = kubectl.ok(&["rollout", "history", "deployment/web"]);
        assert!(
            history.lines().any(|it| it.starts_with('1'))
                && history.lines().any(|it| it.starts_with('2')),
            "{history}"
        );
        let first = kubectl.ok(&["rollout", "history", "deployment/web", "--revision=1"]);
        assert!(first.contains("demo:1"), "{first}");
        let undone = kubectl.ok(&["rollout", "undo", "deployment/web"]);
        assert_eq!(undone.trim(), "deployment.apps/web rolled back");
        kubectl.ok(&status);
        kubectl.wait_for(&images, |it| it.split(' ').all(|it| it == "demo:1"));
        kubectl.ok(&["rollout", "restart", "deployment/web"]);
        kubectl.ok(&status);
        assert_eq!(kubectl.ok(&["get", "rs", "-o", "name"]).lines().count(), 3);
    });
}

#[test]
fn paused_rollout_waits_until_resumed() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    with_each_kubectl(&cluster, |kubectl| {
        kubectl.apply(WEB);
        let status = ["rollout", "status", "deployment/web", "--timeout=100s"];
        kubectl.ok(&status);
        kubectl.ok(&["rollout", "pause", "deployment/web"]);
        kubectl.ok(&["set", "image", "deployment/web", "app=demo:2"]);
        // The controller has seen the change once `observedGeneration` matches.
        let generation = kubectl.field("deployment/web", ".metadata.generation");
        let observed = ["get", "deployment/web", "-o", "jsonpath={.status.observedGeneration}"];
        kubectl.wait_for(&observed, |it| it == generation);
        assert_eq!(kubectl.ok(&["get", "rs", "-o", "name"]).lines().count(), 1);
        kubectl.ok(&["rollout", "resume", "deployment/web"]);
        kubectl.ok(&status);
        assert_eq!(kubectl.ok(&["get", "rs", "-o", "name"]).lines().count(), 2);
    });
}

#[test]
fn service_endpoints_list_ready_pods() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    with_each_kubectl(&cluster, |kubectl| {
        kubectl.apply(WEB);
        kubectl.ok(&["rollout", "status", "deployment/web", "--timeout=100s"]);
        let ip = kubectl.field("service/web", ".spec.clusterIP");
        assert!(ip.starts_with("10.96."), "{ip}");
        let addresses = [
            "get",
            "endpointslices",
            "-l",
            "kubernetes.io/service-name=web",
            "-o",
            "jsonpath={.items[*].endpoints[*].addresses[0]}",
        ];
        let pod_ips = kubectl.ok(&[
            "get",
            "pods",
            "-l",
            "app=web",
            "-o",
            "jsonpath={.items[*].status.podIP}",
        ]);
        let sorted = |it: &str| {
            let mut words: Vec<String> = it.split_whitespace().map(str::to_owned).collect();
            words.sort();
            words
        };
        kubectl.wait_for(&addresses, |it| sorted(it) == sorted(&pod_ips) && sorted(it).len() == 2);
    });
}

#[test]
fn cordon_blocks_scheduling_and_drain_evicts_pods() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    with_each_kubectl(&cluster, |kubectl| {
        kubectl.apply(WEB);
        kubectl.ok(&["rollout", "status", "deployment/web", "--timeout=100s"]);
        assert_eq!(kubectl.ok(&["cordon", NODE]).trim(), format!("node/{NODE} cordoned"));
        assert!(kubectl.ok(&["get", "nodes"]).contains("Ready,SchedulingDisabled"));
        kubectl.apply(&pod("pending"));
        let reason = [
            "get",
            "pod",
            "pending",
            "-o",
            "jsonpath={.status.conditions[?(@.type==\"PodScheduled\")].message}",
        ];
        kubectl.wait_for(&reason, |it| {
            it.contains("0/1 nodes are available") && it.contains("unschedulable")
        });
        let before = kubectl.ok(&["get", "pods", "-l", "app=web", "-o", "name"]);
        assert!(before.contains("pod/web-"), "{before}");
        let drain = ["drain", NODE, "--ignore-daemonsets", "--force", "--timeout=100s"];
        let drained = kubectl.ok(&drain);
        assert!(drained.contains("evicting pod") && drained.contains("drained"), "{drained}");
        let after = kubectl.ok(&["get", "pods", "-l", "app=web", "-o", "name"]);
        assert!(before.lines().all(|it| !after.contains(it)), "{before}\n{after}");
        kubectl.ok(&["uncordon", NODE]);
        kubectl.ok(&["rollout", "status", "deployment/web", "--timeout=100s"]);
        wait_running(kubectl, "pending");
    });
}
