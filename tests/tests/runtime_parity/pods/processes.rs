//! Finds a container's process and cgroups from outside, in the same way for both kinds of node.

use std::fs;
use std::path::{Path, PathBuf};

const ROOT: &str = "/sys/fs/cgroup";

fn is_v2() -> bool {
    Path::new(ROOT).join("cgroup.controllers").exists()
}

/// Returns the pod's cgroup in the hierarchy of the memory controller.
pub fn find_pod_cgroup(uid: &str) -> Option<PathBuf> {
    let mut pending = vec![Path::new(ROOT).join(if is_v2() { "" } else { "memory" })];
    while let Some(dir) = pending.pop() {
        let name = dir.file_name().unwrap_or_default().to_string_lossy();
        match name.strip_prefix("pod") {
            Some(found) if found == uid => return Some(dir),
            _ if name.starts_with("pod") || name == "shims" => continue,
            _ => {}
        }
        let entries = fs::read_dir(&dir).into_iter().flatten().flatten();
        pending.extend(
            entries.filter(|it| it.file_type().is_ok_and(|it| it.is_dir())).map(|it| it.path()),
        );
    }
    None
}

/// The shell of a container that is set up.
pub struct ContainerProcess {
    dir: PathBuf,
}

impl ContainerProcess {
    pub fn find(pod_cgroup: &Path, container_id: &str) -> Option<Self> {
        let (_, id) = container_id.split_once("://")?;
        let pids = fs::read_to_string(pod_cgroup.join(id).join("cgroup.procs")).ok()?;
        let mut dirs = pids.lines().map(|it| Path::new("/proc").join(it));
        let dir =
            dirs.find(|it| it.join("fd/3").read_link().is_ok_and(|it| it.ends_with("exit")))?;
        Some(Self { dir })
    }

    /// Returns where a path of the container is on the host. Links in it must be relative.
    pub fn path(&self, in_container: &str) -> PathBuf {
        self.dir.join("root").join(in_container.trim_start_matches('/'))
    }

    pub fn proc_file(&self, name: &str) -> String {
        fs::read_to_string(self.dir.join(name)).unwrap_or_default()
    }

    /// Returns the files with the limits of the container's cgroup. The pod's have the same names, one level up.
    pub fn limit_files(&self) -> Vec<PathBuf> {
        let names: &[&str] = match is_v2() {
            true => &["cpu.max", "memory.max", "memory.oom.group", "pids.max"],
            false => &[
                "cpu.shares",
                "cpu.cfs_quota_us",
                "cpu.cfs_period_us",
                "memory.limit_in_bytes",
                "pids.max",
            ],
        };
        let cgroups = self.proc_file("cgroup");
        let file = |name: &&str| {
            let controller = if is_v2() { "" } else { name.split('.').next()? };
            let path = cgroups.lines().find_map(|line| {
                let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
                controllers.split(',').any(|it| it == controller).then_some(path)
            })?;
            Some(Path::new(ROOT).join(controller).join(path).join(name))
        };
        names.iter().filter_map(file).collect()
    }
}
