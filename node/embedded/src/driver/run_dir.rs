//! The directories that hold a pod's sockets, its /dev/shm and mounts of its volumes. Other host users are kept out.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, chown, symlink};
use std::path::Path;

use kactor_drivers::DriverError;

use crate::layout::{PodLayout, read_json};
use crate::protocol::ShimConfig;

/// Restricts access to the run directory. Requires the pod's `shim.json`.
pub(super) fn restrict(pod: &PodLayout) -> Result<(), DriverError> {
    let shim_config: Option<ShimConfig> = read_json(&pod.shim_json());
    // The root user of a pod's user namespace must traverse the directory while it sets up a container.
    let group = shim_config.and_then(|it| it.userns_host_id_base);
    let mode = if group.is_some() { 0o710 } else { 0o700 };
    chown(&pod.run_dir, None, group)
        .and_then(|()| fs::set_permissions(&pod.run_dir, Permissions::from_mode(mode)))
        .map_err(|it| {
            DriverError::io(format!("restricting access to {}", pod.run_dir.display()), it)
        })
}

/// Makes `dir` the place of the pod's mounts. If it is read-only, they stay in the run directory.
pub(super) fn link_mounts_dir(pod: &PodLayout, dir: &Path) -> io::Result<()> {
    let parent = dir.parent().map_or(Ok(()), fs::create_dir_all);
    match parent
        .and_then(|()| DirBuilder::new().recursive(true).mode(0o700).create(dir.join("shm")))
    {
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => return Ok(()),
        created => created?,
    }
    symlink(dir, pod.mounts_link())?;
    symlink(dir.join("shm"), pod.shm())
}

/// Creates directories that the users of a pod can traverse, whatever kactor's umask is.
pub(super) fn create_traversable(dir: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = dir.ancestors().take_while(|it| !it.exists()).collect();
    fs::create_dir_all(dir)?;
    let named = missing.into_iter().filter(|it| !it.as_os_str().is_empty());
    named.rev().try_for_each(|it| fs::set_permissions(it, Permissions::from_mode(0o755)))
}
