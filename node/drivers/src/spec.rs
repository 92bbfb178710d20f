//! Sandbox and container specs: plain data, resolved by the node agent and storable as JSON.
//!
//! Everything is resolved beforehand: the environment is expanded, volumes are mounted on the host and passed as paths,
//! and quantities are converted to cgroup values. A driver either honors a field or returns `DriverError::Unsupported`
//! with its name.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::cpu_set::CpuSet;
use crate::memory_controls::MemoryControls;

/// A sandbox is identified by its pod's UID, so a pod has at most one at a time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SandboxId(pub String);

/// Identifies a container by its pod, its name and its start attempt (0 is the first).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ContainerId {
    pub sandbox: SandboxId,
    pub name: String,
    pub attempt: u32,
}

impl fmt::Display for SandboxId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// `<pod uid>/<name>/<attempt>`.
impl fmt::Display for ContainerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.sandbox, self.name, self.attempt)
    }
}

/// What a pod's containers share: namespaces, a cgroup and pod-level limits.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SandboxSpec {
    pub id: SandboxId,
    pub namespace: String,
    pub name: String,
    /// The hostname in the UTS namespace. Ignored with `NetworkMode::Host`, which shares the host's.
    pub hostname: String,
    pub network: NetworkMode,
    pub pid: PidMode,
    pub ipc: IpcMode,
    pub qos: QosCgroup,
    /// Runs the pod in its own user namespace (`hostUsers: false`). The JSON key is fixed by the released format.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "own_users")]
    pub user_namespace: bool,
    /// The handler of the pod's RuntimeClass. Set only if `Driver::has_runtime_handlers` returns true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runtime_handler: Option<String>,
    /// The pod-level limits, which apply to all containers together. A limit that is `None` leaves the pod cgroup
    /// unlimited.
    pub resources: CgroupLimits,
    /// Namespaced kernel settings (`net.ipv4.ip_unprivileged_port_start` …), set before any container starts.
    pub sysctls: BTreeMap<String, String>,
    /// Stored and returned by `list`, for the agent's own use. At most 64 KiB in total.
    pub annotations: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NetworkMode {
    /// The pod has its own network namespace, which the caller sets up before it creates containers.
    Pod,
    /// The host's network and UTS namespaces (`hostNetwork`).
    Host,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PidMode {
    /// One PID namespace per container, whose main process is PID 1.
    Container,
    /// One PID namespace for the pod (`shareProcessNamespace`). A pause process is PID 1 and reaps orphans.
    Pod,
    /// The host's PID namespace (`hostPID`).
    Host,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum IpcMode {
    Pod,
    Host,
}

/// The branch of the cgroup tree for a pod's QoS class.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum QosCgroup {
    Guaranteed,
    Burstable,
    BestEffort,
}

/// Resource limits as cgroup values. `None` means unset.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CgroupLimits {
    /// 2 to 262144; from requests.cpu, 1024 per core.
    pub cpu_shares: Option<u64>,
    /// Microseconds of CPU per `cpu_period_us`; from limits.cpu. `NO_QUOTA` means explicitly unlimited.
    pub cpu_quota_us: Option<i64>,
    /// Default 100000.
    pub cpu_period_us: Option<u64>,
    pub memory_limit_bytes: Option<i64>,
    pub pids_max: Option<i64>,
    /// -1000 to 1000. Lowering it requires CAP_SYS_RESOURCE; if that fails, it is skipped with a warning.
    pub oom_score_adj: Option<i32>,
    /// Set only for containers, and only on a node that enables memory QoS or swap. Boxed, because it is rare.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_controls: Option<Box<MemoryControls>>,
}

impl CgroupLimits {
    pub fn swap_max_bytes(&self) -> u64 {
        self.memory_controls.as_ref().map_or(0, |it| it.swap_max_bytes)
    }

    /// The limit on memory plus swap, which is how container runtimes express a swap limit.
    pub fn memory_and_swap_bytes(&self) -> Option<i64> {
        self.memory_limit_bytes.map(|it| it.saturating_add_unsigned(self.swap_max_bytes()))
    }
}

/// The cgroup v2 file that makes the kernel kill all processes of a container together when it runs out of memory.
/// Every container has it set, as under the kubelet.
pub const OOM_GROUP_FILE: &str = "memory.oom.group";

/// The `cpu_quota_us` value that the kernel treats as unlimited.
pub const NO_QUOTA: i64 = -1;

/// A container within a sandbox.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ContainerSpec {
    pub id: ContainerId,
    /// The reference or ID of an image that is present on this host.
    pub image: String,
    /// If not empty, replaces the image's entrypoint, and the image's cmd is ignored too.
    pub command: Vec<String>,
    /// Replaces the image's cmd when not empty.
    pub args: Vec<String>,
    /// An absolute path. Defaults to the image's working directory, or `/`.
    pub working_dir: Option<String>,
    /// Added to the image's environment; later entries win. `$(NAME)` is already expanded.
    pub env: Vec<(String, String)>,
    /// Mounted in the order given, which must put parents first.
    pub mounts: Vec<Mount>,
    /// Devices in addition to the default ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<DeviceNode>,
    /// Container Device Interface (CDI) device names, `VENDOR/CLASS=NAME`, resolved from the host's CDI spec files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cdi_devices: Vec<String>,
    pub resources: CgroupLimits,
    /// The initial cpuset; `None` means all CPUs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpus: Option<CpuSet>,
    /// Limits in bytes by cgroup page size name (`2MB`). Ignored if the host has no hugetlb controller.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub huge_page_limits: BTreeMap<String, i64>,
    pub security: Security,
    /// The AppArmor profile that the pod names. With `None` the runtime applies its default where the host allows it,
    /// unless `Security::without_apparmor` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub apparmor_profile: Option<AppArmorProfile>,
    pub stdin: Stdin,
    pub terminal: Terminal,
    /// Absolute path of the CRI-format log. Its directory is created if missing.
    pub log_path: PathBuf,
    /// Size at which the log is rotated to `<log_path>.1`.
    pub log_bytes_max: u64,
    /// Number of rotated files kept in addition to the active one.
    pub log_files_max: u32,
    /// `SIGTERM`, `TERM` or a number. Defaults to the image's stop signal, or SIGTERM.
    pub stop_signal: Option<String>,
    /// A running container of the pod whose PID namespace this one joins, regardless of the sandbox's `pid` mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pid_target: Option<ContainerId>,
    /// Stored and returned by `list`. At most 64 KiB in total.
    pub annotations: BTreeMap<String, String>,
}

/// Default log limits, the same as the kubelet's.
pub const LOG_BYTES_MAX: u64 = 10 * 1024 * 1024;
pub const LOG_FILES_MAX: u32 = 4;

impl ContainerSpec {
    /// Creates a spec that runs `image` with its defaults, no mounts, no limits and the default security settings.
    pub fn new(id: ContainerId, image: impl Into<String>, log_path: impl Into<PathBuf>) -> Self {
        Self {
            id,
            image: image.into(),
            command: Vec::new(),
            args: Vec::new(),
            working_dir: None,
            env: Vec::new(),
            mounts: Vec::new(),
            devices: Vec::new(),
            cdi_devices: Vec::new(),
            resources: CgroupLimits::default(),
            cpus: None,
            huge_page_limits: BTreeMap::new(),
            security: Security::default(),
            apparmor_profile: None,
            stdin: Stdin::Closed,
            terminal: Terminal::None,
            log_path: log_path.into(),
            log_bytes_max: LOG_BYTES_MAX,
            log_files_max: LOG_FILES_MAX,
            stop_signal: None,
            pid_target: None,
            annotations: BTreeMap::new(),
        }
    }
}

impl SandboxSpec {
    /// A sandbox with private namespaces and no limits.
    pub fn new(
        uid: impl Into<String>,
        namespace: impl Into<String>,
        name: impl Into<String>,
    ) -> Self {
        let name = name.into();
        Self {
            id: SandboxId(uid.into()),
            namespace: namespace.into(),
            hostname: name.clone(),
            name,
            network: NetworkMode::Pod,
            pid: PidMode::Container,
            ipc: IpcMode::Pod,
            qos: QosCgroup::BestEffort,
            user_namespace: false,
            runtime_handler: None,
            resources: CgroupLimits::default(),
            sysctls: BTreeMap::new(),
            annotations: BTreeMap::new(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stdin {
    /// /dev/null.
    Closed,
    /// Kept open across attachments.
    Open,
    /// Closed when the first attached client that supplied stdin detaches (`stdinOnce`).
    Once,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Terminal {
    None,
    Tty,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Mount {
    pub source: MountSource,
    /// Absolute path in the container. Missing directories (or the file, for a file mount) are created.
    pub target: String,
    pub read_only: bool,
    pub propagation: Propagation,
    /// Mounts with `noexec`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_exec: bool,
    /// With `read_only`, also makes all submounts read-only. Requires `Features::recursive_read_only`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub recursive_read_only: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum MountSource {
    /// An existing file or directory on the host, including its submounts.
    Host(PathBuf),
    /// A tmpfs with an optional size limit.
    Memory { bytes_max: Option<u64> },
}

/// A device node on the host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceNode {
    pub source: PathBuf,
    /// Absolute path in the container.
    pub target: String,
    /// Device cgroup permissions: a subset of `rwm`.
    pub access: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Propagation {
    Private,
    HostToContainer,
    Bidirectional,
}

/// Paths hidden from containers, unless they are privileged or have `procMount: Unmasked`.
pub const MASKED_PATHS: &[&str] = &[
    "/proc/asound",
    "/proc/acpi",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
    "/sys/devices/virtual/powercap",
];
/// Paths that are read-only in containers, unless they are privileged or have `procMount: Unmasked`.
pub const READ_ONLY_PATHS: &[&str] =
    &["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

/// The merged securityContext of Pod and container.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Security {
    /// A privileged container gets all capabilities and devices, and has no masked paths and no seccomp profile.
    pub privileged: bool,
    /// Defaults to the image's user.
    pub run_as_user: Option<u32>,
    pub run_as_group: Option<u32>,
    /// Rejects the container if it would run as UID 0.
    pub run_as_non_root: bool,
    pub supplemental_groups: Vec<u32>,
    /// Ignores the user's group memberships in the image (`supplementalGroupsPolicy: Strict`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub without_image_groups: bool,
    pub read_only_root: bool,
    /// `allowPrivilegeEscalation: false`.
    pub no_new_privileges: bool,
    pub capabilities: Capabilities,
    pub seccomp: Seccomp,
    /// `procMount: Unmasked`.
    pub unmasked_proc: bool,
    /// Ignored if the host has no SELinux.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selinux: Option<SelinuxLabel>,
    /// Applies no AppArmor profile, not even the runtime's default. Ignored if the host has no AppArmor.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub without_apparmor: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppArmorProfile {
    RuntimeDefault,
    /// The name of a profile that is loaded on the host.
    Localhost(String),
}

/// The parts of an SELinux process label. Empty parts use the runtime's defaults.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SelinuxLabel {
    pub user: String,
    pub role: String,
    pub kind: String,
    pub level: String,
}

impl SelinuxLabel {
    /// Whether this label is more restrictive than running without one.
    pub fn is_confining(&self) -> bool {
        *self != Self::default() && !matches!(self.kind.as_str(), "spc_t" | "unconfined_t")
    }
}

/// Capability names without the `CAP_` prefix. Both lists accept `ALL`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capabilities {
    pub add: Vec<String>,
    pub drop: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Seccomp {
    /// No profile was requested.
    #[default]
    Unconfined,
    /// The driver's default profile.
    RuntimeDefault,
    /// A profile file on the host.
    Localhost(PathBuf),
}

#[cfg(test)]
mod tests {
    /// Power counters are a side channel. Most test machines have none, so no test with containers covers them.
    #[test]
    fn masks_power_counters() {
        assert!(super::MASKED_PATHS.contains(&"/sys/devices/virtual/powercap"));
    }
}
