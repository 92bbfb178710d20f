//! Implements quinn's `Runtime` on top of kactor's own task and clock abstraction, `Env`. This crate cannot depend on
//! `Env`, so it uses it through the `TransportRuntime` trait.
//!
//! Sockets remain tokio's: connections are created and run on one event loop. Simulations replace the layer above this
//! crate.

use std::fmt;
use std::future::Future;
use std::io;
use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};

/// Task spawning and time for the peer connections.
pub trait TransportRuntime: Send + Sync + 'static {
    /// Spawns a task on the event loop on which the `ConnectionManager` was created.
    fn spawn(&self, task: BoxFuture<'static, ()>);
    /// Returns the monotonic time.
    fn now(&self) -> Duration;
    fn sleep_until(&self, deadline: Duration) -> BoxFuture<'static, ()>;
}

/// Wraps `transport_runtime` as a quinn `Runtime`.
pub fn quinn_runtime(transport_runtime: Arc<dyn TransportRuntime>) -> Arc<dyn Runtime> {
    let start = TokioRuntime.now();
    Arc::new(RuntimeAdapter(InstantConverter {
        start_offset: transport_runtime.now(),
        transport_runtime,
        start,
    }))
}

/// Converts between quinn's `Instant`s and the `TransportRuntime` clock.
#[derive(Clone)]
struct InstantConverter {
    transport_runtime: Arc<dyn TransportRuntime>,
    start: Instant,
    start_offset: Duration,
}

impl InstantConverter {
    fn instant(&self) -> Instant {
        self.start + self.transport_runtime.now().saturating_sub(self.start_offset)
    }

    fn to_monotonic(&self, instant: Instant) -> Duration {
        self.start_offset + instant.saturating_duration_since(self.start)
    }
}

struct RuntimeAdapter(InstantConverter);

impl fmt::Debug for RuntimeAdapter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RuntimeAdapter")
    }
}

impl Runtime for RuntimeAdapter {
    fn new_timer(&self, deadline: Instant) -> Pin<Box<dyn AsyncTimer>> {
        Box::pin(Timer { clock: self.0.clone(), deadline, armed: None })
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        self.0.transport_runtime.spawn(future);
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        self.0.instant()
    }
}

/// QUIC resets its timers on almost every packet, usually to a later time. In that case the armed sleep is kept and
/// rearmed when it fires early.
struct Timer {
    clock: InstantConverter,
    deadline: Instant,
    armed: Option<(Instant, BoxFuture<'static, ()>)>,
}

impl fmt::Debug for Timer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Timer").field("deadline", &self.deadline).finish_non_exhaustive()
    }
}

impl AsyncTimer for Timer {
    fn reset(mut self: Pin<&mut Self>, deadline: Instant) {
        self.deadline = deadline;
        if self.armed.as_ref().is_some_and(|(armed_deadline, _)| deadline < *armed_deadline) {
            self.armed = None;
        }
    }

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let this = &mut *self;
        loop {
            if this.clock.instant() >= this.deadline {
                return Poll::Ready(());
            }
            let (clock, deadline) = (&this.clock, this.deadline);
            let (_, sleep) = this.armed.get_or_insert_with(|| {
                (deadline, clock.transport_runtime.sleep_until(clock.to_monotonic(deadline)))
            });
            match sleep.as_mut().poll(context) {
                Poll::Ready(()) => this.armed = None,
                Poll::Pending => return Poll::Pending,
            }
        }
    }
}
