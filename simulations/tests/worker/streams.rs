//! Reading pod logs from a worker, through control hosts with and without the node's session.
//!
//! A session is a node's channel to one control host, which carries its API requests, watches and heartbeats.

use std::time::Duration;

use futures::StreamExt;
use kactor_streams::node_streams::{NodeStreams, StreamError};

use crate::worker::harness::{self, host, log_request, state_of};

#[test]
fn every_control_host_can_read_pod_logs() {
    harness::run(21, |cluster| async move {
        let controls =
            [cluster.start_control_host("c1", None), cluster.start_control_host("c2", Some("c1"))];
        let worker = cluster.start_ready_worker("w1").await;
        cluster.create_pod("web", "w1").await;
        cluster.wait_until("the pod runs", || cluster.is_pod_running("web")).await;
        for control in &controls {
            let log = control.streams.open_logs(log_request("w1", "web", false)).await.unwrap();
            let chunks: Vec<_> = log.map(|it| it.unwrap()).collect().await;
            let text = String::from_utf8(chunks.concat()).unwrap();
            assert_eq!(text, "a is a simulation of busybox\n");
        }
        let no_pod = controls[0].streams.open_logs(log_request("w1", "missing", false)).await;
        assert!(matches!(no_pod, Err(StreamError::NotFound { .. })));
        assert_eq!(state_of(&worker.system, "node-streams").await["open"], 0);
    });
}

#[test]
fn silent_stream_closes_on_both_sides_once_its_client_is_gone() {
    harness::run(24, |cluster| async move {
        let control = cluster.start_control_host("c1", None);
        let worker = cluster.start_ready_worker("w1").await;
        cluster.create_pod("web", "w1").await;
        cluster.wait_until("the pod runs", || cluster.is_pod_running("web")).await;
        let mut log = control.streams.open_logs(log_request("w1", "web", true)).await.unwrap();
        log.next().await.unwrap().unwrap();
        cluster.world.sleep(Duration::from_secs(12)).await;
        assert_eq!(state_of(&control.system, "streams").await["open"], 1);
        assert_eq!(state_of(&worker.system, "node-streams").await["open"], 1);

        drop(log);
        cluster.world.sleep(Duration::from_secs(12)).await;
        assert_eq!(state_of(&control.system, "streams").await["open"], 0);
        assert_eq!(state_of(&worker.system, "node-streams").await["open"], 0);
    });
}

#[test]
fn unreachable_node_error_has_node_and_reason() {
    harness::run(22, |cluster| async move {
        let control = cluster.start_control_host("c1", None);
        let opened = control.streams.open_logs(log_request("w9", "web", false)).await;
        let Err(StreamError::NodeUnreachable { node, reason: message }) = opened else {
            panic!("expected NodeUnreachable")
        };
        assert_eq!(node, "w9");
        assert!(
            message.contains("w9") && message.contains("no connection to the host"),
            "{message}"
        );
    });
}

#[test]
fn lost_connection_closes_stream_on_both_sides_with_reason() {
    harness::run(23, |cluster| async move {
        let control = cluster.start_control_host("c1", None);
        let worker = cluster.start_ready_worker("w1").await;
        cluster.create_pod("web", "w1").await;
        cluster.wait_until("the pod runs", || cluster.is_pod_running("web")).await;
        let mut log = control.streams.open_logs(log_request("w1", "web", true)).await.unwrap();
        assert_eq!(&log.next().await.unwrap().unwrap()[..], b"a is a simulation of busybox\n");
        assert_eq!(state_of(&worker.system, "node-streams").await["open"], 1);

        cluster.net.partition_and_reset(&host("c1"), &host("w1"));
        let error = log.next().await.unwrap().unwrap_err();
        let StreamError::Failed(message) = error else { panic!("{error:?}") };
        assert!(message.starts_with("the connection to node w1 was lost"), "{message}");
        assert!(log.next().await.is_none());
        cluster.world.sleep(Duration::from_secs(1)).await;
        assert_eq!(state_of(&worker.system, "node-streams").await["open"], 0);
        assert_eq!(state_of(&control.system, "streams").await["open"], 0);

        cluster.net.heal();
        let is_connected = || cluster.net.is_connected(&host("c1"), &host("w1"));
        cluster.wait_until("the connection is restored", is_connected).await;
        let reopened = control.streams.open_logs(log_request("w1", "web", false)).await;
        assert!(reopened.is_ok(), "a new stream works once the connection is restored");
    });
}
