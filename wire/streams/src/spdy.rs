//! A sans-IO SPDY/3.1 connection: frames in, events and frames out.
//!
//! Implements only what Kubernetes uses: the client opens streams and the server replies on them. Each direction
//! compresses all header blocks with one zlib stream and SPDY's dictionary.
//!
//! Flow control: received data is always credited back. The peer's window is only enforced once it has shown that it
//! implements flow control (by a SETTINGS or WINDOW_UPDATE frame), because the Go client used throughout Kubernetes
//! (moby/spdystream) never sends credit and would stall at 64 KiB.
//!
//! Frame size, inflated header size, open streams and buffered output are all bounded.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Buf, Bytes, BytesMut};

mod frame;
mod header_block;

pub use frame::{SpdyFrame, SpdyFrameError};
pub use header_block::{HeaderBlockError, SpdyHeaders};

use header_block::{Compressor, Decompressor};

/// Maximum accepted frame size. The Go client writes at most 32 KiB of data per frame.
pub const FRAME_BYTES_MAX: usize = 1 << 20;
/// Maximum number of open streams per connection. A port-forward uses two per forwarded connection.
pub const STREAMS_MAX: usize = 1024;
/// Maximum buffered output per connection. Above it, `can_send` returns false.
pub const OUTPUT_BYTES_MAX: usize = 256 * 1024;
/// Maximum size of an outgoing data frame.
const DATA_BYTES_MAX: usize = 16 * 1024;
const WINDOW_BYTES: i64 = 64 * 1024;
/// Pings get no reply while this much output is buffered.
const PING_BACKLOG_BYTES_MAX: usize = 1 << 20;

pub type SpdyStreamId = u32;

/// An event from the peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SpdyEvent {
    /// The peer opened a stream. Respond with [`Spdy::accept`] or [`Spdy::reset`].
    Opened {
        stream: SpdyStreamId,
        headers: SpdyHeaders,
    },
    Data {
        stream: SpdyStreamId,
        bytes: Bytes,
    },
    /// The peer will send nothing more on this stream.
    Finished {
        stream: SpdyStreamId,
    },
    /// The peer reset the stream in both directions.
    Reset {
        stream: SpdyStreamId,
    },
    /// The peer will open no more streams.
    GoAway,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpdyError {
    #[error("the peer sent a bad SPDY frame: {0}")]
    Frame(#[from] SpdyFrameError),
    #[error("the peer sent a bad SPDY header block: {0}")]
    Headers(#[from] HeaderBlockError),
    #[error(
        "the peer opened stream {stream} after {last}; client stream IDs must be odd and increasing"
    )]
    StreamOrder { stream: SpdyStreamId, last: SpdyStreamId },
}

#[derive(Debug)]
struct StreamState {
    /// The peer's remaining window, if it implements flow control.
    credit: i64,
    /// Data that is waiting for credit.
    waiting: VecDeque<Bytes>,
    /// The stream is finished as soon as `waiting` has been sent.
    finishing: bool,
    finished_by_us: bool,
    finished_by_peer: bool,
}

impl StreamState {
    fn new(credit: i64, finished_by_peer: bool) -> Self {
        let waiting = VecDeque::new();
        Self { credit, waiting, finishing: false, finished_by_us: false, finished_by_peer }
    }
}

/// One connection.
pub struct Spdy {
    input: BytesMut,
    output: BytesMut,
    events: VecDeque<SpdyEvent>,
    streams: BTreeMap<SpdyStreamId, StreamState>,
    last_stream: SpdyStreamId,
    inflate: Decompressor,
    deflate: Compressor,
    /// The peer sent SETTINGS or WINDOW_UPDATE, so it implements flow control.
    peer_has_flow_control: bool,
    /// Whether to send WINDOW_UPDATE frames.
    sends_window_updates: bool,
    initial_credit: i64,
    waiting_bytes: usize,
}

impl Default for Spdy {
    fn default() -> Self {
        Self::new()
    }
}

impl Spdy {
    pub fn new() -> Self {
        Self {
            input: BytesMut::new(),
            output: BytesMut::new(),
            events: VecDeque::new(),
            streams: BTreeMap::new(),
            last_stream: 0,
            inflate: Decompressor::new(),
            deflate: Compressor::new(),
            peer_has_flow_control: false,
            sends_window_updates: true,
            initial_credit: WINDOW_BYTES,
            waiting_bytes: 0,
        }
    }

    /// Creates a client for a container runtime's streaming server. It sends no WINDOW_UPDATE frames: the Go server
    /// does not need them, and unread input at close would truncate its output.
    pub fn client() -> Self {
        Self { sends_window_updates: false, ..Self::new() }
    }

    /// Opens a stream. Only clients do this.
    pub fn open(&mut self, headers: &SpdyHeaders) -> SpdyStreamId {
        let stream = if self.last_stream == 0 { 1 } else { self.last_stream + 2 };
        self.last_stream = stream;
        let block = self.deflate.compress(headers);
        SpdyFrame::SynStream { stream, block, finished: false }.encode(&mut self.output);
        self.streams.insert(stream, StreamState::new(self.initial_credit, false));
        stream
    }

    /// Processes bytes from the peer. After an error the connection is unusable.
    pub fn receive(&mut self, bytes: &[u8]) -> Result<(), SpdyError> {
        self.input.extend_from_slice(bytes);
        while let Some(frame) = SpdyFrame::decode(&mut self.input)? {
            self.handle_frame(frame)?;
        }
        Ok(())
    }

    pub fn next_event(&mut self) -> Option<SpdyEvent> {
        self.events.pop_front()
    }

    /// Returns the pending bytes for the peer, which may be empty.
    pub fn take_output(&mut self) -> Bytes {
        self.output.split().freeze()
    }

    pub fn has_output(&self) -> bool {
        !self.output.is_empty()
    }

    /// Returns false while the output buffer is full.
    pub fn can_send(&self) -> bool {
        self.output.len() + self.waiting_bytes < OUTPUT_BYTES_MAX
    }

    /// Accepts a stream that the peer opened.
    pub fn accept(&mut self, stream: SpdyStreamId) {
        if self.streams.contains_key(&stream) {
            let block = self.deflate.compress(&SpdyHeaders::default());
            SpdyFrame::SynReply { stream, block }.encode(&mut self.output);
        }
    }

    /// Queues data on a stream. Data for a closed or finished stream is dropped.
    pub fn send(&mut self, stream: SpdyStreamId, mut bytes: Bytes) {
        let Some(state) = self.streams.get_mut(&stream).filter(|it| !it.finishing) else {
            return;
        };
        self.waiting_bytes += bytes.len();
        while !bytes.is_empty() {
            state.waiting.push_back(bytes.split_to(bytes.len().min(DATA_BYTES_MAX)));
        }
        self.flush(stream);
    }

    /// Half-closes a stream.
    pub fn finish(&mut self, stream: SpdyStreamId) {
        if let Some(state) = self.streams.get_mut(&stream) {
            state.finishing = true;
            self.flush(stream);
        }
    }

    /// Resets a stream with a SPDY status: 1 protocol error, 3 refused, 5 cancel.
    pub fn reset(&mut self, stream: SpdyStreamId, status: u32) {
        if self.remove_stream(stream) {
            SpdyFrame::RstStream { stream, status }.encode(&mut self.output);
        }
    }

    /// Sends GOAWAY: no more streams are accepted.
    pub fn go_away(&mut self) {
        SpdyFrame::GoAway { last_stream: self.last_stream, status: 0 }.encode(&mut self.output);
    }

    pub fn is_open(&self, stream: SpdyStreamId) -> bool {
        self.streams.contains_key(&stream)
    }

    pub fn open_streams(&self) -> usize {
        self.streams.len()
    }

    fn remove_stream(&mut self, stream: SpdyStreamId) -> bool {
        let Some(state) = self.streams.remove(&stream) else {
            return false;
        };
        self.waiting_bytes -= state.waiting.iter().map(Bytes::len).sum::<usize>();
        true
    }

    fn handle_frame(&mut self, frame: SpdyFrame) -> Result<(), SpdyError> {
        match frame {
            SpdyFrame::SynStream { stream, block, finished } => {
                self.handle_syn_stream(stream, &block, finished)?
            }
            SpdyFrame::SynReply { block, .. } | SpdyFrame::Headers { block, .. } => {
                self.inflate.decompress(&block)?; // The headers are unused, but the zlib stream must stay in sync.
            }
            SpdyFrame::Data { stream, bytes, finished } => {
                self.handle_data(stream, bytes, finished)
            }
            SpdyFrame::RstStream { stream, .. } => {
                if self.remove_stream(stream) {
                    self.events.push_back(SpdyEvent::Reset { stream });
                }
            }
            // Client pings have odd IDs; even ones would be replies to server pings.
            SpdyFrame::Ping { id } if id % 2 == 1 && self.output.len() < PING_BACKLOG_BYTES_MAX => {
                SpdyFrame::Ping { id }.encode(&mut self.output);
            }
            SpdyFrame::Ping { .. } | SpdyFrame::Unknown => {}
            SpdyFrame::GoAway { .. } => self.events.push_back(SpdyEvent::GoAway),
            SpdyFrame::Settings { initial_window } => {
                self.peer_has_flow_control = true;
                if let Some(window) = initial_window {
                    self.set_initial_credit(i64::from(window));
                }
            }
            SpdyFrame::WindowUpdate { stream, delta } => {
                self.peer_has_flow_control = true;
                if let Some(state) = self.streams.get_mut(&stream) {
                    state.credit = state.credit.saturating_add(i64::from(delta));
                    self.flush(stream);
                }
            }
        }
        Ok(())
    }

    fn handle_syn_stream(
        &mut self,
        stream: SpdyStreamId,
        block: &[u8],
        finished: bool,
    ) -> Result<(), SpdyError> {
        let headers = self.inflate.decompress(block)?;
        if stream.is_multiple_of(2) || stream <= self.last_stream {
            return Err(SpdyError::StreamOrder { stream, last: self.last_stream });
        }
        self.last_stream = stream;
        if self.streams.len() >= STREAMS_MAX {
            SpdyFrame::RstStream { stream, status: 3 }.encode(&mut self.output);
            return Ok(());
        }
        self.streams.insert(stream, StreamState::new(self.initial_credit, finished));
        self.events.push_back(SpdyEvent::Opened { stream, headers });
        if finished {
            self.events.push_back(SpdyEvent::Finished { stream });
        }
        Ok(())
    }

    fn handle_data(&mut self, stream: SpdyStreamId, bytes: Bytes, finished: bool) {
        let Some(state) = self.streams.get_mut(&stream).filter(|it| !it.finished_by_peer) else {
            return; // Late data for a stream that was reset.
        };
        state.finished_by_peer = finished;
        if !bytes.is_empty() {
            // Credit the data back immediately: the consumer applies backpressure by not reading the socket.
            let delta = u32::try_from(bytes.len()).expect("a frame has at most 2^24 bytes");
            for id in [stream, 0].into_iter().filter(|_| self.sends_window_updates) {
                SpdyFrame::WindowUpdate { stream: id, delta }.encode(&mut self.output);
            }
            self.events.push_back(SpdyEvent::Data { stream, bytes });
        }
        if finished {
            self.events.push_back(SpdyEvent::Finished { stream });
            self.remove_if_closed(stream);
        }
    }

    fn set_initial_credit(&mut self, window: i64) {
        let change = window - self.initial_credit;
        self.initial_credit = window;
        let ids: Vec<SpdyStreamId> = self.streams.keys().copied().collect();
        for id in ids {
            if let Some(state) = self.streams.get_mut(&id) {
                state.credit = state.credit.saturating_add(change);
            }
            self.flush(id);
        }
    }

    /// Writes as much of a stream's queued data as the window allows, followed by FIN if it is finishing.
    fn flush(&mut self, stream: SpdyStreamId) {
        let Some(state) = self.streams.get_mut(&stream) else {
            return;
        };
        while let Some(mut chunk) = state.waiting.pop_front() {
            let allowed = match self.peer_has_flow_control {
                true => usize::try_from(state.credit).unwrap_or(0).min(chunk.len()),
                false => chunk.len(),
            };
            if allowed == 0 {
                state.waiting.push_front(chunk);
                return;
            }
            let part = chunk.split_to(allowed);
            if !chunk.is_empty() {
                state.waiting.push_front(chunk);
            }
            state.credit -= i64::try_from(part.len()).unwrap_or(i64::MAX);
            self.waiting_bytes -= part.len();
            SpdyFrame::Data { stream, bytes: part, finished: false }.encode(&mut self.output);
        }
        if state.finishing && !state.finished_by_us {
            state.finished_by_us = true;
            SpdyFrame::Data { stream, bytes: Bytes::new(), finished: true }
                .encode(&mut self.output);
            self.remove_if_closed(stream);
        }
    }

    fn remove_if_closed(&mut self, stream: SpdyStreamId) {
        if self.streams.get(&stream).is_some_and(|it| it.finished_by_us && it.finished_by_peer) {
            self.remove_stream(stream);
        }
    }
}

/// Returns the payload length if `input` starts with a complete frame.
fn complete_frame_len(input: &BytesMut) -> Result<Option<usize>, SpdyFrameError> {
    let Some(header) = input.get(..8) else {
        return Ok(None);
    };
    let len = (&mut &header[4..8]).get_u32() as usize & 0x00ff_ffff;
    if len > FRAME_BYTES_MAX {
        return Err(SpdyFrameError::TooLarge { len });
    }
    Ok((input.len() >= 8 + len).then_some(len))
}

#[cfg(test)]
mod tests;
