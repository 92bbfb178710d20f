//! Keeps other host users out of a pod's run directory, which holds its /dev/shm and may hold mounts of its volumes.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};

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
