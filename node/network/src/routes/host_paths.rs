//! Lists the paths that may lead to each other kactor host, and turns the choices of `paths` into routes. No IO.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use kactor_tunnel::PublicKey;

use super::{
    DirectRoute, LocalNetworks, PodRoutes, RemoteNode, VxlanPeer, encrypted, link_network,
    local_peering,
};
use crate::cache::NetworkCache;
use crate::cidr::{Cidr, IpFamily};
use crate::nat::Nat;
use crate::paths::{PathChoice, PathKind, PathOptions};

const SKIPPED_MAX: usize = 256;

/// The other hosts, by the gateway address of their pods.
pub type PathPeers = BTreeMap<Ipv4Addr, PathPeer>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PathPeer {
    pub node: String,
    pub pod_cidr: Cidr,
    /// The peer's address is one of this host's.
    pub has_own_address: bool,
    /// Unspecified if the host cannot be dialed.
    pub host: Ipv4Addr,
    pub key: Option<PublicKey>,
    /// The host relays only for those that ask it to.
    pub relays_on_request: bool,
    /// An annotation on one of the two Nodes chooses the path.
    pub is_pinned: bool,
    /// The link that both hosts are on.
    pub link: Option<PathDevice>,
    /// This host's address on that link.
    pub link_address: Option<Ipv4Addr>,
    pub options: PathOptions,
}

/// A kactor host that is not among the `PathPeers`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SkippedHost {
    pub node: String,
    pub pod_cidr: Cidr,
    /// Its bridge is on this machine, so it needs no path.
    pub is_local: bool,
}

pub fn skipped_hosts(
    local: &LocalNetworks<'_>,
    cache: &NetworkCache,
    peers: &PathPeers,
) -> Vec<SkippedHost> {
    let others = cache.node_networks().filter(|(name, _)| *name != local.node_name);
    let skipped = others.filter(|(_, it)| it.peering.is_kactor_host).filter_map(|(name, node)| {
        let pod_cidr = *node.pod_cidrs.first()?;
        let gateway = pod_cidr.ipv4_address_at(1)?;
        peers.get(&gateway).is_none_or(|it| it.node != name).then(|| SkippedHost {
            node: name.to_owned(),
            pod_cidr,
            is_local: local.host_addresses.iter().any(|it| it.address == gateway),
        })
    });
    skipped.take(SKIPPED_MAX).collect()
}

/// The interface on which a path starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PathDevice {
    pub index: u32,
    pub mtu: u32,
}

/// Returns an entry of `PathPeers`, or `None` if the node has no IPv4 pods or no candidate.
pub(super) fn describe(
    local: &LocalNetworks<'_>,
    cache: &NetworkCache,
    node: &RemoteNode<'_>,
    candidates: Vec<PathKind>,
) -> Option<(Ipv4Addr, PathPeer)> {
    let pod_cidr = *node.networks.first()?;
    let gateway = pod_cidr.ipv4_address_at(1)?;
    let (key, best) = (node.peering.path_key, *candidates.first()?);
    let chosen = cache.path_choices.get(&gateway).filter(|it| {
        key.is_some() && candidates.contains(&it.path) && candidates.contains(&it.ipv6_path)
    });
    let has_ipv6 = node.networks.iter().any(|it| it.family() == IpFamily::V6);
    let installed = chosen.copied().unwrap_or(PathChoice::new(best));
    let options = PathOptions {
        candidates,
        is_probed: key.is_some() && !node.peering.is_down,
        has_ipv6,
        installed,
    };
    let mut on_link = local.host_addresses.iter().filter(|it| Some(it.link) == node.link);
    let link = on_link.find(|it| link_network(it).is_some_and(|it| it.contains(node.host)));
    let link_address = link.map(|it| it.address);
    let link = link.map(|it| PathDevice { index: it.link, mtu: it.mtu });
    let relays_on_request = node.peering.is_relay && node.public_key.is_none();
    Some((
        gateway,
        PathPeer {
            node: node.name.to_owned(),
            pod_cidr,
            has_own_address: node.has_own_address,
            host: node.host,
            key,
            relays_on_request,
            is_pinned: false,
            link,
            link_address,
            options,
        },
    ))
}

/// The first candidate is the path of 0.2. A host that encrypts gets no other, because the tunnel would connect its
/// pods to unencrypted ones.
fn candidates(node: &RemoteNode<'_>, own_pin: Option<PathKind>) -> Vec<PathKind> {
    let can_choose = node.peering.path_key.is_some() && node.public_key.is_none();
    let pin = own_pin.max(node.peering.pinned_path).filter(|_| can_choose);
    let possible = PathKind::ALL.into_iter().filter(|it| match it {
        PathKind::Direct => node.link.is_some(),
        PathKind::Vxlan => !node.host.is_unspecified(),
        PathKind::Tunnel => can_choose,
    });
    let limit = if can_choose && pin.is_none() { PathKind::ALL.len() } else { 1 };
    possible.filter(|it| Some(*it) >= pin).take(limit).collect()
}

/// Adds the routes of a host that does not encrypt to those of `nodes` that are kactor hosts.
pub(super) fn plan(
    local: &LocalNetworks<'_>,
    cache: &NetworkCache,
    nodes: &[RemoteNode<'_>],
    out: &mut PodRoutes,
) {
    let own = local_peering(local, cache);
    let is_relay = own.is_some_and(|it| it.is_relay);
    let mut keyed = Vec::new();
    for node in
        nodes.iter().filter(|it| it.peering.is_kactor_host && it.peering.nat != Nat::Outbound)
    {
        let candidates = candidates(node, own.and_then(|it| it.pinned_path));
        let Some((gateway, mut peer)) = describe(local, cache, node, candidates) else { continue };
        // `mismatch_warnings` reports a peer that encrypts.
        peer.options.is_probed &= node.public_key.is_none();
        peer.is_pinned = own.and_then(|it| it.pinned_path).or(node.peering.pinned_path).is_some();
        add_routes(node, gateway, &peer.options, out);
        if let Some(key) = peer.key.filter(|_| node.public_key.is_none()) {
            let is_client = is_relay && peer.options.installed.is_relay_client;
            keyed.push((node, key, is_client || peer.options.is_open(PathKind::Tunnel)));
        }
        out.paths.insert(gateway, peer);
    }
    let wants_relay = out.paths.values().any(|it| it.options.is_open(PathKind::Tunnel));
    for (node, key, is_needed) in keyed {
        if is_needed || (wants_relay && node.peering.is_relay) {
            encrypted::add_fallback_peer(local, node, key, &mut out.fallback);
        }
    }
    out.fallback.is_relay = is_relay;
}

fn add_routes(
    node: &RemoteNode<'_>,
    gateway: Ipv4Addr,
    options: &PathOptions,
    out: &mut PodRoutes,
) {
    let PathChoice { path, ipv6_path, has_vxlan_worked, is_mtu_reduced, .. } = options.installed;
    let vxlan = VxlanPeer { host: node.host, next_hop_v4: node.next_hop_v4 };
    for &cidr in &node.networks {
        let link = node.link.filter(|_| cidr.family() == IpFamily::V4);
        let direct = link.map(|link| (cidr, DirectRoute { via: node.host, link }));
        let family_path = if cidr.family() == IpFamily::V4 { path } else { ipv6_path };
        match family_path {
            PathKind::Direct if direct.is_some() => out.direct.extend(direct),
            PathKind::Direct | PathKind::Vxlan => out.tunneled.extend([(cidr, vxlan)]),
            PathKind::Tunnel => out.fallback.networks.extend([cidr]),
        }
        // The peer may return to VXLAN before this host does.
        let expects_vxlan = family_path != PathKind::Tunnel
            || (has_vxlan_worked && options.is_open(PathKind::Vxlan));
        out.accepts_any_vxlan_source |= direct.is_none() && expects_vxlan;
        if path != PathKind::Direct && options.is_open(PathKind::Direct) {
            out.standby_direct.extend(direct);
        }
        let is_from_gateway = options.installed.uses_gateway_source && direct.is_some();
        out.from_gateway.extend(is_from_gateway.then_some(cidr));
        out.reduced_mtu.extend(is_mtu_reduced.then_some(cidr));
    }
    if path != PathKind::Vxlan && options.is_open(PathKind::Vxlan) {
        out.standby_vxlan.insert(gateway, vxlan);
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::{Value, json};
    use kactor_protocol::node::NodeWatchKind;

    use super::PathKind::{Direct, Tunnel, Vxlan};
    use super::*;
    use crate::routes::tests::{host_address, local_networks};

    const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 244, 1, 1);

    fn cache_with(annotations: &Value, address: &str, chosen: PathKind) -> NetworkCache {
        let node = json!({
            "metadata": {"annotations": annotations.clone()},
            "spec": {"podCIDR": "10.244.1.0/24"},
            "status": {"addresses": [{"type": "InternalIP", "address": address}]},
        });
        let mut cache = NetworkCache::default();
        cache
            .apply_change(NodeWatchKind::Nodes, (String::new(), "b".to_owned()), Some(&node))
            .unwrap();
        cache.path_choices.insert(GATEWAY, PathChoice::new(chosen));
        cache
    }

    #[test]
    fn choice_yields_to_pins_old_peers_and_encryption() {
        let key = format!("ed25519:{}", "1".repeat(64));
        let key = key.as_str();
        let old = json!({"kactor.dev/pod-path": "vxlan"});
        let new = json!({"kactor.dev/path-key": key});
        let pinned = json!({"kactor.dev/path-key": key, "kactor.dev/pod-path": "vxlan"});
        let encrypting = json!({"kactor.dev/path-key": key, "kactor.dev/pod-key": key});
        let host = [host_address("192.0.2.1", 24, 7, 1500)];
        for (annotations, address, chosen, expected) in [
            (&old, "192.0.2.2", Tunnel, Direct),
            (&new, "192.0.2.2", Direct, Direct),
            (&new, "192.0.2.2", Vxlan, Vxlan),
            (&new, "203.0.113.2", Tunnel, Tunnel),
            (&new, "192.0.2.1", Direct, Tunnel), // The same address, behind another NAT.
            (&pinned, "192.0.2.2", Direct, Vxlan),
            (&pinned, "192.0.2.2", Tunnel, Vxlan),
            (&encrypting, "192.0.2.2", Tunnel, Direct),
        ] {
            let routes = crate::routes::plan(
                &local_networks(&host),
                &cache_with(annotations, address, chosen),
            );
            let counts =
                [routes.direct.len(), routes.tunneled.len(), routes.fallback.networks.len()];
            assert_eq!(
                counts,
                PathKind::ALL.map(|it| usize::from(it == expected)),
                "{annotations}"
            );
            assert_eq!(routes.fallback.is_enabled(), expected == Tunnel);
            assert!(!routes.accepts_any_vxlan_source);
        }
        let plan_for = |it: &Value| {
            encrypted::plan(&local_networks(&host), &cache_with(it, "192.0.2.2", Direct), &[])
        };
        assert_eq!(plan_for(&encrypting).paths[&GATEWAY].options.candidates, [Tunnel]);
        assert!(
            plan_for(&new).peers.is_empty(),
            "a path key does not admit to an encrypted network"
        );
    }
}
