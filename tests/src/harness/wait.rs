//! Polls a condition with a timeout, and panics with the last observed state.
//!
//! The timeout is generous: it prevents hangs and is not a performance assertion.

use std::thread::sleep;
use std::time::{Duration, Instant};

/// The default timeout of a wait.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
/// The poll interval grows with the time already waited.
const POLL_MIN: Duration = Duration::from_millis(50);
const POLL_MAX: Duration = Duration::from_millis(600);
/// The longest extra pause after an expensive check. A check often runs kubectl, which uses more CPU time than the
/// shortest interval, so a few waiting tests would otherwise starve the others.
const BACKOFF_MAX: Duration = Duration::from_millis(800);

/// A timeout for a polling loop.
#[derive(Clone, Copy)]
pub struct PollTimeout {
    length: Duration,
    until: Instant,
}

impl PollTimeout {
    pub fn new(length: Duration) -> Self {
        #[expect(clippy::disallowed_methods, reason = "the harness runs outside the cluster")]
        let now = Instant::now();
        Self { length, until: now + length }
    }

    pub fn remaining(&self) -> Duration {
        #[expect(clippy::disallowed_methods, reason = "the harness runs outside the cluster")]
        let now = Instant::now();
        self.until.saturating_duration_since(now)
    }

    pub fn is_expired(&self) -> bool {
        self.remaining().is_zero()
    }

    /// Sleeps between two polls.
    pub fn pause(&self) {
        let remaining = self.remaining();
        let waited = self.length.saturating_sub(remaining);
        sleep((waited / 3).clamp(POLL_MIN, POLL_MAX).min(remaining));
    }
}

/// Polls until `check` returns `Ok`. An `Err` describes the current state.
///
/// # Panics
/// On timeout, with the last `Err`.
#[track_caller]
pub fn wait_until<T>(what: &str, check: impl FnMut() -> Result<T, String>) -> T {
    wait_up_to(WAIT_TIMEOUT, what, check)
}

/// Like `wait_until`, with `limit` as the timeout.
#[track_caller]
pub fn wait_up_to<T>(
    limit: Duration,
    what: &str,
    mut check: impl FnMut() -> Result<T, String>,
) -> T {
    let timeout = PollTimeout::new(limit);
    loop {
        let remaining_before = timeout.remaining();
        match check() {
            Ok(value) => return value,
            Err(last_state) if timeout.is_expired() => {
                panic!(
                    "timed out after {} s waiting until {what}; last state:\n{last_state}",
                    limit.as_secs()
                )
            }
            Err(_) => {
                let check_time = remaining_before.saturating_sub(timeout.remaining());
                sleep((check_time * 2).min(BACKOFF_MAX));
                timeout.pause();
            }
        }
    }
}
