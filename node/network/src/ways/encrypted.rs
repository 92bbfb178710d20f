//! The ways of a host that encrypts: all pod networks lead into one device, and each peer's key opens the way to its own.
//!
//! Pure. A node without a key gets no way, and none in clear instead. As in WireGuard, a key stands for networks in both
//! directions: they say where a packet goes, and which sources are believed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use kactor_quic::pipes::{OVERHEAD_BYTES, PublicKey, WIDTH_MAX};

use super::{MTU_IPV6_MIN, Other, Place, REASONS_MAX, link_mtu, others};
use crate::cidr::{Cidr, Family};
use crate::view::View;

/// The outer headers: IPv4, UDP.
const OUTER_BYTES: u16 = 28;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ways {
    /// Where pods may be, here and elsewhere; none lies within another.
    pub networks: BTreeSet<Cidr>,
    /// This node's among them.
    pub own: Vec<Cidr>,
    pub peers: BTreeMap<PublicKey, Peer>,
    /// The longest packet that the device takes.
    pub width: u16,
    /// Nodes whose pods are not reached, and why; a part of them.
    pub left_out: Vec<String>,
}

/// Who holds a key. It is one node, unless one shows the key of another: that takes nothing from whose it is.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Peer {
    /// Each with its host's address.
    pub nodes: Vec<(String, Ipv4Addr)>,
    pub networks: Vec<Cidr>,
}

/// `cluster`: the networks that nodes get theirs from.
pub fn plan(place: &Place<'_>, view: &View, cluster: &[Cidr]) -> Ways {
    let link = u16::try_from(link_mtu(place, view)).unwrap_or(u16::MAX);
    let width = link.saturating_sub(OUTER_BYTES + OVERHEAD_BYTES).clamp(MTU_IPV6_MIN, WIDTH_MAX);
    let own: Vec<Cidr> = [place.pod_cidr].into_iter().chain(place.ipv6.map(|it| it[0])).collect();
    let is_served = |it: &Cidr| it.family() == Family::V4 || place.ipv6.is_some();
    let mut all: BTreeSet<Cidr> = cluster.iter().chain(&own).copied().filter(is_served).collect();
    let (others, left_out) = others(place, view);
    let mut peers: BTreeMap<PublicKey, Peer> = BTreeMap::new();
    for Other { name, key, host, networks, .. } in others {
        all.extend(&networks);
        if let Some(key) = key.and_then(PublicKey::parse) {
            let peer = peers.entry(key).or_default();
            peer.nodes.push((name.to_owned(), host));
            peer.networks.extend(networks);
        }
    }
    // In their order a network comes before those within it.
    let mut networks: BTreeSet<Cidr> = BTreeSet::new();
    for cidr in all {
        if !networks.last().is_some_and(|it| it.overlaps(cidr)) {
            networks.insert(cidr);
        }
    }
    Ways { networks, own, peers, width, left_out }
}

/// What the operator is to hear of nodes whose switch stands otherwise than that of `node`, which has `key`.
pub fn mismatches(view: &View, node: &str, key: Option<PublicKey>) -> Vec<String> {
    let others =
        view.node_networks().filter(|(name, it)| *name != node && !it.pod_cidrs.is_empty());
    let said = others.filter_map(|(name, other)| {
        let why = match (key, other.key.as_deref().map(PublicKey::parse)) {
            (None, None) | (Some(_), Some(Some(_))) => return None,
            (Some(_), None) => format!("{node} encrypts and {name} does not"),
            (None, Some(_)) => format!("{name} encrypts and {node} does not"),
            (Some(_), Some(None)) => format!("the key of {name} is of no kind that {node} knows"),
        };
        Some(format!(
            "pods of {node} and {name} do not reach each other: {why}; start the same kactor on all hosts, with the same --pod-encryption"
        ))
    });
    said.take(REASONS_MAX).collect()
}

/// Source and destination of an IP packet.
pub fn ends(packet: &[u8]) -> Option<(IpAddr, IpAddr)> {
    fn at<const N: usize>(packet: &[u8], offset: usize) -> Option<[u8; N]> {
        packet.get(offset..)?.first_chunk().copied()
    }
    match packet.first()? >> 4 {
        4 => Some((at::<4>(packet, 12)?.into(), at::<4>(packet, 16)?.into())),
        6 => Some((at::<16>(packet, 8)?.into(), at::<16>(packet, 24)?.into())),
        _ => None,
    }
}

impl Peer {
    /// Whether it comes from the peer's pods and goes to those of `own`: nobody speaks for another, or uses this host as a router.
    pub fn may_send(&self, packet: &[u8], own: &[Cidr]) -> bool {
        let has = |networks: &[Cidr], address| networks.iter().any(|it| it.contains(address));
        ends(packet).is_some_and(|(from, to)| has(&self.networks, from) && has(own, to))
    }
}

#[cfg(test)]
mod tests {
    use kactor_protocol::node::Feed;
    use kactor_quic::pipes::SecretKey;
    use serde_json::json;

    use super::super::tests::{dual, own, place};
    use super::*;
    use crate::cidr::octets;

    fn key(seed: u8) -> PublicKey {
        SecretKey::new([seed; 32]).public()
    }

    /// `b` has a key, `c` has none and a network outside of the cluster's, `d` shows the key of `b`, `e` one of another kind.
    fn view() -> View {
        let mut view = View::default();
        for (nth, name, cidrs, key) in [
            (2, "b", json!(["10.244.1.0/24", "fd00:244:0:1::/64"]), Some(key(2).to_string())),
            (3, "c", json!(["10.7.0.0/24"]), None),
            (4, "d", json!(["10.244.3.0/24"]), Some(key(2).to_string())),
            (5, "e", json!(["10.244.4.0/24"]), Some("other:00".to_owned())),
        ] {
            let annotations = key.map_or(json!({}), |it| json!({"kactor.dev/pod-key": it}));
            let addresses = json!([{"type": "InternalIP", "address": format!("192.0.2.{nth}")}]);
            let node = json!({
                "metadata": {"annotations": annotations},
                "spec": {"podCIDRs": cidrs},
                "status": {"addresses": addresses},
            });
            view.change(Feed::Nodes, (String::new(), name.to_owned()), Some(&node)).unwrap();
        }
        view
    }

    fn cidrs(text: &str) -> Vec<Cidr> {
        text.split(' ').map(|it| it.parse().unwrap()).collect()
    }

    #[test]
    fn all_pod_networks_lead_into_the_device_and_only_keys_lead_on() {
        let (host, cluster) =
            ([own("192.0.2.1", 24, 7, 1500)], cidrs("10.244.0.0/16 fd00:244::/56"));
        let ways = plan(&dual(&host), &view(), &cluster);
        assert_eq!(Vec::from_iter(ways.networks), cidrs("10.7.0.0/24 10.244.0.0/16 fd00:244::/56"));
        assert_eq!(ways.own, cidrs("10.244.0.0/24 fd00:244::/64"));
        let nodes = [("b", 2), ("d", 4)].map(|it| (it.0.to_owned(), [192, 0, 2, it.1].into()));
        let networks = cidrs("10.244.1.0/24 fd00:244:0:1::/64 10.244.3.0/24");
        assert_eq!(ways.peers, [(key(2), Peer { nodes: nodes.into(), networks })].into());
        let alone = plan(&place(&host), &View::default(), &cluster);
        assert_eq!(Vec::from_iter(alone.networks), cidrs("10.244.0.0/16"));
    }

    #[test]
    fn the_device_is_as_wide_as_the_link_lets_it() {
        for (link, width) in [(1500, 1420), (9000, 1420), (65536, 1420), (1450, 1370), (576, 1280)]
        {
            let host = [own("192.0.2.1", 24, 7, link)];
            assert_eq!(plan(&place(&host), &View::default(), &[]).width, width, "{link}");
        }
    }

    #[test]
    fn both_sides_name_a_switch_that_stands_otherwise() {
        let whys = |key| -> Vec<String> {
            let said = mismatches(&view(), "b", key);
            said.iter().map(|it| it.split([':', ';']).nth(1).unwrap().trim().to_owned()).collect()
        };
        let of_one_that_does =
            ["b encrypts and c does not", "the key of e is of no kind that b knows"];
        assert_eq!(whys(Some(key(2))), of_one_that_does);
        assert_eq!(whys(None), ["d encrypts and b does not", "e encrypts and b does not"]);
    }

    #[test]
    fn a_peer_speaks_for_its_own_pods_and_to_ours_alone() {
        let peer = Peer { nodes: vec![], networks: cidrs("10.244.1.0/24 fd00:244:0:1::/64") };
        let own = cidrs("10.244.0.0/24 fd00:244::/64");
        for (from, to, may) in [
            ("10.244.1.7", "10.244.0.9", true),
            ("10.244.2.7", "10.244.0.9", false),
            ("10.244.1.7", "192.0.2.1", false),
            ("fd00:244:0:1::7", "fd00:244::9", true),
            ("fd00:244::7", "fd00:244::9", false),
            ("fd00:244:0:1::7", "fd00:244:0:2::9", false),
        ] {
            let [from, to] = [from, to].map(|it| it.parse::<IpAddr>().unwrap());
            let head = if from.is_ipv4() { vec![0x45; 12] } else { vec![0x60; 8] };
            let mut packet = [head, octets(from), octets(to)].concat();
            assert_eq!(peer.may_send(&packet, &own), may, "{from} to {to}");
            assert!((0..packet.len()).all(|len| !peer.may_send(&packet[..len], &own)));
            packet[0] = 0x50;
            assert!(!peer.may_send(&packet, &own));
        }
    }
}
