//! CPU topology: the CPUs available to containers, grouped by physical core and by NUMA node.
//!
//! Field reference: Linux, Documentation/ABI/stable/sysfs-devices-system-cpu and sysfs-devices-node.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::cgroups::Hierarchy;
use crate::cpu_set::CpuSet;

/// Each CPU belongs to exactly one core and one NUMA node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CpuTopology {
    pub cores: Vec<CpuSet>,
    pub numa_nodes: Vec<CpuSet>,
}

/// A CPU list in sysfs could not be read or parsed.
#[derive(Debug, thiserror::Error)]
#[error("{}: {source}", file.display())]
pub struct CpuListError {
    file: PathBuf,
    source: io::Error,
}

impl CpuTopology {
    /// Detects this host's topology.
    pub fn detect() -> Result<Self, CpuListError> {
        let allowed = Hierarchy::detect().ok().flatten().and_then(|it| it.available_cpus());
        Self::read(Path::new("/sys/devices/system"), allowed.as_ref())
    }

    pub fn all_cpus(&self) -> CpuSet {
        self.cores.iter().flat_map(CpuSet::iter).collect()
    }

    /// Includes only CPUs that are online and in `allowed`, because kactor may itself run in a container.
    fn read(sysfs_dir: &Path, allowed: Option<&CpuSet>) -> Result<Self, CpuListError> {
        let online = read_cpu_list(&sysfs_dir.join("cpu/online"))?;
        let cpus = online.intersection(allowed.unwrap_or(&online));
        let siblings = |cpu: u32| {
            let file = sysfs_dir.join(format!("cpu/cpu{cpu}/topology/thread_siblings_list"));
            read_cpu_list(&file).unwrap_or_default().union(&CpuSet::from_iter([cpu]))
        };
        // This directory is missing on a kernel without NUMA.
        let node_dirs = fs::read_dir(sysfs_dir.join("node")).into_iter().flatten().flatten();
        let nodes = node_dirs.filter_map(|it| read_cpu_list(&it.path().join("cpulist")).ok());
        Ok(Self {
            cores: partition(&cpus, cpus.iter().map(siblings)),
            numa_nodes: partition(&cpus, nodes),
        })
    }
}

fn read_cpu_list(file: &Path) -> Result<CpuSet, CpuListError> {
    fs::read_to_string(file)
        .and_then(|text| text.parse::<CpuSet>().map_err(io::Error::other))
        .map_err(|source| CpuListError { file: file.to_owned(), source })
}

/// Partitions `cpus` by `groups`. CPUs that are in no group form one more partition.
fn partition(cpus: &CpuSet, groups: impl Iterator<Item = CpuSet>) -> Vec<CpuSet> {
    let mut remaining = cpus.clone();
    let mut partitions = Vec::new();
    for group in groups.collect::<BTreeSet<_>>() {
        partitions.push(group.intersection(&remaining));
        remaining = remaining.difference(&group);
    }
    partitions.push(remaining);
    partitions.retain(|it| !it.is_empty());
    partitions
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn includes_only_online_and_allowed_cpus() {
        let root = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let file = root.path().join(name);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        };
        let format_topology = |allowed: Option<&str>| {
            let allowed: Option<CpuSet> = allowed.map(|it| it.parse().unwrap());
            let it = CpuTopology::read(root.path(), allowed.as_ref()).unwrap();
            [it.cores, it.numa_nodes]
                .map(|it| it.iter().map(CpuSet::to_string).collect::<Vec<_>>().join(" "))
        };
        assert!(
            CpuTopology::read(root.path(), None).unwrap_err().to_string().contains("cpu/online")
        );
        write("cpu/online", "0-4\n");
        assert_eq!(format_topology(None), ["0 1 2 3 4", "0-4"], "a host without topology files");
        for (cpu, siblings) in ["0,2", "1,3", "0,2", "1,3", "4-5"].iter().enumerate() {
            write(&format!("cpu/cpu{cpu}/topology/thread_siblings_list"), siblings);
        }
        for (node, cpus) in ["0,2", "1,3-5", "\n"].iter().enumerate() {
            write(&format!("node/node{node}/cpulist"), cpus);
        }
        write("node/online", "0-2");
        assert_eq!(format_topology(None), ["0,2 1,3 4", "0,2 1,3-4"]);
        assert_eq!(format_topology(Some("1-3,9")), ["2 1,3", "2 1,3"]);
    }
}
