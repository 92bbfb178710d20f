//! Sends the same requests to kactor and then to kube-apiserver with etcd: pod creates, lists, watches, applies and
//! memory use.

use std::time::Instant;

use http::Method;
use kactor_tests::harness::rest::JSON;
use kactor_tests::harness::{ClientAccess, NodeRuntime, RestConnection, RestRequest, TestCluster};
use serde_json::json;

use crate::metric::{Goal, Metric, Unit, compare};
use crate::pods::{PODS, pod};
use crate::{CONFIGMAPS, load, scaled, start_kubernetes, usage};

const PODS_LISTED: usize = 10_000;
const WATCHERS: usize = 1_000;
const CHANGES_WATCHED: usize = 200;
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
/// The name, `Accept` header and target speedup over kube-apiserver for each list format.
const FORMATS: [(&str, &str, f64); 3] = [
    ("as a Table", "application/json;as=Table;v=v1;g=meta.k8s.io", 8.0),
    ("in protobuf", PROTOBUF, 3.0),
    ("in JSON", JSON, 10.0),
];

pub async fn measure() -> Vec<Metric> {
    let cluster = TestCluster::start(NodeRuntime::None);
    let kactor = measure_server(&ClientAccess::admin(&cluster), &[cluster.pid()]).await;
    drop(cluster);
    match start_kubernetes(1).await {
        Some(peer) => compare(kactor, &measure_server(&peer.access, &peer.pids()).await),
        None => kactor,
    }
}

/// Measures memory first, while nothing else is stored.
async fn measure_server(access: &ClientAccess, pids: &[u32]) -> Vec<Metric> {
    let mut metrics = measure_pods(access, pids).await;
    for (format, accept) in [("JSON", JSON), ("protobuf", PROTOBUF)] {
        metrics.push(measure_fan_out(access, pids, format, accept).await);
    }
    let applies = load::measure(access, 64, apply).await;
    metrics.push(Metric::new("server-side applies, 64 clients", applies, Unit::PerSecond));
    metrics
}

async fn measure_pods(access: &ClientAccess, pids: &[u32]) -> Vec<Metric> {
    let mut connection = RestConnection::open(access).await.unwrap();
    // Create the default ServiceAccount: upstream runs here without the controller that would create it.
    let account = json!({"metadata": {"name": "default"}});
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    connection.send(&RestRequest::post(accounts, &account)).await.unwrap();
    let memory = |when: &str| {
        Metric::new(format!("memory {when}"), usage::resident_mb(pids), Unit::Megabytes)
    };
    let (n_pods, empty, start) = (scaled(PODS_LISTED), memory("without pods"), Instant::now());
    load::send_all(access, n_pods, |nth| {
        let mut pod = pod(&format!("p{nth}"), "demo:1");
        pod["spec"]["schedulerName"] = json!("nobody");
        RestRequest::post(PODS, &pod)
    })
    .await;
    let rate = n_pods as f64 / start.elapsed().as_secs_f64();
    let stored = memory(&format!("with {n_pods} pending pods"));
    let mut metrics =
        vec![Metric::new("Pod creates, 64 clients", rate, Unit::PerSecond).goal(Goal::Ratio(6.0))];
    // kube-apiserver serves this from its cache, which is its fastest path with any version of etcd.
    let path = format!("{PODS}?resourceVersion=0");
    for (format, accept, goal) in FORMATS {
        let mut durations = Vec::new();
        for _ in 0..5 {
            let start = Instant::now();
            connection.send_and_discard(&RestRequest::get(&path).accepting(accept)).await.unwrap();
            durations.push(start.elapsed());
        }
        durations.sort();
        let name = format!("list of {n_pods} pods {format}");
        metrics.push(Metric::duration(name, durations[2]).goal(Goal::Ratio(goal)));
    }
    metrics.extend([empty, stored, memory("after listing them")]);
    metrics
}

async fn measure_fan_out(
    access: &ClientAccess,
    pids: &[u32],
    format: &str,
    accept: &'static str,
) -> Metric {
    let (n_watchers, label) = (scaled(WATCHERS), format.to_lowercase());
    // Without a resourceVersion, kube-apiserver makes each watcher wait until its cache has synced with etcd.
    let path = format!("{CONFIGMAPS}?watch=1&labelSelector={label}&resourceVersion=0");
    let (request, mut watchers) = (RestRequest::get(&path).accepting(accept), Vec::new());
    for _ in 0..n_watchers {
        let connection = RestConnection::open(access).await.unwrap();
        let mut watch = connection.watch_with(&request).await.unwrap();
        watchers.push(tokio::spawn(async move {
            for n_events in 0..CHANGES_WATCHED {
                let event =
                    if accept == JSON { watch.line().await } else { watch.protobuf_frame().await };
                if event.is_none() {
                    return (n_events, watch);
                }
            }
            (CHANGES_WATCHED, watch)
        }));
    }
    let mut connection = RestConnection::open(access).await.unwrap();
    let before = usage::cpu_time(pids);
    for nth in 0..CHANGES_WATCHED {
        let metadata = json!({"name": format!("{label}{nth}"), "labels": {&label: ""}});
        let create = RestRequest::post(CONFIGMAPS, &json!({"metadata": metadata}));
        connection.send(&create).await.unwrap().object();
    }
    // The watches stay open until the end, so that closing them is not measured.
    let finished = futures::future::try_join_all(watchers).await.unwrap();
    let n_events: usize = finished.iter().map(|it| it.0).sum();
    if n_events < n_watchers * CHANGES_WATCHED {
        println!("  the server closed slow watchers after {n_events} events in total");
    }
    let per_event = (usage::cpu_time(pids) - before) / n_events as u32;
    Metric::duration(format!("CPU time per {format} event, {n_watchers} watchers"), per_event)
        .goal(Goal::Ratio(5.0))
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
