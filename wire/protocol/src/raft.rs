//! Raft RPCs between replicas, and requests from control hosts to the leader (read index, checksums).
//!
//! Log entries and memberships are sent as encoded journal (WAL) records, so this crate has no Raft types;
//! `raft/replica` encodes and decodes them. Each message names the cluster and both replicas: after a restore or a disk
//! wipe, a host with the same name is a different replica and must not accept messages meant for the old one.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::{ReplicaId, Revision};
use crate::store::{CommitResult, Key, Propose, ProposeError};

/// Maximum bytes of entries in one `AppendEntries`, unless a single entry is larger. Even with one more maximum-size
/// entry (about 4 MB) the message stays below the codec limit.
pub const APPEND_BYTES_MAX: usize = 3 << 20;

/// Identifies a log entry. Each term has at most one leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogId {
    pub term: u64,
    pub index: u64,
}

/// A Raft vote. It is committed once a quorum has granted it, which makes the candidate the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftVote {
    pub term: u64,
    pub voted_for: ReplicaId,
    pub committed: bool,
}

/// The cluster, sender and receiver of a Raft message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftHeader {
    pub cluster: String,
    pub from: ReplicaId,
    pub to: ReplicaId,
}

/// Why a replica rejected a message. The sender either retries or learns that it addressed the wrong replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RaftRejection {
    #[error("cluster ID mismatch: the receiver belongs to cluster {ours}")]
    OtherCluster { ours: String },
    #[error("replica ID mismatch: the receiver is replica {}", ours.0)]
    OtherReplica { ours: ReplicaId },
    /// The receiver's disk is almost full: it accepts no entries but still votes.
    #[error("the receiver's disk is almost full")]
    Full,
    /// Also the answer to a message that is invalid for another reason, such as entries of a rolled-back voter. A new
    /// variant would need a feature level, because earlier releases could not decode it; they show this reason.
    #[error("failed to decode the message: {reason}")]
    Malformed { reason: String },
    #[error("the receiver stopped")]
    Stopped,
    /// The receiver's journal is at its size limit until a checkpoint is written.
    #[error("the receiver's disk is slow")]
    Slow,
    /// The receiver has just started and is waiting for the sender to confirm its `AnnounceBoot`.
    #[error("the receiver has not finished its startup check for a disk rollback")]
    Unconfirmed,
}

/// One run of a replica, from start to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Boot {
    /// Counts the runs in which the replica has reached a peer. A replica first announces the last boot on its disk,
    /// and persists and announces the next number once a peer has confirmed that one.
    pub number: u64,
    /// Chosen randomly at each start, because two copies of the same disk have the same `number`.
    pub nonce: u64,
}

/// Reports a replica's current run (`Boot`) and its on-disk state, so that peers can detect a rolled-back disk.
///
/// A replica that has just started sends this to the `raft` actor on every member, before any other Raft message
/// between the two. The receiver persists the boot before confirming it. If the receiver is overloaded, the sender
/// retries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnnounceBoot {
    pub header: RaftHeader,
    pub boot: Boot,
    pub vote: Option<RaftVote>,
    pub last: Option<LogId>,
}

/// Whether the sender's disk is up to date.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BootReply {
    /// The receiver has no evidence of a rollback.
    Confirmed,
    /// The sender's disk was rolled back: it has no record of the boot `known`, which the receiver has seen.
    Outdated { known: Boot },
    /// The sender acknowledged this entry to the receiver but no longer has it.
    LostEntry { index: u64 },
    /// The receiver found earlier that the sender had lost data.
    Retired,
}

/// Appends entries after `previous`. With no entries it is a heartbeat.
///
/// The leader sends this to the `raft` actor on a member. The entries are limited to `APPEND_BYTES_MAX`. If the
/// receiver is overloaded, the leader retries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppendEntries {
    pub header: RaftHeader,
    pub vote: RaftVote,
    pub previous: Option<LogId>,
    pub committed: Option<LogId>,
    /// Encoded journal (WAL) records.
    pub entries: Vec<Bytes>,
}

/// The result of `AppendEntries`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppendReply {
    /// All entries are on the receiver's disk.
    Success,
    /// The entries up to `last` are on the receiver's disk.
    PartialSuccess { last: Option<LogId> },
    /// The receiver has no entry `previous`.
    Conflict,
    /// The receiver knows a later leader or candidate.
    HigherVote { vote: RaftVote },
}

/// Maximum number of proposals in one `ProposeBatch`.
pub const BATCH_LEN_MAX: usize = 256;

/// Forwards independent transactions to the leader, which appends them together.
///
/// A follower sends this to the `store` actor on the leader. It holds at most `BATCH_LEN_MAX` proposals, and at most
/// `APPEND_BYTES_MAX` unless a single one is larger. An overloaded leader rejects all of them. A leader that does not
/// support this message gets each transaction as a `Propose`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ProposeBatch {
    pub header: RaftHeader,
    pub proposals: Vec<BatchedProposal>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BatchedProposal {
    pub proposal: Propose,
    /// How much earlier than the message's deadline this proposal's own deadline is.
    pub earlier_by_ms: u64,
}

/// The result of `ProposeBatch`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BatchReply {
    /// One for each proposal, in order.
    pub results: Vec<Result<CommitResult, ProposeError>>,
    /// The last committed entry of the batch. The replica `header.to` appended it as the leader of the entry's term.
    pub committed: Option<LogId>,
}

/// Distinguishes a pre-vote from a real vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum VoteKind {
    /// A pre-vote: nothing is promised or persisted.
    Pre,
    Real,
    /// The leader requested this election, so its lease does not block the vote.
    Transfer,
}

/// Requests a vote.
///
/// A candidate sends this to the `raft` actor on every voter, which persists the vote before replying.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestVote {
    pub header: RaftHeader,
    pub kind: VoteKind,
    pub vote: RaftVote,
    pub last: Option<LogId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteReply {
    pub vote: RaftVote,
    pub granted: bool,
    pub last: Option<LogId>,
}

/// One chunk of a snapshot, for a member that is too far behind to catch up from the log. Chunks are sent in order,
/// each after the previous one was acknowledged. The complete snapshot is verified before it is installed.
///
/// The leader sends this at bulk priority to the `raft` actor on a member. A member receives one transfer at a time: a
/// new transfer cancels the previous one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstallSnapshot {
    pub header: RaftHeader,
    pub vote: RaftVote,
    /// Distinguishes this transfer from the sender's other transfers.
    pub transfer: u64,
    /// The offset of this chunk in the transfer.
    pub offset: u64,
    pub chunk: Bytes,
    /// Set only in the last chunk.
    pub end: Option<SnapshotEnd>,
}

/// Snapshot metadata, sent with the last chunk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotEnd {
    pub last: Option<LogId>,
    pub membership_id: Option<LogId>,
    /// The membership, as an encoded journal record.
    pub membership: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotReply {
    /// The offset of the next expected chunk.
    Next { offset: u64 },
    /// The snapshot is installed and durable. If `vote` is higher than the sender's vote, the snapshot was ignored
    /// instead, because the receiver no longer follows that leader.
    Done { vote: RaftVote },
    /// The transfer is unknown or a chunk is missing. The sender must start over.
    Unknown,
    /// The snapshot is corrupt. Nothing was changed.
    Damaged { reason: String },
}

/// Transfers leadership to `successor`.
///
/// The leader sends this to the `raft` actor on every voter, so that all of them release the leader's lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferLeader {
    pub header: RaftHeader,
    pub vote: RaftVote,
    pub successor: ReplicaId,
    pub last: Option<LogId>,
}

/// Whether the successor takes over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransferReply {
    Accepted,
    /// The receiver's vote has changed in the meantime.
    VoteChanged {
        vote: RaftVote,
    },
    /// The successor lacks entries.
    Behind {
        last: Option<LogId>,
    },
}

/// Requests the log index that a read starting now must wait for in order to see every acknowledged write.
///
/// A control host sends this to the `store` actor on the leader, which confirms its leadership with a quorum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadIndex {}

/// Why the presumed leader returned no read index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ReadIndexError {
    #[error("this replica is not the leader")]
    NotLeader { leader: Option<ReplicaId> },
    #[error("no quorum of replicas is responding")]
    NoQuorum,
    #[error("the store stopped")]
    Stopped,
}

/// Requests the checksums of the state machine as it will be immediately after entry `index` is applied.
///
/// The leader sends this to the `raft` actor on every member, which replies when it has applied that entry or at the
/// deadline.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompareState {
    pub header: RaftHeader,
    pub index: u64,
    /// If set, requests a checksum for each object with this key prefix; otherwise one for each resource's key range.
    pub range: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StateChecksums {
    /// The receiver has already applied later entries.
    AlreadyApplied {
        applied: u64,
    },
    Ranges(Vec<RangeChecksumEntry>),
    /// The first `OBJECT_CHECKSUMS_MAX` objects of the range, in key order.
    Objects(Vec<ObjectChecksumEntry>),
}

/// Maximum number of objects in one reply.
pub const OBJECT_CHECKSUMS_MAX: usize = 10_000;

/// The checksum of the live objects of one resource, `/{group}/{resource}/`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeChecksumEntry {
    pub range: String,
    pub n_objects: u64,
    #[serde(rename = "sum")]
    pub checksum: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectChecksumEntry {
    pub key: Key,
    pub modified: Revision,
    pub hash: u64,
}

/// Compares the state machines of all replicas now and returns the checksums of each.
///
/// A control host sends this on behalf of an administrator to the `store` actor on the leader. An overloaded receiver
/// rejects it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompareStates {}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateComparison {
    /// The entry after which all replicas computed their checksums.
    pub index: u64,
    /// The leader comes first.
    pub replicas: Vec<ReplicaChecksums>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaChecksums {
    pub replica: ReplicaId,
    pub host: String,
    /// `None` if the replica did not respond or had already applied later entries.
    pub ranges: Option<Vec<RangeChecksumEntry>>,
    /// Describes how the replica differs from the leader, naming the object.
    pub difference: Option<String>,
}

/// Why the states could not be compared.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum CompareError {
    #[error("only the leader can compare the replicas' states")]
    NotLeader,
    #[error("timed out waiting for an entry to be applied")]
    Timeout,
    #[error("the leader is unreachable: {reason}")]
    Unreachable { reason: String },
}

/// Proposes that all replicas skip these log entries, which an administrator has rejected with `kactor recover
/// --reject-entry` because they cannot be applied.
///
/// A replica that has just started sends this to the `raft` actor on every member, after `AnnounceBoot`. Before
/// agreeing, the receiver persists the IDs that it did not know yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgreeOnRejected {
    pub header: RaftHeader,
    pub entries: Vec<LogId>,
}

/// The reply to `AgreeOnRejected`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RejectedReply {
    /// Lists all entries that the receiver rejects.
    Agreed { entries: Vec<LogId> },
    /// The receiver cannot agree, because it has already applied this entry.
    Applied { entry: LogId },
}
