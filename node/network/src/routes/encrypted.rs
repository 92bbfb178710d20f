//! Plans the routes for `--pod-encryption`: all pod networks are routed into one TUN device, and each peer's public key
//! is mapped to its pod CIDRs.
//!
//! No IO. A node without a key is unreachable; there is no unencrypted fallback. As with WireGuard's allowed IPs, a
//! key's networks determine both where packets are sent and which source addresses are accepted.
//!
//! A host behind NAT connects only to the control hosts, which relay its traffic with all other hosts. A relay decrypts
//! each packet and checks its source like any receiver. It needs no more trust than it has: a control host can already
//! replace the key in any Node.
//!
//! Two hosts that answer probes need no `--nat`: both dial, and they use a relay while they have no connection. With
//! `--pod-encryption`, that relay carries only a second connection between their gateway addresses, so it can neither
//! read nor forge their pods' packets. Without it, the tunnel is their last path, and is relayed hop by hop.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use kactor_tunnel::{MTU_MAX, OVERHEAD_BYTES, PublicKey, UdpPart, packet_addresses};

use super::host_paths::{self, PathPeers};
use super::{
    LocalNetworks, MTU_IPV6_MIN, PROBLEMS_MAX, RemoteNode, link_mtu, local_peering, remote_nodes,
};
use crate::cache::NetworkCache;
use crate::cidr::{Cidr, IpFamily};
use crate::encryption::PORT;
use crate::nat::Nat;
use crate::paths::PathKind;

/// Size of the outer headers: IPv4 and UDP.
const OUTER_HEADER_BYTES: u16 = 28;
const TUNNEL_PORTS: UdpPart = UdpPart::Start { source_port: PORT, destination_port: PORT };

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EncryptedRoutes {
    /// What is routed into the device: with encryption, all networks that may contain pods. None contains another.
    pub networks: BTreeSet<Cidr>,
    /// This node's pod CIDRs.
    pub local_cidrs: Vec<Cidr>,
    /// The keys that this host has a connection with.
    pub peers: BTreeMap<PublicKey, EncryptedPeer>,
    /// The pod CIDRs of the other nodes. They do not overlap.
    owners: BTreeMap<Cidr, NetworkOwner>,
    /// The peers that relay, in order of preference.
    relays: Vec<PublicKey>,
    /// Whether this host relays.
    pub(super) is_relay: bool,
    /// Empty if the tunnel is only a fallback.
    pub paths: PathPeers,
    /// The MTU of the TUN device.
    pub mtu: u16,
    /// Why some nodes' pods are unreachable, limited to `PROBLEMS_MAX` entries.
    pub problems: Vec<String>,
}

/// The nodes that publish one public key, usually just one. A node that publishes another node's key does not affect
/// the real owner.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EncryptedPeer {
    /// The name and host address of each node that can be dialed.
    pub nodes: Vec<(String, Ipv4Addr)>,
    /// This host is behind NAT, so it dials whichever key is lower.
    pub must_dial: bool,
    /// The peer is behind NAT, so it dials whichever key is lower.
    pub is_behind_nat: bool,
    /// Either host may be behind NAT, so both dial.
    pub both_dial: bool,
    /// The addresses at which the nodes can be dialed through a relay.
    pub gateways: Vec<Ipv4Addr>,
}

/// The node that has a pod CIDR.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct NetworkOwner {
    key: PublicKey,
    is_behind_nat: bool,
    /// This host has no connection with the node, and reaches it through a relay.
    is_relayed: bool,
    fallback: RelayFallback,
}

/// What a relay carries while this host has no direct connection with a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RelayFallback {
    Nothing,
    PodPackets,
    /// Only a tunnel connection with this gateway address.
    Connection(Ipv4Addr),
}

/// What to do with a packet from a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PacketAction {
    Deliver,
    Relay(PublicKey),
}

/// Computes the routes. `cluster_cidrs` are the networks from which pod CIDRs are allocated.
pub fn plan(
    local: &LocalNetworks<'_>,
    cache: &NetworkCache,
    cluster_cidrs: &[Cidr],
) -> EncryptedRoutes {
    let host_mtu = u16::try_from(link_mtu(local, cache)).unwrap_or(u16::MAX);
    let mtu =
        host_mtu.saturating_sub(OUTER_HEADER_BYTES + OVERHEAD_BYTES).clamp(MTU_IPV6_MIN, MTU_MAX);
    let local_cidrs = own_cidrs(local);
    let is_enabled_family = |it: &Cidr| it.family() == IpFamily::V4 || local.ipv6.is_some();
    let mut pod_networks: BTreeSet<Cidr> =
        cluster_cidrs.iter().chain(&local_cidrs).copied().filter(is_enabled_family).collect();
    let (nodes, mut problems) = remote_nodes(local, cache);
    let own = local_peering(local, cache);
    let is_relay = own.is_some_and(|it| it.is_relay);
    let must_dial = own.is_some_and(|it| it.nat == Nat::Outbound);
    let mut peers: BTreeMap<PublicKey, EncryptedPeer> = BTreeMap::new();
    let mut owners: BTreeMap<Cidr, NetworkOwner> = BTreeMap::new();
    let (mut relays, mut relayed_node) = (Vec::new(), None);
    let keyed = nodes.iter().filter(|it| it.public_key.is_some());
    let paths: PathPeers = keyed
        .filter_map(|it| host_paths::describe(local, cache, it, vec![PathKind::Tunnel]))
        .collect();
    for RemoteNode { name, public_key: key, host, networks, peering, .. } in nodes {
        pod_networks.extend(&networks);
        let Some(key) = key.and_then(PublicKey::parse) else { continue };
        let is_behind_nat = peering.nat == Nat::Outbound;
        let is_relayed = (must_dial || is_behind_nat) && !is_relay && !peering.is_relay;
        let can_use_relay = peering.path_key.is_some();
        let gateway = gateway_of(&networks).filter(|_| can_use_relay);
        let fallback = gateway.map_or(RelayFallback::Nothing, RelayFallback::Connection);
        let owner = NetworkOwner { key, is_behind_nat, is_relayed, fallback };
        owners.extend(networks.into_iter().map(|it| (it, owner)));
        if is_relayed {
            relayed_node = Some(name);
            continue;
        }
        relays.extend(peering.is_relay.then_some(key));
        let peer = peers.entry(key).or_default();
        peer.gateways.extend(gateway);
        peer.must_dial = must_dial;
        peer.is_behind_nat |= is_behind_nat;
        peer.both_dial |= can_use_relay && !must_dial && !is_behind_nat;
        peer.nodes.extend((!host.is_unspecified()).then(|| (name.to_owned(), host)));
    }
    if let Some(name) = relayed_node.filter(|_| relays.is_empty()) {
        problems.push(format!(
            "pods on node {name} are unreachable: a NAT is in between, and no control host can relay; run the same \
             kactor version with --pod-encryption on on the control hosts"
        ));
        problems.truncate(PROBLEMS_MAX);
    }
    // A relay of 0.2 drops a packet that is too large for its next hop, and home links often have a small MTU.
    let mtu =
        if must_dial || owners.values().any(|it| it.is_behind_nat) { MTU_IPV6_MIN } else { mtu };
    // In sorted order, a network precedes those that it contains.
    let mut networks: BTreeSet<Cidr> = BTreeSet::new();
    for cidr in pod_networks {
        if !networks.last().is_some_and(|it| it.overlaps(cidr)) {
            networks.insert(cidr);
        }
    }
    EncryptedRoutes { networks, local_cidrs, peers, owners, relays, is_relay, paths, mtu, problems }
}

fn gateway_of(networks: &[Cidr]) -> Option<Ipv4Addr> {
    networks.first()?.ipv4_address_at(1)
}

fn own_cidrs(local: &LocalNetworks<'_>) -> Vec<Cidr> {
    [local.pod_cidr].into_iter().chain(local.ipv6.map(|it| it[0])).collect()
}

/// Connects a host that does not encrypt to another such host. This routes nothing into the tunnel.
pub(super) fn add_fallback_peer(
    local: &LocalNetworks<'_>,
    node: &RemoteNode<'_>,
    key: PublicKey,
    out: &mut EncryptedRoutes,
) {
    (out.local_cidrs, out.mtu) = (own_cidrs(local), MTU_IPV6_MIN);
    let owner = NetworkOwner {
        key,
        is_behind_nat: false,
        is_relayed: false,
        fallback: RelayFallback::PodPackets,
    };
    out.owners.extend(node.networks.iter().map(|it| (*it, owner)));
    out.relays.extend(node.peering.is_relay.then_some(key));
    let peer = out.peers.entry(key).or_default();
    peer.both_dial = true;
    peer.nodes.extend((!node.host.is_unspecified()).then(|| (node.name.to_owned(), node.host)));
}

/// Returns a warning for each node whose encryption setting differs from that of `node`, which has `key`.
pub fn mismatch_warnings(cache: &NetworkCache, node: &str, key: Option<PublicKey>) -> Vec<String> {
    let others =
        cache.node_networks().filter(|(name, it)| *name != node && !it.pod_cidrs.is_empty());
    let messages = others.filter_map(|(name, other)| {
        if key.is_some() && !other.peering.is_kactor_host {
            return Some(format!(
                "pods on {node} and {name} cannot reach each other: {node} encrypts pod traffic, and \
                 {name} is not a kactor host; run kactor on {name}, or turn --pod-encryption off"
            ));
        }
        let reason = match (key, other.public_key.as_deref().map(PublicKey::parse)) {
            (None, None) | (Some(_), Some(Some(_))) => return None,
            (Some(_), None) => format!("{node} encrypts and {name} does not"),
            (None, Some(_)) => format!("{name} encrypts and {node} does not"),
            (Some(_), Some(None)) => format!("the key of {name} has a type that {node} does not support"),
        };
        Some(format!(
            "pods on {node} and {name} cannot reach each other: {reason}; run the same kactor version on \
                 all hosts, and give --pod-encryption on a control host and no other value elsewhere"
        ))
    });
    messages.take(PROBLEMS_MAX).collect()
}

impl EncryptedRoutes {
    pub fn is_enabled(&self) -> bool {
        !self.local_cidrs.is_empty()
    }

    fn owner(&self, address: IpAddr) -> Option<&NetworkOwner> {
        let candidate = self.owners.range(..=Cidr::single(address)).next_back();
        candidate.filter(|it| it.0.contains(address)).map(|it| it.1)
    }

    /// Whether packets to `address` pass the tunnel.
    pub fn is_remote_pod(&self, address: IpAddr) -> bool {
        self.owner(address).is_some()
    }

    /// Returns the peers that can take a packet from this host, in order of preference.
    pub fn next_hops(&self, packet: &[u8]) -> &[PublicKey] {
        match packet_addresses(packet).and_then(|it| self.owner(it.1)) {
            Some(owner) if owner.is_relayed => &self.relays,
            Some(owner) => std::slice::from_ref(&owner.key),
            None => &[],
        }
    }

    /// Returns the relays that can take the packet if none of `next_hops` is connected.
    pub fn fallback_hops(&self, packet: &[u8]) -> &[PublicKey] {
        let Some((source, destination)) = packet_addresses(packet) else { return &[] };
        // The tunnel's own packets fit the device, so a fragment is another program's.
        let part = UdpPart::of(packet).filter(|it| *it != UdpPart::LaterFragment);
        if self.may_use_relay(source, destination, part) { &self.relays } else { &[] }
    }

    fn may_use_relay(&self, local: IpAddr, remote: IpAddr, part: Option<UdpPart>) -> bool {
        self.owner(remote).is_some_and(|owner| match owner.fallback {
            RelayFallback::Nothing => false,
            RelayFallback::PodPackets => true,
            RelayFallback::Connection(gateway) => {
                remote == IpAddr::V4(gateway)
                    && self.is_own_gateway(local)
                    && matches!(part, Some(TUNNEL_PORTS | UdpPart::LaterFragment))
            }
        })
    }

    fn is_own_gateway(&self, address: IpAddr) -> bool {
        gateway_of(&self.local_cidrs).map(IpAddr::V4) == Some(address)
    }

    /// Whether this is the tunnel's own packet, and a connection with `peer_address` would send it into the device
    /// again.
    pub fn would_loop(&self, packet: &[u8], peer_address: IpAddr) -> bool {
        matches!(UdpPart::of(packet), Some(UdpPart::Start { source_port: PORT, .. }))
            && packet_addresses(packet).is_some_and(|it| self.is_own_gateway(it.0))
            && self.is_remote_pod(peer_address)
    }

    /// Decides on a packet from `peer`; `None` drops it. A peer may send only from its own pods, and a relay also from
    /// the pods that this host may reach through relays. No packet is relayed twice.
    pub fn receive(&self, peer: PublicKey, packet: &[u8]) -> Option<PacketAction> {
        let (source, destination) = packet_addresses(packet)?;
        let sender = self.owner(source)?;
        let is_from_owner = !sender.is_relayed && sender.key == peer;
        let is_from_relay = self.relays.contains(&peer)
            && (sender.is_relayed || self.may_use_relay(destination, source, UdpPart::of(packet)));
        if !is_from_owner && !is_from_relay {
            return None;
        }
        if self.local_cidrs.iter().any(|it| it.contains(destination)) {
            return Some(PacketAction::Deliver);
        }
        let receiver = self.owner(destination).filter(|it| self.is_relay && it.key != peer)?;
        let needs_relay = sender.is_behind_nat
            || receiver.is_behind_nat
            || receiver.fallback != RelayFallback::Nothing;
        (is_from_owner && needs_relay).then_some(PacketAction::Relay(receiver.key))
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;
    use kactor_protocol::node::NodeWatchKind;
    use kactor_tunnel::SecretKey;

    use super::super::tests::{dual_stack_networks, host_address, local_networks};
    use super::*;
    use crate::cidr::octets;

    fn key(seed: u8) -> PublicKey {
        SecretKey::new([seed; 32]).public()
    }

    /// `b` has a key, `c` has none and a network outside the cluster CIDR, `d` publishes the key of `b`, and `e` has an
    /// unknown key type.
    fn test_cache() -> NetworkCache {
        let mut cache = NetworkCache::default();
        for (last_octet, name, cidrs, key) in [
            (2, "b", json!(["10.244.1.0/24", "fd00:244:0:1::/64"]), Some(key(2).to_string())),
            (3, "c", json!(["10.7.0.0/24"]), None),
            (4, "d", json!(["10.244.3.0/24"]), Some(key(2).to_string())),
            (5, "e", json!(["10.244.4.0/24"]), Some("other:00".to_owned())),
        ] {
            let annotations = key.map_or(json!({}), |it| json!({"kactor.dev/pod-key": it}));
            let addresses =
                json!([{"type": "InternalIP", "address": format!("192.0.2.{last_octet}")}]);
            let node = json!({
                "metadata": {"annotations": annotations},
                "spec": {"podCIDRs": cidrs},
                "status": {"addresses": addresses},
            });
            cache
                .apply_change(NodeWatchKind::Nodes, (String::new(), name.to_owned()), Some(&node))
                .unwrap();
        }
        cache
    }

    fn cidrs(text: &str) -> Vec<Cidr> {
        text.split(' ').map(|it| it.parse().unwrap()).collect()
    }

    #[test]
    fn routes_all_pod_cidrs_to_device_and_only_keyed_nodes_are_peers() {
        let (host, cluster) =
            ([host_address("192.0.2.1", 24, 7, 1500)], cidrs("10.244.0.0/16 fd00:244::/56"));
        let routes = plan(&dual_stack_networks(&host), &test_cache(), &cluster);
        assert_eq!(
            Vec::from_iter(routes.networks),
            cidrs("10.7.0.0/24 10.244.0.0/16 fd00:244::/56")
        );
        assert_eq!(routes.local_cidrs, cidrs("10.244.0.0/24 fd00:244::/64"));
        let nodes = [("b", 2), ("d", 4)].map(|it| (it.0.to_owned(), [192, 0, 2, it.1].into()));
        let peer = EncryptedPeer { nodes: nodes.into(), ..EncryptedPeer::default() };
        assert_eq!(routes.peers, [(key(2), peer)].into());
        let networks = cidrs("10.244.1.0/24 10.244.3.0/24 fd00:244:0:1::/64");
        assert_eq!(Vec::from_iter(routes.owners.into_keys()), networks);
        let single_node = plan(&local_networks(&host), &NetworkCache::default(), &cluster);
        assert_eq!(Vec::from_iter(single_node.networks), cidrs("10.244.0.0/16"));
    }

    #[test]
    fn device_mtu_follows_link_mtu() {
        for (link, mtu) in [(1500, 1420), (9000, 1420), (65536, 1420), (1450, 1370), (576, 1280)] {
            let host = [host_address("192.0.2.1", 24, 7, link)];
            assert_eq!(
                plan(&local_networks(&host), &NetworkCache::default(), &[]).mtu,
                mtu,
                "{link}"
            );
        }
    }

    #[test]
    fn both_sides_report_encryption_mismatch() {
        let reasons = |key| -> Vec<String> {
            let messages = mismatch_warnings(&test_cache(), "b", key);
            messages
                .iter()
                .map(|it| it.split([':', ';']).nth(1).unwrap().trim().to_owned())
                .collect()
        };
        let when_encrypting =
            ["b encrypts and c does not", "the key of e has a type that b does not support"];
        assert_eq!(reasons(Some(key(2))), when_encrypting);
        assert_eq!(reasons(None), ["d encrypts and b does not", "e encrypts and b does not"]);
    }

    #[test]
    fn peer_may_send_only_from_its_pods_to_local_pods() {
        let host = [host_address("192.0.2.1", 24, 7, 1500)];
        let routes = plan(&dual_stack_networks(&host), &test_cache(), &[]);
        assert_eq!(routes.next_hops(&packet("10.244.0.9", "10.244.1.0")), [key(2)]);
        let may_send = |packet: &[u8]| routes.receive(key(2), packet).is_some();
        for (source, destination, is_allowed) in [
            ("10.244.1.7", "10.244.0.9", true),
            ("10.244.1.0", "10.244.0.0", true), // The addresses of the Ingress proxies.
            ("fd00:244:0:1::", "fd00:244::", true),
            ("10.244.2.0", "10.244.0.9", false),
            ("10.244.2.7", "10.244.0.9", false),
            ("10.244.1.7", "192.0.2.1", false),
            ("fd00:244:0:1::7", "fd00:244::9", true),
            ("fd00:244::7", "fd00:244::9", false),
            ("fd00:244:0:1::7", "fd00:244:0:2::9", false),
        ] {
            let mut packet = packet(source, destination);
            assert_eq!(may_send(&packet), is_allowed, "{source} to {destination}");
            assert!((0..packet.len()).all(|len| !may_send(&packet[..len])));
            packet[0] = 0x50;
            assert!(!may_send(&packet));
        }
    }

    fn packet(source: &str, destination: &str) -> Vec<u8> {
        let [source, destination] = [source, destination].map(|it| it.parse::<IpAddr>().unwrap());
        let header = if source.is_ipv4() { vec![0x45; 12] } else { vec![0x60; 8] };
        [header, octets(source), octets(destination)].concat()
    }

    /// Plans for node `own`. Node N has key N and 10.244.N.0/24. Nodes 0 and 1 are control hosts, 2 and 3 are ordinary
    /// workers, and 4 and 5 are behind NAT and have the same address as 3.
    fn plan_with_nat(own: u8) -> EncryptedRoutes {
        plan_with_probing_nodes(own, &[])
    }

    fn plan_with_probing_nodes(own: u8, probing: &[u8]) -> EncryptedRoutes {
        let address = |node: u8| format!("192.0.2.{}", node.min(3) + 1);
        let cidr = |node: u8| format!("10.244.{node}.0/24");
        let mut cache = NetworkCache::default();
        for (index, nat) in (0..).zip(["203.0.113.1", "off", "off", "off", "outbound", "outbound"])
        {
            let pod_key = key(index).to_string();
            let path_key = if probing.contains(&index) { pod_key.clone() } else { String::new() };
            let annotations = json!({
                "kactor.dev/pod-key": pod_key, "kactor.dev/path-key": path_key, "kactor.dev/nat": nat,
            });
            let labels = if index < 2 {
                json!({"node-role.kubernetes.io/control-plane": ""})
            } else {
                json!({})
            };
            let node = json!({
                "metadata": {"annotations": annotations, "labels": labels},
                "spec": {"podCIDR": cidr(index)},
                "status": {"addresses": [{"type": "InternalIP", "address": address(index)}]},
            });
            cache
                .apply_change(NodeWatchKind::Nodes, (String::new(), index.to_string()), Some(&node))
                .unwrap();
        }
        let (name, host) = (own.to_string(), [host_address(&address(own), 24, 7, 1500)]);
        let pod_cidr = cidr(own).parse().unwrap();
        plan(&LocalNetworks { node_name: &name, pod_cidr, ..local_networks(&host) }, &cache, &[])
    }

    fn pod_packet(source: u8, destination: u8) -> Vec<u8> {
        packet(&format!("10.244.{source}.7"), &format!("10.244.{destination}.7"))
    }

    #[test]
    fn host_behind_nat_dials_only_control_hosts() {
        let routes = plan_with_nat(4);
        assert_eq!((routes.peers.len(), routes.mtu), (2, 1280));
        assert_eq!(routes.peers[&key(0)].nodes[0].1, Ipv4Addr::new(203, 0, 113, 1));
        assert!(routes.peers.values().all(|it| it.must_dial));
        assert_eq!(routes.next_hops(&pod_packet(4, 1)), [key(1)]);
        for other in [2, 3, 5] {
            assert_eq!(routes.next_hops(&pod_packet(4, other)), [key(0), key(1)]);
        }
        let expected = EncryptedPeer { is_behind_nat: true, ..EncryptedPeer::default() };
        assert_eq!(plan_with_nat(0).peers[&key(4)], expected);
        assert_eq!([0, 2].map(|it| plan_with_nat(it).mtu), [1280; 2]);
    }

    #[test]
    fn fallback_relays_once_and_only_through_control_hosts() {
        for (own, peer, source, destination, expected) in [
            (0, 2, 2, 3, Some(PacketAction::Relay(key(3)))),
            (3, 0, 2, 3, Some(PacketAction::Deliver)),
            (0, 1, 2, 3, None),
            (0, 2, 1, 3, None),
            (3, 2, 1, 3, None),
            (2, 3, 3, 1, None),
        ] {
            let (mut routes, packet) = (plan_with_nat(own), pod_packet(source, destination));
            routes.owners.values_mut().for_each(|it| it.fallback = RelayFallback::PodPackets);
            assert_eq!(routes.receive(key(peer), &packet), expected, "at {own} from {peer}");
        }
    }

    #[test]
    fn relay_between_encrypting_workers_carries_only_their_connection() {
        let [relay, sender, receiver] =
            [0, 2, 3].map(|it| plan_with_probing_nodes(it, &[0, 1, 2, 3]));
        let gateway = Ipv4Addr::new(10, 244, 3, 1);
        assert_eq!(sender.peers[&key(3)].gateways, [gateway]);
        let build = |from: u8, to: u8, protocol: u8, port: u16, offset: u8| {
            let mut bytes = packet(&format!("10.244.2.{from}"), &format!("10.244.3.{to}"));
            bytes[6..10].copy_from_slice(&[0, offset, 64, protocol]);
            bytes.extend([PORT, port].into_iter().flat_map(u16::to_be_bytes));
            bytes
        };
        let (own, of_pod) = (build(1, 1, 17, PORT, 0), build(7, 1, 17, PORT, 0));
        assert_eq!(relay.receive(key(2), &own), Some(PacketAction::Relay(key(3))));
        assert!(sender.would_loop(&own, gateway.into()));
        assert!(!sender.would_loop(&own, IpAddr::from([192, 0, 2, 1])));
        assert!(!sender.would_loop(&of_pod, gateway.into()));
        for (bytes, is_sent, is_accepted) in [
            (own, true, true),
            (build(1, 1, 17, PORT, 9), false, true),
            (of_pod, false, false),
            (build(1, 7, 17, PORT, 0), false, false),
            (build(7, 7, 17, PORT, 9), false, false),
            (build(1, 1, 17, 53, 0), false, false),
            (build(1, 1, 6, PORT, 0), false, false),
        ] {
            assert_eq!(sender.fallback_hops(&bytes).contains(&key(0)), is_sent, "{bytes:?}");
            assert_eq!(receiver.receive(key(0), &bytes).is_some(), is_accepted, "{bytes:?}");
            assert_eq!(receiver.receive(key(2), &bytes), Some(PacketAction::Deliver));
        }
    }

    #[test]
    fn relays_only_genuine_packets_of_hosts_behind_nat() {
        use PacketAction::{Deliver, Relay};
        for (own, peer, source, destination, expected) in [
            (0, 4, 4, 0, Some(Deliver)),
            (0, 4, 4, 5, Some(Relay(key(5)))),
            (0, 4, 4, 2, Some(Relay(key(2)))),
            (0, 2, 2, 4, Some(Relay(key(4)))),
            (0, 2, 2, 3, None), // They have a connection of their own.
            (0, 4, 4, 4, None),
            (0, 4, 2, 5, None), // Forged.
            (0, 4, 5, 0, None),
            (0, 4, 0, 5, None),
            (0, 1, 4, 5, None), // Already relayed.
            (5, 0, 4, 5, Some(Deliver)),
            (5, 1, 3, 5, Some(Deliver)),
            (5, 0, 1, 5, None),
            (5, 0, 5, 5, None),
            (3, 0, 4, 3, Some(Deliver)),
            (2, 0, 3, 2, None), // A relay may not speak for a direct peer.
            (2, 3, 4, 2, None), // A worker is no relay.
            (2, 3, 3, 4, None),
        ] {
            let action = plan_with_nat(own).receive(key(peer), &pod_packet(source, destination));
            assert_eq!(action, expected, "at {own} from {peer}: {source} to {destination}");
        }
    }
}
