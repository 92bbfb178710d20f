//! Evaluates a cron schedule in a time zone. The time zone database is bundled, so that all hosts use the same rules.
//!
//! As in Kubernetes, the schedule is matched against local wall-clock time. A time skipped by a daylight saving change
//! is not due on that day, and a repeated time is due twice.

use std::time::Duration;

use jiff::tz::{TimeZone, TimeZoneDatabase};
use kactor_protocol::Timestamp;

use super::{LocalTime, Schedule};

/// Maximum number of UTC offset changes that one search crosses; more than occur in five years. A schedule that needs
/// more has no next time.
const OFFSETS_MAX: usize = 64;

pub struct ZonedSchedule {
    schedule: Schedule,
    zone: TimeZone,
}

/// Looks up a time zone; `None` means UTC.
pub fn find_zone(name: Option<&str>) -> Option<TimeZone> {
    match name {
        None => Some(TimeZone::UTC),
        Some(name) => TimeZoneDatabase::bundled().get(name).ok(),
    }
}

impl ZonedSchedule {
    pub fn new(schedule: Schedule, zone: TimeZone) -> Self {
        Self { schedule, zone }
    }

    /// The first scheduled time after `last`, if there is one in the next few years.
    pub fn next(&self, last: Timestamp) -> Option<Timestamp> {
        if let Schedule::Every { seconds } = self.schedule {
            let interval = Duration::from_secs(u64::try_from(seconds).ok()?);
            return Some(Timestamp::from_seconds(last.seconds()).plus(interval));
        }
        let mut after = i64::try_from(last.seconds()).ok()?;
        // Local time is linear between two offset changes.
        let mut period_start = after;
        for _ in 0..OFFSETS_MAX {
            let offset = self.offset(period_start)?;
            let local = self.schedule.next_after(LocalTime::from_seconds(after + offset))?;
            let next = local.to_seconds() - offset;
            match self.next_offset_change(period_start) {
                Some(change) if change <= next => (period_start, after) = (change, change - 1),
                _ => return u64::try_from(next).ok().map(Timestamp::from_seconds),
            }
        }
        None
    }

    /// The latest scheduled time in `(since, now]`.
    pub fn latest(&self, since: Timestamp, now: Timestamp) -> Option<Timestamp> {
        if let Schedule::Every { seconds } = self.schedule {
            let interval = u64::try_from(seconds).ok()?.max(1);
            let n_intervals = now.since(since).as_secs() / interval;
            return (n_intervals > 0)
                .then(|| since.plus(Duration::from_secs(n_intervals * interval)));
        }
        let mut span = Duration::from_secs(60);
        loop {
            let from = now.minus(span).max(since);
            let (mut latest, mut cursor) = (None, from);
            while let Some(next) = self.next(cursor).filter(|it| *it <= now) {
                (latest, cursor) = (Some(next), next);
            }
            if latest.is_some() || from == since {
                return latest;
            }
            span = span.saturating_mul(2);
        }
    }

    /// Whether there are more than `limit` scheduled times in `(since, now]`.
    pub fn has_more_than(&self, limit: usize, since: Timestamp, now: Timestamp) -> bool {
        let times = std::iter::successors(self.next(since), |it| self.next(*it));
        times.take_while(|it| *it <= now).take(limit + 1).count() > limit
    }

    /// Formats a time with the zone's offset, such as `2027-03-28T03:30:00+02:00`.
    pub fn format_local(&self, time: Timestamp) -> String {
        let seconds = i64::try_from(time.seconds()).unwrap_or(i64::MAX);
        let offset = self.offset(seconds).unwrap_or(0);
        let LocalTime { year, month, day, hour, minute, second } =
            LocalTime::from_seconds(seconds + offset);
        let suffix = match offset.abs() / 60 {
            0 => "Z".to_owned(),
            minutes => {
                let sign = if offset < 0 { '-' } else { '+' };
                format!("{sign}{:02}:{:02}", minutes / 60, minutes % 60)
            }
        };
        format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}{suffix}")
    }

    /// The zone's UTC offset in seconds.
    fn offset(&self, seconds: i64) -> Option<i64> {
        let seconds = jiff::Timestamp::from_second(seconds).ok()?;
        Some(i64::from(self.zone.to_offset(seconds).seconds()))
    }

    fn next_offset_change(&self, after: i64) -> Option<i64> {
        let after = jiff::Timestamp::from_second(after).ok()?;
        self.zone.following(after).next().map(|it| it.timestamp().as_second())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cron;

    fn zoned_schedule(schedule: &str, name: Option<&str>) -> ZonedSchedule {
        ZonedSchedule::new(cron::parse(schedule).unwrap(), find_zone(name).unwrap())
    }

    #[test]
    fn dst_changes_skip_and_repeat_times() {
        for (schedule, after, expected) in [
            // Clocks in New York go from 2:00 to 3:00 on 8 March and from 2:00 to 1:00 on 1 November.
            (
                "30 2 * * *",
                "2026-03-07T12:00:00Z",
                ["2026-03-09T06:30:00Z", "2026-03-10T06:30:00Z"],
            ),
            ("0 * * * *", "2026-03-08T06:00:00Z", ["2026-03-08T07:00:00Z", "2026-03-08T08:00:00Z"]),
            (
                "30 1 * * *",
                "2026-10-31T12:00:00Z",
                ["2026-11-01T05:30:00Z", "2026-11-01T06:30:00Z"],
            ),
            ("0 3 1 1 *", "2026-01-01T08:00:00Z", ["2027-01-01T08:00:00Z", "2028-01-01T08:00:00Z"]),
        ] {
            let zoned = zoned_schedule(schedule, Some("America/New_York"));
            let first = zoned.next(after.parse().unwrap()).unwrap();
            let actual = [first, zoned.next(first).unwrap()].map(|it| it.to_string());
            assert_eq!(actual, expected, "{schedule}");
        }
    }

    #[test]
    fn finds_latest_time_after_long_gap() {
        let parse_time = |text: &str| text.parse::<Timestamp>().unwrap();
        let now = parse_time("2026-05-05T12:34:56Z");
        for (schedule, since, latest) in [
            ("*/5 * * * *", "2020-01-01T00:00:00Z", Some("2026-05-05T12:30:00Z")),
            ("0 0 1 1 *", "2020-01-01T00:00:00Z", Some("2026-01-01T00:00:00Z")),
            ("0 0 1 1 *", "2026-01-01T00:00:00Z", None),
            ("0 0 30 2 *", "2020-01-01T00:00:00Z", None),
            ("@every 1h", "2026-05-05T10:00:10Z", Some("2026-05-05T12:00:10Z")),
        ] {
            let actual = zoned_schedule(schedule, None)
                .latest(parse_time(since), now)
                .map(|it| it.to_string());
            assert_eq!(actual.as_deref(), latest, "{schedule}");
        }
        let hourly = zoned_schedule("0 * * * *", None);
        assert!(hourly.has_more_than(100, parse_time("2026-05-01T07:00:00Z"), now), "101 hours");
        assert!(!hourly.has_more_than(100, parse_time("2026-05-01T08:00:00Z"), now), "100 hours");
    }

    #[test]
    fn formats_times_with_offset() {
        let noon = "2026-07-01T12:00:00Z".parse().unwrap();
        for (name, expected) in [
            (None, "2026-07-01T12:00:00Z"),
            (Some("Europe/Berlin"), "2026-07-01T14:00:00+02:00"),
            (Some("America/St_Johns"), "2026-07-01T09:30:00-02:30"),
        ] {
            assert_eq!(zoned_schedule("@hourly", name).format_local(noon), expected);
        }
        assert!(find_zone(Some("Mars/Olympus")).is_none());
    }
}
