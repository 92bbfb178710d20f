//! The sync marker: an empty file `synced` whose presence means that the database's files are fully on disk.
//!
//! After a failed sync the kernel marks the pages clean: the next process reads them from the page cache, and no later
//! sync writes them to disk (fsync(2)). That process would rely on them and purge the corresponding journal entries. So
//! the marker is removed before the database is modified and created after its last sync. If it is missing, every byte
//! is rewritten before sled reads any. The marker itself needs no sync, because after a power loss reads return what is
//! on disk anyway.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::StateDbError;
use super::sled_store::io_error;

const MARKER_FILE: &str = "synced";
/// File holes end on page boundaries.
const PAGE_BYTES: usize = 4096;

/// Removes the marker before a modification. Returns whether it existed.
pub(super) fn clear(dir: &Path) -> Result<bool, StateDbError> {
    let path = dir.join(MARKER_FILE);
    match fs::remove_file(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        removed => removed.map(|()| true).map_err(io_error("removing", &path)),
    }
}

/// Creates the marker. Call it after everything has been synced.
pub(super) fn set(dir: &Path) {
    if let Err(error) = File::create(dir.join(MARKER_FILE)) {
        tracing::debug!(%error, "failed to record that the state machine database was fsynced; the next start will rewrite it");
    }
}

/// Rewrites a file with its own contents, so that the next sync writes them to disk.
pub(super) fn rewrite_in_place(file: &File) -> io::Result<()> {
    let mut page = [0; PAGE_BYTES];
    let mut offset = 0;
    loop {
        let n_read = file.read_at(&mut page, offset)?;
        let read = &page[..n_read];
        if read.is_empty() {
            return Ok(());
        }
        match file.write_all_at(read, offset) {
            // A hole cannot be filled on a full disk, but it has no data to lose.
            Err(error) if is_disk_full(&error) && read.iter().all(|it| *it == 0) => {}
            written => written?,
        }
        offset += n_read as u64;
    }
}

fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// An exclusive lock on a closed database. sled's threads keep running briefly after a close, and their writes must not
/// be overwritten with stale data.
pub(super) struct DatabaseLock(File);

impl DatabaseLock {
    /// Takes sled's own file lock. Returns `None` if the database does not exist yet.
    pub fn acquire(log: &Path) -> Result<Option<Self>, StateDbError> {
        let file = match File::open(log) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(io_error("opening", log))?,
        };
        let locked = file.try_lock().map_err(|error| {
            io::Error::other(format!("could not acquire lock on {}: {error}", log.display()))
        });
        locked.map_err(io_error("locking", log))?;
        Ok(Some(Self(file)))
    }
}

impl Drop for DatabaseLock {
    /// Unlocks explicitly, because a child process being spawned may hold a copy of the descriptor.
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_stays_set_until_cleared() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!clear(dir.path()).unwrap(), "a database from an older kactor has no marker");
        set(dir.path());
        assert!(clear(dir.path()).unwrap());
        assert!(!clear(dir.path()).unwrap());
    }

    #[test]
    fn rewrite_in_place_preserves_contents() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        for n_bytes in [0, 1, PAGE_BYTES, 3 * PAGE_BYTES + 17] {
            let bytes: Vec<u8> = (0..n_bytes).map(|it| (it % 251) as u8).collect();
            fs::write(&path, &bytes).unwrap();
            rewrite_in_place(&File::options().read(true).write(true).open(&path).unwrap()).unwrap();
            assert!(fs::read(&path).unwrap() == bytes, "{n_bytes} bytes");
        }
    }
}
