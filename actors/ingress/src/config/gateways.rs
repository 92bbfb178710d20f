//! The part of the proxy's configuration that only Gateways use: further ports, and the hostnames of HTTPS listeners.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::route_table::{Backend, Entrypoint};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct GatewayConfig {
    pub ports: Vec<GatewayPort>,
    pub https_listeners: Vec<HttpsListener>,
    /// Some routes are limited to the virtual IP. An older proxy would answer them with 404, because it compares the
    /// address after DNAT. This field makes it reject a saved configuration instead.
    pub uses_virtual_ip: bool,
}

impl GatewayConfig {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the ports that each host must open.
    pub fn host_ports(&self) -> Vec<&GatewayPort> {
        self.ports.iter().filter(|it| it.port.needs_socket(it.scope.is_dedicated)).collect()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TransportPort {
    Tcp(u16),
    Udp(u16),
}

impl TransportPort {
    pub fn number(self) -> u16 {
        match self {
            Self::Tcp(number) | Self::Udp(number) => number,
        }
    }

    /// Whether the hosts must open this port. The Service of a Gateway with its own address forwards its TCP ports to
    /// the HTTP port, where connection tracking tells them apart. A UDP socket cannot ask connection tracking.
    pub fn needs_socket(self, is_dedicated: bool) -> bool {
        !is_dedicated || matches!(self, Self::Udp(_))
    }
}

impl fmt::Display for TransportPort {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(number) => write!(out, "{number}/TCP"),
            Self::Udp(number) => write!(out, "{number}/UDP"),
        }
    }
}

/// The addresses at which a Gateway is served.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AddressScope {
    /// The addresses belong to this Gateway alone.
    pub is_dedicated: bool,
    /// For a Gateway at the shared addresses, an empty set means all of them.
    pub addresses: BTreeSet<IpAddr>,
}

impl AddressScope {
    /// `is_dedicated` says whether `address` is some Gateway's own address.
    pub fn contains(&self, address: IpAddr, is_dedicated: bool) -> bool {
        self.is_dedicated == is_dedicated
            && (self.addresses.contains(&address) || (!is_dedicated && self.addresses.is_empty()))
    }

    pub fn overlaps(&self, other: &Self) -> bool {
        let has_all = self.addresses.is_empty() || other.addresses.is_empty();
        !self.is_dedicated
            && !other.is_dedicated
            && (has_all || !self.addresses.is_disjoint(&other.addresses))
    }
}

/// A port of one Gateway, other than the proxy's HTTP and HTTPS ports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GatewayPort {
    pub port: TransportPort,
    pub scope: AddressScope,
    pub action: PortAction,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum PortAction {
    /// Serves the routes of the `DedicatedGateway` that has this name and no addresses.
    Route { entrypoint: Entrypoint, route_set: String },
    /// Forwards connections or datagrams. Only weights and endpoints apply. The namespace in the route's `source` is
    /// charged for the connections.
    Forward { source: String, backends: Vec<Backend> },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HttpsListener {
    /// `*.example.com` matches subdomains, and the empty name matches every host.
    pub hostname: String,
    /// `None` is the proxy's HTTPS port.
    pub port: Option<u16>,
    pub scope: AddressScope,
    /// The name of the `DedicatedGateway` without addresses that has the listener's certificates. It is set if they
    /// must not be shown at all shared addresses.
    pub certificate_set: Option<String>,
}
