//! The scheduler's node cache. Each property that filters and scorers read is a vector indexed by node.
//!
//! A node keeps its index while it exists; afterward the index is reused. `node_version` changes whenever a property
//! that comes from the Node object does. A pod that was just assigned a node is assumed to be there until the cluster
//! cache shows the binding.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kactor_cache::{
    DeviceClass, Labels, Node, Object, ObjectChange, Pod, PodSpec, Resources, Taint,
};
use kactor_protocol::Revision;
use kactor_protocol::store::Key;

use crate::state::node_classes::{NodeClasses, NodeLoad, NodeProperties};
use crate::state::nominated::NominatedPods;
use crate::state::pod_groups::PodGroups;
use crate::state::storage::StorageCache;

/// The resource of a node's allocation key (`allocation_key` in kactor-api). Every binding to the node writes this
/// internal object, so its revision detects concurrent bindings.
pub const ALLOCATION_RESOURCE: &str = "allocations";

/// A pod that is bound to or assumed on a node.
#[derive(Debug, Clone)]
pub struct PlacedPod {
    pub key: Key,
    pub spec: Arc<PodSpec>,
    pub labels: Arc<Labels>,
    /// Terminating pods still use resources, but do not count for topology spreading.
    pub is_terminating: bool,
}

/// The fields that selectors match on: namespace and labels.
type LabelSetKey = (Box<str>, Arc<Labels>);

impl PlacedPod {
    fn label_set_key(&self) -> LabelSetKey {
        (self.key.namespace().into(), self.labels.clone())
    }
}

#[derive(Debug, Default)]
pub struct NodeInfoCache {
    names: Vec<Option<Arc<str>>>,
    by_name: BTreeMap<Arc<str>, usize>,
    pub labels: Vec<Labels>,
    pub taints: Vec<Vec<Taint>>,
    pub is_unschedulable: Vec<bool>,
    #[doc(hidden)] // Read it with `supports_local_volumes`.
    pub keeps_folders: Vec<bool>,
    /// The node's `status.declaredFeatures`.
    pub features: Vec<Vec<String>>,
    pub allocatable: Vec<Resources>,
    pub requested: Vec<Resources>,
    /// The requests used for scoring, with defaults for containers that request nothing.
    pub scored: Vec<Resources>,
    pub pods: Vec<BTreeMap<Key, PlacedPod>>,
    /// The number of non-terminating pods per node, grouped by namespace and labels. Most pods are replicas, so there
    /// are few groups.
    pod_counts: BTreeMap<LabelSetKey, BTreeMap<usize, i64>>,
    #[doc(hidden)] // Read it with `pod_groups`.
    pub herds: PodGroups,
    #[doc(hidden)] // Read it with `node_classes`.
    pub looks: NodeClasses,
    /// Nodes that changed since the last `refresh_node_classes`.
    dirty_nodes: BTreeSet<usize>,
    /// The number of pods by priority and node.
    by_priority: BTreeMap<i64, BTreeMap<usize, i64>>,
    /// Image sizes in bytes, keyed by the hash of the image name.
    pub images: Vec<Arc<BTreeMap<u64, i64>>>,
    n_with_image: BTreeMap<u64, i64>,
    node_version: Vec<u64>,
    /// The node of each placed pod.
    placed: BTreeMap<Key, Arc<str>>,
    /// Pods bound to nodes that do not exist (yet).
    on_missing_nodes: BTreeMap<Arc<str>, BTreeMap<Key, PlacedPod>>,
    allocations: BTreeMap<String, Revision>,
    /// Namespace labels, for the `namespaceSelector` of affinity terms.
    namespaces: BTreeMap<Box<str>, Labels>,
    pub storage: StorageCache,
    pub nominated: NominatedPods,
    free_indexes: Vec<usize>,
    version_counter: u64,
}

impl NodeInfoCache {
    /// The indexes of the existing nodes, sorted by node name.
    pub fn nodes(&self) -> impl Iterator<Item = usize> {
        self.by_name.values().copied()
    }

    pub fn n_nodes(&self) -> usize {
        self.by_name.len()
    }

    /// The length of the per-node vectors: one more than the highest index ever used.
    pub fn width(&self) -> usize {
        self.names.len()
    }

    pub fn name(&self, node: usize) -> &Arc<str> {
        self.names[node].as_ref().expect("only existing nodes are evaluated")
    }

    pub fn index_of(&self, name: &str) -> Option<usize> {
        self.by_name.get(name).copied()
    }

    /// The revision of the node's allocation key, if a pod was ever bound to the node.
    pub fn allocation(&self, name: &str) -> Option<Revision> {
        self.allocations.get(name).copied()
    }

    /// Counts, per node, the non-terminating pods in the namespace whose labels match.
    pub fn count_matching_pods(
        &self,
        namespace: &str,
        matches: impl Fn(&Labels) -> bool,
    ) -> BTreeMap<usize, i64> {
        let range_start: LabelSetKey = (namespace.into(), Arc::default());
        let groups = self.pod_counts.range(range_start..).take_while(|it| *it.0.0 == *namespace);
        let mut counts = BTreeMap::new();
        for (node, n) in groups.filter(|it| matches(&it.0.1)).flat_map(|it| it.1) {
            *counts.entry(*node).or_insert(0) += n;
        }
        counts
    }

    /// The nodes that have pods of a lower priority. May contain duplicates.
    pub fn nodes_with_lower_priority_pods(&self, priority: i64) -> impl Iterator<Item = usize> {
        self.by_priority.range(..priority).flat_map(|it| it.1.keys().copied())
    }

    /// The number of nodes that have the image with this hash.
    pub fn n_with_image(&self, image: u64) -> i64 {
        self.n_with_image.get(&image).copied().unwrap_or(0)
    }

    /// The pod's namespace and its labels, which are empty if the Namespace is not cached yet.
    pub fn namespace<'a>(&'a self, pod: &'a Key) -> (&'a str, &'a Labels) {
        static NO_LABELS: Labels = Labels::new();
        (pod.namespace(), self.namespaces.get(pod.namespace()).unwrap_or(&NO_LABELS))
    }

    /// The node that the pod is bound to or assumed on.
    pub fn node_of(&self, pod: &Key) -> Option<&Arc<str>> {
        self.placed.get(pod)
    }

    /// The DeviceClass that provides an extended resource on the node. A device plugin on the node takes precedence.
    pub(crate) fn device_class_providing(
        &self,
        resource: &str,
        node: usize,
    ) -> Option<&DeviceClass> {
        if self.allocatable[node].get(resource) > 0 {
            return None;
        }
        self.storage.devices.class_for_resource(resource)
    }

    /// Applies one change from the cluster cache.
    pub fn apply(&mut self, change: &ObjectChange) {
        self.storage.apply(change);
        self.nominated.apply(change);
        match (&change.before, &change.after) {
            (_, Some(Object::Node(node))) => self.upsert_node(node),
            (Some(Object::Node(node)), None) => self.remove_node(node.name()),
            (_, Some(Object::Pod(pod))) => self.upsert_pod(pod),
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

    /// Assumes the pod on the node, where it uses resources until the cluster cache shows otherwise.
    pub fn assume(&mut self, pod: &Pod, node: &str) {
        let placed = PlacedPod {
            key: pod.meta.key.clone(),
            spec: pod.spec.clone(),
            labels: self.herds.shared_labels(pod),
            is_terminating: pod.meta.is_terminating(),
        };
        // Neither the binding of an assumed pod nor most status updates change what is counted.
        let is_same = |it: &PlacedPod| {
            (&it.spec, &it.labels, it.is_terminating)
                == (&placed.spec, &placed.labels, placed.is_terminating)
        };
        if !self.index_of(node).and_then(|it| self.pods[it].get(&placed.key)).is_some_and(is_same) {
            self.place(placed, node);
        }
    }

    /// Undoes `forget`.
    pub(crate) fn restore(&mut self, pod: PlacedPod, node: &str) {
        self.place(pod, node);
    }

    /// Updates the node equivalence classes, and starts counting pods by these topology keys.
    pub(crate) fn refresh_node_classes<'a>(&mut self, topology: impl Iterator<Item = &'a str>) {
        for label in topology {
            self.herds.track(label, &self.labels);
        }
        for index in std::mem::take(&mut self.dirty_nodes) {
            let Some(name) = &self.names[index] else {
                self.looks.remove(index);
                continue;
            };
            let load = NodeLoad {
                n_pods: self.pods[index].len(),
                requested: self.requested[index].clone(),
                scored: self.scored[index].clone(),
            };
            self.looks.classify((index, &**name), self.node_version[index], load, || {
                NodeProperties {
                    labels: NodeProperties::labels_without_hostname(&self.labels[index]),
                    taints: self.taints[index].clone(),
                    is_unschedulable: self.is_unschedulable[index],
                    supports_local_volumes: self.keeps_folders[index],
                    features: self.features[index].clone(),
                    allocatable: self.allocatable[index].clone(),
                }
            });
        }
    }

    /// Returns the node equivalence classes, unless a node changed since the last `refresh_node_classes`.
    pub fn current_node_classes(&self) -> Option<&NodeClasses> {
        self.dirty_nodes.is_empty().then_some(&self.looks)
    }

    /// Undoes `assume`.
    pub fn forget(&mut self, pod: &Key) {
        self.remove_pod(pod);
    }

    fn upsert_node(&mut self, node: &Node) {
        let index = match self.index_of(node.name()) {
            Some(index) => index,
            None => self.add_node(node.name()),
        };
        self.set_images(index, &node.images);
        let is_unchanged = self.labels[index] == node.meta.labels
            && self.taints[index] == node.taints
            && self.is_unschedulable[index] == node.is_unschedulable
            && self.keeps_folders[index] == node.supports_local_volumes()
            && self.features[index] == node.features
            && self.allocatable[index] == node.allocatable;
        if is_unchanged && self.node_version[index] > 0 {
            return; // only the heartbeat changed
        }
        let old_labels = std::mem::replace(&mut self.labels[index], node.meta.labels.clone());
        if old_labels != self.labels[index] {
            for pod in self.pods[index].values() {
                self.herds.remove(pod, index, &old_labels);
                self.herds.add(pod, index, &self.labels);
            }
        }
        self.taints[index] = node.taints.clone();
        self.is_unschedulable[index] = node.is_unschedulable;
        self.keeps_folders[index] = node.supports_local_volumes();
        self.features[index] = node.features.clone();
        self.allocatable[index] = node.allocatable.clone();
        self.version_counter += 1;
        self.node_version[index] = self.version_counter;
        self.dirty_nodes.insert(index);
    }

    fn set_images(&mut self, index: usize, images: &Arc<BTreeMap<u64, i64>>) {
        if self.images[index] == *images {
            return;
        }
        let old_images = std::mem::replace(&mut self.images[index], images.clone());
        for image in images.keys() {
            *self.n_with_image.entry(*image).or_insert(0) += 1;
        }
        for image in old_images.keys() {
            decrement(&mut self.n_with_image, *image);
        }
    }

    fn add_node(&mut self, name: &str) -> usize {
        let name: Arc<str> = name.into();
        let index = self.free_indexes.pop().unwrap_or_else(|| {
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
            self.node_version.push(0);
            self.names.len() - 1
        });
        self.names[index] = Some(name.clone());
        self.by_name.insert(name.clone(), index);
        self.node_version[index] = 0;
        for pod in self.on_missing_nodes.remove(&name).unwrap_or_default().into_values() {
            self.add_pod_to_node(index, pod);
        }
        index
    }

    fn remove_node(&mut self, name: &str) {
        let Some(index) = self.by_name.remove(name) else { return };
        let name = self.names[index].take().expect("a node in by_name has a name");
        let pods = std::mem::take(&mut self.pods[index]);
        pods.values().for_each(|it| self.decrement_counts(index, it));
        if !pods.is_empty() {
            self.on_missing_nodes.insert(name, pods);
        }
        self.set_images(index, &Arc::default());
        self.requested[index] = Resources::default();
        self.scored[index] = Resources::default();
        self.dirty_nodes.insert(index);
        self.free_indexes.push(index);
    }

    fn upsert_pod(&mut self, pod: &Pod) {
        match &pod.node {
            Some(node) if !pod.is_terminal() => self.assume(pod, node),
            Some(_) => self.remove_pod(&pod.meta.key),
            None => {} // the pod may be assumed on a node, with its binding in flight
        }
    }

    fn place(&mut self, pod: PlacedPod, node: &str) {
        self.remove_pod(&pod.key);
        let index = self.index_of(node);
        let name = index.map_or_else(|| node.into(), |it| self.name(it).clone());
        self.placed.insert(pod.key.clone(), name.clone());
        match index {
            Some(index) => self.add_pod_to_node(index, pod),
            None => {
                self.on_missing_nodes.entry(name).or_default().insert(pod.key.clone(), pod);
            }
        }
    }

    fn add_pod_to_node(&mut self, index: usize, pod: PlacedPod) {
        self.requested[index].add(&pod.spec.requests);
        self.scored[index].add(&pod.spec.scored);
        if !pod.is_terminating {
            *self.pod_counts.entry(pod.label_set_key()).or_default().entry(index).or_insert(0) += 1;
        }
        *self.by_priority.entry(pod.spec.priority).or_default().entry(index).or_insert(0) += 1;
        self.herds.add(&pod, index, &self.labels);
        self.pods[index].insert(pod.key.clone(), pod);
        self.dirty_nodes.insert(index);
    }

    fn remove_pod(&mut self, key: &Key) {
        let Some(name) = self.placed.remove(key) else { return };
        let Some(index) = self.index_of(&name) else {
            if let Some(pods) = self.on_missing_nodes.get_mut(&name) {
                pods.remove(key);
                if pods.is_empty() {
                    self.on_missing_nodes.remove(&name);
                }
            }
            return;
        };
        let pod = self.pods[index].remove(key).expect("a placed pod is in its node's pod map");
        if self.pods[index].is_empty() {
            self.pods[index].clear(); // Frees the B-tree's last node.
        }
        self.requested[index].subtract(&pod.spec.requests);
        self.scored[index].subtract(&pod.spec.scored);
        self.decrement_counts(index, &pod);
        self.dirty_nodes.insert(index);
    }

    fn decrement_counts(&mut self, index: usize, pod: &PlacedPod) {
        if !pod.is_terminating {
            let key = pod.label_set_key();
            let counts =
                self.pod_counts.get_mut(&key).expect("the pod was counted when it was added");
            if decrement(counts, index) && counts.is_empty() {
                self.pod_counts.remove(&key);
            }
        }
        let same_priority = self.by_priority.get_mut(&pod.spec.priority);
        let same_priority = same_priority.expect("the pod was counted when it was added");
        if decrement(same_priority, index) && same_priority.is_empty() {
            self.by_priority.remove(&pod.spec.priority);
        }
        self.herds.remove(pod, index, &self.labels[index]);
    }

    /// The pod groups: placed pods grouped by fingerprint, for inter-pod affinity and spreading.
    pub fn pod_groups(&self) -> &PodGroups {
        &self.herds
    }

    /// The node equivalence classes as of the last `refresh_node_classes`.
    pub fn node_classes(&self) -> &NodeClasses {
        &self.looks
    }

    /// Whether the node supports local PVs.
    pub fn supports_local_volumes(&self, node: usize) -> bool {
        self.keeps_folders[node]
    }
}

/// Decrements a count, and returns whether it reached zero and was removed.
pub(crate) fn decrement<T: Ord>(counts: &mut BTreeMap<T, i64>, key: T) -> bool {
    let count = counts.get_mut(&key).expect("the key was counted when it was added");
    *count -= 1;
    let is_last = *count == 0;
    if is_last {
        counts.remove(&key);
    }
    is_last
}

pub(crate) fn to_placed_pod(pod: &Pod) -> PlacedPod {
    PlacedPod {
        key: pod.meta.key.clone(),
        spec: pod.spec.clone(),
        labels: Arc::new(pod.meta.labels.clone()),
        is_terminating: pod.meta.is_terminating(),
    }
}

#[cfg(test)]
mod tests {
    use kactor_cache::fixture::{ClusterFixture, key_of};
    use proptest::prelude::*;

    use super::*;

    const ANTI_AFFINITY: &str = r#".spec.affinity={"podAntiAffinity":{"requiredDuringSchedulingIgnoredDuringExecution":[{"labelSelector":{"matchLabels":{"app":"a"}},"topologyKey":"zone"}]}}"#;

    /// Checks the incrementally maintained counts against a recount of the pods.
    fn assert_counts_match(nodes: &NodeInfoCache) {
        for label in ["a", "b"] {
            let has_label = |labels: &Labels| labels.get("app").is_some_and(|it| it == label);
            let is_counted = |it: &&PlacedPod| {
                !it.is_terminating && it.key.namespace() == "default" && has_label(&it.labels)
            };
            let count_on_node =
                |node: usize| nodes.pods[node].values().filter(is_counted).count() as i64;
            let expected =
                nodes.nodes().map(|it| (it, count_on_node(it))).filter(|it| it.1 > 0).collect();
            assert_eq!(nodes.count_matching_pods("default", has_label), expected);
            let selector =
                kactor_cache::Selector::default().and_equal(&[("app".into(), label.into())].into());
            let groups = nodes.pod_groups();
            assert_eq!(
                groups.selected("default", &[&selector]).len(),
                groups.matching("default", has_label).count()
            );
        }
        let (mut grouped, mut n_with_affinity) = (BTreeMap::<usize, usize>::new(), 0);
        for group in nodes.pod_groups().iter() {
            for (node, n) in group.nodes() {
                *grouped.entry(node).or_insert(0) += usize::try_from(n).unwrap();
            }
            let mut domains = crate::state::pod_groups::DomainCounts::new();
            for (node, n) in group.nodes() {
                if let Some(zone) = nodes.labels[node].get("zone") {
                    *domains.entry(zone.as_str().into()).or_insert(0) += n;
                }
            }
            assert!(group.domains("zone").is_none_or(|it| *it == domains));
            n_with_affinity +=
                usize::from(group.representative().spec.pod_terms().next().is_some());
        }
        let pods_per_node = nodes.nodes().map(|it| (it, nodes.pods[it].len()));
        let pods_per_node: BTreeMap<usize, usize> = pods_per_node.filter(|it| it.1 > 0).collect();
        assert_eq!(grouped, pods_per_node);
        assert_eq!(nodes.pod_groups().with_affinity_terms().count(), n_with_affinity);
    }

    proptest! {
        #[test]
        fn incremental_counts_match_recount(
            steps in prop::collection::vec((0..8_u8, 0..6_u8, 0..3_u8, 0..8_u8), 1..60),
        ) {
            let (mut fixture, mut nodes) = (ClusterFixture::default(), NodeInfoCache::default());
            for (action, pod, node, variant) in steps {
                let pod = format!("pod/{}/p{pod}", if pod < 4 { "default" } else { "other" });
                let node = format!("node/n{node}");
                let change = match action {
                    0 => fixture.apply_line(&format!("{node} cpu=4 label=zone:z{variant}")),
                    1 if fixture.body(&key_of(&node)).is_some() => fixture.delete(&key_of(&node)),
                    2 if fixture.body(&key_of(&pod)).is_some() => fixture.delete(&key_of(&pod)),
                    _ => {
                        let label = if variant % 2 == 0 { "a" } else { "b" };
                        let deleting = if variant % 4 == 3 { "deleting=9" } else { "" };
                        let anti_affinity = if variant > 5 { ANTI_AFFINITY } else { "" };
                        let node_name = node.trim_start_matches("node/");
                        fixture.apply_line(&format!("{pod} labels=app:{label} node={node_name} {deleting} {anti_affinity}"))
                    }
                };
                nodes.apply(&change);
                assert_counts_match(&nodes);
            }
        }
    }
}
