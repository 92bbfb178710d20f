//! A range of durations to sample from, written `20ms..1s` or just `2s` in scenarios.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::rng::SimRng;

/// A uniform distribution from `min` to `max`, inclusive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct DurationRange {
    pub min: Duration,
    pub max: Duration,
}

/// An invalid duration range.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid duration {text:?} ({reason}); expected 250ms, 2s, 5m, 1h, or a range such as 20ms..1s"
)]
pub struct DurationRangeError {
    text: String,
    reason: &'static str,
}

/// Units from largest to smallest. A duration is printed in the first one that divides it.
const UNITS: [(&str, u64); 5] = [
    ("h", 3_600_000_000_000),
    ("m", 60_000_000_000),
    ("s", 1_000_000_000),
    ("ms", 1_000_000),
    ("us", 1_000),
];

impl DurationRange {
    pub const ZERO: DurationRange = DurationRange::exactly(Duration::ZERO);

    pub const fn exactly(time: Duration) -> Self {
        Self { min: time, max: time }
    }

    pub fn between(min: Duration, max: Duration) -> Self {
        Self { min, max: max.max(min) }
    }

    /// Samples a duration. Consumes no random numbers if the range is a single value.
    pub fn sample(&self, rng: &SimRng) -> Duration {
        match u64::try_from((self.max - self.min).as_nanos()).unwrap_or(u64::MAX - 1) {
            0 => self.min,
            width => self.min + Duration::from_nanos(rng.below(width + 1)),
        }
    }
}

/// A century, so that sums of durations cannot overflow a clock.
const DURATION_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// Parses a duration: `90s`, `250ms`, `1.5s`, or a combination such as `1h30m`.
///
/// # Errors
/// The error gives the reason and examples of the syntax.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let reason = |reason| {
        format!(
            "invalid duration {text:?} ({reason}); expected a value like 90s, 2m, 1h30m or 250ms"
        )
    };
    parse_components(text).map_err(reason)
}

fn parse_components(text: &str) -> Result<Duration, &'static str> {
    let mut rest = text.trim();
    if rest == "0" {
        return Ok(Duration::ZERO);
    }
    let mut total = Duration::ZERO;
    loop {
        let end = rest.find(|it: char| !it.is_ascii_digit() && it != '.').unwrap_or(rest.len());
        let (number, tail) = rest.split_at(end);
        let end = tail.find(|it: char| !it.is_ascii_alphabetic()).unwrap_or(tail.len());
        let (unit, tail) = tail.split_at(end);
        let unit = UNITS.iter().find(|it| it.0 == unit).ok_or("the unit is missing or unknown")?;
        let number: f64 = number.parse().map_err(|_| "the number is missing or malformed")?;
        let part = Duration::try_from_secs_f64(number * (unit.1 as f64) / 1e9);
        let sum = part.ok().and_then(|it| total.checked_add(it));
        total = sum.filter(|it| *it <= DURATION_MAX).ok_or("the duration is too long")?;
        rest = tail;
        if rest.is_empty() {
            return Ok(total);
        }
    }
}

/// Formats a duration in the largest exact unit, in the syntax of `parse_duration`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DisplayDuration(pub Duration);

impl fmt::Display for DisplayDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ns = self.0.as_nanos();
        let unit = UNITS.iter().find(|it| ns.is_multiple_of(u128::from(it.1)));
        match unit {
            Some(_) if ns == 0 => f.write_str("0s"),
            Some((unit, unit_ns)) => write!(f, "{}{unit}", ns / u128::from(*unit_ns)),
            None => write!(f, "{}us", ns as f64 / 1e3),
        }
    }
}

impl FromStr for DurationRange {
    type Err = DurationRangeError;

    fn from_str(text: &str) -> Result<Self, DurationRangeError> {
        let invalid = |reason| DurationRangeError { text: text.to_owned(), reason };
        match text.split_once("..") {
            None => Ok(DurationRange::exactly(parse_components(text).map_err(invalid)?)),
            Some((min, max)) => {
                let min = parse_components(min).map_err(invalid)?;
                let max = parse_components(max).map_err(invalid)?;
                if max < min {
                    return Err(invalid("the minimum exceeds the maximum"));
                }
                Ok(DurationRange { min, max })
            }
        }
    }
}

impl fmt::Display for DurationRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.min == self.max {
            true => DisplayDuration(self.min).fmt(f),
            false => write!(f, "{}..{}", DisplayDuration(self.min), DisplayDuration(self.max)),
        }
    }
}

impl TryFrom<String> for DurationRange {
    type Error = DurationRangeError;

    fn try_from(text: String) -> Result<Self, DurationRangeError> {
        text.parse()
    }
}

impl From<DurationRange> for String {
    fn from(range: DurationRange) -> String {
        range.to_string()
    }
}

/// Serializes a single duration in the same syntax, for `#[serde(with)]`.
pub mod time {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::DurationRange;

    pub fn serialize<S: Serializer>(time: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
        DurationRange::exactly(*time).serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
        let range = DurationRange::deserialize(deserializer)?;
        match range.min == range.max {
            true => Ok(range.min),
            false => Err(serde::de::Error::custom("expected a single duration, not a range")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_round_trip_through_text() {
        for text in ["250ms", "20ms..1s", "0s", "90s", "1h", "300us..1ms", "5m..2h", "1h30m"] {
            let range: DurationRange = text.parse().unwrap();
            assert_eq!(range.to_string().parse::<DurationRange>().unwrap(), range, "{text}");
        }
        assert_eq!("90s".parse::<DurationRange>().unwrap().to_string(), "90s");
        assert_eq!("1.5s".parse::<DurationRange>().unwrap().to_string(), "1500ms");
        assert_eq!("0".parse::<DurationRange>().unwrap(), DurationRange::ZERO);
        let json = serde_json::to_string(&DurationRange::exactly(Duration::from_secs(2))).unwrap();
        assert_eq!(json, "\"2s\"");
    }

    #[test]
    fn errors_include_reason_and_example() {
        for (text, reason) in [
            ("5", "unit"),
            ("s", "number"),
            ("2s..1s", "minimum exceeds"),
            ("1e99h", "unit"),
            ("9999999999999999999999h", "too long"),
            ("876001h", "too long"),
            ("", "unit"),
        ] {
            let error = text.parse::<DurationRange>().unwrap_err().to_string();
            assert!(error.contains(reason) && error.contains("20ms..1s"), "{error}");
        }
    }

    #[test]
    fn samples_are_within_range() {
        let rng = SimRng::new(1, "span");
        let range: DurationRange = "10ms..20ms".parse().unwrap();
        assert!((0..200).all(|_| (range.min..=range.max).contains(&range.sample(&rng))));
        let before = rng.next_u64();
        let exact = DurationRange::exactly(Duration::from_secs(1));
        assert_eq!(exact.sample(&SimRng::new(1, "x")), Duration::from_secs(1));
        assert_ne!(before, rng.next_u64());
    }
}
