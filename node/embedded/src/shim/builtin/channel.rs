//! The socket between the shim and a process that it is setting up. Both are one program, so it has no version.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use rustix::process::Pid;
use serde::{Deserialize, Serialize};

use crate::protocol::wire::{FrameReader, frame, send};
use crate::shim::subprocess::STEP_TIMEOUT;
use crate::shim::{process, task};

/// Another process of the pod can stop the new one, which must not hold up its start.
const EXECVE_TIMEOUT: Duration = Duration::from_secs(1);
const REASON_CHARS_MAX: usize = 4096;

#[derive(Debug, Serialize, Deserialize)]
pub enum SetupMessage {
    /// The sender exits, and the process `pid` continues in its place once it is resumed.
    Forked {
        pid: i32,
        is_ready: bool,
    },
    /// The mounts exist. The process waits while the shim runs hooks.
    Mounted,
    /// Carries the master of the terminal.
    Terminal,
    Warning(String),
    Failed(String),
    /// The process is confined, and runs its command once it is resumed.
    Ready,
}

pub struct SetupChannel {
    socket: UnixStream,
    reader: FrameReader,
}

impl SetupChannel {
    /// Returns the shim's end and the process's end.
    pub fn pair() -> io::Result<(Self, Self)> {
        let (ours, theirs) = UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        let channel = |socket| Self { socket, reader: FrameReader::default() };
        Ok((channel(ours), channel(theirs)))
    }

    /// Uses write(2), because a seccomp filter may deny the socket calls.
    pub fn send(&self, message: &SetupMessage) -> io::Result<()> {
        rustix::io::write(&self.socket, &frame(&serde_json::to_vec(message)?))?;
        Ok(())
    }

    pub fn send_terminal(&self, master: OwnedFd) -> io::Result<()> {
        let bytes = frame(&serde_json::to_vec(&SetupMessage::Terminal)?);
        send(self.as_fd(), &bytes, &[master.as_fd()]).map(drop)
    }

    pub fn fail(&self, error: &io::Error) -> ! {
        let reason = error.to_string().chars().take(REASON_CHARS_MAX).collect();
        let _ = self.send(&SetupMessage::Failed(reason));
        process::exit(1)
    }

    /// Waits for `resume`, and returns this process's PID on the host. Fails if the shim has given up or died.
    pub fn wait(&self) -> io::Result<Pid> {
        let mut bytes = [0; 4];
        rustix::io::retry_on_intr(|| rustix::io::read(&self.socket, &mut bytes))?;
        Ok(Pid::from_raw(i32::from_ne_bytes(bytes)).ok_or(io::ErrorKind::UnexpectedEof)?)
    }

    pub fn resume(&self, pid: Pid) -> io::Result<()> {
        send(self.as_fd(), &pid.as_raw_pid().to_ne_bytes(), &[]).map(drop)
    }

    pub async fn receive(&mut self) -> io::Result<SetupMessage> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        loop {
            if let Some(body) = self.reader.next_frame()? {
                return Ok(serde_json::from_slice(&body)?);
            }
            if !task::readable(self.socket.as_fd(), deadline).await? {
                let reason = "setting up the process timed out; a volume may not be responding";
                return Err(io::Error::other(reason));
            }
            if !self.reader.fill(self.socket.as_fd()).unwrap_or(false) {
                return Err(io::Error::other(
                    "the process was killed before its command ran; its memory limit may be too low",
                ));
            }
        }
    }

    pub fn take_descriptor(&mut self) -> Option<OwnedFd> {
        self.reader.take_descriptor()
    }

    /// Waits for the execve, which closes the other end.
    pub async fn wait_until_closed(self) {
        let _ = task::readable(self.socket.as_fd(), Instant::now() + EXECVE_TIMEOUT).await;
    }
}

impl AsFd for SetupChannel {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}
