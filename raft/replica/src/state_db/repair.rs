//! Repairs sled's files after a kill, power loss or full disk, before sled opens them.
//!
//! sled 0.34.7's log is crash-safe, but its other files are not. Each of these makes sled reject a database
//! permanently:
//!
//! - `snap.N.generating`: a partially written page table. sled would pick it as the latest because its name sorts last.
//!   The previous table plus the log hold the same information.
//! - `conf`: sled's settings, written in place and never synced, so possibly truncated or zeroed. kactor's settings
//!   never change (`SETTINGS`).
//! - `blobs/N`: a large page that the log never referenced, in a database that has no log yet. sled would reuse the
//!   number, and does not overwrite files.
//!
//! After a kill, sled may read unsynced data and then write a page table that depends on that data. So the files are
//! synced before sled opens them, and are rewritten first if a sync may have failed (`sync_marker.rs`).

use std::fs::{self, File};
use std::io;
use std::path::Path;

use super::StateDbError;
use super::sled_store::{io_error, sync_dir};
use super::sync_marker::{self, DatabaseLock};
use super::version_file::VERSION_FILE;

/// The `conf` file that sled 0.34 writes for our settings, including its checksum. It is the same for every database.
pub(super) const SETTINGS: &[u8] =
    b"segment_size: 262144\nuse_compression: false\nversion: 0.34\n\xffq\xf5\x11";

/// Repairs the database in `dir`, which may not exist yet. Call it before opening the database.
pub(super) fn repair_files(dir: &Path) -> Result<(), StateDbError> {
    let names = match list_file_names(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        names => names.map_err(io_error("listing", dir))?,
    };
    let log = dir.join("db");
    let _lock = DatabaseLock::acquire(&log)?;
    let is_synced = sync_marker::clear(dir)?;
    for name in names.iter().filter(|it| it.starts_with("snap.") && it.ends_with(".generating")) {
        remove(&dir.join(name))?;
    }
    let settings = dir.join("conf");
    match fs::read(&settings) {
        Ok(contents) if is_partial_settings(&contents) => remove(&settings)?,
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(io_error("reading", &settings)(error));
        }
        _ => {}
    }
    let blobs = dir.join("blobs");
    if blobs.exists() {
        for name in list_file_names(&blobs).map_err(io_error("listing", &blobs))? {
            sync(&blobs.join(name), is_synced)?;
        }
        sync_dir(&blobs)?;
    }
    for file in [dir.join(VERSION_FILE), log].iter().filter(|it| it.exists()) {
        sync(file, is_synced)?;
    }
    sync_dir(dir)
}

/// Removes all blobs. Call it after opening a database that had no log, since nothing references them.
pub(super) fn remove_blobs(dir: &Path) -> Result<(), StateDbError> {
    let blobs = dir.join("blobs");
    for name in list_file_names(&blobs).map_err(io_error("listing", &blobs))? {
        remove(&blobs.join(name))?;
    }
    Ok(())
}

/// Returns whether `contents` is a partial write of our settings: truncated, or with zeroed bytes. Anything else is
/// left to sled, which reports unknown settings.
fn is_partial_settings(contents: &[u8]) -> bool {
    let matches_or_is_zero = |(byte, expected): (&u8, &u8)| byte == expected || *byte == 0;
    contents != SETTINGS
        && contents.len() <= SETTINGS.len()
        && contents.iter().zip(SETTINGS).all(matches_or_is_zero)
}

fn list_file_names(dir: &Path) -> io::Result<Vec<String>> {
    fs::read_dir(dir)?.map(|it| Ok(it?.file_name().to_string_lossy().into_owned())).collect()
}

fn remove(path: &Path) -> Result<(), StateDbError> {
    tracing::warn!(path = %path.display(), "removing partially written file");
    fs::remove_file(path).map_err(io_error("removing", path))
}

/// Syncs a file. Unless it is known to be synced, rewrites it first, since its data may exist only in the page cache.
fn sync(path: &Path, is_synced: bool) -> Result<(), StateDbError> {
    let opened = File::options().read(true).write(true).open(path);
    let result = opened.and_then(|file| {
        if !is_synced {
            sync_marker::rewrite_in_place(&file)?;
        }
        file.sync_all()
    });
    match result {
        // Threads of a recently closed sled database may still be removing garbage files.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result.map_err(io_error("syncing", path)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_only_partial_writes_of_kactor_settings() {
        for len in 0..SETTINGS.len() {
            assert!(is_partial_settings(&SETTINGS[..len]), "{len} bytes");
            let mut zeroes = SETTINGS.to_vec();
            zeroes[len..].fill(0);
            assert!(is_partial_settings(&zeroes), "zeros after {len} bytes");
        }
        assert!(!is_partial_settings(SETTINGS));
        assert!(!is_partial_settings(
            b"segment_size: 524288\nuse_compression: false\nversion: 0.34\nabcd"
        ));
        assert!(!is_partial_settings(b"version: 1.0"));
    }
}
