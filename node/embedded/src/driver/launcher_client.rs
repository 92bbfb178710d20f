//! Starts shims through the launcher (`shim/launcher.rs`), and starts a launcher when there is none.
//!
//! The launcher is a process that forks the shims. Its parent is the guard (`shim/guard.rs`), a process that keeps
//! kactor's binary from being overwritten while shims run.

use std::fs;
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use super::{EmbeddedDriverInner, SHIM_START_TIMEOUT};
use crate::cgroups::instance_path;
use crate::layout::PodLayout;
use crate::protocol::wire::{frame, send};
use crate::runtime_handlers::search_dirs;
use crate::shim::GUARD_FLAG;

const ERROR_BYTES_MAX: u64 = 4096;

impl EmbeddedDriverInner {
    /// Blocks until the shim's process exists. Returns a socket that the shim closes once it is listening or has failed
    /// to start.
    pub(super) fn launch_shim(&self, pod: &PodLayout) -> io::Result<UnixStream> {
        let mut current = self.launcher.lock();
        // The launcher may exit at any time. A failed request leaves no shim, so it can be repeated.
        if let Some(Ok(progress)) = current.as_ref().map(|it| request_shim(it, pod)) {
            return Ok(progress);
        }
        *current = None;
        let launcher = self.start_launcher()?;
        let progress = request_shim(&launcher, pod).map_err(|it| launcher_error(&launcher, &it))?;
        *current = Some(launcher);
        Ok(progress)
    }

    fn start_launcher(&self) -> io::Result<UnixStream> {
        // Run the guard and the launcher in the node's cgroup, so that `kactor down --purge` finds them and no pod is
        // charged for their shared memory pages.
        let cgroup = format!("{}/launcher", instance_path(&self.node_id));
        self.hierarchy.managed_dirs(&cgroup).iter().try_for_each(fs::create_dir_all)?;
        let (socket, launcher_end) = socket_pair()?;
        // `Env` cannot pass descriptors to a process. The child exits as soon as it has forked the guard, and a failure
        // is detected when the first request is sent.
        Command::new(self.shim_executable.source_path())
            .arg0("kactor-shim")
            .args(&self.shim.args)
            .arg(GUARD_FLAG)
            .arg(self.layout.pods())
            .arg(cgroup)
            // Each container begins as a copy of its shim, and kactor's variables may hold credentials.
            .env_clear()
            .env("PATH", std::env::join_paths(search_dirs()).map_err(io::Error::other)?)
            .envs(std::env::var_os("LD_LIBRARY_PATH").map(|it| ("LD_LIBRARY_PATH", it)))
            .current_dir("/")
            .stdin(launcher_end)
            .stdout(self.shim_executable.sealed_file()?)
            .stderr(Stdio::null())
            .status()?;
        Ok(socket)
    }
}

/// Returns the driver's end and the other process's end.
fn socket_pair() -> io::Result<(UnixStream, OwnedFd)> {
    let (ours, theirs) = UnixStream::pair()?;
    ours.set_read_timeout(Some(SHIM_START_TIMEOUT))?;
    Ok((ours, theirs.into()))
}

fn request_shim(mut launcher: &UnixStream, pod: &PodLayout) -> io::Result<UnixStream> {
    let (mut progress, shim_end) = socket_pair()?;
    let bytes = frame(pod.state_dir.as_os_str().as_bytes());
    let n_sent = send(launcher.as_fd(), &bytes, &[shim_end.as_fd()])?;
    launcher.write_all(&bytes[n_sent..])?;
    drop(shim_end);
    progress.read_exact(&mut [0])?;
    Ok(progress)
}

/// Explains why a new launcher did not answer.
fn launcher_error(launcher: &UnixStream, error: &io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::WouldBlock {
        return io::Error::new(io::ErrorKind::TimedOut, "the shim launcher is not responding");
    }
    let mut reason = String::new();
    // If the launcher did not read the request, reading fails with ECONNRESET after its error message.
    let _ = launcher
        .shutdown(Shutdown::Write)
        .and_then(|()| launcher.take(ERROR_BYTES_MAX).read_to_string(&mut reason));
    if reason.is_empty() {
        reason = error.to_string();
    }
    io::Error::other(format!("the shim launcher failed: {reason}"))
}
