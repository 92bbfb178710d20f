//! The loop that moves bytes between a socket and a container, in both directions.
//!
//! Everything is polled in one task, so nothing is spawned and nothing outlives the connection: when the client
//! disconnects, the container's channels are dropped, which ends the exec. Backpressure propagates: the socket is not
//! read while the container does not consume stdin, and the container's output waits in its channel while the client
//! does not read.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::io::{AsyncRead, AsyncWrite};

use crate::node_streams::BoxFuture;
use crate::remote_command::StreamSessionError;

mod command;
mod log;
mod port_forward;

pub use command::serve_command;
pub use log::{serve_log, serve_messages};
pub use port_forward::serve_port_forward;

/// Size of the socket read buffer.
const READ_BYTES: usize = 16 * 1024;
/// Reading pauses while more than this many bytes are unsent, because the peer may be flooding us with pings.
const UNSENT_BYTES_MAX: usize = 512 * 1024;
/// After the session ends, the socket is dropped once the client has been silent for this long. kubectl pings every five
/// seconds.
const LINGER: Duration = Duration::from_secs(10);
/// A client that keeps sending is dropped after four hours.
const LINGER_PERIODS_MAX: u32 = 1440;
/// How long a client may take to open its streams (kubelet: 30 seconds).
const STREAM_CREATION_TIMEOUT: Duration = Duration::from_secs(30);

/// A sleep function on the caller's clock.
pub type Sleep<'a> = &'a (dyn Fn(Duration) -> BoxFuture<'static, ()> + Send + Sync);

#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error("the client connection failed")]
    Io(#[from] io::Error),
    #[error(transparent)]
    Session(#[from] StreamSessionError),
    #[error("the client did not open its streams within 30 seconds")]
    NoStreams,
    #[error("the client stopped reading")]
    Stalled,
}

/// A socket with its unsent output.
struct BufferedSocket<IO> {
    io: IO,
    unsent: Bytes,
    buffer: Vec<u8>,
    /// The client has closed its write half.
    eof: bool,
}

/// Whether a step made progress. The task sleeps when none does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PumpProgress {
    Made,
    Idle,
}

impl<IO: AsyncRead + AsyncWrite + Unpin> BufferedSocket<IO> {
    fn new(io: IO) -> Self {
        Self { io, unsent: Bytes::new(), buffer: vec![0; READ_BYTES], eof: false }
    }

    /// Writes pending output until the socket blocks. Calls `refill` for more output if none is pending.
    fn write(
        &mut self,
        cx: &mut Context<'_>,
        refill: impl FnOnce() -> Bytes,
    ) -> io::Result<PumpProgress> {
        if self.unsent.is_empty() {
            self.unsent = refill();
        }
        let mut progress = PumpProgress::Idle;
        while !self.unsent.is_empty() {
            match Pin::new(&mut self.io).poll_write(cx, &self.unsent)? {
                Poll::Ready(0) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(n) => {
                    self.unsent.advance(n);
                    progress = PumpProgress::Made;
                }
                Poll::Pending => break,
            }
        }
        if self.unsent.is_empty() {
            self.unsent = Bytes::new(); // An emptied `Bytes` still holds its allocation.
        }
        if let Poll::Ready(result) = Pin::new(&mut self.io).poll_flush(cx) {
            result?;
        }
        Ok(progress)
    }

    fn is_flushed(&self) -> bool {
        self.unsent.is_empty()
    }

    /// Reads once. Returns `None` if no data is available or at EOF (see `eof`).
    fn read(&mut self, cx: &mut Context<'_>) -> io::Result<Option<usize>> {
        if self.eof || self.unsent.len() > UNSENT_BYTES_MAX {
            return Ok(None);
        }
        match Pin::new(&mut self.io).poll_read(cx, &mut self.buffer)? {
            Poll::Ready(0) => {
                self.eof = true;
                Ok(None)
            }
            Poll::Ready(n) => Ok(Some(n)),
            Poll::Pending => Ok(None),
        }
    }

    /// Closes the write half and reads until the client closes its own, so that the client loses no data. The kernels
    /// may still hold megabytes for a slow reader, and a ping to a dropped socket would make them discard that.
    async fn close(mut self, sleep: Sleep<'_>) {
        let (mut timeout, mut n_periods) = (sleep(LINGER), 1);
        let (mut closed, mut was_heard) = (false, false);
        std::future::poll_fn(|cx| {
            if !closed {
                match Pin::new(&mut self.io).poll_close(cx) {
                    Poll::Ready(Ok(())) => closed = true,
                    Poll::Ready(Err(_)) => return Poll::Ready(()),
                    Poll::Pending => {}
                }
            }
            loop {
                if timeout.as_mut().poll(cx).is_ready() {
                    if !std::mem::take(&mut was_heard) || n_periods == LINGER_PERIODS_MAX {
                        return Poll::Ready(());
                    }
                    (timeout, n_periods) = (sleep(LINGER), n_periods + 1);
                    continue;
                }
                match Pin::new(&mut self.io).poll_read(cx, &mut self.buffer) {
                    Poll::Ready(Ok(n)) if n > 0 => was_heard = true,
                    Poll::Ready(_) => return Poll::Ready(()),
                    Poll::Pending => return Poll::Pending,
                }
            }
        })
        .await;
    }
}

#[cfg(test)]
mod tests;
