//! The operations on a repository of backups, their progress and their results.

use std::path::PathBuf;
use std::time::Duration;

use kactor_protocol::Timestamp;
use serde::{Deserialize, Serialize};

pub use self::error::{Error, ErrorKind};
pub use self::freeze::{
    CaptureFailure, FREEZE_ANNOTATION, FREEZE_LIMIT_DEFAULT, InvalidFreezeLimit, Pause,
    parse_freeze_limit,
};

mod consistency_json;
mod error;
mod freeze;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Operation {
    Backup(BackupGroup),
    /// Finds the space that restoring the backup with this ID takes. Writes nothing.
    Measure(String),
    Restore(RestoreRequest),
    List,
    /// Removes the backups with these full IDs, and then all data that no backup uses.
    Forget(Vec<String>),
    Verify(Verification),
}

/// The result of the [`Operation`] with the same name.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Outcome {
    /// In the order of the volumes.
    Backup(Vec<Result<BackupReport, Error>>),
    Measure(RestoreSize),
    Restore(RestoreReport),
    List(StoredBackups),
    Forget(PruneReport),
    Verify,
}

/// What a repository holds.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct StoredBackups {
    /// Oldest first.
    pub backups: Vec<Backup>,
    /// The IDs of the backups whose own file is damaged, so that not even their time is known.
    pub unreadable: Vec<String>,
}

/// Volumes that are captured at one instant. Each has its own repository, and can fail alone.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BackupGroup {
    pub volumes: Vec<BackupRequest>,
    /// How long their pods may be frozen; `None` if not at all.
    pub freeze_limit: Option<Duration>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupRequest {
    /// The volume's directory.
    pub source: PathBuf,
    /// Where a snapshot, reflinks or changed blocks may be kept: a path on the volume's file system, in a directory
    /// that only root can enter. Whatever is at this path is removed, so use the same one for each backup of a volume,
    /// and another for each volume. With `None`, content that changes cannot be captured.
    pub scratch: Option<PathBuf>,
    /// The limit for the changed blocks.
    pub scratch_bytes_max: u64,
    /// Fails with [`ErrorKind::NoRepository`] instead of creating a repository.
    pub requires_repository: bool,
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
    /// on success; after a failure, the caller removes it or resumes.
    pub target: PathBuf,
    /// The target may hold an earlier attempt. What matches the backup is kept, and all else in it is removed.
    #[serde(default)]
    pub resume: bool,
}

/// For a file system with holes and blocks of 4 KiB.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreSize {
    pub bytes: u64,
    pub inodes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verification {
    /// Every backup's directories can be read, and all data that they refer to exists with the right size.
    Structure,
    /// Also reads the data of `backup` that the verified backup `since` lacks, and a random part of the rest.
    Added { backup: String, since: Option<String>, percent: u8 },
    /// Checks the structure, and reads the data of all backups.
    AllData,
    /// Reads all that restoring this backup needs, and nothing of others. Writes nothing, not even a lock.
    OneBackup(String),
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
    #[serde(flatten, with = "consistency_json")]
    pub consistency: Option<Consistency>,
}

/// What a backup guarantees about files that were in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consistency {
    /// Read from an atomic file system snapshot: the volume as after a power cut.
    Snapshot,
    /// Captured while the pods were frozen: the volume as after a power cut.
    Frozen,
    /// No file changed while the volume was copied or read: the volume as after a power cut.
    Unchanged,
    /// Read from reflinked copies. Each file is as it was at one instant, but not all at the same instant.
    PerFile,
    /// Files changed while they were read, and those can mix old and new content.
    Live,
}

impl Consistency {
    pub const ALL: [Self; 5] =
        [Self::Snapshot, Self::Frozen, Self::Unchanged, Self::PerFile, Self::Live];

    /// Whether the backup holds a state that a power cut could have left.
    pub fn is_crash_consistent(self) -> bool {
        matches!(self, Self::Snapshot | Self::Frozen | Self::Unchanged)
    }

    /// This name is stored in a tag of each backup, so it must not change.
    pub fn name(self) -> &'static str {
        match self {
            Self::Snapshot => "snapshot",
            Self::Frozen => "frozen",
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
    /// Why the group is not from one instant. A volume of it that did not change is still consistent in itself.
    pub capture_failure: Option<CaptureFailure>,
    /// How long the pods were frozen, if they were.
    pub pause: Option<Duration>,
    /// What the repository grew by.
    pub added_bytes: u64,
    /// The repository may have data that no backup uses, so [`Operation::Forget`] should follow even without IDs.
    pub needs_pruning: bool,
    pub problem: Option<RepositoryProblem>,
    /// The number of files and directories that were last seen to change during the backup.
    pub n_changed: u64,
    /// The first 20 of them, relative to the volume. The names are untrusted text.
    pub changed: Vec<String>,
    /// Up to 20 things that were left out, such as mount points. The text is untrusted.
    pub warnings: Vec<String>,
}

/// What an administrator should correct, although backups succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RepositoryProblem {
    #[error(
        "the credentials may not delete below locks/ in the repository, so backups run without a lock and old ones \
         are kept; grant s3:DeleteObject there"
    )]
    CannotDeleteLocks,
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
    /// Sent in place of the progress while requests to the store fail and are retried.
    WaitingForStore,
    /// The backup begins a round in which it looks for changes, while the pods run.
    CatchingUp,
    /// The backup no longer reads the live volume, so the application may write again. It is sent after the thaw,
    /// before every success, and before the data of a failed backup is removed.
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

/// What an operation asks of the disk of a repository in a directory, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SpaceRequest {
    /// The size of a volume's changed files. Their new blocks may take far less, so a refusal stops nothing.
    Expect(u64),
    /// The next file of data. All earlier ones are on the disk.
    Write(u64),
}
