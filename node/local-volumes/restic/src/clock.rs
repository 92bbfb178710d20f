//! The real clock and threads. Operations run in a process of their own, and never in a simulation.

use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustic_core::jiff::Timestamp;

/// Each can have a pack in memory.
const N_WORKERS: usize = 4;

pub(crate) fn now() -> Timestamp {
    Timestamp::now()
}

#[expect(clippy::disallowed_methods, reason = "a freeze is limited in real time")]
pub(crate) fn instant() -> Instant {
    Instant::now()
}

/// Runs `produce`, and `handle` on other threads for each job that it submits. Returns when all are done.
pub(crate) fn with_workers<J: Send, T>(
    handle: impl Fn(J) + Sync,
    produce: impl FnOnce(&dyn Fn(J)) -> T,
) -> T {
    let (sender, receiver) = sync_channel::<J>(2 * N_WORKERS);
    let receiver = Mutex::new(receiver);
    let next = || receiver.lock().recv().ok();
    std::thread::scope(|scope| {
        for _ in 0..N_WORKERS {
            scope.spawn(|| {
                while let Some(job) = next() {
                    handle(job);
                }
            });
        }
        // Dropping this ends the workers.
        let submit = move |job: J| sender.send(job).expect("the receiver outlives the scope");
        produce(&submit)
    })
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
