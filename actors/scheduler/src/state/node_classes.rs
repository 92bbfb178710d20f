//! Node equivalence classes. One node is evaluated per class, so scheduling on thousands of similar nodes costs as much
//! as on a few.
//!
//! Nodes are equivalent if they have the same taints, allocatable resources, load and labels, except for the hostname
//! label. Classes are updated on demand, not on every change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kactor_cache::json::fingerprint;
use kactor_cache::scheduling::HOSTNAME;
use kactor_cache::{Labels, Resources, Taint};

/// The properties that come from the Node object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NodeProperties {
    pub labels: Labels,
    pub taints: Vec<Taint>,
    pub is_unschedulable: bool,
    pub supports_local_volumes: bool,
    pub features: Vec<String>,
    pub allocatable: Resources,
}

/// The resources used by the node's pods.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NodeLoad {
    pub n_pods: usize,
    pub requested: Resources,
    /// The requests used for scoring, with defaults for containers that request nothing.
    pub scored: Resources,
}

/// A set of equivalent nodes, ordered by a hash of their names.
#[derive(Debug, Default)]
pub struct NodeClass(BTreeSet<(u64, usize)>);

impl NodeClass {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over all nodes, starting at `start` and wrapping around.
    pub fn iter_from(&self, start: u64) -> impl Iterator<Item = (u64, usize)> {
        self.0.range((start, 0)..).chain(self.0.range(..(start, 0))).copied()
    }

    /// A representative node of the class.
    pub fn representative(&self) -> usize {
        self.0.first().expect("empty node classes are removed").1
    }
}

#[derive(Debug)]
struct ClassifiedNode {
    /// The node's `node_version` in the node cache when it was classified.
    version: u64,
    properties: Arc<NodeProperties>,
    class_key: (u64, NodeLoad),
    hash: u64,
}

#[derive(Debug, Default)]
pub struct NodeClasses {
    /// The ID and node count of each distinct set of properties.
    interned_properties: BTreeMap<Arc<NodeProperties>, (u64, usize)>,
    last_properties_id: u64,
    classes: BTreeMap<(u64, NodeLoad), NodeClass>,
    entries: BTreeMap<usize, ClassifiedNode>,
}

impl NodeClasses {
    pub fn classes(&self) -> impl Iterator<Item = &NodeClass> {
        self.classes.values()
    }

    /// The number of classes.
    pub fn len(&self) -> usize {
        self.classes.len()
    }

    pub fn is_empty(&self) -> bool {
        self.classes.is_empty()
    }

    /// Classifies a node. `properties` is only called if `version` changed.
    pub(crate) fn classify(
        &mut self,
        (node, name): (usize, &str),
        version: u64,
        load: NodeLoad,
        properties: impl FnOnce() -> NodeProperties,
    ) {
        let previous = self.entries.remove(&node);
        if let Some(it) = &previous {
            self.remove_from_class(node, it);
        }
        let entry = match previous {
            Some(it) if it.version == version => {
                ClassifiedNode { class_key: (it.class_key.0, load), ..it }
            }
            previous => {
                let properties = Arc::new(properties());
                let class_key = (self.intern_properties(&properties), load);
                if let Some(it) = previous {
                    self.release_properties(&it.properties);
                }
                ClassifiedNode {
                    version,
                    properties,
                    class_key,
                    hash: mix_hash(fingerprint(name.as_bytes())),
                }
            }
        };
        let class = self.classes.entry(entry.class_key.clone()).or_default();
        class.0.insert((entry.hash, node));
        self.entries.insert(node, entry);
    }

    pub(crate) fn remove(&mut self, node: usize) {
        if let Some(it) = self.entries.remove(&node) {
            self.remove_from_class(node, &it);
            self.release_properties(&it.properties);
        }
    }

    fn remove_from_class(&mut self, node: usize, entry: &ClassifiedNode) {
        let class =
            self.classes.get_mut(&entry.class_key).expect("a classified node is in its class");
        class.0.remove(&(entry.hash, node));
        if class.is_empty() {
            self.classes.remove(&entry.class_key);
        }
    }

    fn intern_properties(&mut self, properties: &Arc<NodeProperties>) -> u64 {
        if let Some((id, n)) = self.interned_properties.get_mut(properties) {
            *n += 1;
            return *id;
        }
        self.last_properties_id += 1;
        self.interned_properties.insert(properties.clone(), (self.last_properties_id, 1));
        self.last_properties_id
    }

    fn release_properties(&mut self, properties: &Arc<NodeProperties>) {
        let (_, n) = self
            .interned_properties
            .get_mut(properties)
            .expect("a classified node's properties are interned");
        *n -= 1;
        if *n == 0 {
            self.interned_properties.remove(properties);
        }
    }
}

impl NodeProperties {
    /// Returns the labels without the hostname label.
    pub(crate) fn labels_without_hostname(labels: &Labels) -> Labels {
        let shared = labels.iter().filter(|it| it.0 != HOSTNAME);
        shared.map(|(label, value)| (label.clone(), value.clone())).collect()
    }
}

/// The SplitMix64 finalizer. It is needed because names that differ only at the end have similar FNV hashes.
pub(crate) fn mix_hash(hash: u64) -> u64 {
    let hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}
