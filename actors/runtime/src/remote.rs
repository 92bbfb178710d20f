//! Sends and receives messages to and from other hosts as frames. Moving the frames is up to the `Transport`.
//!
//! Before decoding a body, the receiver checks in this order: the protocol version is known, the message is known, the
//! sender is permitted, the actor is running, and it accepts the message. A full mailbox replies `Overloaded`; an
//! incoming frame never waits for capacity.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kactor_protocol::codec::decode;
use kactor_protocol::frame::{ActorEndpoint, Frame, FrameError, FrameHeader, FrameKind, Rejection};
use kactor_protocol::message::{MessageDescriptor, PeerIdentity};
use kactor_protocol::{
    ActorAddress, Deadline, EnvelopeId, HostId, Incarnation, MessageTypeId, TraceId,
};

use crate::actor_ref::malformed;
use crate::env::BoxFuture;
use crate::message::{ActorMessage, MessageCodec, MessageOrigin, TraceContext};
use crate::system::ActorSystem;

/// Carries frames to other hosts: QUIC in production, a simulated network in the simulator.
///
/// An implementation preserves the order of frames to each host and bounds its queues. It calls `ActorSystem::receive`
/// on the other side with the authenticated peer, and `ActorSystem::peer_down` when a host becomes unreachable.
pub trait Transport: Send + Sync {
    /// Completes when the frame has been queued; waits while the connection's queue is full.
    fn tell(&self, to: &HostId, frame: Bytes) -> BoxFuture<Result<(), Rejection>>;
    /// Completes with the response frame.
    fn ask(&self, to: &HostId, frame: Bytes) -> BoxFuture<Result<Bytes, Rejection>>;
    /// Whether the host is currently connected, as far as the transport knows. Watching a disconnected host yields
    /// `PeerDown` immediately.
    fn is_connected(&self, _host: &HostId) -> bool {
        true
    }
}

pub(crate) async fn tell<M: ActorMessage>(
    system: &ActorSystem,
    to: &ActorAddress,
    body: M,
    trace_context: TraceContext,
) -> Result<(), Rejection> {
    let sent = match encode_frame(FrameKind::Tell, to, &body, &trace_context, 0) {
        Ok(frame) => match transport(system, to) {
            Ok(transport) => transport.tell(&to.host, frame).await,
            Err(error) => Err(error),
        },
        Err(error) => Err(error),
    };
    sent.inspect_err(|error| {
        system.record_dead_letter(to, &trace_context, M::NAME, &error.to_string())
    })
}

pub(crate) async fn ask<M: ActorMessage>(
    system: &ActorSystem,
    to: &ActorAddress,
    body: M,
    trace_context: TraceContext,
    deadline: Deadline,
) -> Result<M::Reply, Rejection> {
    let remaining = deadline.remaining(system.env().monotonic());
    let timeout_ms = u32::try_from(remaining.as_millis()).unwrap_or(u32::MAX);
    if timeout_ms == 0 {
        return Err(Rejection::DeadlineExceeded);
    }
    let frame = encode_frame(FrameKind::Ask, to, &body, &trace_context, timeout_ms)?;
    let request = transport(system, to)?.ask(&to.host, frame);
    let response = tokio::select! {
        biased;
        response = request => response?,
        () = system.env().clock.sleep_until(deadline.at()) => return Err(Rejection::DeadlineExceeded),
    };
    let body = reply_body(response)?;
    (codec_for::<M>(to)?.decode_reply)(&body).map_err(malformed)
}

fn reply_body(response: Bytes) -> Result<Bytes, Rejection> {
    let response = Frame::decode(response).map_err(malformed)?;
    match response.header.kind {
        FrameKind::Reply => Ok(response.body),
        FrameKind::Rejection => Err(decode::<Rejection>(&response.body).unwrap_or_else(malformed)),
        FrameKind::Tell | FrameKind::Ask => Err(malformed("expected a reply frame, got a request")),
    }
}

fn codec_for<M: ActorMessage>(to: &ActorAddress) -> Result<MessageCodec<M>, Rejection> {
    let not_accepted = || Rejection::NotHandled { name: to.to_string(), message: M::NAME.into() };
    M::codec().ok_or_else(not_accepted) // A local-only message cannot be sent to another host.
}

fn transport<'a>(
    system: &'a ActorSystem,
    to: &ActorAddress,
) -> Result<&'a Arc<dyn Transport>, Rejection> {
    system.transport().ok_or_else(|| Rejection::Unreachable {
        host: to.host.to_string(),
        reason: "this host has no transport to other hosts".into(),
    })
}

fn encode_frame<M: ActorMessage>(
    kind: FrameKind,
    to: &ActorAddress,
    body: &M,
    trace_context: &TraceContext,
    timeout_ms: u32,
) -> Result<Bytes, Rejection> {
    let codec = codec_for::<M>(to)?;
    let body = (codec.encode)(body).map_err(malformed)?;
    let header = request_header(codec.id, kind, to, trace_context, timeout_ms);
    Frame { header, body }.encode().map_err(malformed)
}

fn request_header(
    message: MessageTypeId,
    kind: FrameKind,
    to: &ActorAddress,
    trace_context: &TraceContext,
    timeout_ms: u32,
) -> FrameHeader {
    let from = match &trace_context.from {
        MessageOrigin::Local(actor) => actor.clone(),
        MessageOrigin::Peer { .. } => None,
    };
    FrameHeader {
        message,
        kind,
        id: trace_context.message_id,
        trace: trace_context.trace,
        cause: trace_context.cause,
        timeout_ms,
        to: Some(ActorEndpoint { name: to.name.clone(), incarnation: to.incarnation }),
        from: from.map(|name| ActorEndpoint { name, incarnation: Incarnation::default() }),
    }
}

impl ActorSystem {
    /// Handles one frame from `peer`. The message is enqueued (or rejected) before this returns, which preserves frame
    /// order. The future completes with the response frame, or `None` for a tell.
    pub fn receive(&self, peer: &PeerIdentity, frame: Bytes) -> BoxFuture<Option<Bytes>> {
        let frame = match Frame::decode(frame) {
            Ok(frame) => frame,
            Err(error) => return Box::pin(std::future::ready(reply_to_undecodable(&error))),
        };
        let header = frame.header.clone();
        let delivered = self.deliver(peer, frame);
        Box::pin(async move {
            let outcome = match delivered {
                Ok(reply) => reply.await,
                Err(error) => Err(error),
            };
            match (header.kind, outcome) {
                (FrameKind::Ask, Ok(body)) => {
                    Some(Frame::reply_to(&header, FrameKind::Reply, body))
                }
                (FrameKind::Ask, Err(error)) => Some(Frame::reject(&header, &error)),
                _ => None,
            }
        })
    }

    fn deliver(
        &self,
        peer: &PeerIdentity,
        frame: Frame,
    ) -> Result<BoxFuture<Result<Bytes, Rejection>>, Rejection> {
        let header = frame.header;
        let is_request = matches!(header.kind, FrameKind::Tell | FrameKind::Ask);
        if !is_request {
            return Err(malformed("expected a request frame, got a reply"));
        }
        let descriptor =
            MessageDescriptor::lookup(header.message, kactor_protocol::frame::PROTOCOL_VERSION)?;
        descriptor.authorize(peer, &peer.host)?;
        let to = header.to.ok_or(Rejection::NoSuchActor { name: "(the host)".into() })?;
        let no_such_actor =
            |endpoint: &ActorEndpoint| Rejection::NoSuchActor { name: endpoint.name.to_string() };
        let entry = self.entry(&to.name).ok_or_else(|| no_such_actor(&to))?;
        let incarnation = entry.info.address.incarnation;
        if to.incarnation != Incarnation::default() && to.incarnation != incarnation {
            // The message is for another instance (incarnation) of this actor, which no longer exists.
            return Err(no_such_actor(&to));
        }
        let not_accepted =
            || Rejection::NotHandled { name: to.name.to_string(), message: descriptor.name.into() };
        let route = entry.route(header.message).ok_or_else(not_accepted)?;
        let actor = header.from.map(|it| it.name);
        let trace_context = TraceContext {
            trace: header.trace,
            message_id: header.id,
            cause: header.cause,
            from: MessageOrigin::Peer { host: peer.host.clone(), actor },
        };
        let timeout = Duration::from_millis(header.timeout_ms.into());
        Ok(route(frame.body, trace_context, Deadline::after(self.env().monotonic(), timeout)))
    }
}

/// Replies to a frame of a newer protocol version with both version numbers. Other undecodable input gets no reply.
fn reply_to_undecodable(error: &FrameError) -> Option<Bytes> {
    let FrameError::Unsupported { theirs, ours } = *error else { return None };
    let message = MessageTypeId(0);
    let header = FrameHeader {
        message,
        kind: FrameKind::Rejection,
        id: EnvelopeId::NONE,
        trace: TraceId::NONE,
        cause: EnvelopeId::NONE,
        timeout_ms: 0,
        to: None,
        from: None,
    };
    Some(Frame::reject(&header, &Rejection::Unsupported { message, theirs, ours }))
}
