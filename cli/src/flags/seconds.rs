//! The values of flags that count seconds, which also take a duration such as `2m`.

use anyhow::{Context, ensure};
use kactor_history::time::parse_duration;

pub fn parse_seconds(text: &str) -> anyhow::Result<u64> {
    if let Ok(seconds) = text.parse() {
        return Ok(seconds);
    }
    let duration = parse_duration(text).ok();
    let duration = duration.context("expected seconds or a duration, such as 90, 90s or 2m")?;
    ensure!(duration.subsec_nanos() == 0, "expected whole seconds");
    Ok(duration.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn takes_seconds_and_durations() {
        for (text, seconds) in [("0", 0), ("90", 90), ("90s", 90), ("1.5m", 90), ("1h30m", 5400)] {
            assert_eq!(parse_seconds(text).unwrap(), seconds);
        }
        assert!(["", "-1", "500ms", "2m5", "soon"].iter().all(|it| parse_seconds(it).is_err()));
    }
}
