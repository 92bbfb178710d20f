//! The JSON that a host exchanges with its control host and with `kactor volume`. Both ends may be different versions,
//! so a field is never renamed or removed, and a new one needs a default.

use std::path::PathBuf;

use kactor_protocol::Timestamp;
use serde::{Deserialize, Serialize};

use super::config::ClaimSelection;
use super::hook_annotations::PodHooks;
use super::records::{BackupRecord, ClaimDescription, ClaimName, RestoreOrder};
use crate::backup_engine::{Backup, Progress};

/// The resource name of a [`ControlCall`].
pub(crate) const CONTROL_RESOURCE: &str = "volumebackups";

/// A node's call to its control host. It must be about a volume that the node has, or is ordered to restore.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum ControlCall {
    /// Returns a list of [`AssignedVolume`].
    ListVolumes {
        selection: ClaimSelection,
    },
    /// Returns the cluster's key, or null.
    ReadKey,
    /// Returns a [`BackupContext`].
    PrepareBackup {
        volume: String,
    },
    SaveRecord {
        volume: String,
        record: BackupRecord,
    },
    /// Holds the PV and deletes the pods that use it. Returns how many are still on this node.
    StopPods {
        volume: String,
        attempt: u64,
    },
    /// Succeeds if the order still stands, and marks it so that it is not canceled during the swap.
    BeginSwap {
        volume: String,
        attempt: u64,
    },
    /// Succeeds if the order still stands, and stores this error in it. It can then be canceled again.
    UpdateOrder {
        volume: String,
        attempt: u64,
        error: Option<String>,
    },
    /// Removes the order and its hold. A volume of another host becomes this node's, with this directory.
    FinishOrder {
        volume: String,
        attempt: u64,
        dir: PathBuf,
    },
}

/// A local PV that has a PVC.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct AssignedVolume {
    pub name: String,
    pub uid: String,
    pub host: String,
    /// `None` for a volume in the data directory.
    pub path: Option<PathBuf>,
    pub capacity_bytes: u64,
    pub created: Timestamp,
    pub claim: ClaimName,
    pub claim_uid: String,
    pub is_selected: bool,
    /// False while no pod has used the volume, and while it is moved or restored.
    pub is_ready: bool,
    pub record: BackupRecord,
    pub order: Option<RestoreOrder>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct BackupContext {
    pub volume: AssignedVolume,
    pub cluster: String,
    pub description: ClaimDescription,
    /// The pods with hooks that use the volume.
    pub pods: Vec<PodHooks>,
}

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
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BackupListing {
    pub claim: ClaimName,
    /// The value of restic's `--repo`.
    pub repository: String,
    /// Oldest first.
    pub backups: Vec<Backup>,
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
    /// The backup that was made or restored. `None` if a restore had nothing left to do.
    pub backup: Option<Backup>,
    /// Untrusted text.
    pub warnings: Vec<String>,
}
