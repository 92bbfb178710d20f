//! A host's settings for backups of volumes.

use std::path::PathBuf;

use kactor_protocol::node_calls::ClaimSelection;
use kactor_snapshots::schedule::SnapshotSchedule;

use crate::engine::BackupStore;

#[derive(Clone)]
pub struct VolumeBackupConfig {
    /// Without one, this host neither backs up nor restores.
    pub store: Option<BackupStore>,
    /// Without one, backups are made only on demand.
    pub schedule: Option<SnapshotSchedule>,
    pub selection: ClaimSelection,
    /// The number of backups that are kept of each PVC; at least 1.
    pub retention: usize,
    /// How much of a repository's data is read back after each backup.
    pub verify_percent: u8,
    /// Without one, the cluster's key is used.
    pub key_file: Option<PathBuf>,
}
