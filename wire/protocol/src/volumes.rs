//! What the leader asks of a host's local volumes.
//!
//! An operation can take many minutes, so no request waits for its end. The host holds a request for up to
//! [`REPLY_WAIT_MAX`], and then answers that the operation is running. The leader polls until it is done, and repeats a
//! request that was lost.
//!
//! Documents that are also stored or shown to commands have their own versions, so they travel as JSON.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::node_calls::ClaimName;
use crate::standby::{StandbyOperation, StandbyOutcome};

/// The name of the actor that receives these messages.
pub const VOLUMES_ACTOR: &str = "volumes";
pub const REPLY_WAIT_MAX: Duration = Duration::from_secs(5);

/// Makes a request safe to repeat. The operations of one slot follow each other, so a host keeps one result for each
/// slot, and refuses an earlier sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationId {
    /// Random.
    pub slot: u64,
    pub sequence: u64,
}

/// Starts an operation, unless the host knows its ID. An overloaded receiver rejects it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartVolumeOperation {
    pub id: OperationId,
    pub operation: VolumeOperation,
}

/// Asks about an operation that was running. An overloaded receiver rejects it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PollVolumeOperation {
    pub id: OperationId,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeOperation {
    /// Returns [`VolumeOutput::Data`] for `Read`, and otherwise [`VolumeOutput::Step`].
    Transfer(Box<TransferCall>),
    /// Returns [`VolumeOutput::Copies`].
    ListCopies,
    /// Returns [`VolumeOutput::Backups`].
    ListBackups { claim: ClaimName },
    /// Returns [`VolumeOutput::Claims`].
    ListClaims { namespace: String },
    /// Makes the host read the restore requests on PVs. Returns [`VolumeOutput::Done`].
    StartRestores,
    /// Returns [`VolumeOutput::Standby`].
    Standby(StandbyOperation),
}

/// One step of a move or clone. `TransferRequest` in `wire/local-volumes` explains the fields and the steps.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferCall {
    pub transfer: String,
    pub attempt: u64,
    /// The PV as JSON.
    pub volume: Bytes,
    pub step: TransferAction,
    pub sequence: u64,
    pub fence: Option<Fence>,
    /// As the PV's annotation stores them.
    pub identities: Option<Bytes>,
    /// For `Write`: the next part of the stream of files.
    pub data: Bytes,
}

/// Names the leader that sends a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// The ID of the store. Epochs begin again in a store that was restored.
    pub store: String,
    pub epoch: u64,
}

impl Fence {
    pub fn is_older_than(&self, other: &Self) -> bool {
        self.store == other.store && self.epoch < other.epoch
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransferAction {
    Status,
    Measure,
    Read,
    Digest,
    Depart { target: String },
    Retire { inode: u64 },
    Prepare { quota_bytes: u64, needed_bytes: u64, needed_inodes: u64 },
    Write,
    CopyFrom { volume: Bytes },
    Verify,
    Seal,
    Publish,
    Discard,
    Close,
    SealStandby { instant: u64 },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationStatus {
    Running,
    Done(VolumeOutput),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeOutput {
    Done,
    Step(Box<StepResult>),
    /// A part of the stream of files, which is empty at its end.
    Data(Bytes),
    /// A `HostReport` as JSON.
    Copies(Bytes),
    /// A `BackupListing` as JSON.
    Backups(Bytes),
    /// The PVCs that have a repository.
    Claims(Vec<ClaimName>),
    Standby(StandbyOutcome),
}

/// `TransferReply` in `wire/local-volumes` explains the fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepResult {
    pub is_done: bool,
    pub bytes: u64,
    pub digest: String,
    pub inode: u64,
    pub is_verifying: bool,
    pub pod_uids: Vec<String>,
    pub inodes: u64,
    /// As the copy's metadata stores it.
    pub identity: Option<Bytes>,
    pub point: u64,
    pub last_backup: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum VolumeError {
    #[error("the host restarted during the operation")]
    UnknownOperation,
    #[error("a later operation has replaced this one")]
    Superseded,
    #[error("too many volume operations are running on this host")]
    Busy,
    #[error("invalid request: {reason}")]
    Invalid { reason: String },
    #[error("{reason}")]
    Failed { reason: String },
}
