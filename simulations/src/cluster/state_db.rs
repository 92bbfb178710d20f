//! A simulated host's state machine database. Each update counts as a write to the simulated disk, so that a crash can
//! be injected just before it.
//!
//! The data is in an `InMemoryStateDb`, which updates atomically. Production requires the same of its checkpoint files,
//! and the crash-point tests of the real binary verify that.

use std::path::PathBuf;

use kactor_replica::state_db::{
    CheckpointMeta, DirtyRows, InMemoryStateDb, LoadedCheckpoint, StateDb, StateDbError,
};
use kactor_state::{ClusterState, RangeChecksum};

use crate::disk::FaultyDisk;

pub(super) struct SimStateDb {
    pub state_db: InMemoryStateDb,
    pub disk: FaultyDisk,
    /// The path that production would use.
    pub path: PathBuf,
}

impl SimStateDb {
    fn check_crash_point(&self, operation: &'static str) -> Result<(), StateDbError> {
        let to_error = |source| StateDbError::Io { operation, path: self.path.clone(), source };
        self.disk.count_change(operation, &self.path).map_err(to_error)
    }
}

impl StateDb for SimStateDb {
    fn load(&mut self) -> Result<Option<LoadedCheckpoint>, StateDbError> {
        self.state_db.load()
    }

    fn checkpoint(
        &mut self,
        rows: &DirtyRows,
        meta: &CheckpointMeta,
        checksum: RangeChecksum,
    ) -> Result<(), StateDbError> {
        self.check_crash_point("checkpointing")?;
        self.state_db.checkpoint(rows, meta, checksum)
    }

    fn replace(&mut self, state: &ClusterState, meta: &CheckpointMeta) -> Result<(), StateDbError> {
        self.check_crash_point("replacing")?;
        self.state_db.replace(state, meta)
    }

    fn bytes_on_disk(&self) -> u64 {
        self.state_db.bytes_on_disk()
    }
}
