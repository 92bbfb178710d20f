//! Parses Go-style durations in queries, flags and configuration files.

use std::time::Duration;

/// Parses `30s`, `1m0s`, `1.5s`, or a plain number of seconds.
pub fn parse_go_duration(text: &str) -> Option<Duration> {
    match text.parse::<u32>() {
        Ok(seconds) => Some(Duration::from_secs(u64::from(seconds))),
        Err(_) => kactor_quantity::duration::parse(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_go_durations() {
        for (text, expected) in [
            ("30s", Some(30_000)),
            ("1m0s", Some(60_000)),
            ("500ms", Some(500)),
            ("1.5s", Some(1_500)),
            ("1.5.5s", None),
            ("18446744073709549568s9999999999h", None),
            ("7", Some(7_000)),
            ("", None),
            ("1d", None),
            ("s", None),
        ] {
            assert_eq!(parse_go_duration(text), expected.map(Duration::from_millis), "{text}");
        }
    }
}
