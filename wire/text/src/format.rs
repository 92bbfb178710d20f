//! Formats errors, sizes and durations in human-readable form.

use crate::terminal::escape_lines;

/// Formats an error and all of its causes on one line.
pub fn error_chain(error: &anyhow::Error) -> String {
    let parts: Vec<String> = error.chain().map(ToString::to_string).collect();
    escape_lines(&parts.join(": "))
}

/// Formats a size in binary units, with one decimal from 1 KiB up.
pub fn format_bytes(n: u64) -> String {
    const UNITS: [&str; 4] = ["KiB", "MiB", "GiB", "TiB"];
    if n < 1024 {
        return format!("{n} B");
    }
    let (mut size, mut unit) = (n as f64 / 1024.0, 0);
    while size >= 1024.0 && unit + 1 < UNITS.len() {
        size /= 1024.0;
        unit += 1;
    }
    format!("{size:.1} {}", UNITS[unit])
}

/// Formats a latency in milliseconds, with one decimal.
pub fn format_micros(micros: u64) -> String {
    format!("{:.1} ms", micros as f64 / 1000.0)
}

/// Formats a duration with its two largest units, as kubectl does for ages.
pub fn format_duration(seconds: u64) -> String {
    let (days, hours, minutes) = (seconds / 86_400, seconds / 3600 % 24, seconds / 60 % 60);
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds}s"),
        (0, 0, _) => format!("{minutes}m{}s", seconds % 60),
        (0, ..) => format!("{hours}h{minutes}m"),
        _ => format!("{days}d{hours}h"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_sizes_and_durations() {
        assert_eq!([format_bytes(0), format_bytes(1023)], ["0 B", "1023 B"]);
        assert_eq!([format_bytes(1536), format_bytes(3 << 40)], ["1.5 KiB", "3.0 TiB"]);
        assert_eq!([format_duration(0), format_duration(75)], ["0s", "1m15s"]);
        assert_eq!([format_duration(3_700), format_duration(90_000)], ["1h1m", "1d1h"]);
    }
}
