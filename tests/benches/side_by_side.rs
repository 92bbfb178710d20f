//! Compares kactor with etcd and upstream Kubernetes on the same machine and disk, in the same run: `cargo bench -p
//! kactor-tests --bench side_by_side [-- PART…]`.
//!
//! The parts are listed in [`PARTS`]; `definitions` is the one about CRDs. The baselines are the etcd on PATH and, if
//! `KUBERNETES` names their directory, the Kubernetes binaries.
//!
//! Prints one table and asserts nothing, because timings depend more on the machine than on a change. Both sides get
//! the same client: HTTP/1.1 with one persistent connection per client, one request at a time on each, the same value
//! size, and a sync before each response. etcd is accessed through its plaintext v3 JSON gateway, kactor through the
//! Kubernetes API over TLS, with the full cost of a write (authorization, admission, validation, managedFields).

#![expect(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "benchmarks run outside the cluster and fail by panicking"
)]

#[path = "side_by_side/api.rs"]
mod api;
#[path = "side_by_side/churn.rs"]
mod churn;
#[path = "side_by_side/crds.rs"]
mod crds;
#[path = "side_by_side/idle.rs"]
mod idle;
#[path = "side_by_side/load.rs"]
mod load;
#[path = "side_by_side/pods.rs"]
mod pods;
#[path = "side_by_side/rollout.rs"]
mod rollout;
#[path = "side_by_side/table.rs"]
mod table;
#[path = "side_by_side/updates.rs"]
mod updates;
#[path = "side_by_side/usage.rs"]
mod usage;

use std::time::{Duration, Instant};

use kactor_tests::harness::etcd::{self, VALUE_BYTES};
use kactor_tests::harness::rest::{RestConnection, RestRequest};
use kactor_tests::harness::{ClientAccess, NodeRuntime, TestCluster, binary};
use serde_json::{Value, json};

use crate::load::{LoadResult, measure};
use crate::table::{ResultRow, print};

const CONFIGMAPS: &str = "/api/v1/namespaces/default/configmaps";
/// The duration of each load test; `KACTOR_BENCH_SECONDS` overrides it.
const LOAD_SECONDS_DEFAULT: u64 = 5;
const CLIENTS: [usize; 3] = [1, 64, 1000];
const PARTS: [&str; 10] = [
    "start",
    "writes",
    "api",
    "definitions",
    "updates",
    "pods",
    "rollout",
    "churn",
    "idle",
    "store",
];

fn main() {
    // Cargo passes `--bench` to every benchmark.
    let selected: Vec<String> = std::env::args().skip(1).filter(|it| it != "--bench").collect();
    if let Some(unknown) = selected.iter().find(|it| !PARTS.contains(&it.as_str())) {
        println!("unknown part {unknown}; expected one of: {}", PARTS.join(", "));
        return;
    }
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let (runtime, mut rows) = (runtime.unwrap(), Vec::new());
    for part in
        PARTS.into_iter().filter(|part| selected.is_empty() || selected.iter().any(|it| it == part))
    {
        runtime.block_on(run(part, &mut rows));
    }
    let bytes = std::fs::metadata(binary::kactor()).unwrap().len();
    let text = format!("{:.1} MB ({})", bytes as f64 / 1e6, binary::kactor().display());
    rows.push(ResultRow::new(
        "binary size (this build)",
        text,
        "goal for the stripped dist build: under 40 MB",
    ));
    print(&rows);
}

fn load_duration() -> Duration {
    let configured = std::env::var("KACTOR_BENCH_SECONDS").ok().and_then(|it| it.parse().ok());
    Duration::from_secs(configured.unwrap_or(LOAD_SECONDS_DEFAULT))
}

async fn run(part: &str, rows: &mut Vec<ResultRow>) {
    match part {
        "start" => measure_startup(rows).await,
        "writes" => {
            let etcd_rates = etcd_writes().await;
            let cluster = TestCluster::start(NodeRuntime::None);
            let access = ClientAccess::admin(&cluster);
            measure_writes(&access, &etcd_rates, rows).await;
            measure_reads(&access, rows).await;
        }
        "api" => api::measure(rows).await,
        "definitions" => crds::measure(rows).await,
        "updates" => updates::measure(rows).await,
        "pods" => pods::measure(rows).await,
        "rollout" => rollout::measure(rows).await,
        "churn" => churn::measure(rows).await,
        "idle" => idle::measure(rows),
        "store" => measure_store(rows),
        other => unreachable!("{other} is not in PARTS"),
    }
}

/// Sends `n` requests, 64 at a time, and asserts that all succeed.
async fn send_all(access: &ClientAccess, n: usize, build_request: impl Fn(usize) -> RestRequest) {
    const CONCURRENCY: usize = 64;
    let build_request = &build_request;
    let clients = (0..CONCURRENCY).map(|client| async move {
        let mut connection = RestConnection::open(access).await.unwrap();
        for nth in (client..n).step_by(CONCURRENCY) {
            let reply = connection.send(&build_request(nth)).await.unwrap();
            assert!(reply.is_ok(), "{}", reply.text());
        }
    });
    futures::future::join_all(clients).await;
}

/// Measures the time from `up` until the API and the node are ready, for a first and a second start.
async fn measure_startup(rows: &mut Vec<ResultRow>) {
    let mut cluster = TestCluster::new_stopped(NodeRuntime::Hollow);
    for name in ["first start", "second start"] {
        let start = Instant::now();
        cluster.spawn();
        let api = time_until(start, || responds(&cluster, "/readyz", |it| it == "ok")).await;
        let path = format!("/api/v1/nodes/{}", kactor_tests::harness::cluster::NODE);
        let node = time_until(start, || responds(&cluster, &path, is_ready)).await;
        rows.push(ResultRow::new(
            &format!("{name}: `up` to API ready / node Ready"),
            format!("{} / {}", seconds(api), seconds(node)),
            "under 1 s; Kubernetes: 11.5 s",
        ));
        cluster.kill();
    }
}

fn seconds(it: Duration) -> String {
    format!("{:.2} s", it.as_secs_f64())
}

fn is_ready(object: &str) -> bool {
    let node: Value = serde_json::from_str(object).unwrap_or_default();
    let conditions = node["status"]["conditions"].as_array().cloned().unwrap_or_default();
    conditions.iter().any(|it| it["type"] == "Ready" && it["status"] == "True")
}

/// Sends one GET and returns whether it succeeds with a body that satisfies `condition`.
async fn responds(cluster: &TestCluster, path: &str, condition: impl Fn(&str) -> bool) -> bool {
    let Ok(access) = ClientAccess::from_kubeconfig(&cluster.kubeconfig()) else {
        return false;
    };
    let Ok(mut connection) = RestConnection::open(&access).await else {
        return false;
    };
    let reply = connection.send(&RestRequest::get(path)).await;
    reply.is_ok_and(|it| it.is_ok() && condition(&it.text()))
}

/// Polls every few milliseconds until `check` is true, and returns the time since `start`.
async fn time_until<F: Future<Output = bool>>(start: Instant, check: impl Fn() -> F) -> Duration {
    while !check().await {
        assert!(start.elapsed() < Duration::from_secs(120), "kactor did not start");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    start.elapsed()
}

/// Measures etcd's durable write rate for each number of clients. All `None` if etcd is not installed.
async fn etcd_writes() -> Vec<Option<LoadResult>> {
    let Some(etcd) = etcd::Etcd::cluster(1).await.and_then(|mut it| it.pop()) else {
        println!("no etcd on PATH (Debian: etcd-server); ratios to it are left out");
        return vec![None; CLIENTS.len()];
    };
    let access = ClientAccess::plaintext(&etcd.address);
    let mut rates = Vec::new();
    for clients in CLIENTS {
        rates.push(Some(measure(&access, clients, load_duration(), etcd::put_request).await));
    }
    rates
}

fn create_configmap(client: usize, step: u64) -> RestRequest {
    let name = format!("b{client}-{step}-{}", std::process::id());
    RestRequest::post(
        CONFIGMAPS,
        &json!({"metadata": {"name": name}, "data": {"x": "v".repeat(VALUE_BYTES)}}),
    )
}

async fn measure_writes(
    access: &ClientAccess,
    etcd_rates: &[Option<LoadResult>],
    rows: &mut Vec<ResultRow>,
) {
    // Reference rates of etcd 3.5 on a comparable machine.
    let reference_rate = [1397.0, 13637.0, 18842.0];
    for ((clients, etcd_rate), reference_rate) in
        CLIENTS.into_iter().zip(etcd_rates).zip(reference_rate)
    {
        // Each load test needs its own object names.
        let rate = measure(access, clients, load_duration(), move |client, step| {
            create_configmap(client, step + clients as u64 * 1_000_000)
        })
        .await;
        if let Some(etcd_rate) = etcd_rate {
            rows.push(ResultRow::new(
                &format!("etcd puts, {clients} clients"),
                etcd_rate.to_string(),
                "",
            ));
        }
        let etcd_ratio = match etcd_rate {
            Some(etcd_rate) => format!("{:.2} of etcd, ", rate.per_second / etcd_rate.per_second),
            None => String::new(),
        };
        let ratio = format!(
            "{etcd_ratio}{:.2} of etcd 3.5's {reference_rate} (reference)",
            rate.per_second / reference_rate
        );
        rows.push(ResultRow::new(
            &format!("ConfigMap creates, {clients} clients"),
            rate.to_string(),
            &ratio,
        ));
    }
}

async fn measure_reads(access: &ClientAccess, rows: &mut Vec<ResultRow>) {
    let mut connection = RestConnection::open(access).await.unwrap();
    connection
        .send(&RestRequest::post(CONFIGMAPS, &json!({"metadata": {"name": "one"}})))
        .await
        .unwrap()
        .object();
    for clients in [1, 64] {
        let rate = measure(access, clients, load_duration(), |_, _| {
            RestRequest::get(&format!("{CONFIGMAPS}/one"))
        })
        .await;
        rows.push(ResultRow::new(
            &format!("gets, {clients} clients"),
            rate.to_string(),
            "Kubernetes: 2,399/s at 64",
        ));
    }
    let start = Instant::now();
    let list = connection.send(&RestRequest::get(CONFIGMAPS)).await.unwrap();
    let elapsed = start.elapsed();
    let n_items = list.object()["items"].as_array().map_or(0, Vec::len);
    let text = format!(
        "{} for {n_items} objects, {:.1} MB",
        seconds(elapsed),
        list.body.len() as f64 / 1e6
    );
    rows.push(ResultRow::new(
        "list of all ConfigMaps",
        text,
        "Kubernetes: 1.04 s for 10,000 pods, 25 MB",
    ));
    let page = format!("{CONFIGMAPS}?limit=500");
    let rate = measure(access, 1, load_duration(), move |_, _| RestRequest::get(&page)).await;
    rows.push(ResultRow::new("lists of 500, 1 client", rate.to_string(), ""));
}

/// Measures the store without a network, if its example was built next to the binary (`cargo build --release -p
/// kactor-replica --example writes`).
fn measure_store(rows: &mut Vec<ResultRow>) {
    let example = binary::kactor().with_file_name("examples").join("writes");
    if !example.is_file() {
        println!("{} not found; skipping the in-process measurements", example.display());
        return;
    }
    let dir = tempfile::Builder::new().prefix("kactor-bench-writes-").tempdir().unwrap();
    let output = std::process::Command::new(example).arg(dir.path()).output().unwrap();
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        let Some((clients, measured)) = line.trim().split_once(':') else { continue };
        rows.push(ResultRow::new(
            &format!("in process, no network: {clients}"),
            measured.trim().to_owned(),
            "",
        ));
    }
}
