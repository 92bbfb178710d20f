//! Offline recovery: reads a stopped replica's disk and applies its entire journal, so that the host can restart as a
//! single-member cluster.
//!
//! The commit index is not stored on disk: entries in the checkpoint were committed, and later ones may have been. All
//! are applied, because an entry that this replica acknowledged may have been reported to a client as written, and an
//! uncommitted entry was never reported as definitely failed.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use kactor_runtime::env::Env;
use kactor_state::{ClusterState, Command};

use crate::data_dir::{self, DataDirError, ReplicaIdentity};
use crate::journal::{JournalError, SEGMENT_BYTES};
use crate::open::{self, OpenedStorage};
use crate::record::{EntryRecord, LogIdRecord, MembershipRecord, PayloadRecord, VoteRecord};
use crate::rejected_entries;
use crate::state_db::{StateDb, StateDbError};

/// An error recovering a replica's data.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    StateDb(#[from] StateDbError),
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error("{} does not contain a store", dir.display())]
    NoStore { dir: std::path::PathBuf },
    #[error("this host joined but has not received any data, so there is nothing to recover")]
    Empty,
    #[error("failed to apply log entry {index} ({cause}); later entries cannot be recovered")]
    Apply { index: u64, cause: String },
    #[error(
        "entry {index} is already applied on this host and can no longer be skipped; nothing was changed"
    )]
    AlreadyApplied { index: u64 },
    #[error(
        "this host has no entry {index}; its log ends at {last}. Use the index that `kactor status` reported"
    )]
    NoEntry { index: u64, last: u64 },
    #[error("entry {index} is a membership or blank entry, which cannot be skipped")]
    NoCommand { index: u64 },
    #[error(
        "entry {index} is valid and raises the cluster to feature level {level}; start a kactor that \
             supports this level"
    )]
    SetsLevel { index: u64, level: u32 },
    #[error(
        "refusing to skip the entry: this kactor version can apply entry {index}, which may be an acknowledged \
             write; start this host with `kactor up`. Nothing was changed"
    )]
    CanBeApplied { index: u64 },
    #[error("entry {index} is already rejected; start this host with `kactor up`")]
    AlreadyRejected { index: u64 },
}

impl RecoveryError {
    /// Returns whether the stored data is corrupt.
    pub fn is_corruption(&self) -> bool {
        match self {
            Self::DataDir(it) => it.is_corruption(),
            Self::StateDb(it) => it.is_corruption(),
            Self::Journal(it) => it.is_corruption(),
            _ => false,
        }
    }
}

/// The data recovered from a stopped replica.
#[derive(Debug)]
pub struct RecoveredReplica {
    pub identity: ReplicaIdentity,
    /// The term of the replica's last vote.
    pub term: u64,
    pub last: LogIdRecord,
    /// The last index known to be committed, from the last checkpoint, or 0 if there is none.
    pub committed_index: u64,
    pub voters: BTreeSet<u64>,
    /// All members and their host names.
    pub members: BTreeMap<u64, String>,
    /// The state after applying the last entry.
    pub state: ClusterState,
}

impl RecoveredReplica {
    /// The number of entries that may or may not have been committed.
    pub fn n_possibly_uncommitted(&self) -> u64 {
        self.last.index.saturating_sub(self.committed_index)
    }
}

/// Reads a stopped replica's directory. The only changes are those of a normal start: a torn journal tail is discarded,
/// and the journal is advanced past an installed snapshot.
pub async fn recover_replica(
    env: &Env,
    dir: &Path,
    state_db: &mut dyn StateDb,
) -> Result<RecoveredReplica, RecoveryError> {
    let identity = data_dir::read_identity(env.disk.as_ref(), dir)?;
    let identity = identity.ok_or_else(|| RecoveryError::NoStore { dir: dir.to_owned() })?;
    let mut replay = JournalReplay::open(env, dir, state_db).await?;
    let last = replay.last.ok_or(RecoveryError::Empty)?;
    for entry in std::mem::take(&mut replay.tail).into_values() {
        replay.apply(entry)?;
    }
    let JournalReplay { vote, committed_index: committed, membership, state, .. } = replay;
    Ok(RecoveredReplica {
        identity,
        term: vote.map_or(last.term, |it| it.term),
        last,
        committed_index: committed,
        voters: membership.voters.into_iter().flatten().collect(),
        members: membership.addresses,
        state,
    })
}

/// A command that panics when applied.
#[derive(Debug)]
pub struct FailingCommand {
    pub id: LogIdRecord,
    pub command: Command,
    /// The panic message.
    pub cause: String,
}

/// Returns the command at `index` if applying it panics. Fails if it can be applied, because it may be an acknowledged
/// write.
pub async fn find_failing_command(
    env: &Env,
    dir: &Path,
    state_db: &mut dyn StateDb,
    index: u64,
) -> Result<FailingCommand, RecoveryError> {
    let mut replay = JournalReplay::open(env, dir, state_db).await?;
    if index <= replay.committed_index {
        return Err(RecoveryError::AlreadyApplied { index });
    }
    let last = replay.last.map_or(0, |it| it.index);
    let entry = replay.tail.get(&index).ok_or(RecoveryError::NoEntry { index, last })?;
    let (id, command) = match &entry.payload {
        PayloadRecord::Command(command) => match **command {
            Command::SetFeatureLevel { level, .. } => {
                return Err(RecoveryError::SetsLevel { index, level });
            }
            _ => (entry.id, Command::clone(command)),
        },
        PayloadRecord::Blank | PayloadRecord::Membership(_) => {
            return Err(RecoveryError::NoCommand { index });
        }
    };
    if replay.rejected.contains(&id) {
        return Err(RecoveryError::AlreadyRejected { index });
    }
    let entries = std::mem::take(&mut replay.tail).into_values();
    for entry in entries.take_while(|it| it.id.index <= index) {
        match replay.apply(entry) {
            Err(RecoveryError::Apply { index: failed_index, cause }) if failed_index == index => {
                return Ok(FailingCommand { id, command, cause });
            }
            result => result?,
        }
    }
    Err(RecoveryError::CanBeApplied { index })
}

/// The last checkpoint's state and the journal entries after it.
struct JournalReplay {
    /// The checkpoint's index, or 0 if there is none.
    committed_index: u64,
    last: Option<LogIdRecord>,
    vote: Option<VoteRecord>,
    tail: BTreeMap<u64, EntryRecord>,
    rejected: BTreeSet<LogIdRecord>,
    membership: MembershipRecord,
    state: ClusterState,
}

impl JournalReplay {
    async fn open(
        env: &Env,
        dir: &Path,
        state_db: &mut dyn StateDb,
    ) -> Result<Self, RecoveryError> {
        let OpenedStorage { checkpoint: loaded, recovered, data_loss, .. } =
            open::open::<RecoveryError>(&env.disk, dir, SEGMENT_BYTES, state_db).await?;
        if let Some(error) = data_loss {
            // No other replica is available, so use what is left.
            tracing::warn!(
                error = %kactor_protocol::ErrorChain(&error),
                "this host lost data; recovering from the remaining data"
            );
        }
        let last_applied = loaded.as_ref().and_then(|it| it.meta.last_applied);
        let applied_index = last_applied.map(|it| it.index);
        let last = recovered.last_id().max(last_applied);
        let committed_index = applied_index.unwrap_or(0);
        let (membership, state) = match loaded {
            Some(it) => (it.meta.membership, it.state),
            None => (MembershipRecord::default(), ClusterState::new()),
        };
        let vote = recovered.vote;
        let mut tail = recovered.entries;
        // A log's first entry, the initial membership, has index 0.
        tail.retain(|entry_index, _| applied_index.is_none_or(|it| *entry_index > it));
        let rejected = rejected_entries::read(env.disk.as_ref(), dir)?;
        Ok(Self { committed_index, last, vote, tail, rejected, membership, state })
    }

    /// Applies the next entry.
    fn apply(&mut self, entry: EntryRecord) -> Result<(), RecoveryError> {
        let index = entry.id.index;
        match entry.payload {
            PayloadRecord::Command(command) if !self.rejected.contains(&entry.id) => {
                let state = &mut self.state;
                catch_unwind(AssertUnwindSafe(|| drop(state.apply(index, command)))).map_err(
                    |panic| RecoveryError::Apply { index, cause: panic_message(&*panic) },
                )?;
            }
            PayloadRecord::Membership(it) => {
                self.membership = it;
                self.state.skip(index);
            }
            PayloadRecord::Command(_) | PayloadRecord::Blank => self.state.skip(index),
        }
        Ok(())
    }
}

/// Extracts the message from a panic payload.
pub(crate) fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    text.unwrap_or("unknown panic").to_owned()
}
