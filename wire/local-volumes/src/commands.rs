//! The JSON that a host exchanges with `kactor volume`. Both ends may be different versions, so a field is never
//! renamed or removed, and a new one needs a default.

use kactor_protocol::node_calls::{ClaimName, ClusterIds};
use serde::{Deserialize, Serialize};

use crate::backup::{Backup, Progress};

/// The name of a [`HostCommand`] among a host's volume operations.
pub const OPERATION: &str = "backups";

/// A request of `kactor volume` to a host.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum HostCommand {
    /// Returns the ID of a job.
    StartBackup { volume: String, verify_all: bool },
    /// Makes the host read the orders on its PVs.
    StartRestores,
    /// Returns a [`JobStatus`], or null if this process has not started the job.
    ReadJob { job: String },
    /// Returns a list of [`ClaimName`]: the PVCs that have a repository, even if they no longer exist.
    ListClaims { namespace: String },
    /// Returns a [`BackupListing`].
    ListBackups { claim: ClaimName },
    /// Returns null, or fails if the disk or the space for this restore is missing. `volume` is the PV, if it exists.
    /// A host of 0.2 does not know this command.
    CheckRestore { source: ClaimName, backup: String, volume: Option<String> },
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BackupListing {
    pub claim: ClaimName,
    /// The value of restic's `--repo`.
    pub repository: String,
    /// Oldest first.
    pub backups: Vec<Backup>,
    /// The IDs of further backups, of unknown age. A host of 0.2 does not report them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreadable: Vec<String>,
    /// The host's own cluster. `None` from a host of 0.2.
    #[serde(default)]
    pub cluster: Option<ClusterIds>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum JobStatus {
    /// What it waits for.
    Waiting(String),
    Running(Progress),
    Succeeded(JobResult),
    Failed(String),
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct JobResult {
    /// The backup that was made or restored. `None` if a restore read none.
    pub backup: Option<Backup>,
    /// Untrusted text.
    pub warnings: Vec<String>,
    /// How long a backup froze the pods.
    #[serde(default)]
    pub pause_ms: Option<u64>,
    /// The PVCs of the group whose backups failed, each with its error. Untrusted text.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub group_failures: Vec<(ClaimName, String)>,
}
