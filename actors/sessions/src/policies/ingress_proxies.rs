//! The addresses of the hosts' Ingress proxies, and the pod networks in which they use them.
//!
//! Nodes get both with the policies, not from their watch of Nodes. Otherwise a restarted node could write its rules
//! before it knows the proxies, and would reset their connections.

use std::collections::BTreeSet;

use bytes::Bytes;
use kactor_cache::{ClusterCache, Node};
use kactor_model::built_in_pods::{PROXY_NODE_LABELS, proxy_source, route_sources};
use kactor_model::well_known::ROUTE_SOURCES_ANNOTATION;
use kactor_protocol::policies::PolicyChunk;

use super::encode_chunk;

pub(super) const CHUNK_NAMES: [&str; 2] = ["ingress proxies", "ingress proxy destinations"];

#[derive(Debug, PartialEq, Eq)]
pub(super) struct EncodedProxies {
    /// The nodes that may run a proxy.
    pub nodes: BTreeSet<String>,
    pub sources: Bytes,
    pub destinations: Bytes,
}

/// Returns `None` if no proxy can connect to another host. Nodes that are not kactor hosts keep seeing the host's
/// address, because their policy engines know no other.
pub(super) fn encode(cache: &ClusterCache) -> Option<EncodedProxies> {
    let hosts = || cache.nodes().iter().filter(|it| it.is_kactor_host());
    hosts().nth(1)?;
    let (mut nodes, mut sources) = (BTreeSet::new(), Vec::new());
    for node in hosts().filter(|it| has_proxy_label(it)) {
        nodes.insert(node.name().to_owned());
        sources.extend(pod_cidrs(node).filter_map(|it| proxy_source(it, host_addresses(node))));
    }
    let destinations = hosts().flat_map(|it| pod_cidrs(it)).cloned().collect();
    (!sources.is_empty()).then(|| EncodedProxies {
        nodes,
        sources: encode_chunk(&PolicyChunk::IngressProxies(sources)),
        destinations: encode_chunk(&PolicyChunk::ProxyDestinations(destinations)),
    })
}

/// Whether a field that `encode` reads has changed.
pub(super) fn has_changed(before: &Node, after: &Node) -> bool {
    before.is_kactor_host() != after.is_kactor_host()
        || has_proxy_label(before) != has_proxy_label(after)
        || host_addresses(before).ne(host_addresses(after))
        || pod_cidrs(before).ne(pod_cidrs(after))
}

/// The addresses from which the proxy would connect if it had none of its own.
fn host_addresses(node: &Node) -> impl Iterator<Item = &str> {
    let further = route_sources(node.meta.annotation(ROUTE_SOURCES_ANNOTATION));
    node.addresses.iter().map(String::as_str).chain(further)
}

fn has_proxy_label(node: &Node) -> bool {
    PROXY_NODE_LABELS.iter().any(|it| node.meta.labels.contains_key(*it))
}

fn pod_cidrs(node: &Node) -> impl Iterator<Item = &String> {
    node.pod_cidr.iter().chain(&node.pod_cidr6)
}
