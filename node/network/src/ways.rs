//! How the pods of other nodes are reached from this host: a route where both hosts stand on one link, VXLAN where
//! routers lie between. IPv6 always takes the tunnel, which runs over IPv4: hosts need no address of that family. A host that
//! encrypts has other ways (`encrypted`).
//!
//! Pure; `links::remote` makes the kernel so. What a peer's end of the tunnel is called follows from its pod network
//! alone (`Peer::hop`, `Peer::hardware`), so hosts agree without telling each other. A node that says nothing usable
//! is left out, never guessed. Shape: flannel's host-gw and vxlan backends, chosen per peer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::cidr::{Cidr, Family, ipv4};
use crate::view::View;

pub mod encrypted;

/// The outer headers: Ethernet, IPv4, UDP, VXLAN.
const TUNNEL_OVERHEAD_BYTES: u32 = 50;
const MTU_DEFAULT: u32 = 1500;
/// The least that every IPv4 host takes.
const MTU_MIN: u32 = 576;
/// A narrower link has no IPv6; the outer packets are cut instead.
const MTU_IPV6_MIN: u16 = 1280;
/// Most reasons kept for people.
const REASONS_MAX: usize = 8;

/// One address of this host on a link that is not the instance's own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostAddress {
    pub link: u32,
    pub address: Ipv4Addr,
    pub prefix_len: u8,
    pub mtu: u32,
}

/// What does not change while the node runs, and the host's addresses.
#[derive(Debug, Clone)]
pub struct Place<'a> {
    pub node_name: &'a str,
    pub pod_cidr: Cidr,
    pub service_cidr: Cidr,
    /// The same two of IPv6, where pods have it.
    pub ipv6: Option<[Cidr; 2]>,
    pub host: &'a [HostAddress],
}

/// Every way to pods elsewhere.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ways {
    pub direct: BTreeMap<Cidr, Direct>,
    pub tunnelled: BTreeMap<Cidr, Peer>,
    pub tunnel_mtu: u32,
    /// Nodes whose pods are not reached, and why; a part of them.
    pub left_out: Vec<String>,
}

/// Through a neighbour on a link of this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Direct {
    pub via: Ipv4Addr,
    pub link: u32,
}

/// The far end of the tunnel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Peer {
    /// The host's address, where the outer packets go.
    pub host: Ipv4Addr,
    /// The first address of the node's first pod network: a name for the far end, nobody answers it.
    pub hop: Ipv4Addr,
}

impl Peer {
    pub fn hardware(&self) -> [u8; 6] {
        tunnel_hardware(self.hop)
    }

    /// The far end's name in routes of a family. That of IPv6 is link-local, which any link may have as a next hop.
    pub fn hop_of(&self, family: Family) -> IpAddr {
        match family {
            Family::V4 => self.hop.into(),
            Family::V6 => Ipv6Addr::from(0xfe80 << 112 | u128::from(self.hop.to_bits())).into(),
        }
    }
}

/// The address that the tunnel's device has on the host whose pod network begins there.
pub fn tunnel_hardware(hop: Ipv4Addr) -> [u8; 6] {
    let [a, b, c, d] = hop.octets();
    [0x0e, 0x58, a, b, c, d]
}

/// The ways for what is known now.
pub fn plan(place: &Place<'_>, view: &View) -> Ways {
    let least = if place.ipv6.is_some() { MTU_IPV6_MIN.into() } else { MTU_MIN };
    let tunnel_mtu = link_mtu(place, view).saturating_sub(TUNNEL_OVERHEAD_BYTES).max(least);
    let (others, left_out) = others(place, view);
    let mut out = Ways { tunnel_mtu, left_out, ..Ways::default() };
    for Other { host, link, hop, networks, .. } in others {
        for cidr in networks {
            match link.filter(|_| cidr.family() == Family::V4) {
                Some(link) => drop(out.direct.insert(cidr, Direct { via: host, link })),
                None => drop(out.tunnelled.insert(cidr, Peer { host, hop })),
            }
        }
    }
    out
}

impl Ways {
    pub fn is_empty(&self) -> bool {
        self.direct.is_empty() && self.tunnelled.is_empty()
    }

    /// Every far end once.
    pub fn peers(&self) -> BTreeSet<Peer> {
        self.tunnelled.values().copied().collect()
    }
}

/// A node of another host.
struct Other<'a> {
    name: &'a str,
    key: Option<&'a str>,
    host: Ipv4Addr,
    /// The link of this host that `host` is on.
    link: Option<u32>,
    hop: Ipv4Addr,
    /// Of its pods; they overlap no others.
    networks: Vec<Cidr>,
}

/// The nodes that need a way, and some reasons why others get none.
fn others<'a>(place: &Place<'_>, view: &'a View) -> (Vec<Other<'a>>, Vec<String>) {
    let (mut out, mut left_out) = (Vec::new(), Vec::new());
    let own = [place.pod_cidr, place.service_cidr].into_iter();
    let mut taken: BTreeSet<Cidr> = own.chain(place.ipv6.into_iter().flatten()).collect();
    for (name, node) in view.node_networks() {
        let first = node.pod_cidrs.first().and_then(|it| ipv4(it.first_address()));
        let Some(hop) = first.filter(|_| name != place.node_name) else {
            continue;
        };
        let usable =
            node.addresses.iter().copied().filter_map(ipv4).filter(|it| is_usable(*it, place));
        let usable: Vec<Ipv4Addr> = usable.collect();
        // Several nodes of one machine: their bridges stand on this host, and the kernel knows the way.
        if usable.iter().any(|it| place.host.iter().any(|own| own.address == *it)) {
            continue;
        }
        let Some((host, link)) = nearest(place, &usable) else {
            left_out.push(format!("node {name} has no address that could be used"));
            continue;
        };
        let mut networks = Vec::new();
        let is_served = |it: &&Cidr| it.family() == Family::V4 || place.ipv6.is_some();
        for cidr in node.pod_cidrs.iter().filter(is_served) {
            if let Some(other) = taken.iter().find(|it| it.overlaps(*cidr)) {
                left_out.push(format!("pods {cidr} of node {name} overlap {other}"));
            } else if usable.iter().any(|it| cidr.contains(*it)) {
                left_out.push(format!("node {name} stands inside its own pods' network {cidr}"));
            } else {
                taken.insert(*cidr);
                networks.push(*cidr);
            }
        }
        out.push(Other { name, key: node.key.as_deref(), host, link, hop, networks });
    }
    left_out.truncate(REASONS_MAX);
    (out, left_out)
}

/// An address on a shared link if the peer has one, with that link; else its first.
fn nearest(place: &Place<'_>, usable: &[Ipv4Addr]) -> Option<(Ipv4Addr, Option<u32>)> {
    let shared = usable.iter().find_map(|via| {
        let on = place.host.iter().find(|it| network(it).is_some_and(|it| it.contains(*via)))?;
        Some((*via, Some(on.link)))
    });
    shared.or_else(|| usable.first().map(|host| (*host, None)))
}

/// The network of a link, if others can be on it.
fn network(own: &HostAddress) -> Option<Cidr> {
    Cidr::new(own.address, own.prefix_len).filter(|it| (1..32).contains(&it.prefix_len()))
}

/// An address inside the networks of pods or services would lead the tunnel into itself.
fn is_usable(address: Ipv4Addr, place: &Place<'_>) -> bool {
    !(address.is_loopback()
        || address.is_unspecified()
        || address.is_multicast()
        || address.is_broadcast()
        || place.pod_cidr.contains(address)
        || place.service_cidr.contains(address))
}

/// Of the link that this node is known by, else of the narrowest.
fn link_mtu(place: &Place<'_>, view: &View) -> u32 {
    let known = view.node_networks().find(|it| it.0 == place.node_name);
    let known = known.map(|it| it.1.addresses.as_slice()).unwrap_or_default();
    let named =
        place.host.iter().filter(|it| known.contains(&it.address.into())).map(|it| it.mtu).min();
    named.or_else(|| place.host.iter().map(|it| it.mtu).min()).unwrap_or(MTU_DEFAULT)
}

#[cfg(test)]
mod tests;
