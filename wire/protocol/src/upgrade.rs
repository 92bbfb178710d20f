//! Messages that replace a host's kactor binary, for `kactor upgrade`.
//!
//! A binary is first staged and verified while the host keeps running. The host then starts the binary for a trial run,
//! and installs it only after a confirmation. Sender and receiver usually run different versions.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The maximum size of a binary.
pub const BINARY_BYTES_MAX: u64 = 1 << 30;
/// The maximum duration of a trial.
pub const TRIAL_SECONDS_MAX: u32 = 3600;

/// One step of an upgrade.
///
/// A control host sends it to the `upgrade` actor of any host on behalf of a cluster administrator. Every step can be
/// repeated, for example after an overloaded receiver rejected it. `id` is a random number that names the staged
/// binary, so that concurrent upgrades cannot mix their steps. Checksums are SHA-256 in lowercase hex.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpgradeRequest {
    Status,
    /// Replaces the staged binary with an empty file.
    Begin {
        id: u64,
        size_bytes: u64,
    },
    Write {
        id: u64,
        offset: u64,
        data: Bytes,
    },
    /// Stages the binary that the host ran before its last trial.
    StagePrevious {
        id: u64,
    },
    /// Checks the staged binary's checksum and architecture, and that it accepts the host's settings.
    Verify {
        id: u64,
        sha256: String,
    },
    /// Restarts the host with the verified binary. Unless `Confirm` arrives in time, the host reverts to the installed
    /// binary.
    StartTrial {
        id: u64,
        timeout_seconds: u32,
    },
    /// Installs the binary of the current trial run, and restarts the host.
    Confirm {
        sha256: String,
    },
    /// Deletes the staged binary.
    Discard {
        id: u64,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpgradeReply {
    Done,
    Status(UpgradeStatus),
    Verified(BinaryInfo),
}

/// What a binary reports about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BinaryInfo {
    pub version: String,
    /// The highest feature level (version of the Raft log commands) that the binary supports.
    pub feature_level_max: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeStatus {
    /// The architecture as Go names it, such as `amd64`.
    pub architecture: String,
    /// The checksum of the running binary.
    pub sha256: String,
    /// False if the host has opted out of remote upgrades.
    pub is_enabled: bool,
    /// Whether the running binary is waiting for a confirmation.
    pub is_on_trial: bool,
    pub staged_id: Option<u64>,
    /// `None` if the host is ready.
    pub unready_reason: Option<String>,
    /// Why the last trial failed. Staging a binary clears it.
    pub trial_failure: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum UpgradeError {
    #[error("the host runs with --no-remote-upgrade")]
    Disabled,
    #[error("the uploaded binary is missing: the host restarted, or another upgrade is running")]
    NotStaged,
    #[error("{reason}")]
    Failed { reason: String },
}
