//! Stored objects, their versions since the last compaction, and the encoding of counters.
//!
//! Keys, UIDs and bodies are reference-counted (`Arc`, `Bytes`), so versions, watches and readers share the same bytes.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use kactor_protocol::ids::{Revision, Uid};
use kactor_protocol::store::{Key, StoreValue};
use kactor_protocol::time::Timestamp;
use thin_vec::ThinVec;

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

/// A body in a mapped file no longer has the bytes that were written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "revision {revision} of {key} is damaged on this host's disk; `kactor status` says what to do"
)]
pub struct DamagedBodyError {
    pub key: Key,
    pub revision: Revision,
}

impl StoredObject {
    /// Checks a body that is mapped from a file, and does nothing for one in the heap. Expiring objects and replaced
    /// versions can be mapped, so call this before serving or saving their bodies.
    pub fn verify_body(&self) -> Result<(), DamagedBodyError> {
        match self.derived.mapping() {
            Some((body_crc, file)) if crc32c::crc32c(&self.value.body) != body_crc => {
                file.damage.store(true, Ordering::Relaxed);
                Err(DamagedBodyError { key: self.key.clone(), revision: self.modified })
            }
            _ => Ok(()),
        }
    }

    /// Whether the body is mapped from a file.
    pub fn is_mapped(&self) -> bool {
        self.derived.mapping().is_some()
    }

    /// The CRC-32C of the body as it was written. A mapped body is not read, since that is slow and it can be damaged.
    pub(crate) fn body_crc(&self) -> u32 {
        self.derived.mapping().map_or_else(|| crc32c::crc32c(&self.value.body), |(crc, _)| crc)
    }

    /// Returns whether this version was written with `value`. A damaged body is compared by its CRC, so that this
    /// replica decides like the others.
    pub(crate) fn has_value(&self, value: &StoreValue) -> bool {
        let Some((body_crc, _)) = self.derived.mapping() else { return self.value == *value };
        let describe = |it: &StoreValue| (it.storage_version, it.flags, it.body.len());
        describe(&self.value) == describe(value)
            && self.value.uid == value.uid
            && body_crc == crc32c::crc32c(&value.body)
            && (self.value.body == value.body || self.verify_body().is_err())
    }
}

/// One version of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum KeyVersion {
    Object(StoredObject),
    /// The revision at which the key was deleted.
    Tombstone(Revision),
}

impl KeyVersion {
    /// Without an object the version is a tombstone.
    pub fn new(revision: Revision, object: Option<StoredObject>) -> Self {
        assert!(object.as_ref().is_none_or(|it| it.modified == revision), "revisions must match");
        object.map_or(Self::Tombstone(revision), Self::Object)
    }

    pub fn revision(&self) -> Revision {
        match self {
            Self::Object(object) => object.modified,
            Self::Tombstone(revision) => *revision,
        }
    }

    pub fn object(&self) -> Option<&StoredObject> {
        match self {
            Self::Object(object) => Some(object),
            Self::Tombstone(_) => None,
        }
    }
}

/// All retained versions of a key. `older` is sorted from oldest to newest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeyHistory {
    pub newest: KeyVersion,
    pub older: ThinVec<KeyVersion>,
}

// There is one per key, and the allocator's next size class is 160 bytes.
const _: () = assert!(size_of::<KeyHistory>() <= 128);

impl KeyHistory {
    pub fn new(newest: KeyVersion) -> Box<Self> {
        Box::new(Self { newest, older: ThinVec::new() })
    }

    pub fn push(&mut self, version: KeyVersion) {
        assert!(version.revision() > self.newest.revision(), "a key's revisions must increase");
        // A deleted key rarely gets further versions, and most are Events that had only one.
        if version.object().is_none() {
            self.older.reserve_exact(1);
        }
        self.older.push(std::mem::replace(&mut self.newest, version));
    }

    pub fn versions(&self) -> impl DoubleEndedIterator<Item = &KeyVersion> + Clone {
        self.older.iter().chain(std::iter::once(&self.newest))
    }

    /// Returns the object as of `revision`.
    pub fn as_of(&self, revision: Revision) -> Option<&StoredObject> {
        self.versions().rev().find(|it| it.revision() <= revision).and_then(|it| it.object())
    }

    /// Returns the version preceding `revision`, if it is still retained.
    pub fn before(&self, revision: Revision) -> Option<&KeyVersion> {
        self.versions().rev().find(|it| it.revision() < revision)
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
