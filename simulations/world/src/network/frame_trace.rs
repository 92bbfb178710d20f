//! Converts a frame's header into a trace message.

use std::time::Duration;

use bytes::Bytes;
use kactor_protocol::HostId;
use kactor_protocol::frame::{ActorEndpoint, Frame, FrameKind};

use crate::trace::{DeliveryOutcome, MessageKind, TraceEndpoint, TraceMessage};

/// A frame that cannot be decoded is described only by its hosts and length.
pub(super) fn trace_message(
    (from, to): (&HostId, &HostId),
    (name, frame): (&str, &Bytes),
    sent: Duration,
    outcome: DeliveryOutcome,
) -> TraceMessage {
    let header = Frame::decode(frame.clone()).ok().map(|it| it.header);
    let endpoint = |host: &HostId, actor: Option<&ActorEndpoint>| TraceEndpoint {
        host: host.to_string(),
        actor: actor.map(|it| it.name.to_string()),
    };
    let header = header.as_ref();
    TraceMessage {
        from: endpoint(from, header.and_then(|it| it.from.as_ref())),
        to: endpoint(to, header.and_then(|it| it.to.as_ref())),
        name: name.to_owned(),
        kind: match header.map(|it| it.kind) {
            None | Some(FrameKind::Tell) => MessageKind::Tell,
            Some(FrameKind::Ask) => MessageKind::Ask,
            Some(FrameKind::Reply) => MessageKind::Reply,
            Some(FrameKind::Rejection) => MessageKind::Rejection,
        },
        n_bytes: frame.len() as u64,
        message_id: header.map_or(0, |it| it.id.0),
        cause: header.map_or(0, |it| it.cause.0),
        trace: header.map_or(0, |it| it.trace.0),
        sent_at: sent,
        outcome,
    }
}
