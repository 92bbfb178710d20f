//! The agent's on-disk records of pods and containers, from which a restarted or upgraded agent finds them.
//!
//! Each record has a format version, which defaults to 1. `records/NAME.FORMAT.json` has a sample of every format ever
//! written. A damaged record is never treated as missing, because its processes may be running or may have run.
//!
//! The JSON keys `public_id` and `public_image_id` are fixed by the stored format.

use std::io::ErrorKind;
use std::path::Path;

use kactor_drivers::{ContainerSpec, ContainerUser, DriverError, SandboxSpec};
use kactor_protocol::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The latest format version of both records.
pub const FORMAT_VERSION: u32 = 1;

/// `sandbox.json`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SandboxRecord {
    #[serde(default = "default_format")]
    pub format: u32,
    pub spec: SandboxSpec,
    pub created: Timestamp,
}

/// `container.json`. It is written last, so a directory without it is left over from a crash.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ContainerRecord {
    #[serde(default = "default_format")]
    pub format: u32,
    pub spec: ContainerSpec,
    /// The digest of the image's config, used to count the containers that use the image.
    pub image_id: String,
    /// The `imageID` shown in the API. Empty in records from earlier versions.
    #[serde(default)]
    #[serde(rename = "public_image_id")]
    pub reported_image_id: String,
    /// The ID in `containerID`: 64 hex digits, which log collectors parse from file names. `None` in records of earlier
    /// versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "public_id")]
    pub reported_container_id: Option<String>,
    pub created: Timestamp,
    pub stop_signal: i32,
    #[serde(default)]
    pub warnings: Vec<String>,
    /// `None` in records of earlier versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<ContainerUser>,
}

fn default_format() -> u32 {
    1
}

/// The part of a record that is the same in every format.
#[derive(Deserialize)]
struct RecordHeader {
    #[serde(default = "default_format")]
    format: u32,
}

/// What a record's file holds.
#[derive(Debug, PartialEq)]
pub enum StoredRecord<T> {
    Missing,
    /// Empty or invalid. Earlier versions did not sync records, so a power cut left them empty.
    Damaged,
    Intact(T),
}

/// Reads a record. A record of a newer kactor is an error.
pub fn inspect<T: DeserializeOwned>(path: &Path) -> Result<StoredRecord<T>, DriverError> {
    let context = || format!("reading {}", path.display());
    let bytes = match std::fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(StoredRecord::Missing),
        Err(error) => return Err(DriverError::io(context(), error)),
    };
    match serde_json::from_slice::<RecordHeader>(&bytes) {
        Ok(RecordHeader { format }) if format > FORMAT_VERSION => {
            let reason = format!(
                "the record has format {format}, but this kactor supports only up to {FORMAT_VERSION}; run the newer \
                 kactor that wrote it"
            );
            Err(DriverError::Runtime { operation: context(), reason })
        }
        _ => Ok(serde_json::from_slice(&bytes).map_or(StoredRecord::Damaged, StoredRecord::Intact)),
    }
}

/// Returns a record if it is intact. The status of the pod reports a damaged one, so that the agent replaces the pod's
/// sandbox.
pub fn read<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, DriverError> {
    Ok(match inspect(path)? {
        StoredRecord::Intact(record) => Some(record),
        StoredRecord::Missing | StoredRecord::Damaged => None,
    })
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use kactor_drivers::{ContainerId, Mount, MountSource, Propagation, SandboxId};

    use super::*;

    const SANDBOX: &str = include_str!("records/sandbox.1.json");
    const CONTAINER: &str = include_str!("records/container.1.json");

    fn read_text<T: DeserializeOwned>(text: &str) -> Result<StoredRecord<T>, DriverError> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("record.json");
        std::fs::write(&path, text).unwrap();
        inspect(&path)
    }

    #[test]
    fn reads_records_of_first_release() {
        let created = Timestamp(1_797_639_480_208);
        let sandbox =
            SandboxRecord { format: 1, spec: SandboxSpec::new("5f0c", "default", "web"), created };
        assert_eq!(read_text::<SandboxRecord>(SANDBOX).unwrap(), StoredRecord::Intact(sandbox));
        let id = ContainerId { sandbox: SandboxId("5f0c".into()), name: "app".into(), attempt: 2 };
        let mut spec = ContainerSpec::new(id, "demo:1", "/var/log/pods/app/2.log");
        spec.env = vec![("HOME".into(), "/".into())];
        spec.mounts = vec![Mount {
            source: MountSource::Host(PathBuf::from("/volumes/data")),
            target: "/data".into(),
            read_only: true,
            propagation: Propagation::Private,
            no_exec: false,
            recursive_read_only: false,
        }];
        let container = ContainerRecord {
            format: 1,
            spec,
            image_id: "sha256:ab".into(),
            reported_image_id: String::new(),
            reported_container_id: None,
            created,
            stop_signal: 15,
            warnings: Vec::new(),
            user: None,
        };
        assert_eq!(
            read_text::<ContainerRecord>(CONTAINER).unwrap(),
            StoredRecord::Intact(container)
        );
    }

    #[test]
    fn distinguishes_missing_damaged_and_newer_records() {
        let missing = inspect::<SandboxRecord>(Path::new("/nonexistent/x"));
        assert_eq!(missing.unwrap(), StoredRecord::Missing);
        let changed = SANDBOX.replace("\"hostname\"", "\"host\"");
        for text in ["", &SANDBOX[..40], "\0\0\0\0", &changed] {
            assert_eq!(
                read_text::<SandboxRecord>(text).unwrap(),
                StoredRecord::Damaged,
                "{text:?}"
            );
        }
        let newer = SANDBOX.replacen('{', r#"{"format":2,"#, 1);
        let error = read_text::<SandboxRecord>(&newer).unwrap_err().to_string();
        assert!(error.contains("record.json") && error.contains("format 2"), "{error}");
    }
}
