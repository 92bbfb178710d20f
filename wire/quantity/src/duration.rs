//! Lengths of time as Go writes them, in expressions, queries, flags and configuration files.

use std::time::Duration;

const SECOND: i128 = 1_000_000_000;

/// Longer units first, where one begins as another does.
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

/// `1h30m`, `-1.5s`, `0`: nanoseconds, if they fit.
pub fn nanos(text: &str) -> Option<i64> {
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
        let (number, behind) = rest.split_at(len);
        let (unit, each) = UNITS.iter().find(|(unit, _)| behind.starts_with(unit))?;
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        if (whole.is_empty() && fraction.is_empty()) || fraction.contains('.') || whole.len() > 19 {
            return None;
        }
        let whole: i128 = if whole.is_empty() { 0 } else { whole.parse().ok()? };
        // 18 digits are finer than a nanosecond of an hour.
        let kept = &fraction[..fraction.len().min(18)];
        let part: i128 = if kept.is_empty() { 0 } else { kept.parse().ok()? };
        total += whole * each + part * each / 10_i128.pow(kept.len() as u32);
        rest = &behind[unit.len()..];
    }
    i64::try_from(sign * total).ok()
}

/// The same where no time is negative.
pub fn read(text: &str) -> Option<Duration> {
    u64::try_from(nanos(text)?).ok().map(Duration::from_nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_go_reads_them() {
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
            assert_eq!(read(text), micros.map(Duration::from_micros), "{text}");
        }
    }
}
