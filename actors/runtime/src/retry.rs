//! When a failed request to an outside service, such as a CA, S3 or a registry, is repeated. No IO.
//!
//! Each item, such as an order or an image, has its own `Retries`, so one that keeps failing delays no other.

use std::time::Duration;

use hyper::HeaderMap;
use hyper::header::{DATE, RETRY_AFTER};
use kactor_protocol::Timestamp;

/// The longest period of any known rate limit.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
const MONTHS: [&str; 12] =
    ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];

/// A delay that doubles with each failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetryPolicy {
    pub first_delay: Duration,
    pub delay_max: Duration,
}

impl RetryPolicy {
    pub const fn from_secs(first_delay: u64, delay_max: u64) -> Self {
        assert!(0 < first_delay && first_delay <= delay_max);
        Self {
            first_delay: Duration::from_secs(first_delay),
            delay_max: Duration::from_secs(delay_max),
        }
    }

    /// Returns the delay after `n_failures` in a row. The server's `retry_after` can only lengthen it.
    pub fn delay(self, n_failures: u32, retry_after: Option<Duration>) -> Duration {
        let factor = 2_u32.saturating_pow(n_failures.saturating_sub(1));
        let backoff = self.first_delay.saturating_mul(factor).min(self.delay_max);
        backoff.max(retry_after.unwrap_or_default())
    }
}

/// The failures of one item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retries {
    policy: RetryPolicy,
    n_failures: u32,
    first_failure_at: Option<Duration>,
}

impl Retries {
    pub const fn new(policy: RetryPolicy) -> Self {
        Self { policy, n_failures: 0, first_failure_at: None }
    }

    pub fn n_failures(&self) -> u32 {
        self.n_failures
    }

    /// Records a failure at the monotonic time `now`, and returns the delay before the next attempt. Returns `None` if
    /// that would start more than `timeout` after the first failure.
    pub fn next_delay(
        &mut self,
        now: Duration,
        retry_after: Option<Duration>,
        timeout: Duration,
    ) -> Option<Duration> {
        self.n_failures = self.n_failures.saturating_add(1);
        let elapsed = now.saturating_sub(*self.first_failure_at.get_or_insert(now));
        let delay = self.policy.delay(self.n_failures, retry_after);
        (elapsed.saturating_add(delay) <= timeout).then_some(delay)
    }
}

/// Whether the same request may succeed later. Cloudflare, which fronts many services, uses 520 to 524.
pub fn is_temporary_status(status: u16) -> bool {
    matches!(status, 408 | 429 | 500 | 502..=504 | 520..=524)
}

/// Returns the delay that a response asks for. A date is compared with the response's own, because the clocks may
/// differ, and otherwise with `now`.
pub fn retry_after(headers: &HeaderMap, now: Option<Timestamp>) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let delay = match text.parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => {
            let sent_at = headers.get(DATE).and_then(|it| parse_date(it.to_str().ok()?));
            parse_date(text)?.since(sent_at.or(now)?)
        }
    };
    Some(delay.min(RETRY_AFTER_MAX))
}

/// Parses the one format that RFC 9110 allows a server to send.
fn parse_date(text: &str) -> Option<Timestamp> {
    let words: Vec<&str> = text.split(' ').collect();
    let [_, day, month, year, time, "GMT"] = words[..] else { return None };
    let month = MONTHS.iter().position(|it| *it == month)? + 1;
    format!("{year}-{month:02}-{day}T{time}Z").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backs_off_until_the_deadline_and_obeys_retry_after() {
        let policy = RetryPolicy::from_secs(1, 8);
        for (retry_after, expected) in [
            (None, &[1, 2, 4, 8, 8][..]),
            (Some(0), &[1, 2, 4, 8, 8]),
            (Some(5), &[5, 5, 5, 8]),
            (Some(30), &[30]),
            (Some(u64::MAX), &[]),
        ] {
            let (mut retries, mut now) = (Retries::new(policy), Duration::from_secs(1000));
            let retry_after = retry_after.map(Duration::from_secs);
            let mut delays = Vec::new();
            while let Some(delay) = retries.next_delay(now, retry_after, Duration::from_secs(30)) {
                now += delay;
                delays.push(delay.as_secs());
            }
            assert_eq!(delays, expected, "{retry_after:?}");
        }
        assert_eq!(policy.delay(u32::MAX, None), policy.delay_max);
    }

    #[test]
    fn reads_retry_after_as_seconds_or_a_date() {
        let now = "2030-01-01T00:00:00Z".parse().ok();
        for (value, date, expected) in [
            ("120", "", Some(120)),
            ("18446744073709551615", "", Some(RETRY_AFTER_MAX.as_secs())),
            ("Tue, 01 Jan 2030 00:01:00 GMT", "", Some(60)),
            ("Tue, 01 Jan 2030 00:01:00 GMT", "Mon, 31 Dec 2029 23:59:00 GMT", Some(120)),
            ("Mon, 31 Dec 2029 23:59:00 GMT", "", Some(0)),
            ("-1", "", None),
            ("soon", "", None),
        ] {
            let headers = [(RETRY_AFTER, value.parse().unwrap()), (DATE, date.parse().unwrap())];
            let delay = retry_after(&headers.into_iter().collect(), now);
            assert_eq!(delay.map(|it| it.as_secs()), expected, "{value}");
        }
    }
}
