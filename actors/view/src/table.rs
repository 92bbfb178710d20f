//! `Table`: the cached objects of one kind, like a client-go Indexer. They are indexed by key (and so by namespace),
//! owner, node, label, referenced names and terminal state.
//!
//! All indexes are ordered, so that controllers make the same decisions on every host. The indexes hold the objects
//! themselves, so iterating over one owner's pods needs no further lookups.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use kactor_protocol::store::Key;
use kactor_protocol::{Timestamp, Uid};

use crate::meta::Meta;
use crate::selector::Selector;

/// A projection (the cached fields of an object) that can be stored in a `Table`.
pub trait Projected {
    /// Whether to keep a label index for `selected`. It costs memory for each label.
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

type ByKey<T> = BTreeMap<Key, Arc<T>>;
/// (namespace, label, value)
type LabelIndexKey = (Box<str>, Box<str>, Box<str>);
/// (namespace, name or UID)
type ReferenceIndexKey = (Box<str>, Box<str>);

#[derive(Debug, Clone)]
pub struct Table<T> {
    by_key: ByKey<T>,
    by_owner: BTreeMap<Uid, ByKey<T>>,
    by_node: BTreeMap<Box<str>, ByKey<T>>,
    by_label: BTreeMap<LabelIndexKey, ByKey<T>>,
    by_referent: BTreeMap<ReferenceIndexKey, ByKey<T>>,
    terminal: BTreeMap<(Timestamp, Key), Arc<T>>,
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Self {
            by_key: BTreeMap::new(),
            by_owner: BTreeMap::new(),
            by_node: BTreeMap::new(),
            by_label: BTreeMap::new(),
            by_referent: BTreeMap::new(),
            terminal: BTreeMap::new(),
        }
    }
}

impl<T: Projected> Table<T> {
    pub fn get(&self, key: &Key) -> Option<&Arc<T>> {
        self.by_key.get(key)
    }

    pub fn len(&self) -> usize {
        self.by_key.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<T>> {
        self.by_key.values()
    }

    /// The objects in a namespace, sorted by name.
    pub fn in_namespace<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a Arc<T>> {
        // A table holds a single resource, so the first key has the prefix of all keys.
        let start = self.by_key.keys().next().map_or_else(String::new, |first| {
            Key::namespace_prefix(first.group(), first.resource(), namespace)
        });
        self.by_key
            .range::<str, _>((Bound::Included(start.as_str()), Bound::Unbounded))
            .map(|(_, it)| it)
            .take_while(move |it| it.meta().namespace() == namespace)
    }

    /// The objects in `namespace` with an owner reference (controller or not) to `uid`. Objects in other namespaces are
    /// ignored, because any user could give them such a reference.
    pub fn owned_by(&self, namespace: &str, uid: &Uid) -> impl Iterator<Item = &Arc<T>> {
        index_values(self.by_owner.get(uid)).filter(move |it| it.meta().namespace() == namespace)
    }

    pub fn on_node(&self, node: &str) -> impl Iterator<Item = &Arc<T>> {
        index_values(self.by_node.get(node))
    }

    /// The objects in `namespace` that refer to this name, UID or label value. The referenced object may be of any
    /// kind.
    pub fn referring_to(&self, namespace: &str, referent: &str) -> impl Iterator<Item = &Arc<T>> {
        let index_key: ReferenceIndexKey = (namespace.into(), referent.into());
        index_values(self.by_referent.get(&index_key))
    }

    /// The terminal objects, oldest first.
    pub fn terminal(&self) -> impl ExactSizeIterator<Item = &Arc<T>> {
        self.terminal.values()
    }

    /// The names of the nodes that objects are bound to, whether or not the Node exists.
    pub fn bound_nodes(&self) -> impl Iterator<Item = &str> {
        self.by_node.keys().map(AsRef::as_ref)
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
        let with_label = selector.equalities().iter().map(|(label, value)| {
            self.by_label.get(&(namespace.into(), label.as_str().into(), value.as_str().into()))
        });
        let rarest = with_label.min_by_key(|it| it.map_or(0, BTreeMap::len)).flatten();
        index_values(rarest).filter(matches).collect()
    }

    /// Inserts the object and returns the one it replaces.
    pub fn insert(&mut self, object: Arc<T>) -> Option<Arc<T>> {
        let key = object.meta().key.clone();
        let before = match self.by_key.get(&key) {
            // Most changes only affect the status, so the index entries can be overwritten in place.
            Some(it) if has_same_index_keys(&**it, &*object) => Some(it.clone()),
            _ => self.remove(&key),
        };
        for owner in &object.meta().owners {
            self.by_owner.entry(owner.uid.clone()).or_default().insert(key.clone(), object.clone());
        }
        if let Some(node) = object.node() {
            self.by_node.entry(node.into()).or_default().insert(key.clone(), object.clone());
        }
        for index_key in label_keys(&*object) {
            self.by_label.entry(index_key).or_default().insert(key.clone(), object.clone());
        }
        for index_key in referent_keys(&*object) {
            self.by_referent.entry(index_key).or_default().insert(key.clone(), object.clone());
        }
        if object.has_ended() {
            self.terminal.insert((object.meta().created, key.clone()), object.clone());
        }
        self.by_key.insert(key, object);
        before
    }

    pub fn remove(&mut self, key: &Key) -> Option<Arc<T>> {
        let object = self.by_key.remove(key)?;
        for owner in &object.meta().owners {
            unindex(&mut self.by_owner, &owner.uid, key);
        }
        if let Some(node) = object.node() {
            unindex(&mut self.by_node, &node.into(), key);
        }
        for index_key in label_keys(&*object) {
            unindex(&mut self.by_label, &index_key, key);
        }
        for index_key in referent_keys(&*object) {
            unindex(&mut self.by_referent, &index_key, key);
        }
        self.terminal.remove(&(object.meta().created, key.clone()));
        Some(object)
    }
}

fn index_values<T>(objects: Option<&ByKey<T>>) -> impl Iterator<Item = &Arc<T>> {
    objects.into_iter().flat_map(BTreeMap::values)
}

fn has_same_index_keys<T: Projected>(a: &T, b: &T) -> bool {
    let (meta_a, meta_b) = (a.meta(), b.meta());
    (&meta_a.owners, &meta_a.labels, meta_a.created)
        == (&meta_b.owners, &meta_b.labels, meta_b.created)
        && (a.node(), a.has_ended(), a.uses()) == (b.node(), b.has_ended(), b.uses())
}

fn label_keys<T: Projected>(object: &T) -> Vec<LabelIndexKey> {
    if !T::INDEXES_LABELS {
        return Vec::new();
    }
    let meta = object.meta();
    let index_key = |(label, value): (&String, &String)| {
        (meta.namespace().into(), label.as_str().into(), value.as_str().into())
    };
    meta.labels.iter().map(index_key).collect()
}

fn referent_keys<T: Projected>(object: &T) -> Vec<ReferenceIndexKey> {
    let namespace = object.meta().namespace();
    object.uses().into_iter().map(|it| (namespace.into(), it.into())).collect()
}

fn unindex<K: Ord, T>(index: &mut BTreeMap<K, ByKey<T>>, index_key: &K, key: &Key) {
    if let Some(keys) = index.get_mut(index_key) {
        keys.remove(key);
        if keys.is_empty() {
            index.remove(index_key);
        }
    }
}
