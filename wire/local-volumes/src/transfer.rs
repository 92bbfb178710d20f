//! What the leader asks of a host during a move or clone. `requests` has the forms on the wire.
//!
//! A step that walks a volume does a bounded amount of work per request, and is repeated until it is done.

use kactor_json::Value;
use kactor_model::volume_transfer::VolumeTransfer;
pub use kactor_protocol::volumes::Fence;
use serde::{Deserialize, Serialize};

use crate::identity::{CopyIdentity, Point};

/// An incompatible change of these types, or of the stream of files, needs another name.
pub const TRANSFER_OPERATION: &str = "transfer";

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TransferRequest {
    /// The name of the PV that receives the data.
    pub transfer: String,
    pub attempt: u64,
    /// The PV whose directory the step works on, with the path that it has on this host.
    pub volume: Value,
    pub step: TransferStep,
    /// Counts the requests of a repeated step from 0, so that a host notices one that it has missed.
    pub sequence: u64,
    /// `None` from a leader of 0.2, and from a command that asks for the `Status`.
    #[serde(default)]
    pub fence: Option<Fence>,
    /// `None` until the source has been measured, and from a leader of 0.2.
    #[serde(default)]
    pub identities: Option<TransferIdentities>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferIdentities {
    /// `Depart` and `Retire` leave a directory with another label alone.
    pub source: CopyIdentity,
    /// The label that `Publish` gives the copy.
    pub copy: CopyIdentity,
    /// What the PV names once pods may use the copy.
    pub next: CopyIdentity,
}

impl TransferIdentities {
    pub fn of(transfer: &VolumeTransfer) -> Option<Self> {
        kactor_json::from_value(transfer.identities.clone()?).ok()
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum TransferStep {
    /// Reports the pods that have the volume mounted, and the progress of the copy that this host receives.
    Status,
    /// Source, repeated: adds up the files and fingerprints their inodes.
    Measure,
    /// Source, repeated: returns the next part of the stream of files, and nothing at its end.
    Read,
    /// Source, repeated: computes the digest of the volume.
    Digest,
    /// Source, before the switch: durably notes where the data goes. It is not sent to a host of 0.2.
    Depart {
        target: String,
    },
    /// Source: moves the directory to the trash if it has this inode.
    Retire {
        inode: u64,
    },
    /// Target: creates an empty staging directory, if the disk has room.
    Prepare {
        quota_bytes: u64,
        needed_bytes: u64,
        #[serde(default)]
        needed_inodes: u64,
    },
    /// Target, repeated: writes the next part of the stream, which follows the request.
    Write,
    /// Target, repeated: copies this PV of the same host.
    CopyFrom(Value),
    /// Target, repeated: syncs the copy, reads it back and computes its digest.
    Verify,
    Seal,
    Publish,
    /// Target: removes the staging directories of this and earlier attempts.
    Discard,
    /// Source: closes what this or an earlier attempt has open.
    Close,
    /// Target: makes the standby copy of this instant the one that `Publish` takes. It stays a standby copy until then.
    SealStandby {
        instant: u64,
    },
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TransferReply {
    pub is_done: bool,
    /// The bytes of file content so far.
    pub bytes: u64,
    /// Of `Measure`, `Digest` and `Verify`, once they are done.
    pub digest: String,
    /// Of the volume's directory.
    pub inode: u64,
    pub is_verifying: bool,
    pub pod_uids: Vec<String>,
    /// Of `Measure`: the number of files and directories.
    pub inodes: u64,
    /// Of `Measure`: the directory's label. `None` from a host of 0.2.
    pub identity: Option<CopyIdentity>,
    /// Of `Measure`: a point that is later than all backups of the directory.
    pub point: Point,
    /// Of `Measure`: the last backup that the directory's label knows of.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_backup: Option<Point>,
}
