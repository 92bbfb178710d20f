//! Durations and instants as Go reads and prints them.
//!
//! The calendar is the proleptic Gregorian one, years 1 to 9999, computed with Howard Hinnant's
//! `days_from_civil` and its inverse.

use std::fmt;

pub(crate) use kactor_quantity::duration::nanos as parse_duration;

use jiff::Timestamp;
use jiff::tz::TimeZoneDatabase;

const SECOND: i128 = 1_000_000_000;
const DAY: i128 = 86_400 * SECOND;
/// 0001-01-01T00:00:00Z and the last nanosecond of year 9999.
const MOMENT_MIN: i128 = -62_135_596_800 * SECOND;
const MOMENT_MAX: i128 = 253_402_300_800 * SECOND - 1;

/// Nanoseconds since 1970 in UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(i128);

/// What a clock and a calendar show.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Civil {
    pub(crate) year: i64,
    /// From 1.
    pub(crate) month: i64,
    /// From 1.
    pub(crate) day: i64,
    /// From 0.
    pub(crate) day_of_year: i64,
    /// From 0, which is Sunday.
    pub(crate) weekday: i64,
    pub(crate) hour: i64,
    pub(crate) minute: i64,
    pub(crate) second: i64,
    pub(crate) nanosecond: i64,
}

impl Moment {
    pub(crate) fn new(nanos: i128) -> Option<Moment> {
        (MOMENT_MIN..=MOMENT_MAX).contains(&nanos).then_some(Moment(nanos))
    }

    pub(crate) fn nanos(self) -> i128 {
        self.0
    }

    /// Seconds that the clocks of a place such as `Europe/Berlin` are ahead of UTC at this instant.
    pub(crate) fn offset_in(self, place: &str) -> Option<i64> {
        let zone = TimeZoneDatabase::bundled().get(place).ok().filter(|it| !it.is_unknown())?;
        // The database ends a day before the year 9999 does.
        let second = i64::try_from(self.0.div_euclid(SECOND)).ok()?;
        let at = Timestamp::from_second(second).unwrap_or(Timestamp::MAX);
        Some(zone.to_offset(at).seconds().into())
    }

    /// RFC 3339: `2026-01-02T03:04:05.678Z`, with any offset.
    pub(crate) fn parse(text: &str) -> Option<Moment> {
        let bytes = text.as_bytes();
        if !text.is_ascii() || bytes.len() < 20 || bytes.len() > 64 {
            return None;
        }
        if !matches!(bytes[10], b'T' | b't') || bytes[13] != b':' || bytes[16] != b':' {
            return None;
        }
        let date = Self::parse_date(&text[..10])?;
        let hour = digits(&text[11..13], 0, 23)?;
        let minute = digits(&text[14..16], 0, 59)?;
        let second = digits(&text[17..19], 0, 59)?;
        let mut rest = &text[19..];
        let mut nanos: i128 = 0;
        if let Some(fraction) = rest.strip_prefix('.') {
            let len = fraction.bytes().take_while(u8::is_ascii_digit).count();
            if len == 0 {
                return None;
            }
            let kept = &fraction[..len.min(9)];
            nanos = format!("{kept:0<9}").parse().ok()?;
            rest = &fraction[len..];
        }
        let offset = offset_seconds(rest)?;
        let seconds = i128::from(hour * 3600 + minute * 60 + second - offset);
        Moment::new(date.0 + seconds * SECOND + nanos)
    }

    /// `2026-01-02`, at midnight in UTC.
    pub(crate) fn parse_date(text: &str) -> Option<Moment> {
        let bytes = text.as_bytes();
        if !text.is_ascii() || bytes.len() != 10 || bytes[4] != b'-' || bytes[7] != b'-' {
            return None;
        }
        let year = digits(&text[..4], 1, 9999)?;
        let month = digits(&text[5..7], 1, 12)?;
        let day = digits(&text[8..], 1, days_in_month(year, month))?;
        Moment::new(i128::from(days_from_civil(year, month, day)) * DAY)
    }

    pub(crate) fn civil(self, offset_seconds: i64) -> Civil {
        let local = self.0 + i128::from(offset_seconds) * SECOND;
        let (days, rest) = (local.div_euclid(DAY) as i64, local.rem_euclid(DAY));
        let (year, month, day) = civil_from_days(days);
        let seconds = (rest / SECOND) as i64;
        Civil {
            year,
            month,
            day,
            day_of_year: days - days_from_civil(year, 1, 1),
            weekday: (days + 4).rem_euclid(7), // 1970 began on a Thursday.
            hour: seconds / 3600,
            minute: seconds / 60 % 60,
            second: seconds % 60,
            nanosecond: (rest % SECOND) as i64,
        }
    }
}

/// RFC 3339 with as many digits of a fraction as it needs.
impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let it = self.civil(0);
        write!(f, "{:04}-{:02}-{:02}T", it.year, it.month, it.day)?;
        write!(f, "{:02}:{:02}:{:02}", it.hour, it.minute, it.second)?;
        if it.nanosecond != 0 {
            let fraction = format!("{:09}", it.nanosecond);
            write!(f, ".{}", fraction.trim_end_matches('0'))?;
        }
        f.write_str("Z")
    }
}

fn digits(text: &str, min: i64, max: i64) -> Option<i64> {
    let all = text.bytes().all(|it| it.is_ascii_digit());
    let value: i64 = text.parse().ok().filter(|_| all)?;
    (min..=max).contains(&value).then_some(value)
}

/// `Z`, `+02:00`, also `02:00` as CEL's time zones have it.
pub(crate) fn offset_seconds(text: &str) -> Option<i64> {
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
    Some(sign * (digits(hours, 0, 23)? * 3600 + digits(minutes, 0, 59)? * 60))
}

fn days_in_month(year: i64, month: i64) -> i64 {
    let is_leap = (year % 4 == 0 && year % 100 != 0) || year % 400 == 0;
    match month {
        2 if is_leap => 29,
        2 => 28,
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    }
}

fn days_from_civil(year: i64, month: i64, day: i64) -> i64 {
    let year = if month <= 2 { year - 1 } else { year };
    let era = year.div_euclid(400);
    let year_of_era = year.rem_euclid(400);
    let day_of_year = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;
    let day_of_era = year_of_era * 365 + year_of_era / 4 - year_of_era / 100 + day_of_year;
    era * 146_097 + day_of_era - 719_468
}

fn civil_from_days(days: i64) -> (i64, i64, i64) {
    let days = days + 719_468;
    let era = days.div_euclid(146_097);
    let day_of_era = days.rem_euclid(146_097);
    let year_of_era =
        (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let shifted = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * shifted + 2) / 5 + 1;
    let month = if shifted < 10 { shifted + 3 } else { shifted - 9 };
    let year = year_of_era + era * 400 + i64::from(month <= 2);
    (year, month, day)
}

/// Seconds, as cel-go prints durations: `5400s`, `0.5s`.
pub(crate) fn print_duration(nanos: i64) -> String {
    let (sign, size) = (if nanos < 0 { "-" } else { "" }, nanos.unsigned_abs());
    let (seconds, fraction) = (size / 1_000_000_000, size % 1_000_000_000);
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
    fn moments_are_read_and_printed() {
        for (given, printed) in [
            ("1970-01-01T00:00:00Z", Some("1970-01-01T00:00:00Z")),
            ("2024-02-29T23:59:59.120Z", Some("2024-02-29T23:59:59.12Z")),
            ("2026-01-01T00:30:00+01:00", Some("2025-12-31T23:30:00Z")),
            ("1600-03-01T00:00:00Z", Some("1600-03-01T00:00:00Z")),
            ("9999-12-31T23:59:59.999999999Z", Some("9999-12-31T23:59:59.999999999Z")),
            ("0001-01-01T00:00:00+01:00", None),
            ("2023-02-29T00:00:00Z", None),
            ("2023-01-01T24:00:00Z", None),
            ("2023-01-01 00:00:00Z", None),
            ("2023-01-01T00:00:00", None),
        ] {
            let found = Moment::parse(given).map(|it| it.to_string());
            assert_eq!(found.as_deref(), printed, "{given}");
        }
        let day = Moment::parse_date("2026-03-01").expect("a date").civil(0);
        assert_eq!((day.day_of_year, day.weekday), (59, 0), "a Sunday");
    }

    #[test]
    fn durations_are_read_and_printed() {
        for (given, printed) in [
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
            assert_eq!(parse_duration(given).map(print_duration).as_deref(), printed, "{given}");
        }
    }
}
