//! The fields of an OCI runtime spec that `config_json` and `cdi` write, as the shim reads them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::Deserialize;

#[derive(Debug, Deserialize)]
pub struct OciSpec {
    pub root: OciRoot,
    pub process: OciProcess,
    pub mounts: Vec<OciMount>,
    #[serde(default)]
    pub hooks: OciHooks,
    pub linux: OciLinux,
}

impl OciSpec {
    pub fn namespace(&self, kind: NamespaceKind) -> Option<&OciNamespace> {
        self.linux.namespaces.iter().find(|it| it.kind == kind)
    }

    /// Whether a volume replaces the runtime's own /dev.
    pub fn has_dev_volume(&self) -> bool {
        self.mounts.iter().any(|it| it.destination == Path::new("/dev") && it.is_bind())
    }

    /// The container's ID, which is the name of its cgroup.
    pub fn id(&self) -> &str {
        self.linux.cgroups_path.rsplit('/').next().unwrap_or_default()
    }
}

#[derive(Debug, Deserialize)]
pub struct OciRoot {
    pub path: PathBuf,
    pub readonly: bool,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OciProcess {
    pub user: OciUser,
    pub args: Vec<String>,
    pub env: Vec<String>,
    pub cwd: PathBuf,
    pub apparmor_profile: Option<String>,
    pub no_new_privileges: bool,
    pub capabilities: OciCapabilities,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OciUser {
    pub uid: u32,
    pub gid: u32,
    pub additional_gids: Vec<u32>,
}

/// A container's permitted and effective sets equal its bounding set, and the others are empty.
#[derive(Debug, Deserialize)]
pub struct OciCapabilities {
    pub bounding: BTreeSet<String>,
}

#[derive(Debug, Deserialize)]
pub struct OciMount {
    pub destination: PathBuf,
    #[serde(rename = "type")]
    pub kind: String,
    pub source: PathBuf,
    pub options: Vec<String>,
}

impl OciMount {
    pub fn has_option(&self, name: &str) -> bool {
        self.options.iter().any(|it| it == name)
    }

    pub fn is_bind(&self) -> bool {
        self.kind == "bind" || self.has_option("bind") || self.has_option("rbind")
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OciHooks {
    pub prestart: Vec<OciHook>,
    pub create_runtime: Vec<OciHook>,
    pub create_container: Vec<OciHook>,
    pub start_container: Vec<OciHook>,
    pub poststart: Vec<OciHook>,
    pub poststop: Vec<OciHook>,
}

#[derive(Debug, Deserialize)]
pub struct OciHook {
    pub path: PathBuf,
    #[serde(default)]
    pub args: Vec<String>,
    #[serde(default)]
    pub env: Vec<String>,
    /// In seconds.
    pub timeout: Option<u64>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OciLinux {
    pub cgroups_path: String,
    pub namespaces: Vec<OciNamespace>,
    pub resources: OciResources,
    pub devices: Vec<OciDeviceNode>,
    pub masked_paths: Vec<PathBuf>,
    pub readonly_paths: Vec<PathBuf>,
    pub rootfs_propagation: RootPropagation,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RootPropagation {
    Private,
    Slave,
    Shared,
}

/// A namespace to join or, without a path, to create.
#[derive(Debug, Deserialize)]
pub struct OciNamespace {
    #[serde(rename = "type")]
    pub kind: NamespaceKind,
    pub path: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NamespaceKind {
    Cgroup,
    Ipc,
    Mount,
    Network,
    Pid,
    User,
    Uts,
}

impl NamespaceKind {
    /// The name in `/proc/PID/ns`.
    pub fn file_name(self) -> &'static str {
        match self {
            Self::Cgroup => "cgroup",
            Self::Ipc => "ipc",
            Self::Mount => "mnt",
            Self::Network => "net",
            Self::Pid => "pid",
            Self::User => "user",
            Self::Uts => "uts",
        }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub enum DeviceKind {
    #[default]
    #[serde(rename = "a")]
    Any,
    #[serde(rename = "b")]
    Block,
    #[serde(rename = "c", alias = "u")]
    Character,
    #[serde(rename = "p")]
    Fifo,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OciDeviceNode {
    pub path: PathBuf,
    #[serde(rename = "type")]
    pub kind: DeviceKind,
    pub major: u32,
    pub minor: u32,
    pub file_mode: Option<u32>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
}

#[derive(Debug, Deserialize)]
pub struct OciDeviceRule {
    pub allow: bool,
    #[serde(rename = "type", default)]
    pub kind: DeviceKind,
    pub major: Option<i64>,
    pub minor: Option<i64>,
    /// A subset of `rwm`.
    pub access: String,
}

/// Unknown fields are an error, so that no limit is dropped in silence.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct OciResources {
    pub devices: Vec<OciDeviceRule>,
    pub cpu: OciCpu,
    pub memory: OciMemory,
    pub pids: OciPids,
    pub hugepage_limits: Vec<OciHugePageLimit>,
    /// The contents of cgroup v2 files, by name.
    pub unified: BTreeMap<String, String>,
}

#[derive(Debug, Default, Deserialize)]
pub struct OciCpu {
    pub shares: Option<u64>,
    pub quota: Option<i64>,
    pub period: Option<u64>,
    pub cpus: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
pub struct OciMemory {
    pub limit: Option<i64>,
    /// The limit of memory plus swap. Set only with cgroup v1.
    pub swap: Option<i64>,
}

#[derive(Debug, Default, Deserialize)]
pub struct OciPids {
    pub limit: Option<i64>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OciHugePageLimit {
    pub page_size: String,
    pub limit: i64,
}
