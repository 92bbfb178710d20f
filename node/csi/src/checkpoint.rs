//! Persists the state of this node's CSI volumes.

use std::path::{Path, PathBuf};
use std::{fs, io};

use kactor_plugins::checkpoint::{self, Checkpoint};
use kactor_runtime::env::Env;

use crate::state::CsiState;

pub(crate) fn open(env: Env, file: PathBuf) -> io::Result<Checkpoint<CsiState>> {
    let state: Checkpoint<CsiState> = Checkpoint::open(env, file)?;
    let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    state.update_in_memory(|it| {
        it.set_boot_id(&boot_id);
        // After a crash or on a full disk, the file may not show that a volume was unstaged. Publishing it then would
        // give a pod the empty staging directory instead of the volume.
        for volume in it.names() {
            it.mark_staging_uncertain(&volume);
        }
    });
    Ok(state)
}

/// Returns the CSI mount points recorded in `file`, so that they can be unmounted when the node is removed.
pub fn recorded_mounts(file: &Path) -> io::Result<Vec<PathBuf>> {
    Ok(checkpoint::read::<CsiState>(file)?.mounts())
}
