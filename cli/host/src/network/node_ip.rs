//! `up --node-ip`: the addresses that this host advertises instead of the detected ones.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use anyhow::{Context, bail, ensure};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeIp {
    pub ipv4: Ipv4Addr,
    /// Only in a dual-stack cluster.
    pub ipv6: Option<Ipv6Addr>,
}

impl FromStr for NodeIp {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        const SYNTAX: &str =
            "expected an IPv4 address, optionally followed by a comma and an IPv6 address";
        let (ipv4, ipv6) = text.split_once(',').map_or((text, None), |(a, b)| (a, Some(b)));
        let ipv4: Ipv4Addr = ipv4.parse().context(SYNTAX)?;
        let ipv6: Option<Ipv6Addr> = ipv6.map(str::parse).transpose().context(SYNTAX)?;
        let node_ip = Self { ipv4, ipv6 };
        let is_unusable = |it: IpAddr| it.is_loopback() || it.is_unspecified() || it.is_multicast();
        let is_link_local =
            ipv4.is_link_local() || ipv6.is_some_and(|it| it.is_unicast_link_local());
        ensure!(
            !is_link_local && !node_ip.addresses().any(is_unusable),
            "a node cannot use a loopback, link-local, multicast or unspecified address"
        );
        Ok(node_ip)
    }
}

impl NodeIp {
    pub fn addresses(self) -> impl Iterator<Item = IpAddr> {
        [self.ipv4.into()].into_iter().chain(self.ipv6.map(IpAddr::from))
    }

    /// Rejects addresses at which other hosts and pods could not reach this host.
    pub fn validate(self, listen: SocketAddr) -> anyhow::Result<()> {
        let listen_ip = listen.ip();
        if !listen_ip.is_unspecified() && !listen_ip.is_loopback() && listen_ip != self.ipv4 {
            bail!(
                "--node-ip {} differs from --listen {listen}, so nothing would respond at the node's address; \
                 use --listen 0.0.0.0:{}",
                self.ipv4,
                listen.port()
            );
        }
        Ok(())
    }

    /// Returns an address that no interface has.
    pub fn find_unassigned(self) -> anyhow::Result<Option<IpAddr>> {
        let interfaces =
            nix::ifaddrs::getifaddrs().context("failed to list this host's addresses")?;
        let to_ip = |it: nix::sys::socket::SockaddrStorage| {
            let ipv4 = it.as_sockaddr_in().map(|it| IpAddr::from(it.ip()));
            ipv4.or_else(|| it.as_sockaddr_in6().map(|it| IpAddr::from(it.ip())))
        };
        let local: Vec<IpAddr> = interfaces.filter_map(|it| to_ip(it.address?)).collect();
        Ok(self.addresses().find(|it| !local.contains(it)))
    }

    pub fn check_assigned(self) -> anyhow::Result<()> {
        if let Some(foreign) = self.find_unassigned()? {
            bail!(
                "--node-ip {foreign} is not an address of this host (`ip address` lists them); for an external NAT \
                 address, use --node-external-ip, or --nat if other hosts must connect to it"
            );
        }
        Ok(())
    }
}

/// Returns the listen address with a wildcard replaced by the node IP, if there is one.
pub fn narrow_wildcard(listen: SocketAddr, node_ip: Option<NodeIp>) -> SocketAddr {
    match node_ip {
        Some(it) if listen.ip().is_unspecified() => SocketAddr::new(it.ipv4.into(), listen.port()),
        _ => listen,
    }
}
