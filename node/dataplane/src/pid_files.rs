//! Finds the dataplane processes of a data directory. There are several while older ones drain their connections.
//!
//! A dataplane process serves cluster DNS and Ingresses. Its standby is a sleeping fork that takes over if it dies.
//!
//! Each process locks a file that is named after its PID. The lock ends with the process, so a reused PID is never
//! mistaken for one of them.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::paths::DataplanePaths;

pub const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(10);
pub const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// This process's PID file. It is removed on drop, except after a panic, because the standby process replaces this one
/// only if the file still exists.
pub struct PidFile {
    path: PathBuf,
    _lock: Flock<File>,
}

impl PidFile {
    pub fn create(paths: &DataplanePaths) -> anyhow::Result<Self> {
        let path = paths.pid_file(std::process::id());
        Ok(Self { _lock: lock(&path)?, path })
    }

    /// Whether the PID file still exists. `down --purge` removes it.
    pub fn exists(&self) -> bool {
        self.path.exists()
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// Creates the file if needed, and waits for an exclusive lock on it.
pub fn lock(path: &Path) -> anyhow::Result<Flock<File>> {
    let context = || format!("failed to lock {}", path.display());
    let file = File::create(path).with_context(context)?;
    Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, errno)| errno).with_context(context)
}

/// The files of the processes other than this one.
fn list(paths: &DataplanePaths) -> impl Iterator<Item = (Pid, PathBuf)> {
    let entries = std::fs::read_dir(&paths.run_dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| {
        let pid: i32 = entry.file_name().to_str()?.strip_suffix(".pid")?.parse().ok()?;
        (pid > 0 && pid != Pid::this().as_raw()).then(|| (Pid::from_raw(pid), entry.path()))
    })
}

fn is_locked(path: &Path) -> bool {
    let Ok(file) = File::open(path) else { return false };
    matches!(Flock::lock(file, FlockArg::LockSharedNonblock), Err((_, Errno::EWOULDBLOCK)))
}

/// The running processes other than this one.
pub fn running(paths: &DataplanePaths) -> Vec<Pid> {
    list(paths).filter(|(_, path)| is_locked(path)).map(|(pid, _)| pid).collect()
}

/// Removes the files of processes that were killed.
pub fn remove_stale(paths: &DataplanePaths) {
    // A process that is starting has not locked its file yet.
    for (_, path) in list(paths).filter(|(pid, path)| !is_locked(path) && has_exited(*pid)) {
        let _ = std::fs::remove_file(path);
    }
}

/// Also true for a zombie, because the init process of a container may never reap it.
pub fn has_exited(pid: Pid) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_none_or(|(_, fields)| fields.starts_with('Z'))
}

/// The sandboxed children, without the standby. Empty if the kernel does not list children.
fn children(pid: Pid) -> Vec<Pid> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let lists: String =
        threads.filter_map(|it| std::fs::read_to_string(it.path().join("children")).ok()).collect();
    let is_sandboxed = |child: &Pid| {
        let arguments = std::fs::read_to_string(format!("/proc/{child}/cmdline"));
        arguments.is_ok_and(|it| it.contains("\0--child\0"))
    };
    let pids = lists.split_whitespace().filter_map(|it| it.parse().ok()).map(Pid::from_raw);
    pids.filter(is_sandboxed).collect()
}

/// Kills the processes other than this one, and waits until they and their children have exited.
pub fn kill_other_processes(paths: &DataplanePaths) -> anyhow::Result<()> {
    let mut waited = Duration::ZERO;
    let orphans: Vec<Pid> = running(paths).into_iter().flat_map(children).collect();
    while let Some(&pid) = running(paths).first() {
        match kill(pid, Signal::SIGKILL) {
            Ok(()) | Err(Errno::ESRCH) => {}
            Err(error) => bail!("failed to kill the dataplane process with pid {pid}: {error}"),
        }
        if waited >= EXIT_TIMEOUT {
            bail!(
                "the dataplane process with pid {pid} did not exit after SIGKILL; it may be blocked on the \
                     disk of {}",
                paths.data_dir.display()
            );
        }
        std::thread::sleep(EXIT_POLL_INTERVAL);
        waited += EXIT_POLL_INTERVAL;
    }
    // The kernel kills them with their parent. Until then they hold the ports.
    while waited < EXIT_TIMEOUT && !orphans.iter().all(|it| has_exited(*it)) {
        std::thread::sleep(EXIT_POLL_INTERVAL);
        waited += EXIT_POLL_INTERVAL;
    }
    Ok(())
}
