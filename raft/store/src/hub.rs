//! Routes each change to the matching watchers.
//!
//! Watchers are indexed by prefix. A key has four prefixes that watchers use (all keys, resource, namespace, the key
//! itself), so a change costs four lookups regardless of the number of watchers. A watcher may also select by an index
//! value, such as a pod's node name. Such watchers are indexed by (prefix, index value), and the index values of the
//! old and new object are computed once. Buffers are bounded: a watcher that falls behind is closed with `Slow` and
//! resumes from its revision.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::Waker;

use kactor_protocol::ids::Revision;
use kactor_state::{Change, ClusterState, StoredObject};
use parking_lot::{Mutex, MutexGuard};

use crate::key_index::{IndexFn, KeyIndex};
use crate::resource_revisions::ResourceRevisions;
use crate::watch::WatchClosed;

/// Maximum number of buffered changes before a watcher is closed as too slow.
pub const WATCH_BUFFER_LEN_MAX: usize = 4096;

/// Selects the changes that a watcher receives.
#[derive(Debug, Clone)]
pub(crate) struct WatchFilter {
    pub prefix: Arc<str>,
    pub index_value: Option<Arc<str>>,
}

/// A watcher's buffer. The hub fills it and the watch drains it.
#[derive(Default)]
pub(crate) struct WatchBuffer {
    inner: Mutex<WatchBufferInner>,
}

#[derive(Default)]
pub(crate) struct WatchBufferInner {
    pub queue: VecDeque<Arc<Change>>,
    pub closed: Option<WatchClosed>,
    pub waker: Option<Waker>,
}

impl WatchBuffer {
    pub fn lock(&self) -> MutexGuard<'_, WatchBufferInner> {
        self.inner.lock()
    }

    fn push(&self, change: &Arc<Change>, wakers: &mut Vec<Waker>) {
        let mut inner = self.lock();
        if inner.closed.is_some() {
            return;
        }
        if inner.queue.len() >= WATCH_BUFFER_LEN_MAX {
            inner.queue = VecDeque::new();
            inner.closed = Some(WatchClosed::Slow);
        } else {
            inner.queue.push_back(change.clone());
        }
        wakers.extend(inner.waker.take());
    }

    fn close(&self, reason: WatchClosed, wakers: &mut Vec<Waker>) {
        let mut inner = self.lock();
        inner.closed.get_or_insert(reason);
        wakers.extend(inner.waker.take());
    }
}

/// Watchers by their ID.
type Watchers = BTreeMap<u64, Arc<WatchBuffer>>;

/// The registry of active watchers.
#[derive(Default)]
pub(crate) struct WatchHub {
    next_id: u64,
    /// By prefix and then by index value, so that a lookup needs no owned `WatchFilter`.
    by_filter: BTreeMap<Arc<str>, BTreeMap<Option<Arc<str>>, Watchers>>,
    /// The number of watchers whose prefix ends inside a key segment. Such watchers are scanned linearly.
    n_unaligned: usize,
    /// The secondary indexes, by key prefix.
    indexes: BTreeMap<Arc<str>, KeyIndex>,
    pub resource_revisions: ResourceRevisions,
    /// All changes up to this revision have been dispatched.
    pub dispatched_revision: Revision,
}

impl WatchHub {
    pub fn new(state: &ClusterState) -> Self {
        let resource_revisions = ResourceRevisions::build(state);
        Self { resource_revisions, dispatched_revision: state.revision(), ..Self::default() }
    }

    pub fn set_index_fn(&mut self, prefix: &str, index_fn: IndexFn, state: &ClusterState) {
        self.indexes.insert(prefix.into(), KeyIndex::build(prefix, index_fn, state));
    }

    pub fn index(&self, prefix: &str) -> Option<&KeyIndex> {
        self.indexes.get(prefix)
    }

    pub fn rebuild_indexes(&mut self, state: &ClusterState) {
        self.resource_revisions = ResourceRevisions::build(state);
        for (prefix, index) in &mut self.indexes {
            *index = KeyIndex::build(prefix, index.index_fn.clone(), state);
        }
    }

    pub fn compact_indexes(&mut self, compacted: Revision) {
        self.resource_revisions.compact(compacted);
        self.indexes.values_mut().for_each(|it| it.compact(compacted));
    }

    pub fn add(&mut self, filter: WatchFilter, buffer: Arc<WatchBuffer>) -> u64 {
        self.next_id += 1;
        self.n_unaligned += usize::from(is_unaligned(&filter.prefix));
        let by_value = self.by_filter.entry(filter.prefix).or_default();
        by_value.entry(filter.index_value).or_default().insert(self.next_id, buffer);
        self.next_id
    }

    pub fn remove(&mut self, filter: &WatchFilter, id: u64) {
        let Some(by_value) = self.by_filter.get_mut(&filter.prefix) else { return };
        let Some(watchers) = by_value.get_mut(&filter.index_value) else { return };
        if watchers.remove(&id).is_some() {
            self.n_unaligned -= usize::from(is_unaligned(&filter.prefix));
        }
        if watchers.is_empty() {
            by_value.remove(&filter.index_value);
        }
        if by_value.is_empty() {
            self.by_filter.remove(&filter.prefix);
        }
    }

    pub fn n_watchers(&self) -> usize {
        self.by_filter.values().flat_map(BTreeMap::values).map(BTreeMap::len).sum()
    }

    pub fn dispatch(&mut self, change: &Arc<Change>, wakers: &mut Vec<Waker>) {
        self.dispatched_revision = change.revision;
        self.resource_revisions.record(change.revision, &change.key);
        let key = change.key.as_str();
        for (prefix, index) in &mut self.indexes {
            if key.starts_with(&**prefix) {
                index.record(change);
            }
        }
        let mut push_to = |watchers: Option<&Watchers>| {
            watchers.into_iter().flat_map(BTreeMap::values).for_each(|it| it.push(change, wakers));
        };
        for prefix in indexed_prefixes(key) {
            let Some(by_value) = self.by_filter.get(prefix) else { continue };
            push_to(by_value.get(&None));
            let Some(KeyIndex { index_fn, .. }) = self.indexes.get(prefix) else { continue };
            let index_value_of =
                |object: &Option<StoredObject>| object.as_ref().and_then(|it| index_fn(it));
            let (before, after) =
                (index_value_of(&change.previous), index_value_of(&change.current));
            if before.is_some() && before != after {
                push_to(by_value.get(&before));
            }
            if after.is_some() {
                push_to(by_value.get(&after));
            }
        }
        if self.n_unaligned > 0 {
            for (prefix, by_value) in &self.by_filter {
                if key.starts_with(&**prefix) && **prefix != *key && is_unaligned(prefix) {
                    push_to(by_value.get(&None));
                }
            }
        }
    }

    /// Closes every watch.
    pub fn close_all(&mut self, reason: WatchClosed, wakers: &mut Vec<Waker>) {
        let by_filter = std::mem::take(&mut self.by_filter);
        for watchers in by_filter.values().flat_map(BTreeMap::values) {
            watchers.values().for_each(|it| it.close(reason, wakers));
        }
        self.n_unaligned = 0;
    }
}

/// Returns the prefixes of a key by which watchers are indexed: all keys, resource, namespace, and the key.
fn indexed_prefixes(key: &str) -> impl Iterator<Item = &str> {
    let segment_end =
        |nth: usize| key.match_indices('/').nth(nth).map_or(key.len(), |(slash, _)| slash + 1);
    [0, segment_end(2), segment_end(3), key.len()].into_iter().map(|end| &key[..end])
}

/// Returns false for the prefix of all keys, of a resource or of a namespace, and true for any other prefix.
fn is_unaligned(prefix: &str) -> bool {
    let n_slashes = prefix.matches('/').count();
    let at_boundary = prefix.is_empty() || (prefix.ends_with('/') && matches!(n_slashes, 3 | 4));
    !at_boundary
}

/// Returns whether the change matches the filter.
pub(crate) fn matches_filter(
    filter: &WatchFilter,
    index_fn: Option<&IndexFn>,
    change: &Change,
) -> bool {
    if !change.key.as_str().starts_with(&*filter.prefix) {
        return false;
    }
    let (Some(index_value), Some(index_fn)) = (&filter.index_value, index_fn) else {
        return filter.index_value.is_none();
    };
    let has_index_value = |object: &Option<StoredObject>| {
        object.as_ref().and_then(|it| index_fn(it)).as_ref() == Some(index_value)
    };
    has_index_value(&change.previous) || has_index_value(&change.current)
}
