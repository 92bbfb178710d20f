//! Per-resource checksums of the live state, updated incrementally on every change.
//!
//! A checksum is the sum of per-object hashes. It does not depend on order, so an update subtracts the old object's
//! hash and adds the new one. Replicas compare `RangeChecksum`s; on a mismatch they compare `ObjectChecksum`s to
//! identify the object. This detects bugs and bit flips, not tampering.

use std::collections::BTreeMap;

use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;

use crate::object::StoredObject;
use crate::state::object_bytes;

/// The checksum of all live objects of one resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RangeChecksum {
    pub n_objects: u64,
    pub hash_sum: u64,
}

/// The hash of one object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectChecksum {
    pub key: Key,
    pub modified: Revision,
    pub hash: u64,
}

/// The first object that differs between two replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectMismatch {
    pub key: Key,
    pub ours: Option<(Revision, u64)>,
    pub theirs: Option<(Revision, u64)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Checksums {
    ranges: BTreeMap<String, RangeChecksum>,
    /// Size of keys and bodies per resource, for storage reports. Replicas do not compare it.
    sizes: BTreeMap<String, u64>,
}

impl Checksums {
    /// Reads no mapped body.
    pub fn replace(&mut self, previous: Option<&StoredObject>, current: Option<&StoredObject>) {
        let Some(key) = previous.or(current).map(|it| &it.key) else { return };
        let range = resource_prefix(key.as_str());
        if !self.ranges.contains_key(range) {
            self.ranges.insert(range.to_owned(), RangeChecksum::default());
            self.sizes.insert(range.to_owned(), 0);
        }
        let checksum = self.ranges.get_mut(range).expect("inserted above");
        let size = self.sizes.get_mut(range).expect("inserted above");
        if let Some(object) = previous {
            checksum.n_objects -= 1;
            *size -= object_bytes(object);
            checksum.hash_sum =
                checksum.hash_sum.wrapping_sub(hash_object(object, object.body_crc()));
        }
        if let Some(object) = current {
            checksum.n_objects += 1;
            *size += object_bytes(object);
            checksum.hash_sum =
                checksum.hash_sum.wrapping_add(hash_object(object, object.body_crc()));
        }
        if checksum.n_objects == 0 {
            self.ranges.remove(range);
            self.sizes.remove(range);
        }
    }

    pub fn size_of(&self, range: &str) -> u64 {
        self.sizes.get(range).copied().unwrap_or(0)
    }

    pub fn ranges(&self) -> &BTreeMap<String, RangeChecksum> {
        &self.ranges
    }
}

/// Returns the `/{group}/{resource}/` prefix of a key.
pub(crate) fn resource_prefix(key: &str) -> &str {
    let end = key.match_indices('/').nth(2).map_or(key.len(), |(offset, _)| offset + 1);
    &key[..end]
}

pub(crate) fn hash_object(object: &StoredObject, body_crc: u32) -> u64 {
    let value = &object.value;
    let mut identity_crc = crc32c::crc32c(object.key.as_str().as_bytes());
    identity_crc = crc32c::crc32c_append(identity_crc, value.uid.as_str().as_bytes());
    let mut hash = mix(u64::from(identity_crc) << 32 | u64::from(body_crc));
    for field in [
        object.modified.0,
        object.created.0,
        object.expires_at.map_or(u64::MAX, |it| it.0),
        u64::from(value.storage_version) << 32 | u64::from(value.flags),
        value.body.len() as u64,
    ] {
        hash = mix(hash ^ field);
    }
    hash
}

/// splitmix64's finalizer.
fn mix(mut x: u64) -> u64 {
    x = x.wrapping_add(0x9e37_79b9_7f4a_7c15);
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// Returns the first object, in key order, that differs between the two lists.
pub fn first_mismatch(
    ours: &[ObjectChecksum],
    theirs: &[ObjectChecksum],
) -> Option<ObjectMismatch> {
    let index_by_key = |list: &[ObjectChecksum]| -> BTreeMap<Key, (Revision, u64)> {
        list.iter().map(|it| (it.key.clone(), (it.modified, it.hash))).collect()
    };
    let (ours, theirs) = (index_by_key(ours), index_by_key(theirs));
    let key = ours
        .keys()
        .chain(theirs.keys())
        .filter(|key| ours.get(*key) != theirs.get(*key))
        .min()?
        .clone();
    Some(ObjectMismatch { ours: ours.get(&key).copied(), theirs: theirs.get(&key).copied(), key })
}
