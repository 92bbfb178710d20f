//! The state machine database, behind a small trait: files in production, an in-memory model in the simulator.
//!
//! A checkpoint writes the MVCC object versions that changed since the previous checkpoint, then the log ID that they
//! correspond to. The checkpoint is durable on return, and only then may the journal (WAL) purge earlier entries. An
//! interrupted checkpoint has no effect on what is loaded (`generation.rs`). A restart loads the last checkpoint and
//! replays the journal's tail.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kactor_protocol::codec::CodecError;
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use kactor_protocol::time::Timestamp;
use kactor_state::{
    BodyCopy, ClusterState, DamageFlag, MetaRecord, RangeChecksum, StateRecordError, VersionRecord,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::record::{LogIdRecord, MembershipRecord};

mod bus_error;
mod checkpoint_copy;
mod checkpoint_file;
mod cold_bodies;
mod file_mapping;
mod file_store;
mod generation;
mod generation_dirs;
mod row_filter;
mod scrub;
mod sled_import;
#[cfg(test)]
mod tests;
mod version_file;

pub use file_store::FileStateDb;

/// An error reading or writing the state machine database.
#[derive(Debug, thiserror::Error)]
pub enum StateDbError {
    #[error("{operation} the state machine database in {} failed", path.display())]
    Io {
        operation: &'static str,
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("failed to encode or decode a row of the state machine database in {}", path.display())]
    Codec {
        path: PathBuf,
        #[source]
        source: CodecError,
    },
    #[error("the state machine database's rows are inconsistent")]
    InvalidRecords(#[from] StateRecordError),
    #[error(
        "the state machine database has format {found}, but this kactor supports up to {STATE_DB_FORMAT}; \
             use a newer kactor"
    )]
    UnsupportedFormat { found: u32 },
    #[error(
        "the state machine database ends at entry {applied}, but the journal was purged up to entry \
             {purged}; the disk was rolled back or files were removed"
    )]
    BehindJournal { applied: u64, purged: u64 },
    #[error(
        "the state machine database in {} does not match its checkpoint's checksum (read {found} objects, \
             wrote {expected}); the disk lost or corrupted data",
        path.display()
    )]
    ChecksumMismatch { path: PathBuf, found: u64, expected: u64 },
    /// A generation is one directory. Each full rewrite creates the next one.
    #[error("{} refers to generation {generation}, which does not exist", path.display())]
    MissingGeneration { path: PathBuf, generation: u64 },
    #[error("the process is shutting down")]
    ShuttingDown,
}

impl StateDbError {
    /// Returns whether the stored data is corrupt, so that reopening it cannot help.
    pub fn is_corruption(&self) -> bool {
        use std::io::ErrorKind::{InvalidData, UnexpectedEof};
        match self {
            Self::Io { source, .. } => matches!(source.kind(), InvalidData | UnexpectedEof),
            Self::Codec { .. }
            | Self::InvalidRecords(_)
            | Self::BehindJournal { .. }
            | Self::ChecksumMismatch { .. }
            | Self::MissingGeneration { .. } => true,
            Self::UnsupportedFormat { .. } | Self::ShuttingDown => false,
        }
    }

    /// Returns whether a file or directory of the database is gone.
    pub(crate) fn is_missing_file(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.kind() == std::io::ErrorKind::NotFound)
    }

    /// Returns whether the only problem is a lack of disk space.
    pub fn is_disk_full(&self) -> bool {
        match self {
            Self::Io { source, .. } => matches!(
                source.kind(),
                std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded
            ),
            _ => false,
        }
    }
}

fn io_error(
    operation: &'static str,
    path: &Path,
) -> impl Fn(std::io::Error) -> StateDbError + use<> {
    let path = path.to_owned();
    move |source| StateDbError::Io { operation, path: path.clone(), source }
}

/// Checks a loaded state against the checksum that its checkpoint was written with.
fn verify_checksum(
    path: &Path,
    state: &ClusterState,
    expected: RangeChecksum,
) -> Result<(), StateDbError> {
    if state.checksum() == expected {
        return Ok(());
    }
    let (found, expected) = (state.n_objects(), expected.n_objects);
    Err(StateDbError::ChecksumMismatch { path: path.to_owned(), found, expected })
}

/// The newest supported format of a checkpoint. Formats 1 and 2 exist only as rows in sled (`sled_import.rs`). From
/// format 3 on, the versions are in a file of their own (`version_file.rs`).
pub const STATE_DB_FORMAT: u32 = 3;

/// Ties the stored object versions to a log position. Its encoding is persisted and must stay compatible
/// (`tests/golden`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointMeta {
    pub format: u32,
    pub last_applied: Option<LogIdRecord>,
    pub membership_id: Option<LogIdRecord>,
    pub membership: MembershipRecord,
    pub state: MetaRecord,
}

/// Commits a checkpoint. Its encoding is persisted and must stay compatible (`tests/golden`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointRecord {
    pub meta: CheckpointMeta,
    /// Count and checksum of the live objects, to detect data loss.
    pub n_objects: u64,
    pub hash_sum: u64,
}

/// The rows changed since the last checkpoint. `None` removes a row.
pub type DirtyRows = BTreeMap<(Key, Revision), Option<VersionRecord>>;

/// The state loaded from a checkpoint.
#[derive(Debug)]
pub struct LoadedCheckpoint {
    pub meta: CheckpointMeta,
    pub state: ClusterState,
}

/// Durable storage for the state machine. Methods are called on an executor that may block.
pub trait StateDb: Send {
    fn load(&mut self) -> Result<Option<LoadedCheckpoint>, StateDbError>;

    /// Called if the journal does not continue from what `load` returned. Returns a checkpoint of at least `index_min`
    /// that an older kactor has left, if there is one.
    fn load_fallback(&mut self, _index_min: u64) -> Result<Option<LoadedCheckpoint>, StateDbError> {
        Ok(None)
    }

    /// Atomically and durably writes the rows and their metadata. `checksum` covers the full state. After an error,
    /// only `replace` may be called.
    fn checkpoint(
        &mut self,
        rows: &DirtyRows,
        meta: &CheckpointMeta,
        checksum: RangeChecksum,
    ) -> Result<(), StateDbError>;

    /// Durably writes a state next to the current one, so that a later `replace` with the same `meta` needs almost no
    /// space or time. Discards any previously prepared state.
    fn prepare(&mut self, _: &ClusterState, _: &CheckpointMeta) -> Result<(), StateDbError> {
        Ok(())
    }

    /// Frees the space of a prepared state that was not used by `replace`.
    fn discard_prepared(&mut self) {}

    /// Atomically and durably replaces the database's contents, after a snapshot was installed or to reclaim garbage.
    /// On error nothing changes, and the call may be retried.
    fn replace(&mut self, state: &ClusterState, meta: &CheckpointMeta) -> Result<(), StateDbError>;

    /// Returns the next batch of copies of rarely read bodies, which need no heap memory. An empty batch means that all
    /// that were written have been returned.
    fn take_cold_bodies(&mut self) -> Vec<BodyCopy> {
        Vec::new()
    }

    /// When the database was last written as a whole. None of its garbage is older.
    fn rewritten_at(&self) -> Option<Timestamp> {
        None
    }

    /// Verifies about `bytes_max` more bytes of the stored data. Returns whether that completed a pass over all of it.
    fn scrub(&mut self, _bytes_max: u64) -> Result<bool, StateDbError> {
        Ok(true)
    }

    /// Returns the flag that readers of the cold bodies set if one is damaged.
    fn damage_flag(&self) -> DamageFlag {
        DamageFlag::default()
    }

    fn bytes_on_disk(&self) -> u64;
}

/// An in-memory state machine database that outlives its replica, to simulate checkpoints on disk.
#[derive(Debug, Clone, Default)]
pub struct InMemoryStateDb {
    storage: Arc<Mutex<InMemoryRows>>,
}

#[derive(Debug, Default)]
struct InMemoryRows {
    rows: BTreeMap<(Key, Revision), VersionRecord>,
    meta: Option<CheckpointMeta>,
}

impl StateDb for InMemoryStateDb {
    fn load(&mut self) -> Result<Option<LoadedCheckpoint>, StateDbError> {
        let storage = self.storage.lock();
        let Some(meta) = storage.meta.clone() else { return Ok(None) };
        let rows = storage.rows.values().cloned();
        let state = ClusterState::from_records(meta.state.clone(), rows)?;
        Ok(Some(LoadedCheckpoint { meta, state }))
    }

    fn checkpoint(
        &mut self,
        rows: &DirtyRows,
        meta: &CheckpointMeta,
        _: RangeChecksum,
    ) -> Result<(), StateDbError> {
        let mut storage = self.storage.lock();
        for (row_id, row) in rows {
            match row {
                Some(row) => drop(storage.rows.insert(row_id.clone(), row.clone())),
                None => drop(storage.rows.remove(row_id)),
            }
        }
        storage.meta = Some(meta.clone());
        Ok(())
    }

    fn replace(&mut self, state: &ClusterState, meta: &CheckpointMeta) -> Result<(), StateDbError> {
        let mut storage = self.storage.lock();
        storage.rows =
            state.version_records().map(|it| ((it.key.clone(), it.revision), it)).collect();
        storage.meta = Some(meta.clone());
        Ok(())
    }

    fn bytes_on_disk(&self) -> u64 {
        let storage = self.storage.lock();
        let body_len = |it: &VersionRecord| it.object.as_ref().map_or(0, |it| it.value.body.len());
        storage.rows.values().map(|it| (it.key.as_str().len() + body_len(it)) as u64).sum()
    }
}
