//! Small versioned JSON files in the data directory. Each records its format and the kactor version that wrote it.
//!
//! A file without a format is format 1, as written by kactor 0.1.0. A file with a newer format is rejected with an
//! error that names the required kactor version. It is never overwritten, because every writer reads the file first.

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::{Context, bail};
use kactor_cluster::unreadable::UnreadableError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The latest format of all these files.
const FORMAT: u32 = 1;

/// The part of a file that can be read in every format.
#[derive(Deserialize)]
struct FormatHeader {
    #[serde(default = "first_format")]
    format: u32,
}

fn first_format() -> u32 {
    1
}

/// A file's content with its version fields.
#[derive(Serialize)]
struct VersionedFile<'a, T> {
    format: u32,
    kactor: &'static str,
    #[serde(flatten)]
    content: &'a T,
}

/// Reads a file; `None` if it does not exist. `advice` tells the user what to do if it is corrupt.
pub fn read<T: DeserializeOwned>(path: &Path, advice: &str) -> anyhow::Result<Option<T>> {
    let text = match std::fs::read(path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => {
            return Err(error).with_context(|| format!("failed to read {}", path.display()));
        }
    };
    let parse_context = || format!("failed to parse {}; {advice}", path.display());
    reject_newer_format(path, &text)?;
    serde_json::from_slice(&text).map(Some).with_context(parse_context)
}

/// Fails if the content has a format that only a newer kactor can read.
pub fn reject_newer_format(path: &Path, text: &[u8]) -> anyhow::Result<()> {
    match serde_json::from_slice::<FormatHeader>(text) {
        Ok(header) if header.format > FORMAT => {
            bail!(UnreadableError::newer_format(
                path.display().to_string(),
                (header.format, FORMAT),
                text
            ))
        }
        _ => Ok(()), // Invalid JSON is reported by the caller's own parsing.
    }
}

/// Writes a file atomically, readable only by its owner.
pub fn write<T: Serialize>(path: &Path, content: &T) -> anyhow::Result<()> {
    let stored = VersionedFile { format: FORMAT, kactor: env!("CARGO_PKG_VERSION"), content };
    write_private(path, &serde_json::to_vec_pretty(&stored)?)
}

/// Atomically replaces a file: writes a temporary file with mode 0600, syncs it and renames it.
pub fn write_private(path: &Path, content: &[u8]) -> anyhow::Result<()> {
    let temp_path = path.with_extension("new");
    let result = (|| {
        let mut file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&temp_path)?;
        file.write_all(content)?;
        file.sync_all()?;
        std::fs::rename(&temp_path, path)?;
        std::fs::File::open(path.parent().unwrap_or(Path::new("/")))?.sync_all()
    })();
    result.with_context(|| format!("failed to write {}", path.display()))
}

#[cfg(test)]
pub mod tests {
    use kactor_json::Value;

    use super::*;
    use crate::format::error_chain;

    /// Checks that a type reads and writes the bytes of kactor 0.1.0, plus the version fields, and rejects a newer
    /// format.
    #[track_caller]
    pub fn check_first_format<T>(bytes: &str, expected: &T)
    where
        T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug,
    {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("file.json");
        assert_eq!(read::<T>(&path, "").unwrap(), None);
        std::fs::write(&path, bytes).unwrap();
        assert_eq!(read::<T>(&path, "").unwrap().as_ref(), Some(expected));
        write(&path, expected).unwrap();
        assert_eq!(read::<T>(&path, "").unwrap().as_ref(), Some(expected));
        let mut written: Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
        let fields = written.as_object_mut().unwrap();
        assert_eq!(fields.remove("format"), Some(1.into()));
        assert_eq!(fields.remove("kactor"), Some(env!("CARGO_PKG_VERSION").into()));
        assert_eq!(written, serde_json::from_str::<Value>(bytes).unwrap());
        let newer = bytes.replacen('{', r#"{"format":2,"kactor":"0.9.0","#, 1);
        std::fs::write(&path, &newer).unwrap();
        let error = error_chain(&read::<T>(&path, "").unwrap_err());
        assert!(error.contains("format 2") && error.contains("use kactor 0.9.0"), "{error}");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), newer);
    }

    #[test]
    fn corrupt_file_error_includes_advice() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("x.json");
        for text in ["not json", "", "[1]", "{}"] {
            std::fs::write(&path, text).unwrap();
            let error =
                read::<(String, u64)>(&path, "restore it from a backup").unwrap_err().to_string();
            assert!(
                error.contains("x.json") && error.contains("restore it from a backup"),
                "{error}"
            );
        }
    }
}
