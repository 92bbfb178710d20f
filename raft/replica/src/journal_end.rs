//! The file `journal-end`: a position that the journal (WAL) is known to have reached, so that a journal that has lost
//! its end does not look like a shorter one.
//!
//! It is written at each start, after the first write to a segment, after each background check and at a clean stop.
//! The position is a lower bound, so it stays true if a write fails or a kactor that ignores the file runs in between.

use std::path::Path;
use std::sync::Arc;

use kactor_runtime::env::Disk;

use crate::data_dir::{DataDirError, read_record, write_record};
use crate::journal::JournalPosition;

const MAGIC: &[u8; 8] = b"KACTJEND";
const FILE: &str = "journal-end";

/// A corrupt file is treated as missing.
pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<JournalPosition>, DataDirError> {
    match read_record(disk, &dir.join(FILE), MAGIC) {
        Err(error @ DataDirError::Corrupt { .. }) => {
            tracing::error!(%error, "the record of the journal's end is corrupt; replacing it");
            Ok(None)
        }
        result => result,
    }
}

/// A full disk is not an error, because the host must still start and stop.
pub(crate) async fn write(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    end: JournalPosition,
) -> Result<(), DataDirError> {
    match write_record(disk, &dir.join(FILE), MAGIC, &end).await {
        Err(error) if error.is_disk_full() => {
            tracing::warn!(error = %kactor_protocol::ErrorChain(&error), "failed to record the journal's end");
            Ok(())
        }
        result => result,
    }
}
