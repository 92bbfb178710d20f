//! Raft log commands and the results of applying them.
//!
//! The encoding of `Command` is stored on disk, so variants are only appended and never changed (`tests/golden`). Every
//! command carries its proposer's timestamp, because `apply` has no clock.

use std::sync::Arc;

use kactor_protocol::codec::{self, CodecError};
use kactor_protocol::ids::{LeaderEpoch, ReplicaId, Revision};
use kactor_protocol::store::{CommitResult, Key, Propose, ProposeError};
use kactor_protocol::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::derived::DerivedData;
use crate::object::StoredObject;

/// The highest feature level that this binary supports. The level is cluster-wide, like etcd's cluster version.
/// Behavior depends only on the level, never on the binary, so hosts running different versions apply the same log
/// identically:
///
/// 1. The initial feature set.
/// 2. A deletion is never treated as a retry: the second of two deletions of the same object is rejected
///    (`transaction.rs`).
/// 3. The store may contain rotated keys for Secrets and tokens, which older versions would ignore. `apply` is
///    unchanged.
/// 4. A replica may write format 3 of its state machine database, which older versions cannot read. `apply` is
///    unchanged.
/// 5. Hosts may send and store everything that kactor 0.3 adds. `apply` is unchanged.
/// 6. Hosts may send and store everything that kactor 0.4 adds. `apply` is unchanged.
pub const FEATURE_LEVEL_MAX: u32 = 6;
/// The first feature level at which every host runs kactor 0.4 or later.
pub const LEVEL_0_4: u32 = 6;
/// The first feature level at which every host runs kactor 0.3 or later.
pub const LEVEL_0_3: u32 = 5;
/// The first feature level at which keys may be rotated.
pub const LEVEL_ROTATED_KEYS: u32 = 3;
/// The first feature level at which deletions are not treated as retries.
pub(crate) const LEVEL_STRICT_DELETES: u32 = 2;

/// The payload of a Raft log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    Transact {
        now: Timestamp,
        proposal: Propose,
    },
    /// The first command of a new leader. Increments the leader epoch, which fences earlier leaders.
    BeginLeaderEpoch {
        now: Timestamp,
        leader: ReplicaId,
    },
    /// Discards history older than `revision`. All replicas then reject reads and watches below it.
    Compact {
        now: Timestamp,
        revision: Revision,
    },
    /// Enables the features of `level` on all replicas, starting at this entry.
    SetFeatureLevel {
        now: Timestamp,
        level: u32,
    },
    /// Starts a new restore epoch after a snapshot was restored. The revision jumps past any that was ever issued, all
    /// history is compacted, and the leader epoch advances.
    BeginRestoreEpoch {
        now: Timestamp,
    },
}

impl Command {
    pub fn now(&self) -> Timestamp {
        match self {
            Command::Transact { now, .. }
            | Command::BeginLeaderEpoch { now, .. }
            | Command::Compact { now, .. }
            | Command::SetFeatureLevel { now, .. }
            | Command::BeginRestoreEpoch { now } => *now,
        }
    }

    pub fn encode(&self) -> Result<bytes::Bytes, CodecError> {
        codec::encode(self)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        codec::decode(bytes)
    }
}

/// A change to one key. Readers derive ADDED, MODIFIED and DELETED for their selector from the previous and current
/// values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub revision: Revision,
    pub key: Key,
    pub previous: Option<StoredObject>,
    pub current: Option<StoredObject>,
    /// What watchers have computed from this change, such as its encoded event.
    pub derived: DerivedData,
}

/// The result of applying a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApplyResult {
    pub outcome: CommandOutcome,
    /// In revision order.
    pub changes: Vec<Arc<Change>>,
    /// Versions removed by compaction, which can be deleted from disk too.
    pub removed_versions: Vec<(Key, Revision)>,
}

/// The response to a command's proposer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommandOutcome {
    Committed(CommitResult),
    /// The command was rejected and changed nothing.
    Rejected(ProposeError),
    LeaderEpochStarted(LeaderEpoch),
    /// The current compaction revision. A request to compact below it changed nothing.
    Compacted(Revision),
    FeatureLevel(u32),
    RestoreEpochStarted {
        epoch: u64,
        revision: Revision,
    },
}

impl CommandOutcome {
    /// Returns the result of a transaction.
    ///
    /// # Panics
    /// If the command was not `Transact`.
    pub fn into_commit_result(self) -> Result<CommitResult, ProposeError> {
        match self {
            Self::Committed(committed) => Ok(committed),
            Self::Rejected(error) => Err(error),
            other => unreachable!("expected a committed or rejected transaction, got {other:?}"),
        }
    }
}

impl ApplyResult {
    pub(crate) fn without_changes(outcome: CommandOutcome) -> Self {
        Self { outcome, changes: Vec::new(), removed_versions: Vec::new() }
    }
}
