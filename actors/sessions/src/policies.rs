//! Resolves NetworkPolicies for each node's pods into the chunks that are sent to the nodes. This module performs no
//! I/O.
//!
//! Selectors are resolved here rather than on the nodes: this host already has every pod in its cache, indexed by
//! label, whereas N nodes would each have to watch and match the labels of all pods. A node receives only the policies
//! for its own pods, and peer addresses in chunks of at most 256 pods. So when one of 5,000 pods is created or deleted,
//! it costs a few kilobytes on nodes whose policies select it, and nothing elsewhere. A peer group that many policies
//! share is computed once.
//!
//! A *subject* is a pod that policies can apply to, as in AdminNetworkPolicy. A *group* is the set of addresses that a
//! peer selector or a named port resolves to.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use kactor_cache::network_policies::{AddressGroup, NamespaceScope, NetworkPolicy};
use kactor_cache::pods::{ContainerPort, Pod};
use kactor_cache::{ClusterCache, Meta, Object, ObjectChange};
use kactor_model::built_in_pods::SYSTEM_NAMESPACE;
use kactor_protocol::policies::{CLUSTER_DNS_UID, NamedPort, PolicyChunk, PolicySubject};
use kactor_protocol::store::Key;
use kactor_protocol::v0_2;

mod built_in_pods;
mod ingress_proxies;
mod limits;
mod resolver;

pub use resolver::PolicyResolver;

/// Encoded chunks by name. Referenced chunks sort before those that refer to them, so a rule is never sent before its
/// addresses.
pub type EncodedChunks = BTreeMap<String, Bytes>;

/// A node's pods with the policies that select them, by pod UID.
type PolicySubjects = BTreeMap<String, PolicySubject>;

/// The first three bytes of an IPv4 address.
type Prefix24 = [u8; 3];

/// Identifies one chunk of a group. IPv6 addresses get separate chunks, because nodes from before dual-stack support
/// skip any chunk that contains one, and CNI plugins may assign them in any cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ChunkKey {
    /// The prefix of the pods' IPv4 addresses.
    network: Prefix24,
    is_ipv6: bool,
}

/// The resolved policies of the entire cluster. Clones share their contents.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct PolicySnapshot {
    /// By node.
    subjects: BTreeMap<Arc<str>, Arc<PolicySubjects>>,
    /// By qualified name (`NAMESPACE/NAME`).
    policies: BTreeMap<String, Arc<EncodedPolicy>>,
    groups: BTreeMap<String, Arc<EncodedGroup>>,
    /// Cluster DNS, which is treated as a pod on every node.
    cluster_dns: Option<PolicySubject>,
    /// Set even without policies, so that the address that backends see does not depend on them.
    proxies: Option<Arc<ingress_proxies::EncodedProxies>>,
}

#[derive(Debug, PartialEq, Eq)]
struct EncodedPolicy {
    original: Arc<NetworkPolicy>,
    /// What nodes get: `original`, or a copy without rules if the namespace exceeds its limits.
    policy: Arc<NetworkPolicy>,
    chunk: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct EncodedGroup {
    group: AddressGroup,
    chunks: EncodedChunks,
}

/// Whether a change can affect the snapshot. Most pod status updates cannot.
pub fn affects_policies(change: &ObjectChange) -> bool {
    match (&change.before, &change.after) {
        (Some(Object::Pod(before)), Some(Object::Pod(after))) => {
            before.meta.uid != after.meta.uid
                || before.meta.labels != after.meta.labels
                || before.ips != after.ips
                || before.node != after.node
                || before.is_terminal() != after.is_terminal()
        }
        (Some(Object::Namespace(before)), Some(Object::Namespace(after))) => {
            before.meta.labels != after.meta.labels
                || (after.meta.name() == SYSTEM_NAMESPACE
                    && before.meta.annotations != after.meta.annotations)
        }
        (Some(Object::Node(before)), Some(Object::Node(after))) => {
            ingress_proxies::has_changed(before, after)
        }
        _ => change.states().any(|it| {
            matches!(
                it,
                Object::Pod(_) | Object::Namespace(_) | Object::NetworkPolicy(_) | Object::Node(_)
            )
        }),
    }
}

impl PolicySnapshot {
    pub fn n_policies(&self) -> usize {
        self.policies.len()
    }

    /// Returns the chunks for this node.
    pub fn chunks_for(&self, node: &str) -> EncodedChunks {
        let mut chunks = EncodedChunks::new();
        for (name, chunk) in ingress_proxies::CHUNK_NAMES.into_iter().zip(self.proxy_chunks(node)) {
            chunks.extend(chunk.map(|it| (name.to_owned(), it.clone())));
        }
        if self.policies.is_empty() {
            return chunks;
        }
        for (qualified_name, cached) in self.policies_on(node) {
            chunks.insert(format!("policy {qualified_name}"), cached.chunk.clone());
            if !Arc::ptr_eq(&cached.policy, &cached.original) {
                let chunk = PolicyChunk::OverLimit(qualified_name.clone());
                chunks.insert(format!("over limit {qualified_name}"), encode_chunk(&chunk));
            }
        }
        for members in self.groups_on(node).into_values() {
            chunks.extend(members.chunks.iter().map(|(name, chunk)| (name.clone(), chunk.clone())));
        }
        let mut subjects = self.subjects.get(node).map(|it| (**it).clone()).unwrap_or_default();
        subjects.extend(self.cluster_dns.clone().map(|it| (CLUSTER_DNS_UID.to_owned(), it)));
        for subject in subjects.values_mut() {
            // A policy may have been deleted just before its pods are re-evaluated.
            subject.policies.retain(|it| self.policies.contains_key(it));
        }
        chunks.insert("subjects".to_owned(), encode_chunk(&PolicyChunk::Subjects(subjects)));
        chunks
    }

    /// Like `chunks_for`, for a node that may run kactor 0.2.
    pub fn chunks_for_0_2(&self, node: &str) -> EncodedChunks {
        let mut chunks = self.chunks_for(node);
        // 0.2 admits a proxy only by its host's address, so all proxies keep that.
        chunks.retain(|name, _| !ingress_proxies::CHUNK_NAMES.contains(&name.as_str()));
        for (qualified_name, cached) in self.policies_on(node) {
            if chunks.remove(&format!("over limit {qualified_name}")).is_some() {
                let chunk =
                    PolicyChunk::Policy(v0_2::mark_over_limit(cached.policy.policy.clone()));
                chunks.insert(format!("policy {qualified_name}"), encode_chunk(&chunk));
            }
        }
        chunks
    }

    /// Whether both snapshots yield the same chunks for the node. Shared contents are not compared, so the check is
    /// cheap for nodes that a change does not affect.
    pub fn is_same_for(&self, other: &Self, node: &str) -> bool {
        self.policies.is_empty() == other.policies.is_empty()
            && self.subjects.get(node) == other.subjects.get(node)
            && self.cluster_dns == other.cluster_dns
            && self.proxy_chunks(node) == other.proxy_chunks(node)
            && self.policies_on(node) == other.policies_on(node)
            && self.groups_on(node) == other.groups_on(node)
    }

    /// Returns the chunks that the node needs, in the order of `ingress_proxies::CHUNK_NAMES`.
    fn proxy_chunks(&self, node: &str) -> [Option<&Bytes>; 2] {
        let Some(proxies) = &self.proxies else { return [None, None] };
        [
            (!self.policies.is_empty()).then_some(&proxies.sources),
            proxies.nodes.contains(node).then_some(&proxies.destinations),
        ]
    }

    /// Returns the policies that select the node's pods, by qualified name.
    fn policies_on(&self, node: &str) -> BTreeMap<&String, &Arc<EncodedPolicy>> {
        let subjects = self.subjects.get(node).into_iter().flat_map(|it| it.values());
        let names = subjects.chain(&self.cluster_dns).flat_map(|it| &it.policies);
        names.filter_map(|it| self.policies.get_key_value(it)).collect()
    }

    /// Returns the groups that the policies of the node's pods reference.
    fn groups_on(&self, node: &str) -> BTreeMap<&String, &Arc<EncodedGroup>> {
        let policies = self.policies_on(node).into_values();
        let names = policies.flat_map(|it| it.policy.groups.keys());
        names.filter_map(|it| self.groups.get_key_value(it)).collect()
    }
}

/// Whether the pod is relevant to NetworkPolicies. They never apply to host-network pods, and the IP of a terminated
/// pod is soon reused.
fn is_on_pod_network(pod: &Pod) -> bool {
    !pod.spec.is_host_network && !pod.is_terminal()
}

fn ipv4_address(pod: &Pod) -> Option<Ipv4Addr> {
    pod.ips.iter().find_map(|it| it.parse().ok())
}

/// Returns each of the pod's addresses with the key of its chunk.
fn addresses(pod: &Pod) -> impl Iterator<Item = (ChunkKey, IpAddr)> {
    let network = pod_prefix24(pod);
    pod.ips.iter().filter_map(move |it| {
        let address: IpAddr = it.parse().ok()?;
        Some((ChunkKey { network: network?, is_ipv6: address.is_ipv6() }, address))
    })
}

fn named_ports(pod: &Pod) -> Vec<NamedPort> {
    let port = |it: &ContainerPort| {
        let port = u16::try_from(it.port).ok().filter(|_| !it.name.is_empty())?;
        Some(NamedPort { name: it.name.clone(), protocol: it.protocol.clone(), port })
    };
    pod.ports.iter().filter_map(port).collect()
}

fn pod_prefix24(pod: &Pod) -> Option<Prefix24> {
    ipv4_address(pod).map(prefix24)
}

fn prefix24(address: Ipv4Addr) -> Prefix24 {
    let [a, b, c, _] = address.octets();
    [a, b, c]
}

/// Returns a superset of the group's members.
fn member_candidates<'a>(group: &'a AddressGroup, cache: &'a ClusterCache) -> Vec<&'a Arc<Pod>> {
    match group {
        AddressGroup::Pods { namespaces, pods } => {
            let namespace_names = namespaces_in_scope(namespaces, cache).into_iter();
            namespace_names.flat_map(|it| cache.pods().selected(it, pods)).collect()
        }
        AddressGroup::Port { .. } => cache.pods().iter().collect(),
    }
}

/// Builds the chunks for those of `pods` that are in the group.
fn group_chunks(
    name: &str,
    group: &AddressGroup,
    pods: Vec<&Arc<Pod>>,
    cache: &ClusterCache,
) -> EncodedChunks {
    let pods = pods.into_iter().filter(|it| is_on_pod_network(it));
    match group {
        AddressGroup::Pods { namespaces, pods: selector } => {
            let members = pods.filter(|it| {
                selector.matches(&it.meta.labels)
                    && is_in_scope(it.meta.namespace(), namespaces, cache)
            });
            let members = members.flat_map(|it| addresses(it));
            let chunk = |group, addresses| PolicyChunk::Peers { group, addresses };
            chunks_by_prefix(name, members, chunk)
        }
        AddressGroup::Port { protocol, name: port_name } => {
            let mut port_sockets = Vec::new();
            for pod in pods {
                let ports = named_ports(pod).into_iter();
                let ports = ports.filter(|it| it.name == *port_name && it.protocol == *protocol);
                for port in ports {
                    port_sockets.extend(
                        addresses(pod).map(|(key, it)| (key, SocketAddr::new(it, port.port))),
                    );
                }
            }
            let chunk = |group, sockets| {
                let protocol = protocol.clone();
                PolicyChunk::Sockets { group, protocol, sockets }
            };
            chunks_by_prefix(name, port_sockets, chunk)
        }
    }
}

/// Builds one chunk per address family and /24 prefix, which corresponds to one node.
fn chunks_by_prefix<T: Ord>(
    group: &str,
    items: impl IntoIterator<Item = (ChunkKey, T)>,
    chunk: impl Fn(String, BTreeSet<T>) -> PolicyChunk,
) -> EncodedChunks {
    let mut by_key: BTreeMap<ChunkKey, BTreeSet<T>> = BTreeMap::new();
    for (key, it) in items {
        by_key.entry(key).or_default().insert(it);
    }
    let chunks = by_key.into_iter().map(|(key, items)| {
        (chunk_name(group, key), encode_chunk(&chunk(group.to_owned(), items)))
    });
    chunks.collect()
}

fn chunk_name(group: &str, ChunkKey { network: [a, b, c], is_ipv6 }: ChunkKey) -> String {
    let family = if is_ipv6 { " IPv6" } else { "" };
    format!("group {group} {a}.{b}.{c}{family}")
}

fn namespaces_in_scope<'a>(
    namespaces: &'a NamespaceScope,
    cache: &'a ClusterCache,
) -> Vec<&'a str> {
    match namespaces {
        NamespaceScope::Only(name) => vec![name],
        NamespaceScope::With(selector) => {
            let matching = cache.namespaces().iter().filter(|it| selector.matches(&it.meta.labels));
            matching.map(|it| it.meta.name()).collect()
        }
    }
}

fn is_in_scope(namespace: &str, namespaces: &NamespaceScope, cache: &ClusterCache) -> bool {
    namespaces.contains(namespace, || namespace_meta(namespace, cache).map(|it| &it.labels))
}

fn namespace_meta<'a>(name: &str, cache: &'a ClusterCache) -> Option<&'a Meta> {
    let key = Key::new("", "namespaces", "", name).ok()?;
    cache.namespaces().get(&key).map(|it| &*it.meta)
}

fn encode_chunk(chunk: &PolicyChunk) -> Bytes {
    serde_json::to_vec(chunk).expect("a policy chunk serializes to JSON").into()
}

#[cfg(test)]
mod tests;
