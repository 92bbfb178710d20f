//! Cluster DNS as NetworkPolicies see it: a pod with the label `k8s-app: kube-dns` in `kube-system`, on every node.

use std::net::SocketAddr;

use kactor_cache::ClusterCache;
use kactor_cache::network_policies::{AddressGroup, NetworkPolicy};
use kactor_protocol::policies::{CLUSTER_DNS_ADDRESS, NamedPort, PolicyChunk, PolicySubject};
use kactor_protocol::store::Key;

use super::{PolicySnapshot, is_in_scope};

pub(super) const NAMESPACE: &str = "kube-system";
/// The port names and protocols, as in CoreDNS's Deployment.
const PORTS: [(&str, &str); 2] = [("dns", "UDP"), ("dns-tcp", "TCP")];
const PORT: u16 = 53;

fn labels() -> std::collections::BTreeMap<String, String> {
    [("k8s-app".to_owned(), "kube-dns".to_owned())].into()
}

fn namespace_exists(cache: &ClusterCache) -> bool {
    Key::new("", "namespaces", "", NAMESPACE).is_ok_and(|it| cache.namespaces().get(&it).is_some())
}

/// Returns cluster DNS as a policy subject (a pod that policies apply to), with the ingress policies that select it.
/// Egress policies do not apply, because the host itself queries the upstream servers.
pub(super) fn subject(snapshot: &PolicySnapshot, cache: &ClusterCache) -> Option<PolicySubject> {
    let labels = labels();
    let selects = |it: &NetworkPolicy| {
        it.meta.namespace() == NAMESPACE && it.policy.ingress.is_some() && it.pods.matches(&labels)
    };
    let policies = snapshot.policies.iter().filter(|(_, it)| selects(&it.policy));
    let ports = PORTS.map(|(name, protocol)| NamedPort {
        name: name.to_owned(),
        protocol: protocol.to_owned(),
        port: PORT,
    });
    namespace_exists(cache).then(|| PolicySubject {
        policies: policies.map(|it| it.0.clone()).collect(),
        ports: ports.into(),
    })
}

/// If `group` (the peers or named port of a policy rule) matches cluster DNS, returns the `PolicyChunk` that tells
/// nodes to add the DNS address to that group.
pub(super) fn membership(
    name: &str,
    group: &AddressGroup,
    cache: &ClusterCache,
) -> Option<PolicyChunk> {
    match group {
        _ if !namespace_exists(cache) => None,
        AddressGroup::Pods { namespaces, pods } => {
            let is_member = pods.matches(&labels()) && is_in_scope(NAMESPACE, namespaces, cache);
            let addresses = [CLUSTER_DNS_ADDRESS].into();
            is_member.then(|| PolicyChunk::Peers { group: name.to_owned(), addresses })
        }
        AddressGroup::Port { protocol, name: port } => {
            PORTS.contains(&(port.as_str(), protocol.as_str())).then(|| PolicyChunk::Sockets {
                group: name.to_owned(),
                protocol: protocol.clone(),
                sockets: [SocketAddr::new(CLUSTER_DNS_ADDRESS, PORT)].into(),
            })
        }
    }
}
