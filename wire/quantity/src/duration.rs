//! Parser for Go duration strings, which appear in CEL expressions, query parameters, flags and configuration files.

use std::time::Duration;

const SECOND: i128 = 1_000_000_000;

/// Where one unit is a prefix of another, the longer one comes first.
const UNITS: &[(&str, i128)] = &[
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000),
    ("μs", 1_000),
    ("ms", 1_000_000),
    ("s", SECOND),
    ("m", 60 * SECOND),
    ("h", 3600 * SECOND),
];

/// Parses `1h30m`, `-1.5s` or `0` into nanoseconds. Returns `None` if the input is invalid or overflows.
pub fn parse_nanos(text: &str) -> Option<i64> {
    let (sign, mut rest) = match text.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    if rest == "0" {
        return Some(0);
    }
    if rest.is_empty() || text.len() > 128 {
        return None;
    }
    let mut total: i128 = 0;
    while !rest.is_empty() {
        let len = rest.bytes().take_while(|it| it.is_ascii_digit() || *it == b'.').count();
        let (number, suffix) = rest.split_at(len);
        let (unit, unit_nanos) = UNITS.iter().find(|(unit, _)| suffix.starts_with(unit))?;
        let (integer_part, fraction) = number.split_once('.').unwrap_or((number, ""));
        if (integer_part.is_empty() && fraction.is_empty())
            || fraction.contains('.')
            || integer_part.len() > 19
        {
            return None;
        }
        let integer_part: i128 =
            if integer_part.is_empty() { 0 } else { integer_part.parse().ok()? };
        // 18 fractional digits of an hour are more precise than a nanosecond.
        let significant = &fraction[..fraction.len().min(18)];
        let fraction_value: i128 =
            if significant.is_empty() { 0 } else { significant.parse().ok()? };
        total += integer_part * unit_nanos
            + fraction_value * unit_nanos / 10_i128.pow(significant.len() as u32);
        rest = &suffix[unit.len()..];
    }
    i64::try_from(sign * total).ok()
}

/// Parses a non-negative duration.
pub fn parse(text: &str) -> Option<Duration> {
    u64::try_from(parse_nanos(text)?).ok().map(Duration::from_nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_go_durations() {
        for (text, micros) in [
            ("0", Some(0)),
            ("1m30s", Some(90_000_000)),
            ("15.02s", Some(15_020_000)),
            ("500ms", Some(500_000)),
            ("7µs", Some(7)),
            ("-5s", None),
            ("5", None),
            ("5d", None),
            ("1.5.5s", None),
            ("2562048h", None),
            ("", None),
        ] {
            assert_eq!(parse(text), micros.map(Duration::from_micros), "{text}");
        }
    }
}
