//! Exec and attach: live streams into a container.
//!
//! Where possible, the streams are kernel pipes or the terminal's master, so the kernel bounds the buffers and a slow
//! reader applies backpressure. Dropping a session closes its streams; `OnDrop` in the spec decides what happens to an
//! exec process.

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::error::DriverError;
use crate::spec::{Stdin, Terminal};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExecSpec {
    /// The executable and its arguments, not a shell command line. Must not be empty.
    pub command: Vec<String>,
    pub stdin: Stdin,
    /// With a terminal, stderr is merged into stdout.
    pub terminal: Terminal,
    /// Set before the process starts.
    pub size: Option<WindowSize>,
    pub on_drop: OnDrop,
}

impl ExecSpec {
    /// Returns the executable, or an error if the command is empty.
    pub fn program(&self) -> Result<&str, DriverError> {
        let error =
            || DriverError::Invalid { field: "command", reason: "must not be empty".to_owned() };
        self.command.first().map(String::as_str).ok_or_else(error)
    }
}

/// What happens to a running process when its session is dropped.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum OnDrop {
    /// The process keeps running, as with `kubectl exec`. Its input ends, and its output is discarded.
    #[default]
    Detach,
    /// The process and its process group get SIGKILL. Used for the node's own commands (probes, hooks), which must not
    /// outlive their session.
    Kill,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AttachSpec {
    /// Any value but `Closed` attaches to the container's stdin.
    pub stdin: Stdin,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WindowSize {
    pub columns: u16,
    pub rows: u16,
}

/// A live session. Take the streams out of it; `exit` completes when the process (exec) or the container (attach) has
/// exited.
pub struct ExecSession {
    /// Dropping it sends EOF to the process.
    pub stdin: Option<Box<dyn AsyncWrite + Send + Unpin>>,
    pub stdout: Option<Box<dyn AsyncRead + Send + Unpin>>,
    pub stderr: Option<Box<dyn AsyncRead + Send + Unpin>>,
    /// Present with a terminal.
    pub window: Option<Box<dyn SessionWindow>>,
    pub exit: BoxFuture<'static, Result<ExecExit, DriverError>>,
}

/// Resizes the terminal of a live session.
pub trait SessionWindow: Send + Sync {
    fn resize(&self, size: WindowSize) -> Result<(), DriverError>;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExecExit {
    /// 128 + the signal number if a signal terminated the process.
    pub code: i32,
}

/// The result of `exec_sync`. Each stream is truncated at `EXEC_OUTPUT_BYTES_MAX`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExecOutput {
    pub stdout: Vec<u8>,
    pub stderr: Vec<u8>,
    pub code: i32,
}

/// Maximum output per stream that is kept from a probe or hook.
pub const EXEC_OUTPUT_BYTES_MAX: usize = 16 * 1024;
