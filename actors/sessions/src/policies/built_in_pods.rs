//! Cluster DNS and the Ingress proxy as NetworkPolicies see them. A group that selects one gets its placeholder
//! address, which each node resolves.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use kactor_cache::ClusterCache;
use kactor_cache::network_policies::{AddressGroup, NamespaceScope, NetworkPolicy};
use kactor_model::built_in_pods::{BuiltInPod, SYSTEM_NAMESPACE};
use kactor_protocol::policies::{PolicyChunk, PolicySubject};

use super::{PolicySnapshot, namespace_meta};

/// There are none until the namespace with their settings exists.
pub(super) fn list(cache: &ClusterCache) -> Vec<BuiltInPod> {
    let Some(settings) = namespace_meta(SYSTEM_NAMESPACE, cache) else { return Vec::new() };
    let proxy = BuiltInPod::ingress_proxy(|it| settings.annotation(it)).inspect_err(|error| {
        tracing::warn!(%error, "no selector of a NetworkPolicy matches the Ingress proxy");
    });
    [BuiltInPod::cluster_dns()].into_iter().chain(proxy.ok()).collect()
}

/// Returns cluster DNS as a policy subject (a pod that policies apply to), with the ingress policies that select it.
/// Egress policies do not apply, because the host itself queries the upstream servers.
pub(super) fn dns_subject(
    snapshot: &PolicySnapshot,
    cache: &ClusterCache,
) -> Option<PolicySubject> {
    let BuiltInPod { namespace, labels, ports, .. } = BuiltInPod::cluster_dns();
    namespace_meta(&namespace, cache)?;
    let selects = |it: &NetworkPolicy| {
        it.meta.namespace() == namespace && it.policy.ingress.is_some() && it.pods.matches(&labels)
    };
    let policies = snapshot.policies.iter().filter(|(_, it)| selects(&it.policy));
    Some(PolicySubject { policies: policies.map(|it| it.0.clone()).collect(), ports })
}

/// Returns the chunk with those of `built_in` that are in `group` (the peers or named port of a policy rule).
pub(super) fn membership(
    name: &str,
    group: &AddressGroup,
    built_in: &[BuiltInPod],
    cache: &ClusterCache,
) -> Option<PolicyChunk> {
    match group {
        AddressGroup::Pods { namespaces, pods } => {
            let members = built_in
                .iter()
                .filter(|it| pods.matches(&it.labels) && is_in_scope(it, namespaces, cache));
            let addresses: BTreeSet<_> = members.map(|it| it.placeholder).collect();
            (!addresses.is_empty())
                .then(|| PolicyChunk::Peers { group: name.to_owned(), addresses })
        }
        AddressGroup::Port { protocol, name: port } => {
            let socket = |pod: &BuiltInPod| {
                let port =
                    pod.ports.iter().find(|it| it.name == *port && it.protocol == *protocol)?;
                Some(SocketAddr::new(pod.placeholder, port.port))
            };
            let sockets: BTreeSet<_> = built_in.iter().filter_map(socket).collect();
            (!sockets.is_empty()).then(|| PolicyChunk::Sockets {
                group: name.to_owned(),
                protocol: protocol.clone(),
                sockets,
            })
        }
    }
}

fn is_in_scope(pod: &BuiltInPod, scope: &NamespaceScope, cache: &ClusterCache) -> bool {
    match (scope, namespace_meta(&pod.namespace, cache)) {
        (NamespaceScope::With(selector), None) => selector.matches(&pod.implied_namespace_labels()),
        _ => super::is_in_scope(&pod.namespace, scope, cache),
    }
}
