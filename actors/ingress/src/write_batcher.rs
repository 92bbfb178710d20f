//! Sends the small writes of an executor's connections together, after its ready tasks have run.
//!
//! A write runs the kernel's TCP stack and may wake a local pod, which then preempts the proxy. If each request wrote
//! immediately, the next request would start with cold CPU caches. No timer is involved, so an idle proxy adds no
//! delay.
//!
//! A queued write behaves like data in the kernel's send buffer: a flush does not wait until it is sent.

use std::io::{self, ErrorKind, IoSlice};
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use kactor_runtime::env::{Env, Executor};
use kactor_runtime::report;
use kactor_runtime::task::TaskSpec;
use nix::sys::socket::{Shutdown, shutdown};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc;

/// A larger write is not worth copying, and is sent at once.
const WRITE_BYTES_MAX: usize = 4096;
/// Maximum number of writes in a batch. When the batch is full, writes are sent immediately.
const BATCH_WRITES_MAX: usize = 256;

#[derive(Clone)]
pub(crate) struct WriteBatcher(mpsc::Sender<Arc<SocketWriter>>);

impl WriteBatcher {
    /// The task ends when the batcher and all of its sockets are dropped.
    pub fn start(env: &Env, executor: Executor) -> Self {
        let (sender, mut receiver) = mpsc::channel::<Arc<SocketWriter>>(BATCH_WRITES_MAX);
        let spawner = env.clone();
        let spec = TaskSpec::new("ingress/writes", executor, "writes to sockets in batches");
        env.start_pump(spec, async move || {
            let mut batch = Vec::new();
            report::waits_for("data to write");
            while receiver.recv_many(&mut batch, BATCH_WRITES_MAX).await > 0 {
                for writer in batch.drain(..) {
                    if writer.try_send_queued().is_err() {
                        spawner.spawn(executor, writer.send_when_writable());
                    }
                }
                report::success();
            }
        });
        Self(sender)
    }

    pub fn wrap(&self, stream: TcpStream) -> BatchedSocket {
        let (reader, socket) = stream.into_split();
        let writer = Arc::new(SocketWriter { socket, queued: Mutex::default() });
        BatchedSocket { reader, writer, batcher: self.clone() }
    }
}

struct SocketWriter {
    socket: OwnedWriteHalf,
    /// The unsent part of at most one write.
    queued: Mutex<Vec<u8>>,
}

impl SocketWriter {
    fn try_send_queued(&self) -> io::Result<()> {
        let mut queued = self.queued.lock();
        while !queued.is_empty() {
            let n_sent = self.socket.try_write(&queued)?;
            queued.drain(..n_sent);
        }
        Ok(())
    }

    async fn send_when_writable(self: Arc<Self>) {
        while let Err(error) = self.try_send_queued() {
            if error.kind() != ErrorKind::WouldBlock || self.socket.writable().await.is_err() {
                // Shut down the socket, or its reader could keep waiting for a response to the unsent data.
                return self.shut_down(Shutdown::Both);
            }
        }
    }

    /// Runs `write` once the queued bytes are sent.
    fn poll_after_queued<T>(
        &self,
        context: &mut Context<'_>,
        write: impl Fn() -> io::Result<T>,
    ) -> Poll<io::Result<T>> {
        loop {
            ready!(self.socket.as_ref().poll_write_ready(context))?;
            match self.try_send_queued().and_then(|()| write()) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                result => return Poll::Ready(result),
            }
        }
    }

    fn shut_down(&self, direction: Shutdown) {
        // This fails only if the connection has already ended.
        let _ = shutdown(self.socket.as_ref().as_raw_fd(), direction);
    }
}

pub(crate) struct BatchedSocket {
    reader: OwnedReadHalf,
    writer: Arc<SocketWriter>,
    batcher: WriteBatcher,
}

impl AsyncRead for BatchedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.reader).poll_read(context, buffer)
    }
}

impl AsyncWrite for BatchedSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let (writer, length) = (&self.writer, slices.iter().map(|it| it.len()).sum());
        if length <= WRITE_BYTES_MAX {
            let mut queued = writer.queued.lock();
            if queued.is_empty() && self.batcher.0.try_send(writer.clone()).is_ok() {
                queued.reserve_exact(length);
                slices.iter().for_each(|it| queued.extend_from_slice(it));
                return Poll::Ready(Ok(length));
            }
        }
        writer.poll_after_queued(context, || writer.socket.try_write_vectored(slices))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.writer.try_send_queued().is_err() {
            ready!(self.writer.poll_after_queued(context, || Ok(())))?;
        }
        self.writer.shut_down(Shutdown::Write);
        Poll::Ready(Ok(()))
    }
}

impl Drop for BatchedSocket {
    fn drop(&mut self) {
        // This ends `send_when_writable`, which would keep the socket open if the peer never reads.
        if self.writer.try_send_queued().is_err() {
            self.writer.shut_down(Shutdown::Both);
        }
    }
}

#[cfg(test)]
mod tests;
