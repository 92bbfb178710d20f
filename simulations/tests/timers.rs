//! The timers that move pods off a lost host keep running while faults of the control plane last, and start again
//! after an outage. Times are simulated.

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

use std::rc::Rc;
use std::time::Duration;

use http::Method;
use kactor_json::json;
use kactor_protocol::HostId;
use kactor_simulations::{SimCluster, SimClusterSpec, SimWorld};

use crate::full_cluster::request_leader;

const TOLERATION_SECONDS: u64 = 60;
/// The grace period, the last renewal of the Lease, and the wait of a new leader.
const NOT_READY_SECONDS_MAX: u64 = 50 + 10 + 10;

/// Starts three voters and two workers, with the pod `a` on w1.
async fn start(world: Rc<SimWorld>) -> Rc<SimCluster> {
    let cluster = SimCluster::start(world, &SimClusterSpec::new(3, 2)).await.unwrap();
    let has_account =
        || cluster.leader().and_then(|it| it.object("", "serviceaccounts", "default", "default"));
    let is_up = || has_account().is_some() && is_ready(&cluster, "w1") && is_ready(&cluster, "w2");
    cluster.wait_until("the cluster is up", is_up).await.unwrap();
    let toleration = json!({
        "key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute",
        "tolerationSeconds": TOLERATION_SECONDS,
    });
    let pod = json!({
        "metadata": {"name": "a"},
        "spec": {"nodeName": "w1", "tolerations": [toleration], "containers": [{"name": "a", "image": "a:1"}]},
    });
    let pods = "/api/v1/namespaces/default/pods";
    let created = request_leader(&cluster, Method::POST, pods, Some(&pod)).await;
    assert_eq!(created.code, 201, "{created:?}");
    cluster.world.sleep(Duration::from_secs(5)).await;
    cluster
}

fn is_ready(cluster: &SimCluster, node: &str) -> bool {
    let node = cluster.most_up_to_date().unwrap().object("", "nodes", "", node).unwrap_or_default();
    let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|it| it["type"] == "Ready" && it["status"] == "True")
}

fn is_evicted(cluster: &SimCluster) -> bool {
    let pod = cluster.most_up_to_date().unwrap().object("", "pods", "default", "a");
    pod.is_none_or(|it| !it["metadata"]["deletionTimestamp"].is_null())
}

/// Powers off w1, and from then on cuts off the host that `victim` names for two seconds in every fifteen.
async fn assert_pod_moves_in_time(cluster: &SimCluster, victim: impl Fn() -> HostId) {
    cluster.worker_host("w1").unwrap().crash().await;
    let mut not_ready_at = None;
    for second in 0..NOT_READY_SECONDS_MAX + TOLERATION_SECONDS + 15 {
        match second % 15 {
            5 => cluster.net.isolate(&victim()),
            7 => cluster.net.heal(),
            _ => {}
        }
        cluster.world.sleep(Duration::from_secs(1)).await;
        assert!(is_ready(cluster, "w2"), "the healthy host is not Ready after {second} s");
        if is_ready(cluster, "w1") {
            assert!(second < NOT_READY_SECONDS_MAX, "the lost host is still Ready");
            continue;
        }
        let since = *not_ready_at.get_or_insert(second);
        assert!(since >= 40, "the grace period was cut short at {since} s");
        if is_evicted(cluster) {
            return assert!(second >= since + TOLERATION_SECONDS, "the toleration was cut short");
        }
    }
    panic!("the pod is still on the lost host");
}

#[test]
fn pods_leave_a_lost_host_while_the_lease_keeps_lapsing() {
    SimWorld::run(1, |world| async move {
        let cluster = start(world).await;
        let mut followers = cluster.control_hosts().into_iter().filter(|it| !it.is_leader());
        let (lost, stalling) = (followers.next().unwrap(), followers.next().unwrap());
        lost.crash().await;
        assert_pod_moves_in_time(&cluster, || stalling.id().clone()).await;
    });
}

#[test]
fn pods_leave_a_lost_host_while_the_leader_keeps_changing() {
    SimWorld::run(2, |world| async move {
        let cluster = start(world).await;
        let epoch = || cluster.most_up_to_date().unwrap().store().unwrap().leader_epoch().0;
        let first_epoch = epoch();
        assert_pod_moves_in_time(&cluster, || cluster.leader().unwrap().id().clone()).await;
        assert!(epoch() >= first_epoch + 7, "each cut elects another leader");
    });
}

#[test]
fn hosts_get_a_whole_grace_period_after_an_outage_of_the_control_plane() {
    // The leader resumes in its epoch, or another one is elected.
    for is_leader_lost in [false, true] {
        SimWorld::run(3, |world| async move {
            let cluster = start(world).await;
            let (leader, worker) = (cluster.leader().unwrap(), cluster.worker_host("w1").unwrap());
            worker.kill().await;
            cluster.control_hosts().iter().for_each(|it| cluster.net.isolate(it.id()));
            cluster.world.sleep(Duration::from_secs(70)).await;
            if is_leader_lost {
                leader.crash().await;
            }
            cluster.net.heal();
            cluster.wait_until("a host leads", || cluster.leader().is_some()).await.unwrap();
            for second in 0..60 {
                if second == 40 {
                    worker.restart();
                }
                cluster.world.sleep(Duration::from_secs(1)).await;
                assert!(is_ready(&cluster, "w1") && is_ready(&cluster, "w2"), "after {second} s");
            }
            assert!(!is_evicted(&cluster));
        });
    }
}
