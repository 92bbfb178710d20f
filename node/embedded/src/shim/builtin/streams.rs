//! Connects the standard streams of a new process. Its /dev/null and its terminal are the container's own, because a
//! process can change the mode and the owner of a file that it holds.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::fchown;
use std::path::Path;

use kactor_images::rooted_dir::RootedDir;
use rustix::fs::{OFlags, fcntl_setfl, fstatfs};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::stdio::{dup2_stderr, dup2_stdin, dup2_stdout, stdin};
use rustix::termios::{Winsize, tcsetwinsize};

use super::channel::SetupChannel;
use super::devices::{NULL, PTMX, open_device};
use crate::shim::error_context::with_context;
use crate::shim::stdio::ProcessStdio;

const PTY_FLAGS: OpenptFlags =
    OpenptFlags::RDWR.union(OpenptFlags::NOCTTY).union(OpenptFlags::CLOEXEC);

#[derive(Clone, Copy)]
pub enum PendingStreams {
    NeedNull,
    NeedTerminal(Winsize),
    Pipes,
    Terminal,
}

impl PendingStreams {
    /// Replaces the shim's streams as far as possible without the container's files.
    pub fn install(stdio: ProcessStdio) -> io::Result<Self> {
        let (empty, _) = io::pipe()?;
        match stdio {
            ProcessStdio::Terminal(size) => {
                set_all_streams(&empty.into()).map(|()| Self::NeedTerminal(size))
            }
            ProcessStdio::Pipes(ends) => {
                dup2_stdout(&ends.stdout)?;
                dup2_stderr(&ends.stderr)?;
                dup2_stdin(ends.stdin.as_ref().unwrap_or(&empty.into()))?;
                Ok(if ends.stdin.is_some() { Self::Pipes } else { Self::NeedNull })
            }
        }
    }

    /// Takes the terminal from the host's devpts, for a container whose /dev is a volume and may have none.
    pub fn open_host_terminal(&mut self, host_uid: u32, channel: &SetupChannel) -> io::Result<()> {
        let Self::NeedTerminal(size) = *self else { return Ok(()) };
        *self = Self::Terminal;
        connect_terminal(openpt(PTY_FLAGS)?, size, host_uid, channel)
    }

    /// Opens what is still missing. Returns whether that was a terminal.
    pub fn open_in(
        &mut self,
        root: &RootedDir,
        uid: u32,
        channel: &SetupChannel,
    ) -> io::Result<bool> {
        match *self {
            Self::NeedNull => {
                // If the container has replaced the device, the empty pipe stays.
                if let Ok(null) = open_for_io(root, "/dev/null", NULL) {
                    dup2_stdin(&null)?;
                }
                *self = Self::Pipes;
                Ok(false)
            }
            Self::NeedTerminal(size) => {
                *self = Self::Terminal;
                let opened = open_for_io(root, "/dev/pts/ptmx", PTMX).and_then(|master| {
                    if fstatfs(&master)?.f_type != libc::DEVPTS_SUPER_MAGIC {
                        return Err(io::Error::other("/dev/pts is not a devpts"));
                    }
                    connect_terminal(master, size, uid, channel)
                });
                opened.map(|()| true).map_err(with_context("failed to open a terminal"))
            }
            Self::Pipes | Self::Terminal => Ok(false),
        }
    }

    pub fn start_session(&self) -> io::Result<()> {
        rustix::process::setsid()?;
        if matches!(self, Self::Terminal) {
            rustix::process::ioctl_tiocsctty(stdin())?;
        }
        Ok(())
    }
}

/// Checks the device before it is opened, because opening another one can have an effect, and again afterward.
fn open_for_io(root: &RootedDir, path: &str, number: (u32, u32)) -> io::Result<OwnedFd> {
    open_device(root, Path::new(path), number, OFlags::PATH)?;
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::NONBLOCK;
    let device = open_device(root, Path::new(path), number, flags)?;
    fcntl_setfl(&device, OFlags::empty())?;
    Ok(device)
}

/// Gets the process's side from the master instead of by a path, which the container could redirect.
fn connect_terminal(
    master: OwnedFd,
    size: Winsize,
    uid: u32,
    channel: &SetupChannel,
) -> io::Result<()> {
    unlockpt(&master)?;
    tcsetwinsize(&master, size)?;
    let peer = ioctl_tiocgptpeer(&master, PTY_FLAGS)?;
    fchown(&peer, Some(uid), None)?;
    set_all_streams(&peer)?;
    channel.send_terminal(master)
}

fn set_all_streams(file: &OwnedFd) -> io::Result<()> {
    Ok(dup2_stdin(file).and_then(|()| dup2_stdout(file)).and_then(|()| dup2_stderr(file))?)
}
