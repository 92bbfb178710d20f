//! The driver's ends of a session's pipes, for drivers that copy them to and from one connection to a runtime.
//!
//! A pipe that is closed, or that the session does not have, is `None`. Waiting for it never completes, so that a
//! `select!` loop needs no guards.

use kactor_runtime::watch;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use crate::error::DriverError;
use crate::session::{SessionWindow, WindowSize};

/// Passes the latest window size to `next_size`.
pub struct WindowResizer {
    pub size: watch::Sender<Option<WindowSize>>,
}

impl SessionWindow for WindowResizer {
    fn resize(&self, size: WindowSize) -> Result<(), DriverError> {
        self.size.send_replace(Some(size)); // The session may have ended.
        Ok(())
    }
}

/// Waits for the next window size. Returns `None` once the resizer is dropped.
pub async fn next_size(
    sizes: &mut Option<watch::Receiver<Option<WindowSize>>>,
) -> Option<WindowSize> {
    match sizes {
        Some(sizes) => sizes.changed().await.ok().and_then(|()| *sizes.borrow_and_update()),
        None => std::future::pending().await,
    }
}

pub async fn read_some(
    reader: &mut Option<DuplexStream>,
    buffer: &mut [u8],
) -> std::io::Result<usize> {
    match reader {
        Some(reader) => reader.read(buffer).await,
        None => std::future::pending().await,
    }
}

/// Discards output once the reader is gone, so that the process can continue.
pub async fn write_or_close(writer: &mut Option<DuplexStream>, bytes: &[u8]) {
    if let Some(stream) = writer
        && stream.write_all(bytes).await.is_err()
    {
        *writer = None;
    }
}
