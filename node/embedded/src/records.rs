//! The agent's on-disk records of pods and containers, from which a restarted or upgraded agent finds them.
//!
//! Each record has a format version, which defaults to 1. `records/NAME.FORMAT.json` has a sample of every format ever
//! written. An unreadable record is an error and never treated as missing, because its processes may be running.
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

/// Reads a record. Returns `None` if it is missing or was torn by a power loss.
pub fn read<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, DriverError> {
    let context = || format!("reading {}", path.display());
    let bytes = match std::fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(DriverError::io(context(), error)),
    };
    let Ok(header) = serde_json::from_slice::<RecordHeader>(&bytes) else {
        return Ok(None);
    };
    let reason = match serde_json::from_slice(&bytes) {
        Ok(record) if header.format <= FORMAT_VERSION => return Ok(Some(record)),
        Err(error) if header.format <= FORMAT_VERSION => error.to_string(),
        _ => format!(
            "the record has format {}, but this kactor supports only up to {FORMAT_VERSION}; run the newer kactor \
                 that wrote it",
            header.format
        ),
    };
    Err(DriverError::Runtime { operation: context(), reason })
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use kactor_drivers::{ContainerId, Mount, MountSource, Propagation, SandboxId};

    use super::*;

    const SANDBOX: &str = include_str!("records/sandbox.1.json");
    const CONTAINER: &str = include_str!("records/container.1.json");

    fn read_text<T: DeserializeOwned>(text: &str) -> Result<Option<T>, DriverError> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("record.json");
        std::fs::write(&path, text).unwrap();
        read(&path)
    }

    #[test]
    fn reads_records_of_first_release() {
        let created = Timestamp(1_797_639_480_208);
        let sandbox =
            SandboxRecord { format: 1, spec: SandboxSpec::new("5f0c", "default", "web"), created };
        assert_eq!(read_text::<SandboxRecord>(SANDBOX).unwrap(), Some(sandbox));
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
        assert_eq!(read_text::<ContainerRecord>(CONTAINER).unwrap(), Some(container));
    }

    #[test]
    fn only_torn_records_count_as_missing() {
        assert!(matches!(read::<SandboxRecord>(Path::new("/nonexistent/x")), Ok(None)));
        for torn in ["", &SANDBOX[..40], "\0\0\0\0"] {
            assert_eq!(read_text::<SandboxRecord>(torn).unwrap(), None, "{torn:?}");
        }
        let newer = SANDBOX.replacen('{', r#"{"format":2,"#, 1);
        let error = read_text::<SandboxRecord>(&newer).unwrap_err().to_string();
        assert!(error.contains("record.json") && error.contains("format 2"), "{error}");
        let changed = SANDBOX.replace("\"hostname\"", "\"host\"");
        let error = read_text::<SandboxRecord>(&changed).unwrap_err().to_string();
        assert!(error.contains("hostname"), "{error}");
    }
}
