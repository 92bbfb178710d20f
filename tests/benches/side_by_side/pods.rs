//! Measures the time from creating a pod until it is Running, with hollow pods and, where possible, real containers.

use std::time::{Duration, Instant};

use kactor_tests::harness::rest::{ClientAccess, RestConnection, RestRequest};
use kactor_tests::harness::{NodeRuntime, TestCluster, busybox};
use serde_json::{Value, json};

use crate::load;
use crate::table::ResultRow;
use crate::{load_duration, responds, time_until};

pub const PODS: &str = "/api/v1/namespaces/default/pods";
const GOAL: &str = "under 300 ms, p99 under 1 s; kubelet 643 ms";

pub async fn measure(rows: &mut Vec<ResultRow>) {
    let hollow = TestCluster::start(NodeRuntime::Hollow);
    sequential_starts("hollow", &hollow, "demo:1", 50, rows).await;
    measure_creates(&hollow, rows).await;
    drop(hollow);
    if let Some(cluster) = start_container_host() {
        sequential_starts("containers", &cluster, busybox::IMAGE, 30, rows).await;
    }
}

/// Starts a host with the busybox image, if this machine can run containers.
pub fn start_container_host() -> Option<TestCluster> {
    if !nix::unistd::geteuid().is_root() || !busybox::is_available() {
        println!("containers need root and the package busybox-static; skipping them");
        return None;
    }
    let cluster = TestCluster::start(NodeRuntime::Embedded);
    let tarball = busybox::tarball(cluster.dir());
    let imported = cluster.kactor(&["image", "import", tarball.to_str().unwrap()]);
    assert!(imported.is_ok(), "{}", imported.combined());
    Some(cluster)
}

pub fn pod(name: &str, image: &str) -> Value {
    let container = json!({
        "name": "app",
        "image": image,
        "imagePullPolicy": "IfNotPresent",
        "command": ["sleep", "100000"],
    });
    json!({
        "metadata": {"name": name},
        "spec": {"terminationGracePeriodSeconds": 1, "containers": [container]},
    })
}

pub async fn wait_schedulable(cluster: &TestCluster) {
    let account = "/api/v1/namespaces/default/serviceaccounts/default";
    time_until(Instant::now(), || responds(cluster, account, |_| true)).await;
    let node = format!("/api/v1/nodes/{}", cluster.node());
    time_until(Instant::now(), || responds(cluster, &node, crate::is_ready)).await;
}

/// Starts pods sequentially. The first, which unpacks the image, is reported separately.
async fn sequential_starts(
    runtime_name: &str,
    cluster: &TestCluster,
    image: &str,
    n: usize,
    rows: &mut Vec<ResultRow>,
) {
    let mut connection = RestConnection::open(&ClientAccess::admin(cluster)).await.unwrap();
    wait_schedulable(cluster).await;
    let mut durations = Vec::new();
    for index in 0..n {
        let name = format!("p{index}");
        let start = Instant::now();
        connection.send(&RestRequest::post(PODS, &pod(&name, image))).await.unwrap().object();
        loop {
            let it = connection
                .send(&RestRequest::get(&format!("{PODS}/{name}")))
                .await
                .unwrap()
                .object();
            if it["status"]["phase"] == "Running" {
                break;
            }
            assert!(start.elapsed() < Duration::from_secs(60), "{it}");
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        durations.push(start.elapsed());
    }
    let first = durations.remove(0);
    durations.sort();
    let ms = |it: Duration| it.as_secs_f64() * 1e3;
    let (median, slowest) =
        (ms(durations[durations.len() / 2]), ms(durations[durations.len() - 1]));
    let text = format!("median {median:.0} ms, slowest {slowest:.0} ms, first {:.0} ms", ms(first));
    rows.push(ResultRow::new(
        &format!("pod create to Running, {runtime_name}, {n} in a row"),
        text,
        GOAL,
    ));
}

/// Measures only the creates, with pods that are never scheduled.
async fn measure_creates(cluster: &TestCluster, rows: &mut Vec<ResultRow>) {
    let access = ClientAccess::admin(cluster);
    for (clients, upstream) in [(1, 203), (64, 560), (512, 740)] {
        let rate = load::measure(&access, clients, load_duration(), move |client, step| {
            let mut pod = pod(&format!("c{clients}-{client}-{step}"), "demo:1");
            pod["spec"]["schedulerName"] = json!("nobody");
            RestRequest::post(PODS, &pod)
        });
        let rate = rate.await;
        let baseline =
            format!("Kubernetes: {upstream}/s; ratio {:.1}", rate.per_second / f64::from(upstream));
        rows.push(ResultRow::new(
            &format!("Pod creates, {clients} clients"),
            rate.to_string(),
            &baseline,
        ));
    }
}
