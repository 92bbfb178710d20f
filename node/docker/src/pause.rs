//! `kactor pause`: the process in a pod's pause container. It holds the namespaces and reaps orphans.
//!
//! Must be called before any thread is created. As PID 1 of its namespace, it receives only the signals that it waits
//! for.

use std::process::ExitCode;

use nix::errno::Errno;
use nix::sys::signal::{SigSet, Signal};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};

/// Runs until SIGTERM or SIGINT.
pub fn pause_main() -> ExitCode {
    let mut set = SigSet::empty();
    for signal in [Signal::SIGTERM, Signal::SIGINT, Signal::SIGCHLD] {
        set.add(signal);
    }
    if let Err(error) = set.thread_block() {
        eprintln!("kactor pause: failed to block signals: {error}");
        return ExitCode::FAILURE;
    }
    loop {
        match set.wait() {
            Ok(Signal::SIGCHLD) => reap(),
            Ok(_) => return ExitCode::SUCCESS,
            Err(Errno::EINTR) => {}
            Err(error) => {
                eprintln!("kactor pause: failed to wait for a signal: {error}");
                return ExitCode::FAILURE;
            }
        }
    }
}

/// Reaps all exited children. One SIGCHLD may stand for several.
fn reap() {
    while let Ok(status) = waitpid(None, Some(WaitPidFlag::WNOHANG)) {
        if status == WaitStatus::StillAlive {
            return;
        }
    }
}
