//! The operations on a repository of backups, their progress and their results.

use std::path::PathBuf;

use kactor_protocol::Timestamp;
use serde::{Deserialize, Serialize};

pub use self::error::{Error, ErrorKind};

mod error;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Operation {
    Backup(BackupRequest),
    Restore(RestoreRequest),
    List,
    /// Removes the backups with these full IDs, and then all data that no backup uses.
    Forget(Vec<String>),
    Verify(Verification),
}

/// The result of the [`Operation`] with the same name.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Outcome {
    Backup(BackupReport),
    Restore(RestoreReport),
    /// Oldest first.
    List(Vec<Backup>),
    Forget(PruneReport),
    Verify,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BackupRequest {
    /// The volume's directory.
    pub source: PathBuf,
    /// Where a file system snapshot or reflinked copy may be made: a path on the volume's file system, in a directory
    /// that only root can enter. Whatever is at this path is removed, so use the same one for each backup of a volume,
    /// and another for each volume. With `None`, the live files are read.
    pub scratch: Option<PathBuf>,
    /// Shown by `restic snapshots`.
    pub hostname: String,
    /// Stored encrypted with the backup. A tag cannot contain a comma.
    pub tags: Vec<String>,
    /// Any text, stored encrypted with the backup, such as the claim's manifest.
    pub description: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RestoreRequest {
    /// An ID or a unique prefix of one. `None` selects the newest backup.
    pub backup: Option<String>,
    /// An empty directory that no container can reach. It gets the owner and mode of the volume's root. It is synced
    /// on success; after a failure, the caller removes it.
    pub target: PathBuf,
}

/// Each level includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verification {
    /// Every backup's directories can be read, and all data that they refer to exists with the right size.
    Structure,
    /// Also downloads and authenticates a random part of the data.
    Sample { percent: u8 },
    /// Also downloads and authenticates all data.
    AllData,
}

/// What restic calls a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// 64 hex digits. restic shows the first 8.
    pub id: String,
    pub time: Timestamp,
    pub hostname: String,
    pub tags: Vec<String>,
    pub description: Option<String>,
    /// The total size of the files; `None` if the program that made the backup did not record it.
    pub bytes: Option<u64>,
    pub files: u64,
    /// `None` if another program made the backup.
    pub consistency: Option<Consistency>,
}

/// What a backup guarantees about files that were in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consistency {
    /// Read from an atomic file system snapshot: the volume as after a power cut.
    Snapshot,
    /// No file changed while the volume was copied or read: the volume as after a power cut.
    Unchanged,
    /// Read from reflinked copies. Each file is as it was at one instant, but not all at the same instant.
    PerFile,
    /// Files changed while they were read, and those can mix old and new content.
    Live,
}

impl Consistency {
    pub const ALL: [Self; 4] = [Self::Snapshot, Self::Unchanged, Self::PerFile, Self::Live];

    /// Whether the backup holds a state that a power cut could have left.
    pub fn is_crash_consistent(self) -> bool {
        matches!(self, Self::Snapshot | Self::Unchanged)
    }

    /// This name is stored in a tag of each backup, so it must not change.
    pub fn name(self) -> &'static str {
        match self {
            Self::Snapshot => "snapshot",
            Self::Unchanged => "unchanged",
            Self::PerFile => "per-file",
            Self::Live => "live",
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BackupReport {
    pub backup: Backup,
    pub consistency: Consistency,
    /// What the repository grew by.
    pub added_bytes: u64,
    /// The number of files and directories that changed during the backup.
    pub n_changed: u64,
    /// The first 20 of them, relative to the volume. The names are untrusted text.
    pub changed: Vec<String>,
    /// Up to 20 things that were left out, such as mount points. The text is untrusted.
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RestoreReport {
    pub backup: Backup,
    pub files: u64,
    pub bytes: u64,
    /// Up to 20 things that the target cannot hold, such as extended attributes. The text is untrusted.
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PruneReport {
    pub n_removed: u64,
    /// The size of the repository's data afterwards.
    pub stored_bytes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// Sent about once a second.
    Progress(Progress),
    /// The backup no longer reads the live volume, so the application may write again. It is sent before every
    /// success, and before the data of a failed backup is removed.
    Captured,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub phase: Phase,
    pub done_bytes: u64,
    /// 0 if unknown.
    pub total_bytes: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    #[default]
    Opening,
    Capturing,
    BackingUp,
    Restoring,
    Pruning,
    Verifying,
}
