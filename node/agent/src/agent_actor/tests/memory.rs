//! Asserts limits on the memory that a node holds for each running pod, and on what a hollow node watches.

use kactor_counting_allocator::HeapUsage;

use super::*;

const N_PODS: i64 = 100;
/// Covers the agent, the pod's actor, its trace events, and the hollow driver with its log file.
const BYTES_PER_POD_MAX: i64 = 10_500;

/// A pod with a volume of the same shape as the service account token's.
fn typical_pod(name: &str) -> Value {
    let source = |path: &str| {
        let item = json!({ "path": path, "fieldRef": { "apiVersion": "v1", "fieldPath": "metadata.name" } });
        json!({ "downwardAPI": { "items": [item] } })
    };
    let sources = ["token", "ca.crt", "namespace"].map(source);
    let volume = json!({ "name": "api", "projected": { "defaultMode": 420, "sources": sources } });
    let mount = json!({ "name": "api", "mountPath": "/var/run/secrets", "readOnly": true });
    pod(name, json!({ "volumeMounts": [mount] }), json!({ "volumes": [volume] }))
}

#[test]
fn running_pod_takes_little_memory() {
    with_simulated_time(async |env, runtime| {
        let mut node = TestNode::start(&env, &runtime, KubeletConfig::default(), &[]).await;
        let before = HeapUsage::of_this_thread();
        for nth in 0..N_PODS {
            let name = format!("web-{nth}");
            let mut pod = typical_pod(&name);
            node.send_pod(&pod).await;
            pod["status"] = node.wait_for_phase(&name, "Running").await;
            pod["metadata"]["labels"] = json!({ "changed": "true" });
            node.send_pod(&pod).await;
            env.sleep(Duration::from_millis(200)).await;
            node.api.writes.lock().clear();
        }
        let bytes_per_pod = (HeapUsage::of_this_thread().live_bytes - before.live_bytes) / N_PODS;
        println!("{bytes_per_pod} live bytes per pod");
        assert!(bytes_per_pod <= BYTES_PER_POD_MAX, "{bytes_per_pod} live bytes per pod");
    });
}

#[test]
fn hollow_node_starts_no_network_watches() {
    with_simulated_time(async |env, runtime| {
        let node = TestNode::start(&env, &runtime, KubeletConfig::default(), &[]).await;
        env.sleep(Duration::from_secs(1)).await;
        let mut watches = node.api.watches.lock();
        watches.sort();
        assert_eq!(*watches, [NodeWatchKind::Pods, NodeWatchKind::Nodes, NodeWatchKind::Volumes]);
    });
}

#[test]
fn drops_probe_counts_of_deleted_pod_without_a_scrape() {
    with_simulated_time(async |env, runtime| {
        let probe = json!({ "readinessProbe": { "tcpSocket": { "port": 80 } } });
        let mut pods = [pod("web", probe, json!({}))];
        let mut node = TestNode::start(&env, &runtime, KubeletConfig::default(), &pods).await;
        node.wait_until("a probe", async || node.probes.snapshot(|_| true).pop()).await;
        pods[0]["metadata"]["deletionTimestamp"] = json!(env.wall().to_string());
        node.send_pod(&pods[0]).await;
        let is_empty = async || node.probes.snapshot(|_| true).is_empty().then_some(());
        node.wait_until("the counts to be dropped", is_empty).await;
    });
}
