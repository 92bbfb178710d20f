//! Frames: one message between hosts, as a fixed-layout header followed by the body.
//!
//! The header is encoded by hand and its first six bytes never change, so a host can always find the end of a frame
//! from a later version, reply `Unsupported` and keep the connection. The message type ID is in the header, so unknown
//! and unauthorized messages are rejected before the body is decoded.
//!
//! ```text
//! length u32 | version u16 | message u16 | kind u8 | 0 u8 | id u64 | trace u64 | cause u64 | timeout ms u32
//! | to: incarnation u64, name length u16, name | from: the same | body            (all little endian)
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::address::{ActorName, Incarnation, NAME_BYTES_MAX};
use crate::codec::{CODEC_BYTES_MAX, encode};
use crate::ids::{EnvelopeId, MessageTypeId, TraceId};
use crate::store::Retry;

/// The protocol version of this build.
pub const PROTOCOL_VERSION: u16 = 1;
/// Size of the length field, which counts the bytes that follow it.
pub const LENGTH_BYTES: usize = 4;
/// Maximum frame size, including the length field. A larger frame is rejected before it is read into memory.
pub const FRAME_BYTES_MAX: usize = CODEC_BYTES_MAX + HEADER_BYTES_MIN + 2 * NAME_BYTES_MAX;
/// A header with two empty names.
const HEADER_BYTES_MIN: usize = LENGTH_BYTES + 2 + 2 + 1 + 1 + 8 + 8 + 8 + 4 + 2 * (8 + 2);

/// The role of a frame in an exchange.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FrameKind {
    /// A one-way message: no reply is expected.
    Tell,
    /// A request: the receiver returns one `Reply` or `Rejection` frame with the same `id`.
    Ask,
    Reply,
    /// The body is a `Rejection`.
    Rejection,
}

impl FrameKind {
    const ALL: [FrameKind; 4] =
        [FrameKind::Tell, FrameKind::Ask, FrameKind::Reply, FrameKind::Rejection];
}

/// The sender or receiver of a message. The incarnation identifies one instance of the named actor; 0 matches any
/// instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActorEndpoint {
    pub name: ActorName,
    pub incarnation: Incarnation,
}

/// A frame header. It does not name the hosts: the connection's certificates identify them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FrameHeader {
    pub message: MessageTypeId,
    pub kind: FrameKind,
    /// Identifies this message on the sending host. A reply carries the ID of its request.
    pub id: EnvelopeId,
    pub trace: TraceId,
    /// The message whose handler sent this one, or 0.
    pub cause: EnvelopeId,
    /// The time remaining until the deadline (an absolute deadline is meaningless on another host). 0 for a tell.
    pub timeout_ms: u32,
    /// `None` addresses the host itself.
    pub to: Option<ActorEndpoint>,
    pub from: Option<ActorEndpoint>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    pub header: FrameHeader,
    pub body: Bytes,
}

/// The header fields at fixed offsets, read without parsing the rest of the frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FramePeek {
    pub message: MessageTypeId,
    /// `None` for a kind from a later version.
    pub kind: Option<FrameKind>,
    pub id: EnvelopeId,
    pub cause: EnvelopeId,
}

/// An invalid frame. After `Unsupported` the stream can continue with the next frame; after any other error it is
/// unusable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error("frame of {len_bytes} bytes exceeds the limit of {FRAME_BYTES_MAX}")]
    TooLarge { len_bytes: usize },
    #[error("frame is truncated in its {part}")]
    Truncated { part: &'static str },
    #[error("the frame's {part} is malformed")]
    Malformed { part: &'static str },
    #[error("frame has protocol version {theirs}, but this host supports version {ours}")]
    Unsupported { theirs: u16, ours: u16 },
}

impl Frame {
    /// Returns the size of the frame at the start of `bytes`, or `None` if its length field is incomplete.
    pub fn len_bytes(bytes: &[u8]) -> Result<Option<usize>, FrameError> {
        let Some(field) = bytes.first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
        let rest = usize::try_from(u32::from_le_bytes(*field)).unwrap_or(usize::MAX);
        let len_bytes = rest.saturating_add(LENGTH_BYTES);
        if len_bytes > FRAME_BYTES_MAX {
            return Err(FrameError::TooLarge { len_bytes });
        }
        Ok(Some(len_bytes))
    }

    /// Reads the fixed-offset fields of a complete frame. Returns `None` if it is too short.
    pub fn peek(bytes: &[u8]) -> Option<FramePeek> {
        let mut header = bytes.get(LENGTH_BYTES + 2..HEADER_BYTES_MIN)?;
        let message = MessageTypeId(header.get_u16_le());
        let kind = FrameKind::ALL.get(usize::from(header.get_u8())).copied();
        header.advance(1);
        let id = EnvelopeId(header.get_u64_le());
        header.advance(8);
        Some(FramePeek { message, kind, id, cause: EnvelopeId(header.get_u64_le()) })
    }

    /// Encodes a frame that rejects `request`.
    pub fn reject(request: &FrameHeader, rejection: &Rejection) -> Bytes {
        let body = encode(rejection).expect("a rejection contains only short strings");
        Self::reply_to(request, FrameKind::Rejection, body)
    }

    /// Encodes a frame that replies to `request`.
    pub fn reply_to(request: &FrameHeader, kind: FrameKind, body: Bytes) -> Bytes {
        let header = FrameHeader {
            kind,
            cause: request.id,
            timeout_ms: 0,
            to: request.from.clone(),
            from: request.to.clone(),
            ..*request
        };
        Frame { header, body }.encode().expect("the codec bounds the body, names are bounded")
    }

    /// Encodes the frame, length field first. Fails if the body exceeds the limit.
    pub fn encode(&self) -> Result<Bytes, FrameError> {
        let FrameHeader { message, kind, id, trace, cause, timeout_ms, to, from } = &self.header;
        let names = [to, from].map(|it| it.as_ref().map_or(0, |it| it.name.as_str().len()));
        let len_bytes = HEADER_BYTES_MIN + names[0] + names[1] + self.body.len();
        if len_bytes > FRAME_BYTES_MAX {
            return Err(FrameError::TooLarge { len_bytes });
        }
        let mut out = BytesMut::with_capacity(len_bytes);
        out.put_u32_le(u32::try_from(len_bytes - LENGTH_BYTES).expect("FRAME_BYTES_MAX fits"));
        out.put_u16_le(PROTOCOL_VERSION);
        out.put_u16_le(message.0);
        out.put_u8(*kind as u8);
        out.put_u8(0);
        out.put_u64_le(id.0);
        out.put_u64_le(trace.0);
        out.put_u64_le(cause.0);
        out.put_u32_le(*timeout_ms);
        put_endpoint(&mut out, to.as_ref());
        put_endpoint(&mut out, from.as_ref());
        out.put_slice(&self.body);
        assert_eq!(out.len(), len_bytes, "encoded length must match the computed length");
        Ok(out.freeze())
    }

    /// Decodes one complete frame, including the length field. The body shares memory with `bytes`.
    pub fn decode(mut bytes: Bytes) -> Result<Frame, FrameError> {
        let expected = Self::len_bytes(&bytes)?.ok_or(FrameError::Truncated { part: "length" })?;
        if bytes.len() < expected {
            return Err(FrameError::Truncated { part: "body" });
        }
        if bytes.len() > expected {
            return Err(FrameError::Malformed { part: "length" });
        }
        bytes.advance(LENGTH_BYTES);
        let peer_version =
            bytes.try_get_u16_le().map_err(|_| FrameError::Truncated { part: "version" })?;
        if peer_version != PROTOCOL_VERSION {
            return Err(FrameError::Unsupported { theirs: peer_version, ours: PROTOCOL_VERSION });
        }
        if bytes.len() < HEADER_BYTES_MIN - LENGTH_BYTES - 2 {
            return Err(FrameError::Truncated { part: "header" });
        }
        let message = MessageTypeId(bytes.get_u16_le());
        let kind = FrameKind::ALL
            .get(usize::from(bytes.get_u8()))
            .copied()
            .ok_or(FrameError::Malformed { part: "kind" })?;
        if bytes.get_u8() != 0 {
            return Err(FrameError::Malformed { part: "reserved byte" });
        }
        let header = FrameHeader {
            message,
            kind,
            id: EnvelopeId(bytes.get_u64_le()),
            trace: TraceId(bytes.get_u64_le()),
            cause: EnvelopeId(bytes.get_u64_le()),
            timeout_ms: bytes.get_u32_le(),
            to: take_endpoint(&mut bytes, "receiver")?,
            from: take_endpoint(&mut bytes, "sender")?,
        };
        if bytes.len() > CODEC_BYTES_MAX {
            return Err(FrameError::TooLarge { len_bytes: bytes.len() });
        }
        Ok(Frame { header, body: bytes })
    }
}

fn put_endpoint(out: &mut BytesMut, endpoint: Option<&ActorEndpoint>) {
    let name = endpoint.map_or("", |it| it.name.as_str());
    out.put_u64_le(endpoint.map_or(0, |it| it.incarnation.0));
    out.put_u16_le(u16::try_from(name.len()).expect("NAME_BYTES_MAX fits"));
    out.put_slice(name.as_bytes());
}

fn take_endpoint(
    bytes: &mut Bytes,
    part: &'static str,
) -> Result<Option<ActorEndpoint>, FrameError> {
    let truncated = |_| FrameError::Truncated { part };
    let incarnation = bytes.try_get_u64_le().map_err(truncated)?;
    let len = usize::from(bytes.try_get_u16_le().map_err(truncated)?);
    if len > bytes.len() {
        return Err(FrameError::Truncated { part });
    }
    let name = bytes.split_to(len);
    match (incarnation, len) {
        (0, 0) => Ok(None),
        _ => {
            let malformed_error = FrameError::Malformed { part };
            let name = std::str::from_utf8(&name).ok().and_then(|it| ActorName::new(it).ok());
            let name = name.ok_or(malformed_error)?;
            Ok(Some(ActorEndpoint { name, incarnation: Incarnation(incarnation) }))
        }
    }
}

/// Why an ask got no reply. It is returned in place of the reply, so every request gets a response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    #[error(
        "unknown message type {message}: local protocol version is {ours}, the peer's is {theirs}"
    )]
    Unsupported { message: MessageTypeId, theirs: u16, ours: u16 },
    #[error("this host is not permitted to send {message}; permitted senders: {permitted}")]
    NotPermitted { message: String, permitted: String },
    #[error("actor {name} not found")]
    NoSuchActor { name: String },
    #[error("{name} does not handle {message}")]
    NotHandled { name: String, message: String },
    #[error("the message is malformed: {reason}")]
    Malformed { reason: String },
    #[error("the mailbox is full")]
    Overloaded,
    #[error("deadline exceeded while waiting for a reply")]
    DeadlineExceeded,
    /// The actor dropped the request without replying.
    #[error("the actor did not reply")]
    Ignored,
    /// The actor panicked; its supervisor restarts it.
    #[error("the actor failed while handling the message")]
    Failed,
    #[error("the actor stopped")]
    Stopped,
    /// The message was not sent.
    #[error("host {host} is unreachable: {reason}")]
    Unreachable { host: String, reason: String },
    /// The message was sent, but it is unknown whether it arrived or was handled.
    #[error("lost the connection to host {host} before a reply arrived: {reason}")]
    Lost { host: String, reason: String },
}

impl Rejection {
    /// Returns how to retry. An ask is only safe to repeat unchanged if its handling is known not to have started.
    pub fn retry(&self) -> Retry {
        match self {
            Rejection::Overloaded => Retry::After { ms: 100 },
            Rejection::Unreachable { .. } | Rejection::NoSuchActor { .. } => {
                Retry::After { ms: 500 }
            }
            Rejection::DeadlineExceeded
            | Rejection::Ignored
            | Rejection::Failed
            | Rejection::Stopped
            | Rejection::Lost { .. } => Retry::AfterReread,
            Rejection::Unsupported { .. }
            | Rejection::NotPermitted { .. }
            | Rejection::NotHandled { .. }
            | Rejection::Malformed { .. } => Retry::Never,
        }
    }
}

#[cfg(test)]
mod tests;
