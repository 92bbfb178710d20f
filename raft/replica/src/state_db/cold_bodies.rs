//! Selects the bodies that are served from the mapped version file instead of the heap.
//!
//! A version is cold if it expires (as Events do) or if a newer version has replaced it. Such versions are numerous and
//! rarely read. Other live objects stay in the heap: reading them never waits for the disk, and caches may hold their
//! bodies for a long time, which would keep the file of a removed generation allocated.

use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use kactor_state::{BodyCopy, VersionRecord};

use super::version_file::{VersionFile, VersionLocation};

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
        self.cold.into_iter().filter_map(|(key, revision, location)| {
            let (body, damage) = (file.mapped_body(location)?, file.damage_flag().clone());
            Some(BodyCopy { key, revision, body, damage })
        })
    }
}
