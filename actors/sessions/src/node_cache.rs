//! A cache of all Nodes, filled by one watch that all sessions of a control host share.
//!
//! A node's Service proxy needs the addresses and pod CIDRs of the other nodes, which rarely change. With a full Node
//! watch per node, every status update would be read N times. Instead, each node gets its own object in full, and only
//! a summary of each other Node, sent when a field of that summary changes. Revisions come from the store, so a node
//! can resume at another control host.
//!
//! A session is the actor that serves one node's requests. A restore epoch identifies one continuous history of the
//! store, and changes when a snapshot is restored.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kactor_cache::nodes::SUSPECTED_ANNOTATION;
use kactor_json::{Value, json};
use kactor_model::hosts::is_kactor_host;
use kactor_model::well_known::{
    CONTROL_PLANE_LABEL, FLANNEL_ANNOTATIONS, NAT_ANNOTATION, PATH_KEY_ANNOTATION,
    PATH_PROBES_FEATURE, POD_KEY_ANNOTATION, POD_PATH_ANNOTATION, SHUTDOWN_NOT_READY_MESSAGE,
};
use kactor_protocol::Revision;
use kactor_protocol::ids::Uid;
use kactor_protocol::node::{
    BatchKind, CHANGES_PER_BATCH_MAX, NodeWatchChange, NodeWatchKind, ObjectsChanged, WatchPosition,
};
use kactor_runtime::RequestSender;
use kactor_runtime::env::Env;
use kactor_runtime::watch;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::node_watch::deliver;

mod history;

pub(crate) use history::NodeHistory;

/// Maximum number of deleted nodes remembered for watches that have not seen the deletion yet.
const TOMBSTONES_MAX: usize = 1024;
/// Changes within this window are batched, so that when many nodes join, each gets a few updates rather than one per
/// node.
const BATCH_WINDOW: Duration = Duration::from_millis(200);
/// How often a node is sent its watch position even without changes. A node restarts a watch that is idle for too long.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);

/// The shared cache of Nodes. Clones share the state.
#[derive(Clone, Default)]
pub struct NodeCache(Arc<NodeCacheInner>);

#[derive(Default)]
struct NodeCacheInner {
    state: Mutex<NodeCacheState>,
    /// Notified when a node's summary changes.
    changes: watch::Sender<()>,
}

#[derive(Default)]
struct NodeCacheState {
    /// The position up to which the cache is complete; `None` until the first list has finished.
    synced_to: Option<WatchPosition>,
    /// All deletions after this revision are remembered.
    tombstone_horizon: Revision,
    /// The revisions that this cache missed before its last relist. A node that resumes its watch from one of them got
    /// changes from another control host that this cache never saw, so it needs a full list.
    skipped: Range<Revision>,
    nodes: BTreeMap<String, CachedNode>,
    /// The revision at which each summary last changed or was deleted.
    by_summary_revision: BTreeSet<(Revision, String)>,
    n_tombstones: usize,
    /// During a relist, the nodes listed so far.
    listed: Option<BTreeSet<String>>,
    /// Notifies a node's watch when that node's own Node object changes.
    own_object_notifiers: BTreeMap<String, Arc<Notify>>,
    /// The nodes that receive only their own object.
    without_summaries: BTreeSet<String>,
}

struct CachedNode {
    uid: Uid,
    /// The revision of the full object.
    revision: Revision,
    /// `None` for a deleted node.
    full_object: Option<Bytes>,
    summary_revision: Revision,
    summary: Bytes,
}

/// The next update for a node.
#[derive(Debug, PartialEq, Eq)]
struct NodeUpdate {
    /// Whether this is a full list rather than a delta.
    is_full_list: bool,
    changes: Vec<NodeWatchChange>,
    synced_to: WatchPosition,
}

impl NodeCache {
    fn state(&self) -> MutexGuard<'_, NodeCacheState> {
        self.0.state.lock()
    }

    /// Returns the cache's state for `kactor inspect`. The JSON field `gone` is the number of tombstones.
    pub fn inspect_state(&self) -> Value {
        let state = self.state();
        json!({
            "nodes": state.nodes.len() - state.n_tombstones,
            "gone": state.n_tombstones,
            "revision": state.synced_to.map(|it| it.revision.0),
        })
    }

    /// Sends this node only its own Node object, without the summaries of other nodes. Hollow (simulated) nodes ignore
    /// those summaries, whose total number grows quadratically with the number of nodes.
    pub fn omit_summaries_for(&self, node: &str) {
        self.state().without_summaries.insert(node.to_owned());
    }

    /// Sends updates to one node until it stops accepting them.
    pub async fn serve_watch(
        self,
        env: Env,
        node: String,
        mut node_position: Option<WatchPosition>,
        agent: RequestSender<ObjectsChanged>,
    ) {
        let own_changed =
            self.state().own_object_notifiers.entry(node.clone()).or_default().clone();
        let mut summaries_changed = self.0.changes.subscribe();
        let needs_summaries = !self.state().without_summaries.contains(&node);
        let (mut is_bookmark_due, mut has_synced) = (false, false);
        let mut batch_until = Duration::ZERO;
        loop {
            summaries_changed.mark_unchanged();
            let update = self.state().update_since(node_position, &node, is_bookmark_due);
            if let Some(update) = update {
                batch_until = env.monotonic() + BATCH_WINDOW;
                has_synced = true;
                let synced_to = update.synced_to;
                for batch in split_into_batches(update, node_position) {
                    if !deliver(&env, &node, &agent, batch).await {
                        return;
                    }
                }
                node_position = Some(synced_to);
            }
            // Changes made while sending are picked up by the next iteration.
            let changed = async {
                env.clock.sleep_until(batch_until).await;
                summaries_changed.changed().await
            };
            is_bookmark_due = tokio::select! {
                biased;
                () = own_changed.notified() => false,
                // This also reports the end of the cache's first list.
                changed = changed, if needs_summaries || !has_synced => match changed {
                    Ok(()) => false,
                    Err(_) => return,
                },
                () = env.sleep(BOOKMARK_INTERVAL) => true,
            };
        }
    }
}

impl NodeCache {
    /// Applies a batch of the shared watch. `read_history` is called once, when the first list is complete.
    pub(crate) fn apply(&self, batch: ObjectsChanged, read_history: impl FnOnce() -> NodeHistory) {
        let mut state = self.state();
        let ends_first_list = state.synced_to.is_none() && batch.kind == BatchKind::Complete;
        let has_changed = state.apply(batch);
        if ends_first_list {
            state.backdate(&read_history());
        }
        drop(state);
        if has_changed {
            self.0.changes.send_replace(());
        }
    }
}

impl NodeCacheState {
    /// Applies a batch and returns whether the nodes' watches must check for updates.
    fn apply(&mut self, batch: ObjectsChanged) -> bool {
        if batch.kind == BatchKind::Relist && batch.changes.is_empty() {
            self.listed = Some(BTreeSet::new());
        }
        let mut has_changed = self.synced_to.is_none();
        for change in batch.changes {
            if let Some(listed) = &mut self.listed {
                listed.insert(change.name.clone());
            }
            has_changed |= self.apply_change(change);
        }
        if batch.kind == BatchKind::Complete {
            self.complete_relist(batch.position);
            has_changed = true;
        }
        if self.listed.is_none() {
            self.synced_to = Some(batch.position);
        }
        has_changed && self.synced_to.is_some()
    }

    /// Finishes a relist: nodes that were not listed are deleted. Earlier deletions are unknown until `backdate`.
    fn complete_relist(&mut self, position: WatchPosition) {
        let listed = self.listed.take().unwrap_or_default();
        match self.synced_to.filter(|it| it.restore_epoch == position.restore_epoch) {
            Some(before) => {
                // Only one gap is remembered, so the horizon must cover the previous one.
                self.tombstone_horizon = self.tombstone_horizon.max(self.skipped.end);
                self.skipped = Revision(before.revision.0 + 1)..position.revision;
            }
            None => (self.tombstone_horizon, self.skipped) = (position.revision, Range::default()),
        }
        let is_missing = |(name, node): &(&String, &CachedNode)| {
            node.full_object.is_some() && !listed.contains(*name)
        };
        let deleted: Vec<String> =
            self.nodes.iter().filter(is_missing).map(|(name, _)| name.clone()).collect();
        deleted.iter().for_each(|name| self.mark_deleted(name, position.revision));
    }

    fn apply_change(&mut self, change: NodeWatchChange) -> bool {
        let Some(full_object) = change.object else {
            self.mark_deleted(&change.name, change.revision);
            return true;
        };
        let summary = summarize_node(&full_object);
        let previous = self.nodes.remove(&change.name);
        let is_same = previous.as_ref().is_some_and(|it| {
            it.full_object.is_some() && it.uid == change.uid && it.summary == summary
        });
        let summary_revision = match &previous {
            Some(previous) if is_same => previous.summary_revision,
            _ => change.revision,
        };
        if let Some(previous) = &previous
            && !is_same
        {
            self.by_summary_revision.remove(&(previous.summary_revision, change.name.clone()));
            self.n_tombstones -= usize::from(previous.full_object.is_none());
        }
        self.by_summary_revision.insert((summary_revision, change.name.clone()));
        if let Some(notifier) = self.own_object_notifiers.get(&change.name) {
            notifier.notify_one();
        }
        let (uid, revision) = (change.uid, change.revision);
        self.nodes.insert(
            change.name,
            CachedNode { uid, revision, full_object: Some(full_object), summary_revision, summary },
        );
        !is_same
    }

    fn mark_deleted(&mut self, name: &str, revision: Revision) {
        if let Some(notifier) = self.own_object_notifiers.get(name)
            && self.without_summaries.contains(name)
        {
            notifier.notify_one();
        }
        self.own_object_notifiers
            .retain(|it, notifier| it != name || Arc::strong_count(notifier) > 1);
        let Some(node) = self.nodes.get_mut(name).filter(|it| it.full_object.is_some()) else {
            return;
        };
        self.by_summary_revision.remove(&(node.summary_revision, name.to_owned()));
        (node.full_object, node.summary) = (None, Bytes::new());
        (node.summary_revision, node.revision) = (revision, revision);
        self.by_summary_revision.insert((revision, name.to_owned()));
        self.n_tombstones += 1;
        if self.n_tombstones > TOMBSTONES_MAX {
            let is_tombstone = |it: &&(Revision, String)| self.nodes[&it.1].full_object.is_none();
            if let Some(oldest) = self.by_summary_revision.iter().find(is_tombstone).cloned() {
                self.by_summary_revision.remove(&oldest);
                self.nodes.remove(&oldest.1);
                (self.tombstone_horizon, self.n_tombstones) =
                    (self.tombstone_horizon.max(oldest.0), TOMBSTONES_MAX);
            }
        }
    }

    /// Returns the update for a node at `position`. If `is_bookmark_due`, it returns one even without changes.
    fn update_since(
        &self,
        position: Option<WatchPosition>,
        receiver: &str,
        is_bookmark_due: bool,
    ) -> Option<NodeUpdate> {
        let synced_to = self.synced_to?;
        let since = position
            .filter(|it| {
                it.restore_epoch == synced_to.restore_epoch && it.revision >= self.tombstone_horizon
            })
            .map(|it| it.revision)
            .filter(|it| !self.skipped.contains(it));
        if self.without_summaries.contains(receiver) {
            let is_unseen = |node: &&CachedNode| match since {
                Some(since) => node.revision.max(node.summary_revision) > since,
                None => node.full_object.is_some(),
            };
            let own = self.nodes.get(receiver).filter(is_unseen);
            let revision = synced_to.revision.max(since.unwrap_or_default());
            return (since.is_none() || is_bookmark_due || own.is_some()).then(|| NodeUpdate {
                is_full_list: since.is_none(),
                changes: own.iter().map(|it| it.change_for(receiver, receiver)).collect(),
                synced_to: WatchPosition { revision, ..synced_to },
            });
        }
        let Some(since) = since else {
            let live = self.nodes.iter().filter(|(_, it)| it.full_object.is_some());
            let changes = live.map(|(name, node)| node.change_for(name, receiver)).collect();
            return Some(NodeUpdate { is_full_list: true, changes, synced_to });
        };
        let first_unseen = (Revision(since.0 + 1), String::new());
        let changed_names =
            self.by_summary_revision.range(first_unseen..).map(|(_, name)| name.as_str());
        let mut changes: Vec<_> =
            changed_names.map(|name| self.nodes[name].change_for(name, receiver)).collect();
        if let Some(node) = self.nodes.get(receiver)
            && node.summary_revision <= since
            && node.revision > since
        {
            changes.push(node.change_for(receiver, receiver));
        }
        // This host may be behind the node's previous control host, and the node's position must never go backward.
        let synced_to = WatchPosition { revision: synced_to.revision.max(since), ..synced_to };
        (is_bookmark_due || !changes.is_empty()).then_some(NodeUpdate {
            is_full_list: false,
            changes,
            synced_to,
        })
    }
}

impl CachedNode {
    /// Returns the change as it is sent to the node named `receiver`.
    fn change_for(&self, name: &str, receiver: &str) -> NodeWatchChange {
        let is_receiver = name == receiver;
        NodeWatchChange {
            namespace: String::new(),
            name: name.to_owned(),
            uid: self.uid.clone(),
            revision: if is_receiver { self.revision } else { self.summary_revision },
            object: self
                .full_object
                .as_ref()
                .map(|it| if is_receiver { it } else { &self.summary })
                .cloned(),
        }
    }
}

/// Splits an update into batches. Only the last one advances the position, so a node that misses it requests everything
/// again.
fn split_into_batches(update: NodeUpdate, position: Option<WatchPosition>) -> Vec<ObjectsChanged> {
    let NodeUpdate { is_full_list, mut changes, synced_to } = update;
    let start =
        WatchPosition { restore_epoch: synced_to.restore_epoch, revision: Revision::default() };
    let (kind, intermediate_position) = match position {
        Some(position) if !is_full_list => (BatchKind::Continue, position),
        _ => (BatchKind::Relist, start),
    };
    let batch = |kind, position, changes| ObjectsChanged {
        watch: NodeWatchKind::Nodes,
        kind,
        position,
        changes,
    };
    // An empty batch makes the node discard any unfinished relist.
    let mut batches: Vec<_> =
        is_full_list.then(|| batch(kind, intermediate_position, vec![])).into_iter().collect();
    while changes.len() > CHANGES_PER_BATCH_MAX {
        let rest = changes.split_off(CHANGES_PER_BATCH_MAX);
        batches.push(batch(kind, intermediate_position, std::mem::replace(&mut changes, rest)));
    }
    let last_kind = if is_full_list { BatchKind::Complete } else { BatchKind::Continue };
    batches.push(batch(last_kind, synced_to, changes));
    batches
}

/// Returns the fields of a Node that other nodes need, as API JSON.
fn summarize_node(node: &[u8]) -> Bytes {
    let node = kactor_json::parse(node).unwrap_or_default();
    let (meta, spec) = (&node["metadata"], &node["spec"]);
    let addresses = node["status"]["addresses"].as_array();
    let internal = addresses.into_iter().flatten().filter(|it| it["type"] == "InternalIP");
    let mut summary = json!({
        "metadata": {"name": meta["name"], "uid": meta["uid"]},
        "spec": {
            "podCIDR": spec["podCIDR"].as_str().unwrap_or_default(),
            "podCIDRs": spec["podCIDRs"].as_array().cloned().unwrap_or_default(),
        },
        "status": {"addresses": internal.collect::<Vec<_>>()},
    });
    // The node's public key for encrypting pod traffic.
    if let Some(key) = meta["annotations"].get(POD_KEY_ANNOTATION) {
        summary["metadata"]["annotations"] = json!({POD_KEY_ANNOTATION: key});
        if let Some(nat) = meta["annotations"].get(NAT_ANNOTATION) {
            summary["metadata"]["annotations"][NAT_ANNOTATION] = nat.clone();
        }
        // Control hosts relay the pod traffic of hosts behind NAT.
        if meta["labels"].get(CONTROL_PLANE_LABEL).is_some() {
            summary["metadata"]["labels"] = json!({CONTROL_PLANE_LABEL: ""});
        }
    }
    if !is_kactor_host(&node) {
        summary["metadata"]["creationTimestamp"] = meta["creationTimestamp"].clone();
        mark_as_other_node(&mut summary, &meta["annotations"]);
    } else {
        add_path_fields(&mut summary, &node);
        if is_draining(&node) {
            summary["spec"]["unschedulable"] = json!(true);
        }
    }
    summary.to_string().into()
}

/// Whether the host is cordoned or shutting down and has not failed, so that it still serves its open connections.
fn is_draining(node: &Value) -> bool {
    let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
    let Some(ready) = conditions.find(|it| it["type"] == "Ready") else { return false };
    let is_suspected = node["metadata"]["annotations"].get(SUSPECTED_ANNOTATION).is_some();
    let is_planned =
        node["spec"]["unschedulable"] == true || ready["message"] == SHUTDOWN_NOT_READY_MESSAGE;
    is_planned && ready["status"] != "Unknown" && !is_suspected
}

/// Adds what other hosts need to probe this one and to choose a path to it.
fn add_path_fields(summary: &mut Value, node: &Value) {
    const VALUE_BYTES_MAX: usize = 128;
    let (meta, status) = (&node["metadata"], &node["status"]);
    // A host that was rolled back keeps its annotation, but answers no probes.
    let mut features = status["declaredFeatures"].as_array().into_iter().flatten();
    let is_rolled_back = !features.any(|it| it.as_str() == Some(PATH_PROBES_FEATURE));
    if is_rolled_back || meta["annotations"].get(PATH_KEY_ANNOTATION).is_none() {
        return;
    }
    if summary["metadata"].get("annotations").is_none() {
        summary["metadata"]["annotations"] = json!({});
    }
    for key in [PATH_KEY_ANNOTATION, POD_PATH_ANNOTATION] {
        if let Some(value) =
            meta["annotations"][key].as_str().filter(|it| it.len() <= VALUE_BYTES_MAX)
        {
            summary["metadata"]["annotations"][key] = json!(value);
        }
    }
    if meta["labels"].get(CONTROL_PLANE_LABEL).is_some() {
        summary["metadata"]["labels"] = json!({CONTROL_PLANE_LABEL: ""});
    }
    let mut conditions = status["conditions"].as_array().into_iter().flatten();
    if conditions.any(|it| it["type"] == "Ready" && it["status"] == "Unknown") {
        summary["status"]["conditions"] = json!([{"type": "Ready", "status": "Unknown"}]);
    }
}

/// Adds what a host needs to reach the pods of a node that is not a kactor host. An empty version marks such a node.
fn mark_as_other_node(summary: &mut Value, annotations: &Value) {
    const VALUE_BYTES_MAX: usize = 256;
    summary["status"]["nodeInfo"] = json!({"kubeletVersion": ""});
    // Such a node has no key, whatever it claims.
    let mut lease = json!({});
    for key in FLANNEL_ANNOTATIONS {
        let value = annotations.get(key).and_then(Value::as_str);
        if let Some(value) = value.filter(|it| it.len() <= VALUE_BYTES_MAX) {
            lease[key] = json!(value);
        }
    }
    summary["metadata"]["annotations"] = lease;
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn position_at(revision: u64) -> WatchPosition {
        WatchPosition { restore_epoch: 1, revision: Revision(revision) }
    }

    pub(super) fn node(name: &str, revision: u64, address: &str, ready: bool) -> NodeWatchChange {
        let object = json!({
            "metadata": {"name": name, "uid": format!("uid-{name}"), "resourceVersion": revision.to_string()},
            "spec": {"podCIDR": "10.244.1.0/24", "podCIDRs": ["10.244.1.0/24"]},
            "status": {
                "addresses": [{"type": "InternalIP", "address": address}, {"type": "Hostname", "address": name}],
                "conditions": [{"type": "Ready", "status": ready.to_string()}],
            },
        });
        let object = Some(object.to_string().into());
        let uid = Uid::from(format!("uid-{name}").as_str());
        let (namespace, name, revision) = (String::new(), name.to_owned(), Revision(revision));
        NodeWatchChange { namespace, name, uid, revision, object }
    }

    fn deleted(name: &str, revision: u64) -> NodeWatchChange {
        NodeWatchChange { object: None, ..node(name, revision, "", false) }
    }

    pub(super) fn batch(
        kind: BatchKind,
        synced_to: u64,
        changes: Vec<NodeWatchChange>,
    ) -> ObjectsChanged {
        ObjectsChanged {
            watch: NodeWatchKind::Nodes,
            kind,
            position: position_at(synced_to),
            changes,
        }
    }

    /// Two nodes, listed at revision 10.
    fn two_nodes() -> NodeCacheState {
        let mut state = NodeCacheState::default();
        assert!(!state.apply(batch(BatchKind::Relist, 0, vec![])));
        let nodes = vec![node("a", 3, "192.0.2.1", true), node("b", 5, "192.0.2.2", true)];
        assert!(state.apply(batch(BatchKind::Complete, 10, nodes)));
        state
    }

    /// Returns the names in the next update: full objects in uppercase, and deletions in parentheses.
    pub(super) fn update_names(state: &NodeCacheState, from: u64, receiver: &str) -> Vec<String> {
        let update = state.update_since(Some(position_at(from)), receiver, false);
        let changes = update.map(|it| it.changes).unwrap_or_default();
        let label = |it: &NodeWatchChange| match &it.object {
            None => format!("({})", it.name),
            Some(object) if object.windows(10).any(|it| it == b"conditions") => {
                it.name.to_uppercase()
            }
            Some(_) => it.name.clone(),
        };
        changes.iter().map(label).collect()
    }

    #[test]
    fn path_key_of_a_rolled_back_host_is_left_out() {
        for (feature, expected) in [(PATH_PROBES_FEATURE, Some("k")), ("Other", None)] {
            let node = json!({
                "metadata": {"annotations": {PATH_KEY_ANNOTATION: "k"}},
                "status": {"declaredFeatures": [feature]},
            });
            let mut summary = json!({"metadata": {}});
            add_path_fields(&mut summary, &node);
            assert_eq!(summary["metadata"]["annotations"][PATH_KEY_ANNOTATION].as_str(), expected);
        }
    }

    #[test]
    fn sends_own_object_in_full_and_summaries_of_others() {
        let mut state = two_nodes();
        let first = state.update_since(None, "a", false).unwrap();
        assert!(
            first.is_full_list && first.changes.len() == 2 && first.synced_to == position_at(10)
        );
        assert!(!state.apply(batch(
            BatchKind::Continue,
            11,
            vec![node("a", 11, "192.0.2.1", false)]
        )));
        assert_eq!(update_names(&state, 10, "a"), ["A"]);
        assert_eq!(update_names(&state, 10, "b"), [""; 0]);
        assert!(state.apply(batch(
            BatchKind::Continue,
            12,
            vec![node("a", 12, "192.0.2.9", false)]
        )));
        assert_eq!(update_names(&state, 10, "a"), ["A"]);
        assert_eq!(update_names(&state, 10, "b"), ["a"]);
        assert_eq!(update_names(&state, 12, "b"), [""; 0]);
    }

    #[test]
    fn node_without_summaries_gets_only_its_own_object() {
        let mut state = two_nodes();
        state.without_summaries.insert("a".to_owned());
        assert_eq!(state.update_since(None, "a", false).unwrap().changes.len(), 1);
        state.apply(batch(BatchKind::Continue, 11, vec![node("c", 11, "192.0.2.3", true)]));
        assert_eq!(state.update_since(Some(position_at(10)), "a", false), None);
        state.apply(batch(BatchKind::Continue, 12, vec![node("a", 12, "192.0.2.1", false)]));
        assert_eq!(update_names(&state, 10, "a"), ["A"]);
        state.apply(batch(BatchKind::Continue, 13, vec![deleted("a", 13)]));
        assert_eq!(update_names(&state, 12, "a"), ["(a)"]);
    }

    #[test]
    fn sends_deletions_or_full_list_depending_on_position() {
        let mut state = two_nodes();
        assert!(state.apply(batch(BatchKind::Continue, 13, vec![deleted("b", 13)])));
        assert_eq!(update_names(&state, 10, "a"), ["(b)"]);
        assert!(state.update_since(Some(position_at(9)), "a", false).unwrap().is_full_list);
        let other = WatchPosition { restore_epoch: 2, revision: Revision(12) };
        assert!(state.update_since(Some(other), "a", false).unwrap().is_full_list);
        // The node is recreated.
        assert!(state.apply(batch(
            BatchKind::Continue,
            14,
            vec![node("b", 14, "192.0.2.2", true)]
        )));
        assert_eq!(update_names(&state, 10, "a"), ["b"]);
        assert_eq!((state.n_tombstones, state.by_summary_revision.len()), (0, 2));
        // After a relist in the same restore epoch, unlisted nodes are sent as deletions and no node watch has to
        // relist.
        state.apply(batch(BatchKind::Relist, 0, vec![]));
        assert!(state.apply(batch(BatchKind::Complete, 20, vec![node("a", 3, "192.0.2.1", true)])));
        assert_eq!(update_names(&state, 14, "a"), ["(b)"]);
    }

    #[test]
    fn position_that_a_relist_skipped_gets_a_full_list() {
        let mut state = two_nodes();
        for (listed_at, from, is_full_list) in
            [(20, [10, 15, 20], [false, true, false]), (30, [15, 20, 25], [true, false, true])]
        {
            let nodes = vec![node("a", 3, "192.0.2.1", true), node("b", 5, "192.0.2.2", true)];
            state.apply(batch(BatchKind::Relist, 0, vec![]));
            let wakes_watches = state.apply(batch(BatchKind::Complete, listed_at, nodes));
            let update = |it| state.update_since(Some(position_at(it)), "a", true).unwrap();
            assert_eq!(from.map(|it| update(it).is_full_list), is_full_list);
            assert!(wakes_watches);
        }
    }

    #[test]
    fn drops_old_tombstones_and_relists_older_watches() {
        let mut state = two_nodes();
        for index in 0..=TOMBSTONES_MAX as u64 {
            let (name, revision) = (format!("n{index}"), 20 + 2 * index);
            state.apply(batch(
                BatchKind::Continue,
                revision,
                vec![node(&name, revision, "192.0.2.3", true)],
            ));
            state.apply(batch(
                BatchKind::Continue,
                revision + 1,
                vec![deleted(&name, revision + 1)],
            ));
        }
        assert_eq!(state.nodes.len(), 2 + TOMBSTONES_MAX);
        assert!(state.update_since(Some(position_at(20)), "a", false).unwrap().is_full_list);
        assert_eq!(update_names(&state, 21, "a").len(), TOMBSTONES_MAX);
    }

    #[test]
    fn splits_long_list_with_position_in_last_batch() {
        let n_changes = CHANGES_PER_BATCH_MAX + 1;
        let changes = vec![deleted("a", 5); n_changes];
        let update = |is_full_list| NodeUpdate {
            is_full_list,
            changes: changes.clone(),
            synced_to: position_at(9),
        };
        let full_list = split_into_batches(update(true), None);
        let actual: Vec<_> = full_list
            .iter()
            .map(|it| (it.kind, it.position.revision.0, it.changes.len()))
            .collect();
        let batch_max = CHANGES_PER_BATCH_MAX;
        assert_eq!(
            actual,
            [
                (BatchKind::Relist, 0, 0),
                (BatchKind::Relist, 0, batch_max),
                (BatchKind::Complete, 9, 1)
            ]
        );
        let delta = split_into_batches(update(false), Some(position_at(4)));
        let actual: Vec<_> =
            delta.iter().map(|it| (it.kind, it.position.revision.0, it.changes.len())).collect();
        assert_eq!(actual, [(BatchKind::Continue, 4, batch_max), (BatchKind::Continue, 9, 1)]);
    }
}
