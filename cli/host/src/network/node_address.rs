//! Chooses the Node's address, to which other hosts send pod traffic: a flag, or else the address from which this host
//! joined, or else that of the default route.
//!
//! The default route is only a guess. On a rented machine it leads to the public network, while the cluster is on a
//! private one or a VPN.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use ipnet::Ipv4Net;
use kactor_cluster::host::{HostRole, KnownHost};
use kactor_transport::ProvedAddress;

use crate::host_facts;

/// What decides the Node's address. Interfaces come and go, so each use looks at them again.
#[derive(Debug, Clone, Copy)]
pub struct NodeAddress {
    /// From `--node-ip` or `--listen`.
    pub flag: IpAddr,
    pub joined_from: Option<Ipv4Addr>,
}

impl NodeAddress {
    /// Returns a wildcard or loopback address if the default route decides.
    pub fn preferred_ip(self) -> IpAddr {
        self.choose(host_facts::interface_networks)
    }

    /// Replaces the wildcard of a listen address.
    pub fn narrow_wildcard(self, listen: SocketAddr) -> SocketAddr {
        let ip = if listen.ip().is_unspecified() { self.preferred_ip() } else { listen.ip() };
        SocketAddr::new(ip, listen.port())
    }

    /// If DHCP has replaced the address of the join, its successor is in the same network.
    fn choose(self, list_networks: impl FnOnce() -> Vec<Ipv4Net>) -> IpAddr {
        let is_open = self.flag.is_unspecified() || self.flag.is_loopback();
        let Some(joined_from) = self.joined_from.filter(|_| is_open) else { return self.flag };
        let networks = list_networks().into_iter().filter(|it| it.contains(&joined_from));
        let best = networks.min_by_key(|it| it.addr() != joined_from);
        best.map_or(self.flag, |it| it.addr().into())
    }
}

/// Returns the address from which a join was sent, unless the host reaches the cluster from another one from now on.
/// That happens if `--join` names a proxy on another network than the control hosts' records do.
pub(crate) fn proved_by_join(
    sent_from: IpAddr,
    hosts: &[KnownHost],
    kept: Option<&ProvedAddress>,
) -> Option<Ipv4Addr> {
    let IpAddr::V4(address) = sent_from else { return None };
    let recorded = hosts.iter().filter(|it| it.role == HostRole::Control).map(|it| it.address);
    let is_in_use = recorded
        .chain(kept.map(|it| it.address))
        .any(|it| it.ip() != sent_from && host_facts::source_address_for(it) == Some(sent_from));
    (is_in_use && !address.is_loopback() && !address.is_link_local()).then_some(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flag_wins_over_join_and_join_over_default_route() {
        for (flag, joined_from, networks, expected) in [
            ("0.0.0.0", "10.0.0.2", "203.0.113.2/24 10.0.0.9/24 10.0.0.2/24", "10.0.0.2"),
            ("0.0.0.0", "10.0.0.2", "203.0.113.2/24 10.0.0.2/32", "10.0.0.2"),
            ("0.0.0.0", "10.0.0.2", "203.0.113.2/24 10.0.0.9/24", "10.0.0.9"),
            ("0.0.0.0", "10.0.0.2", "203.0.113.2/24", "0.0.0.0"),
            ("0.0.0.0", "none", "203.0.113.2/24 10.0.0.2/24", "0.0.0.0"),
            ("203.0.113.2", "10.0.0.2", "203.0.113.2/24 10.0.0.2/24", "203.0.113.2"),
        ] {
            let address =
                NodeAddress { flag: flag.parse().unwrap(), joined_from: joined_from.parse().ok() };
            let chosen = address.choose(|| networks.split(' ').flat_map(str::parse).collect());
            assert_eq!(chosen.to_string(), expected, "{address:?} among {networks}");
        }
    }
}
