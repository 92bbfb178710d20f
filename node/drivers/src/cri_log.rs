//! A container log file in the CRI format: `<RFC 3339 with nanoseconds> <stream> <P|F> <text>`.
//!
//! When the file reaches its size limit it is rotated to `.1`; older files are renumbered and the oldest is deleted.
//! The caller supplies the timestamp: the shim uses its own clock, the Docker driver uses dockerd's timestamp. Format
//! reference: kubernetes design-proposals, "CRI logging".

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use kactor_runtime::env::durable::rename_disposable;

/// Longer lines are split into partial entries tagged `P`.
pub const LINE_BYTES_MAX: usize = 16 * 1024;

pub struct CriLog {
    path: PathBuf,
    file: File,
    n_bytes: u64,
    bytes_max: u64,
    files_max: u32,
}

impl CriLog {
    /// Opens the file for appending. Each restart attempt has its own file.
    pub fn open(path: &Path, bytes_max: u64, files_max: u32) -> io::Result<Self> {
        if let Some(dir) = path.parent() {
            fs::create_dir_all(dir)?;
        }
        let file = open_for_appending(path)?;
        let n_bytes = file.metadata()?.len();
        let bytes_max = bytes_max.max(LINE_BYTES_MAX as u64 * 2);
        Ok(Self { path: path.to_owned(), file, n_bytes, bytes_max, files_max })
    }

    /// Follows the path again after someone has deleted, renamed or emptied the file, for example to free disk space.
    /// If that fails, entries still go to the old file, and the next call tries again.
    pub fn reopen_if_moved(&mut self) {
        let identity = |it: &fs::Metadata| (it.dev(), it.ino());
        match (fs::symlink_metadata(&self.path), self.file.metadata()) {
            (Ok(named), Ok(open)) if identity(&named) == identity(&open) => {
                self.n_bytes = open.len();
            }
            _ => {
                if let Ok(reopened) = Self::open(&self.path, self.bytes_max, self.files_max) {
                    *self = reopened;
                }
            }
        }
    }

    /// Writes one entry with a single write call.
    pub fn write(&mut self, time: &str, stream: &str, tag: char, text: &[u8]) -> io::Result<()> {
        let mut bytes = format!("{time} {stream} {tag} ").into_bytes();
        bytes.extend_from_slice(text);
        bytes.push(b'\n');
        if self.n_bytes + bytes.len() as u64 > self.bytes_max {
            let _ = self.rotate(); // If rotation fails, the file keeps growing rather than losing lines.
        }
        self.file.write_all(&bytes)?;
        self.n_bytes += bytes.len() as u64;
        Ok(())
    }

    pub fn rotate(&mut self) -> io::Result<()> {
        if self.files_max == 0 {
            fs::remove_file(&self.path)?;
        } else {
            for n in (1..self.files_max).rev() {
                // The file may not exist yet.
                let _ = rename_disposable(
                    &rotated_path(&self.path, n),
                    &rotated_path(&self.path, n + 1),
                );
            }
            rename_disposable(&self.path, &rotated_path(&self.path, 1))?;
        }
        self.file = open_for_appending(&self.path)?;
        self.n_bytes = 0;
        Ok(())
    }
}

/// Follows no link: a log collector's pod may write to the directory, and must not redirect the log to another file,
/// or block the writer with a FIFO.
fn open_for_appending(path: &Path) -> io::Result<File> {
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    OpenOptions::new().create(true).append(true).custom_flags(flags).open(path)
}

/// Returns the path of a rotated file; 1 is the newest.
pub fn rotated_path(path: &Path, n: u32) -> PathBuf {
    let mut name = path.to_owned().into_os_string();
    name.push(format!(".{n}"));
    PathBuf::from(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_returns_after_it_is_deleted_or_moved() {
        let changes: [fn(&Path) -> io::Result<()>; 4] = [
            |it| fs::remove_file(it),
            |it| fs::remove_dir_all(it.parent().unwrap()),
            |it| fs::rename(it, it.with_extension("old")),
            |it| fs::write(it, ""),
        ];
        for change in changes {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("app/0.log");
            let mut log = CriLog::open(&path, 1, 1).unwrap();
            log.write("t", "stdout", 'F', b"old").unwrap();
            change(&path).unwrap();
            log.reopen_if_moved();
            log.write("t", "stdout", 'F', b"new").unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), "t stdout F new\n");
            assert_eq!(log.n_bytes, 15);
        }
    }

    #[test]
    fn log_is_not_written_through_a_link() {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("marker", dir.path().join("0.log")).unwrap();
        assert!(CriLog::open(&dir.path().join("0.log"), 1, 1).is_err());
        assert!(!dir.path().join("marker").exists());
    }
}
