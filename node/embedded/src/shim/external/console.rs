//! An installed runtime opens a terminal inside the container, and sends its master over a socket.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixListener;

use crate::protocol::wire::FrameReader;

/// In the shim's working directory. The shim starts one process at a time.
const NAME: &str = "console.sock";

/// A socket that receives one PTY master. Its file is removed on drop.
pub struct ConsoleSocket(UnixListener);

impl ConsoleSocket {
    pub fn listen() -> io::Result<Self> {
        UnixListener::bind(NAME).map(Self)
    }

    /// The directory's own path may exceed the limit of a socket address.
    pub fn path(&self) -> String {
        format!("/proc/{}/cwd/{NAME}", std::process::id())
    }

    /// Call this after the runtime has exited, by which time the master has been sent.
    pub fn receive_master(self) -> io::Result<OwnedFd> {
        let receive = || {
            self.0.set_nonblocking(true).ok()?;
            let (stream, _) = self.0.accept().ok()?;
            stream.set_nonblocking(true).ok()?;
            let mut reader = FrameReader::default();
            reader.fill(stream.as_fd()).ok()?;
            reader.take_descriptor()
        };
        receive().ok_or_else(|| io::Error::other("the runtime sent no terminal"))
    }
}

impl Drop for ConsoleSocket {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(NAME);
    }
}
