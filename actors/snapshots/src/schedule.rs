//! Computes when a snapshot is due, and when it is overdue.

use std::str::FromStr;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use kactor_protocol::Timestamp;
use kactor_rules::cron::{self, LocalTime, Schedule};

/// The longest sleep. Timers are monotonic, but the schedule follows the wall clock, which may jump.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The longest wait before the first snapshot after a start, and between attempts after a failure.
const DELAY_MAX: Duration = Duration::from_secs(5 * 60);
/// How long a snapshot may be late. It allows for the delay after a start and for a slow upload.
const OVERDUE_AFTER: Duration = Duration::from_secs(30 * 60);

pub fn overdue_after() -> Duration {
    #[cfg(debug_assertions)]
    if let Some(limit) = crate::test_hooks::snapshot_overdue_after() {
        return limit;
    }
    OVERDUE_AFTER
}

/// A cron schedule in UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotSchedule(Schedule);

impl FromStr for SnapshotSchedule {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        ensure!(!text.contains("TZ"), "time zones are not supported; give the schedule in UTC");
        let schedule = Self(cron::parse(text).map_err(|cause| {
            anyhow!("{cause}; expected a cron schedule such as \"0 */12 * * *\" or \"@every 6h\"")
        })?);
        ensure!(schedule.next_after(Timestamp::EPOCH).is_some(), "no date matches this schedule");
        Ok(schedule)
    }
}

impl SnapshotSchedule {
    fn next_after(self, time: Timestamp) -> Option<Timestamp> {
        let next = self.0.next_after(LocalTime::from_seconds(time.seconds().try_into().ok()?))?;
        Some(Timestamp::from_seconds(next.to_seconds().try_into().ok()?))
    }

    /// Returns when the next snapshot is due, given the time of the last one. If `last` is in the future, the clock was
    /// set back, and a snapshot is due now.
    pub fn due_at(self, last: Timestamp, now: Timestamp) -> Option<Timestamp> {
        if last > now { Some(now) } else { self.next_after(last) }
    }

    pub fn is_due(self, last: Timestamp, now: Timestamp) -> bool {
        self.due_at(last, now).is_some_and(|it| it <= now)
    }

    /// Returns how long to wait before checking again, or `None` if a snapshot is due.
    pub fn wait(self, last: Timestamp, now: Timestamp) -> Option<Duration> {
        let wait = self.due_at(last, now).map_or(CLOCK_CHECK_INTERVAL, |it| it.since(now));
        (!wait.is_zero()).then(|| wait.min(CLOCK_CHECK_INTERVAL))
    }

    /// A host that has just started is not overdue, because it has not had the time to catch up.
    pub(super) fn is_overdue(self, last: Timestamp, now: Timestamp, uptime: Duration) -> bool {
        uptime > overdue_after()
            && self.due_at(last, now).is_some_and(|it| now.since(it) > overdue_after())
    }

    /// How long to wait after startup or after a failed snapshot. At startup, a snapshot would slow down the recovery
    /// of pods.
    pub fn delay(self, now: Timestamp) -> Duration {
        let next = self.next_after(now);
        let interval = next.and_then(|it| Some(self.next_after(it)?.since(it)));
        interval.map_or(DELAY_MAX, |it| it.min(DELAY_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(time: &str) -> Timestamp {
        format!("2026-01-{time}:00Z").parse().unwrap()
    }

    #[test]
    fn waits_until_due_but_keeps_checking_the_clock() {
        let schedule: SnapshotSchedule = "0 * * * *".parse().unwrap();
        for (last, now, expected) in [
            (0, 1, Some(60)),
            (0, 3590, Some(10)),
            (0, 3600, None),
            (0, 9999, None),
            (50, 10, None),
        ] {
            let wait = schedule.wait(Timestamp::from_seconds(last), Timestamp::from_seconds(now));
            assert_eq!(wait, expected.map(Duration::from_secs), "{last} {now}");
        }
    }

    #[test]
    fn snapshot_becomes_due_and_then_overdue() {
        let schedule: SnapshotSchedule = "0 */12 * * *".parse().unwrap();
        for (last, now, uptime_minutes, expected) in [
            ("01T00:00", "01T11:59", 600, (false, false)),
            ("01T00:00", "01T12:00", 600, (true, false)),
            ("01T00:00", "01T12:30", 600, (true, false)),
            ("01T00:00", "01T12:31", 600, (true, true)),
            ("01T00:00", "09T08:00", 1, (true, false)),
            ("01T00:00", "09T08:00", 31, (true, true)),
            ("09T00:00", "01T08:00", 600, (true, false)),
        ] {
            let uptime = Duration::from_secs(uptime_minutes * 60);
            let is_overdue = schedule.is_overdue(at(last), at(now), uptime);
            assert_eq!((schedule.is_due(at(last), at(now)), is_overdue), expected, "{last} {now}");
        }
    }

    #[test]
    fn delay_is_at_most_one_interval() {
        for (text, seconds) in [("0 */12 * * *", 300), ("* * * * *", 60), ("@every 2s", 2)] {
            let schedule: SnapshotSchedule = text.parse().unwrap();
            assert_eq!(schedule.delay(at("01T11:59")).as_secs(), seconds, "{text}");
        }
    }

    #[test]
    fn rejects_invalid_schedules() {
        for (text, expected) in
            [("daily", "such as"), ("0 0 30 2 *", "no date"), ("TZ=CET 0 0 * * *", "UTC")]
        {
            let error = text.parse::<SnapshotSchedule>().unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
