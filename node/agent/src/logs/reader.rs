//! Reads a container's log file through `Env`'s disk: first a tail, then appended data, across rotations.
//!
//! A rotation renames the file to `NAME.1`, the previous one to `NAME.2`, and so on, and creates a new file. A follower
//! identifies its open file by its first bytes, which start with a nanosecond timestamp. It reads that file to the end,
//! finds it under its new name, and continues with the next newer one. It therefore misses nothing, however many
//! rotations happen between two polls.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use kactor_protocol::node::{LogOptions, STREAM_CHUNK_BYTES_MAX};
use kactor_runtime::env::{Disk, DiskFile, Env, OpenMode};

use crate::logs::format::{LogFilter, LogPrinter, tail_offset};

/// Poll interval for a followed log.
const POLL_INTERVAL: Duration = Duration::from_millis(150);
/// Number of leading bytes that identify a log file.
const FINGERPRINT_BYTES: usize = 64;
/// Maximum number of rotated files to search; a container has four by default.
const ROTATED_MAX: u32 = 16;
/// Maximum number of bytes searched for a tail. Files are rotated at 10 MiB by default.
const TAIL_BYTES_MAX: u64 = 16 << 20;

/// Returns whether the container that writes the log has exited.
pub type HasExitedFn = dyn Fn() -> BoxFuture<'static, bool> + Send + Sync;

pub struct LogReader {
    env: Env,
    path: PathBuf,
    file: Option<Arc<dyn DiskFile>>,
    offset: u64,
    /// Where a tail without `follow` ends. Lines that are appended later would exceed the requested number.
    tail_end: Option<u64>,
    printer: LogPrinter,
    follow: bool,
}

fn open(disk: &dyn Disk, path: &Path) -> io::Result<Option<Arc<dyn DiskFile>>> {
    match disk.open(path, OpenMode::Read) {
        Ok(file) => Ok(Some(file)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn read(file: &dyn DiskFile, offset: u64, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut buffer = vec![0; bytes_max];
    let n = file.read_at(offset, &mut buffer)?;
    buffer.truncate(n);
    Ok(buffer)
}

impl LogReader {
    pub fn new(env: Env, path: &Path, options: &LogOptions) -> io::Result<Self> {
        let filter = LogFilter {
            timestamps: options.timestamps,
            since: options.since,
            ..LogFilter::default()
        };
        let file = open(env.disk.as_ref(), path)?;
        let (mut offset, mut len) = (0, 0);
        if let (Some(lines), Some(file)) = (options.tail_lines, &file) {
            len = file.len()?;
            let search_start = len.saturating_sub(TAIL_BYTES_MAX);
            let bytes = read(
                file.as_ref(),
                search_start,
                usize::try_from(len - search_start).unwrap_or(usize::MAX),
            )?;
            offset = search_start + tail_offset(&bytes, lines) as u64;
        }
        let printer = LogPrinter::new(filter, options.limit_bytes);
        let follow = options.follow;
        let tail_end = (options.tail_lines.is_some() && !follow).then_some(len);
        Ok(Self { env, path: path.to_owned(), file, offset, tail_end, printer, follow })
    }

    /// Returns the next output chunk, or `None` at the end of the log. With `follow`, the log ends when `has_exited`
    /// returns true.
    pub async fn next(&mut self, has_exited: &HasExitedFn) -> io::Result<Option<Bytes>> {
        loop {
            if self.printer.is_full() {
                return Ok(None);
            }
            // Check before reading, so that everything written before the exit is read.
            let is_final = !self.follow || has_exited().await;
            let bytes = self.read_chunk()?;
            if !bytes.is_empty() {
                let output = self.printer.push(&bytes);
                if !output.is_empty() {
                    return Ok(Some(Bytes::from(output)));
                }
                continue;
            }
            if is_final {
                return Ok(None);
            }
            self.env.sleep(POLL_INTERVAL).await;
        }
    }

    fn read_chunk(&mut self) -> io::Result<Vec<u8>> {
        if self.file.is_none() {
            self.file = open(self.env.disk.as_ref(), &self.path)?;
        }
        let Some(file) = self.file.clone() else { return Ok(Vec::new()) };
        let mut bytes = read(file.as_ref(), self.offset, STREAM_CHUNK_BYTES_MAX)?;
        if let Some(end) = self.tail_end {
            bytes.truncate(usize::try_from(end - self.offset).unwrap_or(usize::MAX));
        } else if bytes.is_empty()
            && let Some(next) = self.file_after(file.as_ref())?
        {
            // A last line may have been written between the read and the rotation.
            bytes = read(file.as_ref(), self.offset, STREAM_CHUNK_BYTES_MAX)?;
            if bytes.is_empty() {
                (self.file, self.offset) = (Some(next), 0);
                return self.read_chunk();
            }
        }
        self.offset += bytes.len() as u64;
        Ok(bytes)
    }

    /// Returns the file that follows `current`, or `None` if `current` is the newest.
    fn file_after(&self, current: &dyn DiskFile) -> io::Result<Option<Arc<dyn DiskFile>>> {
        let fingerprint = read(current, 0, FINGERPRINT_BYTES)?;
        let mut next_file = open(self.env.disk.as_ref(), &self.path)?;
        let is_current = |it: &Option<Arc<dyn DiskFile>>| match it {
            Some(file) => {
                Ok::<_, io::Error>(read(file.as_ref(), 0, FINGERPRINT_BYTES)? == fingerprint)
            }
            None => Ok(false),
        };
        if fingerprint.is_empty() || next_file.is_none() || is_current(&next_file)? {
            return Ok(None);
        }
        for n in 1..=ROTATED_MAX {
            let mut name = self.path.clone().into_os_string();
            name.push(format!(".{n}"));
            let older = open(self.env.disk.as_ref(), Path::new(&name))?;
            if older.is_none() || is_current(&older)? {
                break; // If the current file was already deleted, the oldest remaining one is next.
            }
            next_file = older;
        }
        Ok(next_file)
    }
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;
    use kactor_runtime::env::HostRuntime;

    use super::*;

    fn line(n: u32) -> String {
        format!("2026-11-21T12:00:00.{n:09}Z stdout F {n}\n")
    }

    fn reader(runtime: &HostRuntime, path: &Path, options: &LogOptions) -> LogReader {
        LogReader::new(runtime.env().clone(), path, options).unwrap()
    }

    /// Reads everything that is currently available.
    fn read_available(reader: &mut LogReader) -> String {
        let mut out = Vec::new();
        while let Some(bytes) =
            block_on(reader.next(&|| Box::pin(std::future::ready(true)))).unwrap()
        {
            out.extend_from_slice(&bytes);
        }
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn follower_misses_no_line_across_rotations() {
        let (temp, runtime) = (tempfile::tempdir().unwrap(), HostRuntime::start());
        let path = temp.path().join("0.log");
        let rotated_path = |n: u32| temp.path().join(format!("0.log.{n}"));
        let append = |n: u32| {
            let mut options = std::fs::File::options();
            let mut file = options.create(true).append(true).open(&path).unwrap();
            std::io::Write::write_all(&mut file, line(n).as_bytes()).unwrap();
        };
        let rotate = || {
            for n in (1..4).rev() {
                let _ = std::fs::rename(rotated_path(n), rotated_path(n + 1));
            }
            std::fs::rename(&path, rotated_path(1)).unwrap();
        };
        append(1);
        let mut follower =
            reader(&runtime, &path, &LogOptions { follow: true, ..LogOptions::default() });
        assert_eq!(read_available(&mut follower), "1\n");
        append(2);
        rotate();
        append(3);
        rotate();
        for n in 4..=40 {
            append(n); // Make the new file longer than the open one.
        }
        let expected: String = (2..=40).map(|it| format!("{it}\n")).collect();
        assert_eq!(read_available(&mut follower), expected);
        append(41);
        assert_eq!(read_available(&mut follower), "41\n");
    }

    #[test]
    fn tail_includes_later_lines_only_with_follow() {
        let (temp, runtime) = (tempfile::tempdir().unwrap(), HostRuntime::start());
        let path = temp.path().join("0.log");
        for (follow, expected) in [(false, "2\n"), (true, "2\n3\n")] {
            std::fs::write(&path, (1..=2).map(line).collect::<String>()).unwrap();
            let options = LogOptions { tail_lines: Some(1), follow, ..LogOptions::default() };
            let mut reader = reader(&runtime, &path, &options);
            std::fs::write(&path, (1..=3).map(line).collect::<String>()).unwrap();
            assert_eq!(read_available(&mut reader), expected);
        }
    }

    #[test]
    fn tail_starts_at_requested_line() {
        let (temp, runtime) = (tempfile::tempdir().unwrap(), HostRuntime::start());
        let path = temp.path().join("0.log");
        std::fs::write(&path, (1..=9).map(line).collect::<String>()).unwrap();
        let options = LogOptions { tail_lines: Some(2), ..LogOptions::default() };
        assert_eq!(read_available(&mut reader(&runtime, &path, &options)), "8\n9\n");
        let missing_path = temp.path().join("1.log");
        assert_eq!(read_available(&mut reader(&runtime, &missing_path, &options)), "");
    }
}
