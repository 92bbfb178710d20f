//! Sends the same requests to kactor and then to kube-apiserver with etcd: writes, reads, lists, watches and memory
//! use.

use std::time::{Duration, Instant};

use http::Method;
use kactor_tests::harness::kubernetes::Kubernetes;
use kactor_tests::harness::{ClientAccess, NodeRuntime, RestConnection, RestRequest, TestCluster};
use serde_json::json;

use crate::pods::{PODS, pod};
use crate::table::ResultRow;
use crate::{CONFIGMAPS, create_configmap, load, load_duration, send_all, usage};

const CLIENTS: usize = 64;
const PODS_LISTED: usize = 10_000;
const WATCHERS: usize = 1_000;
const CHANGES_WATCHED: usize = 200;
const FORMATS: [(&str, &str); 3] = [
    ("JSON", "application/json"),
    ("protobuf", "application/vnd.kubernetes.protobuf"),
    ("Table", "application/json;as=Table;v=v1;g=meta.k8s.io"),
];

/// Pairs of measurement name and result.
type Results = Vec<(String, String)>;

pub async fn measure(rows: &mut Vec<ResultRow>) {
    let cluster = TestCluster::start(NodeRuntime::None);
    let kactor = measure_server(&ClientAccess::admin(&cluster), &[cluster.pid()]).await;
    drop(cluster);
    let upstream = match Kubernetes::start().await.unwrap() {
        Some(upstream) => measure_server(&upstream.access, &upstream.pids()).await,
        None => {
            println!("KUBERNETES is not set to a directory with kube-apiserver; skipping it");
            Vec::new()
        }
    };
    for (nth, (name, result)) in kactor.into_iter().enumerate() {
        let baseline = upstream.get(nth).map(|it| format!("kube-apiserver {}", it.1));
        rows.push(ResultRow::new(&name, result, &baseline.unwrap_or_default()));
    }
}

/// Measures memory first, while nothing else is stored.
async fn measure_server(access: &ClientAccess, pids: &[u32]) -> Results {
    let mut results = measure_pods(access, pids).await;
    results.push(measure_fan_out(access, pids).await);
    results.extend(measure_rates(access).await);
    results
}

async fn measure_pods(access: &ClientAccess, pids: &[u32]) -> Results {
    let mut connection = RestConnection::open(access).await.unwrap();
    // Create the default ServiceAccount: upstream runs here without the controller that would create it.
    let account = json!({"metadata": {"name": "default"}});
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    connection.send(&RestRequest::post(accounts, &account)).await.unwrap();
    let (empty_mb, start) = (usage::resident_mb(pids), Instant::now());
    send_all(access, PODS_LISTED, |nth| {
        let mut pod = pod(&format!("p{nth}"), "demo:1");
        pod["spec"]["schedulerName"] = json!("nobody");
        RestRequest::post(PODS, &pod)
    })
    .await;
    let per_second = PODS_LISTED as f64 / start.elapsed().as_secs_f64();
    let mut results =
        vec![(format!("Pod creates, {CLIENTS} clients"), format!("{per_second:.0}/s"))];
    let stored_mb = usage::resident_mb(pids);
    for (format, accept) in FORMATS {
        let (mut durations, mut bytes) = (Vec::new(), 0);
        for _ in 0..3 {
            let start = Instant::now();
            let list = connection.send(&RestRequest::get(PODS).accepting(accept)).await.unwrap();
            durations.push(start.elapsed());
            assert!(list.is_ok(), "{}", list.text());
            bytes = list.body.len();
        }
        durations.sort();
        let text = format!("{} ms, {:.1} MB", durations[1].as_millis(), bytes as f64 / 1e6);
        results.push((format!("list of {PODS_LISTED} pods in {format}, median of 3"), text));
    }
    let text = format!("{empty_mb:.0} / {stored_mb:.0} / {:.0} MB", usage::resident_mb(pids));
    results.push((format!("memory: empty / with {PODS_LISTED} pods / after their lists"), text));
    results
}

async fn measure_fan_out(access: &ClientAccess, pids: &[u32]) -> (String, String) {
    let mut watchers = Vec::new();
    // Without a resourceVersion, kube-apiserver makes each watcher wait until its cache has synced with etcd.
    let path = format!("{CONFIGMAPS}?watch=1&labelSelector=watched&resourceVersion=0");
    for _ in 0..WATCHERS {
        let mut watch = RestConnection::open(access).await.unwrap().watch(&path).await.unwrap();
        watchers.push(tokio::spawn(async move {
            let mut n_events = 0;
            while n_events < CHANGES_WATCHED && watch.line().await.is_some() {
                n_events += 1;
            }
            n_events
        }));
    }
    let mut connection = RestConnection::open(access).await.unwrap();
    let (before, start) = (usage::cpu_time(pids), Instant::now());
    for nth in 0..CHANGES_WATCHED {
        let watched = json!({"metadata": {"name": format!("w{nth}"), "labels": {"watched": ""}}});
        connection.send(&RestRequest::post(CONFIGMAPS, &watched)).await.unwrap().object();
    }
    let mut n_events = 0;
    for watcher in watchers {
        n_events += watcher.await.unwrap();
    }
    let per_event = |total: Duration| total.as_secs_f64() / n_events as f64;
    let (seconds_per_event, cpu_per_event) =
        (per_event(start.elapsed()), per_event(usage::cpu_time(pids) - before));
    let text = format!(
        "{:.0} events/s, {:.1} µs of CPU each",
        1.0 / seconds_per_event,
        cpu_per_event * 1e6
    );
    (format!("fan-out to {WATCHERS} watchers"), text)
}

async fn measure_rates(access: &ClientAccess) -> Results {
    let creates = load::measure(access, CLIENTS, load_duration(), create_configmap).await;
    let path = format!("{CONFIGMAPS}/w0");
    let gets =
        load::measure(access, CLIENTS, load_duration(), move |_, _| RestRequest::get(&path)).await;
    let applies = load::measure(access, CLIENTS, load_duration(), apply).await;
    [("ConfigMap creates", creates), ("gets", gets), ("server-side applies", applies)]
        .map(|(what, rate)| (format!("{what}, {CLIENTS} clients"), rate.to_string()))
        .into()
}

/// Each client applies to its own object.
fn apply(client: usize, step: u64) -> RestRequest {
    let body = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": format!("a{client}")},
        "data": {"step": step.to_string(), "x": "v".repeat(crate::VALUE_BYTES)},
    });
    let path = format!("{CONFIGMAPS}/a{client}?fieldManager=bench");
    RestRequest::new(Method::PATCH, &path, body.to_string().into())
        .with_content_type("application/apply-patch+yaml")
}
