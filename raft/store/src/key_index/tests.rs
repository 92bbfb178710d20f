//! Compares indexed lists and watches with a filtered scan of the whole store, on random histories.

use bytes::Bytes;
use futures::FutureExt;
use kactor_protocol::ids::Uid;
use kactor_protocol::store::{Precondition, Propose, StoreValue, Write};
use kactor_protocol::time::Timestamp;
use kactor_runtime::env::Env;
use kactor_state::Command;
use proptest::prelude::*;

use super::*;
use crate::{Store, WatchItem};

const PODS: &str = "//pods/";
const NODES: [&str; 3] = ["a", "b", "c"];

#[derive(Debug, Clone)]
enum Step {
    /// A node index that is out of range for `NODES` leaves the pod unbound.
    Put {
        pod: u8,
        node: usize,
    },
    Delete {
        pod: u8,
    },
    Compact {
        n_retained: u64,
    },
    InstallSnapshot,
    SetIndexFn,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (0..6_u8, 0..=NODES.len()).prop_map(|(pod, node)| Step::Put { pod, node }),
        3 => (0..6_u8).prop_map(|pod| Step::Delete { pod }),
        2 => (0..8_u64).prop_map(|n_retained| Step::Compact { n_retained }),
        1 => Just(Step::InstallSnapshot),
        1 => Just(Step::SetIndexFn),
    ]
}

/// Bodies are `NODE/COUNTER`.
fn node_of(object: &StoredObject) -> Option<Arc<str>> {
    let (node, _) = std::str::from_utf8(&object.value.body).unwrap().split_once('/')?;
    (!node.is_empty()).then(|| node.into())
}

fn run(store: &Store, step: &Step) {
    let (state, now) = (store.shared_state(), Timestamp(0));
    let index = state.read().applied_index() + 1;
    let key_of = |pod: u8| Key::parse(&format!("{PODS}ns{}/p{pod}", pod % 2)).unwrap();
    let transact = |write| Command::Transact { now, proposal: Propose::single_write(write) };
    let command = match *step {
        Step::Put { pod, node } => {
            let body = Bytes::from(format!("{}/{index}", NODES.get(node).unwrap_or(&"")));
            let value = StoreValue { storage_version: 1, flags: 0, uid: Uid::from("u"), body };
            let (key, precondition) = (key_of(pod), Precondition::None);
            transact(Write::Put { key, precondition, value, expires_at: None })
        }
        Step::Delete { pod } => {
            transact(Write::Delete { key: key_of(pod), precondition: Precondition::None })
        }
        Step::Compact { n_retained } => {
            let revision = Revision(store.revision().0.saturating_sub(n_retained));
            Command::Compact { now, revision }
        }
        Step::InstallSnapshot => {
            // The snapshot is ahead of this replica, and has no history to replay.
            let ahead = Store::in_memory(store.env().clone());
            ahead.shared_state().install(state.read().clone());
            run(&ahead, &Step::Put { pod: 0, node: usize::from(index.is_multiple_of(2)) });
            run(&ahead, &Step::Compact { n_retained: 0 });
            let snapshot = ahead.shared_state().read().clone();
            return state.install(snapshot);
        }
        Step::SetIndexFn => return store.set_index_fn(PODS, Arc::new(node_of)),
    };
    state.apply(index, command);
}

fn list_in_pages(store: &Store, node: &str, revision: Revision) -> Vec<StoredObject> {
    let (mut items, mut after) = (Vec::new(), None);
    loop {
        let page = store.scan_by_index(PODS, node, after.as_ref(), 2, revision).unwrap();
        assert!(after.is_none() || !page.items.is_empty(), "only the first page may be empty");
        items.extend(page.items);
        after = page.resume_after;
        if after.is_none() {
            return items;
        }
    }
}

fn watched_changes(store: &Store, node: &str, after: Revision) -> Vec<Change> {
    let mut watch = store.watch_by_index(PODS, node, after).unwrap();
    let items = std::iter::from_fn(|| watch.next().now_or_never()).map(Result::unwrap);
    let change_of = |item| match item {
        WatchItem::Change(change) => Some(Arc::unwrap_or_clone(change)),
        WatchItem::Progress(_) => None,
    };
    items.filter_map(change_of).collect()
}

#[test]
fn indexed_reads_equal_filtered_reads_at_every_revision() {
    let env = Env::host();
    proptest!(|(steps in prop::collection::vec(step(), 1..40))| {
        let store = Store::in_memory(env.clone());
        run(&store, &Step::SetIndexFn);
        steps.iter().for_each(|it| run(&store, it));
        for revision in (store.compacted().0..=store.revision().0).map(Revision) {
            for node in NODES {
                let is_on_node = |it: &StoredObject| node_of(it).as_deref() == Some(node);
                let mut objects = store.range(PODS, None, usize::MAX, Some(revision)).unwrap().items;
                objects.retain(is_on_node);
                prop_assert_eq!(list_in_pages(&store, node, revision), objects);
                let mut changes = store.shared_state().read().changes_after(revision, usize::MAX).unwrap();
                changes.retain(|it| it.previous.iter().chain(&it.current).any(is_on_node));
                prop_assert_eq!(watched_changes(&store, node, revision), changes);
            }
        }
        // Once the history is gone, the index holds nothing but the bound pods.
        run(&store, &Step::Compact { n_retained: 0 });
        let pods = store.range(PODS, None, usize::MAX, None).unwrap().items;
        let hub = store.shared_state().hub();
        let index = hub.index(PODS).unwrap();
        let n_entries: usize = index.keys_by_value.values().map(BTreeMap::len).sum();
        prop_assert_eq!((n_entries, index.removals.len()), (pods.iter().filter_map(node_of).count(), 0));
    });
}
