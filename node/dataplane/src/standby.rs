//! The standby: a sleeping fork of the dataplane process that takes its place if it dies while `kactor up` is stopped.
//!
//! The fork is made before any thread starts and never calls `exec`, so the two processes share nearly all of the
//! standby's memory. The standby reads from a pipe, which reaches EOF when the dataplane process exits.
//!
//! The dataplane process serves cluster DNS and runs the ingress proxy.

use std::fs::File;
use std::io::{PipeReader, PipeWriter, Read, Write};
use std::time::Duration;

use anyhow::{Context, bail};
use kactor_data_dir::DataDir;
use nix::unistd::{ForkResult, fork};

use crate::paths::DataplanePaths;
use crate::pid_files::{EXIT_POLL_INTERVAL, EXIT_TIMEOUT};

/// Lets a running `kactor up` restart the process first, and slows down a process that keeps crashing.
const TAKEOVER_DELAY: Duration = Duration::from_secs(1);

/// The dataplane process's end of the pipe.
pub struct Standby(PipeWriter);

impl Standby {
    /// Makes the standby exit, because this process is about to shut down normally.
    pub fn request_exit(mut self) {
        let _ = self.0.write_all(b"."); // This fails only if the standby was killed.
    }
}

/// Returns in this process at once, and in the standby when it must take over. Returns `None` in a standby that must
/// exit. The process must have only one thread.
pub fn start(dir: &DataDir, paths: &DataplanePaths) -> anyhow::Result<Option<Standby>> {
    let path = paths.standby_lock();
    let lock = File::create(&path).and_then(|it| it.lock_shared().map(|()| it));
    let lock = lock.with_context(|| format!("failed to lock {}", path.display()))?;
    loop {
        let (reader, writer) = std::io::pipe().context("failed to create the standby's pipe")?;
        let parent = std::process::id();
        // SAFETY: the process has one thread, so the child may do anything.
        match unsafe { fork() }.context("failed to start the standby process")? {
            // Closing this descriptor leaves the lock to the child.
            ForkResult::Parent { .. } => return Ok(Some(Standby(writer))),
            ForkResult::Child => drop(writer),
        }
        let _ = nix::sys::prctl::set_name(c"kactor-standby");
        if !wait_for_parent_crash(reader, dir, paths, parent) {
            // The kernel releases the lock when the process has exited.
            std::mem::forget(lock);
            return Ok(None);
        }
        tracing::warn!(pid = parent, "the dataplane process has died; its standby is taking over");
    }
}

/// Returns whether the process died and nothing has replaced it. A replacement removes the dead process's PID file.
fn wait_for_parent_crash(
    mut pipe: PipeReader,
    dir: &DataDir,
    paths: &DataplanePaths,
    pid: u32,
) -> bool {
    let is_needed = || paths.standby_lock().exists() && paths.pid_file(pid).exists();
    let is_exit_requested = pipe.read_exact(&mut [0]).is_ok();
    if is_exit_requested || !is_needed() {
        return false;
    }
    std::thread::sleep(TAKEOVER_DELAY);
    is_needed() && !dir.is_running_kactor_without_dataplane()
}

/// Prevents takeovers by removing the lock file, then calls `kill_processes` until all standbys have exited.
pub fn stop_all(
    paths: &DataplanePaths,
    kill_processes: impl Fn() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let path = paths.standby_lock();
    let Ok(lock) = File::open(&path) else { return kill_processes() };
    let _ = std::fs::remove_file(&path); // A concurrent purge may have removed it.
    let mut waited = Duration::ZERO;
    loop {
        // A standby may have been taking over already.
        kill_processes()?;
        if lock.try_lock().is_ok() {
            return Ok(());
        }
        if waited >= EXIT_TIMEOUT {
            bail!("the dataplane's standby process did not exit; kill the process kactor-standby");
        }
        std::thread::sleep(EXIT_POLL_INTERVAL);
        waited += EXIT_POLL_INTERVAL;
    }
}
