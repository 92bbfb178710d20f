//! Exec and attach over a WebSocket: the first byte of a message is its channel.
//!
//! client-go 1.30 to 1.33, and so kubectl, starts reading before it has created its streams, and discards what arrives
//! in between, including the exit code (kubernetes/kubernetes#131189). kactor often has the output before the client
//! has seen the upgrade. So in version 5, which these clients use, output waits until the client has sent data, or
//! until shortly after it has answered a ping.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;

use super::{
    ChannelEncoding, CommandEvent, CommandProtocolVersion, CommandSession, StreamSessionError,
    effective_streams, error_stream_payload, parse_terminal_size,
};
use crate::node_streams::{ContainerOutput, ExecOutcome, StdStreams};
use crate::websocket::{ChannelMessage, ChannelSocket};

const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const ERROR: u8 = 3;
const RESIZE: u8 = 4;
/// Since version 5: closes the channel given by the next byte.
const CLOSE: u8 = 255;
const NORMAL_CLOSURE: u16 = 1000;
const OUTPUT_BYTES_MAX: usize = 256 * 1024;
/// How long output waits for a client that does not answer pings.
const PONG_TIMEOUT: Duration = Duration::from_secs(3);
/// The time that a client gets to create its streams once it is reading.
const DELAY_AFTER_PONG: Duration = Duration::from_millis(100);

pub struct WebSocketCommand {
    channels: ChannelSocket,
    version: CommandProtocolVersion,
    requested: StdStreams,
    events: VecDeque<CommandEvent>,
    readiness: ClientReadiness,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClientReadiness {
    Unknown,
    /// The client has answered the ping.
    Reading,
    Ready,
}

impl WebSocketCommand {
    pub fn new(
        version: CommandProtocolVersion,
        encoding: ChannelEncoding,
        requested: StdStreams,
    ) -> Self {
        let mut channels = ChannelSocket::new(encoding);
        let (readiness, event) = if version >= CommandProtocolVersion::V5 {
            channels.socket.ping();
            (ClientReadiness::Unknown, CommandEvent::ReadyAfter(PONG_TIMEOUT))
        } else {
            (ClientReadiness::Ready, CommandEvent::Ready)
        };
        let requested = effective_streams(requested);
        Self { channels, version, requested, events: VecDeque::from([event]), readiness }
    }

    fn handle_message(&mut self, message: ChannelMessage) -> Result<(), StreamSessionError> {
        let ChannelMessage::Data(channel, bytes) = message else {
            self.events.push_back(CommandEvent::Closed);
            return Ok(());
        };
        if self.readiness != ClientReadiness::Ready {
            self.readiness = ClientReadiness::Ready;
            self.events.push_back(CommandEvent::Ready);
        }
        match channel {
            STDIN if self.requested.stdin => {
                if !bytes.is_empty() {
                    self.events.push_back(CommandEvent::Stdin(bytes));
                }
            }
            RESIZE => self.events.extend(parse_terminal_size(&bytes).map(CommandEvent::Resize)),
            CLOSE
                if self.version >= CommandProtocolVersion::V5 && bytes.first() == Some(&STDIN) =>
            {
                self.events.push_back(CommandEvent::StdinClosed);
            }
            CLOSE if self.version >= CommandProtocolVersion::V5 => {}
            STDIN | STDOUT | STDERR | ERROR => {} // Not requested, or not writable by the client.
            other => return Err(StreamSessionError::Channel(other)),
        }
        Ok(())
    }
}

impl CommandSession for WebSocketCommand {
    fn receive(&mut self, bytes: &[u8]) -> Result<(), StreamSessionError> {
        self.channels.socket.receive(bytes)?;
        if self.channels.socket.take_pong() && self.readiness == ClientReadiness::Unknown {
            self.readiness = ClientReadiness::Reading;
            self.events.push_back(CommandEvent::ReadyAfter(DELAY_AFTER_PONG));
        }
        while let Some(message) = self.channels.next_message()? {
            self.handle_message(message)?;
        }
        Ok(())
    }

    fn next_event(&mut self) -> Option<CommandEvent> {
        self.events.pop_front()
    }

    /// Sends an empty message, which signals to the client that it is connected.
    fn begin_output(&mut self) {
        let channel = match self.requested {
            StdStreams { stdout: true, .. } => STDOUT,
            StdStreams { stderr: true, .. } => STDERR,
            _ => ERROR,
        };
        self.channels.send(channel, &[]);
    }

    fn can_write(&self) -> bool {
        self.channels.socket.output_len() < OUTPUT_BYTES_MAX
    }

    fn write(&mut self, output: ContainerOutput) {
        match output {
            ContainerOutput::Stdout(bytes) if self.requested.stdout => {
                self.channels.send(STDOUT, &bytes)
            }
            ContainerOutput::Stderr(bytes) if self.requested.stderr => {
                self.channels.send(STDERR, &bytes)
            }
            ContainerOutput::Stdout(_) | ContainerOutput::Stderr(_) => {}
        }
    }

    fn finish(&mut self, outcome: &ExecOutcome) {
        let payload = error_stream_payload(self.version, outcome);
        if !payload.is_empty() {
            self.channels.send(ERROR, &payload);
        }
        self.channels.socket.close(NORMAL_CLOSURE);
    }

    fn take_bytes(&mut self) -> Bytes {
        self.channels.socket.take_output()
    }
}
