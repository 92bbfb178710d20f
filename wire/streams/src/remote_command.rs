//! Exec and attach: protocol negotiation, and one state machine per transport with a common set of events.
//!
//! References: k8s.io/apimachinery pkg/util/remotecommand (versions), k8s.io/kubelet streaming (SPDY streams named by
//! `streamType`), k8s.io/apiserver wsstream and KEP-4006 (WebSocket channels, CLOSE in v5).

use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};

use crate::node_streams::{ContainerOutput, ExecOutcome, StdStreams, TerminalSize};
use crate::spdy::SpdyError;
use crate::websocket::WebSocketError;

mod spdy_command;
mod websocket_command;

pub use spdy_command::SpdyCommand;
pub use websocket_command::WebSocketCommand;

/// The remote command protocol version. V2 fixed half-close, V3 added resizing, V4 the exit code as a `Status`, and V5
/// closing a single channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CommandProtocolVersion {
    V1,
    V2,
    V3,
    V4,
    V5,
}

/// The `X-Stream-Protocol-Version` values for SPDY, newest first.
pub const SPDY_PROTOCOLS: [(&str, CommandProtocolVersion); 4] = [
    ("v4.channel.k8s.io", CommandProtocolVersion::V4),
    ("v3.channel.k8s.io", CommandProtocolVersion::V3),
    ("v2.channel.k8s.io", CommandProtocolVersion::V2),
    ("channel.k8s.io", CommandProtocolVersion::V1),
];

/// How channel data is encoded in a WebSocket message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChannelEncoding {
    Binary,
    Base64,
}

/// The names of WebSocket subprotocols.
pub const WEBSOCKET_PROTOCOLS: [(&str, CommandProtocolVersion, ChannelEncoding); 5] = [
    ("v5.channel.k8s.io", CommandProtocolVersion::V5, ChannelEncoding::Binary),
    ("v4.channel.k8s.io", CommandProtocolVersion::V4, ChannelEncoding::Binary),
    ("v4.base64.channel.k8s.io", CommandProtocolVersion::V4, ChannelEncoding::Base64),
    ("channel.k8s.io", CommandProtocolVersion::V1, ChannelEncoding::Binary),
    ("base64.channel.k8s.io", CommandProtocolVersion::V1, ChannelEncoding::Base64),
];

/// The WebSocket subprotocols for logs, which have no channels.
pub const LOG_PROTOCOLS: [(&str, ChannelEncoding); 2] =
    [("binary.k8s.io", ChannelEncoding::Binary), ("base64.binary.k8s.io", ChannelEncoding::Base64)];

/// Picks the first supported protocol that the client offers. A client that offers none gets the oldest version, with
/// no protocol name.
pub fn choose_spdy(offered: &[&str]) -> Option<(Option<&'static str>, CommandProtocolVersion)> {
    if offered.is_empty() {
        return Some((None, CommandProtocolVersion::V1));
    }
    offered.iter().find_map(|name| {
        let (name, version) = SPDY_PROTOCOLS.iter().find(|(it, _)| it == name)?;
        Some((Some(*name), *version))
    })
}

/// Like [`choose_spdy`], for WebSocket subprotocols.
pub fn choose_websocket(
    offered: &[&str],
) -> Option<(Option<&'static str>, CommandProtocolVersion, ChannelEncoding)> {
    if offered.is_empty() {
        return Some((None, CommandProtocolVersion::V1, ChannelEncoding::Binary));
    }
    offered.iter().find_map(|name| {
        let (name, version, encoding) = WEBSOCKET_PROTOCOLS.iter().find(|(it, _, _)| it == name)?;
        Some((Some(*name), *version, *encoding))
    })
}

/// An event from the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommandEvent {
    /// All streams are open, so output can be sent.
    Ready,
    /// Output can be sent after this delay. A later `Ready` or `ReadyAfter` replaces it.
    ReadyAfter(Duration),
    Stdin(Bytes),
    StdinClosed,
    Resize(TerminalSize),
    /// The client ended the session.
    Closed,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StreamSessionError {
    #[error(transparent)]
    Spdy(#[from] SpdyError),
    #[error(transparent)]
    WebSocket(#[from] WebSocketError),
    #[error("the client sent a message on unknown channel {0}")]
    Channel(u8),
    #[error("the client sent invalid base64")]
    Base64,
}

/// One exec or attach on one connection, without IO.
pub trait CommandSession: Send {
    /// Processes bytes from the client.
    fn receive(&mut self, bytes: &[u8]) -> Result<(), StreamSessionError>;
    fn next_event(&mut self) -> Option<CommandEvent>;
    /// Called once, when the client is ready for output.
    fn begin_output(&mut self) {}
    /// Returns false while the output buffer is full because the client is slow.
    fn can_write(&self) -> bool;
    /// Writes container output. Output for a stream that was not requested is dropped.
    fn write(&mut self, output: ContainerOutput);
    /// Closes all streams and reports the outcome. Nothing is written afterward.
    fn finish(&mut self, outcome: &ExecOutcome);
    /// Returns the pending bytes for the client, which may be empty.
    fn take_bytes(&mut self) -> Bytes;
}

/// With a TTY there is no separate stderr.
pub(crate) fn effective_streams(streams: StdStreams) -> StdStreams {
    StdStreams { stderr: streams.stderr && !streams.tty, ..streams }
}

/// The `Status` that ends a session of version 4 and later.
pub fn status(outcome: &ExecOutcome) -> Value {
    match outcome {
        ExecOutcome::Exited(0) => json!({"metadata": {}, "status": "Success"}),
        ExecOutcome::Exited(code) => json!({
            "metadata": {},
            "status": "Failure",
            "message": format!("command terminated with non-zero exit code: exit status {code}"),
            "reason": "NonZeroExitCode",
            "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]},
        }),
        ExecOutcome::Failed(message) => {
            let message = format!("error executing command in container: {message}");
            json!({
                "metadata": {},
                "status": "Failure",
                "message": format!("Internal error occurred: {message}"),
                "reason": "InternalError",
                "details": {"causes": [{"message": message}]},
                "code": 500,
            })
        }
    }
}

/// Returns the final payload of the error stream. Before version 4 it is plain text, and empty on success.
pub(crate) fn error_stream_payload(
    version: CommandProtocolVersion,
    outcome: &ExecOutcome,
) -> Bytes {
    let status = status(outcome);
    if version >= CommandProtocolVersion::V4 {
        return Bytes::from(status.to_string());
    }
    Bytes::from(status["message"].as_str().unwrap_or_default().to_owned())
}

/// Parses `{"Width":80,"Height":24}`. Clients append a newline.
pub(crate) fn parse_terminal_size(json: &[u8]) -> Option<TerminalSize> {
    serde_json::from_slice(json.trim_ascii()).ok()
}

#[cfg(test)]
mod tests;
