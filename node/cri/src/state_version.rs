//! The format version of the driver's state directory (runtime socket path, resized limits, user ID ranges).
//!
//! One file covers the whole directory; a directory without it has version 1.

use std::path::{Path, PathBuf};

use kactor_drivers::DriverError;
use kactor_plugins::versioned;
use kactor_runtime::env::durable::{self, FileAccess};

const VERSION: u32 = 1;

fn version_file(state_dir: &Path) -> PathBuf {
    state_dir.join("version")
}

/// Rejects a directory written in a newer format.
pub fn check(state_dir: &Path) -> Result<(), DriverError> {
    let file = version_file(state_dir);
    // The file may be missing, or empty after a power loss.
    let text = std::fs::read_to_string(&file).unwrap_or_default();
    let version = text.trim().parse().unwrap_or(VERSION);
    versioned::check_version(&file, version, VERSION).map_err(|it| DriverError::Runtime {
        operation: "reading the CRI driver's state directory".to_owned(),
        reason: it.to_string(),
    })
}

/// Checks and writes the version. Call this before writing anything else to the directory.
pub fn init(state_dir: &Path) -> Result<(), DriverError> {
    check(state_dir)?;
    let file = version_file(state_dir);
    durable::create_dir_all(state_dir)
        .and_then(|()| write_if_changed(&file, &format!("{VERSION}\n")))
        .map_err(|it| DriverError::io(format!("writing {}", file.display()), it))
}

/// Durably writes a file of the directory. An unchanged file is left alone, so that kactor starts on a full disk.
pub fn write_if_changed(file: &Path, text: &str) -> std::io::Result<()> {
    match std::fs::read_to_string(file) {
        Ok(existing) if existing == text => Ok(()),
        _ => durable::replace(file, text.as_bytes(), FileAccess::Everyone),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::driver::recorded_socket;

    #[test]
    fn rejects_newer_state_directory_without_changing_it() {
        let dir = tempfile::tempdir().unwrap();
        let version = dir.path().join("version");
        fs::write(dir.path().join("socket"), "/run/c.sock").unwrap();
        let socket = Some(PathBuf::from("/run/c.sock"));
        assert_eq!(recorded_socket(dir.path()).unwrap(), socket, "without a version file");
        init(dir.path()).unwrap();
        assert_eq!(fs::read_to_string(&version).unwrap(), "1\n");
        assert_eq!(recorded_socket(dir.path()).unwrap(), socket);
        fs::write(&version, "2\n").unwrap();
        for error in [init(dir.path()).unwrap_err(), recorded_socket(dir.path()).unwrap_err()] {
            let error = error.to_string();
            assert!(error.contains("/version has version 2"), "{error}");
        }
        assert_eq!(fs::read_to_string(&version).unwrap(), "2\n");
    }
}
