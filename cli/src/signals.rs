//! The signals that stop a command that runs in the foreground.

use anyhow::Context;
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, raise, sigaction, signal};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::stdio::{stderr, stdout};

/// Makes `kactor actors | head` exit quietly when the pipe closes, like other Unix tools, instead of panicking.
///
/// A write to a closed socket raises the same signal, as when a host restarts. That write only fails.
pub fn exit_when_output_closes() {
    let action =
        SigAction::new(SigHandler::Handler(on_broken_pipe), SaFlags::SA_RESTART, SigSet::empty());
    // SAFETY: the handler only makes system calls that are allowed in one.
    unsafe { sigaction(Signal::SIGPIPE, &action) }.expect("SIGPIPE can be handled");
}

extern "C" fn on_broken_pipe(_: libc::c_int) {
    // rustix does not touch `errno`, which the interrupted write is about to set.
    let mut outputs = [stdout(), stderr()].map(|it| PollFd::from_borrowed_fd(it, PollFlags::OUT));
    let _ = poll(&mut outputs, Some(&Timespec { tv_sec: 0, tv_nsec: 0 }));
    if outputs.iter().any(|it| it.revents().intersects(PollFlags::ERR | PollFlags::HUP)) {
        // SAFETY: the default action runs no handler code.
        let _ = unsafe { signal(Signal::SIGPIPE, SigHandler::SigDfl) };
        let _ = raise(Signal::SIGPIPE);
    }
}

/// Listens for SIGINT and SIGTERM.
pub struct StopSignals {
    interrupt: tokio::signal::unix::Signal,
    terminate: tokio::signal::unix::Signal,
}

impl StopSignals {
    pub fn install() -> anyhow::Result<Self> {
        use tokio::signal::unix::{SignalKind, signal};
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())
                .context("failed to install the SIGINT handler")?,
            terminate: signal(SignalKind::terminate())
                .context("failed to install the SIGTERM handler")?,
        })
    }

    pub async fn recv(&mut self) {
        tokio::select! {
            biased;
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_to_another_closed_pipe_only_fails() {
        exit_when_output_closes();
        let (reader, writer) = rustix::pipe::pipe_with(rustix::pipe::PipeFlags::CLOEXEC).unwrap();
        drop(reader);
        assert_eq!(rustix::io::write(&writer, b"x"), Err(rustix::io::Errno::PIPE));
    }
}
