//! Unpacks a state ahead of time, so that the next reset takes the same time whatever the size of the volumes.
//!
//! A background process does it after a save or a reset, and first deletes the data that the reset has replaced. It
//! does not hold the cluster's lock. So whatever else changes the same directories kills it first.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use kactor_runtime::env::{durable, tree};
use rustix::process::Signal;

use super::{LEFTOVER_DIRS, SPARE_DIR, SavedState, unpack};
use crate::cluster::LocalCluster;
use crate::lifecycle::ignore_missing;
use crate::process::{self, LockedProcess};
use crate::step::{StateFiles, Step};
use crate::user_namespace;

const LOCK_FILE: &str = "spare.lock";
const LOWEST_PRIORITY: i32 = 19;
/// The copy may never be used, so it takes at most this part of the free space.
const FREE_SPACE_DIVISOR: u64 = 10;

/// The path exists only for a complete copy. It changes when the state's file does, so that damage is still reported.
fn complete_copy(dir: &Path, files: &StateFiles, id: u64) -> std::io::Result<PathBuf> {
    let file = files.stream.metadata()?;
    Ok(dir.join(SPARE_DIR).join(format!("{id:x}-{}-{}", file.ctime(), file.ctime_nsec())))
}

/// The background process.
pub(crate) fn main(dir: &Path, files: &StateFiles, id: u64) -> anyhow::Result<()> {
    // Not a session, which the kernel may schedule as a group of its own, whatever its priority.
    rustix::process::setpgid(None, None)?;
    let _lock = process::report_start(process::hold_lock(&dir.join(LOCK_FILE)))?;
    // The cluster's pods are still starting.
    rustix::process::setpriority_process(None, LOWEST_PRIORITY)?;
    user_namespace::become_root()?;
    LEFTOVER_DIRS.into_iter().try_for_each(|it| ignore_missing(tree::remove(&dir.join(it))))?;
    let (unfinished, complete) =
        (dir.join(SPARE_DIR).join("unfinished"), complete_copy(dir, files, id)?);
    if let Err(error) = unpack::unpack(files, id, &unfinished) {
        let _ = tree::remove(&unfinished); // Otherwise the next reset removes it.
        return Err(error.context("failed to prepare the next reset"));
    }
    Ok(durable::publish_tree(&unfinished, &complete)?)
}

impl LocalCluster {
    /// Returns whether the process has started. The cluster must be locked.
    pub(super) fn start_spare(&self, state: &SavedState) -> bool {
        let start = || {
            let disk = rustix::fs::statvfs(&self.dir)?;
            let n_bytes_max = disk.f_bavail.saturating_mul(disk.f_frsize) / FREE_SPACE_DIVISOR;
            if fs::metadata(&state.files.stream)?.len() > n_bytes_max {
                return Ok(false);
            }
            let step = Step::Spare { files: state.files.clone(), id: state.header.id };
            let mut command = step.command(&self.dir);
            process::start_in_background(command.stdin(Stdio::null()), &self.keeper_log())
                .map(|_| true)
        };
        start().unwrap_or(false)
    }

    pub(crate) fn kill_spare(&self) -> anyhow::Result<()> {
        let Some(process) = LockedProcess::find(&self.dir.join(LOCK_FILE))? else { return Ok(()) };
        process.signal(Signal::KILL);
        process.wait_for_exit()
    }

    /// Returns whether there was a copy of the state, which is now at `to`, and durable.
    pub(super) fn take_spare(&self, state: &SavedState, to: &Path) -> bool {
        let copy = complete_copy(&self.dir, &state.files, state.header.id);
        copy.and_then(|it| durable::rename_synced(&it, to)).is_ok()
    }
}
