//! Measures the rollout of a large Deployment behind a Service, on simulated nodes.
//!
//! `peer` holds the results of upstream Kubernetes, the baseline.

use std::time::Instant;

use kactor_tests::harness::{ClientAccess, NodeRuntime, RestRequest, TestCluster};
use serde_json::json;

use crate::load::send_all;
use crate::metric::{Goal, Metric, Unit, compare};
use crate::pods::{PODS, pod};
use crate::ready::{restart, wait_for, wait_schedulable};
use crate::{scaled, stub_kubelet, usage, wait_seconds};

const NODES: usize = 250;
const REPLICAS: usize = 10_000;
pub const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

pub async fn measure() -> Vec<Metric> {
    let n_nodes = scaled(NODES);
    let mut peer = Vec::new();
    if let Some(kubernetes) = stub_kubelet::start_cluster(n_nodes).await {
        let (access, pids) = (&kubernetes.access, kubernetes.pids());
        peer = tokio::select! {
            metrics = roll_out(access, &pids) => metrics,
            never = stub_kubelet::start_pods(access) => never,
        };
    }
    let mut cluster = TestCluster::new_stopped(NodeRuntime::Hollow);
    restart(&mut cluster, &["--hollow-nodes", &n_nodes.to_string()]).await;
    let (access, pids) = (ClientAccess::admin(&cluster), [cluster.pid()]);
    wait_schedulable(&access, n_nodes).await;
    let before = usage::resident_mb(&pids);
    let mut metrics = compare(roll_out(&access, &pids).await, &peer);
    let start = Instant::now();
    send_all(&access, 1, |_| RestRequest::delete(&format!("{DEPLOYMENTS}/d0"))).await;
    wait_for(&access, &format!("{PODS}?limit=1"), |it| it["items"][0].is_null()).await;
    metrics.push(Metric::duration("rollout: deletion of all pods", start.elapsed()));
    wait_seconds(60).await;
    let growth = usage::resident_mb(&pids) - before;
    metrics.extend([
        Metric::new("rollout: memory before", before, Unit::Megabytes),
        Metric::new("rollout: memory growth one minute after deletion", growth, Unit::Megabytes)
            .goal(Goal::Value(60.0)),
    ]);
    metrics
}

async fn roll_out(access: &ClientAccess, pids: &[u32]) -> Vec<Metric> {
    create_service(access).await;
    let (replicas, cpu, start) = (scaled(REPLICAS), usage::cpu_time(pids), Instant::now());
    deploy(access, 1, replicas).await;
    let (elapsed, per_pod) = (start.elapsed(), (usage::cpu_time(pids) - cpu) / replicas as u32);
    println!("  {replicas} replicas were ready after {elapsed:.1?}");
    vec![
        Metric::duration(
            format!("rollout: {replicas} replicas on {} nodes", scaled(NODES)),
            elapsed,
        ),
        Metric::duration("rollout: CPU time per pod", per_pod).goal(Goal::Value(0.006)),
        Metric::new("rollout: peak memory", usage::peak_mb(pids), Unit::Megabytes)
            .goal(Goal::Value(500.0)),
    ]
}

/// Creates the Service of the Deployment `d0`.
pub async fn create_service(access: &ClientAccess) {
    let spec = json!({"selector": {"app": "d0"}, "ports": [{"port": 80}]});
    let service = json!({"metadata": {"name": "d0"}, "spec": spec});
    send_all(access, 1, |_| RestRequest::post("/api/v1/namespaces/default/services", &service))
        .await;
}

/// Creates the Deployments `d0`, `d1` and so on, and waits until all their pods are ready.
pub async fn deploy(access: &ClientAccess, n_deployments: usize, replicas: usize) {
    send_all(access, n_deployments, |nth| {
        let labels = json!({"app": format!("d{nth}")});
        let template = json!({"metadata": {"labels": labels}, "spec": pod("", "demo:1")["spec"]});
        let spec =
            json!({"replicas": replicas, "selector": {"matchLabels": labels}, "template": template});
        RestRequest::post(DEPLOYMENTS, &json!({"metadata": {"name": labels["app"]}, "spec": spec}))
    })
    .await;
    for nth in 0..n_deployments {
        let path = format!("{DEPLOYMENTS}/d{nth}");
        wait_for(access, &path, |it| it["status"]["readyReplicas"] == replicas).await;
    }
}
