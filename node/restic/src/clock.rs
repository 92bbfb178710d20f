//! The real clock and a timer thread. Operations run in a process of their own, and never in a simulation.

use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;

use rustic_core::jiff::Timestamp;

pub(crate) fn now() -> Timestamp {
    Timestamp::now()
}

/// Runs `work`, and meanwhile calls `tick` on another thread after each `interval`.
pub(crate) fn repeat_during<T>(
    interval: Duration,
    tick: &(dyn Fn() + Sync),
    work: impl FnOnce() -> T,
) -> T {
    std::thread::scope(|scope| {
        let (_running, stopped) = sync_channel::<()>(0);
        scope.spawn(move || {
            while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                tick();
            }
        });
        work()
    })
}
