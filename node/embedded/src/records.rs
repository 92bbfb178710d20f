//! What the agent writes down of each pod and container, so that a later agent, also a newer one, finds them.
//!
//! A record names its format; one without is of format 1. `records/NAME.FORMAT.json` are bytes of each format that was ever
//! written. What can't be read is an error, never "not there": its processes run.

use std::io::ErrorKind;
use std::path::Path;

use kactor_drivers::{ContainerSpec, ContainerUser, DriverError, SandboxSpec};
use kactor_protocol::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The latest format of both records.
pub const FORMAT: u32 = 1;

/// `sandbox.json`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SandboxRecord {
    #[serde(default = "first")]
    pub format: u32,
    pub spec: SandboxSpec,
    pub created: Timestamp,
}

/// `container.json`: written last, so a folder without it is the leftover of a crash.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ContainerRecord {
    #[serde(default = "first")]
    pub format: u32,
    pub spec: ContainerSpec,
    /// Digest of the image's config, by which its users are counted.
    pub image_id: String,
    /// What the API shows; empty in records of earlier versions.
    #[serde(default)]
    pub public_image_id: String,
    pub created: Timestamp,
    pub stop_signal: i32,
    #[serde(default)]
    pub warnings: Vec<String>,
    /// `None` in records of earlier versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<ContainerUser>,
}

fn first() -> u32 {
    1
}

/// What of a record can be read in every format.
#[derive(Deserialize)]
struct Head {
    #[serde(default = "first")]
    format: u32,
}

/// `None`: there is none, or a loss of power left no whole one.
pub fn read<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, DriverError> {
    let doing = || format!("reading {}", path.display());
    let bytes = match std::fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(DriverError::io(doing(), error)),
    };
    let Ok(head) = serde_json::from_slice::<Head>(&bytes) else {
        return Ok(None);
    };
    let why = match serde_json::from_slice(&bytes) {
        Ok(record) if head.format <= FORMAT => return Ok(Some(record)),
        Err(error) if head.format <= FORMAT => error.to_string(),
        _ => format!(
            "it is of format {}, and this kactor reads those up to {FORMAT}: start the newer kactor again that wrote it",
            head.format
        ),
    };
    Err(DriverError::Runtime { doing: doing(), why })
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
    fn records_of_the_first_release_are_read_whole() {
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
            public_image_id: String::new(),
            created,
            stop_signal: 15,
            warnings: Vec::new(),
            user: None,
        };
        assert_eq!(read_text::<ContainerRecord>(CONTAINER).unwrap(), Some(container));
    }

    #[test]
    fn only_what_a_loss_of_power_leaves_counts_as_absent() {
        assert!(matches!(read::<SandboxRecord>(Path::new("/nonexistent/x")), Ok(None)));
        for torn in ["", &SANDBOX[..40], "\0\0\0\0"] {
            assert_eq!(read_text::<SandboxRecord>(torn).unwrap(), None, "{torn:?}");
        }
        let later = SANDBOX.replacen('{', r#"{"format":2,"#, 1);
        let refused = read_text::<SandboxRecord>(&later).unwrap_err().to_string();
        assert!(refused.contains("record.json") && refused.contains("format 2"), "{refused}");
        let changed = SANDBOX.replace("\"hostname\"", "\"host\"");
        let refused = read_text::<SandboxRecord>(&changed).unwrap_err().to_string();
        assert!(refused.contains("hostname"), "{refused}");
    }
}
