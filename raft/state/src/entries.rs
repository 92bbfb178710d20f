//! One view of the keys, whether they have a `KeyHistory` or are packed, and the moves between the two forms.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::Bound;

use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use kactor_protocol::time::Timestamp;

use crate::object::{KeyHistory, KeyVersion, StoredObject};
use crate::state::ClusterState;

pub(crate) enum KeyEntry<'a> {
    History(&'a Key, &'a KeyHistory),
    Packed(StoredObject),
}

impl<'a> KeyEntry<'a> {
    /// `revision` must not be compacted.
    pub fn into_object_at(self, revision: Revision) -> Option<Cow<'a, StoredObject>> {
        match self {
            Self::History(_, history) => history.as_of(revision).map(Cow::Borrowed),
            Self::Packed(object) => Some(Cow::Owned(object)),
        }
    }
}

fn range_start<'a>(prefix: &'a str, after: Option<&'a Key>) -> Bound<&'a str> {
    match after {
        Some(key) if key.as_str() >= prefix => Bound::Excluded(key.as_str()),
        _ => Bound::Included(prefix),
    }
}

impl ClusterState {
    /// Returns the keys that start with `prefix` and sort after `after`, in order.
    pub(crate) fn entries<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a Key>,
    ) -> impl Iterator<Item = KeyEntry<'a>> + Clone {
        let mut histories = self.histories(prefix, after).peekable();
        let mut packed = self.packed.range(prefix, range_start(prefix, after)).peekable();
        std::iter::from_fn(move || match (packed.peek(), histories.peek()) {
            (Some(object), next) if next.is_none_or(|it| object.key < *it.0) => {
                packed.next().map(KeyEntry::Packed)
            }
            _ => histories.next().map(|(key, history)| KeyEntry::History(key, history)),
        })
    }

    /// Counts the `entries` that have an object at `revision`, which must not be compacted.
    pub(crate) fn count_at(&self, prefix: &str, after: Option<&Key>, revision: Revision) -> usize {
        let histories = self.histories(prefix, after).filter(|it| it.1.as_of(revision).is_some());
        histories.count() + self.packed.count(prefix, range_start(prefix, after))
    }

    fn histories<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a Key>,
    ) -> impl Iterator<Item = (&'a Key, &'a KeyHistory)> + Clone {
        let from_start = self.keys.range::<str, _>((range_start(prefix, after), Bound::Unbounded));
        let in_range = from_start.take_while(move |it| it.0.as_str().starts_with(prefix));
        in_range.map(|(key, history)| (key, &**history))
    }

    /// Returns all retained versions, ordered by key and then by revision.
    pub(crate) fn versions(&self) -> impl Iterator<Item = (Key, Cow<'_, KeyVersion>)> + Clone {
        self.entries("", None).flat_map(|entry| {
            let (history, packed) = match entry {
                KeyEntry::History(key, history) => (Some((key, history)), None),
                KeyEntry::Packed(object) => (None, Some(object)),
            };
            let versions = history.into_iter().flat_map(|(key, history)| {
                history.versions().map(move |it| (key.clone(), Cow::Borrowed(it)))
            });
            versions.chain(packed.map(|it| (it.key.clone(), Cow::Owned(KeyVersion::Object(it)))))
        })
    }

    /// `revision` must not be compacted.
    pub(crate) fn object_at(&self, key: &Key, revision: Revision) -> Option<Cow<'_, StoredObject>> {
        match self.keys.get(key) {
            Some(history) => history.as_of(revision).map(Cow::Borrowed),
            None => self.packed.get(key).map(Cow::Owned),
        }
    }

    pub(crate) fn history(&self, key: &Key) -> Option<Cow<'_, KeyHistory>> {
        match self.keys.get(key) {
            Some(history) => Some(Cow::Borrowed(history.as_ref())),
            None => Some(Cow::Owned(*KeyHistory::new(KeyVersion::Object(self.packed.get(key)?)))),
        }
    }

    /// Packs the key's object if it qualifies.
    pub(crate) fn pack(&mut self, key: &Key) {
        let history = self.keys.get(key).filter(|it| it.older.is_empty());
        if let Some(object) = history.and_then(|it| it.newest.object())
            && let Some(expires_at) = object.expires_at
            && object.modified <= self.compacted
            && self.packed.insert(object)
        {
            self.expiring.remove(&(expires_at, key.clone()));
            self.keys.remove(key);
        }
    }

    /// Gives the key a `KeyHistory` again if it is packed. This must precede every change of the key.
    pub(crate) fn unpack(&mut self, key: &Key) {
        let Some(object) = self.packed.remove(key) else { return };
        self.expiring.extend(object.expires_at.map(|it| (it, object.key.clone())));
        self.keys.insert(object.key.clone(), KeyHistory::new(KeyVersion::Object(object)));
    }

    fn all_expiring(&self) -> BTreeSet<(Timestamp, Key)> {
        let packed = self.packed.range("", Bound::Unbounded);
        let packed = packed.filter_map(|it| Some((it.expires_at?, it.key)));
        self.expiring.iter().cloned().chain(packed).collect()
    }
}

/// Ignores which objects are packed.
impl PartialEq for ClusterState {
    fn eq(&self, other: &Self) -> bool {
        let totals = |it: &Self| (it.live_bytes, it.history_bytes, it.n_live_objects);
        self.meta_record() == other.meta_record()
            && totals(self) == totals(other)
            && self.checksums == other.checksums
            && self.changes == other.changes
            && self.all_expiring() == other.all_expiring()
            && self.version_records().eq(other.version_records())
    }
}

impl Eq for ClusterState {}
