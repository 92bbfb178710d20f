//! Parses and formats durations and timestamps as Go does.
//!
//! Uses the proleptic Gregorian calendar for years 1 to 9999. The calendar comes from jiff, but the text is parsed
//! here, because jiff also accepts formats that Go does not.

use std::cmp::Ordering;
use std::fmt;

pub(crate) use kactor_quantity::duration::parse_nanos as parse_duration;

use jiff::civil::Date;
use jiff::tz::TimeZoneDatabase;
use jiff::{SignedDuration, Timestamp};

const SECOND: i128 = 1_000_000_000;
const DAY: i128 = 86_400 * SECOND;
const EPOCH: Date = Date::constant(1970, 1, 1);
/// The calendar, including its weekdays, repeats after 400 years, which have this many days.
const CYCLE_DAYS: i64 = 146_097;
/// 0001-01-01T00:00:00Z and the last nanosecond of year 9999.
const TIMESTAMP_MIN: i128 = -62_135_596_800 * SECOND;
const TIMESTAMP_MAX: i128 = 253_402_300_800 * SECOND - 1;

/// A timestamp. Its UTC offset affects only how it is printed.
#[derive(Debug, Clone, Copy)]
pub struct CelTimestamp {
    /// Nanoseconds since the Unix epoch.
    nanos: i128,
    offset_seconds: i64,
}

impl Ord for CelTimestamp {
    fn cmp(&self, other: &Self) -> Ordering {
        self.nanos.cmp(&other.nanos)
    }
}

impl PartialOrd for CelTimestamp {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for CelTimestamp {
    fn eq(&self, other: &Self) -> bool {
        self.nanos == other.nanos
    }
}

impl Eq for CelTimestamp {}

/// A calendar date and wall-clock time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CivilTime {
    pub(crate) year: i64,
    /// Starts at 1.
    pub(crate) month: i64,
    /// Starts at 1.
    pub(crate) day: i64,
    /// Starts at 0.
    pub(crate) day_of_year: i64,
    /// 0 is Sunday.
    pub(crate) weekday: i64,
    pub(crate) hour: i64,
    pub(crate) minute: i64,
    pub(crate) second: i64,
    pub(crate) nanosecond: i64,
}

impl CelTimestamp {
    pub(crate) fn new(nanos: i128) -> Option<CelTimestamp> {
        (TIMESTAMP_MIN..=TIMESTAMP_MAX)
            .contains(&nanos)
            .then_some(CelTimestamp { nanos, offset_seconds: 0 })
    }

    /// Adds nanoseconds, keeping the offset. Returns `None` if the result is out of range.
    pub(crate) fn plus(self, nanos: i128) -> Option<CelTimestamp> {
        CelTimestamp::new(self.nanos + nanos).map(|it| CelTimestamp { nanos: it.nanos, ..self })
    }

    pub(crate) fn nanos(self) -> i128 {
        self.nanos
    }

    /// The UTC offset in seconds of a time zone such as `Europe/Berlin` at this instant.
    pub(crate) fn offset_in(self, zone_name: &str) -> Option<i64> {
        let zone = TimeZoneDatabase::bundled().get(zone_name).ok().filter(|it| !it.is_unknown())?;
        // jiff's range ends a day before the end of year 9999.
        let second = i64::try_from(self.nanos.div_euclid(SECOND)).ok()?;
        let instant = Timestamp::from_second(second).unwrap_or(Timestamp::MAX);
        Some(zone.to_offset(instant).seconds().into())
    }

    /// Parses RFC 3339 with any offset, such as `2026-01-02T03:04:05.678Z`.
    pub(crate) fn parse(text: &str) -> Option<CelTimestamp> {
        let bytes = text.as_bytes();
        if !text.is_ascii() || bytes.len() < 20 || bytes.len() > 64 {
            return None;
        }
        if !matches!(bytes[10], b'T' | b't') || bytes[13] != b':' || bytes[16] != b':' {
            return None;
        }
        let date = Self::parse_date(&text[..10])?;
        let hour = parse_digits(&text[11..13], 0, 23)?;
        let minute = parse_digits(&text[14..16], 0, 59)?;
        let second = parse_digits(&text[17..19], 0, 59)?;
        let mut rest = &text[19..];
        let mut nanos: i128 = 0;
        if let Some(fraction) = rest.strip_prefix('.') {
            let len = fraction.bytes().take_while(u8::is_ascii_digit).count();
            if len == 0 {
                return None;
            }
            let significant = &fraction[..len.min(9)];
            nanos = format!("{significant:0<9}").parse().ok()?;
            rest = &fraction[len..];
        }
        // `UTC` and an offset without a sign are valid only as time zone arguments.
        if !rest.starts_with(['Z', 'z', '+', '-']) {
            return None;
        }
        let offset = parse_offset_seconds(rest)?;
        let seconds = i128::from(hour * 3600 + minute * 60 + second - offset);
        CelTimestamp { offset_seconds: offset, ..date }.plus(seconds * SECOND + nanos)
    }

    /// Parses a date such as `2026-01-02` as midnight UTC.
    pub(crate) fn parse_date(text: &str) -> Option<CelTimestamp> {
        let bytes = text.as_bytes();
        if !text.is_ascii() || bytes.len() != 10 || bytes[4] != b'-' || bytes[7] != b'-' {
            return None;
        }
        let year = parse_digits(&text[..4], 1, 9999)?;
        let month = parse_digits(&text[5..7], 1, 12)?;
        let day = parse_digits(&text[8..], 1, 31)?;
        let date = Date::new(year as i16, month as i8, day as i8).ok()?;
        CelTimestamp::new(date.duration_since(EPOCH).as_nanos())
    }

    pub(crate) fn civil(self, offset_seconds: i64) -> CivilTime {
        let local = self.nanos + i128::from(offset_seconds) * SECOND;
        let (days, rest) = (local.div_euclid(DAY) as i64, local.rem_euclid(DAY));
        // An offset can reach the year 10000, which jiff does not support, so complete 400-year cycles are counted
        // separately.
        let date =
            EPOCH.saturating_add(SignedDuration::from_hours(days.rem_euclid(CYCLE_DAYS) * 24));
        let seconds = (rest / SECOND) as i64;
        CivilTime {
            year: i64::from(date.year()) + days.div_euclid(CYCLE_DAYS) * 400,
            month: date.month().into(),
            day: date.day().into(),
            day_of_year: i64::from(date.day_of_year()) - 1,
            weekday: date.weekday().to_sunday_zero_offset().into(),
            hour: seconds / 3600,
            minute: seconds / 60 % 60,
            second: seconds % 60,
            nanosecond: (rest % SECOND) as i64,
        }
    }
}

/// Formats as RFC 3339, without trailing zeros in the fraction.
impl fmt::Display for CelTimestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let civil = self.civil(self.offset_seconds);
        write!(f, "{:04}-{:02}-{:02}T", civil.year, civil.month, civil.day)?;
        write!(f, "{:02}:{:02}:{:02}", civil.hour, civil.minute, civil.second)?;
        if civil.nanosecond != 0 {
            let fraction = format!("{:09}", civil.nanosecond);
            write!(f, ".{}", fraction.trim_end_matches('0'))?;
        }
        let (sign, minutes) =
            (if self.offset_seconds < 0 { '-' } else { '+' }, self.offset_seconds.abs() / 60);
        match minutes {
            0 => f.write_str("Z"),
            _ => write!(f, "{sign}{:02}:{:02}", minutes / 60, minutes % 60),
        }
    }
}

fn parse_digits(text: &str, min: i64, max: i64) -> Option<i64> {
    let is_all_digits = text.bytes().all(|it| it.is_ascii_digit());
    let value: i64 = text.parse().ok().filter(|_| is_all_digits)?;
    (min..=max).contains(&value).then_some(value)
}

/// Parses an offset: `Z`, `+02:00`, or `02:00` as in CEL's time zone arguments.
pub(crate) fn parse_offset_seconds(text: &str) -> Option<i64> {
    if matches!(text, "Z" | "z" | "UTC") {
        return Some(0);
    }
    let (sign, rest) = match text.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    let (hours, minutes) = rest.split_once(':')?;
    if hours.len() != 2 || minutes.len() != 2 {
        return None;
    }
    Some(sign * (parse_digits(hours, 0, 23)? * 3600 + parse_digits(minutes, 0, 59)? * 60))
}

/// Formats a duration in seconds, as cel-go does: `5400s` or `0.5s`.
pub(crate) fn format_duration(nanos: i64) -> String {
    let (sign, magnitude) = (if nanos < 0 { "-" } else { "" }, nanos.unsigned_abs());
    let (seconds, fraction) = (magnitude / 1_000_000_000, magnitude % 1_000_000_000);
    if fraction == 0 {
        return format!("{sign}{seconds}s");
    }
    let fraction = format!("{fraction:09}");
    format!("{sign}{seconds}.{}s", fraction.trim_end_matches('0'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_formats_timestamps() {
        for (input, printed) in [
            ("1970-01-01T00:00:00Z", Some("1970-01-01T00:00:00Z")),
            ("2024-02-29T23:59:59.120Z", Some("2024-02-29T23:59:59.12Z")),
            ("2026-01-01T00:30:00+01:00", Some("2026-01-01T00:30:00+01:00")),
            ("1600-03-01T00:00:00Z", Some("1600-03-01T00:00:00Z")),
            ("9999-12-31T23:59:59.999999999Z", Some("9999-12-31T23:59:59.999999999Z")),
            ("0001-01-01T00:00:00+01:00", None),
            ("2023-02-29T00:00:00Z", None),
            ("2023-01-01T24:00:00Z", None),
            ("2023-01-01 00:00:00Z", None),
            ("2023-01-01T00:00:00", None),
            ("2026-01-01T00:00:00-02:30", Some("2026-01-01T00:00:00-02:30")),
            ("2026-01-01T00:00:00UTC", None),
            ("2026-01-01T00:00:00.5UTC", None),
            ("2026-01-01T00:00:0002:00", None),
            ("2026-01-01T00:00:00+0200", None),
        ] {
            let actual = CelTimestamp::parse(input).map(|it| it.to_string());
            assert_eq!(actual.as_deref(), printed, "{input}");
        }
        let day = CelTimestamp::parse_date("2026-03-01").expect("a date").civil(0);
        assert_eq!((day.day_of_year, day.weekday), (59, 0), "a Sunday");
        let last = CelTimestamp::parse("9999-12-31T23:00:00Z").expect("a time").civil(7200);
        assert_eq!((last.year, last.month, last.day, last.hour), (10_000, 1, 1, 1));
    }

    #[test]
    fn parses_and_formats_durations() {
        for (input, printed) in [
            ("0", Some("0s")),
            ("1h30m", Some("5400s")),
            ("-1.5s", Some("-1.5s")),
            ("1ms", Some("0.001s")),
            (".5h", Some("1800s")),
            ("2562047h", Some("9223369200s")),
            ("2562048h", None),
            ("1", None),
            ("1d", None),
            ("s", None),
            ("1.2.3s", None),
            ("", None),
        ] {
            assert_eq!(parse_duration(input).map(format_duration).as_deref(), printed, "{input}");
        }
    }
}
