//! The `Disk` and `DiskFile` traits: the file system as `Env` provides it.

use std::io;
use std::path::Path;
use std::sync::Arc;

use futures::future::BoxFuture;

/// How a file is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    Read,
    /// Must exist.
    ReadWrite,
    /// Created if it does not exist.
    ReadWriteCreate,
    /// Must not exist yet.
    CreateNew,
}

/// A file. Writes reach the operating system; only `sync` makes them durable.
pub trait DiskFile: Send + Sync {
    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<usize>;
    fn write_all_at(&self, offset: u64, data: &[u8]) -> io::Result<()>;
    fn len(&self) -> io::Result<u64>;
    /// Sets the length and fills the new space with zeroes, so that later writes change no metadata.
    fn allocate(&self, len: u64) -> io::Result<()>;
    fn truncate(&self, len: u64) -> io::Result<()>;
    /// Calls fdatasync. On a real host the future blocks the thread when it is polled, so use it only on an executor
    /// that may block (`Journal`, `Blocking`). After an error the state of earlier writes is unknown; never retry.
    fn sync_data(&self) -> BoxFuture<'static, io::Result<()>>;
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
}

/// The file system operations that durable state needs.
pub trait Disk: Send + Sync {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Returns the sorted names of the directory's entries.
    fn list(&self, path: &Path) -> io::Result<Vec<String>>;
    fn exists(&self, path: &Path) -> bool;
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Makes creations, renames and removals in this directory durable.
    fn sync_dir(&self, path: &Path) -> BoxFuture<'static, io::Result<()>>;
    /// Free bytes on the file system of `path`.
    fn free_bytes(&self, path: &Path) -> io::Result<u64>;
}
