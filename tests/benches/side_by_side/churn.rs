//! Fills a node with real containers to measure the memory per pod, and churns them to check that kactor's memory and
//! CPU use stay flat.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use kactor_tests::harness::{ClientAccess, RestConnection, RestRequest, TestCluster, busybox};
use serde_json::{Value, json};

use crate::metric::{Goal, Metric, Unit};
use crate::pods::{PODS, pod, start_container_host};
use crate::{scaled, usage, wait_seconds};

/// The node's pod capacity.
const PODS_MAX: usize = 110;
/// Ten pods per second.
const CHURN_INTERVAL: Duration = Duration::from_millis(100);
const CHURN_MINUTES: usize = 10;
/// kactor returns freed memory to the operating system every 30 seconds.
const SETTLE_SECONDS: usize = 35;

/// Measures what each further pod adds to the memory of all of kactor's processes.
pub async fn measure_full_node() -> Vec<Metric> {
    let Some(cluster) = start_container_host().await else { return Vec::new() };
    let mut node = ChurnedNode::connect(&cluster).await;
    let (n_pods, mut memory) = (scaled(PODS_MAX).max(2), Vec::new());
    for n in [1, n_pods] {
        node.fill(n).await;
        wait_seconds(SETTLE_SECONDS).await;
        memory.push(usage::proportional_mb(&usage::processes_of(&cluster)));
    }
    let per_pod = (memory[1] - memory[0]) / (n_pods - 1) as f64;
    vec![
        Metric::new("host with one pod: memory", memory[0], Unit::Megabytes),
        Metric::new(format!("host with {n_pods} pods: memory"), memory[1], Unit::Megabytes),
        Metric::new("memory per running pod", per_pod, Unit::Megabytes).goal(Goal::Value(0.8)),
    ]
}

pub async fn measure() -> Vec<Metric> {
    let Some(cluster) = start_container_host().await else { return Vec::new() };
    let mut node = ChurnedNode::connect(&cluster).await;
    node.fill(scaled(PODS_MAX)).await;
    let (pids, window) = ([cluster.pid()], Duration::from_secs(scaled(60) as u64));
    let mut metrics = Vec::new();
    for minute in 1..=CHURN_MINUTES {
        let (before, n_before, start) = (usage::cpu_time(&pids), node.n_created, Instant::now());
        let mut ticks = tokio::time::interval(CHURN_INTERVAL);
        // The oldest pod is only deleted once it is running, so a node that falls behind shows a lower rate.
        while start.elapsed() < window {
            ticks.tick().await;
            node.wait_running(0).await;
            node.remove_oldest().await;
            node.add().await;
        }
        let rate = (node.n_created - n_before) as f64 / start.elapsed().as_secs_f64();
        let cpu = (usage::cpu_time(&pids) - before).div_duration_f64(start.elapsed()) * 100.0;
        let name = |what| format!("churn, window {minute} of {} s: {what}", window.as_secs());
        metrics.extend([
            Metric::new(name("pods replaced"), rate, Unit::PerSecond),
            Metric::new(name("memory of `kactor up`"), usage::resident_mb(&pids), Unit::Megabytes),
            Metric::new(name("CPU of `kactor up`"), cpu, Unit::PercentOfCore),
        ]);
    }
    metrics
}

struct ChurnedNode {
    connection: RestConnection,
    /// Oldest first.
    names: VecDeque<String>,
    n_created: usize,
}

impl ChurnedNode {
    async fn connect(cluster: &TestCluster) -> Self {
        let connection = RestConnection::open(&ClientAccess::admin(cluster)).await.unwrap();
        Self { connection, names: VecDeque::new(), n_created: 0 }
    }

    /// Adds pods until `n_pods` are running.
    async fn fill(&mut self, n_pods: usize) {
        while self.names.len() < n_pods {
            self.add().await;
        }
        for nth in 0..n_pods {
            self.wait_running(nth).await;
        }
    }

    async fn add(&mut self) {
        let name = format!("c{}", self.n_created);
        let mut pod = pod(&name, busybox::IMAGE);
        // PID 1 ignores SIGTERM unless it installs a handler.
        pod["spec"]["containers"][0]["command"] =
            json!(["sh", "-c", "trap exit TERM; sleep 100000 & wait"]);
        self.send(RestRequest::post(PODS, &pod)).await;
        self.names.push_back(name);
        self.n_created += 1;
    }

    async fn remove_oldest(&mut self) {
        let name = self.names.pop_front().unwrap();
        self.send(RestRequest::delete(&format!("{PODS}/{name}"))).await;
    }

    async fn wait_running(&mut self, nth: usize) {
        let (path, start) = (format!("{PODS}/{}", self.names[nth]), Instant::now());
        loop {
            let pod = self.send(RestRequest::get(&path)).await;
            if pod["status"]["phase"] == "Running" {
                return;
            }
            assert!(start.elapsed() < Duration::from_secs(120), "{}", pod["status"]);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    async fn send(&mut self, request: RestRequest) -> Value {
        self.connection.send(&request).await.unwrap().object()
    }
}
