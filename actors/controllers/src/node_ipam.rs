//! Node IPAM: every Node gets a range of Pod addresses of its own in each family, cut from the cluster's.
//!
//! One key for all Nodes: two Nodes planned beside each other would be given the same range.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use kactor_protocol::store::Key;
use kactor_view::{Changed, ClusterView, Object};
use serde_json::json;

use crate::controller::{Controller, NoMemory, Pass};
use crate::plan::{Pace, Plan, Severity};

/// Kubernetes cuts an IPv6 network into at most so many bits of nodes.
const NODE_BITS_MAX: u8 = 16;

pub struct NodeIpam {
    /// Of IPv4.
    pub cluster: CidrRange,
    /// The prefix length of each Node's IPv4 range.
    pub node_prefix: u8,
    /// Of IPv6, in a dual-stack cluster.
    pub cluster6: Option<CidrRange>,
}

/// An IPv4 or IPv6 network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CidrRange {
    pub first: IpAddr,
    pub prefix: u8,
}

impl CidrRange {
    /// `10.244.0.0/16`; host bits must be zero.
    pub fn parse(text: &str) -> Option<Self> {
        let (address, prefix) = text.split_once('/')?;
        let (address, prefix) = (address.parse().ok()?, prefix.parse().ok()?);
        let range = Self::around(address, prefix);
        (prefix <= width(address) && range.first == address).then_some(range)
    }

    /// The one of that length that the address is in.
    pub fn around(address: IpAddr, prefix: u8) -> Self {
        let host_bits = Self { first: address, prefix }.host_bits();
        Self { first: like(address, bits(address) & !host_bits), prefix }
    }

    pub fn last(self) -> IpAddr {
        like(self.first, bits(self.first) | self.host_bits())
    }

    /// Never across families: every IPv4 address sorts before every IPv6 address.
    pub fn overlaps(self, other: CidrRange) -> bool {
        self.first <= other.last() && other.first <= self.last()
    }

    fn host_bits(self) -> u128 {
        let n_bits = width(self.first).saturating_sub(self.prefix);
        u128::MAX.checked_shr(128 - u32::from(n_bits)).unwrap_or(0)
    }

    /// Its parts of the given prefix length, in order.
    fn parts(self, prefix: u8) -> impl Iterator<Item = CidrRange> {
        let first = (self.prefix <= prefix).then_some(Self { prefix, ..self });
        std::iter::successors(first, move |it| {
            let next = || Self { first: like(it.first, bits(it.last()) + 1), prefix };
            (it.last() < self.last()).then(next)
        })
    }
}

fn width(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

pub(crate) fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(it) => it.to_bits().into(),
        IpAddr::V6(it) => it.to_bits(),
    }
}

/// The address of these bits, in the family of another.
pub(crate) fn like(other: IpAddr, bits: u128) -> IpAddr {
    match other {
        IpAddr::V4(_) => Ipv4Addr::from_bits(bits as u32).into(),
        IpAddr::V6(_) => Ipv6Addr::from_bits(bits).into(),
    }
}

impl std::fmt::Display for CidrRange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.first, self.prefix)
    }
}

impl NodeIpam {
    /// Each network with the prefix length of a Node's part. Of IPv6 that is a /64, or as much less as leaves room for all Nodes that
    /// IPv4 has room for; but never fewer addresses than a Node has of IPv4.
    fn networks(&self) -> impl Iterator<Item = (CidrRange, u8)> {
        let node_bits = self.node_prefix.saturating_sub(self.cluster.prefix).min(NODE_BITS_MAX);
        let longest = 96 + self.node_prefix;
        let six = self.cluster6.map(|it| (it, (it.prefix + node_bits).clamp(64, longest)));
        [(self.cluster, self.node_prefix)].into_iter().chain(six)
    }
}

fn everything() -> Key {
    Key::new("kactor.internal", "podcidrs", "", "all").expect("a constant")
}

impl Controller for NodeIpam {
    const NAME: &'static str = "node-controller";
    type Memory = NoMemory;

    fn wakes(&self, changed: &Changed, _: &ClusterView) -> Vec<Key> {
        match changed.object() {
            Some(Object::Node(_)) => vec![everything()],
            _ => Vec::new(),
        }
    }

    fn reconcile(&self, pass: &Pass<'_>, _: &mut NoMemory) -> Plan {
        // A node is not ready before it has its range: none waits for the write of another.
        let mut plan = Plan { pace: Pace::Abreast, ..Plan::new() };
        let nodes = pass.view.nodes();
        let named = nodes.iter().flat_map(|it| it.pod_cidr.iter().chain(&it.pod_cidr6));
        // By their first address: a pass asks of each part whether it is taken.
        let mut given: Vec<(IpAddr, IpAddr)> =
            named.filter_map(|it| CidrRange::parse(it)).map(|it| (it.first, it.last())).collect();
        given.sort_unstable();
        let mut free: Vec<_> =
            self.networks().map(|(it, prefix)| (it, untaken(it.parts(prefix), &given))).collect();
        let mut planned = BTreeSet::new();
        for node in nodes.iter().filter(|it| it.pod_cidr.is_none() && !it.meta.is_terminating()) {
            // All at once or none: the API lets nobody add a range later.
            let parts = free.iter_mut().map(|(network, parts)| parts.next().ok_or(*network));
            let parts: Vec<String> = match parts.collect::<Result<Vec<_>, _>>() {
                Ok(parts) => parts.iter().map(ToString::to_string).collect(),
                Err(network) => {
                    let message = format!("no range is left in {network} for {}", node.name());
                    plan.note(&node.meta.key, Severity::Warning, "CIDRNotAvailable", message);
                    continue;
                }
            };
            assert!(parts.iter().all(|it| planned.insert(it.clone())), "a range is given once");
            let spec = json!({"podCIDR": parts[0], "podCIDRs": parts});
            // Not of this very revision, which a new node soon leaves: the API lets nobody change a range that is given.
            plan.patch(&node.meta, json!({"spec": spec}));
        }
        plan
    }
}

/// Those of the parts that overlap nothing that is given. Both come in order.
fn untaken(
    parts: impl Iterator<Item = CidrRange>,
    mut given: &[(IpAddr, IpAddr)],
) -> impl Iterator<Item = CidrRange> {
    parts.filter(move |part| {
        while given.first().is_some_and(|(_, last)| *last < part.first) {
            given = &given[1..];
        }
        given.first().is_none_or(|(first, _)| *first > part.last())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Request;
    use crate::testing::{Life, plan};

    fn ipam(cluster: &str) -> NodeIpam {
        NodeIpam { cluster: CidrRange::parse(cluster).unwrap(), node_prefix: 24, cluster6: None }
    }

    #[test]
    fn a_node_of_a_dual_stack_cluster_gets_a_range_of_each_family_or_none() {
        let by_hand = r#"node/a cidr=10.244.9.0/24 .spec.podCIDRs=["10.244.9.0/24","fd00::/120"]"#;
        for (network, expected) in [
            ("fd00::/48", json!(["10.244.0.0/24", "fd00:0:0:1::/64"])),
            ("fd00::/56", json!(["10.244.0.0/24", "fd00:0:0:1::/64"])),
            ("fd00::/64", json!(["10.244.0.0/24", "fd00::100:0:0:0/72"])),
            ("fd00::/116", json!(["10.244.0.0/24", "fd00::100/120"])),
            ("fd00::/120", json!(null)),
        ] {
            let mut life = Life::new(&format!("{by_hand}\nnode/b"));
            life.settle(&NodeIpam { cluster6: CidrRange::parse(network), ..ipam("10.244.0.0/16") });
            assert_eq!(life.field("nodes", "/spec/podCIDRs")[1].1, expected, "{network}");
        }
    }

    #[test]
    fn nodes_get_the_lowest_free_ranges_and_keep_what_they_have() {
        let mut life =
            Life::new("node/a\nnode/b cidr=10.244.0.0/24\nnode/c\nnode/d cidr=10.244.2.0/23");
        life.settle(&ipam("10.244.0.0/16"));
        let given: Vec<_> =
            life.field("nodes", "/spec/podCIDR").into_iter().map(|it| it.1).collect();
        assert_eq!(given, ["10.244.1.0/24", "10.244.0.0/24", "10.244.4.0/24", "10.244.2.0/23"]);
    }

    #[test]
    fn no_node_waits_for_another_nor_loses_its_turn_by_a_taint_that_came_meanwhile() {
        let planned = plan(&ipam("10.244.0.0/16"), "node/a <- subject\nnode/b", 0);
        assert_eq!((planned.pace, planned.effects.len()), (Pace::Abreast, 2));
        for effect in planned.effects {
            let Request::Patch { patch, .. } = effect.request else { panic!("{effect}") };
            assert_eq!(patch["metadata"].get("resourceVersion"), None);
        }
    }

    #[test]
    fn an_exhausted_cluster_says_so() {
        let mut life = Life::new("node/a\nnode/b\nnode/c");
        life.settle(&ipam("10.244.0.0/23"));
        let given = life.field("nodes", "/spec/podCIDR");
        assert_eq!(given.iter().filter(|it| it.1.is_null()).count(), 1);
        assert!(life.log[0].contains("CIDRNotAvailable"), "{:?}", life.log);
    }

    #[test]
    fn ranges_with_host_bits_are_refused() {
        assert_eq!(CidrRange::parse("10.244.0.1/16"), None);
        assert_eq!(CidrRange::parse("10.244.0.0/33"), None);
        assert_eq!(CidrRange::parse("fd00::1/64"), None);
        assert_eq!(CidrRange::parse("fd00::/129"), None);
        let all = |text| CidrRange::parse(text).unwrap();
        assert!(!all("0.0.0.0/0").overlaps(all("::/0")));
    }
}
