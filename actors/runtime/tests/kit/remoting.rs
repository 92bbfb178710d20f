//! Tests with two hosts over an in-memory transport: remote references, permissions and typed errors.

use std::sync::Arc;

use bytes::Bytes;
use kactor_protocol::frame::{ActorEndpoint, Frame, FrameHeader, FrameKind, PROTOCOL_VERSION};
use kactor_protocol::inspection::InspectionQuery;
use kactor_protocol::message::{Message, PeerIdentity, PeerRole};
use kactor_protocol::store::{Key, Propose, Write};
use kactor_protocol::{
    ActorAddress, EnvelopeId, HostId, Incarnation, MessageTypeId, Revision, TraceId, codec,
};
use kactor_runtime::env::{BoxFuture, HostRuntime};
use kactor_runtime::prelude::*;
use kactor_runtime::{LocalDelivery, Transport};
use parking_lot::Mutex;

use crate::test_actor::*;

/// Delivers frames to the other system immediately. `from` is the identity that the other side sees.
#[derive(Clone)]
struct MemoryTransport {
    from: PeerIdentity,
    to: Arc<Mutex<Option<ActorSystem>>>,
}

impl MemoryTransport {
    fn receive(&self, frame: Bytes) -> BoxFuture<Option<Bytes>> {
        let to = self.to.lock().clone();
        to.map_or_else(
            || Box::pin(std::future::ready(None)) as _,
            |it| it.receive(&self.from, frame),
        )
    }
}

impl Transport for MemoryTransport {
    fn tell(&self, _: &HostId, frame: Bytes) -> BoxFuture<Result<(), Rejection>> {
        let received = self.receive(frame);
        Box::pin(async move {
            received.await;
            Ok(())
        })
    }

    fn ask(&self, to: &HostId, frame: Bytes) -> BoxFuture<Result<Bytes, Rejection>> {
        let (received, host) = (self.receive(frame), to.to_string());
        Box::pin(async move {
            received.await.ok_or(Rejection::Unreachable { host, reason: "disconnected".into() })
        })
    }
}

fn peer(host: &str, roles: &[PeerRole]) -> PeerIdentity {
    PeerIdentity { host: HostId::new(host).unwrap(), roles: roles.to_vec() }
}

/// Returns the actor systems of hosts `n1` and `n2`. `n1` has a transport to `n2` and authenticates with `roles`.
fn two_hosts(runtime: &HostRuntime, roles: &[PeerRole]) -> (ActorSystem, ActorSystem) {
    let remote_system = new_system(runtime.env(), "n2", LocalDelivery::ByValue);
    let to = Arc::new(Mutex::new(Some(remote_system.clone())));
    let transport = Arc::new(MemoryTransport { from: peer("n1", roles), to });
    let (env, host) = (runtime.env().clone(), HostId::new("n1").unwrap());
    let local =
        ActorSystem::with_transport(env, host, Incarnation(1), LocalDelivery::ByValue, transport);
    (local, remote_system)
}

fn propose(n_writes: usize) -> Propose {
    let touch = |n| Write::Touch { key: Key::new("", "pods", "a", &format!("p{n}")).unwrap() };
    let writes = (0..n_writes).map(touch).collect();
    Propose { leader_epoch: None, guards: Vec::new(), writes, trace: TraceId(1) }
}

#[test]
fn remote_ask_works_like_local_ask() {
    let runtime = HostRuntime::start();
    let (local, remote_system) = two_hosts(&runtime, &[PeerRole::Control]);
    let (actor, handle) = start_default_actor(&remote_system, 8);
    actor.accept_remote_asks::<Propose>();
    let remote = local.remote::<TestActor>(actor.address().clone());
    let request = remote.ask(propose(3), local.deadline(TIMEOUT));
    let reply = runtime.block_on(kactor_runtime::traced(TraceId(9), request)).unwrap();
    assert_eq!(reply.unwrap().unwrap().revision, Revision(3));
    let line = &handle.lines()[1];
    assert!(line.starts_with("propose from @n1 trace"), "the authenticated host is named: {line}");
}

#[test]
fn type_erased_handles_reach_remote_actor_by_address() {
    let runtime = HostRuntime::start();
    let (local, remote_system) = two_hosts(&runtime, &[PeerRole::Control]);
    let (actor, handle) = start_default_actor(&remote_system, 8);
    actor.accept_remote_asks::<Propose>();
    let any_incarnation = ActorAddress { incarnation: Incarnation(0), ..actor.address().clone() };
    let request = local.remote_request_sender::<Propose>(any_incarnation.clone());
    let reply = runtime.block_on(request.ask(propose(3), local.deadline(TIMEOUT))).unwrap();
    assert_eq!(reply.unwrap().unwrap().revision, Revision(3));
    actor.accept_remote_tells::<Propose>();
    let sent = local.remote_recipient::<Propose>(any_incarnation).tell(propose(1));
    runtime.block_on(sent).unwrap().unwrap();
    let (system, observed) = (remote_system.clone(), handle.clone());
    let sent = async move { wait_until(&system, async || observed.lines().len() == 3).await };
    runtime.block_on(sent).unwrap();
    assert_eq!(handle.lines()[2], "propose (tell) from @n1");
}

#[test]
fn remote_errors_are_typed() {
    let runtime = HostRuntime::start();
    let (local, remote_system) = two_hosts(&runtime, &[PeerRole::Control]);
    let (actor, _) = start_default_actor(&remote_system, 8);
    let ask = |address: &ActorAddress| {
        let request =
            local.remote::<TestActor>(address.clone()).ask(propose(1), local.deadline(TIMEOUT));
        runtime.block_on(request).unwrap().map(drop).unwrap_err()
    };
    let not_accepted = ask(actor.address());
    assert!(matches!(not_accepted, Rejection::NotHandled { .. }), "{not_accepted:?}");
    actor.accept_remote_asks::<Propose>();
    let stale_incarnation = ActorAddress { incarnation: Incarnation(1), ..actor.address().clone() };
    let unknown_actor = ActorAddress { name: actor_name("missing"), ..actor.address().clone() };
    for address in [stale_incarnation, unknown_actor] {
        let error = ask(&address);
        assert!(matches!(error, Rejection::NoSuchActor { .. }), "{error:?}");
    }
}

#[test]
fn local_only_message_is_not_sent_to_other_host() {
    let runtime = HostRuntime::start();
    let (local, remote_system) = two_hosts(&runtime, &[PeerRole::Control]);
    let (actor, _) = start_default_actor(&remote_system, 8);
    let remote = local.remote::<TestActor>(actor.address().clone());
    let error = runtime.block_on(remote.tell(log_message("x"))).unwrap().unwrap_err();
    assert!(matches!(error, Rejection::NotHandled { .. }), "{error:?}");
}

fn frame(message: MessageTypeId, body: &'static [u8]) -> Bytes {
    let header = FrameHeader {
        message,
        kind: FrameKind::Ask,
        id: EnvelopeId(5),
        trace: TraceId(6),
        cause: EnvelopeId(0),
        timeout_ms: 60_000,
        to: Some(ActorEndpoint { name: actor_name("probe"), incarnation: Incarnation(0) }),
        from: None,
    };
    Frame { header, body: Bytes::from_static(body) }.encode().unwrap()
}

/// Delivers a raw frame and returns the error that it is rejected with.
fn rejection_for(
    runtime: &HostRuntime,
    system: &ActorSystem,
    peer: &PeerIdentity,
    frame: Bytes,
) -> Rejection {
    let reply = runtime.block_on(system.receive(peer, frame)).unwrap().unwrap();
    let reply = Frame::decode(reply).unwrap();
    assert_eq!(reply.header.kind, FrameKind::Rejection);
    codec::decode(&reply.body).unwrap()
}

#[test]
fn permission_and_existence_are_checked_before_decoding_body() {
    let runtime = HostRuntime::start();
    let system = new_system(runtime.env(), "n2", LocalDelivery::ByValue);
    let (actor, handle) = start_default_actor(&system, 8);
    actor.accept_remote_asks::<Propose>();
    let garbage = b"\xff\xff\xff";
    let (control, worker) = (peer("n1", &[PeerRole::Control]), peer("n1", &[PeerRole::Worker]));
    let error = rejection_for(&runtime, &system, &control, frame(Propose::ID, garbage));
    assert!(matches!(error, Rejection::Malformed { .. }), "{error:?}");
    let error = rejection_for(&runtime, &system, &worker, frame(Propose::ID, garbage));
    assert!(matches!(error, Rejection::NotPermitted { .. }), "{error:?}");
    let error = rejection_for(&runtime, &system, &control, frame(InspectionQuery::ID, garbage));
    assert!(matches!(error, Rejection::NotPermitted { .. }), "{error:?}");
    let error = rejection_for(&runtime, &system, &control, frame(MessageTypeId(60_000), garbage));
    let (message, ours) = (MessageTypeId(60_000), PROTOCOL_VERSION);
    assert_eq!(error, Rejection::Unsupported { message, theirs: ours, ours });

    let mut newer_version = frame(Propose::ID, garbage).to_vec();
    newer_version[4] = 77;
    let error = rejection_for(&runtime, &system, &control, newer_version.into());
    assert!(matches!(error, Rejection::Unsupported { theirs: 77, .. }), "{error:?}");
    let reached = handle.lines().into_iter().any(|it| it.starts_with("propose"));
    assert!(!reached, "nothing reached the actor");
}

#[test]
fn peer_down_is_sent_once_per_watch() {
    block_on(async |system| {
        let (watcher, observed) = start_default_actor(&system, 8);
        let host = HostId::new("n2").unwrap();
        system.watch_peer(host.clone(), watcher.recipient()).unwrap();
        system.peer_down(&host, "no response for 5 s");
        system.peer_down(&host, "still down");
        wait_until(&system, async || observed.lines().len() == 2).await;
        watcher.ask(GetLineCount {}, system.deadline(TIMEOUT)).await.unwrap();
        assert_eq!(observed.lines(), ["created", "n2 down: no response for 5 s"]);
    });
}
