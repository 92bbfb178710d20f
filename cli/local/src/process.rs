//! Starts a cluster's background processes and finds them again.
//!
//! No PID is recorded, because it may be reused. Each process holds a POSIX lock instead, and the kernel names the holder.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::fd::{OwnedFd, RawFd};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use nix::fcntl::{FcntlArg, fcntl};
use nix::sched::{CloneFlags, setns};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

const EXIT_TIMEOUT: Duration = Duration::from_secs(60);
const STARTED: &str = "started\n";

fn whole_file() -> libc::flock {
    let (l_type, l_whence) = (libc::F_WRLCK as libc::c_short, libc::SEEK_SET as libc::c_short);
    libc::flock { l_type, l_whence, l_start: 0, l_len: 0, l_pid: 0 }
}

/// Makes this process the one that `LockedProcess::find` returns, until it closes any descriptor of the file.
pub fn hold_lock(path: &Path) -> anyhow::Result<File> {
    let file =
        File::create(path).with_context(|| format!("failed to create {}", path.display()))?;
    fcntl(&file, FcntlArg::F_SETLK(&whole_file()))
        .with_context(|| format!("failed to lock {}", path.display()))?;
    Ok(file)
}

/// A child that is killed on drop.
pub struct OwnedChild(pub Child);

impl Drop for OwnedChild {
    fn drop(&mut self) {
        let _ = self.0.kill(); // It may have exited.
        let _ = self.0.wait();
    }
}

pub struct LockedProcess {
    pid: Pid,
    pidfd: OwnedFd,
}

impl LockedProcess {
    pub fn find(lock: &Path) -> anyhow::Result<Option<Self>> {
        let file = match File::open(lock) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            result => result.with_context(|| format!("failed to open {}", lock.display()))?,
        };
        let holder = || {
            let mut query = whole_file();
            fcntl(&file, FcntlArg::F_GETLK(&mut query))?;
            anyhow::Ok((i32::from(query.l_type) != libc::F_UNLCK).then_some(query.l_pid))
        };
        let Some(number) = holder()? else { return Ok(None) };
        let pid = Pid::from_raw(number.max(0)).with_context(|| {
            format!("{} is locked from another machine or container", lock.display())
        })?;
        let pidfd = pidfd_open(pid, PidfdFlags::empty());
        // If it still has the lock, the descriptor refers to it and not to a successor.
        if holder()? != Some(number) {
            return Ok(None);
        }
        Ok(Some(Self { pid, pidfd: pidfd? }))
    }

    pub fn proc_path(&self, name: &str) -> PathBuf {
        format!("/proc/{}/{name}", self.pid).into()
    }

    /// Joins these namespaces of the process. An ordinary user joins its user namespace with them.
    pub fn enter(&self, mut namespaces: CloneFlags) -> anyhow::Result<()> {
        namespaces.set(CloneFlags::CLONE_NEWUSER, !nix::unistd::geteuid().is_root());
        setns(&self.pidfd, namespaces).context("failed to enter the cluster's namespaces")
    }

    pub fn signal(&self, signal: Signal) {
        let _ = pidfd_send_signal(&self.pidfd, signal); // It may have exited.
    }

    /// The first process of a PID namespace exits only after all others in it.
    pub fn wait_for_exit(&self) -> anyhow::Result<()> {
        let has_exited = has_exited_within(&self.pidfd, EXIT_TIMEOUT)?;
        ensure!(has_exited, "process {} does not exit; it may wait for a disk", self.pid);
        Ok(())
    }
}

pub fn has_exited_within(pidfd: &OwnedFd, timeout: Duration) -> anyhow::Result<bool> {
    let (mut fds, timeout) = ([PollFd::new(pidfd, PollFlags::IN)], Timespec::try_from(timeout)?);
    Ok(rustix::io::retry_on_intr(|| poll(&mut fds, Some(&timeout)))? > 0)
}

/// Closes all but the standard streams, or a cluster would hold its creator's locks and pipes until it stops.
///
/// The process must have no other thread, and must not have opened anything.
pub fn close_inherited_descriptors() -> anyhow::Result<()> {
    let entries = std::fs::read_dir("/proc/self/fd").context("failed to list the open files")?;
    let numbers: Vec<RawFd> =
        entries.flatten().filter_map(|it| it.file_name().to_str()?.parse().ok()).collect();
    for number in numbers.into_iter().filter(|it| *it > libc::STDERR_FILENO) {
        let _ = nix::unistd::close(number); // The directory's own is closed already.
    }
    Ok(())
}

/// Starts a process whose stderr is `log`, and waits until it has called `report_start`.
pub fn start_in_background(command: &mut Command, log: &Path) -> anyhow::Result<Child> {
    let file = File::options().append(true).create(true).open(log);
    let file = file.with_context(|| format!("failed to open {}", log.display()))?;
    let mut child = command.current_dir("/").stdout(Stdio::piped()).stderr(file).spawn()?;
    let mut output = BufReader::new(child.stdout.take().expect("stdout is piped"));
    let mut text = String::new();
    output.read_line(&mut text)?;
    if text == STARTED {
        return Ok(child);
    }
    output.read_to_string(&mut text)?;
    let status = child.wait()?;
    match text.trim() {
        "" => bail!("a background process ended ({status}); see {}", log.display()),
        error => bail!("{error}"),
    }
}

/// Passes the result of a background process's setup to its parent. Nothing reads its stdout afterwards.
pub fn report_start<T>(setup: anyhow::Result<T>) -> anyhow::Result<T> {
    let text = setup.as_ref().map_or_else(|it| format!("{it:#}\n"), |_| STARTED.to_owned());
    let _ = io::stdout().write_all(text.as_bytes()); // The parent may have been interrupted.
    setup
}

/// Runs a command to its end. If it fails, the error is what it has printed.
pub fn run(command: &mut Command, input: &str) -> anyhow::Result<()> {
    start(command, input)?.finish()
}

pub struct RunningCommand {
    program: String,
    child: Child,
}

/// Starts a command without waiting for it, so that several can run at once. `RunningCommand::finish` waits.
pub fn start(command: &mut Command, input: &str) -> anyhow::Result<RunningCommand> {
    let program = command.get_program().display().to_string();
    let child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
    let mut child = child.with_context(|| format!("failed to run {program}"))?;
    // If it does not read its input, its status shows the failure.
    let _ = child.stdin.take().expect("stdin is piped").write_all(input.as_bytes());
    Ok(RunningCommand { program, child })
}

impl RunningCommand {
    pub fn finish(self) -> anyhow::Result<()> {
        let output = self.child.wait_with_output()?;
        match String::from_utf8_lossy(&output.stderr).trim() {
            _ if output.status.success() => Ok(()),
            "" => bail!("{} failed ({})", self.program, output.status),
            error => bail!("{error}"),
        }
    }
}

/// Also looks in the directories that an ordinary user's `PATH` often lacks.
pub fn find_program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).chain(["/usr/sbin".into(), "/sbin".into()]);
    dirs.filter(|it| it.is_absolute()).map(|it| it.join(name)).find(|it| it.is_file())
}

pub fn program(name: &str) -> Command {
    Command::new(find_program(name).unwrap_or_else(|| name.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_without_a_lock_names_no_process() {
        let temp = tempfile::tempdir().unwrap();
        let lock = temp.path().join("init.lock");
        assert!(LockedProcess::find(&lock).unwrap().is_none());
        std::fs::write(&lock, std::process::id().to_string()).unwrap();
        assert!(LockedProcess::find(&lock).unwrap().is_none());
    }
}
