//! An installed runtime opens a terminal inside the container, and sends its master over a socket.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::PathBuf;

use super::scratch_file::ScratchFile;
use crate::protocol::wire::FrameReader;

/// A socket that receives one PTY master.
pub struct ConsoleSocket {
    listener: UnixListener,
    file: ScratchFile,
}

impl ConsoleSocket {
    pub fn listen(file: ScratchFile) -> io::Result<Self> {
        Ok(Self { listener: UnixListener::bind(file.socket_path())?, file })
    }

    pub fn path(&self) -> PathBuf {
        self.file.socket_path()
    }

    /// Call this after the runtime has exited, by which time the master has been sent.
    pub fn receive_master(self) -> io::Result<OwnedFd> {
        let receive = || {
            self.listener.set_nonblocking(true).ok()?;
            let (stream, _) = self.listener.accept().ok()?;
            stream.set_nonblocking(true).ok()?;
            let mut reader = FrameReader::default();
            reader.fill(stream.as_fd()).ok()?;
            reader.take_descriptor()
        };
        receive().ok_or_else(|| io::Error::other("the runtime sent no terminal"))
    }
}
