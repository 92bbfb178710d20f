//! Log entries that all replicas skip at an administrator's request, because applying them panics and would stop every
//! replica permanently.
//!
//! All replicas must apply the same entries, including those that join later or replay their journal. So the rejection
//! is written next to the journal of one stopped replica and synchronized with each peer before the two exchange Raft
//! messages (`rollback_detector.rs`). A peer that has not applied the entry adopts the rejection durably. If a peer has
//! already applied the entry, for example with a newer kactor, the two replicas conflict. The host that detects the
//! conflict permanently excludes its replica from Raft and rejoins with the peer's state. No replica participates in
//! Raft until a quorum agrees on the rejected entries, so nothing is committed before then.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kactor_runtime::env::{Disk, Env, Executor};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::data_dir::{DataDirError, read_record, write_record};
use crate::disk_failure::DiskFailure;
use crate::record::LogIdRecord;

const MAGIC: &[u8; 8] = b"KACTREJE";
/// Maximum number of rejected entries over a log's lifetime. Each rejected entry indicates a kactor bug.
const REJECTED_MAX: usize = 64;

/// The contents of the `rejected` file. A stored format (`tests/golden`).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RejectedRecord {
    pub entries: BTreeSet<LogIdRecord>,
}

fn path_in(dir: &Path) -> PathBuf {
    dir.join("rejected")
}

/// Reads the entries that the replica in `dir` skips.
pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> Result<BTreeSet<LogIdRecord>, DataDirError> {
    let record: Option<RejectedRecord> = read_record(disk, &path_in(dir), MAGIC)?;
    Ok(record.unwrap_or_default().entries)
}

/// The reason an entry could not be rejected.
#[derive(Debug, thiserror::Error)]
pub enum RejectError {
    #[error("entry {} was already applied on this host", .0.index)]
    AlreadyApplied(LogIdRecord),
    #[error(
        "the limit of {REJECTED_MAX} rejected entries is reached; recover from a snapshot instead"
    )]
    TooMany,
    #[error(transparent)]
    WriteFailed(#[from] Arc<DataDirError>),
}

impl From<DataDirError> for RejectError {
    fn from(error: DataDirError) -> Self {
        Self::WriteFailed(Arc::new(error))
    }
}

/// Records an administrator's rejection of an entry in the directory of a stopped replica.
pub async fn reject(env: &Env, dir: &Path, entry: LogIdRecord) -> Result<(), RejectError> {
    let mut entries = read(env.disk.as_ref(), dir)?;
    entries.insert(entry);
    if entries.len() > REJECTED_MAX {
        return Err(RejectError::TooMany);
    }
    Ok(write_record(&env.disk, &path_in(dir), MAGIC, &RejectedRecord { entries }).await?)
}

#[derive(Debug, Default)]
struct RejectedSet {
    ids: BTreeSet<LogIdRecord>,
    /// The number of `ids` that are on disk. IDs are never removed.
    n_written: usize,
}

/// The entries that this replica skips.
pub(crate) struct RejectedEntries {
    env: Env,
    dir: PathBuf,
    entries: Mutex<RejectedSet>,
    failure: DiskFailure,
}

impl RejectedEntries {
    pub fn open(env: &Env, dir: &Path, failure: DiskFailure) -> Result<Self, DataDirError> {
        let ids = read(env.disk.as_ref(), dir)?;
        let entries = Mutex::new(RejectedSet { n_written: ids.len(), ids });
        Ok(Self { env: env.clone(), dir: dir.to_owned(), entries, failure })
    }

    fn lock(&self) -> MutexGuard<'_, RejectedSet> {
        self.entries.lock()
    }

    pub fn entries(&self) -> BTreeSet<LogIdRecord> {
        self.lock().ids.clone()
    }

    pub fn contains(&self, entry: LogIdRecord) -> bool {
        self.lock().ids.contains(&entry)
    }

    /// Atomically adds a peer's rejected entries. `last_applied_id` is the last locally applied entry; the caller must
    /// prevent further applies during the call.
    pub fn adopt(
        &self,
        theirs: &BTreeSet<LogIdRecord>,
        last_applied_id: Option<LogIdRecord>,
    ) -> Result<(), RejectError> {
        let ids = &mut self.lock().ids;
        let added: Vec<LogIdRecord> = theirs.difference(ids).copied().collect();
        if let Some(already_applied) = added
            .iter()
            .find(|it| last_applied_id.is_some_and(|last_applied| last_applied.index >= it.index))
        {
            return Err(RejectError::AlreadyApplied(*already_applied));
        }
        if ids.len() + added.len() > REJECTED_MAX {
            return Err(RejectError::TooMany);
        }
        ids.extend(added);
        Ok(())
    }

    /// Persists adopted entries. They must not be reported to peers before this returns.
    pub async fn persist(&self) -> Result<(), Arc<DataDirError>> {
        let record = {
            let entries = self.lock();
            if entries.n_written == entries.ids.len() {
                return Ok(());
            }
            RejectedRecord { entries: entries.ids.clone() }
        };
        let n_written = record.entries.len();
        let (done, written) = oneshot::channel();
        let (env, path) = (self.env.clone(), path_in(&self.dir));
        self.env.spawn(Executor::Journal, async move {
            let _ = done.send(write_record(&env.disk, &path, MAGIC, &record).await);
        });
        // The executor only stops when the process exits.
        if let Err(error) = written.await.unwrap_or(Ok(())) {
            let error = Arc::new(error);
            if !error.is_disk_full() {
                self.failure.report(&*error);
            }
            return Err(error);
        }
        let mut entries = self.lock();
        entries.n_written = entries.n_written.max(n_written);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adopts_rejected_entries_unless_already_applied() {
        let id = |index| LogIdRecord { term: 1, index };
        let rejected = RejectedEntries {
            env: Env::host(),
            dir: PathBuf::new(),
            entries: Mutex::new(RejectedSet { ids: [id(5)].into(), n_written: 1 }),
            failure: DiskFailure::default(),
        };
        let adopt = |theirs: &[u64], applied| {
            let theirs = theirs.iter().copied().map(id).collect();
            rejected.adopt(&theirs, Some(id(applied)))
        };
        adopt(&[5], 70).expect("entry 5 is already rejected on this replica");
        adopt(&[5, 71], 70).unwrap();
        assert!(rejected.contains(id(71)));
        assert!(
            matches!(adopt(&[70, 72], 70), Err(RejectError::AlreadyApplied(it)) if it == id(70))
        );
        let many: Vec<u64> = (72..72 + REJECTED_MAX as u64).collect();
        assert!(matches!(adopt(&many, 70), Err(RejectError::TooMany)));
        assert_eq!(rejected.entries(), [id(5), id(71)].into(), "a failed adoption changes nothing");
    }
}
