//! The interface between the store and the log that orders its commands.
//!
//! `submit` returns only after the command is durable on a quorum and applied to the local state machine.

use std::time::Duration;

use async_trait::async_trait;
use kactor_protocol::ids::ReplicaId;
use kactor_protocol::store::ProposeError;
use kactor_protocol::time::Deadline;
use kactor_state::{Command, CommandOutcome};

/// The reason a linearizable read could not be confirmed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("no leader is known; quorum may be lost")]
    NoLeader { leader: Option<ReplicaId> },
    #[error("timed out waiting for this replica to catch up")]
    Timeout,
    /// This replica lags behind the leader and cannot catch up for now. Another control host can serve the read.
    #[error("this host does not have the latest state: {reason}")]
    Behind { reason: String },
    #[error("the store stopped")]
    Stopped,
}

/// Whether the log accepts writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteState {
    Open,
    /// The disk is almost full. Reads continue, but writes are rejected until space is freed.
    Full {
        free_bytes: u64,
        reserve_bytes: u64,
    },
    Stopped,
}

/// The status of the checkpoint, which is the state machine's copy on disk. A restart recovers from it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CheckpointStatus {
    /// The last log index included, or `None` before the first checkpoint.
    pub index: Option<u64>,
    /// Time since the checkpoint was written, or `None` if this process has not written one yet.
    pub age: Option<Duration>,
    /// Size of the changes after the checkpoint, which exist only in the journal (WAL).
    pub pending_bytes: u64,
    pub disk_bytes: u64,
}

/// The part of the log from which a lagging follower can catch up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RetainedLog {
    pub first_index: u64,
    /// The first entry in the journal. The earlier ones are in the archive.
    pub journal_index: u64,
    pub archive_bytes: u64,
}

/// Recent fsync latency. All fields are zero before the first sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SyncLatency {
    /// The number of recent syncs that the percentiles cover.
    pub n_recent: u64,
    pub p50_us: u64,
    pub p99_us: u64,
}

/// An entry that failed to apply. The replica does not advance past it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApplyFailure {
    pub index: u64,
    pub cause: String,
}

/// The direction of a snapshot transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TransferDirection {
    /// Sent by this replica.
    Outgoing,
    /// Received by this replica.
    Incoming,
}

/// A snapshot transfer between this replica and a peer, needed when the log entries to catch up are no longer
/// available.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotTransfer {
    pub direction: TransferDirection,
    /// The peer replica and its host.
    pub replica: ReplicaId,
    pub host: String,
    /// Bytes received so far.
    pub bytes: u64,
    /// The total size, which only the sender knows.
    pub bytes_total: Option<u64>,
    pub age: Duration,
}

/// The log's status, as shown by `kactor status` and the inspection commands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogStatus {
    pub replica: ReplicaId,
    pub term: u64,
    pub leader: Option<ReplicaId>,
    pub last_index: u64,
    pub committed_index: u64,
    pub applied_index: u64,
    pub retained: RetainedLog,
    pub checkpoint: CheckpointStatus,
    pub journal_bytes: u64,
    pub journal_segments: u64,
    pub n_syncs: u64,
    pub sync_us_last: u64,
    pub sync_us_max: u64,
    pub sync_latency: SyncLatency,
    pub apply_failure: Option<ApplyFailure>,
    pub write_state: WriteState,
    /// A one-sentence description of the current problem, if any.
    pub problem: Option<String>,
}

/// Orders commands, makes them durable, and applies them.
#[async_trait]
pub trait Log: Send + Sync {
    /// Appends one command, which the caller has validated. May fail with `Timeout` at `deadline`.
    async fn submit(
        &self,
        command: Command,
        deadline: Deadline,
    ) -> Result<CommandOutcome, ProposeError>;

    /// Returns the index that must be applied before a read starting now is linearizable (Raft's ReadIndex).
    async fn read_index(&self, deadline: Deadline) -> Result<u64, ReadError>;

    fn status(&self) -> LogStatus;

    /// Whether `submit` fails because of a split brain. `submit` reports that failure as `NoQuorum`, which older hosts
    /// can decode.
    fn is_write_fenced(&self) -> bool {
        false
    }

    /// Whether this replica may have stopped following the leader, as on a full or hung disk. Its state may then be far
    /// behind although it can still forward writes.
    fn is_stalled(&self) -> bool {
        false
    }

    /// Whether this replica was found to have lost data. Its state may then be older than what it served before.
    fn is_retired(&self) -> bool {
        false
    }

    /// Returns the snapshot transfers in progress to or from this replica.
    fn transfers(&self) -> Vec<SnapshotTransfer> {
        Vec::new()
    }
}
