//! Finds out from the store's history which summaries changed before the cache started.
//!
//! A list says neither which Nodes were deleted before it, nor when a summary last changed. Without that, a restart of
//! a control host would send the summaries of all N nodes to each of them.

use std::collections::BTreeSet;

use bytes::Bytes;
use kactor_model::well_known::{NAT_ANNOTATION, PATH_KEY_ANNOTATION};
use kactor_protocol::Revision;
use kactor_store::{Change, ClusterState};

use super::{CachedNode, NodeCacheState, TOMBSTONES_MAX, summarize_node};

/// All changes of Nodes after the revision `start`, oldest first.
pub(crate) struct NodeHistory {
    restore_epoch: u64,
    start: Revision,
    changes: Vec<Change>,
}

impl NodeHistory {
    pub fn of(store: &ClusterState) -> Self {
        let start = store.compacted();
        let changes = store.changes_under("//nodes//", start, usize::MAX);
        let changes = changes.expect("the compaction revision is readable");
        Self { restore_epoch: store.restore_epoch(), start, changes }
    }
}

impl NodeCacheState {
    /// Lets watches resume from before the first list, which must just have been completed.
    pub(super) fn backdate(&mut self, history: &NodeHistory) {
        let Some(listed_at) = self.synced_to else { return };
        if listed_at.restore_epoch != history.restore_epoch || listed_at.revision < history.start {
            return;
        }
        let (mut horizon, mut dated) = (history.start, BTreeSet::new());
        for change in history.changes.iter().rev().filter(|it| it.revision <= listed_at.revision) {
            let (name, revision) = (change.key.name(), change.revision);
            if dated.contains(name) {
                continue;
            }
            match (self.nodes.get_mut(name), &change.previous) {
                // An unreadable version has a different summary, so at worst a summary is sent again.
                (Some(node), Some(previous))
                    if previous.verify_body().is_ok()
                        && summarize_node(&previous.value.body) == node.summary =>
                {
                    continue;
                }
                (Some(node), _) => node.summary_revision = revision,
                (None, Some(previous)) if self.n_tombstones < TOMBSTONES_MAX => {
                    let tombstone = CachedNode {
                        uid: previous.value.uid.clone(),
                        revision,
                        full_object: None,
                        summary_revision: revision,
                        summary: Bytes::new(),
                    };
                    self.nodes.insert(name.to_owned(), tombstone);
                    self.n_tombstones += 1;
                }
                (None, _) => {
                    horizon = revision;
                    break;
                }
            }
            dated.insert(name);
        }
        self.tombstone_horizon = horizon;
        self.by_summary_revision.clear();
        for (name, node) in &mut self.nodes {
            if has_newer_fields(&node.summary) {
                node.summary_revision = listed_at.revision;
            } else if !dated.contains(name.as_str()) {
                node.summary_revision = node.summary_revision.min(horizon);
            }
            self.by_summary_revision.insert((node.summary_revision, name.clone()));
        }
    }
}

/// Whether an earlier version of kactor summarizes this Node differently. A node may hold that summary although the
/// Node has not changed since, so it is sent again. Each field that is added to `summarize_node` belongs here.
fn has_newer_fields(summary: &[u8]) -> bool {
    let summary = kactor_json::parse(summary).unwrap_or_default();
    let meta = &summary["metadata"];
    meta.get("labels").is_some()
        || [NAT_ANNOTATION, PATH_KEY_ANNOTATION]
            .into_iter()
            .any(|it| meta["annotations"].get(it).is_some())
}

#[cfg(test)]
mod tests {
    use kactor_json::json;
    use kactor_model::well_known::{CONTROL_PLANE_LABEL, POD_KEY_ANNOTATION};
    use kactor_protocol::node::{BatchKind, NodeWatchChange};
    use kactor_protocol::store::{Key, Precondition, Propose, StoreValue, Write};
    use kactor_protocol::time::Timestamp;
    use kactor_store::Command;

    use super::super::NodeCache;
    use super::super::tests::{batch, node, position_at, update_names};
    use super::*;

    /// A store with Nodes named `n0`, `n1` and so on.
    struct Cluster(ClusterState);

    impl Cluster {
        fn new(n_nodes: usize) -> Self {
            let mut cluster = Self(ClusterState::new());
            cluster.apply(Command::BeginRestoreEpoch { now: Timestamp(0) }); // `position_at` is in epoch 1.
            for nth in 0..n_nodes {
                cluster.put(nth, "192.0.2.1", true);
            }
            cluster
        }

        fn apply(&mut self, command: Command) {
            self.0.apply(self.0.applied_index() + 1, command);
        }

        fn write(&mut self, write: Write) {
            let proposal = Propose::single_write(write);
            self.apply(Command::Transact { now: Timestamp(0), proposal });
        }

        fn put(&mut self, nth: usize, address: &str, is_ready: bool) -> NodeWatchChange {
            let change = node(&format!("n{nth}"), self.revision() + 1, address, is_ready);
            self.store(nth, &change);
            change
        }

        fn store(&mut self, nth: usize, change: &NodeWatchChange) {
            let (uid, body) = (change.uid.clone(), change.object.clone().unwrap());
            let value = StoreValue { storage_version: 1, flags: 0, uid, body };
            let (key, precondition) = (key_of(nth), Precondition::None);
            self.write(Write::Put { key, precondition, value, expires_at: None });
        }

        fn delete(&mut self, nth: usize) {
            self.write(Write::Delete { key: key_of(nth), precondition: Precondition::None });
        }

        fn revision(&self) -> u64 {
            self.0.revision().0
        }

        fn start_cache(&self) -> NodeCache {
            let objects = self.0.objects_at("//nodes//", None, self.0.revision());
            let listed = objects.map(|it| NodeWatchChange {
                namespace: String::new(),
                name: it.key.name().to_owned(),
                uid: it.value.uid.clone(),
                revision: it.modified,
                object: Some(it.value.body.clone()),
            });
            let (cache, list) = (NodeCache::default(), listed.collect());
            cache.apply(batch(BatchKind::Relist, 0, vec![]), || unreachable!());
            cache.apply(batch(BatchKind::Complete, self.revision(), list), || {
                NodeHistory::of(&self.0)
            });
            cache
        }
    }

    fn key_of(nth: usize) -> Key {
        Key::new("", "nodes", "", &format!("n{nth}")).unwrap()
    }

    #[test]
    fn traffic_is_linear_in_the_number_of_nodes() {
        for n_nodes in [10, 100] {
            let n_sent = |cache: &NodeCache, since: u64| -> usize {
                let state = cache.state();
                (0..n_nodes).map(|it| update_names(&state, since, &format!("n{it}")).len()).sum()
            };
            let mut cluster = Cluster::new(n_nodes);
            let (cache, start) = (cluster.start_cache(), cluster.revision());
            let reports = (0..n_nodes).map(|it| cluster.put(it, "192.0.2.1", false)).collect();
            let reported = cluster.revision();
            cache.apply(batch(BatchKind::Continue, reported, reports), || unreachable!());
            assert_eq!(n_sent(&cache, start), n_nodes, "every node reports its status");
            let restarted = cluster.start_cache();
            assert_eq!(n_sent(&restarted, start), n_nodes, "a restart during those reports");
            assert_eq!(n_sent(&restarted, reported), 0, "a restart after them");
            let joined = vec![cluster.put(n_nodes, "192.0.2.2", true)];
            cache.apply(batch(BatchKind::Continue, cluster.revision(), joined), || unreachable!());
            assert_eq!(n_sent(&cache, reported), n_nodes, "a node joins");
        }
    }

    #[test]
    fn sends_what_changed_before_the_start() {
        let mut cluster = Cluster::new(5);
        let start = cluster.revision();
        cluster.apply(Command::Compact { now: Timestamp(0), revision: Revision(start) });
        cluster.put(1, "192.0.2.9", true);
        cluster.delete(2);
        cluster.delete(3);
        cluster.put(3, "192.0.2.1", true);
        cluster.put(1, "192.0.2.9", false);
        cluster.put(4, "192.0.2.1", false);
        let cache = cluster.start_cache();
        let state = cache.state();
        assert_eq!(update_names(&state, start, "n0"), ["n1", "(n2)", "n3"]);
        assert_eq!(update_names(&state, start + 2, "n4"), ["n3", "N4"]);
        assert!(
            state.update_since(Some(position_at(start - 1)), "n0", false).unwrap().is_full_list
        );
    }

    #[test]
    fn resends_summaries_that_an_earlier_version_sent_incompletely() {
        let mut cluster = Cluster::new(4);
        let (key, nat) = (POD_KEY_ANNOTATION, NAT_ANNOTATION);
        let metadata = [
            (json!({CONTROL_PLANE_LABEL: ""}), json!({key: "k"})),
            (json!({}), json!({key: "k", nat: "outbound"})),
            (json!({"zone": "a"}), json!({key: "k"})),
        ];
        for (nth, (labels, annotations)) in metadata.into_iter().enumerate() {
            let mut change = cluster.put(nth, "192.0.2.1", true);
            let mut object = kactor_json::parse(change.object.as_ref().unwrap()).unwrap();
            object["status"]["nodeInfo"] = json!({"kubeletVersion": "v1.0.0+kactor"});
            object["metadata"]["labels"] = labels;
            object["metadata"]["annotations"] = annotations;
            change.object = Some(object.to_vec().into());
            cluster.store(nth, &change);
        }
        let seen = cluster.revision();
        cluster.put(3, "192.0.2.1", false);
        let cache = cluster.start_cache();
        assert_eq!(update_names(&cache.state(), seen, "n9"), ["n0", "n1"]);
    }

    #[test]
    fn relists_if_too_many_nodes_were_deleted() {
        let mut cluster = Cluster::new(TOMBSTONES_MAX + 1);
        let start = cluster.revision();
        (0..=TOMBSTONES_MAX).for_each(|it| cluster.delete(it));
        let cache = cluster.start_cache();
        let state = cache.state();
        assert!(state.update_since(Some(position_at(start)), "a", false).unwrap().is_full_list);
        assert_eq!(update_names(&state, start + 1, "a").len(), TOMBSTONES_MAX);
    }
}
