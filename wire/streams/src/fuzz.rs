//! Fuzz targets for client input. Both the property tests and cargo-fuzz (`fuzz/`) run them.

use crate::port_forward::{ChannelForward, ForwardSession, PortForward, SpdyTransport};
use crate::query::{PlusDecoding, Query, decode};
use crate::remote_command::ChannelEncoding;
use crate::spdy::Spdy;
use crate::websocket::WebSocket;

/// Any input is either parsed as SPDY frames or closes the connection.
pub fn spdy(data: &[u8]) {
    let mut spdy = Spdy::new();
    let _ = spdy.receive(data);
    while spdy.next_event().is_some() {}
    let _ = PortForward::new(SpdyTransport::Plain).receive(data);
}

/// Any input is either parsed as WebSocket frames, possibly with SPDY frames tunneled in them, or closes the
/// connection.
pub fn websocket(data: &[u8]) {
    let mut socket = WebSocket::new();
    let _ = socket.receive(data);
    while socket.next_message().is_some() {}
    let _ = PortForward::new(SpdyTransport::WebSocket).receive(data);
    let _ = ChannelForward::new(ChannelEncoding::Base64, &[80]).receive(data);
}

/// Any text can be parsed as a query and decoded as a path segment.
pub fn query(text: &str) {
    Query::parse(text);
    decode(text, PlusDecoding::Literal);
}
