//! The status that a driver reports: the sandboxes and containers currently on the host.
//!
//! It survives a restart of kactor: start times, exit codes and reasons come from the driver's persistent state, never
//! from process memory.

use std::net::IpAddr;
use std::path::PathBuf;

use kactor_protocol::Timestamp;
use serde::{Deserialize, Serialize};

use crate::spec::{ContainerId, ContainerSpec, SandboxSpec};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SandboxStatus {
    pub spec: SandboxSpec,
    pub state: SandboxState,
    pub created: Timestamp,
    /// Path of the network namespace to set up, valid for the sandbox's lifetime. `None` for host-network and simulated
    /// pods.
    pub netns: Option<PathBuf>,
    /// Empty unless the driver assigns addresses itself (hollow).
    pub addresses: Vec<IpAddr>,
    /// Sorted by name, then attempt.
    pub containers: Vec<ContainerStatus>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SandboxState {
    Ready,
    /// Its shim, pause process or namespaces are gone (after a reboot or kill). It must be removed and recreated.
    Lost,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ContainerStatus {
    pub spec: ContainerSpec,
    /// The value of `containerID` in the pod's status: `<driver>://<id>`.
    #[serde(rename = "external_id")]
    pub runtime_id: String,
    /// Digest of the container's image: `sha256:…`.
    pub image_id: String,
    pub created: Timestamp,
    pub state: ContainerState,
    /// Messages about requested settings that could not be applied on this host (such as oom_score_adj).
    pub warnings: Vec<String>,
    /// `None` if the runtime does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<ContainerUser>,
}

/// The initial identity of a container's main process, as IDs inside the container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerUser {
    pub uid: u32,
    pub gid: u32,
    /// All groups, including `gid`.
    pub groups: Vec<u32>,
}

impl ContainerStatus {
    pub fn id(&self) -> &ContainerId {
        &self.spec.id
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ContainerState {
    Created,
    Running {
        started: Timestamp,
        pid: u32,
    },
    Exited {
        /// `None` if it never ran.
        started: Option<Timestamp>,
        finished: Timestamp,
        /// 128 + the signal number if killed by a signal; 255 if the exit was not observed.
        exit_code: i32,
        /// Also `None` if the runtime reports only exit codes (Docker).
        signal: Option<i32>,
        reason: ExitReason,
        /// The start error for `StartFailed`; otherwise empty.
        message: String,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExitReason {
    /// Exit code 0.
    Completed,
    /// Any other exit code.
    Error,
    OomKilled,
    /// The command could not be executed.
    StartFailed,
    /// The exit was not observed because the host or the shim went down.
    Unknown,
}

impl ExitReason {
    /// The value of `state.terminated.reason`.
    pub fn as_str(self) -> &'static str {
        match self {
            ExitReason::Completed => "Completed",
            ExitReason::Error => "Error",
            ExitReason::OomKilled => "OOMKilled",
            ExitReason::StartFailed => "StartError",
            ExitReason::Unknown => "ContainerStatusUnknown",
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerStats {
    pub cpu_usage_ns: u64,
    pub memory_usage_bytes: u64,
    /// Usage minus inactive file pages, which the kernel can reclaim. Eviction uses this value.
    pub memory_working_set_bytes: u64,
    /// Anonymous memory.
    pub memory_rss_bytes: u64,
    /// Page faults since the container started.
    pub page_faults: u64,
    /// Page faults that required a disk read.
    pub major_page_faults: u64,
    pub n_processes: u64,
    pub counters: crate::usage_counters::UsageCounters,
}
