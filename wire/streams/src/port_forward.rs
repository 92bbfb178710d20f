//! Port-forward: a pair of SPDY streams (`error`, `data`) per connection, either directly or tunneled in a WebSocket.
//!
//! Since 1.31, kubectl tunnels the SPDY bytes in binary WebSocket messages (KEP-4006, subprotocol
//! `SPDY/3.1+portforward.k8s.io`). The streams of a pair share a `requestID`. Old Go clients send none; then the data
//! stream's ID is the error stream's plus two (kubelet portforward/httpstream.go). Other clients use `channel_forward`.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::remote_command::StreamSessionError;
use crate::spdy::{Spdy, SpdyEvent, SpdyHeaders, SpdyStreamId};
use crate::websocket::{WebSocket, WebSocketMessage, WebSocketMessageKind};

mod channel_forward;

pub use channel_forward::{CHANNEL_PROTOCOLS, ChannelForward, parse_ports};

/// `X-Stream-Protocol-Version` over SPDY.
pub const SPDY_PROTOCOL: &str = "portforward.k8s.io";
/// `Sec-WebSocket-Protocol` of the tunnel.
pub const TUNNEL_PROTOCOL: &str = "SPDY/3.1+portforward.k8s.io";

const PROTOCOL_ERROR: u32 = 1;
/// Maximum number of error streams that are still waiting for their data stream.
const UNPAIRED_STREAMS_MAX: usize = 256;
const TUNNEL_OUTPUT_BYTES_MAX: usize = 256 * 1024;

/// An event from the client. A connection is identified by its data stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PortForwardEvent {
    Opened {
        connection: SpdyStreamId,
        port: u16,
    },
    Data {
        connection: SpdyStreamId,
        bytes: Bytes,
    },
    /// The client will send no more on this connection.
    Finished {
        connection: SpdyStreamId,
    },
    /// The client reset the connection.
    Reset {
        connection: SpdyStreamId,
    },
    /// The client ended the session.
    Closed,
}

/// One port-forward session, without IO.
pub trait ForwardSession: Send {
    /// Processes bytes from the client.
    fn receive(&mut self, bytes: &[u8]) -> Result<(), StreamSessionError>;
    fn next_event(&mut self) -> Option<PortForwardEvent>;
    /// Returns false while the output buffer is full because the client is slow.
    fn can_send(&self) -> bool;
    fn send(&mut self, connection: SpdyStreamId, bytes: Bytes);
    /// The pod closed the connection.
    fn finish(&mut self, connection: SpdyStreamId);
    /// Reports that the connection failed. The client prints the message.
    fn fail(&mut self, connection: SpdyStreamId, message: &str);
    /// Returns the pending bytes for the client, which may be empty.
    fn take_bytes(&mut self) -> Bytes;
    /// Whether the server has ended the session and all output has been taken.
    fn is_finished(&self) -> bool;
}

/// A port-forward session over SPDY streams.
pub struct PortForward {
    spdy: Spdy,
    tunnel: Option<WebSocket>,
    /// Unpaired error streams, by request ID.
    unpaired: BTreeMap<String, SpdyStreamId>,
    /// Maps each data stream to its error stream.
    pairs: BTreeMap<SpdyStreamId, SpdyStreamId>,
    events: VecDeque<PortForwardEvent>,
}

/// How the SPDY bytes are transported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpdyTransport {
    Plain,
    WebSocket,
}

impl PortForward {
    pub fn new(transport: SpdyTransport) -> Self {
        Self {
            spdy: Spdy::new(),
            tunnel: (transport == SpdyTransport::WebSocket).then(WebSocket::new),
            unpaired: BTreeMap::new(),
            pairs: BTreeMap::new(),
            events: VecDeque::new(),
        }
    }
}

impl ForwardSession for PortForward {
    fn receive(&mut self, bytes: &[u8]) -> Result<(), StreamSessionError> {
        match &mut self.tunnel {
            None => self.spdy.receive(bytes)?,
            Some(socket) => {
                socket.receive(bytes)?;
                while let Some(message) = socket.next_message() {
                    match message {
                        WebSocketMessage::Binary(bytes)
                        | WebSocketMessage::Text(bytes)
                        | WebSocketMessage::Continued(bytes) => self.spdy.receive(&bytes)?,
                        WebSocketMessage::Close => self.events.push_back(PortForwardEvent::Closed),
                    }
                }
            }
        }
        while let Some(event) = self.spdy.next_event() {
            self.handle_event(event);
        }
        Ok(())
    }

    fn next_event(&mut self) -> Option<PortForwardEvent> {
        self.events.pop_front()
    }

    fn can_send(&self) -> bool {
        let buffered = self.tunnel.as_ref().map_or(0, WebSocket::output_len);
        buffered < TUNNEL_OUTPUT_BYTES_MAX && self.spdy.can_send()
    }

    fn send(&mut self, connection: SpdyStreamId, bytes: Bytes) {
        self.spdy.send(connection, bytes);
    }

    fn finish(&mut self, connection: SpdyStreamId) {
        self.spdy.finish(connection);
        if let Some(error_stream) = self.pairs.remove(&connection) {
            self.spdy.finish(error_stream);
        }
    }

    fn fail(&mut self, connection: SpdyStreamId, message: &str) {
        if let Some(error_stream) = self.pairs.remove(&connection) {
            self.spdy.send(error_stream, Bytes::from(message.to_owned()));
            self.spdy.finish(error_stream);
        }
        self.spdy.finish(connection);
    }

    fn take_bytes(&mut self) -> Bytes {
        let bytes = self.spdy.take_output();
        match &mut self.tunnel {
            None => bytes,
            Some(socket) => {
                if !bytes.is_empty() {
                    socket.send(WebSocketMessageKind::Binary, &[&bytes]);
                }
                socket.take_output()
            }
        }
    }

    /// Always false, because the client may open another connection at any time.
    fn is_finished(&self) -> bool {
        false
    }
}

impl PortForward {
    fn handle_event(&mut self, event: SpdyEvent) {
        match event {
            SpdyEvent::Opened { stream, headers } => self.handle_opened(stream, &headers),
            SpdyEvent::Data { stream, bytes } if self.pairs.contains_key(&stream) => {
                self.events.push_back(PortForwardEvent::Data { connection: stream, bytes });
            }
            SpdyEvent::Finished { stream } if self.pairs.contains_key(&stream) => {
                self.events.push_back(PortForwardEvent::Finished { connection: stream });
            }
            SpdyEvent::Reset { stream } => {
                self.unpaired.retain(|_, it| *it != stream);
                if self.pairs.remove(&stream).is_some() {
                    self.events.push_back(PortForwardEvent::Reset { connection: stream });
                }
            }
            SpdyEvent::Data { .. } | SpdyEvent::Finished { .. } => {} // Ignore what the client sends on an error stream.
            SpdyEvent::GoAway => self.events.push_back(PortForwardEvent::Closed),
        }
    }

    fn handle_opened(&mut self, stream: SpdyStreamId, headers: &SpdyHeaders) {
        let port = headers.get("port").and_then(|it| it.parse::<u16>().ok()).filter(|it| *it > 0);
        let request_id = headers.get("requestid").map(str::to_owned);
        match (headers.get("streamtype"), port) {
            (Some("error"), Some(_)) if self.unpaired.len() < UNPAIRED_STREAMS_MAX => {
                let key = request_id.unwrap_or_else(|| stream.to_string());
                self.unpaired.insert(key, stream);
                self.spdy.accept(stream);
            }
            (Some("data"), Some(port)) => {
                let key = request_id.unwrap_or_else(|| stream.saturating_sub(2).to_string());
                let Some(error_stream) = self.unpaired.remove(&key) else {
                    return self.spdy.reset(stream, PROTOCOL_ERROR);
                };
                self.pairs.insert(stream, error_stream);
                self.spdy.accept(stream);
                self.events.push_back(PortForwardEvent::Opened { connection: stream, port });
            }
            _ => self.spdy.reset(stream, PROTOCOL_ERROR),
        }
    }
}

#[cfg(test)]
mod tests;
