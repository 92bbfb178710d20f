//! A secondary index of the objects under one key prefix, such as pods by node.
//!
//! Lists and watches read past revisions, so a key stays listed under its former value until the revision that changed
//! or removed the value is compacted. The index therefore returns candidates, and readers check the version that they
//! read.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use kactor_state::{Change, ClusterState, StoredObject};

/// Computes an object's index value, such as a pod's node name, like the `IndexFunc` of an informer. It is called
/// several times per version while the store is locked, so it should cache its result in `StoredObject::derived`.
pub type IndexFn = Arc<dyn Fn(&StoredObject) -> Option<Arc<str>> + Send + Sync>;

pub(crate) struct KeyIndex {
    pub index_fn: IndexFn,
    /// The keys for each index value. A key that no longer has the value maps to the revision of that change.
    keys_by_value: BTreeMap<Arc<str>, BTreeMap<Key, Option<Revision>>>,
    /// The keys whose index value was changed or removed, in revision order.
    removals: VecDeque<(Revision, Arc<str>, Key)>,
}

impl KeyIndex {
    /// Indexes all retained versions under `prefix`.
    pub fn build(prefix: &str, index_fn: IndexFn, state: &ClusterState) -> Self {
        const READABLE: &str = "the compaction revision is always readable";
        let mut index =
            Self { index_fn, keys_by_value: BTreeMap::new(), removals: VecDeque::new() };
        let oldest = state.compacted();
        for object in state.scan(prefix, None, usize::MAX, oldest).expect(READABLE).items {
            if let Some(value) = (index.index_fn)(&object) {
                index.insert(value, object.key);
            }
        }
        let changes = state.changes_after(oldest, usize::MAX).expect(READABLE);
        for change in changes.iter().filter(|it| it.key.as_str().starts_with(prefix)) {
            index.record(change);
        }
        index
    }

    pub fn record(&mut self, change: &Change) {
        let before = change.previous.as_ref().and_then(|it| (self.index_fn)(it));
        let after = change.current.as_ref().and_then(|it| (self.index_fn)(it));
        if before == after {
            return;
        }
        if let Some(value) = before {
            let keys = self.keys_by_value.entry(value.clone()).or_default();
            keys.insert(change.key.clone(), Some(change.revision));
            self.removals.push_back((change.revision, value, change.key.clone()));
        }
        if let Some(value) = after {
            self.insert(value, change.key.clone());
        }
    }

    fn insert(&mut self, value: Arc<str>, key: Key) {
        self.keys_by_value.entry(value).or_default().insert(key, None);
    }

    /// Drops the entries that were removed at or before revision `compacted`.
    pub fn compact(&mut self, compacted: Revision) {
        let n_compacted = self.removals.partition_point(|it| it.0 <= compacted);
        for (revision, value, key) in self.removals.drain(..n_compacted) {
            let Some(keys) = self.keys_by_value.get_mut(&value) else { continue };
            // The key may have regained the value since.
            if keys.get(&key) == Some(&Some(revision)) {
                keys.remove(&key);
            }
            if keys.is_empty() {
                self.keys_by_value.remove(&value);
            }
        }
        self.removals.shrink_to(2 * self.removals.len());
    }

    /// Returns the keys after `after` that have `value` at any retained revision, in order.
    pub fn candidates<'a>(
        &'a self,
        value: &str,
        after: Option<&'a Key>,
    ) -> impl Iterator<Item = &'a Key> + use<'a> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let keys = self.keys_by_value.get(value).into_iter();
        keys.flat_map(move |it| it.range::<Key, _>((start, Bound::Unbounded))).map(|(key, _)| key)
    }
}

#[cfg(test)]
mod tests;
