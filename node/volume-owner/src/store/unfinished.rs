//! What this host must still do if it stops now (`volume-backups.json`). The file exists only while there is something.

use std::collections::BTreeSet;
use std::path::PathBuf;

use kactor_data_dir::copies::remove_durably;
use kactor_data_dir::{DataDir, stored_file};
use kactor_protocol::node_calls::Hook;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct UnfinishedWork {
    pub post_hooks: Vec<PendingHook>,
    pub staged: Vec<StagedCopy>,
    /// Where backups may have left a snapshot or copy of a volume.
    pub scratch: BTreeSet<PathBuf>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PendingHook {
    pub volume: String,
    pub hook: Hook,
}

/// A staging directory to remove once its order is gone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StagedCopy {
    pub volume: String,
    /// The volume's directory.
    pub dir: PathBuf,
    pub attempt: u64,
}

fn path(dir: &DataDir) -> PathBuf {
    dir.root().join("volume-backups.json")
}

impl UnfinishedWork {
    pub fn read(dir: &DataDir) -> anyhow::Result<Self> {
        let advice = "a post-backup hook may not have run, so check the pods that have one";
        Ok(stored_file::read(&path(dir), advice)?.unwrap_or_default())
    }

    pub fn write(&self, dir: &DataDir) -> anyhow::Result<()> {
        match *self == Self::default() {
            true => remove_durably(&path(dir)),
            false => stored_file::write(&path(dir), self),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_first_format() {
        let hook = Hook {
            pod: "db-0".to_owned(),
            pod_uid: "u".to_owned(),
            container: "db".to_owned(),
            command: vec!["thaw".to_owned()],
            timeout_ms: 30_000,
            continue_on_error: false,
        };
        let volume = "pvc-1".to_owned();
        let expected = UnfinishedWork {
            post_hooks: vec![PendingHook { volume: volume.clone(), hook }],
            staged: vec![StagedCopy { volume, dir: "/v/pvc-1".into(), attempt: 7 }],
            scratch: BTreeSet::from([PathBuf::from("/v/.backup/pvc-1")]),
        };
        let golden = include_str!("formats/volume-backups.1.json");
        kactor_test_support::stored_file::check_first_format(golden, &expected);
    }
}
