//! Splits a container's output into CRI log entries: full lines, and partial entries for long lines.

use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kactor_drivers::cri_log::CriLog;
pub use kactor_drivers::cri_log::LINE_BYTES_MAX;
use kactor_protocol::Timestamp;

pub struct ContainerLogWriter {
    file: CriLog,
}

/// The incomplete line of one stream.
#[derive(Default)]
pub struct LineBuffer {
    bytes: Vec<u8>,
}

impl ContainerLogWriter {
    pub fn open(path: &Path, bytes_max: u64, files_max: u32) -> io::Result<Self> {
        Ok(Self { file: CriLog::open(path, bytes_max, files_max)? })
    }

    /// Buffers output and writes the complete lines. A write error loses the line but never affects the container.
    pub fn append(&mut self, stream: &str, line: &mut LineBuffer, bytes: &[u8]) {
        self.file.reopen_if_moved();
        for chunk in bytes.split_inclusive(|it| *it == b'\n') {
            let mut rest = chunk;
            while line.bytes.len() + rest.len() > LINE_BYTES_MAX {
                let (head, tail) = rest.split_at(LINE_BYTES_MAX - line.bytes.len());
                line.bytes.extend_from_slice(head);
                rest = tail;
                self.write(stream, 'P', &std::mem::take(&mut line.bytes));
            }
            line.bytes.extend_from_slice(rest);
            if line.bytes.last() == Some(&b'\n') {
                line.bytes.pop();
                self.write(stream, 'F', &std::mem::take(&mut line.bytes));
            }
        }
    }

    /// Flushes an unterminated last line as a partial entry, as containerd does.
    pub fn finish(&mut self, stream: &str, line: &mut LineBuffer) {
        if !line.bytes.is_empty() {
            self.write(stream, 'P', &std::mem::take(&mut line.bytes));
        }
    }

    fn write(&mut self, stream: &str, tag: char, text: &[u8]) {
        let _ = self.file.write(&format_rfc3339_nano(SystemTime::now()), stream, tag, text);
    }

    pub fn rotate(&mut self) -> io::Result<()> {
        self.file.rotate()
    }
}

fn format_rfc3339_nano(time: SystemTime) -> String {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    let seconds = Timestamp::from_seconds(since.as_secs()).to_string();
    format!("{}.{:09}Z", seconds.trim_end_matches('Z'), since.subsec_nanos())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn open(dir: &Path, files_max: u32) -> ContainerLogWriter {
        ContainerLogWriter::open(&dir.join("pod/0.log"), 0, files_max).unwrap()
    }

    /// Returns the log entries without their timestamps.
    fn lines(path: &Path) -> Vec<String> {
        let text = fs::read_to_string(path).unwrap();
        text.lines().map(|it| it.split_once(' ').unwrap().1.to_owned()).collect()
    }

    #[test]
    fn reassembles_lines_across_chunks() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open(dir.path(), 1);
        let (mut out, mut err) = (LineBuffer::default(), LineBuffer::default());
        log.append("stdout", &mut out, b"one\ntw");
        log.append("stderr", &mut err, b"bad\n\n");
        log.append("stdout", &mut out, b"o\nlast");
        log.finish("stdout", &mut out);
        log.finish("stderr", &mut err);
        let entries = lines(&dir.path().join("pod/0.log"));
        assert_eq!(
            entries,
            ["stdout F one", "stderr F bad", "stderr F ", "stdout F two", "stdout P last"]
        );
    }

    #[test]
    fn splits_long_lines_into_partial_entries() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open(dir.path(), 1);
        let mut line = LineBuffer::default();
        let mut long = vec![b'x'; LINE_BYTES_MAX + 5];
        long.push(b'\n');
        log.append("stdout", &mut line, &long);
        let entries = lines(&dir.path().join("pod/0.log"));
        assert_eq!(entries.len(), 2);
        assert!(entries[0].starts_with("stdout P xxx"));
        assert_eq!(entries[1], "stdout F xxxxx");
    }

    #[test]
    fn rotation_bounds_file_count_and_size() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open(dir.path(), 2);
        let mut line = LineBuffer::default();
        for n in 0..100 {
            let text = format!("{n} {}\n", "y".repeat(2000));
            log.append("stdout", &mut line, text.as_bytes());
        }
        let mut names: Vec<_> = fs::read_dir(dir.path().join("pod"))
            .unwrap()
            .map(|it| it.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        assert_eq!(names, ["0.log", "0.log.1", "0.log.2"]);
        for name in names {
            let len = fs::metadata(dir.path().join("pod").join(name)).unwrap().len();
            assert!(len <= LINE_BYTES_MAX as u64 * 2);
        }
        assert!(lines(&dir.path().join("pod/0.log")).last().unwrap().contains(" 99 "));
    }

    #[test]
    fn timestamps_have_nanoseconds() {
        let time = UNIX_EPOCH + Duration::new(1_000_000_000, 7);
        assert_eq!(format_rfc3339_nano(time), "2001-09-09T01:46:40.000000007Z");
    }
}
