//! Waits until a server, a node or an object is ready, and measures startup times.

use std::time::{Duration, Instant};

use kactor_tests::harness::{ClientAccess, NodeRuntime, RestConnection, RestRequest, TestCluster};
use serde_json::Value;

use crate::metric::Metric;
use crate::start_kubernetes;

const TIMEOUT: Duration = Duration::from_secs(3600);
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(2);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);

pub async fn measure_startup() -> Vec<Metric> {
    let start = Instant::now();
    // The baseline: the startup time of kube-apiserver and etcd.
    let peer = start_kubernetes(1).await.map(|_kubernetes| start.elapsed().as_secs_f64());
    let mut cluster = TestCluster::new_stopped(NodeRuntime::Hollow);
    let start = Instant::now();
    let api = restart(&mut cluster, &[]).await;
    let node = format!("/api/v1/nodes/{}", cluster.node());
    wait_for(&ClientAccess::admin(&cluster), &node, is_schedulable).await;
    vec![
        Metric::duration("first start until the API is ready", api).with_baseline(peer),
        Metric::duration("first start until the node accepts pods", start.elapsed()),
        Metric::duration("restart until the API is ready", restart(&mut cluster, &[]).await),
    ]
}

/// Kills kactor if it is running, starts it, and returns the time until its API is ready.
pub async fn restart(cluster: &mut TestCluster, args: &[&str]) -> Duration {
    cluster.kill_if_started();
    let start = Instant::now();
    cluster.spawn_with(args);
    loop {
        if let Ok(access) = ClientAccess::from_kubeconfig(&cluster.kubeconfig())
            && let Ok(mut connection) = RestConnection::open(&access).await
            && connection.send(&RestRequest::get("/readyz")).await.is_ok_and(|it| it.is_ok())
        {
            return start.elapsed();
        }
        assert!(cluster.is_running(), "kactor exited");
        pause(start, "kactor did not start").await;
    }
}

/// Polls until a GET of `path` succeeds with an object that satisfies `condition`.
pub async fn wait_for(access: &ClientAccess, path: &str, condition: impl Fn(&Value) -> bool) {
    poll(access, &mut None, path, condition).await;
}

/// Like `wait_for`, but reuses `connection` and returns the object. It reconnects if a request fails, so that one
/// timeout of an overloaded server does not end a long benchmark.
pub async fn poll(
    access: &ClientAccess,
    connection: &mut Option<RestConnection>,
    path: &str,
    condition: impl Fn(&Value) -> bool,
) -> Value {
    let start = Instant::now();
    loop {
        let mut open = match connection.take() {
            Some(it) => it,
            None => RestConnection::open(access).await.unwrap(),
        };
        match open.send(&RestRequest::get(path)).await {
            Ok(reply) => {
                *connection = Some(open);
                if let Some(object) = reply.is_ok().then(|| reply.json()).filter(&condition) {
                    return object;
                }
            }
            Err(error) => println!("  GET {path} failed; will retry: {error:#}"),
        }
        pause(start, path).await;
    }
}

/// Waits until pods can be created, and `n_nodes` accept them.
pub async fn wait_schedulable(access: &ClientAccess, n_nodes: usize) {
    wait_for(access, "/api/v1/namespaces/default/serviceaccounts/default", |_| true).await;
    wait_for(access, "/api/v1/nodes", |list| {
        list["items"].as_array().unwrap().iter().filter(|it| is_schedulable(it)).count() == n_nodes
    })
    .await;
}

fn is_schedulable(node: &Value) -> bool {
    let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
    node["spec"]["taints"].is_null()
        && conditions.any(|it| it["type"] == "Ready" && it["status"] == "True")
}

/// Sleeps for 2 % of the time waited so far, which bounds both the measurement error and the polling load.
pub async fn pause(start: Instant, subject: &str) {
    assert!(start.elapsed() < TIMEOUT, "timed out: {subject}");
    tokio::time::sleep((start.elapsed() / 50).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
}
