//! CronJob schedules: parses cron expressions and computes the next matching local time.
//!
//! This is pure calendar arithmetic. `ZonedSchedule` adds the time zone.
//!
//! Syntax and errors follow Kubernetes: five fields from minute to weekday with lists, ranges, steps and English names,
//! or a descriptor such as `@hourly` or `@every 90m`. A time zone in the schedule is rejected, because CronJobs have a
//! `timeZone` field.

use jiff::SignedDuration;
use jiff::civil::Date;

mod error;
mod zoned;

pub use error::{CronError, DurationError};
pub use zoned::{ZonedSchedule, find_zone};

const DAY_SECONDS: i64 = 24 * 60 * 60;
const DAY_MINUTES: i64 = 24 * 60;
const EPOCH: Date = Date::constant(1970, 1, 1);
/// The Gregorian calendar repeats every 400 years. jiff's dates stop at the year 9999, so complete 400-year cycles are
/// counted separately.
const CYCLE_YEARS: i64 = 400;
const CYCLE_SECONDS: i64 = 146_097 * DAY_SECONDS;
/// A schedule with no match within five years never matches, for example February 30.
const DAYS_AHEAD_MAX: i64 = 5 * 366;

/// A wall-clock date and time, from year 1 onward.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LocalTime {
    pub year: i64,
    /// 1 to 12.
    pub month: i64,
    /// 1 to 31.
    pub day: i64,
    pub hour: i64,
    pub minute: i64,
    pub second: i64,
}

impl LocalTime {
    /// Converts seconds since 1970-01-01 00:00:00 local time.
    pub fn from_seconds(seconds: i64) -> Self {
        let in_cycle = SignedDuration::from_secs(seconds.rem_euclid(CYCLE_SECONDS));
        let time = EPOCH.at(0, 0, 0, 0).saturating_add(in_cycle);
        Self {
            year: i64::from(time.year()) + seconds.div_euclid(CYCLE_SECONDS) * CYCLE_YEARS,
            month: time.month().into(),
            day: time.day().into(),
            hour: time.hour().into(),
            minute: time.minute().into(),
            second: time.second().into(),
        }
    }

    /// The inverse of `from_seconds`.
    pub fn to_seconds(self) -> i64 {
        let years = self.year - i64::from(EPOCH.year());
        let year = EPOCH.year() + years.rem_euclid(CYCLE_YEARS) as i16;
        let month = Date::new(year, self.month as i8, 1).expect("the month is between 1 and 12");
        let in_month =
            (self.day - 1) * DAY_SECONDS + self.hour * 3600 + self.minute * 60 + self.second;
        years.div_euclid(CYCLE_YEARS) * CYCLE_SECONDS
            + month.duration_since(EPOCH).as_secs()
            + in_month
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Schedule {
    Calendar(CronSpec),
    /// A fixed interval after the previous run, at least one second.
    Every {
        seconds: i64,
    },
}

/// A parsed cron expression, with one bitset of matching values per field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CronSpec {
    minutes: u64,
    hours: u64,
    days: u64,
    months: u64,
    weekdays: u64,
    /// Whether the day of the month or the weekday is `*`, so that only the other field applies. If both are
    /// restricted, a date needs to match only one of them.
    has_wildcard_day: bool,
}

impl Schedule {
    /// The first matching time after `last`, to the second, or `None` if there is none within five years.
    pub fn next_after(&self, last: LocalTime) -> Option<LocalTime> {
        match self {
            Self::Every { seconds } => Some(LocalTime::from_seconds(last.to_seconds() + seconds)),
            Self::Calendar(it) => it.next_after(last),
        }
    }
}

impl CronSpec {
    fn next_after(&self, last: LocalTime) -> Option<LocalTime> {
        let first_minute = last.to_seconds().div_euclid(60) + 1;
        let first_day = first_minute.div_euclid(DAY_MINUTES);
        for day in first_day..first_day + DAYS_AHEAD_MAX {
            if !self.matches_day(day) {
                continue;
            }
            let midnight = day * DAY_MINUTES;
            let is_match =
                |it: &i64| has_bit(self.hours, it / 60) && has_bit(self.minutes, it % 60);
            let from = (first_minute - midnight).max(0);
            if let Some(minute) = (from..DAY_MINUTES).find(is_match) {
                return Some(LocalTime::from_seconds((midnight + minute) * 60));
            }
        }
        None
    }

    /// `day` counts from 1970-01-01, which was a Thursday.
    fn matches_day(&self, day: i64) -> bool {
        let date = LocalTime::from_seconds(day * DAY_SECONDS);
        let matches_day = has_bit(self.days, date.day);
        let matches_weekday = has_bit(self.weekdays, (day + 4).rem_euclid(7));
        has_bit(self.months, date.month)
            && match self.has_wildcard_day {
                true => matches_day && matches_weekday,
                false => matches_day || matches_weekday,
            }
    }
}

fn has_bit(bits: u64, value: i64) -> bool {
    (bits >> value) & 1 == 1
}

/// Parses a schedule.
pub fn parse(text: &str) -> Result<Schedule, CronError> {
    if text.contains("TZ") {
        return Err(CronError::TimeZone);
    }
    if text.is_empty() {
        return Err(CronError::Empty);
    }
    if text.starts_with('@') {
        return parse_descriptor(text);
    }
    let fields: Vec<&str> = text.split_whitespace().collect();
    let [minutes, hours, days, months, weekdays] = fields.as_slice() else {
        let fields = fields.into_iter().map(str::to_owned).collect();
        return Err(CronError::FieldCount { fields });
    };
    let (minutes, _) = parse_field(minutes, &MINUTES)?;
    let (hours, _) = parse_field(hours, &HOURS)?;
    let (days, is_every_day) = parse_field(days, &DAYS)?;
    let (months, _) = parse_field(months, &MONTHS)?;
    let (weekdays, is_every_weekday) = parse_field(weekdays, &WEEKDAYS)?;
    let has_wildcard_day = is_every_day || is_every_weekday;
    Ok(Schedule::Calendar(CronSpec { minutes, hours, days, months, weekdays, has_wildcard_day }))
}

fn parse_descriptor(text: &str) -> Result<Schedule, CronError> {
    match text {
        "@yearly" | "@annually" => parse("0 0 1 1 *"),
        "@monthly" => parse("0 0 1 * *"),
        "@weekly" => parse("0 0 * * 0"),
        "@daily" | "@midnight" => parse("0 0 * * *"),
        "@hourly" => parse("0 * * * *"),
        _ => match text.strip_prefix("@every ") {
            None => Err(CronError::UnknownDescriptor { text: text.to_owned() }),
            Some(interval) => match parse_seconds(interval) {
                Ok(seconds) => Ok(Schedule::Every { seconds: seconds.max(1) }),
                Err(source) => Err(CronError::InvalidInterval { text: text.to_owned(), source }),
            },
        },
    }
}

/// The valid values of a field. The first name corresponds to `min`.
struct FieldBounds {
    min: i64,
    max: i64,
    names: &'static [&'static str],
}

const MINUTES: FieldBounds = FieldBounds { min: 0, max: 59, names: &[] };
const HOURS: FieldBounds = FieldBounds { min: 0, max: 23, names: &[] };
const DAYS: FieldBounds = FieldBounds { min: 1, max: 31, names: &[] };
const MONTHS: FieldBounds = FieldBounds {
    min: 1,
    max: 12,
    names: &["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"],
};
const WEEKDAYS: FieldBounds =
    FieldBounds { min: 0, max: 6, names: &["sun", "mon", "tue", "wed", "thu", "fri", "sat"] };

/// Returns the bitset of matching values, and whether the field is the wildcard `*` (`*/2` is not).
fn parse_field(text: &str, bounds: &FieldBounds) -> Result<(u64, bool), CronError> {
    let (mut bits, mut is_wildcard) = (0_u64, false);
    for part in text.split(',').filter(|it| !it.is_empty()) {
        let (range_bits, range_is_wildcard) = parse_range(part, bounds)?;
        bits |= range_bits;
        is_wildcard |= range_is_wildcard;
    }
    Ok((bits, is_wildcard))
}

/// Parses `5`, `1-5`, `1-5/2`, `*` or `*/2`. `5/2` ranges from 5 to the maximum.
fn parse_range(text: &str, bounds: &FieldBounds) -> Result<(u64, bool), CronError> {
    let range_and_step: Vec<&str> = text.split('/').collect();
    let limits: Vec<&str> = range_and_step[0].split('-').collect();
    let is_wildcard = matches!(limits[0], "*" | "?");
    let (start, mut end) = match limits.as_slice() {
        _ if is_wildcard => (bounds.min, bounds.max),
        [value] => {
            let value = parse_value(value, bounds)?;
            (value, value)
        }
        [first, last] => (parse_value(first, bounds)?, parse_value(last, bounds)?),
        _ => return Err(CronError::TooManyHyphens { text: text.to_owned() }),
    };
    let step = match range_and_step.as_slice() {
        [_] => 1,
        [_, step] => {
            if limits.len() == 1 {
                end = bounds.max;
            }
            parse_number(step)?
        }
        _ => return Err(CronError::TooManySlashes { text: text.to_owned() }),
    };
    let (min, max) = (bounds.min, bounds.max);
    if start < min {
        return Err(CronError::BelowMinimum { start, min, text: text.to_owned() });
    }
    if end > max {
        return Err(CronError::AboveMaximum { end, max, text: text.to_owned() });
    }
    if start > end {
        return Err(CronError::ReversedRange { start, end, text: text.to_owned() });
    }
    if step == 0 {
        return Err(CronError::ZeroStep { text: text.to_owned() });
    }
    let matching = (start..=end).filter(|it| (it - start) % step == 0);
    let bits = matching.fold(0_u64, |bits, it| bits | (1_u64 << it));
    Ok((bits, is_wildcard && step == 1))
}

fn parse_value(text: &str, bounds: &FieldBounds) -> Result<i64, CronError> {
    let name = text.to_ascii_lowercase();
    match (bounds.min..).zip(bounds.names).find(|(_, it)| **it == name) {
        Some((value, _)) => Ok(value),
        None => parse_number(text),
    }
}

fn parse_number(text: &str) -> Result<i64, CronError> {
    match text.parse::<i64>() {
        Ok(number) if number < 0 => Err(CronError::Negative { number, text: text.to_owned() }),
        Ok(number) => Ok(number),
        Err(error) => Err(CronError::InvalidNumber { text: text.to_owned(), kind: *error.kind() }),
    }
}

/// Parses a Go duration (`1h30m`, `90s`, `1.5h`) into whole seconds.
fn parse_seconds(text: &str) -> Result<i64, DurationError> {
    let invalid = || DurationError::Invalid { text: text.to_owned() };
    let is_negative = text.starts_with('-');
    let mut rest = text.strip_prefix(['-', '+']).unwrap_or(text);
    if rest == "0" {
        return Ok(0);
    }
    if rest.is_empty() {
        return Err(invalid());
    }
    let is_digit = |it: char| it.is_ascii_digit() || it == '.';
    let mut nanos = 0_i64;
    while !rest.is_empty() {
        let number_end = rest.find(|it: char| !is_digit(it)).unwrap_or(rest.len());
        let (number, after) = rest.split_at(number_end);
        let (unit, after) = after.split_at(after.find(is_digit).unwrap_or(after.len()));
        let (integer_part, fraction) = number.split_once('.').unwrap_or((number, ""));
        if (integer_part.is_empty() && fraction.is_empty()) || fraction.contains('.') {
            return Err(invalid());
        }
        let unit_nanos = match unit {
            "h" => 3_600_000_000_000,
            "m" => 60_000_000_000,
            "s" => 1_000_000_000,
            "ms" => 1_000_000,
            "us" | "µs" | "μs" => 1000,
            "ns" => 1,
            "" => return Err(DurationError::MissingUnit { text: text.to_owned() }),
            _ => {
                let (unit, text) = (unit.to_owned(), text.to_owned());
                return Err(DurationError::UnknownUnit { unit, text });
            }
        };
        let mut sum = match integer_part {
            "" => Some(0),
            _ => integer_part.parse::<i64>().ok().and_then(|it| it.checked_mul(unit_nanos)),
        };
        let mut digit_nanos = unit_nanos;
        for digit in fraction.bytes() {
            digit_nanos /= 10;
            sum = sum.and_then(|it| it.checked_add(i64::from(digit - b'0') * digit_nanos));
        }
        nanos = sum.and_then(|it| it.checked_add(nanos)).ok_or_else(invalid)?;
        rest = after;
    }
    let seconds = nanos / 1_000_000_000;
    Ok(if is_negative { -seconds } else { seconds })
}

#[cfg(test)]
mod tests;
