//! Adapts the host's `Env` to QUIC: its tasks run on the executor for peer connections (`Executor::Links`) and use the
//! host's clock.

use std::time::Duration;

use futures::future::BoxFuture;
use kactor_quic::TransportRuntime;
use kactor_runtime::env::{Env, Executor};

pub(crate) struct QuicEnv(pub Env);

impl TransportRuntime for QuicEnv {
    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.0.spawn(Executor::Links, task);
    }

    fn now(&self) -> Duration {
        self.0.monotonic()
    }

    fn sleep_until(&self, at: Duration) -> BoxFuture<'static, ()> {
        self.0.clock.sleep_until(at)
    }
}
