//! Where a cgroup of the node's tree lies, which depends on who creates the cgroups.

/// Who creates the cgroups of a container runtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CgroupDriver {
    Cgroupfs,
    Systemd,
}

impl CgroupDriver {
    /// Translates a path of `instance_path`, `pod_path` or in between. Under systemd each level is a slice, whose name
    /// is its parent's with a dash and its own.
    pub fn path(self, cgroupfs_path: &str) -> String {
        if self == Self::Cgroupfs {
            return cgroupfs_path.to_owned();
        }
        let levels: Vec<String> = cgroupfs_path
            .split('/')
            .filter(|it| !it.is_empty())
            .map(|it| it.replace('-', "_"))
            .collect();
        (1..=levels.len()).map(|depth| format!("/{}.slice", levels[..depth].join("-"))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_level_becomes_a_slice() {
        let path = "/kactor-a/kubepods/pod1-2/";
        assert_eq!(CgroupDriver::Cgroupfs.path(path), path);
        assert_eq!(
            CgroupDriver::Systemd.path(path),
            "/kactor_a.slice/kactor_a-kubepods.slice/kactor_a-kubepods-pod1_2.slice"
        );
    }
}
