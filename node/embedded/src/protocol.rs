//! The protocol between the agent and the shim. It is frozen at v1, because a shim outlives many agents.
//!
//! Every later kactor version must be able to communicate with a shim started by this one. So fields are only added,
//! with defaults; unknown fields are ignored; and an unknown request gets the reply `Rejected { kind: Unsupported }`. A
//! frame is a 4-byte big-endian length followed by at most `FRAME_BYTES_MAX` bytes of JSON. File descriptors are sent
//! as SCM_RIGHTS with a frame's first byte. `tests` has a golden example of each message.
//!
//! Where a JSON name differs from the Rust name (`serde(rename)`), the JSON name is fixed by protocol v1.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::seccomp::SockFilter;

pub mod wire;

pub const VERSION: u32 = 1;
/// Large enough for a long command line, which is by far the largest message.
pub const FRAME_BYTES_MAX: usize = 1 << 20;
/// A frame carries at most stdin, stdout and stderr.
pub const DESCRIPTORS_MAX: usize = 3;

/// `shim.json`: the shim's startup configuration.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ShimConfig {
    pub version: u32,
    /// The directory for sockets and pinned namespaces.
    #[serde(rename = "run")]
    pub run_dir: PathBuf,
    pub hostname: String,
    pub network: NamespaceOwner,
    pub ipc: NamespaceOwner,
    pub pid: PidScope,
    pub sysctls: BTreeMap<String, String>,
    /// The cgroup directories that the shim itself joins.
    pub cgroups: Vec<PathBuf>,
    /// The cgroup directories of the pause process, inside the pod's cgroup. Up to kactor 0.3 it shares the shim's.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pause_cgroups: Vec<PathBuf>,
    /// With a user namespace, the host ID of the pod's root user. The range has `IDS_PER_POD` IDs. The JSON key
    /// `first_user` is fixed by the protocol.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "first_user")]
    pub userns_host_id_base: Option<u32>,
    /// The `SHIM_REVISION` of the kactor that started the shim. 0 up to kactor 0.2.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub revision: u32,
    /// `None` is the built-in runtime.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runtime: Option<InstalledRuntime>,
}

/// Increase this with each fix of a shim's confinement. `kactor status` then names the pods of older shims.
pub const SHIM_REVISION: u32 = 1;

fn is_zero(it: &u32) -> bool {
    *it == 0
}

impl ShimConfig {
    /// The runtime's program, if the pod runs under gVisor.
    pub fn runsc(&self) -> Option<&Path> {
        let gvisor = self.runtime.as_ref().filter(|it| it.flavor == RuntimeFlavor::Gvisor);
        gvisor.map(|it| it.program.as_path())
    }
}

/// The OCI runtime of a pod with a RuntimeClass.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstalledRuntime {
    pub program: PathBuf,
    pub flavor: RuntimeFlavor,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RuntimeFlavor {
    Runc,
    Gvisor,
}

/// The size of a pod's ID range, the same as in the kubelet.
pub const IDS_PER_POD: u32 = 1 << 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NamespaceOwner {
    Pod,
    Host,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PidScope {
    Container,
    Pod,
    Host,
}

/// `launch.json`: how the shim runs one container. The rest is in `bundle/config.json`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ContainerLaunchConfig {
    pub version: u32,
    pub log_path: PathBuf,
    pub log_bytes_max: u64,
    pub log_files_max: u32,
    pub terminal: bool,
    pub stdin: StdinMode,
    /// The container's cgroup in each hierarchy. These are killed and removed with it.
    pub cgroups: Vec<PathBuf>,
    /// The file with the `oom_kill N` counter.
    pub oom_file: Option<PathBuf>,
    /// Whether to kill the container's remaining processes when it exits, which is needed if it shares its PID
    /// namespace. The JSON key `kills_leftovers` is fixed by the protocol.
    #[serde(rename = "kills_leftovers")]
    pub kill_all_on_exit: bool,
    pub seccomp: SeccompMode,
    pub oom_score_adj: Option<i32>,
    /// The signal that stops the container when the shim is terminated at host shutdown. Missing in files from earlier
    /// versions.
    #[serde(default = "default_stop_signal")]
    pub stop_signal: i32,
    /// The filter for `SeccompMode::Localhost`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "filter")]
    pub seccomp_filter: Vec<SockFilter>,
    /// Whether the container has a cpuset. If so, the shim resets its CPU affinity, so that only the cpuset restricts
    /// the container's CPUs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_cpuset: bool,
    /// Whether neither the image nor the pod sets `HOME`. Each process then takes it from the container's /etc/passwd.
    /// The value in `config.json` is that of the image's file, for the shims of 0.3 and earlier.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_default_home: bool,
}

fn default_stop_signal() -> i32 {
    libc::SIGTERM
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StdinMode {
    Closed,
    Open,
    Once,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SeccompMode {
    Unconfined,
    Default,
    /// A `Localhost` profile, serialized under the name `given`. An older shim fails to parse it, so it cannot start
    /// the container without the seccomp filter.
    #[serde(rename = "given")]
    Localhost,
}

/// `state.json`: a container's state, written by the shim.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ShimRecord {
    pub version: u32,
    pub started_ms: Option<u64>,
    pub pid: Option<u32>,
    pub exit: Option<ProcessExit>,
    /// Why the container failed to start.
    #[serde(rename = "failed")]
    pub start_error: Option<String>,
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProcessExit {
    pub finished_ms: u64,
    /// 128 + the signal number if a signal killed the process.
    pub code: i32,
    pub signal: Option<i32>,
    pub oom_killed: bool,
}

/// A request to the shim, one per connection. `Exec`, `Attach`, `Wait` and `Watch` keep the connection open for later
/// replies. A container is identified by its directory name, `<name>.<attempt>`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum ShimRequest {
    /// Reply: `Hello`.
    Hello,
    /// Reply: `Done` once the process is running, or `Rejected` with the cause.
    Start { container: String },
    /// Reply: `Done`, even if the container has already exited.
    Kill {
        container: String,
        signal: i32,
        #[serde(default)]
        scope: KillScope,
    },
    /// Reply: `Exited`, immediately if the container has already exited.
    Wait { container: String },
    /// Replies: `Exited` for each future container exit, until the connection closes.
    Watch,
    /// Replies: `Streams` with the descriptors, then `Exited`.
    Exec {
        container: String,
        args: Vec<String>,
        #[serde(default)]
        stdin: bool,
        #[serde(default)]
        terminal: bool,
        #[serde(default)]
        columns: u16,
        #[serde(default)]
        rows: u16,
        /// Kill the process if this connection closes first. The earliest v1 shims ignore this field.
        #[serde(default, skip_serializing_if = "is_false")]
        #[serde(rename = "dies_with_client")]
        kill_on_disconnect: bool,
    },
    /// Replies: `Streams` with the descriptors, then `Exited` when the container exits.
    Attach {
        container: String,
        #[serde(default)]
        stdin: bool,
    },
    /// Starts a new log file. Reply: `Done`.
    RotateLog { container: String },
    /// Drops the shim's state for an exited container. Reply: `Done`.
    Forget { container: String },
}

fn is_false(it: &bool) -> bool {
    !it
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KillScope {
    #[default]
    #[serde(rename = "first")]
    InitProcess,
    All,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "reply", rename_all = "snake_case")]
pub enum ShimReply {
    Hello {
        version: u32,
        pid: u32,
    },
    Done,
    /// Which descriptors accompany this reply, in this order.
    Streams {
        stdin: bool,
        stdout: bool,
        stderr: bool,
        terminal: bool,
    },
    Exited {
        container: String,
        exit: ProcessExit,
    },
    #[serde(rename = "refused")]
    Rejected {
        kind: ShimErrorKind,
        #[serde(rename = "why")]
        reason: String,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ShimErrorKind {
    Unsupported,
    NoContainer,
    NotRunning,
    AlreadyStarted,
    /// The container's command could not be executed.
    #[serde(rename = "start")]
    StartFailed,
    Failed,
    #[serde(other)]
    Other,
}

impl ShimRequest {
    /// The container that the request is about.
    pub fn container(&self) -> Option<&str> {
        match self {
            Self::Hello | Self::Watch => None,
            Self::Start { container }
            | Self::Kill { container, .. }
            | Self::Wait { container }
            | Self::Exec { container, .. }
            | Self::Attach { container, .. }
            | Self::RotateLog { container }
            | Self::Forget { container } => Some(container),
        }
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, ShimReply> {
        serde_json::from_slice(bytes).map_err(|error| ShimReply::Rejected {
            kind: ShimErrorKind::Unsupported,
            reason: format!("this shim supports only protocol v{VERSION}: {error}"),
        })
    }
}

#[cfg(test)]
mod tests;
