//! Exec and attach over SPDY: the client opens one stream for each of error, stdin, stdout, stderr and resize.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use super::{
    CommandEvent, CommandProtocolVersion, CommandSession, StreamSessionError, effective_streams,
    error_stream_payload, parse_terminal_size,
};
use crate::node_streams::{ContainerOutput, ExecOutcome, StdStreams};
use crate::spdy::{Spdy, SpdyEvent, SpdyHeaders, SpdyStreamId};

/// Maximum buffered size of a terminal size JSON object.
const RESIZE_BYTES_MAX: usize = 4096;
const REFUSED_STREAM: u32 = 3;

pub struct SpdyCommand {
    spdy: Spdy,
    version: CommandProtocolVersion,
    requested: StdStreams,
    error: Option<SpdyStreamId>,
    stdin: Option<SpdyStreamId>,
    stdout: Option<SpdyStreamId>,
    stderr: Option<SpdyStreamId>,
    resize: Option<SpdyStreamId>,
    resize_text: BytesMut,
    ready: bool,
    events: VecDeque<CommandEvent>,
}

impl SpdyCommand {
    pub fn new(version: CommandProtocolVersion, requested: StdStreams) -> Self {
        Self {
            spdy: Spdy::new(),
            version,
            requested: effective_streams(requested),
            error: None,
            stdin: None,
            stdout: None,
            stderr: None,
            resize: None,
            resize_text: BytesMut::new(),
            ready: false,
            events: VecDeque::new(),
        }
    }

    fn handle_event(&mut self, event: SpdyEvent) {
        match event {
            SpdyEvent::Opened { stream, headers } => self.handle_opened(stream, &headers),
            SpdyEvent::Data { stream, bytes } if Some(stream) == self.stdin => {
                self.events.push_back(CommandEvent::Stdin(bytes));
            }
            SpdyEvent::Data { stream, bytes } if Some(stream) == self.resize => {
                self.handle_resize(&bytes)
            }
            SpdyEvent::Finished { stream } if Some(stream) == self.stdin => {
                self.events.push_back(CommandEvent::StdinClosed);
            }
            SpdyEvent::Reset { stream } if Some(stream) == self.stdin => {
                self.events.push_back(CommandEvent::StdinClosed);
            }
            SpdyEvent::Data { .. } | SpdyEvent::Finished { .. } | SpdyEvent::Reset { .. } => {}
            SpdyEvent::GoAway => self.events.push_back(CommandEvent::Closed),
        }
    }

    fn handle_opened(&mut self, stream: SpdyStreamId, headers: &SpdyHeaders) {
        let slot = match headers.get("streamtype") {
            Some("error") => Some(&mut self.error),
            Some("stdin") if self.requested.stdin => Some(&mut self.stdin),
            Some("stdout") if self.requested.stdout => Some(&mut self.stdout),
            Some("stderr") if self.requested.stderr => Some(&mut self.stderr),
            Some("resize") if self.requested.tty => Some(&mut self.resize),
            _ => None,
        };
        match slot {
            Some(slot @ None) => {
                *slot = Some(stream);
                self.spdy.accept(stream);
            }
            _ => self.spdy.reset(stream, REFUSED_STREAM), // Unknown, not requested, or a duplicate.
        }
        let missing =
            |is_requested: bool, stream: Option<SpdyStreamId>| is_requested && stream.is_none();
        let all_open = self.error.is_some()
            && !missing(self.requested.stdin, self.stdin)
            && !missing(self.requested.stdout, self.stdout)
            && !missing(self.requested.stderr, self.stderr)
            && !missing(
                self.requested.tty && self.version >= CommandProtocolVersion::V3,
                self.resize,
            );
        if all_open && !self.ready {
            self.ready = true;
            self.events.push_back(CommandEvent::Ready);
        }
    }

    /// Sizes arrive as concatenated JSON objects, which may be split at any byte.
    fn handle_resize(&mut self, bytes: &[u8]) {
        self.resize_text.extend_from_slice(bytes);
        while let Some(end) = self.resize_text.iter().position(|it| *it == b'}') {
            let text = self.resize_text.split_to(end + 1);
            self.events.extend(parse_terminal_size(&text).map(CommandEvent::Resize));
        }
        if self.resize_text.len() > RESIZE_BYTES_MAX {
            self.resize_text.clear();
        }
    }
}

impl CommandSession for SpdyCommand {
    fn receive(&mut self, bytes: &[u8]) -> Result<(), StreamSessionError> {
        self.spdy.receive(bytes)?;
        while let Some(event) = self.spdy.next_event() {
            self.handle_event(event);
        }
        Ok(())
    }

    fn next_event(&mut self) -> Option<CommandEvent> {
        self.events.pop_front()
    }

    fn can_write(&self) -> bool {
        self.spdy.can_send()
    }

    fn write(&mut self, output: ContainerOutput) {
        let (stream, bytes) = match output {
            ContainerOutput::Stdout(bytes) => (self.stdout, bytes),
            ContainerOutput::Stderr(bytes) => (self.stderr, bytes),
        };
        if let Some(stream) = stream {
            self.spdy.send(stream, bytes);
        }
    }

    fn finish(&mut self, outcome: &ExecOutcome) {
        for stream in [self.stdout, self.stderr].into_iter().flatten() {
            self.spdy.finish(stream);
        }
        if let Some(error) = self.error {
            self.spdy.send(error, error_stream_payload(self.version, outcome));
            self.spdy.finish(error);
        }
        for stream in [self.stdin, self.resize].into_iter().flatten() {
            self.spdy.finish(stream);
        }
    }

    fn take_bytes(&mut self) -> Bytes {
        self.spdy.take_output()
    }
}
