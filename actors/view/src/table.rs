//! One kind's objects with their indexes: by key (so by namespace), owner, node, label, what they use, and whether they have ended.
//!
//! Everything is ordered, so that a plan made from it is the same on every host. Indexes hold the objects themselves: who goes
//! through the Pods of one owner does not search each among those of all.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use kactor_protocol::store::Key;
use kactor_protocol::{Timestamp, Uid};

use crate::meta::Meta;
use crate::selector::Selector;

/// What a table keeps.
pub trait Projected {
    /// Whether `selected` may use an index; it costs memory per label.
    const INDEXES_LABELS: bool = false;

    fn meta(&self) -> &Arc<Meta>;

    /// The node that it is bound to.
    fn node(&self) -> Option<&str> {
        None
    }

    /// Names, uids or label values of others in its namespace that it uses, whatever their kinds: `using` finds it by them.
    fn uses(&self) -> Vec<&str> {
        Vec::new()
    }

    /// Whether `ended` finds it.
    fn has_ended(&self) -> bool {
        false
    }
}

type ByKey<T> = BTreeMap<Key, Arc<T>>;
/// (namespace, label, value)
type LabelAt = (Box<str>, Box<str>, Box<str>);
/// (namespace, name or uid)
type UsedAt = (Box<str>, Box<str>);

#[derive(Debug, Clone)]
pub struct Table<T> {
    by_key: ByKey<T>,
    by_owner: BTreeMap<Uid, ByKey<T>>,
    by_node: BTreeMap<Box<str>, ByKey<T>>,
    by_label: BTreeMap<LabelAt, ByKey<T>>,
    by_used: BTreeMap<UsedAt, ByKey<T>>,
    ended: BTreeMap<(Timestamp, Key), Arc<T>>,
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Self {
            by_key: BTreeMap::new(),
            by_owner: BTreeMap::new(),
            by_node: BTreeMap::new(),
            by_label: BTreeMap::new(),
            by_used: BTreeMap::new(),
            ended: BTreeMap::new(),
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

    /// Those of one namespace, by name.
    pub fn in_namespace<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a Arc<T>> {
        // A table holds one resource, so its first key tells every key's prefix.
        let start = self.by_key.keys().next().map_or_else(String::new, |first| {
            Key::namespace_prefix(first.group(), first.resource(), namespace)
        });
        self.by_key
            .range::<str, _>((Bound::Included(start.as_str()), Bound::Unbounded))
            .map(|(_, it)| it)
            .take_while(move |it| it.meta().namespace() == namespace)
    }

    /// Those of the owner's namespace with an owner reference (of a controller or not) to `uid`. Anybody may write such a
    /// reference elsewhere; it means nothing there.
    pub fn owned_by(&self, namespace: &str, uid: &Uid) -> impl Iterator<Item = &Arc<T>> {
        all_of(self.by_owner.get(uid)).filter(move |it| it.meta().namespace() == namespace)
    }

    pub fn on_node(&self, node: &str) -> impl Iterator<Item = &Arc<T>> {
        all_of(self.by_node.get(node))
    }

    /// Those of one namespace that name this, by name, uid or label value. Objects of several kinds may be called so.
    pub fn using(&self, namespace: &str, used: &str) -> impl Iterator<Item = &Arc<T>> {
        let at: UsedAt = (namespace.into(), used.into());
        all_of(self.by_used.get(&at))
    }

    /// Those that have ended, the first made first.
    pub fn ended(&self) -> impl ExactSizeIterator<Item = &Arc<T>> {
        self.ended.values()
    }

    /// Names of nodes that something is bound to, whether or not the Node exists.
    pub fn bound_nodes(&self) -> impl Iterator<Item = &str> {
        self.by_node.keys().map(AsRef::as_ref)
    }

    /// Those of one namespace that the selector matches, by name.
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
        all_of(rarest).filter(matches).collect()
    }

    /// Puts the object in place of what stood under its key.
    pub fn insert(&mut self, object: Arc<T>) -> Option<Arc<T>> {
        let key = object.meta().key.clone();
        let before = match self.by_key.get(&key) {
            // Most changes are of a status: it takes the other's places.
            Some(it) if has_same_places(&**it, &*object) => Some(it.clone()),
            _ => self.remove(&key),
        };
        for owner in &object.meta().owners {
            self.by_owner.entry(owner.uid.clone()).or_default().insert(key.clone(), object.clone());
        }
        if let Some(node) = object.node() {
            self.by_node.entry(node.into()).or_default().insert(key.clone(), object.clone());
        }
        for at in label_keys(&*object) {
            self.by_label.entry(at).or_default().insert(key.clone(), object.clone());
        }
        for at in used_keys(&*object) {
            self.by_used.entry(at).or_default().insert(key.clone(), object.clone());
        }
        if object.has_ended() {
            self.ended.insert((object.meta().created, key.clone()), object.clone());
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
        for at in label_keys(&*object) {
            unindex(&mut self.by_label, &at, key);
        }
        for at in used_keys(&*object) {
            unindex(&mut self.by_used, &at, key);
        }
        self.ended.remove(&(object.meta().created, key.clone()));
        Some(object)
    }
}

fn all_of<T>(objects: Option<&ByKey<T>>) -> impl Iterator<Item = &Arc<T>> {
    objects.into_iter().flat_map(BTreeMap::values)
}

fn has_same_places<T: Projected>(a: &T, b: &T) -> bool {
    let (of_a, of_b) = (a.meta(), b.meta());
    (&of_a.owners, &of_a.labels, of_a.created) == (&of_b.owners, &of_b.labels, of_b.created)
        && (a.node(), a.has_ended(), a.uses()) == (b.node(), b.has_ended(), b.uses())
}

fn label_keys<T: Projected>(object: &T) -> Vec<LabelAt> {
    if !T::INDEXES_LABELS {
        return Vec::new();
    }
    let meta = object.meta();
    let at = |(label, value): (&String, &String)| {
        (meta.namespace().into(), label.as_str().into(), value.as_str().into())
    };
    meta.labels.iter().map(at).collect()
}

fn used_keys<T: Projected>(object: &T) -> Vec<UsedAt> {
    let namespace = object.meta().namespace();
    object.uses().into_iter().map(|it| (namespace.into(), it.into())).collect()
}

fn unindex<K: Ord, T>(index: &mut BTreeMap<K, ByKey<T>>, at: &K, key: &Key) {
    if let Some(keys) = index.get_mut(at) {
        keys.remove(key);
        if keys.is_empty() {
            index.remove(at);
        }
    }
}
