//! Memory-backed container mounts. CRI has no tmpfs mount type, so the driver mounts a tmpfs on the host and passes it
//! as a bind mount.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use kactor_drivers::{ContainerId, ContainerSpec, DriverError, MountSource, SandboxId};
use nix::mount::{MntFlags, MsFlags, mount, umount2};

use crate::config::tmpfs_dir;

fn pod_dir(state_dir: &Path, id: &SandboxId) -> PathBuf {
    state_dir.join("memory").join(&id.0)
}

pub fn container_dir(state_dir: &Path, id: &ContainerId) -> PathBuf {
    pod_dir(state_dir, &id.sandbox).join(format!("{}.{}", id.name, id.attempt))
}

/// Mounts a tmpfs for each memory mount in the spec.
pub fn mount_all(state_dir: &Path, spec: &ContainerSpec) -> Result<(), DriverError> {
    let parent = container_dir(state_dir, &spec.id);
    for (index, volume) in spec.mounts.iter().enumerate() {
        let MountSource::Memory { bytes_max } = &volume.source else { continue };
        let dir = tmpfs_dir(&parent, index);
        let context = || format!("mounting tmpfs at {}", dir.display());
        fs::create_dir_all(&dir).map_err(|it| DriverError::io(context(), it))?;
        let size = bytes_max.map(|it| format!(",size={it}")).unwrap_or_default();
        let options = format!("mode=1777{size}");
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        let mounted = mount(Some("tmpfs"), &dir, Some("tmpfs"), flags, Some(options.as_str()));
        mounted.map_err(|it| DriverError::io(context(), it.into()))?;
    }
    Ok(())
}

pub fn remove_container(state_dir: &Path, id: &ContainerId) -> Result<(), DriverError> {
    remove(&container_dir(state_dir, id))
}

pub fn remove_pod(state_dir: &Path, id: &SandboxId) -> Result<(), DriverError> {
    for container in subdirs(&pod_dir(state_dir, id)) {
        remove(&container)?;
    }
    remove_empty(&pod_dir(state_dir, id))
}

fn remove(container: &Path) -> Result<(), DriverError> {
    for dir in subdirs(container) {
        // After a crash there may be several stacked mounts, or none.
        while umount2(&dir, MntFlags::MNT_DETACH).is_ok() {}
        remove_empty(&dir)?;
    }
    remove_empty(container)
}

fn subdirs(parent: &Path) -> Vec<PathBuf> {
    fs::read_dir(parent).into_iter().flatten().flatten().map(|it| it.path()).collect()
}

/// Ignores a missing directory. Fails on one that is still mounted or not empty.
fn remove_empty(dir: &Path) -> Result<(), DriverError> {
    match fs::remove_dir(dir) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(DriverError::io(format!("removing {}", dir.display()), error))
        }
        _ => Ok(()),
    }
}
