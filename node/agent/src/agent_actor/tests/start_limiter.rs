//! Tests that pods take turns when their host limits how many start at once.

use super::*;
use crate::start_limiter::{
    PERMIT_TIME_MAX, PodStartLimiter, REFRESHING_PODS_MAX, STARTING_PODS_MAX,
};

/// Runs a test with a node without pods, for which only one permit is left.
fn with_one_permit(test: impl AsyncFnOnce(TestNode)) {
    with_simulated_time(async |env, runtime| {
        let (limiter, mut permits_of_other_nodes) = (PodStartLimiter::default(), Vec::new());
        for _ in 1..STARTING_PODS_MAX {
            permits_of_other_nodes.push(limiter.clone().acquire().await);
        }
        let backends = NodeBackends {
            start_limiter: Some(limiter),
            ..NodeBackends::with_hollow_driver(runtime.clone())
        };
        let node =
            TestNode::start_with_backends(&env, &runtime, KubeletConfig::default(), backends);
        test(node.with_initial_pods(&[]).await).await;
    });
}

#[test]
fn pod_starts_once_the_previous_one_has_reported() {
    with_one_permit(async |mut node| {
        let (api, start) = (node.api.clone(), node.env.monotonic());
        let gate = api.request_gate.write().await;
        node.send_pod(&pod("first", json!({}), json!({}))).await;
        node.wait_until("the first pod", async || node.running_container("first").await).await;
        node.send_pod(&pod("second", json!({}), json!({}))).await;
        node.env.sleep(PERMIT_TIME_MAX / 5).await;
        assert!(node.running_container("second").await.is_none());
        drop(gate);
        node.wait_for_phase("second", "Running").await;
        assert!(node.env.monotonic() - start < PERMIT_TIME_MAX, "the permit was not released");
    });
}

#[test]
fn volume_refresh_waits_for_a_permit() {
    with_simulated_time(async |env, runtime| {
        let (limiter, mut permits_of_other_nodes) = (PodStartLimiter::default(), Vec::new());
        for _ in 0..REFRESHING_PODS_MAX {
            permits_of_other_nodes.push(limiter.clone().acquire_for_refresh().await);
        }
        let backends = NodeBackends {
            start_limiter: Some(limiter),
            ..NodeBackends::with_hollow_driver(runtime.clone())
        };
        let node =
            TestNode::start_with_backends(&env, &runtime, KubeletConfig::default(), backends);
        let mut node = node.with_initial_pods(&[]).await;
        let mount = json!({ "volumeMounts": [{ "name": "v", "mountPath": "/v" }] });
        let volumes = json!({ "volumes": [{ "name": "v", "configMap": { "name": "settings" } }] });
        node.send_pod(&pod("web", mount, volumes)).await;
        node.wait_for_phase("web", "Running").await;
        node.api.writes.lock().clear();
        let n_reads = || node.api.writes.lock().iter().filter(|it| it.0 == "settings").count();
        env.sleep(Duration::from_secs(150)).await;
        assert_eq!(n_reads(), 0);
        permits_of_other_nodes.pop();
        env.sleep(Duration::from_secs(60)).await;
        assert_eq!(n_reads(), 2, "the refresh that waited, and the next one");
    });
}

#[test]
fn slow_hook_does_not_keep_the_permit() {
    with_one_permit(async |mut node| {
        let hook = json!({ "lifecycle": { "postStart": { "sleep": { "seconds": 3600 } } } });
        node.send_pod(&pod("slow", hook, json!({}))).await;
        node.wait_until("the slow pod", async || node.running_container("slow").await).await;
        node.send_pod(&pod("next", json!({}), json!({}))).await;
        node.wait_for_phase("next", "Running").await;
        assert_eq!(node.find_status("slow", |it| it["phase"] == "Running"), None);
    });
}
