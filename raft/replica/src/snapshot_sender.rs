//! Sends a snapshot to a follower that is too far behind for log replication.
//!
//! openraft hands over the snapshot and waits for the transfer to finish. Chunk timeouts come from `chunk_pacing.rs`,
//! because openraft's are tuned for heartbeats. Unacknowledged chunks are resent. After an interruption the transfer
//! resumes at the offset that the receiver reports, even if the receiver restarted, since the receiver stores chunks in
//! a file. If the receiver has no record of the transfer, the transfer starts over. It fails only after a long time
//! without progress.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kactor_protocol::raft::{InstallSnapshot, RaftRejection, RaftVote, SnapshotEnd, SnapshotReply};

use crate::chunk_pacing::ChunkPacer;
use crate::convert;
use crate::disk_space::DiskSpace;
use crate::snapshot_source::SnapshotSource;
use crate::state_machine::{Snapshot, SnapshotBody, install_bytes};
use crate::transfers::{OUTGOING_PREFIX, TransferTracker};
use crate::transport::{RaftPeer, RaftTransport, as_rejection};

/// Delay between attempts.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// Timeout for the initial probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for an unreachable receiver before failing, so that openraft retries with a fresh snapshot.
const UNREACHABLE_WAIT_MAX: Duration = Duration::from_secs(30);
/// The transfer fails after this long without progress. The next attempt uses a fresh snapshot.
const NO_PROGRESS_TIMEOUT: Duration = Duration::from_secs(180);
/// Maximum number of times that one snapshot is sent from the start.
const ATTEMPTS_MAX: u32 = 4;
/// The last chunk is acknowledged only once the snapshot is installed and durable. Its timeout is this minimum plus the
/// snapshot's size divided by `INSTALL_BYTES_PER_SECOND`.
const INSTALL_TIMEOUT_MIN: Duration = Duration::from_secs(60);
const INSTALL_BYTES_PER_SECOND: u64 = 1 << 20;
/// Delay after a permanent error, since an immediate retry would fail too.
const PERMANENT_ERROR_DELAY: Duration = Duration::from_secs(30);

/// Sends one snapshot to one peer.
pub(crate) struct SnapshotSender<'a> {
    pub transport: &'a dyn RaftTransport,
    pub peer: &'a RaftPeer,
    pub transfers: &'a Arc<TransferTracker>,
    pub disk_space: &'a DiskSpace,
    pub vote: RaftVote,
}

/// What to do after the response to a chunk.
#[derive(Debug)]
enum NextStep {
    Continue {
        offset: u64,
    },
    Installed(RaftVote),
    /// The receiver has no usable data for this transfer.
    Restart(io::Error),
    /// The chunk timed out or the connection broke.
    TimedOut(io::Error),
    /// The receiver is unreachable or temporarily rejects chunks.
    Wait(io::Error),
    Abort(io::Error),
}

fn next_step(response: io::Result<SnapshotReply>) -> NextStep {
    match response {
        Ok(SnapshotReply::Next { offset }) => NextStep::Continue { offset },
        Ok(SnapshotReply::Done { vote }) => NextStep::Installed(vote),
        Ok(SnapshotReply::Unknown) => {
            NextStep::Restart(io::Error::other("the receiver has no record of the transfer"))
        }
        Ok(SnapshotReply::Damaged { reason }) => NextStep::Restart(io::Error::other(format!(
            "the received snapshot is invalid: {reason}"
        ))),
        Err(error) => match as_rejection(&error) {
            Some(
                RaftRejection::Malformed { .. }
                | RaftRejection::OtherCluster { .. }
                | RaftRejection::OtherReplica { .. },
            ) => NextStep::Abort(error),
            Some(_) => NextStep::Wait(error),
            None if error.kind() == io::ErrorKind::TimedOut => NextStep::TimedOut(error),
            None => NextStep::Wait(error),
        },
    }
}

fn install_timeout(n_bytes: u64) -> Duration {
    INSTALL_TIMEOUT_MIN + Duration::from_secs(n_bytes / INSTALL_BYTES_PER_SECOND)
}

/// The progress of a transfer.
struct SendPosition {
    transfer_id: u64,
    offset: u64,
    n_attempts: u32,
    /// When the receiver last accepted data.
    last_progress: Duration,
}

impl SnapshotSender<'_> {
    /// Sends the snapshot. Returns the receiver's vote once the snapshot is durable there.
    pub async fn run(&self, snapshot: Snapshot) -> io::Result<RaftVote> {
        let end = convert::snapshot_end_to_wire(&snapshot.meta).map_err(io::Error::other)?;
        let transfer = self.new_transfer_id();
        let tracker = self.transfers.start_outgoing(self.peer, end.last.map_or(0, |it| it.index));
        match self.probe(transfer).await {
            Ok(SnapshotReply::Done { vote }) => return Ok(vote), // The receiver follows a later leader.
            Ok(_) => {}
            Err(error) => {
                // Do not write a file or keep the snapshot in memory for an unreachable receiver.
                drop((snapshot, tracker));
                self.wait_reachable(transfer).await;
                return Err(error);
            }
        }
        let source = self.open_source(snapshot.snapshot, transfer).await?;
        tracker.start_sending(source.n_bytes);
        let (host, n_bytes) = (&self.peer.host, source.n_bytes);
        tracing::info!(replica = self.peer.id, host, n_bytes, "sending snapshot");
        let last_progress = self.transfers.env().monotonic();
        let mut position =
            SendPosition { transfer_id: transfer, offset: 0, n_attempts: 1, last_progress };
        let mut pacer = ChunkPacer::default();
        loop {
            let sent_at = self.transfers.env().monotonic();
            let response = self.send_chunk(&source, &end, &position, pacer).await?;
            let elapsed = self.transfers.env().monotonic().saturating_sub(sent_at);
            let error = match next_step(response) {
                NextStep::Installed(vote) => {
                    tracker.mark_installed();
                    tracing::info!(replica = self.peer.id, host, "snapshot installed on follower");
                    return Ok(vote);
                }
                NextStep::Continue { offset } if offset > position.offset => {
                    pacer.on_ack(elapsed);
                    (position.offset, position.last_progress) = (offset, sent_at + elapsed);
                    tracker.set_progress(offset);
                    continue;
                }
                NextStep::Continue { offset } => {
                    position.offset = offset; // The receiver lost some data.
                    io::Error::other("the receiver is not making progress")
                }
                NextStep::Restart(error) => {
                    position = self.restart(position, &error)?;
                    error
                }
                NextStep::TimedOut(error) => {
                    pacer.on_timeout();
                    error
                }
                NextStep::Wait(error) => error,
                NextStep::Abort(error) => {
                    self.transfers.env().sleep(PERMANENT_ERROR_DELAY).await;
                    return Err(error);
                }
            };
            self.wait_before_retry(&position, elapsed, error).await?;
        }
    }

    /// Generates a random transfer ID, which cannot be confused with one from another process.
    fn new_transfer_id(&self) -> u64 {
        self.transfers.env().random_u64() >> 1
    }

    fn chunk_message(&self, transfer: u64, offset: u64, chunk: Bytes) -> InstallSnapshot {
        let (header, vote) = (convert::raft_header(self.peer), self.vote);
        InstallSnapshot { header, vote, transfer, offset, chunk, end: None }
    }

    /// Sends an empty chunk to check that the receiver is reachable.
    async fn probe(&self, transfer: u64) -> io::Result<SnapshotReply> {
        let message = self.chunk_message(transfer, 0, Bytes::new());
        self.transport.send_snapshot_chunk(self.peer, message, PROBE_TIMEOUT).await
    }

    async fn wait_reachable(&self, transfer: u64) {
        let env = self.transfers.env();
        let deadline = env.monotonic() + UNREACHABLE_WAIT_MAX;
        while env.monotonic() < deadline {
            env.sleep(RETRY_DELAY).await;
            if self.probe(transfer).await.is_ok() {
                return;
            }
        }
    }

    /// Prepares the snapshot's bytes. Uses a file only if the file fits outside the reserved disk space, so that the
    /// file cannot cause writes to be rejected.
    async fn open_source(&self, body: SnapshotBody, transfer: u64) -> io::Result<SnapshotSource> {
        let has_space = match &body {
            SnapshotBody::State(state) => {
                let needed_bytes =
                    install_bytes(state).saturating_add(self.disk_space.reserve_bytes);
                self.disk_space.free_bytes() > needed_bytes
            }
            SnapshotBody::Live(_) => false,
        };
        let name = format!("{OUTGOING_PREFIX}{}-{transfer}", self.peer.id);
        let path = has_space.then(|| self.transfers.dir().join(name));
        SnapshotSource::new(self.transfers.env(), body.into_chunks(), path).await
    }

    /// Sends one chunk. The outer error is a failure to read the local snapshot.
    async fn send_chunk(
        &self,
        source: &SnapshotSource,
        end: &SnapshotEnd,
        position: &SendPosition,
        pacer: ChunkPacer,
    ) -> io::Result<io::Result<SnapshotReply>> {
        let chunk = source.read_chunk(position.offset, pacer.chunk_bytes).await?;
        let next = position.offset + chunk.bytes.len() as u64;
        let mut message = self.chunk_message(position.transfer_id, position.offset, chunk.bytes);
        message.end = chunk.is_last.then(|| end.clone());
        let timeout = if chunk.is_last { install_timeout(next) } else { pacer.timeout };
        Ok(self.transport.send_snapshot_chunk(self.peer, message, timeout).await)
    }

    fn restart(&self, position: SendPosition, error: &io::Error) -> io::Result<SendPosition> {
        tracing::warn!(replica = self.peer.id, %error, "restarting snapshot transfer from the beginning");
        match position.n_attempts < ATTEMPTS_MAX {
            true => {
                let n_attempts = position.n_attempts + 1;
                Ok(SendPosition {
                    transfer_id: self.new_transfer_id(),
                    offset: 0,
                    n_attempts,
                    ..position
                })
            }
            false => Err(io::Error::other(error.to_string())),
        }
    }

    /// Sleeps before the next attempt, or returns `error` if there was no progress for too long.
    async fn wait_before_retry(
        &self,
        position: &SendPosition,
        elapsed: Duration,
        error: io::Error,
    ) -> io::Result<()> {
        let env = self.transfers.env();
        let idle = env.monotonic().saturating_sub(position.last_progress);
        if idle > NO_PROGRESS_TIMEOUT.max(install_timeout(position.offset) * 2) {
            return Err(error);
        }
        tracing::debug!(replica = self.peer.id, %error, "resending snapshot chunk");
        env.sleep(RETRY_DELAY.saturating_sub(elapsed)).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::PeerRejection;

    fn rejected(rejection: RaftRejection) -> io::Result<SnapshotReply> {
        Err(PeerRejection { id: 3, host: "h3".into(), rejection }.into())
    }

    #[test]
    fn retries_transient_errors_and_aborts_on_permanent_ones() {
        let is_wait = |it| matches!(next_step(it), NextStep::Wait(_));
        for transient in [RaftRejection::Full, RaftRejection::Slow, RaftRejection::Unconfirmed] {
            assert!(is_wait(rejected(transient)));
        }
        assert!(is_wait(Err(io::ErrorKind::NotConnected.into())));
        let permanent = next_step(rejected(RaftRejection::Malformed { reason: "newer".into() }));
        assert!(matches!(permanent, NextStep::Abort(_)), "{permanent:?}");
        let timed_out = next_step(Err(io::ErrorKind::TimedOut.into()));
        assert!(matches!(timed_out, NextStep::TimedOut(_)), "{timed_out:?}");
        let unknown = next_step(Ok(SnapshotReply::Unknown));
        assert!(matches!(unknown, NextStep::Restart(_)), "{unknown:?}");
    }
}
