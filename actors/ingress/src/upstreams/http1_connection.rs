//! An HTTP/1 connection to a backend, which the request that uses it polls in place of a task.
//!
//! hyper passes the request, the response and each chunk through channels, and each of those wakes its other end. Here
//! both ends are in one task, which would be polled again for work that it has already done. So hyper gets the
//! connection's own waker, and that wakes the task only while the task waits for this connection.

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
        // `AtomicWaker` orders this before the check that follows a registration.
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

    /// Reads and writes as far as possible. An error reaches the request or its response body.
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
