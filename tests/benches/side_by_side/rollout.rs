//! Measures large Deployments on simulated nodes: a rollout behind a Service, and a restart of the largest cluster.
//!
//! `peer` holds the results of upstream Kubernetes, the baseline.

use std::time::Instant;

use kactor_tests::harness::{ClientAccess, NodeRuntime, RestRequest, TestCluster};
use serde_json::{Value, json};

use crate::load::send_all;
use crate::metric::{Goal, Metric, Unit, compare, table};
use crate::pods::{PODS, pod};
use crate::ready::{poll, restart, wait_for, wait_schedulable};
use crate::{scaled, start_kubernetes, stub_kubelet, usage, wait_seconds};

const NODES: usize = 250;
const REPLICAS: usize = 10_000;
const LARGEST_NODES: usize = 5_000;
const LARGEST_DEPLOYMENTS: usize = 30;
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

pub async fn measure() -> Vec<Metric> {
    let n_nodes = scaled(NODES);
    let mut peer = Vec::new();
    if let Some(mut kubernetes) = start_kubernetes(1).await {
        kubernetes.start_controller_manager().unwrap();
        kubernetes.start_scheduler().unwrap();
        let (access, pids) = (&kubernetes.access, kubernetes.pids());
        stub_kubelet::register_nodes(access, n_nodes).await;
        wait_schedulable(access, n_nodes).await;
        tokio::select! {
            metrics = roll_out(access, &pids) => peer = metrics,
            () = stub_kubelet::run(access) => {}
        }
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

/// Kubernetes' published limits, 5,000 nodes and 150,000 pods, on one host.
pub async fn measure_largest() -> Vec<Metric> {
    let n_nodes = scaled(LARGEST_NODES);
    let args = ["--hollow-nodes", &n_nodes.to_string(), "--pod-cidr", "10.128.0.0/9"];
    let mut cluster = TestCluster::new_stopped(NodeRuntime::Hollow);
    restart(&mut cluster, &args).await;
    let access = ClientAccess::admin(&cluster);
    let node_paths: Vec<String> = (1..=n_nodes)
        .map(|nth| if nth == 1 { String::new() } else { format!("-{nth}") })
        .map(|suffix| format!("/api/v1/nodes/{}{suffix}", cluster.node()))
        .collect();
    // Polling the list of all nodes while they register would compete with them for the CPU.
    wait_for(&access, &node_paths[n_nodes - 1], |_| true).await;
    wait_schedulable(&access, n_nodes).await;
    let name = |what| format!("{n_nodes} nodes, {} pods: {what}", n_nodes * LARGEST_DEPLOYMENTS);
    let start = Instant::now();
    deploy(&access, LARGEST_DEPLOYMENTS, n_nodes).await;
    let mut metrics = vec![
        Metric::duration(name("all ready"), start.elapsed()),
        Metric::new(name("peak memory"), usage::peak_mb(&[cluster.pid()]), Unit::Megabytes)
            .goal(Goal::Value(2500.0)),
    ];
    // These results took long to get, and the restart may fail.
    print!("{}", table(&metrics));
    let mut expected: Vec<_> =
        node_paths.iter().map(|it| (format!("{it}/proxy/pods"), 0)).collect();
    wait_for_node_pods(&access, &mut expected).await;
    let api = restart(&mut cluster, &args).await;
    let start = Instant::now();
    wait_for_node_pods(&access, &mut expected).await;
    metrics.extend([
        Metric::duration(name("restart until the API is ready"), api),
        Metric::duration(name("until all nodes list their pods"), api + start.elapsed()),
        Metric::new(
            name("peak memory after the restart"),
            usage::peak_mb(&[cluster.pid()]),
            Unit::Megabytes,
        ),
    ]);
    metrics
}

/// Polls each path until it lists at least the given number of pods, and replaces that number with the actual one.
async fn wait_for_node_pods(access: &ClientAccess, expected: &mut [(String, usize)]) {
    // A busy host answers slowly, so a single client would measure the sum of 5,000 latencies.
    const CLIENTS: usize = 16;
    let count = |list: &Value| list["items"].as_array().map_or(0, Vec::len);
    let clients = expected.chunks_mut(expected.len().div_ceil(CLIENTS)).map(|nodes| async move {
        let mut connection = None;
        for (path, n_pods) in nodes {
            *n_pods = count(&poll(access, &mut connection, path, |it| count(it) >= *n_pods).await);
        }
    });
    futures::future::join_all(clients).await;
}
