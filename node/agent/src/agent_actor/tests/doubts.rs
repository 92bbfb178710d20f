//! Pods that a node's labels and taints speak against.

use kactor_drivers::SandboxSpec;

use super::*;

fn on_disk(name: &str, disk: &str) -> Value {
    pod(name, json!({}), json!({ "nodeSelector": { "disk": disk } }))
}

#[test]
fn a_pod_is_refused_by_the_node_as_the_api_has_it_not_by_a_stale_feed() {
    with_driver(async |env, driver| {
        let mut node = Node::start(&env, &driver, Care::default(), &[]).await;
        *node.notes.2.lock().unwrap() = json!({ "metadata": { "labels": { "disk": "ssd" } } });
        node.give(&on_disk("fits", "ssd")).await;
        node.give(&on_disk("strays", "hdd")).await;
        node.reaches("fits", "Running").await;
        let status = node.reaches("strays", "Failed").await;
        let message = "Pod was rejected: Predicate NodeAffinity failed: node(s) didn't match Pod's node affinity/selector";
        assert_eq!(
            (&status["reason"], &status["message"]),
            (&json!("NodeAffinity"), &json!(message))
        );
        assert!(node.running("strays").await.is_none());
    });
}

#[test]
fn what_has_begun_stays_whatever_the_labels_say_after_a_restart() {
    with_driver(async |env, driver| {
        let mut told = on_disk("told", "hdd");
        told["status"] = json!({ "startTime": "2026-01-01T00:00:00Z" });
        let made = driver.create_sandbox(&SandboxSpec::new("untold", "d", "untold")).await.unwrap();
        let pods = [told, on_disk("untold", "hdd"), on_disk("new", "hdd")];
        let node = Node::start(&env, &driver, Care::default(), &pods).await;
        node.reaches("new", "Failed").await;
        node.reaches("told", "Running").await;
        node.reaches("untold", "Running").await;
        assert_eq!(driver.sandbox(&made.spec.id).await.unwrap().spec, made.spec);
    });
}

#[test]
fn a_pod_that_comes_before_its_node_is_known_meets_its_taints() {
    with_driver(async |env, driver| {
        let mut node = Node::unfed(&env, &driver, Care::default());
        let taints = json!([{ "key": "repair", "effect": "NoExecute" }]);
        *node.notes.2.lock().unwrap() = json!({ "spec": { "taints": taints } });
        node.feed(Feed::Pods, Begin::Anew, &[pod("early", json!({}), json!({}))]).await;
        assert_eq!(node.reaches("early", "Failed").await["reason"], "TaintToleration");
    });
}
