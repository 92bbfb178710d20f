//! Terminals: libcontainer opens a PTY inside the container and sends its master over a socket.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use rustix::termios::{Winsize, tcsetwinsize};

use crate::protocol::wire::FrameReader;

/// A socket that receives one PTY master. Its file is removed on drop.
pub struct ConsoleSocket {
    listener: UnixListener,
    name: String,
    path: PathBuf,
}

impl ConsoleSocket {
    /// Binds the socket in `run_dir`, which must be the working directory.
    pub fn listen(run_dir: &Path, number: u64) -> io::Result<Self> {
        let name = format!("console-{number}.sock");
        let listener = UnixListener::bind(&name)?;
        Ok(Self { listener, path: run_dir.join(&name), name })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Receives the PTY master. Call this after libcontainer has created the container, by which time the master has
    /// been sent.
    pub fn receive_master(self) -> io::Result<OwnedFd> {
        self.listener.set_nonblocking(true)?;
        let (stream, _) = self.listener.accept()?;
        stream.set_nonblocking(true)?;
        let mut reader = FrameReader::default();
        reader.fill(stream.as_fd())?;
        reader
            .take_descriptor()
            .ok_or_else(|| io::Error::other("no terminal was received on the console socket"))
    }
}

impl Drop for ConsoleSocket {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.name); // On failure, the file is removed with the pod.
    }
}

pub fn resize(master: &OwnedFd, columns: u16, rows: u16) -> io::Result<()> {
    let size = Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
    Ok(tcsetwinsize(master, size)?)
}
