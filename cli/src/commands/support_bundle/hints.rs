//! Says what a redacted message was about, so that a bundle still shows the usual causes. No IO.
//!
//! A hint consists of phrases from the list here, never of the message's own text, so it cannot quote a Secret.

use kactor_json::{Value, json};

use super::redact::REDACTED;

/// In lower case, separated by `|`.
const PHRASES: &str = "\
    failed to pull|back-off|manifest unknown|too many requests|unauthorized|liveness probe|readiness probe|\
    startup probe|subpath|configmap|secret|volume|sandbox|executable file|runasnonroot|low on resource|memory|\
    ephemeral|exceeded quota|podsecurity|webhook|serviceaccount|forbidden|invalid|not found|already exists|\
    no such file|permission denied|operation not permitted|read-only file system|no space left|input/output error|\
    too many open files|exec format error|address already in use|no such host|failed to lookup|connection refused|\
    connection reset|no route to host|unreachable|timed out|timeout|deadline|certificate|expired|panicked";

/// Replaces a value with `[redacted]`, followed by the known phrases that it had.
pub(super) fn redact(value: &mut Value) {
    let text = value.as_str().unwrap_or_default().to_ascii_lowercase();
    let phrases: Vec<&str> = PHRASES.split('|').filter(|it| text.contains(*it)).collect();
    *value = if phrases.is_empty() {
        json!(REDACTED)
    } else {
        json!(format!("{REDACTED} mentions: {}", phrases.join(", ")))
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_only_known_phrases() {
        for (text, expected) in [
            ("canary", "[redacted]"),
            ("unable to provision SubPath `../canary`", "[redacted] mentions: subpath"),
            (
                "Failed to pull canary: no such host",
                "[redacted] mentions: failed to pull, no such host",
            ),
        ] {
            let mut value = json!(text);
            redact(&mut value);
            assert_eq!(value.as_str(), Some(expected));
        }
    }
}
