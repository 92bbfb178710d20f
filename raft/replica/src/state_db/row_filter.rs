//! Determines which rows (MVCC object versions) in sled belong to the last complete state machine checkpoint.
//!
//! The rows were not written atomically, so a crash may have left two kinds of garbage:
//! versions from the interrupted checkpoint, which are all above the checkpoint's revision, and compacted versions that
//! were not removed yet. Both can be identified from the revision and the compaction revision. The second case uses the
//! compaction rule of `ClusterState` and depends on this write order: a key's older versions are removed first, never
//! before the checkpoint that compacted them is durable, and a tombstone is written even if it is already compacted. So
//! a key's remaining garbage always ends with its newest version, which shows whether the key is live.

use kactor_protocol::ids::Revision;
use kactor_state::{MetaRecord, VersionRecord};

use super::version_file::VersionLocation;

/// A version, and its location if it is in the version file.
type LocatedVersion = (VersionRecord, Option<VersionLocation>);

/// Selects the checkpoint's rows, which must arrive ordered by key and then by revision.
pub(super) struct RowClassifier {
    compact_revision: Revision,
    checkpoint_revision: Revision,
    retained: Vec<LocatedVersion>,
    /// The current key's newest version at or below the compaction revision.
    newest_compacted: Option<LocatedVersion>,
}

impl RowClassifier {
    pub fn new(meta: &MetaRecord) -> Self {
        Self {
            compact_revision: meta.compacted,
            checkpoint_revision: meta.revision,
            retained: Vec::new(),
            newest_compacted: None,
        }
    }

    pub fn push(&mut self, row: VersionRecord, location: Option<VersionLocation>) {
        if self.newest_compacted.as_ref().is_some_and(|it| it.0.key != row.key) {
            self.flush_newest_compacted();
        }
        if row.revision <= self.compact_revision {
            self.newest_compacted = Some((row, location));
        } else if row.revision <= self.checkpoint_revision {
            self.flush_newest_compacted();
            self.retained.push((row, location));
        }
    }

    pub fn finish(mut self) -> Vec<LocatedVersion> {
        self.flush_newest_compacted();
        self.retained
    }

    /// Retains the pending version at the compaction revision. A tombstone there is garbage.
    fn flush_newest_compacted(&mut self) {
        self.retained.extend(self.newest_compacted.take().filter(|it| it.0.object.is_some()));
    }
}
