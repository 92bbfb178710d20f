//! Exec and attach sessions: wraps the file descriptors sent by the shim as async streams.

use std::io;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::FutureExt;
use kactor_drivers::{
    ContainerId, DriverError, ExecExit, ExecSession, SessionWindow, Stdin, WindowSize,
};
use rustix::termios::{Winsize, tcsetwinsize};
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{EmbeddedDriver, shim_error};
use crate::protocol::{ShimReply, ShimRequest};

impl EmbeddedDriver {
    pub(super) async fn open_session(
        &self,
        id: &ContainerId,
        request: ShimRequest,
        stdin: Stdin,
    ) -> Result<ExecSession, DriverError> {
        let mut connection = self.connect(&id.sandbox)?;
        let reply = connection.call(&request, &self.inner.env).await?;
        let (has_stdin, has_stdout, has_stderr, terminal) = match reply {
            ShimReply::Streams { stdin, stdout, stderr, terminal } => {
                (stdin, stdout, stderr, terminal)
            }
            ShimReply::Rejected { kind, reason } => return Err(shim_error(id, kind, reason)),
            other => return Err(connection.unexpected_reply_error(&other)),
        };
        let mut descriptors = connection.take_descriptors();
        let io_error = |it| DriverError::io(format!("opening a session in {id}"), it);
        let mut next_descriptor = |present: bool| -> Result<Option<OwnedFd>, DriverError> {
            match (present, present.then(|| descriptors.pop_front()).flatten()) {
                (true, None) => Err(DriverError::Runtime {
                    operation: format!("opening a session in {id}"),
                    reason: "the shim sent fewer file descriptors than it announced".to_owned(),
                }),
                (_, it) => Ok(it),
            }
        };
        let stdin_or_master = next_descriptor(has_stdin)?;
        let (stdout, stderr) = (next_descriptor(has_stdout)?, next_descriptor(has_stderr)?);
        let window = match (&stdin_or_master, terminal) {
            (Some(master), true) => {
                Some(PtyMaster { master: master.try_clone().map_err(io_error)? })
            }
            _ => None,
        };
        // For exec with a terminal, stdout is read from the PTY master.
        let stdout = match (stdout, &stdin_or_master) {
            (None, Some(master)) if terminal => Some(master.try_clone().map_err(io_error)?),
            (it, _) => it,
        };
        let stdin = stdin_or_master.filter(|_| stdin != Stdin::Closed);
        let stream =
            |it: Option<OwnedFd>| it.map(AsyncDescriptor::new).transpose().map_err(io_error);
        let id = id.clone();
        let exit = async move {
            match connection.receive().await? {
                ShimReply::Exited { exit, .. } => Ok(ExecExit { code: exit.code }),
                ShimReply::Rejected { kind, reason } => Err(shim_error(&id, kind, reason)),
                other => Err(connection.unexpected_reply_error(&other)),
            }
        };
        Ok(ExecSession {
            stdin: stream(stdin)?.map(|it| Box::new(it) as _),
            stdout: stream(stdout)?.map(|it| Box::new(it) as _),
            stderr: stream(stderr)?.map(|it| Box::new(it) as _),
            window: window.map(|it| Box::new(it) as _),
            exit: exit.boxed(),
        })
    }
}

struct PtyMaster {
    master: OwnedFd,
}

impl SessionWindow for PtyMaster {
    fn resize(&self, size: WindowSize) -> Result<(), DriverError> {
        let WindowSize { columns, rows } = size;
        let size = Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
        tcsetwinsize(&self.master, size)
            .map_err(|it| DriverError::io("resizing the terminal", it.into()))
    }
}

/// One end of a pipe, or a PTY master.
struct AsyncDescriptor {
    fd: AsyncFd<OwnedFd>,
}

impl AsyncDescriptor {
    fn new(fd: OwnedFd) -> io::Result<Self> {
        rustix::io::ioctl_fionbio(&fd, true)?;
        // SAFETY: an `OwnedFd` keeps its descriptor open until it is dropped, and always refers to the same one.
        Ok(Self { fd: unsafe { AsyncFd::register(fd) }? })
    }
}

impl AsyncRead for AsyncDescriptor {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            let mut guard = ready!(self.fd.poll_read_ready(context))?;
            let buffer = out.initialize_unfilled();
            match guard.try_io(|it| Ok(rustix::io::read(it.get_ref(), &mut *buffer)?)) {
                Ok(Ok(n)) => {
                    out.advance(n);
                    return Poll::Ready(Ok(()));
                }
                // A PTY master returns EIO once the last process has closed the terminal.
                Ok(Err(error)) if error.raw_os_error() == Some(libc::EIO) => {
                    return Poll::Ready(Ok(()));
                }
                Ok(Err(error)) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(Err(error)) => return Poll::Ready(Err(error)),
                Err(_would_block) => {}
            }
        }
    }
}

impl AsyncWrite for AsyncDescriptor {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        loop {
            let mut guard = ready!(self.fd.poll_write_ready(context))?;
            match guard.try_io(|it| Ok(rustix::io::write(it.get_ref(), bytes)?)) {
                Ok(Err(error)) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(result) => return Poll::Ready(result),
                Err(_would_block) => {}
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// Does nothing: a pipe is closed by dropping it.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
