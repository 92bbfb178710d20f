//! New containers in pods whose shim is of 0.2 or earlier. Those shims start containers with youki's libcontainer.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use kactor_drivers::{ContainerSpec, DriverError, Propagation};
use kactor_images::rooted_dir::RootedDir;
use serde_json::{Value, json};

use crate::cgroups;
use crate::config_json::{CGROUP_ROOT, has_seccomp_filter};

/// Adds what the shim needs.
pub(super) fn adapt(
    runtime_spec: &mut Value,
    spec: &ContainerSpec,
    rootfs: &Path,
) -> Result<(), DriverError> {
    let process = &mut runtime_spec["process"];
    // The shim installs the filter last. The bounding set lacks the capability, so the execve drops it.
    if has_seccomp_filter(&spec.security) && !spec.security.no_new_privileges {
        for name in ["effective", "permitted"] {
            if let Some(set) = process["capabilities"][name].as_array_mut() {
                set.push(json!("CAP_SYS_ADMIN"));
            }
        }
    }
    let cwd = Path::new(process["cwd"].as_str().unwrap_or("/"));
    let created = RootedDir::open(rootfs).and_then(|it| it.create_dir_all(&it.resolve(cwd)?));
    created.map(drop).map_err(|error| DriverError::Invalid {
        field: "containers[].workingDir",
        reason: format!("failed to create {cwd:?} in the image: {error}"),
    })
}

/// libcontainer binds a cgroup v1 hierarchy once for each mount of it on the host. With a Bidirectional volume the
/// first bind mount is shared, so the second would propagate to the host and block the cgroup's removal.
pub(super) fn would_leak_cgroup_mounts(spec: &ContainerSpec) -> io::Result<bool> {
    if spec.mounts.iter().all(|it| it.propagation != Propagation::Bidirectional) {
        return Ok(false);
    }
    let (mount_points, mut names) = (cgroups::mount_points()?, BTreeSet::new());
    Ok(mount_points.iter().any(|it| it.starts_with(CGROUP_ROOT) && !names.insert(it.file_name())))
}

#[cfg(test)]
mod tests {
    use kactor_drivers::{ContainerId, SandboxId, Seccomp};

    use super::*;

    #[test]
    fn old_shim_can_install_its_filter() {
        let root = tempfile::tempdir().unwrap();
        let id = ContainerId { sandbox: SandboxId("u".into()), name: "app".into(), attempt: 1 };
        let mut spec = ContainerSpec::new(id, "app:1", "/log");
        spec.security.seccomp = Seccomp::RuntimeDefault;
        let sets = |it: &[&str]| json!({ "bounding": [], "effective": it, "permitted": it });
        let mut config = json!({ "process": { "cwd": "/srv", "capabilities": sets(&[]) } });
        adapt(&mut config, &spec, root.path()).unwrap();
        assert_eq!(config["process"]["capabilities"], sets(&["CAP_SYS_ADMIN"]));
        assert!(root.path().join("srv").is_dir());
    }
}
