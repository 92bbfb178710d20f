//! How fast traffic and pods leave a failed host, and the faults after which they must stay. Most clusters have
//! `--failover fast`, which has the smallest margins. Times are simulated.

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use http::Method;
use kactor_json::{Value, json};
use kactor_protocol::HostId;
use kactor_simulations::{SimCluster, SimClusterSpec, SimWorld};

use crate::full_cluster::{DEPLOYMENTS, deployment, request_leader};

const SERVICES: &str = "/api/v1/namespaces/default/services";
const WORKERS: [&str; 4] = ["w1", "w2", "w3", "w4"];

fn id(name: &str) -> HostId {
    HostId::new(name).unwrap()
}

/// Starts the load balancer `web` with a pod on each worker, and the StatefulSet `db` with one pod on w1.
async fn start(world: Rc<SimWorld>, n_control: usize) -> Rc<SimCluster> {
    let spec = SimClusterSpec { has_fast_failover: true, ..SimClusterSpec::new(n_control, 4) };
    start_with(world, &spec).await
}

async fn start_with(world: Rc<SimWorld>, spec: &SimClusterSpec) -> Rc<SimCluster> {
    let cluster = SimCluster::start(world, spec).await.unwrap();
    let db = json!({
        "metadata": {"name": "db"},
        "spec": {
            "selector": {"matchLabels": {"app": "db"}},
            "template": {
                "metadata": {"labels": {"app": "db"}},
                "spec": {"nodeName": "w1", "containers": [{"name": "a", "image": "db:1"}]},
            },
        },
    });
    let service = |name: &str, kind: &str| json!({"metadata": {"name": name}, "spec": {"type": kind, "selector": {"app": name}, "ports": [{"port": 80}]}});
    for (path, object) in [
        (DEPLOYMENTS, deployment(4)),
        ("/apis/apps/v1/namespaces/default/statefulsets", db),
        (SERVICES, service("web", "LoadBalancer")),
        (SERVICES, service("db", "ClusterIP")),
    ] {
        let created = request_leader(&cluster, Method::POST, path, Some(&object)).await;
        assert_eq!(created.code, 201, "{created:?}");
    }
    let is_ready = || endpoints(&cluster, "web") == WORKERS && endpoints(&cluster, "db") == ["w1"];
    cluster.wait_until("each worker serves", is_ready).await.unwrap();
    cluster.world.sleep(Duration::from_secs(5)).await;
    cluster
}

fn objects(cluster: &SimCluster, group: &str, resource: &str) -> Vec<Value> {
    cluster.most_up_to_date().unwrap().objects(group, resource)
}

/// The nodes of the Service's ready endpoints, sorted.
fn endpoints(cluster: &SimCluster, service: &str) -> Vec<String> {
    let mut nodes = Vec::new();
    for slice in objects(cluster, "discovery.k8s.io", "endpointslices") {
        if slice["metadata"]["labels"]["kubernetes.io/service-name"] == service {
            let all = slice["endpoints"].as_array().into_iter().flatten();
            let ready = all.filter(|it| it["conditions"]["ready"] == true);
            nodes.extend(ready.map(|it| it["nodeName"].as_str().unwrap().to_owned()));
        }
    }
    nodes.sort();
    nodes
}

fn n_load_balancer_addresses(cluster: &SimCluster) -> usize {
    let web = cluster.most_up_to_date().unwrap().object("", "services", "default", "web").unwrap();
    web["status"]["loadBalancer"]["ingress"].as_array().into_iter().flatten().count()
}

/// The UIDs of the pods that are not being deleted.
fn pods(cluster: &SimCluster) -> BTreeSet<String> {
    let all = objects(cluster, "", "pods").into_iter();
    let live = all.filter(|it| it["metadata"]["deletionTimestamp"].is_null());
    live.map(|it| it["metadata"]["uid"].to_string()).collect()
}

/// Checks for this long that no endpoint is taken out and no pod is evicted.
async fn assert_undisturbed(cluster: &SimCluster, seconds: u32, fault: &str) {
    let before = pods(cluster);
    for _ in 0..seconds * 4 {
        cluster.world.sleep(Duration::from_millis(250)).await;
        assert_eq!(endpoints(cluster, "web"), WORKERS, "{fault}");
    }
    assert_eq!(pods(cluster), before, "{fault}");
}

#[test]
fn traffic_and_stateless_pods_leave_a_host_without_power() {
    for (seed, is_leader_lost) in [(1, false), (2, true)] {
        SimWorld::run(seed, |world| async move {
            let cluster = start(world.clone(), 3).await;
            let db = || {
                cluster.most_up_to_date().unwrap().object("", "pods", "default", "db-0").unwrap()
            };
            let (db_uid, n_addresses) =
                (db()["metadata"]["uid"].clone(), n_load_balancer_addresses(&cluster));
            let lost_at = world.now();
            cluster.worker_host("w1").unwrap().crash().await;
            if is_leader_lost {
                cluster.leader().unwrap().crash().await;
            }
            let has_moved = || {
                endpoints(&cluster, "web") == WORKERS[1..]
                    && n_load_balancer_addresses(&cluster) == n_addresses - 1
            };
            cluster.wait_until("traffic has left w1", has_moved).await.unwrap();
            let traffic = world.now() - lost_at;
            assert_eq!(endpoints(&cluster, "db"), ["w1"], "the last endpoint stays");
            cluster
                .wait_until("the pod is replaced", || endpoints(&cluster, "web").len() == 4)
                .await
                .unwrap();
            let replaced = world.now() - lost_at;
            println!("traffic: {traffic:?}, pod: {replaced:?}");
            assert!(traffic.as_secs() < 5 && replaced.as_secs() < 15, "{traffic:?} {replaced:?}");

            world.sleep(Duration::from_secs(20)).await;
            assert!(
                db()["metadata"]["deletionTimestamp"].is_null(),
                "a stateful pod keeps its toleration"
            );
            cluster.worker_host("w1").unwrap().restart();
            let is_back = || {
                n_load_balancer_addresses(&cluster) == n_addresses
                    && endpoints(&cluster, "db") == ["w1"]
            };
            cluster.wait_until("w1 serves again", is_back).await.unwrap();
            assert_eq!(db()["metadata"]["uid"], db_uid);
        });
    }
}

#[test]
fn a_rebooted_host_gets_traffic_only_after_it_has_reported_its_pods() {
    SimWorld::run(7, |world| async move {
        let cluster = start_with(world, &SimClusterSpec::new(3, 4)).await;
        let worker = cluster.worker_host("w2").unwrap();
        let has_traffic = || endpoints(&cluster, "web").contains(&"w2".to_owned());
        worker.crash().await;
        cluster.wait_until("traffic has left w2", || !has_traffic()).await.unwrap();
        worker.connect();
        for _ in 0..100 {
            cluster.world.sleep(Duration::from_millis(250)).await;
            assert!(!has_traffic(), "the node has not started yet");
        }
        worker.start_node();
        cluster.wait_within(Duration::from_secs(20), "w2 serves", has_traffic).await.unwrap();
        let pod =
            objects(&cluster, "", "pods").into_iter().find(|it| it["spec"]["nodeName"] == "w2");
        let container = &pod.unwrap()["status"]["containerStatuses"][0];
        assert_eq!((&container["restartCount"], &container["ready"]), (&json!(1), &json!(true)));
    });
}

#[test]
fn hosts_whose_pods_still_serve_keep_their_traffic_and_pods() {
    SimWorld::run(3, |world| async move {
        let cluster = start(world, 3).await;
        let worker = cluster.worker_host("w1").unwrap();
        worker.kill().await;
        assert_undisturbed(&cluster, 30, "kactor is stopped").await;
        worker.restart();
        assert_undisturbed(&cluster, 5, "kactor starts").await;

        cluster.net.add_host_latency(&id("w2"), Duration::from_millis(700));
        assert_undisturbed(&cluster, 10, "a slow host").await;
        cluster.net.heal();
        cluster.net.isolate(&id("w2"));
        assert_undisturbed(&cluster, 1, "a short pause of the whole host").await;
        cluster.net.heal();

        let leader = cluster.leader().unwrap();
        cluster.net.partition_pair(leader.id(), &id("w3"));
        assert_undisturbed(&cluster, 15, "only the leader does not reach w3").await;
        cluster.net.heal();
        cluster.net.isolate(leader.id());
        assert_undisturbed(&cluster, 15, "the leader is cut off").await;
        cluster.net.heal();
        assert_undisturbed(&cluster, 5, "the former leader is back").await;

        let leader = cluster.leader().unwrap();
        leader.kill().await;
        assert_undisturbed(&cluster, 5, "the leader restarts").await;
        leader.restart().await;
        assert_undisturbed(&cluster, 10, "the leader has restarted").await;
    });
}

#[test]
fn traffic_leaves_a_host_that_a_follower_lost_long_ago() {
    SimWorld::run(6, |world| async move {
        let cluster = start(world, 3).await;
        let leader = cluster.leader().unwrap();
        let follower = ["c1", "c2"].map(id).into_iter().find(|it| it != leader.id()).unwrap();
        cluster.net.partition_pair(&follower, &id("w2"));
        assert_undisturbed(&cluster, 70, "only a follower does not reach w2").await;
        cluster.worker_host("w2").unwrap().crash().await;
        cluster.world.sleep(Duration::from_secs(5)).await;
        assert_eq!(endpoints(&cluster, "web"), ["w1", "w3", "w4"]);
    });
}

#[test]
fn nothing_moves_when_most_hosts_vanish_at_once() {
    SimWorld::run(4, |world| async move {
        let cluster = start(world, 1).await;
        WORKERS[1..].iter().for_each(|it| cluster.net.partition_pair(&id("c1"), &id(it)));
        assert_undisturbed(&cluster, 30, "three of five hosts are cut off").await;
    });
}

#[test]
fn a_longer_pause_moves_traffic_but_no_pod() {
    SimWorld::run(5, |world| async move {
        let cluster = start(world, 1).await;
        let before = pods(&cluster);
        cluster.net.isolate(&id("w2"));
        cluster
            .wait_until("w2 is suspected", || endpoints(&cluster, "web").len() == 3)
            .await
            .unwrap();
        cluster.world.sleep(Duration::from_secs(1)).await;
        cluster.net.heal();
        cluster
            .wait_until("w2 serves again", || endpoints(&cluster, "web") == WORKERS)
            .await
            .unwrap();
        assert_undisturbed(&cluster, 15, "w2 is back").await;
        assert_eq!(pods(&cluster), before);
    });
}
