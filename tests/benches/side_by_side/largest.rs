//! Measures a cluster at Kubernetes' published limits, 5,000 nodes and 150,000 pods, on one host.

use std::time::{Duration, Instant};

use kactor_tests::harness::{ClientAccess, NodeRuntime, TestCluster};
use serde_json::Value;

use crate::metric::{Goal, Metric, Unit, compare, table};
use crate::ready::{poll, restart, wait_for, wait_schedulable};
use crate::rollout::{DEPLOYMENTS, deploy};
use crate::{scaled, setting, stub_kubelet, usage};

const NODES: usize = 5_000;
const PODS_PER_NODE: usize = 30;
/// Kubernetes' rollout is stopped after this time, because it would occupy a small machine for hours.
const PEER_MINUTES: usize = 10;

pub async fn measure() -> Vec<Metric> {
    let minutes = setting("KACTOR_BENCH_PEER_MINUTES", PEER_MINUTES);
    let kactor = measure_kactor(scaled(NODES)).await;
    // Print kactor's results now, so that they are not lost if Kubernetes fails.
    print!("{}", table(&kactor));
    let peer = measure_peer(scaled(NODES), Duration::from_secs(60 * minutes as u64)).await;
    compare(kactor, &peer)
}

fn name(what: &str) -> String {
    format!("{} nodes, {} pods: {what}", scaled(NODES), scaled(NODES) * PODS_PER_NODE)
}

/// Returns the peak memory, and how much of the rollout it does not cover.
async fn measure_memory(access: &ClientAccess, pids: &[u32]) -> [Metric; 2] {
    let peak = usage::peak_mb(pids);
    println!("  peak memory: {peak:.0} MB");
    let list = poll(access, &mut None, &format!("{DEPLOYMENTS}?resourceVersion=0"), |_| true).await;
    let deployments = list["items"].as_array().unwrap().iter();
    let n_pods: f64 = deployments.filter_map(|it| it["status"]["readyReplicas"].as_f64()).sum();
    let missing = 100.0 * (1.0 - n_pods / (scaled(NODES) * PODS_PER_NODE) as f64);
    [
        Metric::new(name("peak memory"), peak, Unit::Megabytes).goal(Goal::Value(2500.0)),
        Metric::new(name("pods not reported ready by then"), missing, Unit::Percent),
    ]
}

async fn measure_peer(n_nodes: usize, timeout: Duration) -> Vec<Metric> {
    let Some(kubernetes) = stub_kubelet::start_cluster(n_nodes).await else { return Vec::new() };
    let (access, start, mut metrics) = (&kubernetes.access, Instant::now(), Vec::new());
    tokio::select! {
        () = deploy(access, PODS_PER_NODE, n_nodes) => {
            metrics.push(Metric::duration(name("all ready"), start.elapsed()));
        }
        () = tokio::time::sleep(timeout) => {
            println!("  stopping Kubernetes, which did not finish in {timeout:?}");
        }
        never = stub_kubelet::start_pods(access) => never,
    }
    metrics.extend(measure_memory(access, &kubernetes.pids()).await);
    metrics
}

async fn measure_kactor(n_nodes: usize) -> Vec<Metric> {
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
    let start = Instant::now();
    deploy(&access, PODS_PER_NODE, n_nodes).await;
    let mut metrics = vec![Metric::duration(name("all ready"), start.elapsed())];
    metrics.extend(measure_memory(&access, &[cluster.pid()]).await);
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
