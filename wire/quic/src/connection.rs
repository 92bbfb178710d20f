//! I/O on one QUIC connection between two hosts: a writer that coalesces frames onto the local stream, and readers for
//! the peer's streams.
//!
//! Each pair of hosts has one connection per message priority (latency or bulk). Every stream starts with a `Hello`
//! header.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::{Bytes, BytesMut};
use kactor_protocol::HostId;
use kactor_protocol::frame::{Frame, LENGTH_BYTES};
use quinn::{Connection, RecvStream, SendStream, VarInt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use crate::hello::{HELLO_BYTES, Hello};
use crate::identity::CertifiedIdentity;

/// Maximum number of queued frames per host and priority.
const QUEUE_FRAMES: usize = 1024;
/// Maximum queued bytes. Larger than the frame size limit, so that any frame fits.
const QUEUE_BYTES: usize = 16 << 20;
/// Maximum number of frames coalesced into one write.
const BURST_FRAMES: usize = 64;
const BURST_BYTES: usize = 64 << 10;
/// Maximum bytes read from a stream at a time.
const READ_BYTES: usize = 256 << 10;

pub(crate) const CLOSE_SHUTDOWN: VarInt = VarInt::from_u32(0);
pub(crate) const CLOSE_REJECTED: VarInt = VarInt::from_u32(1);
pub(crate) const CLOSE_SUPERSEDED: VarInt = VarInt::from_u32(2);
pub(crate) const CLOSE_NOT_A_MEMBER: VarInt = VarInt::from_u32(3);

/// Traffic counters for one priority, shown by the `links` inspection command.
#[derive(Debug, Default)]
pub(crate) struct TrafficCounters {
    pub sent_frames: AtomicU64,
    pub sent_bytes: AtomicU64,
    pub received_frames: AtomicU64,
    pub received_bytes: AtomicU64,
}

impl TrafficCounters {
    fn record_sent(&self, n_frames: usize, n_bytes: usize) {
        self.sent_frames.fetch_add(n_frames as u64, Ordering::Relaxed);
        self.sent_bytes.fetch_add(n_bytes as u64, Ordering::Relaxed);
    }

    fn record_received(&self, n_bytes: usize) {
        self.received_frames.fetch_add(1, Ordering::Relaxed);
        self.received_bytes.fetch_add(n_bytes as u64, Ordering::Relaxed);
    }
}

/// Tracks which directions of a connection have finished.
#[derive(Debug, Default)]
pub(crate) struct HalfCloseState {
    /// The local side will send nothing more, and everything it sent is acknowledged.
    pub local_finished: AtomicBool,
    /// The peer finished its stream.
    pub remote_finished: AtomicBool,
    /// The peer opened a stream.
    pub remote_opened: AtomicBool,
}

impl HalfCloseState {
    pub fn is_finished(&self) -> bool {
        self.local_finished.load(Ordering::SeqCst) && self.remote_finished.load(Ordering::SeqCst)
    }
}

/// A queued frame. It holds its share of the queue's byte budget until it is written.
pub(crate) struct QueuedFrame {
    frame: Bytes,
    _permit: OwnedSemaphorePermit,
}

/// The sending half of the current connection for one priority.
pub(crate) struct SendChannel {
    pub connection: Connection,
    /// The host that dialed. If both dial simultaneously, both keep the connection dialed by the host with the smaller
    /// name.
    pub dialer: HostId,
    /// The peer's authenticated identity.
    pub identity: CertifiedIdentity,
    /// The sequence number of the local stream for this priority. A pending request records which stream carried it.
    pub generation: u64,
    queue: mpsc::Sender<QueuedFrame>,
    byte_budget: Arc<Semaphore>,
}

/// The state of a new channel's writer task.
pub(crate) struct WriterState {
    pub connection: Connection,
    pub hello: Hello,
    pub traffic: Arc<TrafficCounters>,
    queue: mpsc::Receiver<QueuedFrame>,
}

impl SendChannel {
    pub fn new(
        connection: Connection,
        (dialer, identity): (HostId, &CertifiedIdentity),
        hello: Hello,
        traffic: Arc<TrafficCounters>,
    ) -> (Arc<Self>, WriterState) {
        let (sender, queue) = mpsc::channel(QUEUE_FRAMES);
        let channel = Self {
            connection: connection.clone(),
            dialer,
            identity: identity.clone(),
            generation: hello.generation,
            queue: sender,
            byte_budget: Arc::new(Semaphore::new(QUEUE_BYTES)),
        };
        (Arc::new(channel), WriterState { connection, hello, traffic, queue })
    }

    /// Queues a frame, waiting for capacity. `Err` means that the writer has stopped and nothing was sent.
    pub async fn send(&self, frame: Bytes) -> Result<(), ()> {
        let n_bytes = u32::try_from(frame.len()).map_err(|_| ())?;
        let permit = self.byte_budget.clone().acquire_many_owned(n_bytes).await.map_err(|_| ())?;
        self.queue.send(QueuedFrame { frame, _permit: permit }).await.map_err(|_| ())
    }
}

/// Writes frames until the channel is dropped (then finishes the stream and waits for the acknowledgment) or the
/// connection closes. Returns whether everything was delivered.
pub(crate) async fn write_frames(mut writer: WriterState) -> bool {
    let Ok(mut stream) = writer.connection.open_uni().await else { return false };
    if stream.write_all(&writer.hello.encode()).await.is_err() {
        return false;
    }
    let mut burst = Vec::with_capacity(BURST_FRAMES);
    while let Some(first) = writer.queue.recv().await {
        // Let the tasks that are ready queue their frames, such as a Raft commit and the reply to its proposer. A
        // second packet would also make the peer send a separate acknowledgment.
        if writer.queue.len() < BURST_FRAMES {
            tokio::task::yield_now().await;
        }
        let mut n_bytes = first.frame.len();
        burst.push(first);
        while burst.len() < BURST_FRAMES && n_bytes < BURST_BYTES {
            let Ok(next) = writer.queue.try_recv() else { break };
            n_bytes += next.frame.len();
            burst.push(next);
        }
        let mut frames: Vec<Bytes> = burst.iter().map(|it| it.frame.clone()).collect();
        if stream.write_all_chunks(&mut frames).await.is_err() {
            return false;
        }
        writer.traffic.record_sent(burst.len(), n_bytes);
        burst.clear();
    }
    finish(stream).await
}

async fn finish(mut stream: SendStream) -> bool {
    stream.finish().is_ok() && matches!(stream.stopped().await, Ok(None))
}

/// Reads the hello of a stream that the peer opened.
pub(crate) async fn read_hello(stream: &mut RecvStream) -> Option<Hello> {
    let mut bytes = [0; HELLO_BYTES];
    stream.read_exact(&mut bytes).await.ok()?;
    Hello::decode(&bytes)
}

/// Why reading a stream ended.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ReadOutcome {
    /// The sender finished the stream.
    Finished,
    /// The connection or stream failed.
    Broken,
    /// The data is not a valid frame.
    Malformed(String),
}

/// Passes every frame to `on_frame`, in order. `on_frame` must not block.
pub(crate) async fn read_frames(
    stream: &mut RecvStream,
    traffic: &TrafficCounters,
    mut on_frame: impl FnMut(Bytes),
) -> ReadOutcome {
    let mut buffer = BytesMut::new();
    loop {
        let chunk = match stream.read_chunk(READ_BYTES, true).await {
            Ok(Some(chunk)) => chunk.bytes,
            Ok(None) if buffer.is_empty() => return ReadOutcome::Finished,
            Ok(None) => return ReadOutcome::Malformed("the stream ends inside a frame".to_owned()),
            Err(_) => return ReadOutcome::Broken,
        };
        buffer.extend_from_slice(&chunk);
        loop {
            match Frame::len_bytes(&buffer) {
                Ok(Some(n_bytes)) if buffer.len() >= n_bytes => {
                    traffic.record_received(n_bytes);
                    on_frame(buffer.split_to(n_bytes).freeze());
                }
                Ok(Some(n_bytes)) => {
                    buffer.reserve(n_bytes.max(LENGTH_BYTES) - buffer.len());
                    break;
                }
                Ok(None) => break,
                Err(error) => return ReadOutcome::Malformed(error.to_string()),
            }
        }
    }
}
