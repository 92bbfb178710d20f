//! The file `checkpoints-copy`: the same bytes as the checkpoint file, from which a start repairs that file.
//!
//! It is written after each checkpoint, so it may lag behind, and earlier releases leave it as it is. A record's CRC
//! continues that of the previous one, so a record of the copy is valid only where it belongs.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use kactor_runtime::damage::is_disk_damage;
use kactor_runtime::env::durable;

use super::checkpoint_file::{FilePosition, read_bytes};

pub(super) const COPY_FILE: &str = "checkpoints-copy";
const BUFFER_BYTES: usize = 64 << 10;

pub(super) struct CheckpointCopy {
    dir: PathBuf,
    /// The two files are equal up to here.
    n_equal: u64,
}

impl CheckpointCopy {
    /// Removes the copy, for a checkpoint file that starts over.
    pub fn reset(dir: &Path) -> io::Result<Self> {
        match fs::remove_file(dir.join(COPY_FILE)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(Self { dir: dir.to_owned(), n_equal: 0 }),
        }
    }

    /// Durably makes the copy equal to the first `len` bytes of `original`.
    pub fn update(&mut self, original: &Path, len: u64) -> io::Result<()> {
        let mut options = File::options();
        let copy = options.write(true).create(true).mode(0o600).open(self.dir.join(COPY_FILE))?;
        let old_len = copy.metadata()?.len();
        let start = self.n_equal.min(old_len);
        if old_len > len {
            copy.set_len(len)?;
        }
        copy_range(&File::open(original)?, &copy, start..len)?;
        copy.sync_data()?;
        if start == 0 {
            durable::sync_dir(&self.dir)?;
        }
        self.n_equal = len;
        Ok(())
    }
}

/// Reads the checkpoint file from its start, and takes from the copy what is invalid there.
pub(super) struct RepairingReader<'a> {
    original: &'a File,
    /// `None` if it cannot be opened.
    copy: Option<File>,
    state: CheckpointCopy,
    has_repaired: bool,
}

impl<'a> RepairingReader<'a> {
    pub fn open(dir: &Path, original: &'a File) -> Self {
        let state = CheckpointCopy { dir: dir.to_owned(), n_equal: 0 };
        Self { original, copy: File::open(dir.join(COPY_FILE)).ok(), state, has_repaired: false }
    }

    /// `read` returns what a file has at `start`, and where that ends, or `None` if it is invalid.
    pub fn read<T>(
        &mut self,
        start: u64,
        read: impl Fn(&File) -> io::Result<Option<(T, FilePosition)>>,
    ) -> io::Result<Option<(T, FilePosition)>> {
        let own = read(self.original);
        let Some(copy) = &self.copy else { return own };
        let (value, next) = match own {
            Ok(Some(found)) => found,
            Err(error) if !is_disk_damage(&error) => return Err(error),
            invalid => {
                let Ok(Some(found)) = read(copy) else { return invalid };
                copy_range(copy, self.original, start..found.1.offset)?;
                self.has_repaired = true;
                found
            }
        };
        let bytes_of =
            |file| read_bytes(file, start, (next.offset - start) as usize).ok().flatten();
        if self.state.n_equal == start
            && bytes_of(copy).is_some_and(|it| Some(it) == bytes_of(self.original))
        {
            self.state.n_equal = next.offset;
        }
        Ok(Some((value, next)))
    }

    /// Makes the repairs durable. `end` is where the next checkpoint will be appended.
    pub fn finish(self, end: u64) -> io::Result<CheckpointCopy> {
        let CheckpointCopy { dir, n_equal } = self.state;
        if self.has_repaired {
            self.original.sync_data()?;
            durable::sync_dir(&dir)?;
            tracing::warn!(path = %dir.display(), "repaired the damaged checkpoint file from its copy; check the disk for errors");
        }
        Ok(CheckpointCopy { dir, n_equal: n_equal.min(end) })
    }
}

/// Not `io::copy`, after which the two files could share their blocks.
pub(super) fn copy_range(from: &File, to: &File, range: Range<u64>) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    for offset in range.clone().step_by(BUFFER_BYTES) {
        let piece = &mut buffer[..(range.end - offset).min(BUFFER_BYTES as u64) as usize];
        from.read_exact_at(piece, offset)?;
        to.write_all_at(piece, offset)?;
    }
    Ok(())
}
