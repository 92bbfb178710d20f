//! Performance regression tests for pods and an idle host. They count allocations and Raft log entries, which do not
//! depend on the machine.
//!
//! Each limit is about a quarter above the measured value, which `--nocapture` prints. Lower a limit after an
//! improvement, and raise it only for a cost that is worth paying.

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

use std::time::Duration;

use http::Method;
use kactor_counting_allocator::HeapUsage;
use kactor_json::{Value, json};
use kactor_simulations::cluster::SimApiClient;
use kactor_simulations::{SimCluster, SimClusterSpec, SimWorld};

use crate::full_cluster::{DEPLOYMENTS, deployment, n_available};

const N_PODS: u32 = 40;
const N_STATUS_WRITES: u32 = 20;
const IDLE_SECONDS: u32 = 60;

const ALLOCATIONS_PER_IDLE_SECOND_MAX: f64 = 200.0;
const LOG_ENTRIES_PER_POD_MAX: f64 = 11.0;
const ALLOCATIONS_PER_POD_MAX: f64 = 9_700.0;
/// Includes the allocations of everything that observes the write: the controllers' cache, the controllers and the
/// node.
const ALLOCATIONS_PER_STATUS_WRITE_MAX: f64 = 1_700.0;

fn assert_at_most(name: &str, (total, n): (i64, u32), max: f64) {
    let value = total as f64 / f64::from(n);
    println!("{name}: {value:.1}");
    assert!(value <= max, "{name}: {value:.1}; the limit is {max}");
}

fn n_allocations() -> i64 {
    HeapUsage::of_this_thread().n_allocations
}

#[test]
fn idle_control_host_does_little_work() {
    SimWorld::run(1, |world| async move {
        let _cluster = SimCluster::start(world.clone(), &SimClusterSpec::new(1, 0)).await.unwrap();
        world.sleep(Duration::from_secs(10)).await;
        let before = n_allocations();
        world.sleep(Duration::from_secs(IDLE_SECONDS.into())).await;
        let used = (n_allocations() - before, IDLE_SECONDS);
        assert_at_most("allocations per idle second", used, ALLOCATIONS_PER_IDLE_SECOND_MAX);
    });
}

#[test]
fn pods_and_status_writes_stay_cheap() {
    SimWorld::run(1, |world| async move {
        let cluster = SimCluster::start(world.clone(), &SimClusterSpec::new(1, 2)).await.unwrap();
        let (leader, client) = (cluster.leader().unwrap(), world.host("client"));
        let client = SimApiClient::new(client.env().clone());
        let send = async |method: Method, path: &str, content_type: &str, body: Value| {
            let target = (leader.host().env(), leader.api_server());
            let response = client.request(target, method, path, (content_type, Some(&body))).await;
            assert!(response.as_ref().is_ok_and(|it| it.is_success()), "{response:?}");
        };
        let log_index = || leader.store().unwrap().status().applied_index as i64;
        let service = json!({
            "metadata": {"name": "web"},
            "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]},
        });
        send(Method::POST, "/api/v1/namespaces/default/services", "application/json", service)
            .await;
        world.sleep(Duration::from_secs(5)).await;

        let (first_index, before) = (log_index(), n_allocations());
        send(Method::POST, DEPLOYMENTS, "application/json", deployment(N_PODS)).await;
        let is_available = || n_available(&cluster) == u64::from(N_PODS);
        cluster.wait_until("the deployment is available", is_available).await.unwrap();
        world.sleep(Duration::from_secs(3)).await; // Includes writes that a timer delays.
        let (n_entries, used) = (log_index() - first_index, n_allocations() - before);
        assert_at_most("log entries per pod", (n_entries, N_PODS), LOG_ENTRIES_PER_POD_MAX);
        assert_at_most("allocations per pod", (used, N_PODS), ALLOCATIONS_PER_POD_MAX);

        let name = leader.objects("", "pods")[0]["metadata"]["name"].as_str().unwrap().to_owned();
        let path = format!("/api/v1/namespaces/default/pods/{name}/status");
        let before = n_allocations();
        for nth in 0..N_STATUS_WRITES {
            let condition =
                json!({"type": "Example", "status": "True", "message": nth.to_string()});
            let patch = json!({"status": {"conditions": [condition]}});
            send(Method::PATCH, &path, "application/strategic-merge-patch+json", patch).await;
            world.sleep(Duration::from_millis(50)).await;
        }
        let used = (n_allocations() - before, N_STATUS_WRITES);
        assert_at_most("allocations per status write", used, ALLOCATIONS_PER_STATUS_WRITE_MAX);
    });
}
