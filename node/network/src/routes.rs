//! Plans the routes to other nodes' pods: a direct route if both hosts share a link, otherwise VXLAN, unless `paths`
//! has chosen differently. IPv6 has no direct routes, so hosts need no IPv6 address. See `encrypted` for
//! `--pod-encryption`.
//!
//! No IO: `links::remote` installs them. A peer's tunnel addresses are derived from its pod CIDR
//! (`VxlanPeer::next_hop_v4`, `VxlanPeer::mac`), so hosts agree on them without coordination. A node without usable
//! addresses is skipped. The design follows flannel's host-gw and vxlan backends, chosen per peer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::cache::NetworkCache;
use crate::cidr::{Cidr, IpFamily, ipv4};
use crate::nat::Nat;
use crate::peering::NodePeering;

pub mod encrypted;
pub mod host_paths;
pub mod other_nodes;

/// Size of the outer headers: Ethernet, IPv4, UDP and VXLAN.
const TUNNEL_OVERHEAD_BYTES: u32 = 50;
const MTU_DEFAULT: u32 = 1500;
/// The minimum that every IPv4 host must accept.
const MTU_MIN: u32 = 576;
/// The minimum MTU for IPv6. The kernel disables IPv6 on a device with a lower MTU, so the tunnel keeps this MTU and
/// the outer packets are fragmented instead.
pub(crate) const MTU_IPV6_MIN: u16 = 1280;
/// Maximum number of problems to report.
const PROBLEMS_MAX: usize = 8;

/// An address of this host on an interface that this node did not create.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostAddress {
    pub link: u32,
    pub address: Ipv4Addr,
    pub prefix_len: u8,
    pub mtu: u32,
}

/// This node's name and networks, and the host's addresses.
#[derive(Debug, Clone)]
pub struct LocalNetworks<'a> {
    pub node_name: &'a str,
    pub pod_cidr: Cidr,
    pub service_cidr: Cidr,
    /// The IPv6 pod and Service CIDRs, if pods have IPv6.
    pub ipv6: Option<[Cidr; 2]>,
    pub host_addresses: &'a [HostAddress],
}

/// The routes to all pods on other nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodRoutes {
    pub direct: BTreeMap<Cidr, DirectRoute>,
    pub tunneled: BTreeMap<Cidr, VxlanPeer>,
    pub tunnel_mtu: u32,
    /// Set while VXLAN is the usual path to some pods. A router or a second interface may then change a peer's address.
    pub accepts_any_vxlan_source: bool,
    /// Direct routes that only probes use.
    pub standby_direct: BTreeMap<Cidr, DirectRoute>,
    /// The gateway addresses that only probes reach through VXLAN.
    pub standby_vxlan: BTreeMap<Ipv4Addr, VxlanPeer>,
    /// The encrypted tunnel, for the hosts that nothing else reaches.
    pub fallback: encrypted::EncryptedRoutes,
    pub reduced_mtu: BTreeSet<Cidr>,
    /// Those of `direct` that get no packets from the host's address.
    pub from_gateway: BTreeSet<Cidr>,
    pub paths: host_paths::PathPeers,
    /// Set while some node runs flannel.
    pub flannel: Option<other_nodes::FlannelRoutes>,
    /// Set while some node is not a kactor host.
    pub dns_clients: Option<other_nodes::DnsClients>,
    /// Why some nodes' pods are unreachable, limited to `PROBLEMS_MAX` entries.
    pub problems: Vec<String>,
}

/// A route through a neighbor on one of this host's links.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirectRoute {
    pub via: Ipv4Addr,
    pub link: u32,
}

/// The remote end of the VXLAN tunnel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct VxlanPeer {
    /// The host's address, which is the destination of the outer packets.
    pub host: Ipv4Addr,
    /// The network address of the node's primary pod CIDR. It only identifies the peer as a next hop and is not
    /// assigned to any interface.
    pub next_hop_v4: Ipv4Addr,
}

impl VxlanPeer {
    pub fn mac(&self) -> [u8; 6] {
        vxlan_mac(self.next_hop_v4)
    }

    /// Returns the peer's next-hop address for `family`. The IPv6 address is link-local, which is a valid next hop on
    /// any link.
    pub fn next_hop(&self, family: IpFamily) -> IpAddr {
        match family {
            IpFamily::V4 => self.next_hop_v4.into(),
            IpFamily::V6 => {
                Ipv6Addr::from(0xfe80 << 112 | u128::from(self.next_hop_v4.to_bits())).into()
            }
        }
    }
}

/// Returns the MAC address of the VXLAN device on the host whose pod CIDR starts at `next_hop_v4`.
pub fn vxlan_mac(next_hop_v4: Ipv4Addr) -> [u8; 6] {
    let [a, b, c, d] = next_hop_v4.octets();
    [0x0e, 0x58, a, b, c, d]
}

/// Computes the routes from the current cache.
pub fn plan(local: &LocalNetworks<'_>, cache: &NetworkCache) -> PodRoutes {
    let min_mtu = if local.ipv6.is_some() { MTU_IPV6_MIN.into() } else { MTU_MIN };
    let tunnel_mtu = link_mtu(local, cache).saturating_sub(TUNNEL_OVERHEAD_BYTES).max(min_mtu);
    let (nodes, problems) = remote_nodes(local, cache);
    let mut out = PodRoutes { tunnel_mtu, problems, ..PodRoutes::default() };
    other_nodes::plan(local, cache, &nodes, &mut out);
    out.problems.truncate(PROBLEMS_MAX);
    host_paths::plan(local, cache, &nodes, &mut out);
    out
}

impl PodRoutes {
    pub fn is_empty(&self) -> bool {
        self.paths.is_empty() && self.dns_clients.is_none()
    }

    /// Returns the distinct VXLAN peers.
    pub fn peers(&self) -> BTreeSet<VxlanPeer> {
        self.tunneled.values().copied().collect()
    }
}

/// A node on another host.
struct RemoteNode<'a> {
    name: &'a str,
    public_key: Option<&'a str>,
    peering: &'a NodePeering,
    /// Unspecified for a host that cannot be dialed.
    host: Ipv4Addr,
    /// The local link that `host` is directly reachable on.
    link: Option<u32>,
    /// The node's address is one of this host's.
    has_own_address: bool,
    next_hop_v4: Ipv4Addr,
    /// The node's pod CIDRs that overlap no other network.
    networks: Vec<Cidr>,
}

/// Returns the nodes that need routes, and the reasons why some were skipped.
fn remote_nodes<'a>(
    local: &LocalNetworks<'_>,
    cache: &'a NetworkCache,
) -> (Vec<RemoteNode<'a>>, Vec<String>) {
    let (mut out, mut problems) = (Vec::new(), Vec::new());
    let local_cidrs = [local.pod_cidr, local.service_cidr].into_iter();
    let mut used_cidrs: BTreeSet<Cidr> =
        local_cidrs.chain(local.ipv6.into_iter().flatten()).collect();
    // A kubelet can register a pod CIDR that is in use. So hosts come first, and then the oldest Nodes.
    let mut nodes: Vec<_> = cache.node_networks().collect();
    nodes.sort_by_key(|&(_, it)| (!it.peering.is_kactor_host, it.peering.created_at.as_deref()));
    let n_hosts = nodes.partition_point(|it| it.1.peering.is_kactor_host);
    let is_behind_nat = local_peering(local, cache).is_some_and(|it| it.nat == Nat::Outbound);
    for (position, &(name, node)) in nodes.iter().enumerate() {
        if position == n_hosts {
            // The CIDRs of a host that got no route are not free either.
            used_cidrs.extend(nodes[..n_hosts].iter().flat_map(|it| &it.1.pod_cidrs));
        }
        let network_address = node.pod_cidrs.first().and_then(|it| ipv4(it.first_address()));
        let Some(next_hop_v4) = network_address.filter(|_| name != local.node_name) else {
            continue;
        };
        let mut usable: Vec<Ipv4Addr> = match node.peering.nat {
            Nat::Off => node.addresses.iter().copied().filter_map(ipv4).collect(),
            Nat::Outbound => Vec::new(),
            Nat::Public(address) => vec![address],
        };
        usable.retain(|it| is_usable(*it, local));
        // Another node on this host has its bridge here, so the kernel already has a route. Behind a NAT, an equal
        // address belongs to another network.
        let is_local = |it: &Ipv4Addr| local.host_addresses.iter().any(|own| own.address == *it);
        let has_own_address = !is_behind_nat && usable.iter().any(is_local);
        if has_own_address {
            let has_bridge = node.pod_cidrs[0].ipv4_address_at(1).as_ref().is_some_and(is_local);
            if has_bridge || node.peering.path_key.is_none() {
                continue;
            }
            usable.clear();
        }
        let undialed = (has_own_address || node.peering.nat == Nat::Outbound)
            .then_some((Ipv4Addr::UNSPECIFIED, None));
        let Some((host, link)) = pick_address(local, &usable).or(undialed) else {
            problems.push(format!("node {name} has no usable address"));
            continue;
        };
        let mut networks = Vec::new();
        let is_enabled_family = |it: &&Cidr| it.family() == IpFamily::V4 || local.ipv6.is_some();
        for cidr in node.pod_cidrs.iter().filter(is_enabled_family) {
            if let Some(other) = used_cidrs.iter().find(|it| it.overlaps(*cidr)) {
                problems.push(format!("pod CIDR {cidr} of node {name} overlaps {other}"));
            } else if !cache.may_have_pod_cidr(node, *cidr) {
                problems.push(format!("pod CIDR {cidr} of node {name} is outside the cluster's"));
            } else if usable.iter().any(|it| cidr.contains(*it)) {
                problems.push(format!("node {name} has an address inside its own pod CIDR {cidr}"));
            } else {
                used_cidrs.insert(*cidr);
                networks.push(*cidr);
            }
        }
        out.push(RemoteNode {
            name,
            public_key: node.public_key.as_deref(),
            peering: &node.peering,
            host,
            link,
            has_own_address,
            next_hop_v4,
            networks,
        });
    }
    problems.truncate(PROBLEMS_MAX);
    (out, problems)
}

/// Returns what this node has published. The other nodes plan from the same values.
fn local_peering<'a>(
    local: &LocalNetworks<'_>,
    cache: &'a NetworkCache,
) -> Option<&'a NodePeering> {
    cache.node_networks().find(|it| it.0 == local.node_name).map(|it| &it.1.peering)
}

/// Picks a peer address on a shared link and returns it with that link, or else the peer's first address.
fn pick_address(local: &LocalNetworks<'_>, usable: &[Ipv4Addr]) -> Option<(Ipv4Addr, Option<u32>)> {
    let shared = usable.iter().find_map(|via| {
        let local_address = local
            .host_addresses
            .iter()
            .find(|it| link_network(it).is_some_and(|it| it.contains(*via)))?;
        Some((*via, Some(local_address.link)))
    });
    shared.or_else(|| usable.first().map(|host| (*host, None)))
}

/// Returns the network of a host address, unless its prefix is /0 or /32.
fn link_network(address: &HostAddress) -> Option<Cidr> {
    Cidr::new(address.address, address.prefix_len).filter(|it| (1..32).contains(&it.prefix_len()))
}

/// Returns whether the address can be a tunnel endpoint. An address inside the pod or Service CIDR would route the
/// tunnel into itself, and the kernel rejects a route through a link's broadcast address.
fn is_usable(address: Ipv4Addr, local: &LocalNetworks<'_>) -> bool {
    let is_broadcast_of = |link: Cidr| {
        link.len() > 2 && link.index_of(address).is_some_and(|it| u64::from(it) + 1 == link.len())
    };
    !(address.is_loopback()
        || address.is_unspecified()
        || address.is_multicast()
        || address.is_broadcast()
        || local.host_addresses.iter().filter_map(link_network).any(is_broadcast_of)
        || local.pod_cidr.contains(address)
        || local.service_cidr.contains(address))
}

/// Returns the MTU of the link with this node's address, or else the host's smallest MTU.
fn link_mtu(local: &LocalNetworks<'_>, cache: &NetworkCache) -> u32 {
    let node_addresses = cache.node_networks().find(|it| it.0 == local.node_name);
    let node_addresses = node_addresses.map(|it| it.1.addresses.as_slice()).unwrap_or_default();
    let node_link_mtu = local
        .host_addresses
        .iter()
        .filter(|it| node_addresses.contains(&it.address.into()))
        .map(|it| it.mtu)
        .min();
    node_link_mtu
        .or_else(|| local.host_addresses.iter().map(|it| it.mtu).min())
        .unwrap_or(MTU_DEFAULT)
}

#[cfg(test)]
mod tests;
