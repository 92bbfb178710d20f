//! Churns the pods of a full node with real containers, to check that kactor's memory and CPU use stay flat.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use kactor_tests::harness::{ClientAccess, RestConnection, RestRequest, busybox};
use serde_json::{Value, json};

use crate::pods::{PODS, pod, start_container_host, wait_schedulable};
use crate::table::ResultRow;
use crate::usage;

/// The node's pod capacity.
const PODS_MAX: usize = 110;
/// Ten pods per second.
const CHURN_INTERVAL: Duration = Duration::from_millis(100);
const WINDOWS: usize = 4;

pub async fn measure(rows: &mut Vec<ResultRow>) {
    let Some(cluster) = start_container_host() else { return };
    wait_schedulable(&cluster).await;
    let connection = RestConnection::open(&ClientAccess::admin(&cluster)).await.unwrap();
    let mut node = ChurnedNode { connection, names: VecDeque::new(), n_created: 0 };
    for _ in 0..PODS_MAX {
        node.add().await;
    }
    node.wait_running(PODS_MAX - 1).await;
    let pids = [cluster.pid()];
    for window in 1..=WINDOWS {
        let (before, start) = (usage::cpu_time(&pids), Instant::now());
        let mut ticks = tokio::time::interval(CHURN_INTERVAL);
        // The oldest pod is only deleted once it is running, so a node that falls behind shows a lower rate.
        for _ in 0..PODS_MAX {
            ticks.tick().await;
            node.wait_running(0).await;
            node.remove_oldest().await;
            node.add().await;
        }
        node.wait_running(PODS_MAX - 1).await;
        let elapsed = start.elapsed().as_secs_f64();
        let text = format!(
            "{:.1} pods/s, {:.0} MB, {:.0} % of a core",
            PODS_MAX as f64 / elapsed,
            usage::resident_mb(&pids),
            (usage::cpu_time(&pids) - before).as_secs_f64() / elapsed * 100.0
        );
        let name = format!("{PODS_MAX} pods replaced, round {window}");
        rows.push(ResultRow::new(&name, text, "kactor's process, without shims and containers"));
    }
}

struct ChurnedNode {
    connection: RestConnection,
    /// Oldest first.
    names: VecDeque<String>,
    n_created: usize,
}

impl ChurnedNode {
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
