//! Updates the policy snapshot incrementally: a pod's creation or deletion recomputes only its node and the pods in its
//! /24, not the cluster.
//!
//! Changes only identify what to recompute; the state is read from the cache, so a duplicate change is harmless.
//!
//! The snapshot is the NetworkPolicy data that nodes watch, and a chunk is one object of that watch. A group is a set
//! of pod addresses that a rule refers to. A subject lists the policies that select one pod, and its named ports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kactor_cache::network_policies::{AddressGroup, NetworkPolicy};
use kactor_cache::pods::Pod;
use kactor_cache::{ClusterCache, Object, ObjectChange};
use kactor_protocol::policies::{PolicyChunk, PolicySubject};
use kactor_protocol::store::Key;

use super::{
    ChunkKey, EncodedGroup, EncodedPolicy, PolicySnapshot, PolicySubjects, Prefix24,
    affects_policies, built_in_pods, chunk_name, encode_chunk, group_chunks, ingress_proxies,
    is_on_pod_network, limits, member_candidates, named_ports, pod_prefix24,
};

/// The snapshot, and an index of pods by /24. The index is empty while the cluster has no policies.
#[derive(Debug, Default)]
pub struct PolicyResolver {
    pods_by_prefix: BTreeMap<Prefix24, BTreeSet<Key>>,
    snapshot: PolicySnapshot,
}

impl PolicyResolver {
    pub fn from_cache(cache: &ClusterCache) -> Self {
        let mut resolver = Self::without_proxies(cache);
        resolver.snapshot.proxies = ingress_proxies::encode(cache).map(Arc::new);
        resolver
    }

    fn without_proxies(cache: &ClusterCache) -> Self {
        let mut resolver = Self::default();
        if cache.network_policies().is_empty() {
            return resolver;
        }
        for pod in cache.pods().iter() {
            resolver.index_pod(pod);
        }
        for policy in cache.network_policies().iter() {
            resolver.put_policy(&policy.policy.qualified_name(), Some(policy));
        }
        let namespaces: BTreeSet<&str> =
            cache.network_policies().iter().map(|it| it.meta.namespace()).collect();
        namespaces.into_iter().for_each(|it| resolver.apply_limits(it));
        resolver.update_groups(cache);
        resolver.update_built_in_pods(cache);
        for node in cache.pods().bound_nodes() {
            resolver.update_node(node, cache);
        }
        resolver
    }

    pub fn snapshot(&self) -> &PolicySnapshot {
        &self.snapshot
    }

    /// Recomputes what these changes may affect. The cache includes all of them, and possibly later ones.
    pub fn apply_changes(&mut self, changes: &[ObjectChange], cache: &ClusterCache) {
        let is_node = |it: &ObjectChange| matches!(it.object(), Some(Object::Node(_)));
        if changes.iter().any(|it| is_node(it) && affects_policies(it)) {
            self.snapshot.proxies = ingress_proxies::encode(cache).map(Arc::new);
        }
        if self.snapshot.policies.is_empty() || cache.network_policies().is_empty() {
            let proxies = self.snapshot.proxies.take();
            *self = Self::without_proxies(cache);
            self.snapshot.proxies = proxies;
            return;
        }
        let mut nodes: BTreeSet<Arc<str>> = BTreeSet::new();
        let mut networks: BTreeSet<Prefix24> = BTreeSet::new();
        let mut policy_namespaces: BTreeSet<String> = BTreeSet::new();
        let mut is_namespace_changed = false;
        for change in changes.iter().filter(|it| affects_policies(it)) {
            match change.object() {
                Some(Object::Pod(_)) => {
                    if let Some(Object::Pod(before)) = &change.before {
                        self.unindex_pod(before);
                    }
                    if let Some(Object::Pod(after)) = &change.after {
                        self.index_pod(after);
                    }
                    for pod in change.states().filter_map(Object::as_pod) {
                        nodes.extend(pod.node.clone());
                        networks.extend(pod_prefix24(pod));
                    }
                }
                Some(Object::Namespace(it)) => {
                    is_namespace_changed = true;
                    let pods = cache.pods().in_namespace(it.meta.name());
                    networks.extend(pods.filter_map(|it| pod_prefix24(it)));
                }
                Some(Object::NetworkPolicy(it)) => {
                    let after = cache.network_policies().get(&change.key);
                    let before = self.put_policy(&it.policy.qualified_name(), after);
                    let before = before.as_ref().map(|it| &it.policy);
                    for policy in before.into_iter().chain(after) {
                        let pods = cache.pods().selected(policy.meta.namespace(), &policy.pods);
                        nodes.extend(pods.into_iter().filter_map(|it| it.node.clone()));
                    }
                    policy_namespaces.insert(it.meta.namespace().to_owned());
                }
                _ => {}
            }
        }
        policy_namespaces.iter().for_each(|it| self.apply_limits(it));
        let are_groups_stale = !policy_namespaces.is_empty();
        if are_groups_stale {
            self.update_groups(cache);
        }
        if are_groups_stale || is_namespace_changed {
            self.update_built_in_pods(cache);
        }
        for network in networks {
            self.update_prefix(network, cache);
        }
        for node in nodes {
            self.update_node(&node, cache);
        }
    }

    fn index_pod(&mut self, pod: &Pod) {
        if let Some(network) = pod_prefix24(pod).filter(|_| is_on_pod_network(pod)) {
            self.pods_by_prefix.entry(network).or_default().insert(pod.meta.key.clone());
        }
    }

    fn unindex_pod(&mut self, pod: &Pod) {
        let Some(network) = pod_prefix24(pod) else { return };
        if let Some(pods) = self.pods_by_prefix.get_mut(&network) {
            pods.remove(&pod.meta.key);
            if pods.is_empty() {
                self.pods_by_prefix.remove(&network);
            }
        }
    }

    /// Inserts or removes the policy with this qualified name, and returns the previous one.
    fn put_policy(
        &mut self,
        qualified_name: &str,
        policy: Option<&Arc<NetworkPolicy>>,
    ) -> Option<Arc<EncodedPolicy>> {
        let Some(policy) = policy else {
            return self.snapshot.policies.remove(qualified_name);
        };
        let entry = encode_policy(policy.clone(), policy.clone());
        self.snapshot.policies.insert(qualified_name.to_owned(), entry)
    }

    /// Takes the rules from the namespace's policies that exceed its limits, and returns them to those that fit again.
    fn apply_limits(&mut self, namespace: &str) {
        let policies = &mut self.snapshot.policies;
        let in_namespace = policies.range(format!("{namespace}/")..format!("{namespace}0"));
        let originals = in_namespace.map(|(_, it)| it.original.clone()).collect();
        for (original, fits) in limits::admit(originals) {
            let Some(entry) = policies.get_mut(&original.policy.qualified_name()) else { continue };
            if Arc::ptr_eq(&entry.policy, &original) != fits {
                let policy = if fits {
                    original.clone()
                } else {
                    Arc::new(limits::without_rules(&original))
                };
                *entry = encode_policy(original, policy);
            }
        }
    }

    /// Drops the groups that no policy references any more, and resolves new ones.
    fn update_groups(&mut self, cache: &ClusterCache) {
        let PolicySnapshot { policies, groups, .. } = &mut self.snapshot;
        let referenced: BTreeMap<&String, &AddressGroup> =
            policies.values().flat_map(|it| &it.policy.groups).collect();
        groups.retain(|name, _| referenced.contains_key(name));
        for (name, group) in referenced {
            groups.entry(name.clone()).or_insert_with(|| {
                let chunks = group_chunks(name, group, member_candidates(group, cache), cache);
                Arc::new(EncodedGroup { group: group.clone(), chunks })
            });
        }
    }

    fn update_built_in_pods(&mut self, cache: &ClusterCache) {
        self.snapshot.cluster_dns = built_in_pods::dns_subject(&self.snapshot, cache);
        let built_in = built_in_pods::list(cache);
        for (name, members) in &mut self.snapshot.groups {
            let chunk_name = format!("group {name} built-in");
            let chunk = built_in_pods::membership(name, &members.group, &built_in, cache)
                .map(|it| encode_chunk(&it));
            if members.chunks.get(&chunk_name) != chunk.as_ref() {
                let chunks = &mut Arc::make_mut(members).chunks;
                chunks.remove(&chunk_name);
                chunks.extend(chunk.map(|it| (chunk_name, it)));
            }
        }
    }

    fn update_prefix(&mut self, network: Prefix24, cache: &ClusterCache) {
        let keys = self.pods_by_prefix.get(&network).into_iter().flatten();
        let pods = keys.filter_map(|it| cache.pods().get(it));
        let pods: Vec<&Arc<Pod>> = pods.filter(|it| pod_prefix24(it) == Some(network)).collect();
        for (name, members) in &mut self.snapshot.groups {
            let mut new_chunks = group_chunks(name, &members.group, pods.clone(), cache);
            for is_ipv6 in [false, true] {
                let key = chunk_name(name, ChunkKey { network, is_ipv6 });
                let chunk = new_chunks.remove(&key);
                if members.chunks.get(&key) == chunk.as_ref() {
                    continue;
                }
                let chunks = &mut Arc::make_mut(members).chunks;
                match chunk {
                    Some(chunk) => chunks.insert(key, chunk),
                    None => chunks.remove(&key),
                };
            }
        }
    }

    fn update_node(&mut self, node: &str, cache: &ClusterCache) {
        let pods = cache.pods().on_node(node).filter(|it| is_on_pod_network(it));
        let subjects: PolicySubjects = pods
            .map(|it| {
                let subject =
                    PolicySubject { policies: self.policies_for(it), ports: named_ports(it) };
                (it.meta.uid.as_str().to_owned(), subject)
            })
            .collect();
        if subjects.is_empty() {
            self.snapshot.subjects.remove(node);
        } else {
            self.snapshot.subjects.insert(node.into(), Arc::new(subjects));
        }
    }

    /// Returns the qualified names of the policies that select this pod.
    fn policies_for(&self, pod: &Pod) -> Vec<String> {
        let namespace = pod.meta.namespace();
        // Qualified names start with the namespace and a slash, and `0` is the character after `/`.
        let in_namespace =
            self.snapshot.policies.range(format!("{namespace}/")..format!("{namespace}0"));
        let matching = in_namespace.filter(|(_, it)| it.policy.pods.matches(&pod.meta.labels));
        matching.map(|(name, _)| name.clone()).collect()
    }
}

fn encode_policy(original: Arc<NetworkPolicy>, policy: Arc<NetworkPolicy>) -> Arc<EncodedPolicy> {
    let chunk = encode_chunk(&PolicyChunk::Policy(policy.policy.clone()));
    Arc::new(EncodedPolicy { original, policy, chunk })
}
