//! The same requests to kactor and to kube-apiserver with its etcd, one after the other: writes, reads, lists, watches, memory.

use std::time::{Duration, Instant};

use http::Method;
use kactor_tests::harness::kubernetes::Kubernetes;
use kactor_tests::harness::{Access, Call, Cluster, Connection, Runtime};
use serde_json::json;

use crate::pods::{PODS, pod};
use crate::table::Row;
use crate::{CONFIGS, config, length, load, send_all, usage};

const CLIENTS: usize = 64;
const PODS_LISTED: usize = 10_000;
const WATCHERS: usize = 1_000;
const CHANGES_WATCHED: usize = 200;
const FORMS: [(&str, &str); 3] = [
    ("JSON", "application/json"),
    ("protobuf", "application/vnd.kubernetes.protobuf"),
    ("Table", "application/json;as=Table;v=v1;g=meta.k8s.io"),
];

/// What was measured, and what came out.
type Figures = Vec<(String, String)>;

pub async fn measure(rows: &mut Vec<Row>) {
    let cluster = Cluster::start(Runtime::None);
    let own = of(&Access::admin(&cluster), &[cluster.pid()]).await;
    drop(cluster);
    let peer = match Kubernetes::start().await.unwrap() {
        Some(peer) => of(&peer.access, &peer.pids()).await,
        None => {
            println!("KUBERNETES names no folder with a kube-apiserver; it is left out");
            Vec::new()
        }
    };
    for (nth, (what, figure)) in own.into_iter().enumerate() {
        let beside = peer.get(nth).map(|it| format!("kube-apiserver {}", it.1));
        rows.push(Row::of(&what, figure, &beside.unwrap_or_default()));
    }
}

/// Memory first, while nothing else was stored.
async fn of(access: &Access, pids: &[u32]) -> Figures {
    let mut figures = pods(access, pids).await;
    figures.push(fan_out(access, pids).await);
    figures.extend(rates(access).await);
    figures
}

async fn pods(access: &Access, pids: &[u32]) -> Figures {
    let mut connection = Connection::open(access).await.unwrap();
    // The peer has no controller that makes it.
    let account = json!({"metadata": {"name": "default"}});
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    connection.send(&Call::post(accounts, &account)).await.unwrap();
    let (empty, begun) = (usage::resident_mb(pids), Instant::now());
    send_all(access, PODS_LISTED, |nth| {
        let mut pod = pod(&format!("p{nth}"), "demo:1");
        pod["spec"]["schedulerName"] = json!("nobody");
        Call::post(PODS, &pod)
    })
    .await;
    let per_second = PODS_LISTED as f64 / begun.elapsed().as_secs_f64();
    let mut figures =
        vec![(format!("Pod creates, {CLIENTS} clients"), format!("{per_second:.0}/s"))];
    let stored = usage::resident_mb(pids);
    for (form, accept) in FORMS {
        let (mut took, mut bytes) = (Vec::new(), 0);
        for _ in 0..3 {
            let begun = Instant::now();
            let list = connection.send(&Call::get(PODS).accepting(accept)).await.unwrap();
            took.push(begun.elapsed());
            assert!(list.is_ok(), "{}", list.text());
            bytes = list.body.len();
        }
        took.sort();
        let text = format!("{} ms, {:.1} MB", took[1].as_millis(), bytes as f64 / 1e6);
        figures.push((format!("list of {PODS_LISTED} pods in {form}, median of 3"), text));
    }
    let text = format!("{empty:.0} / {stored:.0} / {:.0} MB", usage::resident_mb(pids));
    figures.push((format!("memory: empty / with {PODS_LISTED} pods / after their lists"), text));
    figures
}

async fn fan_out(access: &Access, pids: &[u32]) -> (String, String) {
    let mut watchers = Vec::new();
    // Without a version kube-apiserver has each watcher wait until its cache has heard from etcd.
    let path = format!("{CONFIGS}?watch=1&labelSelector=watched&resourceVersion=0");
    for _ in 0..WATCHERS {
        let mut watch = Connection::open(access).await.unwrap().watch(&path).await.unwrap();
        watchers.push(tokio::spawn(async move {
            let mut n_events = 0;
            while n_events < CHANGES_WATCHED && watch.line().await.is_some() {
                n_events += 1;
            }
            n_events
        }));
    }
    let mut connection = Connection::open(access).await.unwrap();
    let (before, begun) = (usage::processor(pids), Instant::now());
    for nth in 0..CHANGES_WATCHED {
        let watched = json!({"metadata": {"name": format!("w{nth}"), "labels": {"watched": ""}}});
        connection.send(&Call::post(CONFIGS, &watched)).await.unwrap().object();
    }
    let mut n_events = 0;
    for watcher in watchers {
        n_events += watcher.await.unwrap();
    }
    let each = |all: Duration| all.as_secs_f64() / n_events as f64;
    let (time, busy) = (each(begun.elapsed()), each(usage::processor(pids) - before));
    let text = format!("{:.0} events/s, {:.1} µs of processor each", 1.0 / time, busy * 1e6);
    (format!("fan-out to {WATCHERS} watchers"), text)
}

async fn rates(access: &Access) -> Figures {
    let creates = load::measure(access, CLIENTS, length(), config).await;
    let one = format!("{CONFIGS}/w0");
    let gets = load::measure(access, CLIENTS, length(), move |_, _| Call::get(&one)).await;
    let applies = load::measure(access, CLIENTS, length(), apply).await;
    [("ConfigMap creates", creates), ("gets", gets), ("server-side applies", applies)]
        .map(|(what, rate)| (format!("{what}, {CLIENTS} clients"), rate.to_string()))
        .into()
}

/// Each client changes an object of its own.
fn apply(client: usize, step: u64) -> Call {
    let body = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": format!("a{client}")},
        "data": {"step": step.to_string(), "x": "v".repeat(crate::VALUE_BYTES)},
    });
    let path = format!("{CONFIGS}/a{client}?fieldManager=bench");
    Call::new(Method::PATCH, &path, body.to_string().into()).of_type("application/apply-patch+yaml")
}
