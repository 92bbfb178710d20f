//! Reads the content of one regular file, and notices if it changes meanwhile.

use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;

use rustic_core::jiff::Timestamp;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use crate::error::Error;
use crate::node::{change_time, path_of};
use crate::status::Status;

pub(crate) enum Origin {
    /// An `O_PATH` handle of a regular file, and its change time if a later change is to be reported.
    Volume(File, Option<Timestamp>),
    /// A reflinked copy, which only root can reach.
    Copy(PathBuf),
}

/// The file is opened by the first read, because most files of a repeated backup are never read.
pub(crate) struct FileContent {
    origin: Origin,
    file: Option<File>,
    /// Reading ends at the size in the node, so a growing file cannot keep a backup running.
    remaining: u64,
    /// Relative to the volume.
    path: PathBuf,
    status: Status,
}

impl FileContent {
    pub fn new(origin: Origin, size: u64, path: PathBuf, status: Status) -> Self {
        Self { origin, file: None, remaining: size, path, status }
    }

    pub fn open(&self) -> io::Result<File> {
        let path = match &self.origin {
            Origin::Volume(handle, _) => path_of(handle),
            Origin::Copy(path) => path.clone(),
        };
        let flags = OFlags::RDONLY | OFlags::CLOEXEC;
        match rustix::fs::open(&path, flags | OFlags::NOATIME, Mode::empty()) {
            Err(Errno::PERM) => File::open(&path),
            opened => Ok(File::from(opened?)),
        }
    }

    /// Reports the file if it has changed since it was described.
    pub fn check_unchanged(&mut self) -> io::Result<()> {
        if let Origin::Volume(handle, expected) = &mut self.origin
            && let Some(expected) = expected.take()
            && change_time(&handle.metadata()?) != expected
        {
            self.status.note_change(&self.path);
        }
        Ok(())
    }

    fn read_next(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.remaining == 0 || buffer.is_empty() {
            return Ok(0);
        }
        self.status.check().map_err(io::Error::other)?;
        let file = match self.file.take() {
            Some(file) => file,
            None => self.open()?,
        };
        let len = self.remaining.min(buffer.len() as u64) as usize;
        let n_read = self.file.insert(file).read(&mut buffer[..len])?;
        self.remaining = if n_read == 0 { 0 } else { self.remaining - n_read as u64 };
        if self.remaining == 0 {
            self.check_unchanged()?;
        }
        Ok(n_read)
    }
}

impl Read for FileContent {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let result = self.read_next(buffer);
        if let Err(error) = &result
            && error.kind() != io::ErrorKind::Interrupted
        {
            self.status.fail_lastingly(Error::failed(&format!("read {:?}", self.path), error));
        }
        result
    }
}
