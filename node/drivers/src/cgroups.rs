//! A node's cgroup tree: `kactor-<instance>/kubepods/<QoS class>/pod<uid>/<container>`. The instance ID distinguishes
//! nodes that share a kernel.
//!
//! The mapping from limits to cgroup files is a pure function (`limit_files`), for both v1 (one tree per controller)
//! and v2 (one tree, identified by its root so that tests can use a temporary directory). The pod cgroup is created
//! here, and the runtime creates one cgroup per container inside it. If two containers shared a cgroup, the exit of
//! one would kill the other.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::cpu_set::CpuSet;
use crate::features::is_in_user_namespace;
use crate::spec::{CgroupLimits, NO_QUOTA, QosCgroup, SandboxId};
use crate::status::ContainerStats;
use crate::usage_counters::{IoUnit, UsageCounters, unreclaimable_bytes};

mod container;
mod delegation;
pub mod freezer;
mod naming;

pub use container::tracking_dirs;
pub use naming::CgroupDriver;

/// Where the cgroup controllers are mounted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Hierarchy {
    /// Mount points with the controllers of each.
    V1(Vec<(Vec<String>, PathBuf)>),
    V2(PathBuf),
}

/// Controllers that the pod cgroup uses.
const POD_CONTROLLERS: [&str; 4] = ["cpu", "cpuacct", "memory", "pids"];
/// Controllers without which a pod's limits cannot be enforced.
pub const LIMIT_CONTROLLERS: [&str; 3] = ["cpu", "memory", "pids"];
/// The v1 controllers in which each container has a cgroup.
const CONTAINER_CONTROLLERS: [&str; 12] = [
    "blkio",
    "cpu",
    "cpuacct",
    "cpuset",
    "devices",
    "freezer",
    "hugetlb",
    "memory",
    "net_cls",
    "net_prio",
    "perf_event",
    "pids",
];

/// How this host accounts for swap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SwapAccounting {
    /// v1: one limit for memory plus swap.
    Combined,
    /// v2: a separate limit for swap.
    Separate,
}

impl Hierarchy {
    /// Detects this host's hierarchy. Returns `None` if no cgroups are mounted. In a user namespace, the result has
    /// only what was delegated, which may be [nothing](Self::is_empty).
    pub fn detect() -> io::Result<Option<Self>> {
        let mounted = Self::from_mountinfo(&fs::read_to_string("/proc/self/mountinfo")?);
        Ok(if is_in_user_namespace() { Some(delegation::usable_part(mounted)) } else { mounted })
    }

    /// Prefers v1 if both versions are mounted (hybrid mode), because the controllers are attached to v1.
    pub fn from_mountinfo(text: &str) -> Option<Self> {
        let mut v1 = Vec::new();
        let mut v2 = None;
        for line in text.lines() {
            let Some((mount, fs_info)) = line.split_once(" - ") else { continue };
            let Some(path) = mount.split(' ').nth(4) else { continue };
            let fs_info: Vec<&str> = fs_info.split(' ').collect();
            match fs_info.as_slice() {
                ["cgroup", _, options] => {
                    let names = options.split(',').filter(|it| !matches!(*it, "rw" | "ro"));
                    let names: Vec<String> = names
                        .filter(|it| !it.contains('=') && *it != "xattr")
                        .map(str::to_owned)
                        .collect();
                    if !names.is_empty() {
                        v1.push((names, PathBuf::from(path)));
                    }
                }
                ["cgroup2", ..] => v2 = v2.or(Some(PathBuf::from(path))),
                _ => {}
            }
        }
        let has_memory = v1.iter().any(|(names, _)| names.iter().any(|it| it == "memory"));
        match (has_memory, v2) {
            (true, _) => Some(Hierarchy::V1(v1)),
            (false, Some(root)) => Some(Hierarchy::V2(root)),
            (false, None) => None,
        }
    }

    /// Returns the directory of `path` in every tree.
    pub fn dirs(&self, path: &str) -> Vec<PathBuf> {
        let path = path.trim_start_matches('/');
        match self {
            Hierarchy::V1(mounts) => {
                mounts.iter().map(|(_, mount_point)| mount_point.join(path)).collect()
            }
            Hierarchy::V2(root) => vec![root.join(path)],
        }
    }

    /// Returns the directory of `path` in the tree of one controller.
    pub fn dir(&self, controller: &str, path: &str) -> Option<PathBuf> {
        let path = path.trim_start_matches('/');
        match self {
            Hierarchy::V1(mounts) => {
                let has_controller = |names: &[String]| names.iter().any(|it| it == controller);
                mounts
                    .iter()
                    .find(|(names, _)| has_controller(names))
                    .map(|(_, mount_point)| mount_point.join(path))
            }
            Hierarchy::V2(root) => Some(root.join(path)),
        }
    }

    /// Returns the directories of `path` for the controllers that kactor adds processes to.
    pub fn managed_dirs(&self, path: &str) -> Vec<PathBuf> {
        let dirs: BTreeSet<PathBuf> =
            POD_CONTROLLERS.iter().filter_map(|it| self.dir(it, path)).collect();
        dirs.into_iter().collect()
    }

    /// Returns the cgroup files to write, with their values, in order to apply these limits.
    pub fn limit_files(&self, path: &str, limits: &CgroupLimits) -> Vec<(PathBuf, String)> {
        let entries: Vec<(&str, &str, String)> = match self {
            Hierarchy::V1(_) => v1_limit_files(limits),
            Hierarchy::V2(_) => v2_limit_files(limits),
        };
        entries
            .into_iter()
            .filter_map(|(controller, file, text)| {
                Some((self.dir(controller, path)?.join(file), text))
            })
            .collect()
    }

    /// Creates the cgroup and its parents, and sets its limits.
    pub fn create(&self, path: &str, limits: &CgroupLimits) -> io::Result<()> {
        for dir in self.managed_dirs(path) {
            fs::create_dir_all(&dir).map_err(|it| error_with_path(&dir, it))?;
        }
        if let Hierarchy::V2(root) = self {
            enable_subtree_controllers(root, path)?;
        }
        for (file, text) in self.limit_files(path, limits) {
            fs::write(&file, text).map_err(|it| error_with_path(&file, it))?;
        }
        Ok(())
    }

    /// Updates the limits of an existing cgroup.
    pub fn update(&self, path: &str, limits: &CgroupLimits) -> io::Result<()> {
        if let (Hierarchy::V1(_), Some(dir), Some(quota @ 0..)) =
            (self, self.dir("cpu", path), limits.cpu_quota_us)
        {
            lift_unused_quotas(&dir, quota);
        }
        let memsw = match (self.swap_accounting(path), limits.memory_limit_bytes) {
            (Some(SwapAccounting::Combined), Some(limit)) => self
                .dir("memory", path)
                .map(|it| (it.join("memory.memsw.limit_in_bytes"), limit.to_string())),
            _ => None,
        };
        if let Some((file, text)) = &memsw {
            // The memsw limit must never be below the memory limit. An increase has to be written first; a decrease
            // fails here and is written again last.
            let _ = fs::write(file, text);
        }
        for (file, text) in self.limit_files(path, limits).into_iter().chain(memsw) {
            fs::write(&file, text).map_err(|it| error_with_path(&file, it))?;
        }
        if let (Hierarchy::V2(root), Some(controls)) = (self, &limits.memory_controls) {
            for (name, text) in controls.files(self.swap_accounting(path).is_some()) {
                let file = root.join(path.trim_start_matches('/')).join(name);
                fs::write(&file, text).map_err(|it| error_with_path(&file, it))?;
            }
        }
        Ok(())
    }

    /// Returns the CPUs that can be assigned to cgroups, or `None` if the cpuset controller is unavailable.
    pub fn available_cpus(&self) -> Option<CpuSet> {
        let file = match self {
            Hierarchy::V1(_) => "cpuset.cpus",
            Hierarchy::V2(_) => "cpuset.cpus.effective", // The root cgroup has no `cpuset.cpus`.
        };
        fs::read_to_string(self.dir("cpuset", "/")?.join(file)).ok()?.parse().ok()
    }

    /// Pins all processes in a container's cgroup to these CPUs.
    pub fn set_cpuset(&self, path: &str, cpus: &CpuSet) -> io::Result<()> {
        let not_mounted_error = || {
            io::Error::new(
                io::ErrorKind::Unsupported,
                "the cpuset cgroup controller is not mounted",
            )
        };
        let file = self.dir("cpuset", path).ok_or_else(not_mounted_error)?.join("cpuset.cpus");
        fs::write(&file, cpus.to_string()).map_err(|it| error_with_path(&file, it))
    }

    /// Returns the mounts that expose a container's own cgroup to it: a name under `/sys/fs/cgroup` and the source
    /// directory. v2 has a single tree with an empty name.
    pub fn container_mounts(&self, path: &str) -> Vec<(String, PathBuf)> {
        let path = path.trim_start_matches('/');
        let Hierarchy::V1(mounts) = self else {
            return self.dirs(path).into_iter().map(|it| (String::new(), it)).collect();
        };
        let mut sources = BTreeMap::new();
        for (names, mount_point) in mounts {
            // Co-mounted controllers appear under the shared directory name and under each controller's name.
            let dir_name = mount_point.file_name().map(|it| it.to_string_lossy().into_owned());
            if names.iter().any(|it| CONTAINER_CONTROLLERS.contains(&it.as_str())) {
                let names = names.iter().cloned().chain(dir_name);
                sources.extend(names.map(|it| (it, mount_point.join(path))));
            }
        }
        sources.into_iter().collect()
    }

    /// Returns `None` if swap accounting is disabled. `path` must be an existing cgroup.
    pub fn swap_accounting(&self, path: &str) -> Option<SwapAccounting> {
        let (file, swap_accounting) = match self {
            Hierarchy::V1(_) => ("memory.memsw.limit_in_bytes", SwapAccounting::Combined),
            Hierarchy::V2(_) => ("memory.swap.max", SwapAccounting::Separate),
        };
        self.dir("memory", path).filter(|it| it.join(file).exists()).map(|_| swap_accounting)
    }

    /// Whether the hugetlb controller is available.
    pub fn has_hugetlb(&self) -> bool {
        match self {
            Hierarchy::V1(_) => self.dir("hugetlb", "/").is_some(),
            Hierarchy::V2(root) => fs::read_to_string(root.join("cgroup.controllers"))
                .is_ok_and(|it| it.split_whitespace().any(|it| it == "hugetlb")),
        }
    }

    /// Returns the file that counts a container's OOM kills.
    pub fn oom_file(&self, path: &str) -> Option<PathBuf> {
        let name = match self {
            Hierarchy::V1(_) => "memory.oom_control",
            Hierarchy::V2(_) => "memory.events",
        };
        self.dir("memory", path).map(|it| it.join(name))
    }

    /// Returns the PIDs in the cgroup and its descendants.
    pub fn pids(&self, path: &str) -> BTreeSet<i32> {
        self.dirs(path).iter().flat_map(|it| pids_below(it)).collect()
    }

    /// Removes the cgroup and its descendants, which must have no processes. Succeeds if it does not exist.
    pub fn remove(&self, path: &str) -> io::Result<()> {
        let tracking =
            if matches!(self, Hierarchy::V1(_)) { tracking_dirs(path) } else { Vec::new() };
        tracking.iter().chain(&self.dirs(path)).try_for_each(|it| remove_tree(it))
    }

    pub fn stats(&self, path: &str) -> ContainerStats {
        let read_number = |controller: &str, file: &str| -> u64 {
            let text = self.dir(controller, path).map(|it| fs::read_to_string(it.join(file)));
            text.and_then(Result::ok).and_then(|it| it.trim().parse().ok()).unwrap_or_default()
        };
        let read_keyed_value = |controller: &str, file: &str, name: &str| -> u64 {
            let text = self.dir(controller, path).map(|it| fs::read_to_string(it.join(file)));
            text.and_then(Result::ok)
                .and_then(|it| parse_keyed_value(&it, name))
                .unwrap_or_default()
        };
        let (cpu, memory, inactive) = match self {
            Hierarchy::V1(_) => (
                read_number("cpuacct", "cpuacct.usage"),
                read_number("memory", "memory.usage_in_bytes"),
                read_keyed_value("memory", "memory.stat", "total_inactive_file"),
            ),
            Hierarchy::V2(_) => (
                read_keyed_value("cpu", "cpu.stat", "usage_usec") * 1000,
                read_number("memory", "memory.current"),
                read_keyed_value("memory", "memory.stat", "inactive_file"),
            ),
        };
        let (rss_key, faults_key, major_faults_key) = match self {
            Hierarchy::V1(_) => ("total_rss", "total_pgfault", "total_pgmajfault"),
            Hierarchy::V2(_) => ("anon", "pgfault", "pgmajfault"),
        };
        ContainerStats {
            memory_rss_bytes: read_keyed_value("memory", "memory.stat", rss_key),
            page_faults: read_keyed_value("memory", "memory.stat", faults_key),
            major_page_faults: read_keyed_value("memory", "memory.stat", major_faults_key),
            cpu_usage_ns: cpu,
            memory_usage_bytes: memory,
            memory_working_set_bytes: memory.saturating_sub(inactive),
            n_processes: self.pids(path).len() as u64,
            counters: self.usage_counters(path),
        }
    }

    fn usage_counters(&self, path: &str) -> UsageCounters {
        let read = |controller: &str, file: &str| {
            let text = self.dir(controller, path).map(|it| fs::read_to_string(it.join(file)));
            text.and_then(Result::ok).unwrap_or_default()
        };
        let (cpu, memory) = (read("cpu", "cpu.stat"), read("memory", "memory.stat"));
        let oom_events = self.oom_file(path).and_then(|it| fs::read_to_string(it).ok());
        let mut counters = UsageCounters {
            oom_kills: oom_events.and_then(|it| parse_keyed_value(&it, "oom_kill")),
            cpu_periods: parse_keyed_value(&cpu, "nr_periods"),
            cpu_throttled_periods: parse_keyed_value(&cpu, "nr_throttled"),
            memory_unreclaimable_bytes: unreclaimable_bytes(|it| parse_keyed_value(&memory, it)),
            ..UsageCounters::default()
        };
        match self {
            Hierarchy::V1(_) => {
                counters.cpu_throttled_ns = parse_keyed_value(&cpu, "throttled_time");
                counters.memory_cache_bytes = parse_keyed_value(&memory, "total_cache");
                counters.memory_swap_bytes = parse_keyed_value(&memory, "total_swap");
                counters.memory_peak_bytes =
                    read("memory", "memory.max_usage_in_bytes").trim().parse().ok();
                let operations = read("blkio", "blkio.throttle.io_serviced_recursive");
                counters.parse_blkio(&operations, IoUnit::Operations);
                let bytes = read("blkio", "blkio.throttle.io_service_bytes_recursive");
                counters.parse_blkio(&bytes, IoUnit::Bytes);
            }
            Hierarchy::V2(_) => {
                counters.cpu_throttled_ns =
                    parse_keyed_value(&cpu, "throttled_usec").map(|it| it.saturating_mul(1000));
                counters.memory_cache_bytes = parse_keyed_value(&memory, "file");
                counters.memory_swap_bytes =
                    read("memory", "memory.swap.current").trim().parse().ok();
                counters.memory_peak_bytes = read("memory", "memory.peak").trim().parse().ok();
                counters.parse_io_stat(&read("io", "io.stat"));
            }
        }
        counters
    }
}

/// cgroup v1 refuses a CPU quota below that of a child. A container that has exited keeps its cgroup, and its quota from
/// before a resize, for as long as its log is kept.
fn lift_unused_quotas(dir: &Path, parent_quota_us: i64) {
    for child in child_dirs(dir).iter().filter(|it| pids_below(it).is_empty()) {
        let file = child.join("cpu.cfs_quota_us");
        let quota = fs::read_to_string(&file).ok().and_then(|it| it.trim().parse::<i64>().ok());
        if quota.is_some_and(|it| it > parent_quota_us) {
            let _ = fs::write(file, NO_QUOTA.to_string()); // Writing the parent's quota then fails too.
        }
    }
}

fn error_with_path(path: &Path, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

fn v1_limit_files(limits: &CgroupLimits) -> Vec<(&'static str, &'static str, String)> {
    let mut entries = Vec::new();
    let mut push = |controller, file, value: Option<String>| {
        entries.extend(value.map(|it| (controller, file, it)));
    };
    push("cpu", "cpu.shares", limits.cpu_shares.map(|it| it.clamp(2, 262_144).to_string()));
    let period = limits.cpu_quota_us.map(|_| limits.cpu_period_us.unwrap_or(100_000));
    push("cpu", "cpu.cfs_period_us", period.map(|it| it.to_string()));
    push("cpu", "cpu.cfs_quota_us", limits.cpu_quota_us.map(|it| it.to_string()));
    push("memory", "memory.limit_in_bytes", limits.memory_limit_bytes.map(|it| it.to_string()));
    push("pids", "pids.max", limits.pids_max.map(|it| it.to_string()));
    entries
}

/// Kubernetes' mapping of a pod's 2..262144 shares to 1..10000.
pub fn cpu_weight(shares: u64) -> u64 {
    1 + (shares.clamp(2, 262_144) - 2) * 9999 / 262_142
}

fn v2_limit_files(limits: &CgroupLimits) -> Vec<(&'static str, &'static str, String)> {
    let mut entries = Vec::new();
    let mut push = |controller, file, value: Option<String>| {
        entries.extend(value.map(|it| (controller, file, it)));
    };
    push("cpu", "cpu.weight", limits.cpu_shares.map(|it| cpu_weight(it).to_string()));
    let period = limits.cpu_period_us.unwrap_or(100_000);
    let quota = limits.cpu_quota_us.map(|it| match it {
        ..0 => format!("max {period}"),
        _ => format!("{it} {period}"),
    });
    push("cpu", "cpu.max", quota);
    push("memory", "memory.max", limits.memory_limit_bytes.map(|it| it.to_string()));
    push("pids", "pids.max", limits.pids_max.map(|it| it.to_string()));
    entries
}

/// In v2, a controller is available in a cgroup only if every ancestor enables it in `cgroup.subtree_control`.
///
/// These are the controllers for the pod's limits. The runtime enables the others that the host has, such as `io` for
/// the disk metrics, when it creates a container.
fn enable_subtree_controllers(root: &Path, path: &str) -> io::Result<()> {
    let available = fs::read_to_string(root.join("cgroup.controllers")).unwrap_or_default();
    let controllers = LIMIT_CONTROLLERS.into_iter();
    let controllers = controllers.filter(|it| available.split_whitespace().any(|name| name == *it));
    let text: Vec<String> = controllers.map(|it| format!("+{it}")).collect();
    if text.is_empty() {
        return Ok(());
    }
    delegation::enable_in_root(root, &text.join(" "))?;
    let mut dir = root.to_owned();
    // This includes the pod cgroup itself, for its containers' cgroups.
    for component in Path::new(path.trim_start_matches('/')).iter() {
        dir.push(component);
        let file = dir.join("cgroup.subtree_control");
        fs::write(&file, text.join(" ")).map_err(|it| error_with_path(&file, it))?;
    }
    Ok(())
}

pub fn pids_below(dir: &Path) -> Vec<i32> {
    let mut pids = Vec::new();
    let mut pending = vec![dir.to_owned()];
    while let Some(dir) = pending.pop() {
        if let Ok(text) = fs::read_to_string(dir.join("cgroup.procs")) {
            pids.extend(text.lines().filter_map(|it| it.parse::<i32>().ok()));
        }
        pending.extend(child_dirs(&dir));
    }
    pids
}

pub fn child_dirs(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter(|it| it.file_type().is_ok_and(|it| it.is_dir())).map(|it| it.path()).collect()
}

/// Returns all cgroup mount points, including those without controllers (`name=systemd`), which other runtimes use.
pub fn mount_points() -> io::Result<Vec<PathBuf>> {
    let mountinfo = fs::read_to_string("/proc/self/mountinfo")?;
    let mount_points = mountinfo.lines().filter_map(|line| {
        let (mount, fs_info) = line.split_once(" - ")?;
        fs_info.starts_with("cgroup").then(|| mount.split(' ').nth(4).map(PathBuf::from))?
    });
    Ok(mount_points.collect())
}

/// Runs rmdir bottom-up, because cgroup files cannot be deleted. Succeeds if `dir` does not exist.
pub fn remove_tree(dir: &Path) -> io::Result<()> {
    match kactor_runtime::env::tree::remove_directories(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error_with_path(dir, error)),
        _ => Ok(()),
    }
}

/// Parses the value of the line `name VALUE` in a flat-keyed cgroup file.
pub fn parse_keyed_value(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|it| it.strip_prefix(name)?.strip_prefix(' ')?.trim().parse().ok())
}

/// Returns the root cgroup path of the node with this instance ID.
pub fn instance_path(instance: &str) -> String {
    format!("/kactor-{instance}")
}

pub fn pod_path(instance: &str, class: QosCgroup, id: &SandboxId) -> String {
    let class = match class {
        QosCgroup::Guaranteed => "guaranteed",
        QosCgroup::Burstable => "burstable",
        QosCgroup::BestEffort => "besteffort",
    };
    format!("{}/kubepods/{class}/pod{id}", instance_path(instance))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HYBRID: &str = "\
25 1 0:23 / /sys/fs/cgroup/cpu rw,relatime - cgroup cgroup rw,cpu,cpuacct
26 1 0:24 / /sys/fs/cgroup/memory rw,relatime - cgroup cgroup rw,memory
27 1 0:25 / /sys/fs/cgroup/pids rw,relatime - cgroup cgroup rw,pids
28 1 0:26 / /sys/fs/cgroup/systemd rw,relatime - cgroup cgroup rw,xattr,name=systemd
29 1 0:27 / /sys/fs/cgroup/unified rw,relatime - cgroup2 cgroup2 rw";

    fn limits() -> CgroupLimits {
        CgroupLimits {
            cpu_shares: Some(512),
            cpu_quota_us: Some(50_000),
            memory_limit_bytes: Some(64 << 20),
            pids_max: Some(100),
            ..CgroupLimits::default()
        }
    }

    fn format_limit_files(files: Vec<(PathBuf, String)>) -> Vec<String> {
        files.into_iter().map(|(file, text)| format!("{} {text}", file.display())).collect()
    }

    #[test]
    fn detects_hybrid_host_as_v1_without_named_hierarchy() {
        let hierarchy = Hierarchy::from_mountinfo(HYBRID).unwrap();
        let Hierarchy::V1(mounts) = &hierarchy else { panic!("{hierarchy:?}") };
        assert_eq!(mounts.len(), 3);
        assert_eq!(hierarchy.dir("cpuacct", "/a"), Some(PathBuf::from("/sys/fs/cgroup/cpu/a")));
        assert_eq!(hierarchy.managed_dirs("/a").len(), 3);
        let unified = "1 1 0:1 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw,nsdelegate";
        let hierarchy = Hierarchy::from_mountinfo(unified);
        assert_eq!(hierarchy, Some(Hierarchy::V2(PathBuf::from("/sys/fs/cgroup"))));
        assert_eq!(Hierarchy::from_mountinfo("1 1 0:1 / / rw - ext4 /dev/a rw"), None);
    }

    #[test]
    fn container_mounts_use_standard_names() {
        let format_mounts = |it: &Hierarchy| {
            let mounts = it.container_mounts("/p/web.0");
            let lines = mounts
                .into_iter()
                .map(|(name, mount_point)| format!("{name} {}", mount_point.display()));
            lines.collect::<Vec<_>>()
        };
        let co_mounted = "25 1 0:23 / /sys/fs/cgroup/cpu,cpuacct rw - cgroup cgroup rw,cpu,cpuacct
26 1 0:24 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory
27 1 0:25 / /sys/fs/cgroup/misc rw - cgroup cgroup rw,misc";
        assert_eq!(
            format_mounts(&Hierarchy::from_mountinfo(co_mounted).unwrap()),
            [
                "cpu /sys/fs/cgroup/cpu,cpuacct/p/web.0",
                "cpu,cpuacct /sys/fs/cgroup/cpu,cpuacct/p/web.0",
                "cpuacct /sys/fs/cgroup/cpu,cpuacct/p/web.0",
                "memory /sys/fs/cgroup/memory/p/web.0",
            ]
        );
        let v2 = Hierarchy::V2(PathBuf::from("/sys/fs/cgroup"));
        assert_eq!(format_mounts(&v2), [" /sys/fs/cgroup/p/web.0"]);
    }

    #[test]
    fn detects_swap_accounting() {
        let root = tempfile::tempdir().unwrap();
        let v2 = Hierarchy::V2(root.path().to_owned());
        fs::create_dir(root.path().join("pod")).unwrap();
        assert_eq!(v2.swap_accounting("/pod"), None);
        fs::write(root.path().join("pod/memory.swap.max"), "max").unwrap();
        assert_eq!(v2.swap_accounting("/pod"), Some(SwapAccounting::Separate));
    }

    #[test]
    fn sets_cpuset_only_if_controller_exists() {
        let root = tempfile::tempdir().unwrap();
        let v2 = Hierarchy::V2(root.path().to_owned());
        assert_eq!(v2.available_cpus(), None);
        fs::write(root.path().join("cpuset.cpus.effective"), "0-3\n").unwrap();
        let available = v2.available_cpus().unwrap();
        fs::create_dir(root.path().join("web.0")).unwrap();
        v2.set_cpuset("/web.0", &available.difference(&CpuSet::from_iter([1]))).unwrap();
        assert_eq!(fs::read_to_string(root.path().join("web.0/cpuset.cpus")).unwrap(), "0,2-3");
        let without_cpuset = Hierarchy::from_mountinfo(HYBRID).unwrap();
        assert_eq!(without_cpuset.available_cpus(), None);
        assert!(without_cpuset.set_cpuset("/web.0", &available).is_err());
    }

    #[test]
    fn maps_limits_to_v1_files() {
        let v1 = Hierarchy::from_mountinfo(HYBRID).unwrap();
        assert_eq!(
            format_limit_files(v1.limit_files("/p", &limits())),
            [
                "/sys/fs/cgroup/cpu/p/cpu.shares 512",
                "/sys/fs/cgroup/cpu/p/cpu.cfs_period_us 100000",
                "/sys/fs/cgroup/cpu/p/cpu.cfs_quota_us 50000",
                "/sys/fs/cgroup/memory/p/memory.limit_in_bytes 67108864",
                "/sys/fs/cgroup/pids/p/pids.max 100",
            ]
        );
        assert!(v1.limit_files("/p", &CgroupLimits::default()).is_empty());
    }

    #[test]
    fn creates_and_updates_v2_cgroup() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("cgroup.controllers"), "cpuset cpu io memory pids\n").unwrap();
        let v2 = Hierarchy::V2(root.path().to_owned());
        let path = pod_path("test", QosCgroup::Burstable, &SandboxId("u1".to_owned()));
        assert_eq!(path, "/kactor-test/kubepods/burstable/podu1");
        v2.create(&path, &limits()).unwrap();
        let pod = root.path().join(&path[1..]);
        let read = |file: PathBuf| fs::read_to_string(file).unwrap();
        assert_eq!(read(pod.join("cpu.weight")), "20");
        assert_eq!(read(pod.join("cpu.max")), "50000 100000");
        assert_eq!(read(pod.join("memory.max")), "67108864");
        assert_eq!(read(pod.join("pids.max")), "100");
        let higher_limits =
            CgroupLimits { memory_limit_bytes: Some(128 << 20), ..CgroupLimits::default() };
        v2.update(&path, &higher_limits).unwrap();
        assert_eq!(read(pod.join("memory.max")), "134217728");
        assert_eq!(read(pod.join("cpu.max")), "50000 100000", "unset limits must not change");
        assert_eq!(
            read(root.path().join("kactor-test/cgroup.subtree_control")),
            "+cpu +memory +pids"
        );
        assert_eq!(read(pod.join("cgroup.subtree_control")), "+cpu +memory +pids");
        fs::create_dir(pod.join("web.0")).unwrap();
        fs::write(pod.join("web.0/cgroup.procs"), "12\n13\n").unwrap();
        fs::write(pod.join("web.0/memory.events"), "low 0\noom 1\noom_kill 2\n").unwrap();
        assert_eq!(v2.pids(&path), BTreeSet::from([12, 13]));
        let events = read(v2.oom_file(&format!("{path}/web.0")).unwrap());
        assert_eq!(parse_keyed_value(&events, "oom_kill"), Some(2));
    }

    #[test]
    fn reads_v2_usage_stats() {
        let root = tempfile::tempdir().unwrap();
        let v2 = Hierarchy::V2(root.path().to_owned());
        let cgroup_dir = root.path().join("a");
        fs::create_dir(&cgroup_dir).unwrap();
        for (file, text) in [
            ("cpu.stat", "usage_usec 1500\nnr_periods 5\nnr_throttled 3\nthrottled_usec 8\n"),
            ("memory.swap.current", "6\n"),
            ("memory.events", "oom 1\noom_kill 4\noom_group_kill 0\n"),
            ("memory.current", "9000\n"),
            ("memory.peak", "9500\n"),
            ("memory.stat", "anon 4000\nfile 5000\ninactive_file 3000\npgfault 7\npgmajfault 2\n"),
            ("cgroup.procs", "12\n13\n"),
        ] {
            fs::write(cgroup_dir.join(file), text).unwrap();
        }
        let expected = ContainerStats {
            cpu_usage_ns: 1_500_000,
            memory_usage_bytes: 9000,
            memory_working_set_bytes: 6000,
            memory_rss_bytes: 4000,
            page_faults: 7,
            major_page_faults: 2,
            n_processes: 2,
            counters: UsageCounters {
                cpu_periods: Some(5),
                cpu_throttled_periods: Some(3),
                cpu_throttled_ns: Some(8000),
                memory_cache_bytes: Some(5000),
                memory_swap_bytes: Some(6),
                memory_unreclaimable_bytes: Some(4000),
                memory_peak_bytes: Some(9500),
                oom_kills: Some(4),
                disks: BTreeMap::new(),
            },
        };
        assert_eq!(v2.stats("/a"), expected);
        assert_eq!(v2.stats("/none"), ContainerStats::default());
    }

    #[test]
    fn removes_cgroups_bottom_up_and_ignores_missing() {
        let root = tempfile::tempdir().unwrap();
        let v2 = Hierarchy::V2(root.path().to_owned());
        fs::create_dir_all(root.path().join("a/b/c")).unwrap();
        v2.remove("/a").unwrap();
        v2.remove("/a").unwrap();
        assert!(!root.path().join("a").exists());
    }
}
