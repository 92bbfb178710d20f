//! Compares three control hosts with a three-member etcd on the same machine and disk: `cargo bench -p kactor-tests
//! --bench three_hosts`.
//!
//! Prints one table and asserts nothing. All members share two cores and one disk, so the results show the cost of a
//! write, not the throughput of three machines. Clients connect to a follower, so every request is forwarded to the
//! leader.

#![expect(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "benchmarks run outside the cluster and fail by panicking"
)]

#[path = "side_by_side/load.rs"]
mod load;
#[path = "side_by_side/table.rs"]
mod table;

use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_tests::harness::etcd::{self, Etcd, VALUE_BYTES};
use kactor_tests::harness::rest::{ClientAccess, RestConnection, RestRequest};
use kactor_tests::harness::{NodeRuntime, TestCluster};
use serde_json::{Value, json};

use crate::load::{LoadResult, measure};
use crate::table::{ResultRow, print};

const CONFIGMAPS: &str = "/api/v1/namespaces/default/configmaps";
/// The duration of each load test; `KACTOR_BENCH_SECONDS` overrides it.
const LOAD_SECONDS_DEFAULT: u64 = 5;
/// How many times each system's leader is killed; `KACTOR_BENCH_KILLS` overrides it.
const LEADER_KILLS_DEFAULT: usize = 20;
/// The delay between write attempts while there is no leader.
const RETRY_DELAY: Duration = Duration::from_millis(5);

fn main() {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let mut rows = Vec::new();
    runtime.unwrap().block_on(async {
        measure_etcd(&mut rows).await;
        measure_kactor(&mut rows).await;
    });
    print(&rows);
}

fn env_or(variable: &str, default: u64) -> u64 {
    std::env::var(variable).ok().and_then(|it| it.parse().ok()).unwrap_or(default)
}

fn load_duration() -> Duration {
    Duration::from_secs(env_or("KACTOR_BENCH_SECONDS", LOAD_SECONDS_DEFAULT))
}

fn kills() -> usize {
    env_or("KACTOR_BENCH_KILLS", LEADER_KILLS_DEFAULT as u64) as usize
}

fn push_row(rows: &mut Vec<ResultRow>, name: &str, rate: &LoadResult) {
    rows.push(ResultRow::new(name, rate.to_string(), ""));
}

async fn measure_etcd(rows: &mut Vec<ResultRow>) {
    let Some(mut members) = Etcd::cluster(3).await else {
        println!("no etcd on PATH (Debian: etcd-server); skipping it");
        return;
    };
    let leader = leader_of(&members).await;
    let access = ClientAccess::plaintext(&members[(leader + 1) % 3].address);
    for clients in [1, 64, 1000] {
        let rate = measure(&access, clients, load_duration(), etcd::put_request).await;
        push_row(rows, &format!("etcd 3.4, three members: puts, {clients} clients"), &rate);
    }
    for clients in [1, 64] {
        let rate = measure(&access, clients, load_duration(), |_, _| get_request()).await;
        push_row(
            rows,
            &format!("etcd 3.4: linearizable gets from a follower, {clients} clients"),
            &rate,
        );
    }
    let mut failover_times = Vec::new();
    for round in 0..kills() {
        let leader = leader_of(&members).await;
        members[leader].kill();
        let start = Instant::now();
        let other = ClientAccess::plaintext(&members[(leader + 1) % 3].address);
        write_until_acknowledged(&other, |nth| etcd::put_request(1_000_000 + round, nth)).await;
        failover_times.push(start.elapsed());
        members[leader].spawn().unwrap();
        members[leader].wait_ready().await;
    }
    rows.push(ResultRow::new(
        "etcd 3.4: time from leader kill to the next write",
        format_percentiles(failover_times),
        "1 to 2 s (reference)",
    ));
}

/// Builds a linearizable read of an existing key.
fn get_request() -> RestRequest {
    RestRequest::post("/v3/kv/range", &json!({"key": STANDARD.encode("/bench/0/0")}))
}

/// Whether the member reports itself as the leader.
async fn is_leader(member: &Etcd) -> bool {
    let Ok(mut connection) = RestConnection::open(&ClientAccess::plaintext(&member.address)).await
    else {
        return false;
    };
    let response = connection.send(&RestRequest::post("/v3/maintenance/status", &json!({}))).await;
    let Ok(status) = response.map(|it| it.json()) else { return false };
    status["leader"].is_string() && status["leader"] == status["header"]["member_id"]
}

async fn leader_of(members: &[Etcd]) -> usize {
    loop {
        for (nth, member) in members.iter().enumerate() {
            if is_leader(member).await {
                return nth;
            }
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn measure_kactor(rows: &mut Vec<ResultRow>) {
    let mut hosts = start_three_hosts();
    let leader = leader(&hosts);
    let access = ClientAccess::admin(&hosts[(leader + 1) % 3]);
    for clients in [1, 64, 1000] {
        // Each load test needs its own object names.
        let rate = measure(&access, clients, load_duration(), move |client, step| {
            create_configmap(client, step + clients as u64 * 1_000_000)
        });
        let rate = rate.await;
        push_row(
            rows,
            &format!("kactor, three hosts: ConfigMap creates, {clients} clients"),
            &rate,
        );
    }
    RestConnection::open(&access)
        .await
        .unwrap()
        .send(&create_configmap(0, 0))
        .await
        .unwrap()
        .object();
    let configmap_path = format!("{CONFIGMAPS}/b0-0");
    for clients in [1, 64] {
        let path = configmap_path.clone();
        let rate =
            measure(&access, clients, load_duration(), move |_, _| RestRequest::get(&path)).await;
        push_row(
            rows,
            &format!("kactor: consistent gets from a follower, {clients} clients"),
            &rate,
        );
    }
    let mut failover_times = Vec::new();
    for round in 0..kills() {
        let leader_index = self::leader(&hosts);
        hosts[leader_index].kill();
        let start = Instant::now();
        let other = ClientAccess::admin(&hosts[(leader_index + 1) % 3]);
        write_until_acknowledged(&other, |nth| create_configmap(1_000_000 + round, nth)).await;
        failover_times.push(start.elapsed());
        hosts[leader_index].spawn();
        hosts[leader_index].wait_ready();
    }
    rows.push(ResultRow::new(
        "kactor: time from leader kill to the next write",
        format_percentiles(failover_times),
        "goal: under 1 s",
    ));
}

fn create_configmap(client: usize, step: u64) -> RestRequest {
    let name = format!("b{client}-{step}");
    RestRequest::post(
        CONFIGMAPS,
        &json!({"metadata": {"name": name}, "data": {"x": "v".repeat(VALUE_BYTES)}}),
    )
}

/// Retries with new names until a write is acknowledged. Each attempt has its own connection and a one-second timeout.
async fn write_until_acknowledged(
    access: &ClientAccess,
    build_request: impl Fn(u64) -> RestRequest,
) {
    for nth in 0.. {
        let attempt = async {
            let mut connection = RestConnection::open(access).await.ok()?;
            connection.send(&build_request(nth)).await.ok().filter(|it| it.is_ok())
        };
        let result = tokio::time::timeout(Duration::from_secs(1), attempt).await;
        if matches!(result, Ok(Some(_))) {
            return;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

fn format_percentiles(mut durations: Vec<Duration>) -> String {
    durations.sort();
    let percentile =
        |share: f64| durations[((durations.len() - 1) as f64 * share).round() as usize].as_millis();
    format!(
        "median {} ms, 90 % {} ms, worst of {} {} ms",
        percentile(0.5),
        percentile(0.9),
        durations.len(),
        percentile(1.0)
    )
}

fn status(host: &TestCluster) -> Value {
    serde_json::from_str(&host.kactor(&["status", "-o", "json"]).stdout).unwrap_or_default()
}

/// Waits for a leader and returns its index.
fn leader(hosts: &[TestCluster]) -> usize {
    loop {
        let reported =
            hosts.iter().map(status).find_map(|it| it["leader"].as_str().map(str::to_owned));
        let index = reported.and_then(|name| hosts.iter().position(|it| it.node() == name));
        match index {
            Some(index) => return index,
            None => std::thread::sleep(Duration::from_millis(50)),
        }
    }
}

fn start_three_hosts() -> Vec<TestCluster> {
    let first = TestCluster::start(NodeRuntime::None);
    let token: Value =
        serde_json::from_str(&first.kactor(&["token", "create", "-o", "json"]).stdout).unwrap();
    let line = token["line"].as_str().unwrap().strip_prefix("kactor up ").unwrap().to_owned();
    let join_args: Vec<&str> = line.split(' ').collect();
    let mut hosts = vec![first];
    for name in ["host-b", "host-c"] {
        let mut host = TestCluster::new_stopped(NodeRuntime::None).with_node_name(name);
        host.spawn_with(&join_args);
        host.wait_ready();
        hosts.push(host);
    }
    let voters = || {
        let first_status = status(&hosts[0]);
        let hosts = first_status["hosts"].as_array().cloned().unwrap_or_default();
        hosts.iter().filter(|it| it["role"] == "voter").count()
    };
    while voters() < 3 {
        std::thread::sleep(Duration::from_millis(50));
    }
    hosts
}
