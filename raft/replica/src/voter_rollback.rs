//! The file `voter-rollback`: a learner's finding that the only voter lacks entries that the learner has applied.
//!
//! After a restart the learner has applied only its last checkpoint. Without this file it would take the later entries
//! in its journal for uncommitted ones, and let the voter overwrite them. Every remedy replaces the whole store, so the
//! file is never removed. That includes a voter that seems to have its correct disk back: a wrong guess would cost the
//! last copy of the entries, while a rebuild costs only a transfer.

use std::path::{Path, PathBuf};

use kactor_protocol::ErrorChain;
use kactor_protocol::raft::LogId;
use kactor_runtime::env::{Disk, Env, Executor};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::data_dir::{DataDirError, read_record, write_record};
use crate::record::LogIdRecord;

const MAGIC: &[u8; 8] = b"KACTROLL";

/// The contents of the file. A stored format (`tests/golden`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoterRollbackRecord {
    pub voter: u64,
    /// The last entry that the learner had applied.
    pub applied: LogIdRecord,
}

impl VoterRollbackRecord {
    /// A corrupt file is treated as missing: an error would have the store rebuilt from the rolled-back voter.
    pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Self>, DataDirError> {
        match read_record(disk, &path_in(dir), MAGIC) {
            Err(error @ DataDirError::Corrupt { .. }) => {
                tracing::error!(%error, "the record of the voter's rollback is corrupt; ignoring it");
                Ok(None)
            }
            result => result,
        }
    }

    /// Says what to do if the file in the store's directory is corrupt.
    pub fn describe_damage(disk: &dyn Disk, dir: &Path) -> Option<String> {
        let path = path_in(dir);
        matches!(read_record::<Self>(disk, &path, MAGIC), Err(DataDirError::Corrupt { .. })).then(|| {
            format!(
                "{} is damaged. It recorded that the only voter's disk was rolled back, so this host may have the \
                 last copy of some writes, and the voter can now overwrite them. To keep this host's data, run \
                 `kactor down && kactor recover --keep-this-cluster` here; to keep the voter's, use \
                 `--rebuild-store` instead",
                path.display()
            )
        })
    }

    /// Returns whether the record is on disk. A failure is logged.
    pub(crate) async fn write(self, env: &Env, dir: &Path) -> bool {
        let (done, result) = oneshot::channel();
        let (disk, path) = (env.disk.clone(), path_in(dir));
        env.spawn(Executor::Journal, async move {
            let written = write_record(&disk, &path, MAGIC, &self).await;
            if let Err(error) = &written {
                tracing::warn!(error = %ErrorChain(error), "failed to record the voter's rollback; will retry");
            }
            let _ = done.send(written.is_ok());
        });
        result.await.unwrap_or(false)
    }

    pub(crate) fn applied_id(self) -> LogId {
        LogId { term: self.applied.term, index: self.applied.index }
    }
}

fn path_in(dir: &Path) -> PathBuf {
    dir.join("voter-rollback")
}

/// Says what happened and what to do. `learner` is the host that has the lost entries.
pub(crate) fn describe_rollback(learner: &str) -> String {
    format!(
        "the only voter's disk was rolled back: it lacks entries that {learner} has applied. To keep the data of \
         {learner}, run `kactor down && kactor recover --keep-this-cluster` there; to keep the voter's, use \
         `--rebuild-store` instead. If the voter has its correct disk back, `--rebuild-store` also clears this report"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn describes_only_a_corrupt_file() {
        let (env, temp) = (Env::host(), tempfile::tempdir().unwrap());
        let describe = || VoterRollbackRecord::describe_damage(env.disk.as_ref(), temp.path());
        assert_eq!(describe(), None);
        std::fs::write(path_in(temp.path()), [0; 64]).unwrap();
        assert!(describe().unwrap().contains("voter-rollback is damaged"));
    }
}
