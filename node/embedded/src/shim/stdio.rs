//! A process's standard streams. Its user owns them, so that it can reopen them as /dev/stdout and /dev/stderr.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::fchown;

use rustix::termios::Winsize;

pub enum ProcessStdio {
    Pipes(PipeEnds),
    /// The runtime opens a terminal of this size.
    Terminal(Winsize),
}

/// One end of each stream's pipe. Without `stdin`, the process reads from /dev/null.
pub struct PipeEnds {
    pub stdin: Option<OwnedFd>,
    pub stdout: OwnedFd,
    pub stderr: OwnedFd,
}

impl ProcessStdio {
    pub fn terminal(columns: u16, rows: u16) -> Self {
        Self::Terminal(Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 })
    }

    /// Returns the process's ends and the shim's. `uid` is a host UID.
    pub fn pipes(uid: u32, has_stdin: bool) -> io::Result<(Self, PipeEnds)> {
        let (stdin_reader, stdin) = has_stdin.then(|| owned_pipe(uid)).transpose()?.unzip();
        let (stdout, stdout_writer) = owned_pipe(uid)?;
        let (stderr, stderr_writer) = owned_pipe(uid)?;
        let theirs = PipeEnds { stdin: stdin_reader, stdout: stdout_writer, stderr: stderr_writer };
        Ok((Self::Pipes(theirs), PipeEnds { stdin, stdout, stderr }))
    }
}

fn owned_pipe(uid: u32) -> io::Result<(OwnedFd, OwnedFd)> {
    let (reader, writer) = io::pipe()?;
    fchown(&writer, Some(uid), None)?;
    Ok((reader.into(), writer.into()))
}
