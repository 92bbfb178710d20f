//! The launcher: a process that forks the shims, so that they share the pages that the dynamic loader has relocated.
//!
//! It serves only the driver that started it, so its protocol needs no version. A request is a frame with a pod's
//! directory, and a socket. The new shim writes one byte to that socket before it does anything else, and closes the
//! socket once it is listening or has failed to start. The launcher exits when the driver or the last shim has exited.
//! Running shims do not depend on the launcher.

use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::process::ExitCode;

use rustix::process::{WaitOptions, setpgid, wait};

use super::error_context::with_context;
use super::poll::{self, PollEvent, PollSet};
use super::process;
use crate::protocol::wire::FrameReader;

/// `kactor shim --launcher PODS_DIR PADDING` runs the launcher. Its stdin is the socket to the driver.
pub const LAUNCHER_FLAG: &str = "--launcher";

pub struct LaunchRequest {
    pub pod_dir: String,
    pub progress: UnixStream,
}

/// Serves the driver, and calls `run_shim` in a new process for each request.
pub fn main(pods_dir: &str, run_shim: impl FnOnce(LaunchRequest) -> ExitCode) -> ExitCode {
    process::set_name(c"kactor-launcher");
    let Ok(socket) = process::take_stdin().map(UnixStream::from) else {
        return ExitCode::FAILURE;
    };
    process::set_arguments(&[LAUNCHER_FLAG, pods_dir]);
    match serve(&socket) {
        Ok(Some(mut request)) => {
            drop(socket);
            let _ = setpgid(None, None);
            process::set_arguments(&["--pod", &request.pod_dir]);
            match request.progress.write_all(&[1]) {
                Ok(()) => run_shim(request),
                Err(_) => ExitCode::FAILURE, // The driver has died or given up.
            }
        }
        Ok(None) => ExitCode::SUCCESS,
        Err(error) => report_error(&socket, &error),
    }
}

/// Returns a request in each forked child, and `None` in the launcher when it is no longer needed.
fn serve(socket: &UnixStream) -> io::Result<Option<LaunchRequest>> {
    let signals = poll::open_signalfd()?;
    let mut reader = FrameReader::default();
    loop {
        let mut set = PollSet::default();
        set.add_readable(socket.as_fd(), PollEvent::Listener);
        set.add_readable(signals.as_fd(), PollEvent::Signals);
        for event in set.wait()? {
            let is_needed = match event {
                PollEvent::Signals => !poll::received_sigterm(&signals) && reap_children(),
                _ => reader.fill(socket.as_fd())?,
            };
            if !is_needed {
                return Ok(None);
            }
            while let Some(body) = reader.next_frame()? {
                let pod_dir = String::from_utf8(body).map_err(io::Error::other)?;
                let progress = reader.take_descriptor().ok_or(io::ErrorKind::InvalidData)?.into();
                if process::fork().map_err(with_context("forking"))?.is_none() {
                    return Ok(Some(LaunchRequest { pod_dir, progress }));
                }
            }
        }
    }
}

/// Reaps the children that have exited, and returns whether any are left.
fn reap_children() -> bool {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some(_)) => {}
            Ok(None) => return true,
            Err(_) => return false,
        }
    }
}

/// Sends a fatal error to the driver, which reads it when a request has failed.
pub fn report_error(mut socket: &UnixStream, error: &io::Error) -> ExitCode {
    let _ = write!(socket, "{error}"); // The driver may be gone.
    ExitCode::FAILURE
}
