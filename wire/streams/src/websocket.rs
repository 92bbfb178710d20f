//! The server side of WebSocket (RFC 6455), sans-IO.
//!
//! Joins fragments, replies to pings and echoes a close. A long message is delivered in chunks as it arrives, so a
//! connection buffers at most one chunk. No extensions are negotiated, so reserved bits are an error. Client frames
//! must be masked, and no message may exceed [`MESSAGE_BYTES_MAX`].
//!
//! Opcodes: 0 continuation, 1 text, 2 binary, 8 close, 9 ping, 10 pong.

use std::collections::VecDeque;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

mod channels;

pub(crate) use channels::{ChannelMessage, ChannelSocket};

/// Maximum message size; the default of golang.org/x/net/websocket, which Kubernetes uses.
pub const MESSAGE_BYTES_MAX: usize = 32 << 20;
/// A long message is split into chunks of this size, not counting its first byte (the channel). It is a multiple of
/// four, so each chunk of base64 decodes on its own.
const CHUNK_BYTES: usize = 128 * 1024;
/// Pings get no reply while this much output is buffered (RFC 6455, section 5.5.3).
const PONG_BACKLOG_BYTES_MAX: usize = 512 * 1024;
/// RFC 6455, section 5.5.
const CONTROL_BYTES_MAX: usize = 125;
const GUID: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// A message from the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WebSocketMessage {
    Text(Bytes),
    Binary(Bytes),
    /// The next chunk of a long message.
    Continued(Bytes),
    /// The client closed the connection. The reply is already in the output.
    Close,
}

/// The type of an outgoing message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WebSocketMessageKind {
    Text,
    Binary,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WebSocketError {
    #[error("the client sent a message of more than {MESSAGE_BYTES_MAX} bytes")]
    TooLarge,
    #[error("the client sent an unmasked frame")]
    Unmasked,
    #[error("WebSocket protocol violation: {0}")]
    Protocol(&'static str),
}

/// `Sec-WebSocket-Accept` for a `Sec-WebSocket-Key`.
pub fn accept_key(key: &str) -> String {
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, format!("{}{GUID}", key.trim()).as_bytes());
    STANDARD.encode(hash.as_ref())
}

#[derive(Debug, Default)]
pub struct WebSocket {
    input: BytesMut,
    output: BytesMut,
    messages: VecDeque<WebSocketMessage>,
    /// The message being received.
    partial: Option<PartialMessage>,
    /// The data frame whose payload is being received.
    payload: Option<PartialPayload>,
    /// A pong has arrived since the last `take_pong`.
    has_pong: bool,
    closed: bool,
}

#[derive(Debug)]
struct PartialMessage {
    /// `None` once the first chunk has been delivered.
    kind: Option<WebSocketMessageKind>,
    undelivered: BytesMut,
    /// The total length declared by its frames so far.
    len: usize,
}

#[derive(Debug)]
struct PartialPayload {
    header: WebSocketFrameHeader,
    n_received: usize,
}

#[derive(Debug)]
struct WebSocketFrameHeader {
    fin: bool,
    opcode: u8,
    len: usize,
    header_len: usize,
    mask: [u8; 4],
}

impl WebSocketFrameHeader {
    /// `offset` is the position of `bytes` in the frame's payload.
    fn unmask(&self, bytes: &mut [u8], offset: usize) {
        for (index, byte) in bytes.iter_mut().enumerate() {
            *byte ^= self.mask[(offset + index) % 4];
        }
    }
}

impl PartialMessage {
    fn deliver(&mut self, len: usize) -> WebSocketMessage {
        let bytes = self.undelivered.split_to(len).freeze();
        match self.kind.take() {
            Some(WebSocketMessageKind::Text) => WebSocketMessage::Text(bytes),
            Some(WebSocketMessageKind::Binary) => WebSocketMessage::Binary(bytes),
            None => WebSocketMessage::Continued(bytes),
        }
    }

    fn next_full_chunk(&mut self) -> Option<WebSocketMessage> {
        let len = CHUNK_BYTES + usize::from(self.kind.is_some());
        (self.undelivered.len() > len).then(|| self.deliver(len))
    }
}

impl WebSocket {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn receive(&mut self, bytes: &[u8]) -> Result<(), WebSocketError> {
        if self.closed {
            return Ok(());
        }
        self.input.extend_from_slice(bytes);
        while self.read_payload() {
            let Some(header) = self.parse_header()? else { break };
            if header.opcode < 8 {
                self.input.advance(header.header_len);
                self.begin_data_frame(header)?;
            } else if self.input.len() >= header.header_len + header.len {
                self.input.advance(header.header_len);
                let mut payload = self.input.split_to(header.len);
                header.unmask(&mut payload, 0);
                self.handle_control(header.opcode, &payload)?;
            } else {
                break;
            }
        }
        Ok(())
    }

    pub fn next_message(&mut self) -> Option<WebSocketMessage> {
        self.messages.pop_front()
    }

    pub fn take_output(&mut self) -> Bytes {
        std::mem::take(&mut self.output).freeze()
    }

    pub fn output_len(&self) -> usize {
        self.output.len()
    }

    pub fn send(&mut self, kind: WebSocketMessageKind, parts: &[&[u8]]) {
        let opcode = match kind {
            WebSocketMessageKind::Text => 1,
            WebSocketMessageKind::Binary => 2,
        };
        self.write(opcode, parts);
    }

    pub fn ping(&mut self) {
        self.write(9, &[]);
    }

    /// Returns whether a pong has arrived since the last call.
    pub fn take_pong(&mut self) -> bool {
        std::mem::take(&mut self.has_pong)
    }

    /// Sends a close frame. `code` is 1000 for a normal closure.
    pub fn close(&mut self, code: u16) {
        if !self.closed {
            self.closed = true;
            self.write(8, &[&code.to_be_bytes()]);
        }
    }

    /// Parses and validates the next frame header, if it is complete.
    fn parse_header(&self) -> Result<Option<WebSocketFrameHeader>, WebSocketError> {
        let (Some(&first), Some(&second)) = (self.input.first(), self.input.get(1)) else {
            return Ok(None);
        };
        if first & 0x70 != 0 {
            return Err(WebSocketError::Protocol("reserved bits are set"));
        }
        if second & 0x80 == 0 {
            return Err(WebSocketError::Unmasked);
        }
        let (len, extra) = match second & 0x7f {
            126 => match self.input.get(2..4) {
                Some(mut it) => (u64::from(it.get_u16()), 2),
                None => return Ok(None),
            },
            127 => match self.input.get(2..10) {
                Some(mut it) => (it.get_u64(), 8),
                None => return Ok(None),
            },
            short => (u64::from(short), 0),
        };
        let Some(&[a, b, c, d]) = self.input.get(2 + extra..2 + extra + 4) else {
            return Ok(None);
        };
        let header = WebSocketFrameHeader {
            mask: [a, b, c, d],
            fin: first & 0x80 != 0,
            opcode: first & 0x0f,
            len: usize::try_from(len).unwrap_or(usize::MAX),
            header_len: 2 + extra + 4,
        };
        let message_len = self.partial.as_ref().map_or(0, |it| it.len);
        if header.opcode >= 8 && (header.len > CONTROL_BYTES_MAX || !header.fin) {
            return Err(WebSocketError::Protocol("control frame is too long or fragmented"));
        }
        if header.len > MESSAGE_BYTES_MAX
            || (header.opcode < 8 && message_len + header.len > MESSAGE_BYTES_MAX)
        {
            return Err(WebSocketError::TooLarge);
        }
        Ok(Some(header))
    }

    fn begin_data_frame(&mut self, header: WebSocketFrameHeader) -> Result<(), WebSocketError> {
        match (header.opcode, &mut self.partial) {
            (0, Some(partial)) => partial.len += header.len,
            (0, None) => {
                return Err(WebSocketError::Protocol("continuation frame without a message"));
            }
            (1 | 2, Some(_)) => {
                return Err(WebSocketError::Protocol("new message inside a fragmented message"));
            }
            (1 | 2, None) => {
                let kind = Some(if header.opcode == 1 {
                    WebSocketMessageKind::Text
                } else {
                    WebSocketMessageKind::Binary
                });
                self.partial =
                    Some(PartialMessage { kind, undelivered: BytesMut::new(), len: header.len });
            }
            _ => return Err(WebSocketError::Protocol("unknown opcode")),
        }
        self.payload = Some(PartialPayload { header, n_received: 0 });
        Ok(())
    }

    /// Consumes input for the current data frame. Returns false while its payload is incomplete.
    fn read_payload(&mut self) -> bool {
        let (Some(payload), Some(partial)) = (&mut self.payload, &mut self.partial) else {
            return true;
        };
        let len = self.input.len().min(payload.header.len - payload.n_received);
        let mut bytes = self.input.split_to(len);
        payload.header.unmask(&mut bytes, payload.n_received);
        payload.n_received += len;
        partial.undelivered.extend_from_slice(&bytes);
        self.messages.extend(std::iter::from_fn(|| partial.next_full_chunk()));
        if payload.n_received < payload.header.len {
            return false;
        }
        if payload.header.fin {
            self.messages.push_back(partial.deliver(partial.undelivered.len()));
            self.partial = None;
        }
        self.payload = None;
        true
    }

    fn handle_control(&mut self, opcode: u8, payload: &[u8]) -> Result<(), WebSocketError> {
        match opcode {
            8 => {
                self.close(1000);
                self.messages.push_back(WebSocketMessage::Close);
            }
            9 if self.output.len() < PONG_BACKLOG_BYTES_MAX => self.write(10, &[payload]),
            9 => {}
            10 => self.has_pong = true,
            _ => return Err(WebSocketError::Protocol("unknown opcode")),
        }
        Ok(())
    }

    fn write(&mut self, opcode: u8, parts: &[&[u8]]) {
        let len: usize = parts.iter().map(|it| it.len()).sum();
        self.output.put_u8(0x80 | opcode);
        match len {
            0..126 => self.output.put_u8(len as u8),
            126..0x1_0000 => {
                self.output.put_u8(126);
                self.output.put_u16(len as u16);
            }
            _ => {
                self.output.put_u8(127);
                self.output.put_u64(len as u64);
            }
        }
        for part in parts {
            self.output.put_slice(part);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
