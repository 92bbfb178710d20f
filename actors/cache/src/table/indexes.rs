//! The indexes of a `Table`, which holds the cached objects of one resource.
//!
//! They hold the positions of objects instead of the objects. A status change therefore updates no index, and this
//! code is compiled once instead of once for each kind.

use std::collections::{BTreeMap, btree_map};
use std::iter::Copied;
use std::ops::Bound;

use kactor_protocol::store::Key;
use kactor_protocol::{Timestamp, Uid};

use crate::meta::Meta;
use crate::selector::Selector;

/// The position of an object in its table.
#[derive(Debug, Clone, Copy)]
pub(super) struct ObjectSlot(pub usize);

type SlotsByKey = BTreeMap<Key, ObjectSlot>;
type Slots<'a> = Copied<btree_map::Values<'a, Key, ObjectSlot>>;
/// (namespace, label, value)
type LabelIndexKey = (Box<str>, Box<str>, Box<str>);
/// (namespace, name or UID)
type ReferenceIndexKey = (Box<str>, Box<str>);

/// The fields by which an object is indexed.
pub(super) struct IndexedFields<'a> {
    pub meta: &'a Meta,
    pub indexes_labels: bool,
    pub node: Option<&'a str>,
    /// The names or UIDs of the objects that this object refers to, such as an EndpointSlice's Service.
    pub referents: Vec<&'a str>,
    pub is_terminal: bool,
}

impl IndexedFields<'_> {
    /// Ignores the node and the terminal state, which change in the life of every pod.
    fn has_same_index_keys(&self, other: &IndexedFields<'_>) -> bool {
        let (a, b) = (self.meta, other.meta);
        (&a.owners, &a.labels, a.created) == (&b.owners, &b.labels, b.created)
            && self.referents == other.referents
    }

    fn label_keys(&self) -> impl Iterator<Item = LabelIndexKey> {
        let labels = self.meta.labels.iter().take_while(|_| self.indexes_labels);
        labels.map(|(label, value)| label_key(self.meta.namespace(), label, value))
    }

    fn referent_keys(&self) -> impl Iterator<Item = ReferenceIndexKey> {
        self.referents.iter().map(|it| (self.meta.namespace().into(), (*it).into()))
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct TableIndexes {
    by_key: SlotsByKey,
    by_owner: BTreeMap<Uid, SlotsByKey>,
    by_node: BTreeMap<Box<str>, SlotsByKey>,
    by_label: BTreeMap<LabelIndexKey, SlotsByKey>,
    by_referent: BTreeMap<ReferenceIndexKey, SlotsByKey>,
    terminal: BTreeMap<(Timestamp, Key), ObjectSlot>,
}

impl TableIndexes {
    pub(super) fn get(&self, key: &Key) -> Option<ObjectSlot> {
        self.by_key.get(key).copied()
    }

    pub(super) fn all(&self) -> Slots<'_> {
        slots(Some(&self.by_key))
    }

    pub(super) fn descending_from(&self, key: &Key) -> impl Iterator<Item = ObjectSlot> {
        self.by_key.range::<Key, _>(..=key).rev().map(|it| *it.1)
    }

    pub(super) fn in_namespace<'a>(
        &'a self,
        namespace: &'a str,
    ) -> impl Iterator<Item = ObjectSlot> {
        // A table holds a single resource, so the first key has the prefix of all keys.
        let start = self.by_key.keys().next().map_or_else(String::new, |first| {
            Key::namespace_prefix(first.group(), first.resource(), namespace)
        });
        self.by_key
            .range::<str, _>((Bound::Included(start.as_str()), Bound::Unbounded))
            .take_while(move |(key, _)| key.namespace() == namespace)
            .map(|(_, slot)| *slot)
    }

    pub(super) fn owned_by(&self, uid: &Uid) -> Slots<'_> {
        slots(self.by_owner.get(uid))
    }

    pub(super) fn on_node(&self, node: &str) -> Slots<'_> {
        slots(self.by_node.get(node))
    }

    pub(super) fn referring_to(&self, namespace: &str, referent: &str) -> Slots<'_> {
        slots(self.by_referent.get(&(namespace.into(), referent.into())))
    }

    pub(super) fn terminal(&self) -> impl ExactSizeIterator<Item = ObjectSlot> {
        self.terminal.values().copied()
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = &str> {
        self.by_node.keys().map(AsRef::as_ref)
    }

    /// Returns candidates for the selector, by looking up whichever required label matches the fewest objects.
    pub(super) fn with_rarest_label(&self, namespace: &str, selector: &Selector) -> Slots<'_> {
        let labels = selector.equalities().iter();
        let with_label =
            labels.map(|(label, value)| self.by_label.get(&label_key(namespace, label, value)));
        slots(with_label.min_by_key(|it| it.map_or(0, BTreeMap::len)).flatten())
    }

    /// Indexes the object in `slot`. `before` describes its previous version, if there is one.
    pub(super) fn update(
        &mut self,
        slot: ObjectSlot,
        before: Option<IndexedFields<'_>>,
        fields: &IndexedFields<'_>,
    ) {
        match before {
            Some(before) if before.has_same_index_keys(fields) => {
                if (before.node, before.is_terminal) != (fields.node, fields.is_terminal) {
                    self.remove_placement(&before);
                    self.insert_placement(slot, fields);
                }
                return;
            }
            Some(before) => self.remove(&before),
            None => {}
        }
        let key = &fields.meta.key;
        for owner in &fields.meta.owners {
            self.by_owner.entry(owner.uid.clone()).or_default().insert(key.clone(), slot);
        }
        for index_key in fields.label_keys() {
            self.by_label.entry(index_key).or_default().insert(key.clone(), slot);
        }
        for index_key in fields.referent_keys() {
            self.by_referent.entry(index_key).or_default().insert(key.clone(), slot);
        }
        self.insert_placement(slot, fields);
        self.by_key.insert(key.clone(), slot);
    }

    fn insert_placement(&mut self, slot: ObjectSlot, fields: &IndexedFields<'_>) {
        let key = &fields.meta.key;
        if let Some(node) = fields.node {
            self.by_node.entry(node.into()).or_default().insert(key.clone(), slot);
        }
        if fields.is_terminal {
            self.terminal.insert((fields.meta.created, key.clone()), slot);
        }
    }

    pub(super) fn remove(&mut self, fields: &IndexedFields<'_>) {
        let key = &fields.meta.key;
        self.by_key.remove(key);
        for owner in &fields.meta.owners {
            unindex(&mut self.by_owner, &owner.uid, key);
        }
        for index_key in fields.label_keys() {
            unindex(&mut self.by_label, &index_key, key);
        }
        for index_key in fields.referent_keys() {
            unindex(&mut self.by_referent, &index_key, key);
        }
        self.remove_placement(fields);
    }

    fn remove_placement(&mut self, fields: &IndexedFields<'_>) {
        let key = &fields.meta.key;
        if let Some(node) = fields.node {
            unindex(&mut self.by_node, &node.into(), key);
        }
        self.terminal.remove(&(fields.meta.created, key.clone()));
    }
}

fn slots(index_entry: Option<&SlotsByKey>) -> Slots<'_> {
    index_entry.map(BTreeMap::values).unwrap_or_default().copied()
}

fn label_key(namespace: &str, label: &str, value: &str) -> LabelIndexKey {
    (namespace.into(), label.into(), value.into())
}

fn unindex<K: Ord>(index: &mut BTreeMap<K, SlotsByKey>, index_key: &K, key: &Key) {
    if let Some(keys) = index.get_mut(index_key) {
        keys.remove(key);
        if keys.is_empty() {
            index.remove(index_key);
        }
    }
}
