//! Tests of the admission of pods that conflict with the node's labels or taints.

use kactor_drivers::SandboxSpec;

use super::*;

fn pod_with_disk_selector(name: &str, disk: &str) -> Value {
    pod(name, json!({}), json!({ "nodeSelector": { "disk": disk } }))
}

#[test]
fn admission_uses_live_node_labels_not_stale_cache() {
    with_hollow_runtime(async |env, runtime| {
        let mut node = TestNode::start(&env, &runtime, KubeletConfig::default(), &[]).await;
        *node.api.node_object.lock() = json!({ "metadata": { "labels": { "disk": "ssd" } } });
        node.send_pod(&pod_with_disk_selector("fits", "ssd")).await;
        node.send_pod(&pod_with_disk_selector("selector-mismatch", "hdd")).await;
        node.wait_for_phase("fits", "Running").await;
        let status = node.wait_for_phase("selector-mismatch", "Failed").await;
        let message = "Pod was rejected: Predicate NodeAffinity failed: node(s) didn't match Pod's node affinity/selector";
        assert_eq!(
            (&status["reason"], &status["message"]),
            (&json!("NodeAffinity"), &json!(message))
        );
        assert!(node.running_container("selector-mismatch").await.is_none());
    });
}

#[test]
fn keeps_started_pod_after_restart_despite_labels() {
    with_hollow_runtime(async |env, runtime| {
        let mut reported = pod_with_disk_selector("reported", "hdd");
        reported["status"] = json!({ "startTime": "2026-01-01T00:00:00Z" });
        let sandbox = runtime
            .create_sandbox(&SandboxSpec::new("unreported", "d", "unreported"))
            .await
            .unwrap();
        let pods = [
            reported,
            pod_with_disk_selector("unreported", "hdd"),
            pod_with_disk_selector("new", "hdd"),
        ];
        let node = TestNode::start(&env, &runtime, KubeletConfig::default(), &pods).await;
        node.wait_for_phase("new", "Failed").await;
        node.wait_for_phase("reported", "Running").await;
        node.wait_for_phase("unreported", "Running").await;
        assert_eq!(runtime.sandbox(&sandbox.spec.id).await.unwrap().spec, sandbox.spec);
    });
}

#[test]
fn checks_taints_for_pod_that_arrives_before_node() {
    with_hollow_runtime(async |env, runtime| {
        let mut node = TestNode::start_unsynced(&env, &runtime, KubeletConfig::default());
        let taints = json!([{ "key": "repair", "effect": "NoExecute" }]);
        *node.api.node_object.lock() = json!({ "spec": { "taints": taints } });
        node.send_watch_batch(
            NodeWatchKind::Pods,
            BatchKind::Relist,
            &[pod("early", json!({}), json!({}))],
        )
        .await;
        assert_eq!(node.wait_for_phase("early", "Failed").await["reason"], "TaintToleration");
    });
}
