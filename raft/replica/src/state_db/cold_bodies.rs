//! Selects the bodies that are served from the mapped version file instead of the heap.
//!
//! A version is cold if it expires (as Events do) or if a newer version has replaced it. Such versions are numerous and
//! rarely read. Other live objects stay in the heap: reading them never waits for the disk, and caches may hold their
//! bodies for a long time, which would keep the file of a removed generation allocated.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::path::Path;

use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use kactor_state::{BodyCopy, VersionRecord};

use super::checkpoint_file::{self, CHECKPOINT_FILE, FilePosition, FileRecord};
use super::version_file::{VersionFile, VersionLocation};

/// `next_key` is that of the following row of a whole state.
pub(super) fn is_cold(record: &VersionRecord, next_key: Option<&Key>) -> bool {
    next_key == Some(&record.key)
        || record.object.as_ref().is_some_and(|it| it.expires_at.is_some())
}

/// Collects the cold versions among rows that arrive ordered by key and then by revision.
#[derive(Default)]
pub(super) struct ColdBodySelector {
    cold: Vec<(Key, Revision, VersionLocation)>,
    /// The last row, unless it is already known to be cold.
    last: Option<(Key, Revision, VersionLocation)>,
}

impl ColdBodySelector {
    pub fn push(&mut self, record: &VersionRecord, location: VersionLocation) {
        self.cold.extend(self.last.take().filter(|it| it.0 == record.key));
        let version = (record.key.clone(), record.revision, location);
        match &record.object {
            Some(object) if object.expires_at.is_some() => self.cold.push(version),
            _ => self.last = Some(version),
        }
    }

    /// Returns whether `record` may replace a version that an earlier checkpoint left in the heap.
    pub fn lacks_predecessor(&self, record: &VersionRecord) -> bool {
        let is_create = record.object.as_ref().is_some_and(|it| it.created == record.revision);
        !is_create && self.last.as_ref().is_none_or(|it| it.0 != record.key)
    }

    pub fn push_predecessor(&mut self, key: Key, revision: Revision, location: VersionLocation) {
        self.cold.push((key, revision, location));
    }

    pub fn finish(self, file: &VersionFile) -> impl Iterator<Item = BodyCopy> {
        self.cold.into_iter().filter_map(|(key, revision, at)| file.body_copy(key, revision, at))
    }
}

/// The cold versions of a checkpoint with the whole state. A list of them would be several times as large as the
/// packed Events, so their keys and locations are read back from the checkpoint file.
#[derive(Default)]
pub(super) struct ColdRows {
    /// The next record of the checkpoint file.
    position: FilePosition,
    /// One value for each row from there on.
    is_cold: VecDeque<bool>,
}

impl ColdRows {
    pub fn starting_at(position: FilePosition) -> Self {
        Self { position, is_cold: VecDeque::new() }
    }

    /// Adds a row. `next` is the one that will follow it.
    pub fn push(&mut self, record: &VersionRecord, next: Option<&VersionRecord>) {
        self.is_cold.push_back(is_cold(record, next.map(|it| &it.key)));
    }

    /// Returns the cold bodies of the next record that has any. The result is empty once all are taken.
    pub fn take_batch(&mut self, dir: &Path, file: &VersionFile) -> io::Result<Vec<BodyCopy>> {
        let mut copies = Vec::new();
        while copies.is_empty() && !self.is_cold.is_empty() {
            let checkpoints = File::open(dir.join(CHECKPOINT_FILE))?;
            let record = checkpoint_file::read_record(&checkpoints, self.position)?;
            let Some((FileRecord::Rows(rows), next)) = record else {
                return Err(checkpoint_file::corruption_error(self.position.offset));
            };
            self.position = next;
            let cold = rows.into_iter().filter(|_| self.is_cold.pop_front() == Some(true));
            copies
                .extend(cold.filter_map(|(key, revision, at)| file.body_copy(key, revision, at?)));
        }
        Ok(copies)
    }
}
