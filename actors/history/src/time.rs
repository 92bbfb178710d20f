//! Parses the durations and timestamps of flags such as `--ttl`, `--at` and `--since`.

use std::time::Duration;

use kactor_api::parse_go_duration;
use kactor_protocol::Timestamp;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TimeError {
    #[error("expected a duration such as 90s, 10m, 1h30m or 7d")]
    InvalidDuration,
    #[error("expected an age such as 90s, 10m or 1h30m, or a time such as 2026-11-21T12:00:00Z")]
    InvalidTime,
}

/// Parses a Go duration, or a whole number of days.
pub fn parse_duration(text: &str) -> Result<Duration, TimeError> {
    let duration = match text.strip_suffix('d') {
        _ if text.starts_with('-') => None,
        // A number without a unit is ambiguous.
        _ if text != "0" && text.ends_with(|it: char| it.is_ascii_digit()) => None,
        Some(days) => {
            days.parse::<u16>().ok().map(|it| Duration::from_secs(86_400) * u32::from(it))
        }
        None => parse_go_duration(text),
    };
    duration.ok_or(TimeError::InvalidDuration)
}

/// Like [`parse_duration`], but a number without a unit means seconds.
pub fn parse_duration_or_seconds(text: &str) -> Result<Duration, TimeError> {
    parse_go_duration(text).map_or_else(|| parse_duration(text), Ok)
}

/// Parses an age or an RFC 3339 time.
pub fn parse_time(text: &str, now: Timestamp) -> Result<Timestamp, TimeError> {
    let from_age = parse_duration(text).ok().map(|age| now.minus(age));
    from_age.or_else(|| text.parse().ok()).ok_or(TimeError::InvalidTime)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_requires_number_and_unit() {
        for (text, seconds) in [("90s", 90), ("+30m", 1800), ("1h30m", 5400), ("7d", 604_800)] {
            assert_eq!(parse_duration(text), Ok(Duration::from_secs(seconds)), "{text}");
            assert_eq!(parse_duration_or_seconds(text), parse_duration(text), "{text}");
        }
        for invalid in ["", "1", "h", "1w", "-1h", "99999999999999999999d", "9999999999999999d"] {
            assert!(parse_duration(invalid).is_err(), "{invalid}");
        }
        assert_eq!(parse_duration_or_seconds("1"), Ok(Duration::from_secs(1)));
    }

    #[test]
    fn parses_ages_and_times() {
        let now = Timestamp::from_seconds(100_000);
        for (text, seconds) in [
            ("10m", Some(99_400)),
            ("1h30m", Some(94_600)),
            ("1d", Some(13_600)),
            ("9d", Some(0)),
            ("1970-01-01T01:00:10+01:00", Some(10)),
            ("10", None),
            ("-5m", None),
            ("d", None),
            ("", None),
        ] {
            assert_eq!(parse_time(text, now).ok().map(Timestamp::seconds), seconds, "{text}");
        }
    }
}
