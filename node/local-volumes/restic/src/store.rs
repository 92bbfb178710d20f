//! The interface to the place that holds a repository's files.

use std::io;
use std::ops::Range;

use bytes::Bytes;

use crate::error::{Error, from_store};

pub struct StoredFile {
    /// Without its directories.
    pub name: String,
    pub bytes: u64,
}

/// Paths are relative to the repository. All methods block, and several threads call them at once. An outage that
/// the store has not outlasted is `TimedOut`.
pub trait Store: Send + Sync {
    /// Lists the files in a directory and in its subdirectories. A missing directory is empty.
    fn list(&self, dir: &str) -> io::Result<Vec<StoredFile>>;

    /// Reads a file, or as much of a range as exists. Only a missing file fails with `NotFound`.
    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Vec<u8>>;

    /// Writes the concatenated parts. The file appears whole or not at all, and is durable on return.
    fn write(&self, path: &str, parts: &[Bytes]) -> io::Result<()>;

    /// Like `write`, but fails if the file exists.
    fn write_new(&self, path: &str, parts: &[Bytes]) -> io::Result<()>;

    /// Removes a file durably. A missing file is not an error, unless removing it would be `PermissionDenied`.
    fn remove(&self, path: &str) -> io::Result<()>;

    /// Announces a backup. `changed_bytes` walks the volume, so only a store that reserves space calls it.
    fn expect_backup(&self, _changed_bytes: &dyn Fn() -> u64) {}

    /// Removes what interrupted writes have left. The caller holds the exclusive lock.
    fn remove_unfinished(&self) -> io::Result<()> {
        Ok(())
    }
}

/// Removes a file that does not exist, so that the question leaves nothing behind.
pub(crate) fn may_remove_in(store: &dyn Store, dir: &str) -> Result<bool, Error> {
    match store.remove(&format!("{dir}/permission-check")) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(false),
        Err(error) => Err(from_store(&format!("delete below {dir}/ in the repository"), &error)),
    }
}
