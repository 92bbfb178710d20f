//! A new connection to an HTTP/1 backend, adapted for two things that nginx does and hyper does not.
//!
//! - A backend may respond before it has read the request. hyper would reject that response, so nothing is read until
//!   the request has begun.
//! - hyper cannot represent every request target. `replace_start` sends the original target instead of hyper's.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};

use super::connect::Stream;
use crate::fairness::Slot;

pub(super) struct Http1Stream {
    stream: Box<dyn Stream>,
    has_written: bool,
    n_to_skip: usize,
    /// Held here, because the stream outlives its HTTP connection after an upgrade.
    _slot: Option<Slot>,
}

impl Http1Stream {
    pub fn new(stream: Box<dyn Stream>) -> Self {
        Self { stream, has_written: false, n_to_skip: 0, _slot: None }
    }

    pub fn holding(self, slot: Slot) -> Self {
        Self { _slot: Some(slot), ..self }
    }

    /// Replaces the start of the request: writes `start` now, and discards the next `n_replaced` bytes from hyper.
    pub async fn replace_start(&mut self, start: &[u8], n_replaced: usize) -> io::Result<()> {
        self.n_to_skip = n_replaced;
        self.stream.write_all(start).await
    }
}

impl AsyncRead for Http1Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.has_written {
            return Poll::Pending;
        }
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Http1Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        // One task both reads and writes, so waking the writer resumes the reader.
        if !std::mem::replace(&mut self.has_written, true) {
            context.waker().wake_by_ref();
        }
        let n_skipped = self.n_to_skip.min(bytes.len());
        if n_skipped == 0 {
            return Pin::new(&mut self.stream).poll_write(context, bytes);
        }
        self.n_to_skip -= n_skipped;
        Poll::Ready(Ok(n_skipped))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join;
    use hyper::client::conn::http1;
    use hyper_util::rt::TokioIo;

    use super::*;
    use crate::request_body::RequestBody;
    use crate::tests::harness::run;

    #[test]
    fn response_that_arrives_before_the_request_is_accepted() {
        run(|_| async {
            let (proxy_end, mut backend) = tokio::io::duplex(1024);
            backend
                .write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n")
                .await
                .unwrap();
            let stream = TokioIo::new(Http1Stream::new(Box::new(proxy_end)));
            let (mut sender, connection) = http1::handshake(stream).await.unwrap();
            let response = sender.send_request(http::Request::new(RequestBody::empty()));
            assert_eq!(join(response, connection).await.0.unwrap().status(), 204);
        });
    }
}
