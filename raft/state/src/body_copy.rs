//! Replaces the body of a stored version with an identical copy, so that the heap can free the original.
//!
//! This is local to one replica. The state stays equal to what it was, and readers keep the buffers that they hold.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use kactor_protocol::ids::{Revision, Uid};
use kactor_protocol::store::Key;

use crate::body_file::{BodyFile, DamageFlag};
use crate::derived::DerivedData;
use crate::object::{DamagedBodyError, KeyHistory, KeyVersion, StoredObject};
use crate::state::ClusterState;

/// A copy of one version's body.
#[derive(Debug, Clone)]
pub struct BodyCopy {
    pub key: Key,
    pub revision: Revision,
    pub file: Arc<BodyFile>,
    /// The body's place in the file's contents.
    pub range: Range<usize>,
}

impl BodyCopy {
    /// Returns a copy in a file that has no other contents.
    pub fn standalone(key: Key, revision: Revision, body: Bytes, damage: DamageFlag) -> Self {
        let range = 0..body.len();
        Self { key, revision, file: Arc::new(BodyFile { contents: body, damage }), range }
    }

    fn replace_body_of(self, object: &mut StoredObject) {
        let body_crc = object.body_crc();
        object.value.body = self.file.contents.slice(self.range);
        // This also keeps one `kubectl describe`, which filters all Events, from adding cached data to each of them.
        object.derived = DerivedData::mapped(body_crc, self.file);
    }
}

impl ClusterState {
    /// Returns whether `body` has the CRC that this version's body had when it was written.
    pub fn is_body_intact(&self, key: &Key, revision: Revision, body: &[u8]) -> bool {
        self.history(key).is_some_and(|history| {
            let index = history.older.partition_point(|it| it.revision() < revision);
            let version = history.older.get(index).unwrap_or(&history.newest);
            version.revision() == revision
                && version.object().map_or(0, StoredObject::body_crc) == crc32c::crc32c(body)
        })
    }

    /// Checks all mapped bodies (`StoredObject::verify_body`).
    pub fn verify_bodies(&self) -> Result<(), DamagedBodyError> {
        self.versions()
            .try_for_each(|(_, it)| it.object().map_or(Ok(()), StoredObject::verify_body))
    }

    /// Does nothing if the version has been compacted. The bytes are not compared, because reading a mapped file would
    /// make it resident.
    pub fn use_body_copy(&mut self, copy: BodyCopy) {
        if let Some(mut object) = self.packed.get(&copy.key) {
            if object.modified == copy.revision {
                copy.replace_body_of(&mut object);
                assert!(self.packed.insert(&object), "the object still expires and is mapped");
            }
            return;
        }
        let key = copy.key.clone();
        self.replace_body(copy);
        self.pack(&key);
    }

    fn replace_body(&mut self, copy: BodyCopy) {
        let Some(history) = self.keys.get_mut(&copy.key) else { return };
        let version = match history.older.binary_search_by_key(&copy.revision, |it| it.revision()) {
            Ok(index) => &mut history.older[index],
            Err(_) if history.newest.revision() == copy.revision => &mut history.newest,
            Err(_) => return,
        };
        let KeyVersion::Object(object) = version else { return };
        copy.replace_body_of(object);
        // These were allocated among the short-lived data of a request, where they would keep almost empty pages
        // resident. Allocating them again in a batch packs them together.
        object.value.uid = Uid::from(object.value.uid.as_str());
        if history.older.is_empty() {
            *history = KeyHistory::new(history.newest.clone());
        }
    }
}
