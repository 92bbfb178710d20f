//! The interface to time. It is separate from `Env`, so that the parts of `Env` can use it.

use std::pin::Pin;
use std::time::Duration;

use kactor_protocol::Timestamp;

/// A future that may be sent to another thread.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send + 'static>>;

/// Wall-clock time for timestamps, monotonic time for timers and durations.
pub trait Clock: Send + Sync {
    fn wall(&self) -> Timestamp;
    /// Time since this `Env` was created. Never decreases and is unaffected by wall-clock changes.
    fn monotonic(&self) -> Duration;
    /// Completes when `monotonic() >= at`.
    fn sleep_until(&self, at: Duration) -> BoxFuture<()>;
}
