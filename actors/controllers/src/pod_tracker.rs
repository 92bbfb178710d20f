//! Keeps a value for each pod of a large set up to date, by visiting only the pods that changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kactor_cache::{ClusterCache, Pod, PodChange};
use kactor_protocol::Revision;
use kactor_protocol::store::Key;

/// If the cache's log of pod changes has more new entries per tracked pod than this, a full rescan is cheaper. Reading
/// a change costs much less than visiting a pod, but the log has the changes of the whole cluster.
const CHANGES_PER_POD_MAX: usize = 4;

/// Returns the pod changes in `namespace` after `revision`, or `None` if the caller must start over: the changes are no
/// longer known, or visiting all `n_pods` pods again is cheaper.
pub(crate) fn changes_after<'a>(
    cache: &'a ClusterCache,
    namespace: &str,
    revision: Revision,
    n_pods: usize,
) -> Option<impl Iterator<Item = &'a PodChange> + use<'a>> {
    let changes = cache.pod_changes_after(revision)?;
    let prefix = Key::namespace_prefix("", "pods", namespace);
    (changes.len() <= CHANGES_PER_POD_MAX * n_pods)
        .then(|| changes.filter(move |it| it.key.as_str().starts_with(&prefix)))
}

/// The pods of a set, each with the value that a controller computed from it.
#[derive(Debug)]
pub(crate) struct PodTracker<T> {
    /// The cache's revision at the last update, or `None` if all values must be computed again.
    revision: Option<Revision>,
    values: BTreeMap<Key, T>,
}

impl<T> Default for PodTracker<T> {
    fn default() -> Self {
        Self { revision: None, values: BTreeMap::new() }
    }
}

impl<T: PartialEq> PodTracker<T> {
    pub fn values(&self) -> &BTreeMap<Key, T> {
        &self.values
    }

    /// Makes the next `update` recompute all values. Call it before passing `update` a `value_of` that computes
    /// different values.
    pub fn invalidate(&mut self) {
        self.revision = None;
    }

    /// Brings the values up to date, and calls `on_change` with the old and new value of each pod whose value changed.
    ///
    /// `value_of` returns `None` for a pod outside the set. `list_pods` returns at least the pods in the set, and is
    /// called only if the tracker must start over.
    pub fn update<'a>(
        &mut self,
        cache: &'a ClusterCache,
        namespace: &str,
        list_pods: impl FnOnce() -> Vec<&'a Arc<Pod>>,
        value_of: impl Fn(&Pod) -> Option<T>,
        mut on_change: impl FnMut(&Key, Option<&T>, Option<&T>),
    ) {
        let changes =
            self.revision.and_then(|it| changes_after(cache, namespace, it, self.values.len()));
        let keys: BTreeSet<Key> = match changes {
            Some(changes) => changes.map(|it| it.key.clone()).collect(),
            None => {
                let listed = list_pods().into_iter().map(|it| it.meta.key.clone());
                listed.chain(self.values.keys().cloned()).collect()
            }
        };
        for key in keys {
            let value = cache.pods().get(&key).and_then(|it| value_of(it));
            let previous = self.values.get(&key);
            if previous == value.as_ref() {
                continue;
            }
            on_change(&key, previous, value.as_ref());
            match value {
                Some(value) => self.values.insert(key, value),
                None => self.values.remove(&key),
            };
        }
        self.revision = Some(cache.revision());
    }
}

#[cfg(test)]
mod tests;
