//! Compares one or three control hosts with kube-apiserver on as many etcd members, and with etcd alone: writes, reads
//! and the time that a failover takes.
//!
//! All members share the machine's cores and disk, so the results show the cost of a write, not the throughput of three
//! machines. Clients of kactor and of etcd connect to a follower, so every write is forwarded to the leader.

use std::time::{Duration, Instant};

use kactor_tests::harness::etcd::{self, Etcd};
use kactor_tests::harness::rest::{ClientAccess, RestConnection, RestRequest};
use kactor_tests::harness::{NodeRuntime, TestCluster};
use serde_json::{Value, json};

use crate::metric::{Goal, Metric, Unit, compare};
use crate::{CONFIGMAPS, create_configmap, load, scaled, setting, start_kubernetes, store, usage};

/// The delay between write attempts while there is no leader.
const RETRY_DELAY: Duration = Duration::from_millis(5);

pub async fn measure(n_hosts: usize) -> Vec<Metric> {
    let hosts = start_hosts(n_hosts);
    let access = ClientAccess::admin(&hosts[(leader(&hosts) + 1) % n_hosts]);
    let pids = Vec::from_iter(hosts.iter().map(TestCluster::pid));
    let (mut metrics, creates) = measure_server(&access, &pids, n_hosts).await;
    drop(hosts);
    if let Some(kubernetes) = start_kubernetes(n_hosts).await {
        let peer = measure_server(&kubernetes.access, &kubernetes.pids(), n_hosts).await;
        metrics = compare(metrics, &peer.0);
    }
    let Some(members) = start_etcd(n_hosts).await else { return metrics };
    let follower = &members[(etcd_leader(&members).await + 1) % n_hosts];
    let access = ClientAccess::plaintext(&follower.address);
    let puts = load::measure(&access, 64, etcd::put_request).await;
    // A create includes the work of kactor's API server, and a put that of etcd's JSON gateway.
    let name = format!("{}: ConfigMap creates vs. etcd puts, 64 clients", cluster_name(n_hosts));
    let metric = Metric::new(name, creates, Unit::PerSecond).with_baseline(Some(puts));
    metrics.insert(metrics.len() - 1, metric);
    metrics
}

/// Measures three replicas without an API server, and three etcd members.
pub async fn measure_store() -> Metric {
    let name = "3 hosts: store alone vs. etcd, 64 writers";
    let metric = Metric::new(name, store::measure().await, Unit::PerSecond).goal(Goal::Ratio(2.0));
    let Some(members) = start_etcd(3).await else { return metric };
    let follower = &members[(etcd_leader(&members).await + 1) % 3];
    metric.with_baseline(Some(store::measure_puts(&follower.address).await))
}

fn cluster_name(n_hosts: usize) -> String {
    if n_hosts == 1 { "1 host".to_owned() } else { format!("{n_hosts} hosts") }
}

/// Measures creates and gets. Returns the metrics, and separately the create rate with 64 clients.
async fn measure_server(access: &ClientAccess, pids: &[u32], n_hosts: usize) -> (Vec<Metric>, f64) {
    let metric = |what: &str, rate, goal| {
        Metric::new(format!("{}: {what}", cluster_name(n_hosts)), rate, Unit::PerSecond)
            .goal(Option::filter(goal, |_| n_hosts > 1))
    };
    let one = load::measure(access, 1, create_configmap).await;
    let before = usage::cpu_time(pids);
    let many = load::run(access, 64, |client, step| create_configmap(client + 1, step)).await;
    let per_create = (usage::cpu_time(pids) - before) / many.n_succeeded.max(1);
    let many = many.rate();
    let gets = load::measure(access, 64, |_, _| RestRequest::get(&format!("{CONFIGMAPS}/b0-0")));
    let metrics = vec![
        metric("ConfigMap creates, 1 client", one, Some(Goal::Ratio(3.0))),
        metric("ConfigMap creates, 64 clients", many, Some(Goal::Ratio(7.0))),
        Metric::duration(format!("{}: CPU time per create", cluster_name(n_hosts)), per_create)
            .goal(Goal::Ratio(if n_hosts == 1 { 10.0 } else { 8.0 })),
        metric("consistent gets, 64 clients", gets.await, None),
    ];
    (metrics, many)
}

/// Measures the time from `kill -9` of the leader until another member acknowledges a write.
pub async fn measure_failover() -> Vec<Metric> {
    let n_kills = scaled(setting("KACTOR_BENCH_KILLS", 20));
    let (mut hosts, mut durations) = (start_hosts(3), Vec::new());
    for round in 0..n_kills {
        let leader = leader(&hosts);
        hosts[leader].kill();
        let other = ClientAccess::admin(&hosts[(leader + 1) % 3]);
        durations.push(time_next_write(&other, |nth| create_configmap(round, nth)).await);
        hosts[leader].restart();
    }
    drop(hosts);
    let metrics = failover_metrics(std::mem::take(&mut durations));
    let Some(mut members) = start_etcd(3).await else { return metrics };
    for round in 0..n_kills {
        let leader = etcd_leader(&members).await;
        members[leader].kill();
        let other = ClientAccess::plaintext(&members[(leader + 1) % 3].address);
        durations.push(time_next_write(&other, |nth| etcd::put_request(round, nth)).await);
        members[leader].spawn().unwrap();
        members[leader].wait_ready().await;
    }
    compare(metrics, &failover_metrics(durations))
}

fn failover_metrics(mut durations: Vec<Duration>) -> Vec<Metric> {
    durations.sort();
    let n = durations.len();
    [("median", durations[n / 2]), ("slowest", durations[n - 1])]
        .map(|(what, it)| Metric::duration(format!("failover vs. etcd, {what} of {n}"), it))
        .into()
}

async fn start_etcd(n_members: usize) -> Option<Vec<Etcd>> {
    let members = Etcd::cluster(n_members).await;
    if members.is_none() {
        println!("  skipping etcd: it is not on PATH (Debian: etcd-server)");
    }
    members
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

async fn etcd_leader(members: &[Etcd]) -> usize {
    loop {
        for (nth, member) in members.iter().enumerate() {
            if is_leader(member).await {
                return nth;
            }
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Retries with new names until a write is acknowledged. Each attempt has its own connection and a one-second timeout.
async fn time_next_write(
    access: &ClientAccess,
    build_request: impl Fn(u64) -> RestRequest,
) -> Duration {
    let start = Instant::now();
    for nth in 0.. {
        let attempt = async {
            let mut connection = RestConnection::open(access).await.ok()?;
            connection.send(&build_request(nth)).await.ok().filter(|it| it.is_ok())
        };
        let result = tokio::time::timeout(Duration::from_secs(1), attempt).await;
        if matches!(result, Ok(Some(_))) {
            break;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    start.elapsed()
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

fn start_hosts(n_hosts: usize) -> Vec<TestCluster> {
    let first = TestCluster::start(NodeRuntime::None);
    let token: Value =
        serde_json::from_str(&first.kactor(&["token", "create", "-o", "json"]).stdout).unwrap();
    // The field `line` holds the join command.
    let line = token["line"].as_str().unwrap().strip_prefix("kactor up ").unwrap().to_owned();
    let join_args: Vec<&str> = line.split(' ').collect();
    let mut hosts = vec![first];
    for name in &["host-b", "host-c"][..n_hosts - 1] {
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
    while voters() < n_hosts {
        std::thread::sleep(Duration::from_millis(50));
    }
    hosts
}
