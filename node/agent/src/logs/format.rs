//! Parses and prints container logs in the CRI format, with tails and timestamps. The caller supplies the bytes.
//!
//! A line is `TIME STREAM TAG TEXT`, where TAG is `F` for a full line and `P` for a partial one (kubernetes
//! design-proposals, kubelet-cri-logging). An incomplete last line, as left by a crash, is not shown.

use kactor_protocol::time::Timestamp;

/// One entry of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogEntry<'a> {
    pub time: &'a str,
    pub is_stderr: bool,
    /// Whether the entry ends a line.
    pub ends_line: bool,
    pub text: &'a [u8],
}

/// Parses one line, without its newline. Returns `None` if it is malformed.
pub fn parse_entry(line: &[u8]) -> Option<LogEntry<'_>> {
    let mut fields = line.splitn(4, |it| *it == b' ');
    let time = std::str::from_utf8(fields.next()?).ok()?;
    let stream = fields.next()?;
    let tag = fields.next()?;
    let text = fields.next().unwrap_or_default();
    let is_stderr = match stream {
        b"stdout" => false,
        b"stderr" => true,
        _ => return None,
    };
    // Tags are separated by colons; only the first one marks a line as full or partial.
    let ends_line = match tag.split(|it| *it == b':').next()? {
        b"F" => true,
        b"P" => false,
        _ => return None,
    };
    Some(LogEntry { time, is_stderr, ends_line, text })
}

/// Which entries to print, and whether to include timestamps.
#[derive(Debug, Clone, Default)]
pub struct LogFilter {
    pub timestamps: bool,
    pub since: Option<Timestamp>,
    pub stdout_only: bool,
    pub stderr_only: bool,
}

/// Converts raw log bytes to `kubectl logs` output, up to a byte limit.
#[derive(Debug)]
pub struct LogPrinter {
    filter: LogFilter,
    at_line_start: bool,
    /// How many bytes may still be printed before the limit is reached.
    remaining: Option<u64>,
    /// Buffered bytes of an incomplete line.
    partial: Vec<u8>,
}

/// Longer lines are discarded. The container runtime already splits lines at 16 KiB.
const LINE_BYTES_MAX: usize = 256 * 1024;

impl LogPrinter {
    pub fn new(filter: LogFilter, limit_bytes: Option<u64>) -> Self {
        Self { filter, at_line_start: true, remaining: limit_bytes, partial: Vec::new() }
    }

    /// Whether the byte limit has been reached.
    pub fn is_full(&self) -> bool {
        self.remaining == Some(0)
    }

    /// Consumes the next bytes of the log and returns the output for them.
    pub fn push(&mut self, mut bytes: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        while let Some(end) = bytes.iter().position(|it| *it == b'\n') {
            let mut line = std::mem::take(&mut self.partial);
            line.extend_from_slice(&bytes[..end]);
            bytes = &bytes[end + 1..];
            self.print(&line, &mut out);
        }
        if self.partial.len() + bytes.len() > LINE_BYTES_MAX {
            self.partial.clear(); // No valid entry is this long, so the file is not a CRI log.
        } else {
            self.partial.extend_from_slice(bytes);
        }
        out
    }

    fn print(&mut self, line: &[u8], out: &mut Vec<u8>) {
        let Some(entry) = parse_entry(line) else { return };
        let other_stream = (self.filter.stdout_only && entry.is_stderr)
            || (self.filter.stderr_only && !entry.is_stderr);
        if other_stream || self.is_too_old(entry.time) {
            return;
        }
        if self.filter.timestamps && self.at_line_start {
            self.write_limited(entry.time.as_bytes(), out);
            self.write_limited(b" ", out);
        }
        self.write_limited(entry.text, out);
        if entry.ends_line {
            self.write_limited(b"\n", out);
        }
        self.at_line_start = entry.ends_line;
    }

    fn is_too_old(&self, time: &str) -> bool {
        let since = self.filter.since;
        since.is_some_and(|since| time.parse::<Timestamp>().is_ok_and(|it| it < since))
    }

    fn write_limited(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        let n = self
            .remaining
            .map_or(bytes.len(), |it| bytes.len().min(usize::try_from(it).unwrap_or(usize::MAX)));
        out.extend_from_slice(&bytes[..n]);
        if let Some(remaining) = &mut self.remaining {
            *remaining -= n as u64;
        }
    }
}

/// Returns the offset of the last `n` lines. The partial entries of a line count as one line, and so does an
/// unterminated last line.
pub fn tail_offset(bytes: &[u8], n: u64) -> usize {
    if n == 0 {
        return bytes.len();
    }
    let mut lines_seen = 0;
    let mut end = bytes.len();
    let mut tail_start = end;
    // Walk backward over the entries; each `F` entry marks one more line from the end.
    while end > 0 {
        let line_end = if bytes[end - 1] == b'\n' { end - 1 } else { end };
        let start = bytes[..line_end].iter().rposition(|it| *it == b'\n').map_or(0, |it| it + 1);
        if parse_entry(&bytes[start..line_end]).is_some_and(|it| it.ends_line || lines_seen == 0) {
            lines_seen += 1;
            if lines_seen > n {
                return tail_start;
            }
        }
        tail_start = start;
        end = start;
    }
    tail_start
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: &[u8] = b"2026-11-21T12:00:00.1Z stdout F one\n2026-11-21T12:00:01Z stderr P tw\n2026-11-21T12:00:02Z stderr F o\n2026-11-21T12:00:03Z stdout F three\n";

    fn print_log(filter: LogFilter, limit: Option<u64>) -> String {
        String::from_utf8(LogPrinter::new(filter, limit).push(LOG)).unwrap()
    }

    #[test]
    fn joins_partial_entries_with_one_timestamp_per_line() {
        assert_eq!(print_log(LogFilter::default(), None), "one\ntwo\nthree\n");
        let with_timestamps =
            print_log(LogFilter { timestamps: true, ..LogFilter::default() }, None);
        assert_eq!(with_timestamps.lines().nth(1), Some("2026-11-21T12:00:01Z two"));
    }

    #[test]
    fn filters_by_stream_time_and_byte_limit() {
        assert_eq!(
            print_log(LogFilter { stdout_only: true, ..LogFilter::default() }, None),
            "one\nthree\n"
        );
        assert_eq!(
            print_log(LogFilter { stderr_only: true, ..LogFilter::default() }, None),
            "two\n"
        );
        let since = "2026-11-21T12:00:02Z".parse().ok();
        assert_eq!(print_log(LogFilter { since, ..LogFilter::default() }, None), "o\nthree\n");
        assert_eq!(print_log(LogFilter::default(), Some(6)), "one\ntw");
    }

    #[test]
    fn accepts_any_chunking_and_hides_incomplete_last_line() {
        for size in 1..20 {
            let mut printer = LogPrinter::new(LogFilter::default(), None);
            let mut out = Vec::new();
            for chunk in LOG.chunks(size) {
                out.extend(printer.push(chunk));
            }
            out.extend(printer.push(b"2026-11-21T12:00:04Z stdout F to"));
            assert_eq!(String::from_utf8(out).unwrap(), "one\ntwo\nthree\n", "chunks of {size}");
        }
    }

    #[test]
    fn skips_malformed_lines() {
        let mut printer = LogPrinter::new(LogFilter::default(), None);
        assert_eq!(printer.push(b"garbage\n\n\xff\xfe x F y\nt stdout F ok\n"), b"ok\n");
    }

    #[test]
    fn tail_counts_full_lines() {
        for (n, expected) in [
            (0, ""),
            (1, "three\n"),
            (2, "two\nthree\n"),
            (3, "one\ntwo\nthree\n"),
            (9, "one\ntwo\nthree\n"),
        ] {
            let start = tail_offset(LOG, n);
            let output = LogPrinter::new(LogFilter::default(), None).push(&LOG[start..]);
            assert_eq!(String::from_utf8(output).unwrap(), expected, "{n}");
        }
        assert_eq!(tail_offset(b"", 3), 0);
        let unterminated = [LOG, b"2026-11-21T12:00:04Z stdout P prompt$ \n"].concat();
        for (n, expected) in [(1, "prompt$ "), (2, "three\nprompt$ ")] {
            let start = tail_offset(&unterminated, n);
            let output = LogPrinter::new(LogFilter::default(), None).push(&unterminated[start..]);
            assert_eq!(String::from_utf8(output).unwrap(), expected, "no newline is added");
        }
    }
}
