//! Keeps the most recent lines of this process's log in memory, as JSON.

use std::collections::VecDeque;

use kactor_json::{Map, Value};
use kactor_text::terminal::escape_json;
use parking_lot::Mutex;

const BYTES_MAX: usize = 128 << 10;
/// These lines end up in support bundles, so they omit the values of the log fields with this prefix. An example is the
/// error of a lifecycle hook, which quotes its command and output.
const CONFIDENTIAL_PREFIX: &str = "confidential_";

static RECENT_LINES: Mutex<RecentLines> = Mutex::new(RecentLines::EMPTY);

struct RecentLines {
    lines: VecDeque<String>,
    n_bytes: usize,
}

impl RecentLines {
    const EMPTY: Self = Self { lines: VecDeque::new(), n_bytes: 0 };

    fn push(&mut self, line: String) {
        // One huge line must not displace all others.
        if line.len() > BYTES_MAX / 4 {
            return;
        }
        let line = redact(line);
        self.n_bytes += line.len();
        self.lines.push_back(line);
        while self.n_bytes > BYTES_MAX
            && let Some(oldest) = self.lines.pop_front()
        {
            self.n_bytes -= oldest.len();
        }
    }
}

fn redact(line: String) -> String {
    if !line.contains(CONFIDENTIAL_PREFIX) {
        return line;
    }
    let mut fields: Map = serde_json::from_str(&line).unwrap_or_default();
    for (_, value) in fields.iter_mut().filter(|it| it.0.starts_with(CONFIDENTIAL_PREFIX)) {
        *value = "[redacted]".into();
    }
    escape_json(&Value::from(fields).to_string())
}

pub(super) fn push(line: String) {
    RECENT_LINES.lock().push(line);
}

/// Returns the lines, oldest first.
pub(super) fn snapshot() -> Vec<String> {
    RECENT_LINES.lock().lines.iter().cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_every_line_but_not_its_confidential_fields() {
        let mut recent = RecentLines::EMPTY;
        for message in ["postStart hook failed", "any other wording"] {
            recent.push(format!(
                r#"{{"confidential_error":"mysql -pS3cret","message":"{message}"}}"#
            ));
            let expected =
                format!(r#"{{"confidential_error":"[redacted]","message":"{message}"}}"#);
            assert_eq!(recent.lines.back(), Some(&expected));
        }
    }

    #[test]
    fn keeps_the_newest_lines_within_the_limit() {
        let mut recent = RecentLines::EMPTY;
        (0..300).for_each(|n| recent.push(format!("{n:1024}")));
        recent.push("x".repeat(BYTES_MAX));
        let numbers: Vec<u32> = recent.lines.iter().map(|it| it.trim().parse().unwrap()).collect();
        assert_eq!(numbers, (172..300).collect::<Vec<_>>());
    }
}
