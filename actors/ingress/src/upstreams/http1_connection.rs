//! An HTTP/1 connection to a backend, polled by the current request's task instead of a separate task.
//!
//! hyper passes the request, the response and each chunk through channels, and every send wakes the receiver. Here the
//! sender and the receiver are in the same task, so those wakeups would be spurious. hyper therefore gets a separate
//! waker (`WakeRelay`), which wakes the task only while the task is waiting for this connection.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::task::AtomicWaker;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use kactor_runtime::env::BoxFuture;

use super::http1_stream::Http1Stream;
use crate::request_body::RequestBody;

/// Limits a response's head, and the memory of one connection.
const BUFFER_BYTES_MAX: usize = 128 * 1024;

#[derive(Default)]
struct WakeRelay {
    is_woken: AtomicBool,
    waiting_task: AtomicWaker,
}

impl Wake for WakeRelay {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // `AtomicWaker` orders this store before the load that follows `register` in `poll_output`.
        self.is_woken.store(true, Ordering::Relaxed);
        self.waiting_task.wake();
    }
}

pub(super) struct Http1Connection {
    pub sender: http1::SendRequest<RequestBody>,
    /// `None` once the connection has closed or was upgraded.
    driver: Option<BoxFuture<hyper::Result<()>>>,
    relay: Arc<WakeRelay>,
    waker: Waker,
}

impl Http1Connection {
    pub async fn handshake(stream: Http1Stream) -> io::Result<Self> {
        let mut builder = http1::Builder::new();
        let handshake = builder.max_buf_size(BUFFER_BYTES_MAX).handshake(TokioIo::new(stream));
        let (sender, connection) = handshake.await.map_err(io::Error::other)?;
        let relay = Arc::<WakeRelay>::default();
        let waker = Waker::from(relay.clone());
        Ok(Self { sender, driver: Some(Box::pin(connection.with_upgrades())), relay, waker })
    }

    /// Reads and writes as far as possible. Errors are reported through the response future or the response body.
    fn drive(&mut self) {
        self.relay.is_woken.store(false, Ordering::Relaxed);
        let mut context = Context::from_waker(&self.waker);
        if self.driver.as_mut().is_some_and(|it| it.as_mut().poll(&mut context).is_ready()) {
            self.driver = None;
        }
    }

    /// Drives the connection, and then polls something that it produces: a response, a chunk or an upgrade.
    pub fn poll_output<T>(
        &mut self,
        context: &Context<'_>,
        poll: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        self.drive();
        let output = poll(&mut Context::from_waker(&self.waker));
        if output.is_pending() {
            self.relay.waiting_task.register(context.waker());
            if self.relay.is_woken.load(Ordering::Relaxed) {
                self.relay.waiting_task.wake();
            }
        }
        output
    }

    /// Detaches the connection from its task. Returns whether the exchange has finished and another one may follow.
    pub fn release(&mut self) -> bool {
        self.relay.waiting_task.take();
        if !self.sender.is_ready() {
            self.drive();
        }
        self.driver.is_some() && self.sender.is_ready()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::pin;

    use futures::FutureExt;
    use http::Request;
    use tokio::io::{AsyncWriteExt, DuplexStream};

    use super::*;
    use crate::tests::harness::run;

    const RESPONSE: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";

    /// Returns a connection that has finished one exchange, and the backend's end of it.
    async fn used_connection() -> (Http1Connection, DuplexStream) {
        let (proxy_end, mut backend) = tokio::io::duplex(1024);
        let mut connection =
            Http1Connection::handshake(Http1Stream::new(Box::new(proxy_end))).await.unwrap();
        backend.write_all(RESPONSE).await.unwrap();
        let mut response = pin!(connection.sender.send_request(Request::new(RequestBody::empty())));
        poll_fn(|context| connection.poll_output(context, |it| response.poll_unpin(it)))
            .await
            .unwrap();
        assert!(connection.release());
        (connection, backend)
    }

    #[test]
    fn only_the_backends_response_wakes_the_task() {
        run(|_| async {
            let (mut connection, mut backend) = used_connection().await;
            let task = Arc::<WakeRelay>::default();
            let (waker, was_woken) =
                (Waker::from(task.clone()), || task.is_woken.swap(false, Ordering::Relaxed));
            let mut response =
                pin!(connection.sender.send_request(Request::new(RequestBody::empty())));
            let mut poll = || {
                connection.poll_output(&Context::from_waker(&waker), |it| response.poll_unpin(it))
            };
            assert!(poll().is_pending() && !was_woken());
            backend.write_all(RESPONSE).await.unwrap();
            assert!(was_woken());
            assert!(matches!(poll(), Poll::Ready(Ok(_))));
            assert!(connection.release() && !was_woken());
        });
    }

    #[test]
    fn request_is_returned_if_the_backend_closed_or_wrote_while_idle() {
        run(|_| async {
            for unexpected in [b"", RESPONSE] {
                let (mut connection, mut backend) = used_connection().await;
                backend.write_all(unexpected).await.unwrap();
                backend.shutdown().await.unwrap();
                let mut response =
                    pin!(connection.sender.try_send_request(Request::new(RequestBody::empty())));
                let result = poll_fn(|context| {
                    connection.poll_output(context, |it| response.poll_unpin(it))
                })
                .await;
                assert!(result.is_err_and(|it| it.message().is_some()));
            }
        });
    }
}
