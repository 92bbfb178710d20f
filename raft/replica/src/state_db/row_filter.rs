//! Determines which rows (MVCC object versions) in sled belong to the last complete state machine checkpoint.
//!
//! sled's atomic batches are not used because they take a process-wide lock, so a crash leaves two kinds of garbage:
//! versions from the interrupted checkpoint, which are all above the checkpoint's revision, and compacted versions that
//! were not removed yet. Both can be identified from the revision and the compaction revision. The second case uses the
//! compaction rule of `ClusterState` and depends on this write order: a key's older versions are removed first, never
//! before the checkpoint that compacted them is durable, and a tombstone is written even if it is already compacted. So
//! a key's remaining garbage always ends with its newest version, which shows whether the key is live.

use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use kactor_state::{MetaRecord, VersionRecord};

/// Rows by category, each list in disk order.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ClassifiedRows {
    pub retained: Vec<VersionRecord>,
    /// Rows from a later, interrupted checkpoint.
    pub uncommitted: Vec<(Key, Revision)>,
    /// Rows that were compacted but not removed yet.
    pub compacted: Vec<(Key, Revision)>,
}

/// Classifies rows, which must arrive ordered by key and then by revision.
pub(super) struct RowClassifier {
    compact_revision: Revision,
    checkpoint_revision: Revision,
    rows: ClassifiedRows,
    /// The current key's newest version at or below the compaction revision.
    newest_compacted: Option<VersionRecord>,
}

impl RowClassifier {
    pub fn new(meta: &MetaRecord) -> Self {
        Self {
            compact_revision: meta.compacted,
            checkpoint_revision: meta.revision,
            rows: ClassifiedRows::default(),
            newest_compacted: None,
        }
    }

    pub fn push(&mut self, row: VersionRecord) {
        if self.newest_compacted.as_ref().is_some_and(|it| it.key != row.key) {
            self.flush_newest_compacted();
        }
        if row.revision > self.checkpoint_revision {
            self.rows.uncommitted.push((row.key, row.revision));
        } else if row.revision > self.compact_revision {
            self.flush_newest_compacted();
            self.rows.retained.push(row);
        } else if let Some(older) = self.newest_compacted.replace(row) {
            self.rows.compacted.push((older.key, older.revision));
        }
    }

    pub fn finish(mut self) -> ClassifiedRows {
        self.flush_newest_compacted();
        self.rows
    }

    /// Classifies the pending version at the compaction revision. A tombstone there is garbage.
    fn flush_newest_compacted(&mut self) {
        match self.newest_compacted.take() {
            Some(row) if row.object.is_some() => self.rows.retained.push(row),
            Some(row) => self.rows.compacted.push((row.key, row.revision)),
            None => {}
        }
    }
}
