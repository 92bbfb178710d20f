//! The record of the last successful scheduled snapshot (`last-snapshot.json`).
//!
//! It is needed because the files in the snapshot directory do not show whether the upload to S3 succeeded.

use std::io;
use std::path::PathBuf;

use kactor_cluster::host::KeyHash;
use kactor_data_dir::{DataDir, stored_file};
use kactor_protocol::Timestamp;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LastSnapshot {
    pub cluster: String,
    pub file: PathBuf,
    pub saved_at: Timestamp,
    /// The SHA-256 of the file, as it was read back. Earlier versions did not read it back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sha256: Option<KeyHash>,
    /// Why the upload to S3 was not read back, if it was not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unverified: Option<String>,
}

impl LastSnapshot {
    pub fn read(dir: &DataDir) -> anyhow::Result<Option<Self>> {
        stored_file::read(&dir.last_snapshot_file(), "the next scheduled snapshot replaces it")
    }

    pub(super) fn write(&self, dir: &DataDir) -> anyhow::Result<()> {
        unless_full(stored_file::write(&dir.last_snapshot_file(), self))
    }
}

/// The snapshot may be complete on another disk. With the older record, a restart only makes the next one early.
fn unless_full(result: anyhow::Result<()>) -> anyhow::Result<()> {
    let cause = result.as_ref().err().and_then(|it| it.downcast_ref::<io::Error>());
    if cause.is_some_and(|it| it.kind() == io::ErrorKind::StorageFull) {
        tracing::warn!("the data disk is too full to record the last snapshot");
        return Ok(());
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_first_format() {
        let expected = LastSnapshot {
            cluster: "0a1b2c3d".to_owned(),
            file: "/backup/kactor-n1-0a1b2c3d-19700101T000002Z.snapshot".into(),
            saved_at: Timestamp::from_seconds(2),
            sha256: None,
            unverified: None,
        };
        let golden = include_str!("formats/last-snapshot.1.json");
        kactor_test_support::stored_file::check_first_format(golden, &expected);
        let (sha256, unverified) = (Some(KeyHash([0x11; 32])), Some("denied".to_owned()));
        let golden = include_str!("formats/last-snapshot.1-verified.json");
        kactor_test_support::stored_file::check_first_format(
            golden,
            &LastSnapshot { sha256, unverified, ..expected },
        );
    }

    #[test]
    fn full_data_disk_does_not_fail_a_snapshot() {
        let error =
            |kind: io::ErrorKind| anyhow::Error::new(io::Error::from(kind)).context("write");
        assert!(unless_full(Err(error(io::ErrorKind::StorageFull))).is_ok());
        assert!(unless_full(Err(error(io::ErrorKind::PermissionDenied))).is_err());
    }
}
