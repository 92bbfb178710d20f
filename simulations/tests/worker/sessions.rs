//! Sessions: authorization, failover to another control host, and heartbeat forwarding to the leader.
//!
//! A session is a node's channel to one control host, which carries its API requests, watches and heartbeats.

use std::rc::Rc;
use std::time::Duration;

use kactor_json::Value;
use kactor_protocol::frame::Rejection;
use kactor_protocol::message::PeerRole;
use kactor_protocol::node::{
    ApiTarget, ApiVerb, CallApi, Heartbeat, OpenSession, OpenSessionError,
};
use kactor_protocol::node_calls::{BackupCall, PollIngress};
use kactor_protocol::{ActorAddress, ActorName, Incarnation, Timestamp};
use kactor_runtime::ActorSystem;

use crate::worker::failing_host_actor;
use crate::worker::harness::{self, WAIT_TIMEOUT, WorkerCluster, host, state_of};

/// Returns the control host with which the worker has its session. `uplink` is the worker's session client actor.
async fn session_host(system: &ActorSystem) -> String {
    state_of(system, "uplink").await["session"].as_str().unwrap_or_default().to_owned()
}

fn other_control_host(name: &str) -> &'static str {
    if name == "c1" { "c2" } else { "c1" }
}

#[test]
fn worker_runs_pods_through_one_session() {
    harness::run(1, |cluster| async move {
        let controls =
            [cluster.start_control_host("c1", None), cluster.start_control_host("c2", Some("c1"))];
        let worker = cluster.start_ready_worker("w1").await;
        cluster.create_pod("web", "w1").await;
        cluster.wait_until("the pod runs", || cluster.is_pod_running("web")).await;
        let mut open = Vec::new();
        for control in &controls {
            let state = state_of(&control.system, "sessions").await;
            open.extend(state["open"].as_array().unwrap().clone());
        }
        assert_eq!(open, [Value::from("w1")], "exactly one control host has a session");
        cluster.delete("pods", "web").await;
        cluster.wait_until("the pod is gone", || cluster.get("pods", "web").is_none()).await;
        assert_eq!(worker.n_sandboxes().await, 0);
    });
}

/// Breaks the connection to the worker's control host and returns the name of the other control host.
async fn disconnect_session_host(cluster: &Rc<WorkerCluster>, worker: &ActorSystem) -> String {
    let first = session_host(worker).await;
    cluster.net.partition_and_reset(&host("w1"), &host(&first));
    other_control_host(&first).to_owned()
}

#[test]
fn worker_fails_over_within_a_second_without_missing_changes() {
    for seed in 1..=5 {
        harness::run(seed, |cluster| async move {
            let _controls = [
                cluster.start_control_host("c1", None),
                cluster.start_control_host("c2", Some("c1")),
            ];
            let worker = cluster.start_ready_worker("w1").await;
            for name in ["kept", "deleted"] {
                cluster.create_pod(name, "w1").await;
                cluster.wait_until("the pod runs", || cluster.is_pod_running(name)).await;
            }
            let remaining = disconnect_session_host(&cluster, &worker.system).await;
            let lost_at = cluster.world.now();
            cluster.delete("pods", "deleted").await;
            cluster.create_pod("created", "w1").await;
            while session_host(&worker.system).await != remaining {
                cluster.world.sleep(Duration::from_millis(10)).await;
                assert!(cluster.world.now() - lost_at < Duration::from_secs(1), "seed {seed}");
            }
            cluster.wait_until("the new pod runs", || cluster.is_pod_running("created")).await;
            cluster
                .wait_until("the deleted pod is gone", || cluster.get("pods", "deleted").is_none())
                .await;
            assert!(cluster.is_pod_running("kept"));
            assert_eq!(worker.n_sandboxes().await, 2);
        });
    }
}

#[test]
fn worker_detects_unresponsive_control_host() {
    harness::run(7, |cluster| async move {
        let _controls =
            [cluster.start_control_host("c1", None), cluster.start_control_host("c2", Some("c1"))];
        let worker = cluster.start_ready_worker("w1").await;
        let first = session_host(&worker.system).await;
        // Messages are dropped, but neither side sees the connection break.
        cluster.net.partition_pair(&host("w1"), &host(&first));
        cluster.create_pod("web", "w1").await;
        cluster.wait_until("the pod runs", || cluster.is_pod_running("web")).await;
        assert_eq!(session_host(&worker.system).await, other_control_host(&first));
    });
}

#[test]
fn worker_leaves_control_host_that_only_returns_server_errors() {
    for seed in 1..=3 {
        harness::run(seed, |cluster| async move {
            let failing = cluster.start_actor_system("c1", 1, PeerRole::Control);
            failing_host_actor::start(&failing, "w1");
            let worker = cluster.start_worker("w1", 1);
            while session_host(&worker.system).await != "c1" {
                cluster.world.sleep(Duration::from_millis(10)).await;
            }
            // No other control host is available, so the worker keeps the failing one.
            cluster.world.sleep(Duration::from_secs(20)).await;
            assert_eq!(session_host(&worker.system).await, "c1");
            let _healthy = cluster.start_control_host("c2", None);
            cluster.wait_until("the node registers", || cluster.get("nodes", "w1").is_some()).await;
            assert_eq!(session_host(&worker.system).await, "c2");
        });
    }
}

#[test]
fn stale_session_stops_with_its_watches() {
    harness::run(8, |cluster| async move {
        let controls =
            [cluster.start_control_host("c1", None), cluster.start_control_host("c2", Some("c1"))];
        let worker = cluster.start_ready_worker("w1").await;
        let first = session_host(&worker.system).await;
        cluster.net.partition_pair(&host("w1"), &host(&first));
        cluster.create_pod("web", "w1").await;
        cluster.wait_until("the pod runs", || cluster.is_pod_running("web")).await;
        cluster.net.heal();
        let previous_host = controls.iter().find(|it| it.system.host().as_str() == first).unwrap();
        cluster.world.sleep(Duration::from_secs(30)).await;
        assert_eq!(
            state_of(&previous_host.system, "sessions").await["open"],
            kactor_json::json!([])
        );
        assert_eq!(state_of(&previous_host.system, "session/w1").await, Value::Null);
        cluster.delete("pods", "web").await;
        cluster.wait_until("the pod is gone", || cluster.get("pods", "web").is_none()).await;
        assert_eq!(
            session_host(&worker.system).await,
            other_control_host(&first),
            "the worker keeps its new session"
        );
    });
}

#[test]
fn worker_without_control_hosts_keeps_pods_and_reconnects() {
    harness::run(9, |cluster| async move {
        let _controls =
            [cluster.start_control_host("c1", None), cluster.start_control_host("c2", Some("c1"))];
        let worker = cluster.start_ready_worker("w1").await;
        cluster.create_pod("running", "w1").await;
        cluster.wait_until("the pod runs", || cluster.is_pod_running("running")).await;
        for control in ["c1", "c2"] {
            cluster.net.partition_and_reset(&host("w1"), &host(control));
        }
        cluster.create_pod("pending", "w1").await;
        cluster.world.sleep(Duration::from_secs(300)).await;
        assert_eq!(
            worker.n_sandboxes().await,
            1,
            "a disconnected node must not terminate its pods"
        );
        assert!(!cluster.is_pod_running("pending"));
        cluster.net.heal();
        cluster.wait_until("the pending pod runs", || cluster.is_pod_running("pending")).await;
        assert_eq!(worker.n_sandboxes().await, 2);
    });
}

#[test]
fn restarted_worker_gets_new_session() {
    harness::run(10, |cluster| async move {
        let _controls =
            [cluster.start_control_host("c1", None), cluster.start_control_host("c2", Some("c1"))];
        let first = cluster.start_ready_worker("w1").await;
        cluster.net.detach(&host("w1"));
        first.system.stop_all().await;
        let second = cluster.start_worker("w1", 2);
        cluster.create_pod("web", "w1").await;
        cluster.wait_until("the pod runs", || cluster.is_pod_running("web")).await;
        assert_eq!(second.n_sandboxes().await, 1);
    });
}

fn get_node(name: &str) -> CallApi {
    let target = ApiTarget {
        group: String::new(),
        version: "v1".to_owned(),
        resource: "nodes".to_owned(),
        subresource: None,
        namespace: None,
        name: Some(name.to_owned()),
    };
    CallApi { verb: ApiVerb::Get, target, options: vec![], body: Default::default() }
}

fn address(host_name: &str, actor: &str) -> ActorAddress {
    let name = ActorName::new(actor).unwrap();
    ActorAddress { host: host(host_name), name, incarnation: Incarnation::default() }
}

#[test]
fn host_can_only_use_its_own_session() {
    harness::run(11, |cluster| async move {
        let control = cluster.start_control_host("c1", None);
        cluster.control_hosts.send_replace(vec![host("c1")]);
        let _worker = cluster.start_ready_worker("w1").await;
        let other_worker = cluster.start_ready_worker("w2").await.system;
        let deadline = other_worker.deadline(WAIT_TIMEOUT);

        let request = OpenSession { node: "w1".to_owned(), incarnation: Incarnation(9) };
        let sessions = other_worker.remote_request_sender::<OpenSession>(address("c1", "sessions"));
        let error = sessions.ask(request, deadline).await.unwrap().unwrap_err();
        assert!(matches!(error, OpenSessionError::OtherNode { .. }), "{error}");

        let session = other_worker.remote_request_sender::<CallApi>(address("c1", "session/w1"));
        let error = session.ask(get_node("w1"), deadline).await.unwrap_err();
        assert!(matches!(error, Rejection::NotPermitted { .. }), "{error}");

        let backups = other_worker.remote_request_sender::<BackupCall>(address("c1", "session/w1"));
        let error = backups.ask(BackupCall::ReadKey, deadline).await.unwrap_err();
        assert!(matches!(error, Rejection::NotPermitted { .. }), "{error}");
        let polls = other_worker.remote_request_sender::<PollIngress>(address("c1", "session/w1"));
        let error = polls.ask(PollIngress { poll: "{}".into() }, deadline).await.unwrap_err();
        assert!(matches!(error, Rejection::NotPermitted { .. }), "{error}");

        let own_session =
            other_worker.remote_request_sender::<CallApi>(address("c1", "session/w2"));
        let reply = own_session.ask(get_node("w2"), deadline).await.unwrap().unwrap();
        assert_eq!(reply.code, 200);

        let heartbeat = Heartbeat { at: Timestamp(1), sequence: 4711 };
        let before = state_of(&control.system, "session/w1").await["last_heartbeat"].clone();
        other_worker
            .remote_recipient::<Heartbeat>(address("c1", "session/w1"))
            .tell(heartbeat)
            .await
            .unwrap();
        cluster.world.sleep(Duration::from_millis(1)).await;
        let after = state_of(&control.system, "session/w1").await["last_heartbeat"].clone();
        assert_eq!(before, after, "another host must not send heartbeats for this node");
    });
}

#[test]
fn heartbeats_are_forwarded_to_leader_until_node_stops() {
    harness::run(12, |cluster| async move {
        let leader = cluster.start_control_host("c1", None);
        let follower = cluster.start_control_host("c2", Some("c1"));
        cluster.control_hosts.send_replace(vec![host("c2")]);
        let worker = cluster.start_ready_worker("w1").await;
        cluster
            .wait_until("the leader has received a heartbeat", || {
                leader.heartbeats.last_heartbeat("w1").is_some()
            })
            .await;
        let lag = || {
            let (on_leader, on_follower) =
                (leader.heartbeats.last_heartbeat("w1"), follower.heartbeats.last_heartbeat("w1"));
            on_follower.unwrap().saturating_sub(on_leader.unwrap())
        };
        cluster.world.sleep(Duration::from_secs(20)).await;
        assert!(lag() <= Duration::from_secs(6), "{:?}", lag());
        let lease = kactor_protocol::store::Key::new(
            "coordination.k8s.io",
            "leases",
            "kube-node-lease",
            "w1",
        );
        let lease = lease.unwrap();
        cluster
            .wait_until("the leader has created the Lease", || {
                cluster.api.store().get(&lease).is_some()
            })
            .await;

        cluster.net.partition_and_reset(&host("c1"), &host("c2"));
        cluster.world.sleep(Duration::from_secs(20)).await;
        let last_seen = leader.heartbeats.last_heartbeat("w1").unwrap();
        cluster.net.heal();
        cluster
            .wait_until("heartbeats are forwarded again", || {
                leader.heartbeats.last_heartbeat("w1").unwrap() > last_seen
            })
            .await;

        cluster.net.detach(&host("w1"));
        worker.system.stop_all().await;
        cluster.world.sleep(Duration::from_secs(20)).await;
        let last_seen = leader.heartbeats.last_heartbeat("w1");
        cluster.world.sleep(Duration::from_secs(60)).await;
        assert_eq!(
            leader.heartbeats.last_heartbeat("w1"),
            last_seen,
            "the last heartbeat of a stopped node must not advance"
        );
    });
}
