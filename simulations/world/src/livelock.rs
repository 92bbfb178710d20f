//! Detects livelock: tasks that keep waking each other without waiting, so that virtual time never advances.
//!
//! Time advances only when no task can run, so a run is aborted after too many polls at one instant. The count does not
//! depend on the machine, so the same seed always aborts at the same poll. A loop without an await is not detected.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::trace::Trace;

/// Maximum number of polls at one instant. Starting a cluster of ten hosts takes thousands of polls.
pub(crate) const POLLS_MAX: u64 = 20_000_000;
/// Number of polls between two reads of the clock, which is too slow to read on every poll. In the last such interval
/// before the limit, polls are also counted per host, for the error message.
const CHECK_EVERY_POLLS: u64 = 4096;
/// Maximum number of hosts named in the error message.
const HOSTS_REPORTED_MAX: usize = 3;

/// Counts the task polls of a simulation.
pub(crate) struct LivelockDetector {
    start: Instant,
    polls_max: u64,
    n_polls: AtomicU64,
    /// Set close to the limit, when every poll is checked.
    is_near_limit: AtomicBool,
    current_instant: Mutex<InstantPolls>,
    detected: Notify,
}

#[derive(Default)]
struct InstantPolls {
    at: Duration,
    /// The first poll known to be at this instant.
    first_poll: u64,
    /// How many of the last polls before the limit each host made.
    hosts: BTreeMap<String, u64>,
    is_detected: bool,
}

impl LivelockDetector {
    pub fn new(start: Instant, polls_max: u64) -> Self {
        Self {
            start,
            polls_max,
            n_polls: AtomicU64::new(0),
            is_near_limit: AtomicBool::new(false),
            current_instant: Mutex::default(),
            detected: Notify::new(),
        }
    }

    /// Wraps a future to count its polls. It is never polled again once a livelock is detected.
    pub async fn count_polls<T>(&self, host: &str, task: impl Future<Output = T>) -> T {
        let mut task = pin!(task);
        poll_fn(|context| match self.allows_poll(host) {
            true => task.as_mut().poll(context),
            false => Poll::Pending,
        })
        .await
    }

    /// Waits for a livelock and returns a message that names the hosts responsible.
    pub async fn wait_detected(&self, trace: &Trace) -> String {
        self.detected.notified().await;
        let instant = self.lock();
        let n_sampled: u64 = instant.hosts.values().sum();
        let mut hosts: Vec<(&String, &u64)> = instant.hosts.iter().collect();
        hosts.sort_by_key(|(_, n)| std::cmp::Reverse(**n));
        let shares = hosts.iter().take(HOSTS_REPORTED_MAX);
        let shares = shares.map(|(host, n)| format!("{host} ({} %)", **n * 100 / n_sampled.max(1)));
        let last = hosts.first().and_then(|(host, _)| trace.last_line_from(host));
        let last = last.as_deref().map_or("nothing", str::trim_start);
        format!(
            "livelock: virtual time is stuck at {:.3} s after {} polls at this instant; the last polls \
                 were on {}; the first host's last trace line: {last}",
            instant.at.as_secs_f64(),
            self.polls_max,
            Vec::from_iter(shares).join(", "),
        )
    }

    fn allows_poll(&self, host: &str) -> bool {
        let nth = self.n_polls.fetch_add(1, Ordering::Relaxed);
        let should_check =
            nth.is_multiple_of(CHECK_EVERY_POLLS) || self.is_near_limit.load(Ordering::Relaxed);
        !should_check || self.check(nth, host)
    }

    fn check(&self, nth: u64, host: &str) -> bool {
        let mut instant = self.lock();
        if instant.is_detected {
            return false;
        }
        let now = self.start.elapsed();
        if instant.at != now {
            *instant = InstantPolls { at: now, first_poll: nth, ..InstantPolls::default() };
            self.is_near_limit.store(false, Ordering::Relaxed);
            return true;
        }
        let n_polls_at_instant = nth - instant.first_poll;
        if n_polls_at_instant + CHECK_EVERY_POLLS >= self.polls_max {
            self.is_near_limit.store(true, Ordering::Relaxed);
            *instant.hosts.entry(host.to_owned()).or_default() += 1;
        }
        if n_polls_at_instant >= self.polls_max {
            instant.is_detected = true;
            self.detected.notify_one();
        }
        !instant.is_detected
    }

    fn lock(&self) -> MutexGuard<'_, InstantPolls> {
        self.current_instant.lock()
    }
}

#[cfg(test)]
mod tests {
    use std::panic::AssertUnwindSafe;
    use std::rc::Rc;

    use kactor_runtime::env::Executor;

    use crate::world::SimWorld;

    use super::*;

    /// Runs a scenario and returns its panic message, if any.
    fn run_bounded<F: Future<Output = ()>>(
        scenario: impl FnOnce(Rc<SimWorld>) -> F,
    ) -> Result<(), String> {
        let run = || SimWorld::run_bounded(7, (&Trace::default(), 10_000), scenario);
        let result = std::panic::catch_unwind(AssertUnwindSafe(run));
        result.map_err(|it| *it.downcast::<String>().expect("the panic has a message"))
    }

    async fn spin(rounds: u64) {
        for _ in 0..rounds {
            tokio::task::yield_now().await;
        }
    }

    #[test]
    fn aborts_livelock_and_names_the_host() {
        let run = || {
            run_bounded(|world| async move {
                let (a, b) = (world.host("a"), world.host("b"));
                world.sleep(Duration::from_millis(1500)).await;
                a.trace_event("starts spinning");
                a.env().spawn(Executor::Control, spin(u64::MAX));
                b.env().spawn(Executor::Control, spin(100));
                world.sleep(Duration::from_secs(3600)).await;
            })
        };
        let message = run().unwrap_err();
        for part in [
            "seed 7: livelock: virtual time is stuck at 1.500 s after 10000 polls",
            "the last polls were on a (100 %)",
            "last trace line: 1500.000 a spawns on Control",
        ] {
            assert!(message.contains(part), "{part}: {message}");
        }
        assert_eq!(message, run().unwrap_err(), "the abort is deterministic");
    }

    #[test]
    fn aborts_livelock_in_the_scenario_itself() {
        let message = run_bounded(|_| spin(u64::MAX)).unwrap_err();
        assert!(message.contains("the last polls were on world (100 %)"), "{message}");
    }

    #[test]
    fn busy_task_that_sleeps_is_not_a_livelock() {
        let result = run_bounded(|world| async move {
            let host = world.host("a");
            let env = host.env().clone();
            host.env().spawn(Executor::Control, async move {
                loop {
                    spin(5000).await;
                    env.sleep(Duration::from_millis(1)).await;
                }
            });
            world.sleep(Duration::from_secs(1)).await;
        });
        assert_eq!(result, Ok(()));
    }
}
