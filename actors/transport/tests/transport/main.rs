//! Tests two hosts' actors over real QUIC on loopback: ordering, requests, deadlines, roles, connection loss and peer
//! authorization. A host's `directory` is its list of known peers and their roles.
#![expect(clippy::unwrap_used, reason = "tests report failures by panicking")]

mod echo_actor;
mod test_hosts;

use std::time::Duration;

use kactor_protocol::frame::Rejection;
use kactor_protocol::inspection::InspectionQuery;
use kactor_protocol::message::PeerRole;
use kactor_protocol::store::Retry;
use kactor_runtime::env::HostRuntime;
use kactor_transport::{InspectTarget, Priority};

use crate::echo_actor::{WAIT_TIMEOUT, proposal, stream_data};
use crate::test_hosts::{Ca, TestHost, connected_pair, entry, host, set_peers, wait_until};

#[test]
fn messages_use_the_priority_from_the_message_table() {
    let runtime = HostRuntime::start();
    runtime
        .block_on(async {
            let (a, b) =
                connected_pair(runtime.env(), [PeerRole::Control], [PeerRole::Control]).await;
            let reply = a.echo_at("b").ask(proposal(3), a.deadline(WAIT_TIMEOUT)).await.unwrap();
            assert_eq!(reply.unwrap().revision.0, 3);
            for number in 0..5_000 {
                a.echo_at("b").tell(stream_data(number)).await.unwrap();
            }
            b.received.wait_until("all messages arrive", |it| it.tells.len() == 5_000).await;
            assert!(b.received.borrow().tells.iter().copied().eq(0..5_000), "in order, each once");
            assert_eq!(b.received.borrow().from.iter().collect::<Vec<_>>(), ["@a"]);
            let sent = |priority| {
                let status = a.transport.status();
                status
                    .iter()
                    .filter(|it| it.priority == priority)
                    .map(|it| it.sent_frames)
                    .sum::<u64>()
            };
            // The sender may count a frame after the receiver has handled it.
            wait_until("all frames are counted", async || sent(Priority::Bulk) >= 5_000).await;
            assert_eq!((sent(Priority::Latency), sent(Priority::Bulk)), (1, 5_000));
        })
        .unwrap();
}

#[test]
fn role_changes_in_directory_apply_immediately() {
    let runtime = HostRuntime::start();
    runtime
        .block_on(async {
            let (a, b) =
                connected_pair(runtime.env(), [PeerRole::Worker], [PeerRole::Control]).await;
            let error =
                a.echo_at("b").ask(proposal(1), a.deadline(WAIT_TIMEOUT)).await.unwrap_err();
            assert!(matches!(error, Rejection::NotPermitted { .. }), "{error:?}");
            set_peers(&b, &[(&a, &[PeerRole::Control])]);
            a.echo_at("b").ask(proposal(1), a.deadline(WAIT_TIMEOUT)).await.unwrap().unwrap();
            set_peers(&b, &[(&a, &[PeerRole::Worker])]);
            let error =
                a.echo_at("b").ask(proposal(1), a.deadline(WAIT_TIMEOUT)).await.unwrap_err();
            assert!(matches!(error, Rejection::NotPermitted { .. }), "{error:?}");
            assert!(b.received.borrow().peers_down.is_empty(), "the connection stayed up");
        })
        .unwrap();
}

#[test]
fn ask_times_out_at_deadline_on_live_connection() {
    let runtime = HostRuntime::start();
    runtime
        .block_on(async {
            let (a, b) =
                connected_pair(runtime.env(), [PeerRole::Control], [PeerRole::Control]).await;
            // On a busy machine the deadline can pass before the request is delivered, so repeat until one arrives.
            wait_until("a request arrives", async || {
                let short_deadline = a.deadline(Duration::from_millis(50));
                let error = a.echo_at("b").ask(proposal(0), short_deadline).await.unwrap_err();
                assert_eq!(
                    error,
                    Rejection::DeadlineExceeded,
                    "a proposal without writes gets no reply"
                );
                b.received.borrow().n_asks > 0
            })
            .await;
            wait_until("the request is no longer pending", async || {
                a.transport.status().iter().all(|it| it.pending == 0)
            })
            .await;
        })
        .unwrap();
}

#[test]
fn disconnect_notifies_watchers_and_asks_report_whether_sent() {
    let runtime = HostRuntime::start();
    runtime
        .block_on(async {
            let (a, b) =
                connected_pair(runtime.env(), [PeerRole::Control], [PeerRole::Control]).await;
            a.watch("b");
            let in_flight = a.echo_at("b").ask(proposal(0), a.deadline(WAIT_TIMEOUT));
            let disconnect = async {
                b.received.wait_until("the request arrives", |it| it.n_asks == 1).await;
                b.transport.close().await;
            };
            let (in_flight, ()) = futures::join!(in_flight, disconnect);
            let lost = in_flight.unwrap_err();
            assert!(matches!(lost, Rejection::Lost { .. }), "{lost:?}");
            assert_eq!(lost.retry(), Retry::AfterReread, "the outcome is unknown");
            a.received.wait_until("the watcher is notified", |it| it.peers_down == ["b"]).await;
            let unsent =
                a.echo_at("b").ask(proposal(1), a.deadline(WAIT_TIMEOUT)).await.unwrap_err();
            assert!(matches!(unsent, Rejection::Unreachable { .. }), "{unsent:?}");
            // Watching a host that is down notifies immediately.
            a.watch("b");
            a.received
                .wait_until("the watcher is notified again", |it| it.peers_down == ["b", "b"])
                .await;
        })
        .unwrap();
}

#[test]
fn rejects_unknown_host_until_added_to_directory() {
    let runtime = HostRuntime::start();
    runtime
        .block_on(async {
            let ca = Ca::new();
            let a = TestHost::start(runtime.env(), &ca, "a").await;
            let b = TestHost::start(runtime.env(), &ca, "b").await;
            set_peers(&a, &[(&b, &[PeerRole::Control])]);
            a.wait_for_error("this host is starting").await;
            set_peers(&b, &[]);
            a.wait_for_error("host a is not a member of the cluster").await;
            let mut errors = a.transport.status().into_iter().filter_map(|it| it.last_error);
            assert!(errors.any(|it| it.kind == kactor_transport::LinkErrorKind::NotAMember));
            assert!(b.connected_hosts().is_empty());
            set_peers(&b, &[(&a, &[PeerRole::Control])]);
            a.wait_connected("b").await;
            a.echo_at("b").ask(proposal(1), a.deadline(WAIT_TIMEOUT)).await.unwrap().unwrap();
            b.watch("a");
            set_peers(&b, &[]);
            b.received
                .wait_until("the removed host is disconnected", |it| it.peers_down == ["a"])
                .await;
        })
        .unwrap();
}

#[test]
fn rejects_name_bound_to_another_key() {
    let runtime = HostRuntime::start();
    runtime
        .block_on(async {
            let ca = Ca::new();
            let a = TestHost::start(runtime.env(), &ca, "a").await;
            let b = TestHost::start(runtime.env(), &ca, "b").await;
            set_peers(&a, &[(&b, &[PeerRole::Control])]);
            let mut bound = entry(&a, &[PeerRole::Control]);
            bound.key_hash = Some([7; 32]);
            b.directory.set([(host("a"), bound)].into());
            a.wait_for_error("the name a is bound to another host's key").await;
            b.wait_for_error("the name a is bound to another host's key").await;
            assert!(b.connected_hosts().is_empty());
            assert!(a.connected_hosts().is_empty());
        })
        .unwrap();
}

#[test]
fn hosts_find_each_other_at_each_others_addresses() {
    let runtime = HostRuntime::start();
    runtime
        .block_on(async {
            let ca = Ca::new();
            let a = TestHost::start(runtime.env(), &ca, "a").await;
            let b = TestHost::start(runtime.env(), &ca, "b").await;
            let c = TestHost::start(runtime.env(), &ca, "c").await;
            let mut stale = [&a, &b, &c].map(|it| entry(it, &[PeerRole::Control]));
            for (record, owner) in stale.iter_mut().zip([&b, &c, &a]) {
                record.address = Some(owner.transport.address());
            }
            for it in [&a, &b, &c] {
                it.directory
                    .set(["a", "b", "c"].map(host).into_iter().zip(stale.clone()).collect());
                // A host that is dialed first never dials that peer's old address, so only a probe finds who is there.
                it.start_peer_discovery();
            }
            for (from, to) in [(&a, "b"), (&b, "c"), (&c, "a")] {
                from.wait_connected(to).await;
            }
        })
        .unwrap();
}

#[test]
fn rotates_credentials_without_losing_messages() {
    let runtime = HostRuntime::start();
    runtime
        .block_on(async {
            let (a, b) =
                connected_pair(runtime.env(), [PeerRole::Control], [PeerRole::Control]).await;
            let before = a.transport.status();
            a.watch("b");
            for number in 0..2_000 {
                if number % 500 == 250 {
                    a.renew();
                    b.renew();
                }
                a.echo_at("b").tell(stream_data(number)).await.unwrap();
                let reply = a.echo_at("b").ask(proposal(1), a.deadline(WAIT_TIMEOUT)).await;
                reply.unwrap().unwrap();
            }
            b.received.wait_until("all messages arrive", |it| it.tells.len() == 2_000).await;
            assert!(b.received.borrow().tells.iter().copied().eq(0..2_000), "in order, each once");
            assert!(a.received.borrow().peers_down.is_empty(), "no connection was lost");
            let expiry = |status: &[kactor_transport::PeerConnectionStatus]| {
                status.iter().filter_map(|it| it.certificate_expiry).min().unwrap()
            };
            wait_until("the new certificates are in use", async || {
                expiry(&a.transport.status()) > expiry(&before)
            })
            .await;
        })
        .unwrap();
}

#[test]
fn host_reaches_its_own_actors_without_a_connection() {
    let runtime = HostRuntime::start();
    runtime
        .block_on(async {
            let (a, _b) =
                connected_pair(runtime.env(), [PeerRole::Control], [PeerRole::Control]).await;
            a.echo_at("a").ask(proposal(1), a.deadline(WAIT_TIMEOUT)).await.unwrap().unwrap();
        })
        .unwrap();
}

#[test]
fn rejects_credentials_of_another_host() {
    let runtime = HostRuntime::start();
    runtime
        .block_on(async {
            let ca = Ca::new();
            let error = TestHost::try_start(runtime.env(), "a", ca.pems("b")).await.err().unwrap();
            assert!(error.to_string().contains("this host is a"), "{error}");
        })
        .unwrap();
}

#[test]
fn control_host_renews_expiring_certificate_without_disconnect() {
    let runtime = HostRuntime::start();
    runtime
        .block_on(async {
            let (a, b) =
                connected_pair(runtime.env(), [PeerRole::Worker], [PeerRole::Control]).await;
            a.watch("b");
            b.start_issuer();
            let mut saved = a.start_renewal(None);
            let saved = saved.wait_for(Option::is_some).await.unwrap().clone().unwrap();
            let (from, until) = a.transport.certificate_validity();
            assert!(
                until.0 > 32_000_000_000_000,
                "the new certificate is in use: {from:?} {until:?}"
            );
            // The saved credentials work for the next start.
            TestHost::try_start(runtime.env(), "a", saved).await.unwrap().close().await;
            wait_for_peer_certificate(&b, until).await;
            assert!(a.received.borrow().peers_down.is_empty(), "no connection was lost");
            let state = a.actor_state("host-certificate").await;
            assert_eq!(
                (&state["renewed"], &state["last_error"]),
                (&1.into(), &kactor_json::Value::Null)
            );
            assert_eq!(b.actor_state("certificates").await["renewed"], 1);
        })
        .unwrap();
}

/// Waits until `test_host` sees a peer certificate that expires at `expiry`.
async fn wait_for_peer_certificate(test_host: &TestHost, expiry: kactor_protocol::Timestamp) {
    let has_new_certificate =
        || test_host.transport.status().iter().all(|it| it.certificate_expiry == Some(expiry));
    wait_until("both connections use the new certificate", async || has_new_certificate()).await;
}

#[test]
fn single_control_host_renews_its_own_certificate() {
    let runtime = HostRuntime::start();
    runtime
        .block_on(async {
            let only_host = TestHost::start(runtime.env(), &Ca::new(), "a").await;
            only_host.start_issuer();
            let saved = only_host.start_renewal(None);
            wait_until("the certificate is renewed", async || saved.borrow().is_some()).await;
            assert_eq!(only_host.actor_state("certificates").await["renewed"], 1);
        })
        .unwrap();
}

#[test]
fn rejects_renewal_for_another_key() {
    let runtime = HostRuntime::start();
    runtime
        .block_on(async {
            let (a, b) =
                connected_pair(runtime.env(), [PeerRole::Worker], [PeerRole::Control]).await;
            b.start_issuer();
            let saved = a.start_renewal(Some(rcgen::KeyPair::generate().unwrap()));
            wait_until("the renewal is rejected", async || {
                let error = a.actor_state("host-certificate").await["last_error"].to_string();
                error.contains("bound to another key")
            })
            .await;
            assert!(saved.borrow().is_none());
            assert_eq!(b.actor_state("certificates").await["renewed"], 0);
        })
        .unwrap();
}

#[test]
fn control_host_can_inspect_other_hosts_but_worker_cannot() {
    let runtime = HostRuntime::start();
    runtime
        .block_on(async {
            let (a, b) =
                connected_pair(runtime.env(), [PeerRole::Worker], [PeerRole::Control]).await;
            a.start_connections_actor();
            b.start_connections_actor();
            let all = b.inspect_hosts(InspectTarget::All, actors()).await;
            let rows = all["Actors"]["actors"].as_array().unwrap();
            // The two hosts share an `Env`, so the background work of both is listed under one.
            let seen: Vec<_> = rows
                .iter()
                .filter(|it| it["kind"] != "Task" && it["kind"] != "Pump")
                .map(|it| format!("{}@{}", it["address"]["name"], it["host"]).replace('"', ""))
                .collect();
            // `links` is the registered name of the connections actor.
            assert_eq!(seen, ["echo@a", "echo@b", "links@a", "links@b"]);
            let actor = kactor_protocol::ActorName::new("links").unwrap();
            let inspect = InspectionQuery::Inspect { actor };
            let one = b.inspect_hosts(InspectTarget::One(host("a")), inspect).await;
            let state = one["Inspect"]["report"]["state"].as_str().unwrap();
            let state: kactor_json::Value = serde_json::from_str(state).unwrap();
            assert_eq!(state["host"], "a");
            let connections = state["links"].as_array().unwrap();
            assert!(
                connections.iter().all(|it| it["host"] == "b" && it["live"] == true),
                "{state}"
            );
            assert_eq!(connections.len(), 2);
            // A control host rejects a worker's inspection request, whose wire name is `LookInside`.
            let error = a.inspect_hosts(InspectTarget::One(host("b")), actors()).await;
            let reason = error["unanswered"][0]["why"].as_str().unwrap();
            assert!(reason.contains("is not permitted to send LookInside"), "{error}");
            let unknown = b.inspect_hosts(InspectTarget::One(host("missing")), actors()).await;
            let reason = unknown["unanswered"][0]["why"].as_str().unwrap();
            assert!(reason.starts_with("host not found; known hosts: "), "{reason}");
        })
        .unwrap();
}

fn actors() -> InspectionQuery {
    InspectionQuery::Actors { prefix: String::new(), limit: 100 }
}
