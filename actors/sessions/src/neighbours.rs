//! What nodes know of each other, out of one watch for all sessions of a control host.
//!
//! A node's proxy needs to know where the other nodes and their pods are, and that hardly ever changes. With a watch of all
//! nodes for each node, N nodes would read N times whatever each of them says of its own state. So every node gets its own
//! object whole, and of the others the few fields that matter, when one of them changes. Revisions are those of the store:
//! a node goes on at another control host from where it stood.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use kactor_protocol::Revision;
use kactor_protocol::ids::Uid;
use kactor_protocol::node::{
    Begin, CHANGES_PER_BATCH_MAX, Feed, FeedPosition, ObjectChange, ObjectsChanged,
};
use kactor_runtime::Asker;
use kactor_runtime::env::Env;
use kactor_runtime::watch;
use serde_json::{Value, json};
use tokio::sync::Notify;

use crate::feed::{Taker, deliver};

/// The public key of a node that encrypts its pods' packets (`node/network`).
const POD_KEY_ANNOTATION: &str = "kactor.dev/pod-key";
/// Nodes that are gone and still remembered, for those who did not hear of it yet.
const GONE_MAX: usize = 1024;
/// What changes within it comes together: where many nodes join, each of them hears of the others a few times, not of each.
const TOGETHER: Duration = Duration::from_millis(200);
/// How often a node is told where its feed stands, whatever happened: one that is silent is followed again.
const TELL_EVERY: Duration = Duration::from_secs(60);

/// A clone knows the same.
#[derive(Clone, Default)]
pub struct Neighbours(Arc<Shared>);

#[derive(Default)]
struct Shared {
    known: Mutex<Known>,
    /// Told when a place changed.
    news: watch::Sender<()>,
}

#[derive(Default)]
struct Known {
    /// Everything is known up to here; nothing is told before the first listing is through.
    upto: Option<FeedPosition>,
    /// What went since then is remembered.
    floor: Revision,
    nodes: BTreeMap<String, Node>,
    /// When each place changed last, or went.
    order: BTreeSet<(Revision, String)>,
    n_gone: usize,
    /// While a listing comes: the nodes that it named.
    named: Option<BTreeSet<String>>,
    /// Told when a node's own object changed.
    owners: BTreeMap<String, Arc<Notify>>,
}

struct Node {
    uid: Uid,
    /// Of the whole object.
    revision: Revision,
    /// `None` when it is gone.
    whole: Option<Bytes>,
    placed: Revision,
    place: Bytes,
}

/// What a node is to be sent next.
#[derive(Debug, PartialEq, Eq)]
struct News {
    /// Everything that exists, instead of what changed.
    is_all: bool,
    changes: Vec<ObjectChange>,
    upto: FeedPosition,
}

impl Neighbours {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// For inspection.
    pub fn report(&self) -> Value {
        let known = self.known();
        json!({
            "nodes": known.nodes.len() - known.n_gone,
            "gone": known.n_gone,
            "revision": known.upto.map(|it| it.revision.0),
        })
    }

    /// Feeds one node until it does not listen any more.
    pub async fn feed(
        self,
        env: Env,
        node: String,
        mut position: Option<FeedPosition>,
        to: Asker<ObjectsChanged>,
    ) {
        let own = self.known().owners.entry(node.clone()).or_default().clone();
        let mut news = self.0.news.subscribe();
        let mut is_due = false;
        let mut rests_until = Duration::ZERO;
        loop {
            news.mark_unchanged();
            let next = self.known().since(position, &node, is_due);
            if let Some(next) = next {
                rests_until = env.monotonic() + TOGETHER;
                let upto = next.upto;
                for batch in batches(next, position) {
                    if !deliver(&env, &node, &to, batch).await {
                        return;
                    }
                }
                position = Some(upto);
            }
            // What changed while this was sent is found by the next look.
            let changed = async {
                env.clock.sleep_until(rests_until).await;
                news.changed().await
            };
            is_due = tokio::select! {
                biased;
                () = own.notified() => false,
                changed = changed => match changed {
                    Ok(()) => false,
                    Err(_) => return,
                },
                () = env.sleep(TELL_EVERY) => true,
            };
        }
    }
}

impl Taker for Neighbours {
    async fn take(&self, _: &Env, _: &str, batch: ObjectsChanged) -> bool {
        if self.known().take(batch) {
            self.0.news.send_replace(());
        }
        true
    }
}

impl Known {
    /// Says whether a place changed.
    fn take(&mut self, batch: ObjectsChanged) -> bool {
        if batch.begin == Begin::Anew && batch.changes.is_empty() {
            self.named = Some(BTreeSet::new());
        }
        let mut is_news = self.upto.is_none();
        for change in batch.changes {
            if let Some(named) = &mut self.named {
                named.insert(change.name.clone());
            }
            is_news |= self.note(change);
        }
        if batch.begin == Begin::Complete {
            is_news |= self.complete(batch.position);
        }
        if self.named.is_none() {
            self.upto = Some(batch.position);
        }
        is_news && self.upto.is_some()
    }

    /// What a whole listing did not name is gone; what went before it is not known.
    fn complete(&mut self, at: FeedPosition) -> bool {
        let named = self.named.take().unwrap_or_default();
        let is_same = self.upto.is_some_and(|it| it.incarnation == at.incarnation);
        if !is_same {
            self.floor = at.revision;
        }
        let is_left =
            |(name, node): &(&String, &Node)| node.whole.is_some() && !named.contains(*name);
        let gone: Vec<String> =
            self.nodes.iter().filter(is_left).map(|(name, _)| name.clone()).collect();
        gone.iter().for_each(|name| self.forget(name, at.revision));
        !gone.is_empty()
    }

    fn note(&mut self, change: ObjectChange) -> bool {
        let Some(whole) = change.object else {
            self.forget(&change.name, change.revision);
            return true;
        };
        let place = place_of(&whole);
        let before = self.nodes.remove(&change.name);
        let is_same = before
            .as_ref()
            .is_some_and(|it| it.whole.is_some() && it.uid == change.uid && it.place == place);
        let placed = match &before {
            Some(before) if is_same => before.placed,
            _ => change.revision,
        };
        if let Some(before) = &before
            && !is_same
        {
            self.order.remove(&(before.placed, change.name.clone()));
            self.n_gone -= usize::from(before.whole.is_none());
        }
        self.order.insert((placed, change.name.clone()));
        if let Some(own) = self.owners.get(&change.name) {
            own.notify_one();
        }
        let (uid, revision) = (change.uid, change.revision);
        self.nodes.insert(change.name, Node { uid, revision, whole: Some(whole), placed, place });
        !is_same
    }

    fn forget(&mut self, name: &str, at: Revision) {
        self.owners.retain(|it, own| it != name || Arc::strong_count(own) > 1);
        let Some(node) = self.nodes.get_mut(name).filter(|it| it.whole.is_some()) else { return };
        self.order.remove(&(node.placed, name.to_owned()));
        (node.whole, node.place) = (None, Bytes::new());
        (node.placed, node.revision) = (at, at);
        self.order.insert((at, name.to_owned()));
        self.n_gone += 1;
        if self.n_gone > GONE_MAX {
            let is_gone = |it: &&(Revision, String)| self.nodes[&it.1].whole.is_none();
            if let Some(oldest) = self.order.iter().find(is_gone).cloned() {
                self.order.remove(&oldest);
                self.nodes.remove(&oldest.1);
                (self.floor, self.n_gone) = (self.floor.max(oldest.0), GONE_MAX);
            }
        }
    }

    /// What this node does not know yet that stands at `position`; also nothing, if it `is_due` to hear.
    fn since(&self, position: Option<FeedPosition>, own: &str, is_due: bool) -> Option<News> {
        let upto = self.upto?;
        let from = position
            .filter(|it| it.incarnation == upto.incarnation && it.revision >= self.floor)
            .map(|it| it.revision);
        let Some(from) = from else {
            let live = self.nodes.iter().filter(|(_, it)| it.whole.is_some());
            let changes = live.map(|(name, node)| node.change(name, own)).collect();
            return Some(News { is_all: true, changes, upto });
        };
        let above = (Revision(from.0 + 1), String::new());
        let places = self.order.range(above..).map(|(_, name)| name.as_str());
        let mut changes: Vec<_> = places.map(|name| self.nodes[name].change(name, own)).collect();
        if let Some(node) = self.nodes.get(own)
            && node.placed <= from
            && node.revision > from
        {
            changes.push(node.change(own, own));
        }
        // This host may know less than the one before.
        let upto = FeedPosition { revision: upto.revision.max(from), ..upto };
        (is_due || !changes.is_empty()).then_some(News { is_all: false, changes, upto })
    }
}

impl Node {
    /// As it is told to the node `to`.
    fn change(&self, name: &str, to: &str) -> ObjectChange {
        let is_own = name == to;
        ObjectChange {
            namespace: String::new(),
            name: name.to_owned(),
            uid: self.uid.clone(),
            revision: if is_own { self.revision } else { self.placed },
            object: self.whole.as_ref().map(|it| if is_own { it } else { &self.place }).cloned(),
        }
    }
}

/// Only the last one says how far it goes: who did not get that far asks for all of it again.
fn batches(news: News, position: Option<FeedPosition>) -> Vec<ObjectsChanged> {
    let News { is_all, mut changes, upto } = news;
    let begins = FeedPosition { incarnation: upto.incarnation, revision: Revision::default() };
    let (begin, before) = match position {
        Some(position) if !is_all => (Begin::Continue, position),
        _ => (Begin::Anew, begins),
    };
    let batch =
        |begin, position, changes| ObjectsChanged { feed: Feed::Nodes, begin, position, changes };
    // Empty: the node forgets what a beginning before this one had named.
    let mut out: Vec<_> = is_all.then(|| batch(begin, before, vec![])).into_iter().collect();
    while changes.len() > CHANGES_PER_BATCH_MAX {
        let rest = changes.split_off(CHANGES_PER_BATCH_MAX);
        out.push(batch(begin, before, std::mem::replace(&mut changes, rest)));
    }
    let end = if is_all { Begin::Complete } else { Begin::Continue };
    out.push(batch(end, upto, changes));
    out
}

/// What other nodes need of a node, in the API's form.
fn place_of(node: &[u8]) -> Bytes {
    let node: Value = serde_json::from_slice(node).unwrap_or_default();
    let (meta, spec) = (&node["metadata"], &node["spec"]);
    let addresses = node["status"]["addresses"].as_array();
    let internal = addresses.into_iter().flatten().filter(|it| it["type"] == "InternalIP");
    let mut place = json!({
        "metadata": {"name": meta["name"], "uid": meta["uid"]},
        "spec": {
            "podCIDR": spec["podCIDR"].as_str().unwrap_or_default(),
            "podCIDRs": spec["podCIDRs"].as_array().cloned().unwrap_or_default(),
        },
        "status": {"addresses": internal.collect::<Vec<_>>()},
    });
    if let Some(key) = meta["annotations"].get(POD_KEY_ANNOTATION) {
        place["metadata"]["annotations"] = json!({POD_KEY_ANNOTATION: key});
    }
    place.to_string().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(revision: u64) -> FeedPosition {
        FeedPosition { incarnation: 1, revision: Revision(revision) }
    }

    fn node(name: &str, revision: u64, address: &str, ready: bool) -> ObjectChange {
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
        ObjectChange { namespace, name, uid, revision, object }
    }

    fn gone(name: &str, revision: u64) -> ObjectChange {
        ObjectChange { object: None, ..node(name, revision, "", false) }
    }

    fn batch(begin: Begin, upto: u64, changes: Vec<ObjectChange>) -> ObjectsChanged {
        ObjectsChanged { feed: Feed::Nodes, begin, position: at(upto), changes }
    }

    /// Two nodes, listed at revision 10.
    fn two() -> Known {
        let mut known = Known::default();
        assert!(!known.take(batch(Begin::Anew, 0, vec![])));
        let nodes = vec![node("a", 3, "192.0.2.1", true), node("b", 5, "192.0.2.2", true)];
        assert!(known.take(batch(Begin::Complete, 10, nodes)));
        known
    }

    /// Names of what comes next, whole ones in capitals; in brackets what is gone.
    fn told(known: &Known, from: u64, own: &str) -> Vec<String> {
        let news = known.since(Some(at(from)), own, false);
        let changes = news.map(|it| it.changes).unwrap_or_default();
        let word = |it: &ObjectChange| match &it.object {
            None => format!("({})", it.name),
            Some(object) if object.windows(10).any(|it| it == b"conditions") => {
                it.name.to_uppercase()
            }
            Some(_) => it.name.clone(),
        };
        changes.iter().map(word).collect()
    }

    #[test]
    fn a_node_hears_all_of_itself_and_of_others_only_where_they_are() {
        let mut known = two();
        let first = known.since(None, "a", false).unwrap();
        assert!(first.is_all && first.changes.len() == 2 && first.upto == at(10));
        assert!(!known.take(batch(Begin::Continue, 11, vec![node("a", 11, "192.0.2.1", false)])));
        assert_eq!(told(&known, 10, "a"), ["A"]);
        assert_eq!(told(&known, 10, "b"), [""; 0]);
        assert!(known.take(batch(Begin::Continue, 12, vec![node("a", 12, "192.0.2.9", false)])));
        assert_eq!(told(&known, 10, "a"), ["A"]);
        assert_eq!(told(&known, 10, "b"), ["a"]);
        assert_eq!(told(&known, 12, "b"), [""; 0]);
    }

    #[test]
    fn what_went_is_told_to_who_knew_it_and_who_stood_before_the_listing_gets_all() {
        let mut known = two();
        assert!(known.take(batch(Begin::Continue, 13, vec![gone("b", 13)])));
        assert_eq!(told(&known, 10, "a"), ["(b)"]);
        assert!(known.since(Some(at(9)), "a", false).unwrap().is_all);
        let other = FeedPosition { incarnation: 2, revision: Revision(12) };
        assert!(known.since(Some(other), "a", false).unwrap().is_all);
        // It comes back, as another one.
        assert!(known.take(batch(Begin::Continue, 14, vec![node("b", 14, "192.0.2.2", true)])));
        assert_eq!(told(&known, 10, "a"), ["b"]);
        assert_eq!((known.n_gone, known.order.len()), (0, 2));
        // A new listing of the same history: who it does not name went, and nobody begins anew for it.
        known.take(batch(Begin::Anew, 0, vec![]));
        assert!(known.take(batch(Begin::Complete, 20, vec![node("a", 3, "192.0.2.1", true)])));
        assert_eq!(told(&known, 14, "a"), ["(b)"]);
    }

    #[test]
    fn nodes_that_went_are_forgotten_after_a_while_and_a_feed_from_before_begins_anew() {
        let mut known = two();
        for nth in 0..=GONE_MAX as u64 {
            let (name, at) = (format!("n{nth}"), 20 + 2 * nth);
            known.take(batch(Begin::Continue, at, vec![node(&name, at, "192.0.2.3", true)]));
            known.take(batch(Begin::Continue, at + 1, vec![gone(&name, at + 1)]));
        }
        assert_eq!(known.nodes.len(), 2 + GONE_MAX);
        assert!(known.since(Some(at(20)), "a", false).unwrap().is_all);
        assert_eq!(told(&known, 21, "a").len(), GONE_MAX);
    }

    #[test]
    fn a_long_listing_comes_in_pieces_of_which_the_last_says_how_far_it_goes() {
        let n_changes = CHANGES_PER_BATCH_MAX + 1;
        let changes = vec![gone("a", 5); n_changes];
        let news = |is_all| News { is_all, changes: changes.clone(), upto: at(9) };
        let all = batches(news(true), None);
        let seen: Vec<_> =
            all.iter().map(|it| (it.begin, it.position.revision.0, it.changes.len())).collect();
        let full = CHANGES_PER_BATCH_MAX;
        assert_eq!(seen, [(Begin::Anew, 0, 0), (Begin::Anew, 0, full), (Begin::Complete, 9, 1)]);
        let more = batches(news(false), Some(at(4)));
        let seen: Vec<_> =
            more.iter().map(|it| (it.begin, it.position.revision.0, it.changes.len())).collect();
        assert_eq!(seen, [(Begin::Continue, 4, full), (Begin::Continue, 9, 1)]);
    }
}
