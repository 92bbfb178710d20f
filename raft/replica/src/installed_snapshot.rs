//! Records the last installed snapshot, so that startup can accept a journal (WAL) that ends before the state machine's
//! last applied entry.
//!
//! A lagging replica first installs the leader's snapshot and then records the purge in its journal, and it may crash
//! in between. So the snapshot's last log ID is persisted before the snapshot replaces the old state. At the next start
//! the gap is accepted if the state machine is exactly at that snapshot: anything applied later is in the journal,
//! after the purge record.

use std::path::{Path, PathBuf};

use kactor_runtime::env::{Disk, Env, Executor};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::data_dir::{DataDirError, read_record, write_record};
use crate::record::LogIdRecord;

pub(crate) const MAGIC: &[u8; 8] = b"KACTINST";

/// The contents of the `installed` file. A stored format (`tests/golden`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstalledSnapshotRecord {
    pub last: LogIdRecord,
}

fn path_in(dir: &Path) -> PathBuf {
    dir.join("installed")
}

/// Reads the last log ID of the last installed snapshot, if any. A corrupt file is treated as missing.
pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<LogIdRecord>, DataDirError> {
    match read_record::<InstalledSnapshotRecord>(disk, &path_in(dir), MAGIC) {
        Err(error @ DataDirError::Corrupt { .. }) => {
            tracing::error!(%error, "the record of the last installed snapshot is corrupt; ignoring it");
            Ok(None)
        }
        result => Ok(result?.map(|it| it.last)),
    }
}

/// Durably records a snapshot's last log ID. The state may be replaced only after this returns.
pub(crate) async fn write(env: &Env, dir: &Path, last: LogIdRecord) -> Result<(), DataDirError> {
    let (done, result) = oneshot::channel();
    let (disk, path) = (env.disk.clone(), path_in(dir));
    env.spawn(Executor::Journal, async move {
        let _ =
            done.send(write_record(&disk, &path, MAGIC, &InstalledSnapshotRecord { last }).await);
    });
    match result.await {
        Ok(result) => result,
        // The executor has stopped because the process is exiting, so the caller must not continue.
        Err(_) => std::future::pending().await,
    }
}
