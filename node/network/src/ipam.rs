//! IP address management: the address and host ports of each pod in this node's pod CIDR.
//!
//! No IO. The caller persists `PodIpam::to_json` before an address is used, so that running pods keep their addresses
//! after a crash. Addresses are allocated round-robin, so a released address is reused last, after cache entries for it
//! have expired. A pod's IPv6 address has the same index in its network as the IPv4 address, so it is not stored.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use kactor_plugins::versioned;
use serde::{Deserialize, Serialize};

use crate::cidr::{Cidr, IpFamily};

/// Kubernetes' default range of node ports, which belongs to Services.
pub(crate) const DEFAULT_NODE_PORTS: std::ops::RangeInclusive<u16> = 30_000..=32_767;

/// A network with a shorter prefix would have far more addresses than a node can use for pods.
const PREFIX_LEN_MIN: u8 = 16;
/// The smallest network has a network address, the gateway, one pod and a broadcast address.
const PREFIX_LEN_MAX: u8 = 30;
/// Index 0 is the network address and index 1 the gateway.
const FIRST_POD_INDEX: u32 = 2;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IpamError {
    #[error(
        "the pod network {cidr} must have a prefix of {PREFIX_LEN_MIN} to {PREFIX_LEN_MAX} bits"
    )]
    InvalidPrefix { cidr: Cidr },
    #[error(
        "the pod network {cidr6} has fewer addresses than {cidr}, but each pod needs an address from both"
    )]
    Ipv6CidrTooSmall { cidr6: Cidr, cidr: Cidr },
    #[error(
        "all {n_pods} addresses of the pod network {cidr} are in use: delete pods, or give the node a larger pod CIDR"
    )]
    Exhausted { cidr: Cidr, n_pods: usize },
    #[error("host port {port}/{protocol} is in use by pod {owner}")]
    PortInUse { port: u16, protocol: Protocol, owner: String },
    #[error(
        "the pod IP allocation file is corrupt ({reason}); remove it and restart kactor, and running pods get new \
         addresses"
    )]
    Corrupt { reason: String },
}

/// The transport protocol of a port.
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
    /// Parses the API's spelling, such as `TCP`. An empty string means TCP.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "" | "TCP" => Some(Self::Tcp),
            "UDP" => Some(Self::Udp),
            "SCTP" => Some(Self::Sctp),
            _ => None,
        }
    }

    /// Returns the IANA protocol number.
    pub fn number(self) -> u8 {
        match self {
            Self::Tcp => 6,
            Self::Udp => 17,
            Self::Sctp => 132,
        }
    }

    /// Returns the lowercase name used in DNS names and rules, such as `tcp`.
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

/// A host port that is forwarded to a pod.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HostPortMapping {
    /// `None` means all host addresses. An unspecified address means all addresses of that family.
    pub host_address: Option<IpAddr>,
    pub host_port: u16,
    pub pod_port: u16,
    pub protocol: Protocol,
}

/// The addresses and host ports allocated to a pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IpLease {
    pub address: Ipv4Addr,
    /// Set in a dual-stack cluster. Derived from `address`, or taken from the pod's CNI attachment record.
    #[serde(skip)]
    pub address6: Option<IpAddr>,
    #[serde(default)]
    pub ports: Vec<HostPortMapping>,
}

impl IpLease {
    pub fn address_of(&self, family: IpFamily) -> Option<IpAddr> {
        match family {
            IpFamily::V4 => Some(self.address.into()),
            IpFamily::V6 => self.address6,
        }
    }
}

/// This node's IP leases, by pod UID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodIpam {
    cidr: Cidr,
    cidr6: Option<Cidr>,
    next_index: u32,
    leases: BTreeMap<String, IpLease>,
}

#[derive(Serialize, Deserialize)]
struct IpamFile {
    pod_cidr: String,
    #[serde(rename = "next")]
    next_index: u32,
    leases: BTreeMap<String, IpLease>,
}

impl PodIpam {
    pub fn new(cidr: Cidr) -> Result<Self, IpamError> {
        assert_eq!(cidr.family(), IpFamily::V4, "a node's primary pod CIDR is IPv4");
        if !(PREFIX_LEN_MIN..=PREFIX_LEN_MAX).contains(&cidr.prefix_len()) {
            return Err(IpamError::InvalidPrefix { cidr });
        }
        Ok(Self { cidr, cidr6: None, next_index: FIRST_POD_INDEX, leases: BTreeMap::new() })
    }

    /// Sets the IPv6 pod CIDR, if there is one.
    pub fn with_ipv6(mut self, cidr6: Option<Cidr>) -> Result<Self, IpamError> {
        if let Some(cidr6) = cidr6.filter(|it| it.len() < self.cidr.len()) {
            return Err(IpamError::Ipv6CidrTooSmall { cidr6, cidr: self.cidr });
        }
        self.cidr6 = cidr6;
        for lease in self.leases.values_mut() {
            lease.address6 = matching_ipv6_address(self.cidr, cidr6, lease.address);
        }
        Ok(self)
    }

    /// Parses the output of `to_json` for a node whose pod CIDR is `cidr`. Leases in an earlier pod CIDR are dropped,
    /// because another node may have it now. Their pods get new addresses if they still exist.
    pub fn from_json(cidr: Cidr, text: &[u8]) -> Result<Self, IpamError> {
        let mut out = Self::new(cidr)?;
        let mut stored: IpamFile = serde_json::from_slice(text)
            .map_err(|it| IpamError::Corrupt { reason: it.to_string() })?;
        stored.leases.retain(|_, it| out.pod_index(it.address).is_some());
        let addresses: BTreeSet<_> = stored.leases.values().map(|it| it.address).collect();
        if addresses.len() != stored.leases.len() {
            return Err(IpamError::Corrupt { reason: "two pods have the same address".to_owned() });
        }
        out.leases = stored.leases;
        if cidr.ipv4_address_at(stored.next_index).is_some_and(|it| out.pod_index(it).is_some()) {
            out.next_index = stored.next_index;
        }
        Ok(out)
    }

    pub fn to_json(&self) -> Vec<u8> {
        let stored = IpamFile {
            pod_cidr: self.cidr.to_string(),
            next_index: self.next_index,
            leases: self.leases.clone(),
        };
        versioned::serialize(&stored).expect("addresses and names always serialize to JSON")
    }

    pub fn cidr(&self) -> Cidr {
        self.cidr
    }

    /// Returns the IPv6 pod CIDR of a dual-stack cluster.
    pub fn cidr6(&self) -> Option<Cidr> {
        self.cidr6
    }

    /// Returns the gateway address in `cidr6`.
    pub fn gateway6(&self) -> Option<IpAddr> {
        self.cidr6?.address_at(1)
    }

    /// Returns the IP families of pods, IPv4 first.
    pub fn families(&self) -> &'static [IpFamily] {
        if self.cidr6.is_some() { &IpFamily::BOTH } else { &[IpFamily::V4] }
    }

    /// Returns the addresses allocated to a pod, each with its gateway.
    pub fn addresses(&self, uid: &str) -> Vec<(IpAddr, IpAddr)> {
        let Some(lease) = self.leases.get(uid) else { return Vec::new() };
        let ipv4_pair = (lease.address.into(), self.gateway().into());
        [ipv4_pair].into_iter().chain(lease.address6.zip(self.gateway6())).collect()
    }

    /// Returns the first usable address, which belongs to the bridge and is the pods' default gateway.
    pub fn gateway(&self) -> Ipv4Addr {
        self.cidr.ipv4_address_at(1).expect("`new` rejects networks without room for a gateway")
    }

    pub fn leases(&self) -> impl Iterator<Item = (&str, &IpLease)> {
        self.leases.iter().map(|(uid, lease)| (uid.as_str(), lease))
    }

    /// Returns the pod's address, allocating one if necessary, and replaces its host ports with `ports`.
    pub fn allocate(
        &mut self,
        uid: &str,
        ports: Vec<HostPortMapping>,
    ) -> Result<Ipv4Addr, IpamError> {
        let ports = self.normalize_ports(ports);
        self.check_ports(uid, &ports)?;
        let address = match self.leases.get(uid) {
            Some(lease) => lease.address,
            None => self.next_free_address()?,
        };
        let address6 = matching_ipv6_address(self.cidr, self.cidr6, address);
        self.leases.insert(uid.to_owned(), IpLease { address, address6, ports });
        Ok(address)
    }

    /// Records addresses that a CNI plugin assigned to the pod, and reserves its host ports.
    pub fn reserve(
        &mut self,
        uid: &str,
        (address, address6): (Ipv4Addr, Option<IpAddr>),
        ports: Vec<HostPortMapping>,
    ) -> Result<(), IpamError> {
        let ports = self.normalize_ports(ports);
        self.check_ports(uid, &ports)?;
        self.leases.insert(uid.to_owned(), IpLease { address, address6, ports });
        Ok(())
    }

    /// Releases the pod's lease and returns it, or `None` if the pod had no address.
    pub fn release(&mut self, uid: &str) -> Option<IpLease> {
        self.leases.remove(uid)
    }

    /// On an IPv4-only node, drops mappings for IPv6 host addresses and treats `0.0.0.0` as all addresses.
    fn normalize_ports(&self, mut ports: Vec<HostPortMapping>) -> Vec<HostPortMapping> {
        if self.cidr6.is_none() {
            ports.retain(|it| it.host_address.is_none_or(|it| it.is_ipv4()));
            for port in &mut ports {
                port.host_address.take_if(|it| it.is_unspecified());
            }
        }
        ports
    }

    fn check_ports(&self, uid: &str, ports: &[HostPortMapping]) -> Result<(), IpamError> {
        for (owner, lease) in self.leases.iter().filter(|(it, _)| *it != uid) {
            for existing in &lease.ports {
                if let Some(port) = ports.iter().find(|it| ports_conflict(it, existing)) {
                    let (port, protocol) = (port.host_port, port.protocol);
                    return Err(IpamError::PortInUse { port, protocol, owner: owner.clone() });
                }
            }
        }
        Ok(())
    }

    fn next_free_address(&mut self) -> Result<Ipv4Addr, IpamError> {
        let used: BTreeSet<Ipv4Addr> = self.leases.values().map(|it| it.address).collect();
        let last = u32::try_from(self.cidr.len()).unwrap_or(u32::MAX) - 2; // Excludes the broadcast address.
        let n_pods = last - FIRST_POD_INDEX + 1;
        for step in 0..n_pods {
            let index = FIRST_POD_INDEX + (self.next_index - FIRST_POD_INDEX + step) % n_pods;
            let address =
                self.cidr.ipv4_address_at(index).expect("indexes up to `last` are in the network");
            if !used.contains(&address) {
                self.next_index = if index == last { FIRST_POD_INDEX } else { index + 1 };
                return Ok(address);
            }
        }
        Err(IpamError::Exhausted { cidr: self.cidr, n_pods: used.len() })
    }

    /// Returns the index of `address` in the pod CIDR, or `None` if it cannot be a pod address.
    fn pod_index(&self, address: Ipv4Addr) -> Option<u32> {
        let pod_index = self.cidr.index_of(address)?;
        let is_pod_address =
            pod_index >= FIRST_POD_INDEX && u64::from(pod_index) < self.cidr.len() - 1;
        is_pod_address.then_some(pod_index)
    }
}

/// Returns the IPv6 address with the same index as the IPv4 `address`.
fn matching_ipv6_address(cidr: Cidr, cidr6: Option<Cidr>, address: Ipv4Addr) -> Option<IpAddr> {
    cidr6?.address_at(cidr.index_of(address)?)
}

fn ports_conflict(left: &HostPortMapping, right: &HostPortMapping) -> bool {
    let addresses_overlap = match (left.host_address, right.host_address) {
        (Some(left), Some(right)) => {
            let is_wildcard = left.is_unspecified() || right.is_unspecified();
            left == right || (is_wildcard && IpFamily::of(left).contains(right))
        }
        _ => true,
    };
    addresses_overlap && left.host_port == right.host_port && left.protocol == right.protocol
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ipam(cidr: &str) -> PodIpam {
        PodIpam::new(cidr.parse().unwrap()).unwrap()
    }

    fn port(host_port: u16) -> HostPortMapping {
        HostPortMapping { host_address: None, host_port, pod_port: 80, protocol: Protocol::Tcp }
    }

    #[test]
    fn allocation_is_stable_and_released_address_is_reused_last() {
        let mut allocator = ipam("10.244.0.0/29");
        assert_eq!(allocator.gateway(), Ipv4Addr::new(10, 244, 0, 1));
        let first = allocator.allocate("a", vec![]).unwrap();
        assert_eq!(first, Ipv4Addr::new(10, 244, 0, 2));
        assert_eq!(allocator.allocate("a", vec![]).unwrap(), first);
        allocator.release("a");
        let last_octets: Vec<u8> = (0..5)
            .map(|it| allocator.allocate(&format!("p{it}"), vec![]).unwrap().octets()[3])
            .collect();
        assert_eq!(last_octets, [3, 4, 5, 6, 2]);
    }

    #[test]
    fn ipv6_address_is_derived_and_not_stored() {
        let cidr6 = "fd00:244:0:7::/64".parse().ok();
        let (mut dual, mut ipv4_only) =
            (ipam("10.244.7.0/24").with_ipv6(cidr6).unwrap(), ipam("10.244.7.0/24"));
        for allocator in [&mut dual, &mut ipv4_only] {
            allocator.allocate("a", vec![port(8080)]).unwrap();
        }
        let addresses = |it: &PodIpam| format!("{:?}", it.addresses("a"));
        assert_eq!(
            addresses(&dual),
            "[(10.244.7.2, 10.244.7.1), (fd00:244:0:7::2, fd00:244:0:7::1)]"
        );
        assert_eq!(addresses(&ipv4_only), "[(10.244.7.2, 10.244.7.1)]");
        assert_eq!(dual.to_json(), ipv4_only.to_json());
        assert_eq!(
            PodIpam::from_json(dual.cidr(), &dual.to_json()).unwrap().with_ipv6(cidr6),
            Ok(dual)
        );
        let error = ipv4_only.with_ipv6("fd00::/121".parse().ok()).unwrap_err().to_string();
        assert!(error.starts_with("the pod network fd00::/121 has fewer addresses"), "{error}");
    }

    #[test]
    fn host_port_of_one_family_leaves_other_free() {
        let port_on = |it: &str| HostPortMapping { host_address: it.parse().ok(), ..port(8080) };
        for (first, second, is_free) in [
            ("0.0.0.0", "::", true),
            ("0.0.0.0", "2001:db8::1", true),
            ("::", "2001:db8::1", false),
            ("192.0.2.1", "0.0.0.0", false),
            ("", "2001:db8::1", false),
        ] {
            let mut allocator = ipam("10.244.0.0/24").with_ipv6("fd00::/64".parse().ok()).unwrap();
            allocator.allocate("a", vec![port_on(first)]).unwrap();
            assert_eq!(
                allocator.allocate("b", vec![port_on(second)]).is_ok(),
                is_free,
                "{first} and {second}"
            );
        }
        let mut ipv4_only = ipam("10.244.0.0/24");
        ipv4_only
            .allocate("a", vec![port_on("0.0.0.0"), port_on("::"), port_on("2001:db8::1")])
            .unwrap();
        assert_eq!(ipv4_only.release("a").unwrap().ports, [port(8080)]);
    }

    #[test]
    fn exhausted_cidr_fails_until_release() {
        let mut allocator = ipam("10.244.0.0/30");
        allocator.allocate("a", vec![]).unwrap();
        let error = allocator.allocate("b", vec![]).unwrap_err();
        assert!(error.to_string().starts_with("all 1 addresses of the pod network 10.244.0.0/30"));
        assert!(allocator.release("a").is_some() && allocator.release("a").is_none());
        assert_eq!(allocator.allocate("b", vec![]).unwrap(), Ipv4Addr::new(10, 244, 0, 2));
    }

    #[test]
    fn leases_round_trip_through_golden_json() {
        let mut allocator = ipam("10.244.0.0/24");
        allocator.allocate("a", vec![port(8080)]).unwrap();
        allocator.allocate("b", vec![]).unwrap();
        allocator.release("b");
        let golden = r#"{"version":1,"pod_cidr":"10.244.0.0/24","next":4,"leases":{"a":{"address":"10.244.0.2","ports":[{"host_address":null,"host_port":8080,"pod_port":80,"protocol":"TCP"}]}}}"#;
        assert_eq!(String::from_utf8(allocator.to_json()).unwrap(), golden);
        let mut reloaded = PodIpam::from_json(allocator.cidr(), golden.as_bytes()).unwrap();
        assert_eq!(reloaded, allocator);
        assert_eq!(reloaded.allocate("c", vec![]).unwrap().octets()[3], 4);
    }

    #[test]
    fn drops_leases_of_another_cidr_and_rejects_corrupt_file() {
        let mut allocator = ipam("10.244.0.0/24");
        allocator.allocate("a", vec![]).unwrap();
        let other: Cidr = "10.9.0.0/24".parse().unwrap();
        let mut moved = PodIpam::from_json(other, &allocator.to_json()).unwrap();
        assert!(moved.addresses("a").is_empty());
        assert_eq!(moved.allocate("a", vec![]).unwrap().octets()[..3], [10, 9, 0]);
        let text = br#"{"pod_cidr":"10.9.0.0/24","next":2,"leases":{"a":{"address":"10.9.0.2"},"b":{"address":"10.9.0.2"}}}"#;
        assert!(matches!(PodIpam::from_json(other, text), Err(IpamError::Corrupt { .. })));
        assert!(matches!(PodIpam::from_json(other, b"{"), Err(IpamError::Corrupt { .. })));
        for cidr in ["10.0.0.0/8", "10.0.0.0/31"] {
            assert!(matches!(
                PodIpam::new(cidr.parse().unwrap()),
                Err(IpamError::InvalidPrefix { .. })
            ));
        }
    }

    #[test]
    fn reserves_cni_assigned_address_with_its_ports() {
        let mut allocator = ipam("10.244.0.0/24");
        let address = Ipv4Addr::new(192, 168, 7, 9);
        allocator.reserve("a", (address, None), vec![port(8080)]).unwrap();
        assert_eq!(allocator.leases().next().unwrap().1.address, address);
        assert!(
            allocator.reserve("b", (address, None), vec![port(8080)]).is_err(),
            "the port is taken"
        );
        assert_eq!(allocator.release("a").unwrap().ports, [port(8080)]);
    }

    #[test]
    fn rejects_conflicting_host_port() {
        let mut allocator = ipam("10.244.0.0/24");
        allocator.allocate("a", vec![port(8080)]).unwrap();
        let error = allocator.allocate("b", vec![port(8080)]).unwrap_err();
        assert_eq!(error.to_string(), "host port 8080/TCP is in use by pod a");
        let udp = HostPortMapping { protocol: Protocol::Udp, ..port(8080) };
        assert!(allocator.allocate("b", vec![udp]).is_ok());
        assert!(allocator.allocate("a", vec![port(8080)]).is_ok());
    }
}
