//! Selects the bodies that are served from the mapped version file instead of the heap.
//!
//! A version is cold if it expires (as Events do) or if a newer version has replaced it. Such versions are numerous and
//! rarely read. Other live objects stay in the heap: reading them never waits for the disk, and caches may hold their
//! bodies for a long time, which would keep the file of a removed generation allocated.

use std::collections::{BTreeMap, VecDeque};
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

/// A version in the version file.
pub(super) type LocatedVersion = (Key, Revision, VersionLocation);

/// Where the bodies that are still in the heap were written, so that they can leave it once they are replaced.
#[derive(Default)]
pub(super) struct HotVersions(BTreeMap<Key, (Revision, VersionLocation)>);

impl HotVersions {
    /// Takes a version that was just written, and adds those to `cold` that are cold now.
    pub fn add(
        &mut self,
        record: &VersionRecord,
        location: VersionLocation,
        cold: &mut Vec<LocatedVersion>,
    ) {
        // The changes after a rewrite that replaced a failed checkpoint can repeat its versions.
        if self.0.get(&record.key).is_some_and(|it| it.0 >= record.revision) {
            return;
        }
        cold.extend(
            self.0.remove_entry(&record.key).map(|(key, (at, location))| (key, at, location)),
        );
        match is_cold(record, None) {
            true => cold.push((record.key.clone(), record.revision, location)),
            false => self.insert(record, location),
        }
    }

    /// Takes a version of a whole state that is not cold.
    pub fn insert(&mut self, record: &VersionRecord, location: VersionLocation) {
        if record.object.is_some() {
            self.0.insert(record.key.clone(), (record.revision, location));
        }
    }

    /// Forgets a compacted version. Its successors may have been compacted before any checkpoint.
    pub fn remove(&mut self, key: &Key, revision: Revision) {
        if self.0.get(key).is_some_and(|it| it.0 == revision) {
            self.0.remove(key);
        }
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

    /// Adds the next row.
    pub fn push(&mut self, is_cold: bool) {
        self.is_cold.push_back(is_cold);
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
