//! What this host must still do if it stops now (`volume-backups.json`). The file exists only while there is something.

use std::collections::BTreeSet;
use std::path::PathBuf;

use kactor_protocol::node_calls::Hook;
use serde::{Deserialize, Serialize};

use super::Store;

/// In the data directory.
const FILE: &str = "volume-backups.json";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct UnfinishedWork {
    pub post_hooks: Vec<PendingHook>,
    pub staged: Vec<StagedCopy>,
    /// Where backups may have left a snapshot or copy of a volume.
    pub scratch: BTreeSet<PathBuf>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PendingHook {
    pub volume: String,
    pub hook: Hook,
}

/// A staging directory to remove once its order is gone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StagedCopy {
    pub volume: String,
    /// The volume's directory.
    pub dir: PathBuf,
    pub attempt: u64,
}

impl Store {
    pub fn unfinished(&self) -> anyhow::Result<UnfinishedWork> {
        let mut work = self.unfinished.lock();
        if work.is_none() {
            *work = self.read_json(&self.root.with_file_name(FILE))?;
        }
        Ok(work.get_or_insert_default().clone())
    }

    /// After an error, the change is only in memory.
    pub fn change_unfinished(
        &self,
        change: impl FnOnce(&mut UnfinishedWork),
    ) -> anyhow::Result<()> {
        self.unfinished()?;
        let (mut work, file) = (self.unfinished.lock(), self.root.with_file_name(FILE));
        let work = work.get_or_insert_default();
        change(work);
        match *work == UnfinishedWork::default() {
            true => Ok(self.disk.remove_file(&file)?),
            false => Ok(self.disk.write(&file, &serde_json::to_vec(&*work)?)?),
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
        let golden = include_str!("../formats/volume-backups.1.json");
        assert_eq!(crate::tests::check_format::<UnfinishedWork>(golden), expected);
    }
}
