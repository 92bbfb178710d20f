//! Nodes as columns: what filters and scores read, in arrays by node number, updated by each change.
//!
//! A number belongs to a Node's name while the Node exists and is used again later. `static_version` counts changes of
//! the Node itself. Pods that were just given a node are assumed there until the view shows them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kactor_protocol::Revision;
use kactor_protocol::store::Key;
use kactor_view::{Changed, Labels, Node, Object, Pod, PodSpec, Resources, Taint};

use crate::herds::Herds;
use crate::looks::{Build, Load, Looks};
use crate::nominated::Nominated;
use crate::storage::Storage;

/// The key of another crate's making (kactor-api, `allocation_key`): touched by every binding to the node.
pub const ALLOCATION_RESOURCE: &str = "allocations";

/// A Pod that takes room on a node.
#[derive(Debug, Clone)]
pub struct Placed {
    pub key: Key,
    pub spec: Arc<PodSpec>,
    pub labels: Arc<Labels>,
    /// Pods that are ending still take room, but are not counted for spreading.
    pub is_terminating: bool,
}

/// Namespace and labels.
type Alike = (Box<str>, Arc<Labels>);

impl Placed {
    fn alike(&self) -> Alike {
        (self.key.namespace().into(), self.labels.clone())
    }
}

#[derive(Debug, Default)]
pub struct Columns {
    names: Vec<Option<Arc<str>>>,
    by_name: BTreeMap<Arc<str>, usize>,
    pub labels: Vec<Labels>,
    pub taints: Vec<Vec<Taint>>,
    pub is_unschedulable: Vec<bool>,
    pub keeps_folders: Vec<bool>,
    pub features: Vec<Vec<String>>,
    pub allocatable: Vec<Resources>,
    pub requested: Vec<Resources>,
    /// As the scorers count: with defaults for those that ask for nothing.
    pub scored: Vec<Resources>,
    pub pods: Vec<BTreeMap<Key, Placed>>,
    /// How many Pods that do not end are on each node, by what selectors see of them: most are copies of few.
    crowds: BTreeMap<Alike, BTreeMap<usize, i64>>,
    /// By template: what affinities ask.
    pub herds: Herds,
    /// Nodes by what they look like, as of the last `look`.
    pub looks: Looks,
    /// Nodes that changed since.
    changed: BTreeSet<usize>,
    /// On which nodes Pods of each priority are, and how many.
    by_priority: BTreeMap<i64, BTreeMap<usize, i64>>,
    /// Bytes by the fingerprint of an image's name.
    pub images: Vec<Arc<BTreeMap<u64, i64>>>,
    n_with_image: BTreeMap<u64, i64>,
    static_version: Vec<u64>,
    /// Where each placed Pod is.
    placed: BTreeMap<Key, Arc<str>>,
    /// Pods bound to nodes that do not exist (yet).
    astray: BTreeMap<Arc<str>, BTreeMap<Key, Placed>>,
    allocations: BTreeMap<String, Revision>,
    /// Their labels, which affinities select by.
    namespaces: BTreeMap<Box<str>, Labels>,
    pub storage: Storage,
    pub nominated: Nominated,
    free: Vec<usize>,
    clock: u64,
}

impl Columns {
    /// The numbers of existing nodes, by name.
    pub fn nodes(&self) -> impl Iterator<Item = usize> {
        self.by_name.values().copied()
    }

    pub fn n_nodes(&self) -> usize {
        self.by_name.len()
    }

    /// One more than the highest number ever used.
    pub fn width(&self) -> usize {
        self.names.len()
    }

    pub fn name(&self, node: usize) -> &Arc<str> {
        self.names[node].as_ref().expect("only existing nodes are evaluated")
    }

    pub fn number(&self, name: &str) -> Option<usize> {
        self.by_name.get(name).copied()
    }

    /// The revision of the node's allocation key, if anything was ever bound there.
    pub fn allocation(&self, name: &str) -> Option<Revision> {
        self.allocations.get(name).copied()
    }

    /// How many Pods of the namespace that do not end are on each node, of those whose labels match.
    pub fn crowd(
        &self,
        namespace: &str,
        matches: impl Fn(&Labels) -> bool,
    ) -> BTreeMap<usize, i64> {
        let from: Alike = (namespace.into(), Arc::default());
        let alike = self.crowds.range(from..).take_while(|it| *it.0.0 == *namespace);
        let mut crowd = BTreeMap::new();
        for (node, n) in alike.filter(|it| matches(&it.0.1)).flat_map(|it| it.1) {
            *crowd.entry(*node).or_insert(0) += n;
        }
        crowd
    }

    /// Nodes with Pods of a lower priority than this; a node may come more than once.
    pub fn nodes_below(&self, priority: i64) -> impl Iterator<Item = usize> {
        self.by_priority.range(..priority).flat_map(|it| it.1.keys().copied())
    }

    /// How many nodes have the image of this fingerprint.
    pub fn n_with_image(&self, image: u64) -> i64 {
        self.n_with_image.get(&image).copied().unwrap_or(0)
    }

    /// The namespace of a Pod, with the labels that it has; without any while it is not known.
    pub fn namespace<'a>(&'a self, pod: &'a Key) -> (&'a str, &'a Labels) {
        static NONE: Labels = Labels::new();
        (pod.namespace(), self.namespaces.get(pod.namespace()).unwrap_or(&NONE))
    }

    /// The node that the Pod is placed on, be it assumed.
    pub fn place_of(&self, pod: &Key) -> Option<&Arc<str>> {
        self.placed.get(pod)
    }

    /// Takes over one change of the view.
    pub fn apply(&mut self, changed: &Changed) {
        self.storage.apply(changed);
        self.nominated.apply(changed);
        match (&changed.before, &changed.after) {
            (_, Some(Object::Node(node))) => self.put_node(node),
            (Some(Object::Node(node)), None) => self.remove_node(node.name()),
            (_, Some(Object::Pod(pod))) => self.put_pod(pod),
            (Some(Object::Pod(pod)), None) => self.remove_pod(&pod.meta.key),
            (_, Some(Object::Namespace(it))) => {
                self.namespaces.insert(it.meta.name().into(), it.meta.labels.clone());
            }
            (Some(Object::Namespace(it)), None) => drop(self.namespaces.remove(it.meta.name())),
            (_, Some(Object::Other(meta))) if meta.key.resource() == ALLOCATION_RESOURCE => {
                self.allocations.insert(meta.name().to_owned(), meta.revision);
            }
            (Some(Object::Other(meta)), None) if meta.key.resource() == ALLOCATION_RESOURCE => {
                self.allocations.remove(meta.name());
            }
            _ => {}
        }
    }

    /// A Pod was given this node; it takes room there until the view tells otherwise.
    pub fn assume(&mut self, pod: &Pod, node: &str) {
        self.place(placed(pod), node);
    }

    /// Undoes `forget`.
    pub(crate) fn put_again(&mut self, pod: Placed, node: &str) {
        self.place(pod, node);
    }

    /// Brings `looks` up to date, and has Pods counted by these topology labels.
    pub(crate) fn look<'a>(&mut self, topology: impl Iterator<Item = &'a str>) {
        for label in topology {
            self.herds.follow(label, &self.labels);
        }
        for at in std::mem::take(&mut self.changed) {
            let Some(name) = &self.names[at] else {
                self.looks.remove(at);
                continue;
            };
            let load = Load {
                n_pods: self.pods[at].len(),
                requested: self.requested[at].clone(),
                scored: self.scored[at].clone(),
            };
            self.looks.put((at, &**name), self.static_version[at], load, || Build {
                labels: Build::shared(&self.labels[at]),
                taints: self.taints[at].clone(),
                is_unschedulable: self.is_unschedulable[at],
                keeps_folders: self.keeps_folders[at],
                features: self.features[at].clone(),
                allocatable: self.allocatable[at].clone(),
            });
        }
    }

    /// The looks, unless something changed since the last `look`.
    pub fn fresh_looks(&self) -> Option<&Looks> {
        self.changed.is_empty().then_some(&self.looks)
    }

    /// The Pod does not go there after all.
    pub fn forget(&mut self, pod: &Key) {
        self.remove_pod(pod);
    }

    fn put_node(&mut self, node: &Node) {
        let at = match self.number(node.name()) {
            Some(at) => at,
            None => self.new_node(node.name()),
        };
        self.put_images(at, &node.images);
        let is_same = self.labels[at] == node.meta.labels
            && self.taints[at] == node.taints
            && self.is_unschedulable[at] == node.is_unschedulable
            && self.keeps_folders[at] == node.keeps_folders()
            && self.features[at] == node.features
            && self.allocatable[at] == node.allocatable;
        if is_same && self.static_version[at] > 0 {
            return; // a heartbeat
        }
        let before = std::mem::replace(&mut self.labels[at], node.meta.labels.clone());
        if before != self.labels[at] {
            for pod in self.pods[at].values() {
                self.herds.remove(pod, at, &before);
                self.herds.add(pod, at, &self.labels);
            }
        }
        self.taints[at] = node.taints.clone();
        self.is_unschedulable[at] = node.is_unschedulable;
        self.keeps_folders[at] = node.keeps_folders();
        self.features[at] = node.features.clone();
        self.allocatable[at] = node.allocatable.clone();
        self.clock += 1;
        self.static_version[at] = self.clock;
        self.changed.insert(at);
    }

    fn put_images(&mut self, at: usize, images: &Arc<BTreeMap<u64, i64>>) {
        if self.images[at] == *images {
            return;
        }
        let before = std::mem::replace(&mut self.images[at], images.clone());
        for image in images.keys() {
            *self.n_with_image.entry(*image).or_insert(0) += 1;
        }
        for image in before.keys() {
            take_one(&mut self.n_with_image, *image);
        }
    }

    fn new_node(&mut self, name: &str) -> usize {
        let name: Arc<str> = name.into();
        let at = self.free.pop().unwrap_or_else(|| {
            self.names.push(None);
            self.labels.push(Labels::new());
            self.taints.push(Vec::new());
            self.is_unschedulable.push(false);
            self.keeps_folders.push(false);
            self.features.push(Vec::new());
            self.allocatable.push(Resources::default());
            self.requested.push(Resources::default());
            self.scored.push(Resources::default());
            self.pods.push(BTreeMap::new());
            self.images.push(Arc::default());
            self.static_version.push(0);
            self.names.len() - 1
        });
        self.names[at] = Some(name.clone());
        self.by_name.insert(name.clone(), at);
        self.static_version[at] = 0;
        for pod in self.astray.remove(&name).unwrap_or_default().into_values() {
            self.load(at, pod);
        }
        at
    }

    fn remove_node(&mut self, name: &str) {
        let Some(at) = self.by_name.remove(name) else { return };
        let name = self.names[at].take().expect("it was in by_name");
        let pods = std::mem::take(&mut self.pods[at]);
        pods.values().for_each(|it| self.uncount(at, it));
        if !pods.is_empty() {
            self.astray.insert(name, pods);
        }
        self.put_images(at, &Arc::default());
        self.requested[at] = Resources::default();
        self.scored[at] = Resources::default();
        self.changed.insert(at);
        self.free.push(at);
    }

    fn put_pod(&mut self, pod: &Pod) {
        match &pod.node {
            Some(node) if !pod.is_terminal() => self.place(placed(pod), node),
            Some(_) => self.remove_pod(&pod.meta.key),
            None => {} // it may be assumed somewhere: the binding is on its way
        }
    }

    fn place(&mut self, pod: Placed, node: &str) {
        self.remove_pod(&pod.key);
        let name: Arc<str> = node.into();
        self.placed.insert(pod.key.clone(), name.clone());
        match self.number(node) {
            Some(at) => self.load(at, pod),
            None => {
                self.astray.entry(name).or_default().insert(pod.key.clone(), pod);
            }
        }
    }

    fn load(&mut self, at: usize, pod: Placed) {
        self.requested[at].add(&pod.spec.requests);
        self.scored[at].add(&pod.spec.scored);
        if !pod.is_terminating {
            *self.crowds.entry(pod.alike()).or_default().entry(at).or_insert(0) += 1;
        }
        *self.by_priority.entry(pod.spec.priority).or_default().entry(at).or_insert(0) += 1;
        self.herds.add(&pod, at, &self.labels);
        self.pods[at].insert(pod.key.clone(), pod);
        self.changed.insert(at);
    }

    fn remove_pod(&mut self, key: &Key) {
        let Some(name) = self.placed.remove(key) else { return };
        let Some(at) = self.number(&name) else {
            if let Some(pods) = self.astray.get_mut(&name) {
                pods.remove(key);
                if pods.is_empty() {
                    self.astray.remove(&name);
                }
            }
            return;
        };
        let pod = self.pods[at].remove(key).expect("what is placed on a node is among its pods");
        self.requested[at].subtract(&pod.spec.requests);
        self.scored[at].subtract(&pod.spec.scored);
        self.uncount(at, &pod);
        self.changed.insert(at);
    }

    fn uncount(&mut self, at: usize, pod: &Placed) {
        if !pod.is_terminating {
            let alike = pod.alike();
            let crowd = self.crowds.get_mut(&alike).expect("it was counted as it came");
            if take_one(crowd, at) && crowd.is_empty() {
                self.crowds.remove(&alike);
            }
        }
        let peers = self.by_priority.get_mut(&pod.spec.priority);
        let peers = peers.expect("it was counted as it came");
        if take_one(peers, at) && peers.is_empty() {
            self.by_priority.remove(&pod.spec.priority);
        }
        self.herds.remove(pod, at, &self.labels[at]);
    }
}

/// Counts one less; says whether it was the last one there.
pub(crate) fn take_one<T: Ord>(counts: &mut BTreeMap<T, i64>, at: T) -> bool {
    let count = counts.get_mut(&at).expect("it was counted as it came");
    *count -= 1;
    let is_last = *count == 0;
    if is_last {
        counts.remove(&at);
    }
    is_last
}

pub(crate) fn placed(pod: &Pod) -> Placed {
    Placed {
        key: pod.meta.key.clone(),
        spec: pod.spec.clone(),
        labels: Arc::new(pod.meta.labels.clone()),
        is_terminating: pod.meta.is_terminating(),
    }
}

#[cfg(test)]
mod tests {
    use kactor_view::fixture::{World, key_of};
    use proptest::prelude::*;

    use super::*;

    const AWAY: &str = r#".spec.affinity={"podAntiAffinity":{"requiredDuringSchedulingIgnoredDuringExecution":[{"labelSelector":{"matchLabels":{"app":"a"}},"topologyKey":"zone"}]}}"#;

    /// What is counted along the way, counted from the Pods themselves.
    fn assert_counted(columns: &Columns) {
        for label in ["a", "b"] {
            let is_kin = |labels: &Labels| labels.get("app").is_some_and(|it| it == label);
            let counts = |it: &&Placed| {
                !it.is_terminating && it.key.namespace() == "default" && is_kin(&it.labels)
            };
            let on = |node: usize| columns.pods[node].values().filter(counts).count() as i64;
            let expected = columns.nodes().map(|it| (it, on(it))).filter(|it| it.1 > 0).collect();
            assert_eq!(columns.crowd("default", is_kin), expected);
        }
        let (mut herded, mut n_choosy) = (BTreeMap::<usize, usize>::new(), 0);
        for herd in columns.herds.iter() {
            for (node, n) in herd.nodes() {
                *herded.entry(node).or_insert(0) += usize::try_from(n).unwrap();
            }
            let mut places = crate::herds::Places::new();
            for (node, n) in herd.nodes() {
                if let Some(zone) = columns.labels[node].get("zone") {
                    *places.entry(zone.as_str().into()).or_insert(0) += n;
                }
            }
            assert!(herd.places("zone").is_none_or(|it| *it == places));
            n_choosy += usize::from(herd.one.spec.pod_terms().next().is_some());
        }
        let n_on = columns.nodes().map(|it| (it, columns.pods[it].len()));
        let n_on: BTreeMap<usize, usize> = n_on.filter(|it| it.1 > 0).collect();
        assert_eq!(herded, n_on);
        assert_eq!(columns.herds.choosy().count(), n_choosy);
    }

    proptest! {
        #[test]
        fn crowds_are_what_the_pods_of_each_node_come_to(
            steps in prop::collection::vec((0..8_u8, 0..6_u8, 0..3_u8, 0..8_u8), 1..60),
        ) {
            let (mut world, mut columns) = (World::default(), Columns::default());
            for (what, pod, node, looks) in steps {
                let pod = format!("pod/{}/p{pod}", if pod < 4 { "default" } else { "other" });
                let node = format!("node/n{node}");
                let changed = match what {
                    0 => world.line(&format!("{node} cpu=4 label=zone:z{looks}")),
                    1 if world.body(&key_of(&node)).is_some() => world.delete(&key_of(&node)),
                    2 if world.body(&key_of(&pod)).is_some() => world.delete(&key_of(&pod)),
                    _ => {
                        let label = if looks % 2 == 0 { "a" } else { "b" };
                        let ends = if looks % 4 == 3 { "deleting=9" } else { "" };
                        let away = if looks > 5 { AWAY } else { "" };
                        let at = node.trim_start_matches("node/");
                        world.line(&format!("{pod} labels=app:{label} node={at} {ends} {away}"))
                    }
                };
                columns.apply(&changed);
                assert_counted(&columns);
            }
        }
    }
}
