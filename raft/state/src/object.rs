//! Stored objects, their versions since the last compaction, and the encoding of counters.
//!
//! Keys, UIDs and bodies are reference-counted (`Arc`, `Bytes`), so versions, watches and readers share the same bytes.

use bytes::Bytes;
use kactor_protocol::ids::{Revision, Uid};
use kactor_protocol::store::{Key, StoreValue};
use kactor_protocol::time::Timestamp;

use crate::derived::DerivedData;

/// A current or historical version of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredObject {
    pub key: Key,
    pub value: StoreValue,
    /// The revision at which the object was created. It changes if the key is deleted and created again.
    pub created: Revision,
    /// The revision of this version: its `resourceVersion`.
    pub modified: Revision,
    /// The time after which the leader proposes the object's deletion.
    pub expires_at: Option<Timestamp>,
    /// Cached data that readers computed from `value`. A clone whose `value` is changed needs a new `DerivedData`.
    pub derived: DerivedData,
}

/// One version of a key. `object` is `None` for a tombstone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyVersion {
    pub revision: Revision,
    pub object: Option<StoredObject>,
    /// The CRC-32C of the body as it was written. The body may later be mapped from a file, which is slow to read and
    /// can be damaged.
    pub(crate) body_crc: u32,
}

impl KeyVersion {
    pub(crate) fn new(revision: Revision, object: Option<StoredObject>) -> Self {
        let body_crc = object.as_ref().map_or(0, |it| crc32c::crc32c(&it.value.body));
        Self { revision, object, body_crc }
    }
}

/// All retained versions of a key. `older` is sorted from oldest to newest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeyHistory {
    pub newest: KeyVersion,
    pub older: Vec<KeyVersion>,
}

impl KeyHistory {
    pub fn new(newest: KeyVersion) -> Box<Self> {
        Box::new(Self { newest, older: Vec::new() })
    }

    pub fn push(&mut self, version: KeyVersion) {
        assert!(version.revision > self.newest.revision, "a key's revisions must increase");
        self.older.push(std::mem::replace(&mut self.newest, version));
    }

    pub fn versions(&self) -> impl DoubleEndedIterator<Item = &KeyVersion> + Clone {
        self.older.iter().chain(std::iter::once(&self.newest))
    }

    /// Returns the object as of `revision`.
    pub fn as_of(&self, revision: Revision) -> Option<&StoredObject> {
        self.versions().rev().find(|it| it.revision <= revision).and_then(|it| it.object.as_ref())
    }

    /// Returns the version preceding `revision`, if it is still retained.
    pub fn before(&self, revision: Revision) -> Option<&KeyVersion> {
        self.versions().rev().find(|it| it.revision < revision)
    }
}

/// Encodes a counter as decimal text with an empty UID, which distinguishes it from an object.
pub(crate) fn counter_value(count: i64) -> StoreValue {
    StoreValue {
        storage_version: 0,
        flags: 0,
        uid: Uid::from(""),
        body: Bytes::from(count.to_string().into_bytes()),
    }
}

/// Decodes a counter. Returns `None` if the value is an object.
pub fn parse_counter(value: &StoreValue) -> Option<i64> {
    if !value.uid.as_str().is_empty() {
        return None;
    }
    std::str::from_utf8(&value.body).ok()?.parse().ok()
}
