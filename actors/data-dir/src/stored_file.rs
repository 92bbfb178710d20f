//! Small versioned JSON files in the data directory. Each records its format and the kactor version that wrote it.
//!
//! A file without a format is format 1, as written by kactor 0.1.0. A file with a newer format is rejected with an
//! error that names the required kactor version. It is never overwritten, because every writer reads the file first.
//!
//! The field `checksum` is the SHA-256 of the file's text with that field's value left empty. It is optional, because
//! earlier versions do not write it.

use std::path::Path;

use anyhow::{Context, bail};
use kactor_cluster::host::KeyHash;
use kactor_cluster::unreadable::UnreadableError;
use kactor_runtime::env::durable::{self, FileAccess};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The latest format of all these files.
const FORMAT: u32 = 1;
/// The text before the value of the checksum.
const CHECKSUM_FIELD: &str = "\"checksum\": \"";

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
    checksum: &'static str,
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
    if has_wrong_checksum(&text) {
        bail!("{} is damaged (checksum mismatch); {advice}", path.display());
    }
    let parse_context = || format!("failed to parse {}; {advice}", path.display());
    reject_newer_format(path, &text)?;
    serde_json::from_slice(&text).map(Some).with_context(parse_context)
}

/// Parses the text of a file; `None` if it is damaged.
pub(super) fn decode<T: DeserializeOwned>(text: &[u8]) -> Option<T> {
    serde_json::from_slice(text).ok().filter(|_| !has_wrong_checksum(text))
}

pub fn has_wrong_checksum(text: &[u8]) -> bool {
    let text = String::from_utf8_lossy(text);
    let Some((before, rest)) = text.split_once(CHECKSUM_FIELD) else { return false };
    let (checksum, after) = rest.split_once('"').unwrap_or_default();
    KeyHash::of(format!("{before}{CHECKSUM_FIELD}\"{after}").as_bytes()).to_string() != checksum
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

/// Returns the text of a file.
pub fn encode<T: Serialize>(content: &T) -> anyhow::Result<Vec<u8>> {
    let kactor = env!("CARGO_PKG_VERSION");
    let stored = VersionedFile { format: FORMAT, kactor, checksum: "", content };
    Ok(fill_checksum(&serde_json::to_string_pretty(&stored)?))
}

/// Adds the checksum to the text of a JSON object that has other fields and its own versioning.
pub fn add_checksum(object: &str) -> Vec<u8> {
    fill_checksum(&object.replacen('{', &format!("{{{CHECKSUM_FIELD}\","), 1))
}

fn fill_checksum(text: &str) -> Vec<u8> {
    let checksum = format!("{CHECKSUM_FIELD}{}", KeyHash::of(text.as_bytes()));
    text.replacen(CHECKSUM_FIELD, &checksum, 1).into_bytes()
}

/// Replaces a file durably. Only its owner can read it.
pub fn write<T: Serialize>(path: &Path, content: &T) -> anyhow::Result<()> {
    write_private(path, &encode(content)?)
}

/// Like [`write()`], for any bytes.
pub fn write_private(path: &Path, content: &[u8]) -> anyhow::Result<()> {
    durable::replace(path, content, FileAccess::Owner)
        .with_context(|| format!("failed to write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use kactor_json::Value;

    use super::*;

    #[test]
    fn flipped_bit_never_changes_the_content() {
        let content = std::collections::BTreeMap::from([("checksum2".to_owned(), "a".to_owned())]);
        let text = encode(&content).unwrap();
        assert!(decode::<Value>(&text).is_some());
        let golden = include_str!("formats/settings.1-checksum.json");
        assert!(decode::<Value>(golden.as_bytes()).is_some());
        assert!(decode::<Value>(golden.replace("edge", "edgd").as_bytes()).is_none());
        for (offset, bit) in (0..text.len()).flat_map(|it| (0..8).map(move |bit| (it, bit))) {
            let mut damaged = text.clone();
            damaged[offset] ^= 1 << bit;
            let decoded = decode::<Value>(&damaged);
            assert!(
                decoded.is_none_or(|it| it["checksum2"] == "a" && it["format"] == 1),
                "{offset}"
            );
        }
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
