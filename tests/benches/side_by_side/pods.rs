//! Measures the time from creating a pod with a real container until it is Running.

use std::time::Instant;

use kactor_tests::harness::rest::{ClientAccess, RestConnection, RestRequest};
use kactor_tests::harness::{NodeRuntime, TestCluster, busybox};
use serde_json::{Value, json};

use crate::metric::Metric;
use crate::{ready, scaled};

pub const PODS: &str = "/api/v1/namespaces/default/pods";
const STARTS: usize = 30;

/// Starts pods one after the other. The first, which unpacks the image, is reported separately.
pub async fn measure() -> Vec<Metric> {
    let Some(cluster) = start_container_host().await else { return Vec::new() };
    let access = ClientAccess::admin(&cluster);
    let mut connection = RestConnection::open(&access).await.unwrap();
    let mut durations = Vec::new();
    for nth in 0..=scaled(STARTS) {
        let (name, start) = (format!("p{nth}"), Instant::now());
        let create = RestRequest::post(PODS, &pod(&name, busybox::IMAGE));
        connection.send(&create).await.unwrap().object();
        let path = format!("{PODS}/{name}");
        ready::wait_for(&access, &path, |it| it["status"]["phase"] == "Running").await;
        durations.push(start.elapsed());
    }
    let first = durations.remove(0);
    durations.sort();
    let n = durations.len();
    vec![
        Metric::duration("pod create to Running, first pod", first),
        Metric::duration(format!("pod create to Running, median of {n}"), durations[n / 2]),
        Metric::duration(format!("pod create to Running, slowest of {n}"), durations[n - 1]),
    ]
}

/// Starts a host with the busybox image, if this machine can run containers.
pub async fn start_container_host() -> Option<TestCluster> {
    if !can_run_containers() {
        return None;
    }
    let cluster = TestCluster::start(NodeRuntime::Embedded);
    let tarball = busybox::tarball(cluster.dir());
    let imported = cluster.kactor(&["image", "import", tarball.to_str().unwrap()]);
    assert!(imported.is_ok(), "{}", imported.combined());
    ready::wait_schedulable(&ClientAccess::admin(&cluster), 1).await;
    Some(cluster)
}

/// Returns whether this machine can run real containers, and prints what is missing if it cannot.
pub fn can_run_containers() -> bool {
    let can_run = nix::unistd::geteuid().is_root() && busybox::is_available();
    if !can_run {
        println!("  skipping containers: they need root and the package busybox-static");
    }
    can_run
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
