//! `Table`: the cached objects of one kind, like a client-go Indexer. They are indexed by key (and so by namespace),
//! owner, node, label, referenced names and terminal state.
//!
//! All indexes are ordered, so that controllers make the same decisions on every host.

use std::sync::Arc;

use kactor_protocol::Uid;
use kactor_protocol::store::Key;

use self::indexes::{IndexedFields, ObjectSlot, TableIndexes};
use crate::meta::Meta;
use crate::selector::Selector;

mod indexes;

/// A projection (the cached fields of an object) that can be stored in a `Table`.
pub trait Projected {
    /// Whether to keep a label index for `Table::selected`. It costs memory for each label.
    const INDEXES_LABELS: bool = false;

    fn meta(&self) -> &Arc<Meta>;

    /// The node that the object is bound to.
    fn node(&self) -> Option<&str> {
        None
    }

    /// The object's references: the names, UIDs or label values by which it refers to objects of any kind in its
    /// namespace. `Table::referring_to` looks the object up by these.
    fn uses(&self) -> Vec<&str> {
        Vec::new()
    }

    /// Whether the object is terminal (a succeeded or failed pod), and so listed by `Table::terminal`.
    fn has_ended(&self) -> bool {
        false
    }
}

#[derive(Debug, Clone)]
pub struct Table<T> {
    objects: Vec<Option<Arc<T>>>,
    free_slots: Vec<ObjectSlot>,
    indexes: TableIndexes,
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Self { objects: Vec::new(), free_slots: Vec::new(), indexes: TableIndexes::default() }
    }
}

impl<T: Projected> Table<T> {
    fn object(&self, slot: ObjectSlot) -> &Arc<T> {
        self.objects[slot.0].as_ref().expect("the indexes refer only to occupied slots")
    }

    pub fn get(&self, key: &Key) -> Option<&Arc<T>> {
        Some(self.object(self.indexes.get(key)?))
    }

    pub fn len(&self) -> usize {
        self.objects.len() - self.free_slots.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<T>> {
        self.indexes.all().map(|it| self.object(it))
    }

    /// The objects in a namespace, sorted by name.
    pub fn in_namespace<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a Arc<T>> {
        self.indexes.in_namespace(namespace).map(|it| self.object(it))
    }

    /// The objects in `namespace` with an owner reference (controller or not) to `uid`. Objects in other namespaces are
    /// ignored, because any user could give them such a reference.
    pub fn owned_by(&self, namespace: &str, uid: &Uid) -> impl Iterator<Item = &Arc<T>> {
        let owned = self.indexes.owned_by(uid).map(|it| self.object(it));
        owned.filter(move |it| it.meta().namespace() == namespace)
    }

    /// The object with this key, if there is one, and then those with smaller keys in descending order.
    pub(crate) fn descending_from(&self, key: &Key) -> impl Iterator<Item = &Arc<T>> {
        self.indexes.descending_from(key).map(|it| self.object(it))
    }

    pub fn on_node(&self, node: &str) -> impl Iterator<Item = &Arc<T>> {
        self.indexes.on_node(node).map(|it| self.object(it))
    }

    /// The objects in `namespace` that refer to this name, UID or label value. The referenced object may be of any
    /// kind.
    pub fn referring_to(&self, namespace: &str, referent: &str) -> impl Iterator<Item = &Arc<T>> {
        self.indexes.referring_to(namespace, referent).map(|it| self.object(it))
    }

    /// The terminal objects, oldest first.
    pub fn terminal(&self) -> impl ExactSizeIterator<Item = &Arc<T>> {
        self.indexes.terminal().map(|it| self.object(it))
    }

    /// The names of the nodes that objects are bound to, whether or not the Node exists.
    pub fn bound_nodes(&self) -> impl Iterator<Item = &str> {
        self.indexes.nodes()
    }

    /// The objects in `namespace` that match the selector, sorted by name.
    pub fn selected<'a>(&'a self, namespace: &'a str, selector: &'a Selector) -> Vec<&'a Arc<T>> {
        if selector.is_nothing() {
            return Vec::new();
        }
        let matches = |it: &&Arc<T>| selector.matches(&it.meta().labels);
        if !T::INDEXES_LABELS || selector.equalities().is_empty() {
            return self.in_namespace(namespace).filter(matches).collect();
        }
        let candidates = self.indexes.with_rarest_label(namespace, selector);
        candidates.map(|it| self.object(it)).filter(matches).collect()
    }

    /// Inserts the object and returns the one it replaces.
    pub fn insert(&mut self, object: Arc<T>) -> Option<Arc<T>> {
        let slot = self.indexes.get(&object.meta().key).unwrap_or_else(|| self.take_free_slot());
        let before = self.objects[slot.0].replace(object.clone());
        self.indexes.update(slot, before.as_deref().map(indexed_fields), &indexed_fields(&*object));
        before
    }

    pub fn remove(&mut self, key: &Key) -> Option<Arc<T>> {
        let slot = self.indexes.get(key)?;
        let object = self.objects[slot.0].take()?;
        self.indexes.remove(&indexed_fields(&*object));
        self.free_slots.push(slot);
        Some(object)
    }

    fn take_free_slot(&mut self) -> ObjectSlot {
        self.free_slots.pop().unwrap_or_else(|| {
            self.objects.push(None);
            ObjectSlot(self.objects.len() - 1)
        })
    }
}

fn indexed_fields<T: Projected>(object: &T) -> IndexedFields<'_> {
    IndexedFields {
        meta: object.meta(),
        indexes_labels: T::INDEXES_LABELS,
        node: object.node(),
        referents: object.uses(),
        is_terminal: object.has_ended(),
    }
}
