//! The directories `generation-N` of the state machine database, and the file `current` that selects one of them.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use kactor_runtime::damage::is_disk_damage;
use kactor_runtime::env::durable::{self, FileAccess};

use super::{StateDbError, io_error};

pub(super) const CURRENT_FILE: &str = "current";

pub(super) fn generation_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("generation-{number}"))
}

/// Lists the generations on disk, oldest first.
pub(super) fn list_generations(dir: &Path) -> Result<Vec<u64>, StateDbError> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(dir).map_err(io_error("listing", dir))? {
        let name = entry.map_err(io_error("listing", dir))?.file_name();
        let number =
            name.to_str().and_then(|it| it.strip_prefix("generation-")?.parse::<u64>().ok());
        numbers.extend(number);
    }
    numbers.sort_unstable();
    Ok(numbers)
}

pub(super) fn remove_generation(dir: &Path, number: u64) -> Result<(), StateDbError> {
    let path = generation_path(dir, number);
    fs::remove_dir_all(&path).map_err(io_error("removing", &path))
}

pub(super) fn read_current(dir: &Path) -> Result<Option<u64>, StateDbError> {
    let path = dir.join(CURRENT_FILE);
    match fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        // A bad sector is damage like any other.
        Err(error) if is_disk_damage(&error) => {
            Err(io_error("reading", &path)(io::Error::new(io::ErrorKind::InvalidData, error)))
        }
        Err(error) => Err(io_error("reading", &path)(error)),
        Ok(text) => {
            let invalid = |it| io::Error::new(io::ErrorKind::InvalidData, it);
            let number = text.trim().parse::<u64>().map_err(invalid);
            number.map(Some).map_err(io_error("reading", &path))
        }
    }
}

/// Atomically and durably replaces the `current` file.
pub(super) fn write_current(dir: &Path, number: u64) -> Result<(), StateDbError> {
    let path = dir.join(CURRENT_FILE);
    durable::replace(&path, format!("{number}\n").as_bytes(), FileAccess::Owner)
        .map_err(io_error("writing", &path))
}

pub(super) fn sync_dir(path: &Path) -> Result<(), StateDbError> {
    durable::sync_dir(path).map_err(io_error("syncing", path))
}

/// Returns the total size of the files under `path`, ignoring any that disappear meanwhile.
pub(super) fn dir_size(path: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(path) else { return 0 };
    let bytes = entries.flatten().map(|it| match it.metadata() {
        Ok(meta) if meta.is_dir() => dir_size(&it.path()),
        Ok(meta) => meta.len(),
        Err(_) => 0,
    });
    bytes.sum()
}
