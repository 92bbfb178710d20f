//! Copies a child's stderr to the log. The child has only a pipe, so it cannot read or truncate the log.

use std::io::Write;

use kactor_runtime::report;
use kactor_text::terminal;
use tokio::io::AsyncReadExt;
use tokio::process::ChildStderr;

/// The rest of a longer line is dropped.
const LINE_BYTES_MAX: usize = 16 << 10;

#[derive(Debug, Clone, Copy)]
pub enum LogDestination {
    /// This process's stderr, which is the dataplane's log file.
    Stderr,
    /// The log of `kactor up`, with its filter and its format.
    Tracing,
}

/// Returns when the child has exited.
pub async fn relay(pipe: &mut ChildStderr, destination: LogDestination) {
    let (mut chunk, mut partial_line) = (vec![0; LINE_BYTES_MAX], Vec::new());
    report::waits_for("output of the child process");
    while let Ok(len @ 1..) = pipe.read(&mut chunk).await {
        write(&complete_lines(&mut partial_line, &chunk[..len]), destination);
        report::success();
    }
    write(&complete_lines(&mut partial_line, b"\n"), destination);
}

/// Returns the lines that end in `chunk`, shortened and escaped.
fn complete_lines(partial_line: &mut Vec<u8>, chunk: &[u8]) -> String {
    let mut lines = String::new();
    for piece in chunk.split_inclusive(|it| *it == b'\n') {
        let text = piece.strip_suffix(b"\n").unwrap_or(piece);
        let n_to_keep = text.len().min(LINE_BYTES_MAX - partial_line.len());
        partial_line.extend_from_slice(&text[..n_to_keep]);
        if text.len() < piece.len() && !partial_line.is_empty() {
            lines.push_str(&terminal::escape(&String::from_utf8_lossy(partial_line)));
            lines.push('\n');
            partial_line.clear();
        }
    }
    lines
}

fn write(lines: &str, destination: LogDestination) {
    match destination {
        LogDestination::Stderr => {
            let _ = std::io::stderr().write_all(lines.as_bytes()); // This fails on a full disk.
        }
        LogDestination::Tracing => lines.lines().for_each(log_again),
    }
}

/// A line is `TIME LEVEL TARGET: TEXT`, or part of a panic message.
fn log_again(line: &str) {
    let parts = line.split_once(' ').and_then(|it| it.1.trim_start().split_once(' '));
    match parts.unwrap_or_default() {
        ("INFO", text) => match text.strip_prefix("kactor_ingress::access: ") {
            Some(entry) => tracing::info!(target: "kactor_ingress::access", "{entry}"),
            None => tracing::info!(target: "kactor_ingress", "{text}"),
        },
        ("DEBUG" | "TRACE", text) => tracing::debug!(target: "kactor_ingress", "{text}"),
        ("WARN", text) => tracing::warn!(target: "kactor_ingress", "{text}"),
        ("ERROR", text) => tracing::error!(target: "kactor_ingress", "{text}"),
        _ => tracing::error!(target: "kactor_ingress", "{line}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_joined_shortened_and_escaped() {
        let mut partial = Vec::new();
        assert_eq!(complete_lines(&mut partial, b"a\x1b\r\n\nb"), "a\\x1b\\r\n");
        assert_eq!(complete_lines(&mut partial, b"\xff\n"), "b\u{fffd}\n");
        for _ in 0..3 {
            assert_eq!(complete_lines(&mut partial, &[b'c'; LINE_BYTES_MAX]), "");
        }
        assert_eq!(complete_lines(&mut partial, b"\nd\n"), "c".repeat(LINE_BYTES_MAX) + "\nd\n");
    }
}
