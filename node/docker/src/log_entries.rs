//! Converts dockerd's log stream to CRI log entries, and detects which of them a log file already has. No IO except for
//! reading that file.
//!
//! With timestamps enabled, dockerd sends one message per line or partial line: `<time> <text>[\\n]`. It replays the
//! same messages with the same times, so copied entries are identified by time and stream. After a crash, the copier
//! rereads from shortly before the last entry and skips what is already there. The two streams can be slightly out of
//! order, which is why it uses an overlap and per-entry counts instead of one position. Tags are not compared, because
//! earlier versions tagged a last line differently.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, ErrorKind};
use std::path::Path;

use bytes::{Buf, BytesMut};
use kactor_drivers::cri_log::{LINE_BYTES_MAX, rotated_path};
use kactor_protocol::Timestamp;

use crate::frames::{DockerFrameDecoder, DockerFrameError, DockerStream};

/// The length of a timestamp such as `2016-10-06T00:17:09.669794202Z`, which always has nine fractional digits.
const TIME_BYTES: usize = 30;
/// How many seconds before the last entry to resume reading from dockerd.
const OVERLAP_S: u64 = 2;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DockerLogEntry {
    pub time: String,
    pub stream: DockerStream,
    /// `F` for a full line, `P` for a partial one.
    pub tag: char,
    pub text: Vec<u8>,
}

/// Why an entry could not be copied from dockerd's log stream.
#[derive(Debug, thiserror::Error)]
pub enum LogEntryError {
    #[error(transparent)]
    Frame(#[from] DockerFrameError),
    #[error("dockerd sent a log message without a timestamp: {start:?}")]
    NoTimestamp { start: String },
    #[error(transparent)]
    Write(io::Error),
}

/// Splits dockerd's log stream into entries.
pub enum LogSplitter {
    /// Multiplexed stdout and stderr, with one message per frame.
    Framed(DockerFrameDecoder),
    /// The raw stream of a terminal.
    Terminal(BytesMut),
}

impl LogSplitter {
    pub fn push(&mut self, bytes: &[u8]) {
        match self {
            LogSplitter::Framed(frames) => frames.push(bytes),
            LogSplitter::Terminal(buffer) => buffer.extend_from_slice(bytes),
        }
    }

    pub fn next_entry(&mut self) -> Result<Option<DockerLogEntry>, LogEntryError> {
        match self {
            LogSplitter::Framed(frames) => match frames.next_frame()? {
                Some((stream, message)) => parse_entry(stream, &message).map(Some),
                None => Ok(None),
            },
            LogSplitter::Terminal(buffer) => terminal_entry(buffer),
        }
    }

    /// Returns the remaining data after the stream has ended.
    pub fn finish(&mut self) -> Result<Option<DockerLogEntry>, LogEntryError> {
        match self {
            LogSplitter::Terminal(buffer) if buffer.len() > TIME_BYTES => {
                let rest = buffer.split();
                parse_entry(DockerStream::Stdout, &rest).map(Some)
            }
            _ => Ok(None),
        }
    }
}

/// dockerd splits lines at 16 KiB. In a terminal stream, only the length shows where the next message starts.
fn terminal_entry(buffer: &mut BytesMut) -> Result<Option<DockerLogEntry>, LogEntryError> {
    let message_len_max = TIME_BYTES + 1 + LINE_BYTES_MAX;
    let newline = buffer.iter().take(message_len_max + 1).position(|it| *it == b'\n');
    let length = match newline {
        Some(index) => index + 1,
        None if buffer.len() > message_len_max => message_len_max,
        None => return Ok(None),
    };
    let entry = parse_entry(DockerStream::Stdout, &buffer[..length]);
    buffer.advance(length);
    entry.map(Some)
}

fn parse_entry(stream: DockerStream, message: &[u8]) -> Result<DockerLogEntry, LogEntryError> {
    let malformed = || {
        let start = String::from_utf8_lossy(&message[..message.len().min(40)]).into_owned();
        LogEntryError::NoTimestamp { start }
    };
    let (time, rest) = message.split_at_checked(TIME_BYTES).ok_or_else(malformed)?;
    let time = std::str::from_utf8(time).map_err(|_| malformed())?;
    if !time.ends_with('Z') || time.as_bytes()[10] != b'T' {
        return Err(malformed());
    }
    let rest = rest.strip_prefix(b" ").unwrap_or(rest);
    let (text, tag) = match rest.strip_suffix(b"\n") {
        Some(text) => (text, 'F'),
        // dockerd split a long line, or the stream ended without a newline.
        None => (rest, 'P'),
    };
    Ok(DockerLogEntry { time: time.to_owned(), stream, tag, text: text.to_vec() })
}

/// The most recent entries of a log file, and the time from which to resume reading from dockerd.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LogResumeState {
    /// Unix time in seconds. 0 reads from the start.
    pub since_s: u64,
    /// The number of entries for each time and stream.
    entries: BTreeMap<(String, String), u32>,
}

impl LogResumeState {
    /// Reads the log file, and rotated files as far back as the overlap reaches.
    pub fn read(log: &Path, files_max: u32) -> io::Result<Self> {
        let mut resume = Self::default();
        let mut since = String::new();
        for n in 0..=files_max {
            let path = if n == 0 { log.to_owned() } else { rotated_path(log, n) };
            let lines = match std::fs::File::open(&path) {
                Ok(file) => BufReader::new(file).split(b'\n'),
                Err(error) if error.kind() == ErrorKind::NotFound && n == 0 => continue,
                Err(error) if error.kind() == ErrorKind::NotFound => break,
                Err(error) => return Err(error),
            };
            let keys: Vec<_> = lines
                .filter_map(|it| it.map(|it| entry_key(&it)).transpose())
                .collect::<Result<_, _>>()?;
            let Some(newest) = keys.iter().map(|it| it.0.as_str()).max() else { continue };
            if resume.since_s == 0 {
                let newest = newest.parse().unwrap_or(Timestamp::EPOCH);
                resume.since_s = (newest.0 / 1000).saturating_sub(OVERLAP_S);
                // Without its `Z`, the time sorts before every timestamp within that second.
                since = Timestamp::from_seconds(resume.since_s).to_string();
                since.pop();
            }
            let is_older = keys.iter().any(|it| it.0 < since);
            for it in keys.into_iter().filter(|it| it.0 >= since) {
                *resume.entries.entry(it).or_default() += 1;
            }
            if is_older {
                break;
            }
        }
        Ok(resume)
    }

    /// Returns `true` once for each entry that the file already has.
    pub fn take_duplicate(&mut self, entry: &DockerLogEntry) -> bool {
        if self.entries.is_empty() {
            return false; // The usual case once the overlap has passed.
        }
        let key = (entry.time.clone(), entry.stream.name().to_owned());
        match self.entries.get_mut(&key) {
            Some(1) => self.entries.remove(&key).is_some(),
            Some(n) => {
                *n -= 1;
                true
            }
            None => false,
        }
    }
}

fn entry_key(line: &[u8]) -> Option<(String, String)> {
    let mut parts = line.splitn(3, |it| *it == b' ');
    let mut next = || std::str::from_utf8(parts.next()?).ok().map(str::to_owned);
    let (time, stream) = (next()?, next()?);
    (time.len() == TIME_BYTES && parts.next().is_some()).then_some((time, stream))
}

#[cfg(test)]
mod tests {
    use kactor_drivers::cri_log::CriLog;

    use super::*;

    fn time(second: u32, nano: u32) -> String {
        format!("2026-11-21T10:00:{second:02}.{nano:09}Z")
    }

    fn message(timestamp: &str, text: &str) -> Vec<u8> {
        format!("{timestamp} {text}").into_bytes()
    }

    fn split_terminal_stream(chunks: &[&[u8]]) -> Vec<(char, usize)> {
        let mut splitter = LogSplitter::Terminal(BytesMut::new());
        let mut entries = Vec::new();
        for chunk in chunks {
            splitter.push(chunk);
            while let Some(it) = splitter.next_entry().unwrap() {
                entries.push((it.tag, it.text.len()));
            }
        }
        entries.extend(splitter.finish().unwrap().map(|it| (it.tag, it.text.len())));
        entries
    }

    #[test]
    fn message_without_newline_is_partial() {
        let full = parse_entry(DockerStream::Stderr, &message(&time(1, 5), "a b\n")).unwrap();
        let (text, tag) = (b"a b".to_vec(), 'F');
        assert_eq!(
            full,
            DockerLogEntry { time: time(1, 5), stream: DockerStream::Stderr, tag, text }
        );
        assert_eq!(
            parse_entry(DockerStream::Stdout, &message(&time(1, 5), "last")).unwrap().tag,
            'P'
        );
        let partial = message(&time(1, 5), &"x".repeat(LINE_BYTES_MAX));
        assert_eq!(parse_entry(DockerStream::Stdout, &partial).unwrap().tag, 'P');
        assert_eq!(
            parse_entry(DockerStream::Stdout, &message(&time(1, 5), "\n")).unwrap().text,
            b""
        );
        assert!(parse_entry(DockerStream::Stdout, b"no time\n").is_err());
    }

    #[test]
    fn splits_long_terminal_lines() {
        let long =
            [message(&time(1, 0), &"x".repeat(LINE_BYTES_MAX)), message(&time(1, 1), "y\r\n")]
                .concat();
        let expected = [('P', LINE_BYTES_MAX), ('F', 2)];
        assert_eq!(split_terminal_stream(&[&long]), expected);
        let (head, tail) = long.split_at(20_000.min(long.len() - 5));
        assert_eq!(split_terminal_stream(&[head, tail]), expected);
        assert_eq!(split_terminal_stream(&[&message(&time(1, 0), "prompt$ ")]), [('P', 8)]);
    }

    #[test]
    fn skips_existing_entries_once_across_rotation_and_reordering() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        let mut log = CriLog::open(&path, 1 << 20, 2).unwrap();
        let write = |log: &mut CriLog, timestamp: String| {
            log.write(&timestamp, "stdout", 'F', b"t").unwrap()
        };
        write(&mut log, time(1, 0));
        write(&mut log, time(9, 7));
        write(&mut log, time(9, 7));
        log.rotate().unwrap();
        write(&mut log, time(10, 2));
        write(&mut log, time(10, 1));
        let mut resume = LogResumeState::read(&path, 2).unwrap();
        assert_eq!(Timestamp::from_seconds(resume.since_s).to_string(), "2026-11-21T10:00:08Z");
        let mut is_duplicate = |timestamp| {
            let text = b"t".to_vec();
            resume.take_duplicate(&DockerLogEntry {
                time: timestamp,
                stream: DockerStream::Stdout,
                tag: 'F',
                text,
            })
        };
        assert_eq!(
            [is_duplicate(time(9, 7)), is_duplicate(time(9, 7)), is_duplicate(time(9, 7))],
            [true, true, false]
        );
        assert!(
            !is_duplicate(time(1, 0)),
            "older than the overlap, so never requested from dockerd"
        );
        assert!(!is_duplicate(time(10, 0)), "not yet copied to the file");
        assert!(is_duplicate(time(10, 1)) && is_duplicate(time(10, 2)));
    }

    #[test]
    fn missing_file_has_no_duplicates() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(
            LogResumeState::read(&dir.path().join("0.log"), 4).unwrap(),
            LogResumeState::default()
        );
    }
}
