//! Groups placed pods by their fingerprint (a hash of namespace, labels and inter-pod affinity), so that affinity and
//! spreading check one representative per group.
//!
//! Each group counts its pods per topology domain, for the topology keys in use. The cost of an affinity term therefore
//! grows with the number of pod templates, not with the number of pods or nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kactor_cache::json::extend_fingerprint;
use kactor_cache::scheduling::{HOSTNAME, ZONE};
use kactor_cache::{Labels, Pod, Selector};

use crate::state::node_cache::{PlacedPod, decrement};

/// Maximum number of tracked topology keys. Hostname and zone, which default spreading uses, are always tracked. Other
/// keys beyond the limit are counted on demand.
const TRACKED_KEYS_MAX: usize = 16;

/// Pod counts per topology domain. Empty domains are omitted.
pub type DomainCounts = BTreeMap<Box<str>, i64>;

#[derive(Debug)]
pub struct PodGroup {
    #[doc(hidden)] // Read it with `representative`.
    pub one: PlacedPod,
    nodes: BTreeMap<usize, i64>,
    domains: BTreeMap<Box<str>, DomainCounts>,
}

impl PodGroup {
    /// The group's pod counts per domain, if this topology key is tracked.
    pub fn domains(&self, topology_key: &str) -> Option<&DomainCounts> {
        self.domains.get(topology_key)
    }

    /// The group's pod counts per node.
    pub fn nodes(&self) -> impl Iterator<Item = (usize, i64)> {
        self.nodes.iter().map(|(node, n)| (*node, *n))
    }

    fn count_domains(&mut self, topology_key: &str, labels: &[Labels]) {
        let mut domains = DomainCounts::new();
        for (node, n) in &self.nodes {
            if let Some(domain) = labels[*node].get(topology_key) {
                *domains.entry(domain.as_str().into()).or_insert(0) += n;
            }
        }
        self.domains.insert(topology_key.into(), domains);
    }

    /// A representative pod of the group.
    pub fn representative(&self) -> &PlacedPod {
        &self.one
    }
}

/// The pods' fingerprint, and whether they are terminating (terminating pods do not count for spreading).
type GroupKey = (u128, bool);

fn group_key(pod: &PlacedPod) -> GroupKey {
    (pod.spec.fingerprint, pod.is_terminating)
}

/// Hashes each label together with the namespace. A collision only adds a candidate to `PodGroups::selected`.
fn label_hashes(namespace: &str, labels: &Labels) -> impl Iterator<Item = u64> {
    labels.iter().map(move |(label, value)| {
        [namespace, label, value].iter().fold(0, |hash, it| extend_fingerprint(hash, it.as_bytes()))
    })
}

#[derive(Debug, Default)]
pub struct PodGroups {
    by_key: BTreeMap<GroupKey, PodGroup>,
    /// The groups that have pod affinity or anti-affinity terms.
    with_affinity_terms: BTreeSet<GroupKey>,
    /// The groups by their `label_hashes`.
    by_label: BTreeMap<u64, BTreeSet<GroupKey>>,
    tracked_keys: BTreeSet<Box<str>>,
}

impl PodGroups {
    pub fn iter(&self) -> impl Iterator<Item = &PodGroup> {
        self.by_key.values()
    }

    pub fn with_affinity_terms(&self) -> impl Iterator<Item = &PodGroup> {
        self.with_affinity_terms.iter().filter_map(|it| self.by_key.get(it))
    }

    /// The non-terminating groups in the namespace whose labels match.
    pub fn matching<'a>(
        &'a self,
        namespace: &'a str,
        matches: impl Fn(&Labels) -> bool + 'a,
    ) -> impl Iterator<Item = &'a PodGroup> {
        let in_namespace = self.iter().filter(move |it| {
            it.representative().key.namespace() == namespace && !it.representative().is_terminating
        });
        in_namespace.filter(move |it| matches(&it.representative().labels))
    }

    /// The non-terminating groups in the namespace that match all selectors. Unlike `matching`, this visits only the
    /// groups with the rarest of the required labels.
    pub(crate) fn selected<'a>(
        &'a self,
        namespace: &str,
        selectors: &[&Selector],
    ) -> Vec<&'a PodGroup> {
        let matches = |group: &&PodGroup| {
            let pod = group.representative();
            !pod.is_terminating
                && pod.key.namespace() == namespace
                && selectors.iter().all(|it| it.matches(&pod.labels))
        };
        let hashes = selectors.iter().flat_map(|it| label_hashes(namespace, it.equalities()));
        match hashes.map(|it| self.by_label.get(&it)).min_by_key(|it| it.map(BTreeSet::len)) {
            Some(keys) => {
                keys.into_iter().flatten().map(|it| &self.by_key[it]).filter(matches).collect()
            }
            None => self.iter().filter(matches).collect(),
        }
    }

    /// Returns the pod's labels, shared with its group if that exists.
    pub(crate) fn shared_labels(&self, pod: &Pod) -> Arc<Labels> {
        let group = self.by_key.get(&(pod.spec.fingerprint, pod.meta.is_terminating()));
        let shared =
            group.map(|it| &it.representative().labels).filter(|it| ***it == pod.meta.labels);
        shared.cloned().unwrap_or_else(|| Arc::new(pod.meta.labels.clone()))
    }

    /// Starts tracking a topology key. `labels` are the labels of all nodes.
    pub fn track(&mut self, topology_key: &str, labels: &[Labels]) {
        let is_allowed =
            self.tracked_keys.len() < TRACKED_KEYS_MAX || [HOSTNAME, ZONE].contains(&topology_key);
        if is_allowed && !self.tracked_keys.contains(topology_key) {
            self.tracked_keys.insert(topology_key.into());
            self.by_key.values_mut().for_each(|it| it.count_domains(topology_key, labels));
        }
    }

    pub fn add(&mut self, pod: &PlacedPod, node: usize, labels: &[Labels]) {
        for term in pod.spec.pod_terms() {
            self.track(&term.topology_key, labels);
        }
        let key = group_key(pod);
        let tracked_keys = &self.tracked_keys;
        let group = self.by_key.entry(key).or_insert_with(|| PodGroup {
            one: pod.clone(),
            nodes: BTreeMap::new(),
            domains: tracked_keys.iter().map(|it| (it.clone(), DomainCounts::new())).collect(),
        });
        if group.nodes.is_empty() {
            for hash in label_hashes(pod.key.namespace(), &pod.labels) {
                self.by_label.entry(hash).or_default().insert(key);
            }
        }
        *group.nodes.entry(node).or_insert(0) += 1;
        for (topology_key, domains) in &mut group.domains {
            let Some(domain) = labels[node].get(&**topology_key) else { continue };
            match domains.get_mut(domain.as_str()) {
                Some(n) => *n += 1,
                None => {
                    domains.insert(domain.as_str().into(), 1);
                }
            }
        }
        if pod.spec.pod_terms().next().is_some() {
            self.with_affinity_terms.insert(key);
        }
    }

    /// `labels` must be the node's labels from when the pod was added.
    pub fn remove(&mut self, pod: &PlacedPod, node: usize, labels: &Labels) {
        let key = group_key(pod);
        let group = self.by_key.get_mut(&key).expect("the pod was counted when it was added");
        decrement(&mut group.nodes, node);
        for (topology_key, domains) in &mut group.domains {
            if let Some(domain) = labels.get(&**topology_key) {
                decrement(domains, domain.as_str().into());
            }
        }
        if group.nodes.is_empty() {
            let indexed = group.representative();
            for hash in label_hashes(indexed.key.namespace(), &indexed.labels) {
                let keys = self.by_label.entry(hash).or_default();
                keys.remove(&key);
                if keys.is_empty() {
                    self.by_label.remove(&hash);
                }
            }
            self.by_key.remove(&key);
            self.with_affinity_terms.remove(&key);
        }
    }
}
