//! The JSON that a host exchanges with its control host. Both ends may be different versions,
//! so a field is never renamed or removed, and a new one needs a default.

use std::path::PathBuf;

use kactor_protocol::Timestamp;
use serde::{Deserialize, Serialize};

use crate::hook_annotations::PodHooks;
use crate::records::{BackupRecord, ClaimDescription, ClaimName, RestoreOrder};
use crate::settings::ClaimSelection;

/// The resource name of a [`ControlCall`].
pub const CONTROL_RESOURCE: &str = "volumebackups";

/// A node's call to its control host. It must be about a volume that the node has, or is ordered to restore.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum ControlCall {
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
pub struct AssignedVolume {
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
pub struct BackupContext {
    pub volume: AssignedVolume,
    pub cluster: String,
    pub description: ClaimDescription,
    /// The pods with hooks that use the volume.
    pub pods: Vec<PodHooks>,
}
