//! Which pod has which address of this node's pod CIDR, and which ports of the host lead to it.
//!
//! Pure: `Ledger` decides, the shell writes `to_json` before an address is used, so that after a crash running
//! pods keep theirs. Addresses are handed out in a circle, not lowest first: the address of a pod that has just
//! gone is the last to be used again, when nobody's cache names it any more. A pod's IPv6 address has the place in
//! its network that the one of IPv4 has, so it is not stored.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use kactor_plugins::versioned;
use serde::{Deserialize, Serialize};

use crate::cidr::{Cidr, Family};

/// Shorter prefixes hold more addresses than a node may have pods by orders of magnitude.
const PREFIX_LEN_MIN: u8 = 16;
/// A network's own address, the gateway, one pod, broadcast.
const PREFIX_LEN_MAX: u8 = 30;
/// The network's own address and the gateway's stand before those of pods.
const FIRST_POD_INDEX: u32 = 2;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IpamError {
    #[error(
        "the pod network {cidr} must have a prefix of {PREFIX_LEN_MIN} to {PREFIX_LEN_MAX} bits"
    )]
    Size { cidr: Cidr },
    #[error(
        "the pod network {cidr6} has fewer addresses than {cidr}, and each pod needs one of both"
    )]
    Smaller { cidr6: Cidr, cidr: Cidr },
    #[error(
        "all {pods} addresses of the pod network {cidr} are in use: delete pods, or give the node a larger pod CIDR"
    )]
    Exhausted { cidr: Cidr, pods: usize },
    #[error(
        "the node's pod CIDR was {before} and is {now}, but pods still have addresses of the old one: remove them first"
    )]
    Renumbered { before: String, now: Cidr },
    #[error("port {port}/{protocol} of the host is taken by pod {by}")]
    PortTaken { port: u16, protocol: Protocol, by: String },
    #[error(
        "the file of pod addresses cannot be read; delete it once this node has no pods: {why}"
    )]
    Damaged { why: String },
}

/// What ports are of.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "UPPERCASE")]
pub enum Protocol {
    #[default]
    Tcp,
    Udp,
    Sctp,
}

impl Protocol {
    /// As in objects: `TCP`; empty is TCP.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "" | "TCP" => Some(Self::Tcp),
            "UDP" => Some(Self::Udp),
            "SCTP" => Some(Self::Sctp),
            _ => None,
        }
    }

    /// IANA's number.
    pub fn number(self) -> u8 {
        match self {
            Self::Tcp => 6,
            Self::Udp => 17,
            Self::Sctp => 132,
        }
    }

    /// As in DNS names and rules: `tcp`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Sctp => "sctp",
        }
    }
}

impl std::fmt::Display for Protocol {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.name().to_uppercase())
    }
}

/// A port of the host that leads to a pod.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MappedPort {
    /// All of the host's addresses if absent; all of one family if it is that one's unspecified address.
    pub host_address: Option<IpAddr>,
    pub host_port: u16,
    pub pod_port: u16,
    pub protocol: Protocol,
}

/// A pod's part of the ledger.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    pub address: Ipv4Addr,
    /// In a dual-stack cluster. It follows from `address`, or stands in the record of the plugins that gave it.
    #[serde(skip)]
    pub address6: Option<IpAddr>,
    #[serde(default)]
    pub ports: Vec<MappedPort>,
}

impl Lease {
    pub fn address_of(&self, family: Family) -> Option<IpAddr> {
        match family {
            Family::V4 => Some(self.address.into()),
            Family::V6 => self.address6,
        }
    }
}

/// All leases of this node, by the pod's uid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ledger {
    cidr: Cidr,
    cidr6: Option<Cidr>,
    next: u32,
    leases: BTreeMap<String, Lease>,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    pod_cidr: String,
    next: u32,
    leases: BTreeMap<String, Lease>,
}

impl Ledger {
    pub fn new(cidr: Cidr) -> Result<Self, IpamError> {
        assert_eq!(cidr.family(), Family::V4, "a node's first network");
        if !(PREFIX_LEN_MIN..=PREFIX_LEN_MAX).contains(&cidr.prefix_len()) {
            return Err(IpamError::Size { cidr });
        }
        Ok(Self { cidr, cidr6: None, next: FIRST_POD_INDEX, leases: BTreeMap::new() })
    }

    /// The same where pods have this network of IPv6 as well, if any.
    pub fn with_ipv6(mut self, cidr6: Option<Cidr>) -> Result<Self, IpamError> {
        if let Some(cidr6) = cidr6.filter(|it| it.len() < self.cidr.len()) {
            return Err(IpamError::Smaller { cidr6, cidr: self.cidr });
        }
        self.cidr6 = cidr6;
        for lease in self.leases.values_mut() {
            lease.address6 = twin(self.cidr, cidr6, lease.address);
        }
        Ok(self)
    }

    /// What `to_json` wrote, for a node whose pod CIDR is `cidr`.
    pub fn from_json(cidr: Cidr, text: &[u8]) -> Result<Self, IpamError> {
        let mut out = Self::new(cidr)?;
        let stored: Stored = serde_json::from_slice(text)
            .map_err(|it| IpamError::Damaged { why: it.to_string() })?;
        if stored.leases.values().any(|it| out.index(it.address).is_none()) {
            return Err(IpamError::Renumbered { before: stored.pod_cidr, now: cidr });
        }
        let addresses: BTreeSet<_> = stored.leases.values().map(|it| it.address).collect();
        if addresses.len() != stored.leases.len() {
            return Err(IpamError::Damaged { why: "two pods have one address".to_owned() });
        }
        out.leases = stored.leases;
        if cidr.nth(stored.next).is_some_and(|it| out.index(it).is_some()) {
            out.next = stored.next;
        }
        Ok(out)
    }

    pub fn to_json(&self) -> Vec<u8> {
        let stored = Stored {
            pod_cidr: self.cidr.to_string(),
            next: self.next,
            leases: self.leases.clone(),
        };
        versioned::print(&stored).expect("addresses and names always have a JSON form")
    }

    pub fn cidr(&self) -> Cidr {
        self.cidr
    }

    /// The pods' network of IPv6, in a dual-stack cluster.
    pub fn cidr6(&self) -> Option<Cidr> {
        self.cidr6
    }

    /// As `gateway`, in `cidr6`.
    pub fn gateway6(&self) -> Option<IpAddr> {
        self.cidr6?.address_at(1)
    }

    /// Those that pods have, IPv4 first.
    pub fn families(&self) -> &'static [Family] {
        if self.cidr6.is_some() { &Family::BOTH } else { &[Family::V4] }
    }

    /// Each address that `take` gave the pod, with its gateway.
    pub fn addresses(&self, uid: &str) -> Vec<(IpAddr, IpAddr)> {
        let Some(lease) = self.leases.get(uid) else { return Vec::new() };
        let first = (lease.address.into(), self.gateway().into());
        [first].into_iter().chain(lease.address6.zip(self.gateway6())).collect()
    }

    /// The first address: the bridge's, and the pods' way out.
    pub fn gateway(&self) -> Ipv4Addr {
        self.cidr.nth(1).expect("`new` refuses networks without room for a gateway")
    }

    pub fn leases(&self) -> impl Iterator<Item = (&str, &Lease)> {
        self.leases.iter().map(|(uid, lease)| (uid.as_str(), lease))
    }

    /// The pod's address: the one that it has, or a free one. Its ports are those named now.
    pub fn take(&mut self, uid: &str, ports: Vec<MappedPort>) -> Result<Ipv4Addr, IpamError> {
        let ports = self.usable(ports);
        self.check_ports(uid, &ports)?;
        let address = match self.leases.get(uid) {
            Some(lease) => lease.address,
            None => self.free_address()?,
        };
        let address6 = twin(self.cidr, self.cidr6, address);
        self.leases.insert(uid.to_owned(), Lease { address, address6, ports });
        Ok(address)
    }

    /// The pod has these addresses, which somebody else gave it, and these ports.
    pub fn hold_addresses(
        &mut self,
        uid: &str,
        (address, address6): (Ipv4Addr, Option<IpAddr>),
        ports: Vec<MappedPort>,
    ) -> Result<(), IpamError> {
        let ports = self.usable(ports);
        self.check_ports(uid, &ports)?;
        self.leases.insert(uid.to_owned(), Lease { address, address6, ports });
        Ok(())
    }

    /// `hold_addresses` for a pod that has IPv4 alone.
    pub fn hold(
        &mut self,
        uid: &str,
        address: Ipv4Addr,
        ports: Vec<MappedPort>,
    ) -> Result<(), IpamError> {
        self.hold_addresses(uid, (address, None), ports)
    }

    /// `None` if the pod had no address.
    pub fn release(&mut self, uid: &str) -> Option<Lease> {
        self.leases.remove(uid)
    }

    /// Where pods have IPv4 alone, no address of IPv6 leads to one, and all of IPv4 are all.
    fn usable(&self, mut ports: Vec<MappedPort>) -> Vec<MappedPort> {
        if self.cidr6.is_none() {
            ports.retain(|it| it.host_address.is_none_or(|it| it.is_ipv4()));
            for port in &mut ports {
                port.host_address.take_if(|it| it.is_unspecified());
            }
        }
        ports
    }

    fn check_ports(&self, uid: &str, ports: &[MappedPort]) -> Result<(), IpamError> {
        for (by, lease) in self.leases.iter().filter(|(it, _)| *it != uid) {
            for taken in &lease.ports {
                if let Some(port) = ports.iter().find(|it| clash(it, taken)) {
                    let (port, protocol) = (port.host_port, port.protocol);
                    return Err(IpamError::PortTaken { port, protocol, by: by.clone() });
                }
            }
        }
        Ok(())
    }

    fn free_address(&mut self) -> Result<Ipv4Addr, IpamError> {
        let used: BTreeSet<Ipv4Addr> = self.leases.values().map(|it| it.address).collect();
        let last = u32::try_from(self.cidr.len()).unwrap_or(u32::MAX) - 2; // Broadcast is none.
        let n_pods = last - FIRST_POD_INDEX + 1;
        for step in 0..n_pods {
            let index = FIRST_POD_INDEX + (self.next - FIRST_POD_INDEX + step) % n_pods;
            let address = self.cidr.nth(index).expect("indexes up to `last` are in the network");
            if !used.contains(&address) {
                self.next = if index == last { FIRST_POD_INDEX } else { index + 1 };
                return Ok(address);
            }
        }
        Err(IpamError::Exhausted { cidr: self.cidr, pods: used.len() })
    }

    /// Where a pod's address is in the network; `None` for addresses that no pod can have.
    fn index(&self, address: Ipv4Addr) -> Option<u32> {
        let index = self.cidr.index_of(address)?;
        let is_pods = index >= FIRST_POD_INDEX && u64::from(index) < self.cidr.len() - 1;
        is_pods.then_some(index)
    }
}

/// The IPv6 address of the pod that has this one.
fn twin(cidr: Cidr, cidr6: Option<Cidr>, address: Ipv4Addr) -> Option<IpAddr> {
    cidr6?.address_at(cidr.index_of(address)?)
}

fn clash(one: &MappedPort, other: &MappedPort) -> bool {
    let addresses_meet = match (one.host_address, other.host_address) {
        (Some(one), Some(other)) => {
            let is_all = one.is_unspecified() || other.is_unspecified();
            one == other || (is_all && Family::of(one).has(other))
        }
        _ => true,
    };
    addresses_meet && one.host_port == other.host_port && one.protocol == other.protocol
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ledger(cidr: &str) -> Ledger {
        Ledger::new(cidr.parse().unwrap()).unwrap()
    }

    fn port(host_port: u16) -> MappedPort {
        MappedPort { host_address: None, host_port, pod_port: 80, protocol: Protocol::Tcp }
    }

    #[test]
    fn a_pod_keeps_its_address_and_a_gone_pods_address_is_used_last() {
        let mut pods = ledger("10.244.0.0/29");
        assert_eq!(pods.gateway(), Ipv4Addr::new(10, 244, 0, 1));
        let first = pods.take("a", vec![]).unwrap();
        assert_eq!(first, Ipv4Addr::new(10, 244, 0, 2));
        assert_eq!(pods.take("a", vec![]).unwrap(), first);
        pods.release("a");
        let taken: Vec<u8> =
            (0..5).map(|it| pods.take(&format!("p{it}"), vec![]).unwrap().octets()[3]).collect();
        assert_eq!(taken, [3, 4, 5, 6, 2]);
    }

    #[test]
    fn a_pods_ipv6_address_follows_from_the_other_and_is_not_stored() {
        let cidr6 = "fd00:244:0:7::/64".parse().ok();
        let (mut dual, mut plain) =
            (ledger("10.244.7.0/24").with_ipv6(cidr6).unwrap(), ledger("10.244.7.0/24"));
        for pods in [&mut dual, &mut plain] {
            pods.take("a", vec![port(8080)]).unwrap();
        }
        let told = |it: &Ledger| format!("{:?}", it.addresses("a"));
        assert_eq!(told(&dual), "[(10.244.7.2, 10.244.7.1), (fd00:244:0:7::2, fd00:244:0:7::1)]");
        assert_eq!(told(&plain), "[(10.244.7.2, 10.244.7.1)]");
        assert_eq!(dual.to_json(), plain.to_json());
        assert_eq!(
            Ledger::from_json(dual.cidr(), &dual.to_json()).unwrap().with_ipv6(cidr6),
            Ok(dual)
        );
        let error = plain.with_ipv6("fd00::/121".parse().ok()).unwrap_err().to_string();
        assert!(error.starts_with("the pod network fd00::/121 has fewer addresses"), "{error}");
    }

    #[test]
    fn a_host_port_of_one_family_leaves_the_other_free() {
        let at = |it: &str| MappedPort { host_address: it.parse().ok(), ..port(8080) };
        for (one, other, is_free) in [
            ("0.0.0.0", "::", true),
            ("0.0.0.0", "2001:db8::1", true),
            ("::", "2001:db8::1", false),
            ("192.0.2.1", "0.0.0.0", false),
            ("", "2001:db8::1", false),
        ] {
            let mut pods = ledger("10.244.0.0/24").with_ipv6("fd00::/64".parse().ok()).unwrap();
            pods.take("a", vec![at(one)]).unwrap();
            assert_eq!(pods.take("b", vec![at(other)]).is_ok(), is_free, "{one} and {other}");
        }
        let mut plain = ledger("10.244.0.0/24");
        plain.take("a", vec![at("0.0.0.0"), at("::"), at("2001:db8::1")]).unwrap();
        assert_eq!(plain.release("a").unwrap().ports, [port(8080)]);
    }

    #[test]
    fn a_full_network_is_refused_in_words_and_a_release_makes_room() {
        let mut pods = ledger("10.244.0.0/30");
        pods.take("a", vec![]).unwrap();
        let error = pods.take("b", vec![]).unwrap_err();
        assert!(error.to_string().starts_with("all 1 addresses of the pod network 10.244.0.0/30"));
        assert!(pods.release("a").is_some() && pods.release("a").is_none());
        assert_eq!(pods.take("b", vec![]).unwrap(), Ipv4Addr::new(10, 244, 0, 2));
    }

    #[test]
    fn leases_survive_a_restart_byte_for_byte() {
        let mut pods = ledger("10.244.0.0/24");
        pods.take("a", vec![port(8080)]).unwrap();
        pods.take("b", vec![]).unwrap();
        pods.release("b");
        let golden = r#"{"version":1,"pod_cidr":"10.244.0.0/24","next":4,"leases":{"a":{"address":"10.244.0.2","ports":[{"host_address":null,"host_port":8080,"pod_port":80,"protocol":"TCP"}]}}}"#;
        assert_eq!(String::from_utf8(pods.to_json()).unwrap(), golden);
        let mut again = Ledger::from_json(pods.cidr(), golden.as_bytes()).unwrap();
        assert_eq!(again, pods);
        assert_eq!(again.take("c", vec![]).unwrap().octets()[3], 4);
    }

    #[test]
    fn a_ledger_of_another_network_or_with_nonsense_is_refused() {
        let mut pods = ledger("10.244.0.0/24");
        pods.take("a", vec![]).unwrap();
        let other: Cidr = "10.9.0.0/24".parse().unwrap();
        let error = Ledger::from_json(other, &pods.to_json()).unwrap_err();
        assert!(matches!(error, IpamError::Renumbered { .. }), "{error}");
        pods.release("a");
        assert!(Ledger::from_json(other, &pods.to_json()).is_ok());
        let text = br#"{"pod_cidr":"10.9.0.0/24","next":2,"leases":{"a":{"address":"10.9.0.2"},"b":{"address":"10.9.0.2"}}}"#;
        assert!(matches!(Ledger::from_json(other, text), Err(IpamError::Damaged { .. })));
        assert!(matches!(Ledger::from_json(other, b"{"), Err(IpamError::Damaged { .. })));
        for cidr in ["10.0.0.0/8", "10.0.0.0/31"] {
            assert!(matches!(Ledger::new(cidr.parse().unwrap()), Err(IpamError::Size { .. })));
        }
    }

    #[test]
    fn an_address_of_another_network_is_held_with_its_ports() {
        let mut pods = ledger("10.244.0.0/24");
        let address = Ipv4Addr::new(192, 168, 7, 9);
        pods.hold("a", address, vec![port(8080)]).unwrap();
        assert_eq!(pods.leases().next().unwrap().1.address, address);
        assert!(pods.hold("b", address, vec![port(8080)]).is_err(), "the port is taken");
        assert_eq!(pods.release("a").unwrap().ports, [port(8080)]);
    }

    #[test]
    fn a_port_of_the_host_leads_to_one_pod() {
        let mut pods = ledger("10.244.0.0/24");
        pods.take("a", vec![port(8080)]).unwrap();
        let error = pods.take("b", vec![port(8080)]).unwrap_err();
        assert_eq!(error.to_string(), "port 8080/TCP of the host is taken by pod a");
        let elsewhere = MappedPort { protocol: Protocol::Udp, ..port(8080) };
        assert!(pods.take("b", vec![elsewhere]).is_ok());
        assert!(pods.take("a", vec![port(8080)]).is_ok());
    }
}
