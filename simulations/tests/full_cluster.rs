//! Full clusters in one simulated world: the production actors form a cluster, serve clients, and survive the loss of
//! hosts.

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

use std::rc::Rc;
use std::time::Duration;

use http::Method;
use kactor_json::{Value, json};
use kactor_simulations::cluster::{SimApiClient, SimApiResponse};
use kactor_simulations::{SimCluster, SimClusterSpec, SimWorld};

pub fn deployment(replicas: u32) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": "web", "namespace": "default"},
        "spec": {
            "replicas": replicas,
            "selector": {"matchLabels": {"app": "web"}},
            "template": {
                "metadata": {"labels": {"app": "web"}},
                "spec": {"containers": [{"name": "a", "image": "web:1"}]},
            },
        },
    })
}

pub async fn request_leader(
    cluster: &Rc<SimCluster>,
    method: Method,
    path: &str,
    body: Option<&Value>,
) -> SimApiResponse {
    let client = SimApiClient::new(cluster.world.host("client").env().clone());
    let leader = cluster.leader().unwrap();
    let target = (leader.host().env(), leader.api_server());
    let media_type =
        if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
    client.request(target, method, path, (media_type, body)).await.unwrap()
}

pub const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

pub fn n_available(cluster: &SimCluster) -> u64 {
    let web = cluster.leader().and_then(|it| it.object("apps", "deployments", "default", "web"));
    web.and_then(|it| it["status"]["availableReplicas"].as_u64()).unwrap_or(0)
}

#[test]
fn cluster_forms_and_runs_a_deployment() {
    SimWorld::run(1, |world| async move {
        let cluster = SimCluster::start(world, &SimClusterSpec::new(3, 2)).await.unwrap();
        let created =
            request_leader(&cluster, Method::POST, DEPLOYMENTS, Some(&deployment(3))).await;
        assert_eq!(created.code, 201, "{created:?}");
        cluster
            .wait_until("the deployment is available", || n_available(&cluster) == 3)
            .await
            .unwrap();
        eprintln!("{:?}", cluster.world.now());
    });
}

#[test]
fn cluster_survives_leader_power_loss_and_leader_rejoins() {
    SimWorld::run(2, |world| async move {
        let cluster = SimCluster::start(world, &SimClusterSpec::new(3, 2)).await.unwrap();
        let leader = cluster.leader().unwrap();
        leader.crash().await;
        cluster.wait_until("a new leader is elected", || cluster.leader().is_some()).await.unwrap();
        let created =
            request_leader(&cluster, Method::POST, DEPLOYMENTS, Some(&deployment(2))).await;
        assert_eq!(created.code, 201, "{created:?}");
        cluster
            .wait_until("the deployment is available", || n_available(&cluster) == 2)
            .await
            .unwrap();
        leader.restart().await;
        let has_deployment = || leader.object("apps", "deployments", "default", "web").is_some();
        cluster.wait_until("the restarted host has caught up", has_deployment).await.unwrap();
        cluster.world.sleep(Duration::from_secs(1)).await;
        assert!(cluster.leader().is_some());
    });
}

/// Runs a deployment, a leader crash and a restart, and returns the trace.
fn trace_of_failover(seed: u64) -> String {
    SimWorld::run(seed, |world| async move {
        let cluster = SimCluster::start(world.clone(), &SimClusterSpec::new(3, 2)).await.unwrap();
        let created =
            request_leader(&cluster, Method::POST, DEPLOYMENTS, Some(&deployment(3))).await;
        assert_eq!(created.code, 201, "{created:?}");
        cluster
            .wait_until("the deployment is available", || n_available(&cluster) == 3)
            .await
            .unwrap();
        let leader = cluster.leader().unwrap();
        leader.crash().await;
        cluster.wait_until("a new leader is elected", || cluster.leader().is_some()).await.unwrap();
        leader.restart().await;
        cluster.wait_until("the restarted host is serving", || leader.is_ready()).await.unwrap();
        world.trace().to_string()
    })
}

#[test]
fn same_seed_produces_same_cluster_trace() {
    let (first, second) = (trace_of_failover(5), trace_of_failover(5));
    let first_difference = first.lines().zip(second.lines()).position(|(a, b)| a != b);
    if let Some(line) = first_difference {
        let show = |text: &str| {
            text.lines().skip(line.saturating_sub(5)).take(10).collect::<Vec<_>>().join("\n")
        };
        panic!("line {line} differs:\n{}\n--- and\n{}", show(&first), show(&second));
    }
    assert_eq!(first.lines().count(), second.lines().count());
}
