//! Receives a snapshot: writes its chunks to a file, then decodes and verifies the state after the last one.
//!
//! One transfer runs at a time. A new one replaces the current one, unless it comes from an earlier leader. The file is
//! kept until the snapshot is installed, so a transfer resumes after a broken connection or a restart of this replica.
//! Files of transfers that are not resumed are removed. The caller installs the decoded state.

use std::io;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, select};
use kactor_protocol::raft::{InstallSnapshot, SnapshotEnd, SnapshotReply};
use kactor_runtime::env::{DiskFile, Env, Executor, OpenMode};
use kactor_runtime::report;
use kactor_runtime::task::TaskSpec;
use kactor_state::{ClusterState, SnapshotError, SnapshotReader};
use tokio::sync::{Mutex, mpsc, oneshot};

use crate::transfers::{INCOMING_PREFIX, remove_files};

const PUMP: TaskSpec = TaskSpec::new(
    "raft/snapshot-receiver",
    Executor::Blocking,
    "writes the leader's snapshot to a file",
);
/// Maximum snapshot size. The decoded state is held in memory.
const SNAPSHOT_BYTES_MAX: u64 = 8 << 30;
/// How long to wait for the next chunk before removing a partial file.
const IDLE_TIMEOUT: Duration = Duration::from_secs(900);
/// Read buffer size.
const READ_BYTES: usize = 1 << 20;
/// Maximum number of queued chunks. A transfer sends them one at a time.
const QUEUE_LEN: usize = 4;

/// The sender's replica ID and the random ID that the sender chose for the transfer.
pub(crate) type TransferId = (u64, u64);

pub(crate) fn transfer_id_of(message: &InstallSnapshot) -> TransferId {
    (message.header.from.0, message.transfer)
}

pub(crate) struct SnapshotReceiver {
    requests: mpsc::Sender<ReceiverRequest>,
    /// Locked while a snapshot is decoded and installed, so that a resent last chunk waits and gets the same response.
    pub last_install: Mutex<Option<(TransferId, InstallOutcome)>>,
}

/// The result of the last attempt to install a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum InstallOutcome {
    Installed(SnapshotReply),
    /// There was not enough disk space.
    NeedsSpace {
        needed_free_bytes: u64,
    },
}

enum ReceiverRequest {
    Receive(InstallSnapshot, oneshot::Sender<ChunkOutcome>),
    Discard(oneshot::Sender<()>),
}

/// The result of receiving a chunk.
#[derive(Debug)]
pub(crate) enum ChunkOutcome {
    Next {
        offset: u64,
    },
    Complete {
        state: Box<ClusterState>,
        end: SnapshotEnd,
    },
    /// The chunk was ignored: a later leader's transfer is in progress, or the receiver task has stopped.
    Unknown,
    Corrupt {
        error: ReceiveError,
    },
    /// The disk is full.
    Full,
}

/// Why a received snapshot cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReceiveError {
    #[error("the snapshot is larger than {SNAPSHOT_BYTES_MAX} bytes")]
    TooLarge,
    #[error("failed to write the snapshot file")]
    Write(#[source] io::Error),
    #[error("failed to read the snapshot file")]
    Read(#[source] io::Error),
    #[error(transparent)]
    Decode(#[from] SnapshotError),
}

impl SnapshotReceiver {
    pub fn new(env: &Env, dir: PathBuf) -> Self {
        let ((requests, mut queue), worker_env) = (mpsc::channel(QUEUE_LEN), env.clone());
        env.start_pump(PUMP, async move || {
            let worker =
                ReceiverWorker { env: worker_env.clone(), dir: dir.clone(), current: None };
            worker.run(&mut queue).await;
        });
        Self { requests, last_install: Mutex::default() }
    }

    pub async fn receive(&self, message: InstallSnapshot) -> ChunkOutcome {
        let (done, outcome) = oneshot::channel();
        let _ = self.requests.send(ReceiverRequest::Receive(message, done)).await;
        outcome.await.unwrap_or(ChunkOutcome::Unknown)
    }

    /// Removes the received file, after installation or to free its space.
    pub async fn discard(&self) {
        let (done, discarded) = oneshot::channel();
        let _ = self.requests.send(ReceiverRequest::Discard(done)).await;
        let _ = discarded.await;
    }
}

/// The task that owns the received files.
struct ReceiverWorker {
    env: Env,
    dir: PathBuf,
    current: Option<IncomingSnapshot>,
}

struct IncomingSnapshot {
    id: TransferId,
    term: u64,
    file: Arc<dyn DiskFile>,
    n_bytes: u64,
}

impl ReceiverWorker {
    async fn run(mut self, queue: &mut mpsc::Receiver<ReceiverRequest>) {
        report::waits_for("a chunk of a snapshot");
        // A transfer started before a restart may be resumed too.
        let mut has_files = !self.env.disk.list(&self.dir).unwrap_or_default().is_empty();
        loop {
            report::show("receivedBytes", self.current.as_ref().map_or(0, |it| it.n_bytes));
            let idle = async {
                match has_files {
                    true => self.env.sleep(IDLE_TIMEOUT).await,
                    false => std::future::pending().await,
                }
            };
            let next = match select(pin!(queue.recv()), pin!(idle)).await {
                Either::Left((None, _)) => return,
                Either::Left((Some(next), _)) => Some(next),
                Either::Right(_) => None,
            };
            has_files = matches!(next, Some(ReceiverRequest::Receive(..)));
            match next {
                Some(ReceiverRequest::Receive(message, done)) => {
                    let outcome = self.receive(message).await;
                    let cause = match &outcome {
                        ChunkOutcome::Corrupt { error } => {
                            Some(kactor_protocol::ErrorChain(error).to_string())
                        }
                        ChunkOutcome::Full => Some("the disk is full".to_owned()),
                        _ => None,
                    };
                    report::outcome("failed to receive a snapshot", cause);
                    let _ = done.send(outcome);
                }
                Some(ReceiverRequest::Discard(done)) => {
                    self.discard();
                    let _ = done.send(());
                }
                None => self.discard(),
            }
        }
    }

    fn discard(&mut self) {
        self.current = None;
        remove_files(&*self.env.disk, &self.dir, |name| name.starts_with(INCOMING_PREFIX));
    }

    async fn receive(&mut self, message: InstallSnapshot) -> ChunkOutcome {
        let chunk_end = message.offset.saturating_add(message.chunk.len() as u64);
        if chunk_end > SNAPSHOT_BYTES_MAX {
            return ChunkOutcome::Corrupt { error: ReceiveError::TooLarge };
        }
        let (n_bytes, file) = match self.write_chunk(&message) {
            Ok(Some(it)) => (it.n_bytes, it.file.clone()),
            Ok(None) => return ChunkOutcome::Unknown,
            Err(error) if error.kind() == io::ErrorKind::StorageFull => return ChunkOutcome::Full,
            Err(error) => return ChunkOutcome::Corrupt { error: ReceiveError::Write(error) },
        };
        match message.end {
            Some(end) if n_bytes == chunk_end => match read(&*file).await {
                Ok(state) => ChunkOutcome::Complete { state, end },
                Err(error) => {
                    self.discard();
                    ChunkOutcome::Corrupt { error }
                }
            },
            _ => ChunkOutcome::Next { offset: n_bytes },
        }
    }

    /// Writes the new part of a chunk. Returns `None` if the current transfer is from a later leader.
    fn write_chunk(&mut self, message: &InstallSnapshot) -> io::Result<Option<&IncomingSnapshot>> {
        let (id, term) = (transfer_id_of(message), message.vote.term);
        let incoming = match self.current.take() {
            Some(it) if it.id == id => it,
            Some(it) if it.term > term => {
                self.current = Some(it);
                return Ok(None);
            }
            _ => self.open(id, term)?,
        };
        let incoming = self.current.insert(incoming);
        let chunk_end = message.offset + message.chunk.len() as u64;
        // Ignore duplicates. After a gap, the sender resends from the start of the gap.
        if message.offset <= incoming.n_bytes && chunk_end > incoming.n_bytes {
            incoming.file.write_all_at(message.offset, &message.chunk)?;
            incoming.n_bytes = chunk_end;
        }
        Ok(Some(incoming))
    }

    /// Opens a transfer's file, keeping any data received earlier, even before a restart.
    fn open(&self, id: TransferId, term: u64) -> io::Result<IncomingSnapshot> {
        let file_name = format!("{INCOMING_PREFIX}{}-{}", id.0, id.1);
        let is_other = |it: &str| it.starts_with(INCOMING_PREFIX) && it != file_name;
        remove_files(&*self.env.disk, &self.dir, is_other);
        self.env.disk.create_dir_all(&self.dir)?;
        let file = self.env.disk.open(&self.dir.join(&file_name), OpenMode::ReadWriteCreate)?;
        let n_bytes = file.len()?;
        Ok(IncomingSnapshot { id, term, file, n_bytes })
    }
}

/// Decodes the state from a complete file.
async fn read(file: &dyn DiskFile) -> Result<Box<ClusterState>, ReceiveError> {
    let mut reader = SnapshotReader::default();
    let mut chunk = vec![0; READ_BYTES];
    let mut offset = 0;
    loop {
        match file.read_at(offset, &mut chunk).map_err(ReceiveError::Read)? {
            0 => break,
            n_read => {
                reader.push(&chunk[..n_read])?;
                offset += n_read as u64;
            }
        }
        // Yield, because checkpoints run on the same executor.
        tokio::task::yield_now().await;
    }
    Ok(Box::new(reader.finish()?))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kactor_protocol::ids::ReplicaId;
    use kactor_protocol::raft::{RaftHeader, RaftVote};
    use kactor_runtime::env::HostRuntime;
    use kactor_state::SnapshotWriter;

    use super::*;

    fn chunk_at(transfer: u64, offset: usize, bytes: &Bytes, n_bytes: usize) -> InstallSnapshot {
        let header = RaftHeader { cluster: "c".into(), from: ReplicaId(1), to: ReplicaId(3) };
        let vote = RaftVote { term: 5, voted_for: ReplicaId(1), committed: true };
        let chunk_end = (offset + n_bytes).min(bytes.len());
        let chunk = bytes.slice(offset..chunk_end);
        let end = SnapshotEnd { last: None, membership_id: None, membership: Bytes::new() };
        let end = (chunk_end == bytes.len()).then_some(end);
        InstallSnapshot { header, vote, transfer, offset: offset as u64, chunk, end }
    }

    #[test]
    fn transfer_resumes_after_restart() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("transfers");
        let bytes: Vec<u8> = SnapshotWriter::new(&ClusterState::new()).flatten().collect();
        let bytes = Bytes::from(bytes);
        let env = Env::host();
        let work = async move {
            let receiver = SnapshotReceiver::new(&env, path.clone());
            let next_offset = |outcome| match outcome {
                ChunkOutcome::Next { offset } => offset,
                other => panic!("{other:?}"),
            };
            assert_eq!(
                next_offset(receiver.receive(chunk_at(7, 0, &bytes, 0)).await),
                0,
                "an empty probe"
            );
            assert_eq!(next_offset(receiver.receive(chunk_at(7, 0, &bytes, 10)).await), 10);
            assert_eq!(
                next_offset(receiver.receive(chunk_at(7, 0, &bytes, 10)).await),
                10,
                "a duplicate chunk"
            );
            assert_eq!(
                next_offset(receiver.receive(chunk_at(7, 5, &bytes, 10)).await),
                15,
                "a chunk that overlaps the previous one"
            );
            assert_eq!(
                next_offset(receiver.receive(chunk_at(7, 20, &bytes, 4)).await),
                15,
                "after a gap"
            );
            drop(receiver);
            let receiver = SnapshotReceiver::new(&env, path.clone());
            assert_eq!(next_offset(receiver.receive(chunk_at(7, 0, &bytes, 0)).await), 15);
            let last = receiver.receive(chunk_at(7, 15, &bytes, usize::MAX >> 1)).await;
            assert!(matches!(last, ChunkOutcome::Complete { .. }), "{last:?}");
            receiver.discard().await;
            assert_eq!(
                next_offset(receiver.receive(chunk_at(8, 0, &bytes, 10)).await),
                10,
                "another transfer"
            );
            let mut earlier = chunk_at(9, 0, &bytes, 10);
            earlier.vote.term = 4;
            assert!(matches!(receiver.receive(earlier).await, ChunkOutcome::Unknown));
            let truncated =
                receiver.receive(chunk_at(8, 10, &bytes.slice(..bytes.len() - 1), 1 << 20)).await;
            assert!(matches!(truncated, ChunkOutcome::Corrupt { .. }), "{truncated:?}");
            assert_eq!(env.disk.list(&path).unwrap(), Vec::<String>::new());
        };
        HostRuntime::with_http_executors(1).block_on(work).unwrap();
    }
}
