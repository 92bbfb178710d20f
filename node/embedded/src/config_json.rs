//! Builds the OCI runtime spec (`config.json`) from a container spec. No IO, so tests can check the JSON directly.
//!
//! The default capabilities, masked and read-only paths and mounts are those of Docker and containerd's CRI. See OCI
//! runtime-spec 1.2. The OOM score and the seccomp filter are in `launch.json`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use kactor_drivers::spec::{MASKED_PATHS, OOM_GROUP_FILE, READ_ONLY_PATHS};
use kactor_drivers::validation::validate_mount_target;
use kactor_drivers::{
    ContainerSpec, DriverError, IpcMode, MountSource, NetworkMode, PidMode, Propagation,
    SandboxSpec, Seccomp, Security, Terminal,
};
use serde_json::{Value, json};

use crate::cgroups::SwapAccounting;
use crate::user::UserIdentity;

/// The inputs for a runtime spec: the pod and container specs, and what the runtime driver resolved for them.
#[derive(Debug, Clone)]
pub struct RuntimeSpecInput<'a> {
    pub sandbox: &'a SandboxSpec,
    pub container: &'a ContainerSpec,
    pub args: Vec<String>,
    pub env: Vec<String>,
    pub working_dir: String,
    pub identity: UserIdentity,
    pub rootfs: PathBuf,
    /// The absolute cgroup path, the same in each hierarchy.
    pub cgroup: String,
    /// The bind-mounted namespace files, one per kind.
    pub namespace_paths: &'a dyn NamespacePaths,
    /// The capabilities that this process can grant, with the `CAP_` prefix.
    pub bounding_set: BTreeSet<String>,
    /// Host device nodes, in addition to those that every container has.
    pub devices: Vec<OciDevice>,
    pub shm: PathBuf,
    pub cgroup_mounts: ContainerCgroupMounts,
    /// Additional paths to mask, which exist only on some hosts.
    pub masked_paths: Vec<String>,
    /// The name of a loaded AppArmor profile.
    pub apparmor_profile: Option<String>,
}

/// How a container's cgroup is mounted inside it, and how its swap is limited.
#[derive(Debug, Clone, Default)]
pub struct ContainerCgroupMounts {
    /// A directory with an empty mount point for each cgroup v1 hierarchy. `None` for v2.
    pub mount_points_dir: Option<PathBuf>,
    /// Paths under `/sys/fs/cgroup`, each with the host directory to mount there.
    pub mounts: Vec<(String, PathBuf)>,
    /// Whether a privileged container also gets `mounts`, instead of the shim's own cgroup mounts.
    pub binds_if_privileged: bool,
    pub swap: Option<SwapAccounting>,
    pub has_hugetlb: bool,
}

/// The paths at which a pod's namespaces are bind-mounted.
pub trait NamespacePaths: std::fmt::Debug + Sync {
    fn path(&self, kind: &str) -> PathBuf;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OciDevice {
    pub path: PathBuf,
    pub kind: char,
    pub major: u32,
    pub minor: u32,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// The cgroup permissions: a subset of `rwm`.
    pub access: String,
}

pub const RUNTIME_NAME: &str = "embedded";

/// The standard cgroup mount point.
pub const CGROUP_ROOT: &str = "/sys/fs/cgroup";

/// Docker's default set.
const DEFAULT_CAPABILITIES: &[&str] = &[
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "NET_RAW",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

/// Builds the runtime spec.
pub fn build_config_json(input: &RuntimeSpecInput<'_>) -> Result<Value, DriverError> {
    let security = &input.container.security;
    let capabilities = capabilities(security, &input.bounding_set)?;
    let unmasked = security.privileged || security.unmasked_proc;
    let masked = MASKED_PATHS.iter().copied().chain(input.masked_paths.iter().map(String::as_str));
    let masked: Vec<&str> = masked.filter(|_| !unmasked).collect();
    let read_only = if unmasked { &[][..] } else { READ_ONLY_PATHS };
    Ok(json!({
        "ociVersion": "1.0.2",
        "root": { "path": input.rootfs, "readonly": security.read_only_root },
        "process": {
            "terminal": input.container.terminal == Terminal::Tty,
            "user": {
                "uid": input.identity.uid,
                "gid": input.identity.gid,
                // Includes the primary group: a setgid binary must not be able to drop it.
                "additionalGids": input.identity.to_container_user().groups,
            },
            "args": input.args,
            "env": env_with_defaults(input),
            "cwd": input.working_dir,
            "apparmorProfile": input.apparmor_profile,
            "noNewPrivileges": security.no_new_privileges,
            "capabilities": {
                "bounding": capabilities,
                "effective": capabilities,
                "permitted": capabilities,
                "inheritable": [],
                "ambient": [],
            },
        },
        "mounts": mounts(input)?,
        "linux": {
            "cgroupsPath": input.cgroup,
            "namespaces": namespaces(input),
            "resources": resources(input),
            "devices": devices(input),
            "maskedPaths": masked,
            "readonlyPaths": read_only,
            "rootfsPropagation": root_propagation(input),
        },
    }))
}

/// Returns whether a seccomp filter is installed.
pub fn has_seccomp_filter(security: &Security) -> bool {
    security.seccomp != Seccomp::Unconfined && !security.privileged
}

/// runc treats an empty value as none.
pub fn lacks_home(env: &[String]) -> bool {
    !env.iter().any(|it| it.strip_prefix("HOME=").is_some_and(|it| !it.is_empty()))
}

fn env_with_defaults(input: &RuntimeSpecInput<'_>) -> Vec<String> {
    let mut env = input.env.clone();
    env.retain(|it| it != "HOME=");
    if lacks_home(&env) {
        env.push(format!("HOME={}", input.identity.home));
    }
    if input.container.terminal == Terminal::Tty
        && !env.iter().any(|line| line.starts_with("TERM="))
    {
        env.push("TERM=xterm".to_owned());
    }
    env
}

/// Returns the container's capabilities, with the `CAP_` prefix. A capability outside kactor's bounding set is an error
/// if it is requested by name, and is skipped as part of `ALL`.
fn capabilities(
    security: &Security,
    bounding: &BTreeSet<String>,
) -> Result<BTreeSet<String>, DriverError> {
    if security.privileged {
        return Ok(bounding.clone());
    }
    let prefixed = |name: &str| {
        let name = name.to_ascii_uppercase();
        if name.starts_with("CAP_") { name } else { format!("CAP_{name}") }
    };
    let is_all = |list: &[String]| list.iter().any(|it| it.eq_ignore_ascii_case("ALL"));
    let mut set: BTreeSet<String> =
        match (is_all(&security.capabilities.add), is_all(&security.capabilities.drop)) {
            (true, false) => bounding.clone(),
            (false, true) => BTreeSet::new(),
            (true, true) => BTreeSet::new(), // Dropping wins, as in containerd.
            (false, false) => DEFAULT_CAPABILITIES.iter().map(|it| prefixed(it)).collect(),
        };
    for name in security.capabilities.add.iter().filter(|it| !it.eq_ignore_ascii_case("ALL")) {
        let name = prefixed(name);
        if !bounding.contains(&name) {
            let reason = format!("{name} is not in kactor's capability bounding set on this host");
            return Err(DriverError::Unsupported {
                driver: RUNTIME_NAME,
                field: "securityContext.capabilities.add",
                reason,
            });
        }
        set.insert(name);
    }
    for name in &security.capabilities.drop {
        set.remove(&prefixed(name));
    }
    set.retain(|it| bounding.contains(it));
    Ok(set)
}

fn namespaces(input: &RuntimeSpecInput<'_>) -> Vec<Value> {
    let mut namespaces = vec![json!({ "type": "mount" })];
    let join_namespace =
        |kind: &str| json!({ "type": oci_name(kind), "path": input.namespace_paths.path(kind) });
    if input.sandbox.user_namespace {
        namespaces.push(join_namespace("user"));
    }
    if input.sandbox.network == NetworkMode::Pod {
        namespaces.push(join_namespace("net"));
        namespaces.push(join_namespace("uts"));
    }
    if input.sandbox.ipc == IpcMode::Pod {
        namespaces.push(join_namespace("ipc"));
    }
    match input.sandbox.pid {
        PidMode::Container => namespaces.push(json!({ "type": "pid" })),
        PidMode::Pod => namespaces.push(join_namespace("pid")),
        PidMode::Host => {}
    }
    // A cgroup namespace makes the container's cgroup its root. As in containerd, privileged containers see the host's
    // hierarchy.
    if !input.container.security.privileged {
        namespaces.push(json!({ "type": "cgroup" }));
    }
    namespaces
}

fn oci_name(kind: &str) -> &str {
    match kind {
        "net" => "network",
        other => other,
    }
}

fn resources(input: &RuntimeSpecInput<'_>) -> Value {
    let limits = &input.container.resources;
    let privileged = input.container.security.privileged;
    // Rules apply in order.
    let mut devices = vec![json!({ "allow": privileged, "access": "rwm" })];
    devices.extend(input.devices.iter().filter(|_| !privileged).map(|it| {
        json!({
            "allow": true, "type": it.kind.to_string(), "major": it.major, "minor": it.minor,
            "access": it.access,
        })
    }));
    let mut out = json!({ "devices": devices });
    let mut cpu = serde_json::Map::new();
    let mut set = |name: &str, value: Option<Value>| {
        if let Some(value) = value {
            cpu.insert(name.to_owned(), value);
        }
    };
    set("shares", limits.cpu_shares.map(|it| json!(it.clamp(2, 262_144))));
    set("quota", limits.cpu_quota_us.map(|it| json!(it)));
    let period = limits.cpu_quota_us.map(|_| json!(limits.cpu_period_us.unwrap_or(100_000)));
    set("period", period);
    set("cpus", input.container.cpus.as_ref().map(|it| json!(it)));
    if !cpu.is_empty() {
        out["cpu"] = Value::Object(cpu);
    }
    if let Some(limit) = limits.memory_limit_bytes {
        out["memory"] = json!({ "limit": limit });
    }
    // Disable swap by default, as the kubelet does. Otherwise it would bypass the memory limit.
    match (input.cgroup_mounts.swap, limits.memory_limit_bytes) {
        (Some(SwapAccounting::Combined), Some(limit)) => out["memory"]["swap"] = json!(limit),
        (Some(SwapAccounting::Separate), _) => out["unified"] = json!({ "memory.swap.max": "0" }),
        _ => {}
    }
    if input.cgroup_mounts.mount_points_dir.is_none() {
        out["unified"][OOM_GROUP_FILE] = json!("1");
        if let Some(controls) = &limits.memory_controls {
            for (file, text) in controls.files(input.cgroup_mounts.swap.is_some()) {
                out["unified"][file] = json!(text);
            }
        }
    }
    let hugepage_limits =
        input.container.huge_page_limits.iter().filter(|_| input.cgroup_mounts.has_hugetlb);
    let hugepage_limits: Vec<Value> =
        hugepage_limits.map(|(page, limit)| json!({ "pageSize": page, "limit": limit })).collect();
    if !hugepage_limits.is_empty() {
        out["hugepageLimits"] = Value::Array(hugepage_limits);
    }
    if let Some(limit) = limits.pids_max {
        out["pids"] = json!({ "limit": limit });
    }
    out
}

/// Returns the devices in addition to null, zero, full, random, urandom and tty, which the shim creates.
fn devices(input: &RuntimeSpecInput<'_>) -> Vec<Value> {
    let list = input.devices.iter().map(|it| {
        json!({
            "path": it.path, "type": it.kind.to_string(), "major": it.major, "minor": it.minor,
            "fileMode": it.mode, "uid": it.uid, "gid": it.gid,
        })
    });
    list.collect()
}

fn mount(target: &str, kind: &str, source: &str, options: &[&str]) -> Value {
    json!({ "destination": target, "type": kind, "source": source, "options": options })
}

fn mounts(input: &RuntimeSpecInput<'_>) -> Result<Vec<Value>, DriverError> {
    let privileged = input.container.security.privileged;
    let common_options = ["nosuid", "noexec", "nodev"];
    let common_options_with = |extra: &[&'static str]| -> Vec<&'static str> {
        common_options.iter().chain(extra).copied().collect()
    };
    let mut list = vec![
        mount("/proc", "proc", "proc", &common_options),
        mount("/dev", "tmpfs", "tmpfs", &["nosuid", "strictatime", "mode=755", "size=65536k"]),
        mount(
            "/dev/pts",
            "devpts",
            "devpts",
            &["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"],
        ),
        mount("/dev/mqueue", "mqueue", "mqueue", &common_options),
    ];
    // A fresh sysfs shows the network namespace's devices. The host's sysfs cannot be remounted in every environment.
    list.push(mount(
        "/sys",
        "sysfs",
        "sysfs",
        &if privileged { common_options_with(&["rw"]) } else { common_options_with(&["ro"]) },
    ));
    let is_mounted = |target: &str| {
        input.container.mounts.iter().any(|it| it.target.trim_end_matches('/') == target)
    };
    if !is_mounted(CGROUP_ROOT) {
        list.extend(cgroup_mounts(input));
    }
    // A volume at /dev replaces the default mounts below it as well.
    list.retain(|it| {
        let destination = it["destination"].as_str().unwrap_or_default();
        !(is_mounted(destination) || destination.starts_with("/dev/") && is_mounted("/dev"))
    });
    if !is_mounted("/dev/shm") {
        let shm = input.shm.display().to_string();
        list.push(mount("/dev/shm", "bind", &shm, &["rbind", "rprivate", "rw"]));
    }
    for volume in &input.container.mounts {
        list.push(volume_mount(volume)?);
    }
    Ok(list)
}

/// Mounts the container's cgroup read-only, for language runtimes that read their limits from it. These are plain bind
/// mounts, because the shims of 0.2 and earlier make a mount of the type `cgroup` writable regardless of its options.
fn cgroup_mounts(input: &RuntimeSpecInput<'_>) -> Vec<Value> {
    let common_options = ["nosuid", "noexec", "nodev", "relatime"];
    let privileged = input.container.security.privileged;
    if privileged && !input.cgroup_mounts.binds_if_privileged {
        let options = common_options.iter().chain(&["rw"]).copied().collect::<Vec<_>>();
        return vec![mount(CGROUP_ROOT, "cgroup", "cgroup", &options)];
    }
    let access: &[&str] = if privileged { &["rprivate", "rw"] } else { &["ro"] };
    let options = ["bind"].iter().chain(&common_options).chain(access).copied().collect::<Vec<_>>();
    let bind = |name: &str, source: &Path| {
        let target = Path::new(CGROUP_ROOT).join(name).display().to_string();
        mount(target.trim_end_matches('/'), "bind", &source.display().to_string(), &options)
    };
    let root_mount =
        input.cgroup_mounts.mount_points_dir.iter().map(|root_mount| bind("", root_mount));
    root_mount
        .chain(input.cgroup_mounts.mounts.iter().map(|(name, source)| bind(name, source)))
        .collect()
}

fn volume_mount(volume: &kactor_drivers::Mount) -> Result<Value, DriverError> {
    validate_mount_target(volume)?;
    let access = if volume.read_only { "ro" } else { "rw" };
    let propagation = match volume.propagation {
        Propagation::Private => "rprivate",
        Propagation::HostToContainer => "rslave",
        Propagation::Bidirectional => "rshared",
    };
    Ok(match &volume.source {
        MountSource::Host(path) => {
            let source = path.display().to_string();
            let mut options = vec!["rbind", propagation, access];
            options.extend(volume.recursive_read_only.then_some("rro"));
            options.extend(volume.no_exec.then_some("noexec"));
            mount(&volume.target, "bind", &source, &options)
        }
        MountSource::Memory { bytes_max } => {
            let size = bytes_max.map(|it| format!("size={it}"));
            let mut options = vec!["nosuid", "nodev", access, "mode=1777"];
            options.extend(size.as_deref());
            mount(&volume.target, "tmpfs", "tmpfs", &options)
        }
    })
}

/// Returns the root propagation needed by the strongest mount propagation.
fn root_propagation(input: &RuntimeSpecInput<'_>) -> &'static str {
    let propagations = input.container.mounts.iter().map(|it| it.propagation);
    let strongest = propagations.max_by_key(|it| match it {
        Propagation::Private => 0,
        Propagation::HostToContainer => 1,
        Propagation::Bidirectional => 2,
    });
    match strongest {
        Some(Propagation::Bidirectional) => "shared",
        Some(Propagation::HostToContainer) => "slave",
        _ => "private",
    }
}

#[cfg(test)]
mod tests;
