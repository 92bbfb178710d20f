//! Creates a container's cgroup. Unlike a pod's, it has all of the host's controllers.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::{CONTAINER_CONTROLLERS, Hierarchy, error_with_path};
use crate::spec::CgroupLimits;

/// On a cgroup v1 host, the hierarchies without controllers. Node agents and a nested systemd use them.
const TRACKING_HIERARCHIES: [&str; 2] = ["/sys/fs/cgroup/systemd", "/sys/fs/cgroup/unified"];

/// Returns the directory of `path` in each hierarchy without controllers.
pub fn tracking_dirs(path: &str) -> Vec<PathBuf> {
    let mounted =
        TRACKING_HIERARCHIES.iter().map(Path::new).filter(|it| it.join("cgroup.procs").exists());
    mounted.map(|it| it.join(path.trim_start_matches('/'))).collect()
}

impl Hierarchy {
    /// Replaces the `cpu.weight` of `limit_files`. Runtimes map a container's shares so that one CPU gets the default
    /// weight, whereas Kubernetes maps a pod's linearly.
    pub fn container_weight_file(
        &self,
        path: &str,
        limits: &CgroupLimits,
    ) -> Option<(PathBuf, String)> {
        let shares = limits.cpu_shares.filter(|_| matches!(self, Hierarchy::V2(_)))?;
        let log = (shares.clamp(2, 262_144) as f64).log2();
        let weight = 10_f64.powf((log - 1.0) * (log + 126.0) / 612.0).ceil();
        Some((self.dir("cpu", path)?.join("cpu.weight"), weight.to_string()))
    }

    pub fn update_container(&self, path: &str, limits: &CgroupLimits) -> io::Result<()> {
        self.update(path, limits)?;
        self.container_weight_file(path, limits)
            .map_or(Ok(()), |(file, text)| fs::write(file, text))
    }

    /// Returns the directories for the container's processes to join.
    pub fn create_for_container(&self, path: &str) -> io::Result<Vec<PathBuf>> {
        let mut dirs: BTreeSet<PathBuf> =
            CONTAINER_CONTROLLERS.iter().filter_map(|it| self.dir(it, path)).collect();
        for dir in &dirs {
            fs::create_dir_all(dir).map_err(|it| error_with_path(dir, it))?;
        }
        let names = Path::new(path.trim_start_matches('/'));
        match self {
            Hierarchy::V1(_) => {
                self.dir("cpuset", "/").map_or(Ok(()), |root| inherit_cpusets(root, names))?;
                // They limit nothing, and may be read-only where kactor itself runs in a container.
                dirs.extend(
                    tracking_dirs(path).into_iter().filter(|it| fs::create_dir_all(it).is_ok()),
                );
            }
            Hierarchy::V2(root) => enable_all_controllers(root.clone(), names)?,
        }
        Ok(dirs.into_iter().collect())
    }
}

/// A new cpuset of cgroup v1 has no CPUs and no memory nodes, and accepts no process until it has both.
fn inherit_cpusets(mut parent: PathBuf, names: &Path) -> io::Result<()> {
    for name in names {
        for file in ["cpuset.cpus", "cpuset.mems"] {
            let own = parent.join(name).join(file);
            if fs::read_to_string(&own)?.trim().is_empty() {
                fs::write(&own, fs::read(parent.join(file))?)
                    .map_err(|it| error_with_path(&own, it))?;
            }
        }
        parent.push(name);
    }
    Ok(())
}

fn enable_all_controllers(mut parent: PathBuf, names: &Path) -> io::Result<()> {
    let available = fs::read_to_string(parent.join("cgroup.controllers"))?;
    for name in names {
        let file = parent.join("cgroup.subtree_control");
        let enabled = fs::read_to_string(&file)?;
        for controller in available.split_whitespace() {
            if enabled.split_whitespace().all(|it| it != controller) {
                // If a limit needs the controller, writing that limit fails.
                let _ = fs::write(&file, format!("+{controller}"));
            }
        }
        parent.push(name);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_cpu_gets_the_default_weight() {
        for (shares, weight) in [(0, "1"), (102, "17"), (1024, "100"), (1 << 20, "10000")] {
            let limits = CgroupLimits { cpu_shares: Some(shares), ..CgroupLimits::default() };
            assert_eq!(
                Hierarchy::V2("/".into()).container_weight_file("c", &limits).unwrap().1,
                weight
            );
        }
    }
}
