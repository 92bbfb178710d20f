//! Decides when a step is over, and whether the operator is in an endless loop.

use std::collections::BTreeMap;
use std::time::Duration;

/// How long nothing must happen before a step with the expected result ends.
pub(crate) const QUIET_TIME: Duration = Duration::from_millis(300);
/// An operator that polls never opens a watch and never stops reading. It gets this long instead.
pub(crate) const POLLING_TIME: Duration = Duration::from_secs(2);
/// A longer pause ends a series of equal writes.
const SERIES_PAUSE_MAX: Duration = Duration::from_secs(1);
const LOOP_WRITES_PER_SECOND: f64 = 2.0;
/// An operator without a watch repeats its writes by design, so only a much higher rate is a loop.
const POLLING_LOOP_WRITES_PER_SECOND: f64 = 50.0;
/// A result that keeps changing for this many times `--timeout` is a loop.
const LOOP_TIMEOUTS: u32 = 4;

/// Equal writes without a pause between them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WriteSeries {
    pub target: String,
    pub n_writes: u32,
    first_at: Duration,
    last_at: Duration,
}

/// The current series by target and path. Objects with generated names share a target, but writing each of them once
/// repeats nothing.
#[derive(Default)]
pub(crate) struct RecentWrites(BTreeMap<(String, String), WriteSeries>);

impl RecentWrites {
    pub fn record(&mut self, target: &str, path: &str, now: Duration) {
        let new =
            || WriteSeries { target: target.to_owned(), n_writes: 0, first_at: now, last_at: now };
        let series = self.0.entry((target.to_owned(), path.to_owned())).or_insert_with(new);
        series.n_writes += 1;
        series.last_at = now;
    }

    /// Forgets the series that have ended, and returns the longest one that is fast enough for a loop.
    pub fn find_loop(&mut self, has_watch: bool, now: Duration) -> Option<WriteSeries> {
        self.0.retain(|_, it| now < it.last_at + SERIES_PAUSE_MAX);
        let rate = if has_watch { LOOP_WRITES_PER_SECOND } else { POLLING_LOOP_WRITES_PER_SECOND };
        let is_fast = |it: &&WriteSeries| {
            f64::from(it.n_writes) > rate * now.saturating_sub(it.first_at).as_secs_f64().max(1.0)
        };
        self.0.values().filter(is_fast).min_by_key(|it| it.first_at).cloned()
    }
}

#[derive(Debug, Default)]
pub(crate) struct StepActivity {
    /// The latest of the step's start, the operator's start and the last fault.
    pub started_at: Duration,
    /// When a compared object last changed, or a pod became ready or finished.
    pub progress_at: Duration,
    /// When anything was last stored.
    pub written_at: Duration,
    /// When the proxy releases its last event.
    pub delayed_until: Duration,
    pub requested_at: Duration,
    /// How long the operator may pause between two writes.
    pub pause_max: Duration,
    pub timeout: Duration,
    pub is_as_expected: bool,
    /// Set while a pod, a watch or a retry is outstanding. That wait lasts for `timeout` from this time or from
    /// `started_at`, even if a field that is not compared keeps changing.
    pub awaited_since: Option<Duration>,
    pub repeated_write: Option<WriteSeries>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum StepEnd {
    Settled,
    /// The result has not changed for `timeout`, so it is final, whether right or wrong.
    TimedOut,
    RepeatsWrite(WriteSeries),
    KeepsChanging,
}

impl StepActivity {
    /// Returns `None` while the step must go on.
    pub fn end(self, now: Duration) -> Option<StepEnd> {
        let active_at = self.written_at.max(self.started_at);
        // A periodic operator pauses for `pause_max`, but perhaps never for that and the delay of its events.
        let is_late = now > self.started_at + self.timeout;
        let reaction_time = if is_late { QUIET_TIME } else { self.pause_max };
        let is_quiet = now >= (active_at + self.pause_max).max(self.delayed_until + reaction_time)
            && now >= (self.requested_at + QUIET_TIME).min(active_at + POLLING_TIME)
            && self.repeated_write.as_ref().is_none_or(|it| now >= it.last_at + QUIET_TIME);
        let is_stalled = now > self.progress_at.max(self.started_at) + self.timeout;
        let is_overdue = now > self.started_at + self.timeout * LOOP_TIMEOUTS;
        let has_waited =
            self.awaited_since.is_none_or(|it| now > it.max(self.started_at) + self.timeout);
        match self.repeated_write {
            _ if is_quiet && has_waited && self.is_as_expected => Some(StepEnd::Settled),
            // The number of writes proves nothing: a stale cache can cause hundreds, which end when it catches up.
            Some(it) if is_stalled && (is_overdue || now > it.first_at + self.timeout) => {
                Some(StepEnd::RepeatsWrite(it))
            }
            None if is_stalled => Some(StepEnd::TimedOut),
            _ => is_overdue.then_some(StepEnd::KeepsChanging),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    /// Returns how and in which second a step ends if one write is repeated in `millis` without being stored.
    fn run(millis: Range<u64>, interval: u64, has_watch: bool, is_as_expected: bool) -> String {
        let (mut writes, mut requested_at) = (RecentWrites::default(), Duration::ZERO);
        let end_at = |tick: u64| {
            let now = Duration::from_millis(tick);
            if millis.contains(&tick) && tick.is_multiple_of(interval) {
                writes.record("patch a", "/a", now);
                requested_at = now;
            }
            let activity = StepActivity {
                requested_at,
                pause_max: QUIET_TIME,
                timeout: Duration::from_secs(15),
                is_as_expected,
                repeated_write: writes.find_loop(has_watch, now),
                ..StepActivity::default()
            };
            Some(match activity.end(now)? {
                StepEnd::RepeatsWrite(_) => format!("loop {}", now.as_secs()),
                end => format!("{end:?} {}", now.as_secs()),
            })
        };
        (0..70_000).step_by(5).find_map(end_at).unwrap()
    }

    #[test]
    fn only_writes_that_do_not_end_are_a_loop() {
        for (millis, interval, has_watch, is_as_expected, expected) in [
            (0..0, 5, true, true, "Settled 0"),
            (0..0, 5, true, false, "TimedOut 15"),
            (0..7_000, 5, true, true, "Settled 7"),
            (0..7_000, 5, true, false, "TimedOut 15"),
            (14_000..16_500, 5, true, false, "TimedOut 17"),
            (0..u64::MAX, 200, true, true, "loop 15"),
            (0..u64::MAX, 400, true, false, "loop 15"),
            (0..u64::MAX, 800, true, false, "TimedOut 15"),
            (0..u64::MAX, 200, false, true, "Settled 2"),
            (0..u64::MAX, 200, false, false, "TimedOut 15"),
            (0..u64::MAX, 5, false, true, "loop 15"),
        ] {
            let found = run(millis.clone(), interval, has_watch, is_as_expected);
            assert_eq!(found, expected, "{millis:?} {interval} {has_watch} {is_as_expected}");
        }
    }

    #[test]
    fn progress_extends_a_step_to_four_timeouts() {
        for (seconds, expected) in [(59, None), (61, Some(StepEnd::KeepsChanging))] {
            let (now, timeout) = (Duration::from_secs(seconds), Duration::from_secs(15));
            let activity = StepActivity { progress_at: now, timeout, ..StepActivity::default() };
            assert_eq!(activity.end(now), expected);
        }
    }

    #[test]
    fn writes_to_objects_with_generated_names_are_counted_separately() {
        let mut writes = RecentWrites::default();
        for path in ["web-x7k2p", "web-b4c5d", "web-x7k2p", "web-x7k2p"] {
            writes.record("patch pods/web-*", path, Duration::ZERO);
        }
        assert_eq!(writes.find_loop(true, Duration::ZERO).unwrap().n_writes, 3);
    }

    #[test]
    fn heartbeat_does_not_extend_the_wait_for_a_retry() {
        for (seconds, expected) in [(14, None), (16, Some(StepEnd::Settled))] {
            let now = Duration::from_secs(seconds);
            let activity = StepActivity {
                progress_at: now - Duration::from_secs(1),
                timeout: Duration::from_secs(15),
                is_as_expected: true,
                awaited_since: Some(Duration::ZERO),
                ..StepActivity::default()
            };
            assert_eq!(activity.end(now), expected);
        }
    }

    #[test]
    fn delayed_events_do_not_keep_a_periodic_operator_from_settling() {
        for (seconds, expected) in [(10, None), (20, Some(StepEnd::Settled))] {
            let [now, written_at, delayed_until, pause_max, timeout] =
                [seconds, seconds - 2, seconds - 1, 2, 15].map(Duration::from_secs);
            let activity = StepActivity {
                progress_at: written_at,
                written_at,
                delayed_until,
                pause_max,
                timeout,
                is_as_expected: true,
                ..StepActivity::default()
            };
            assert_eq!(activity.end(now), expected);
        }
    }
}
