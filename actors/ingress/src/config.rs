//! `ProxyConfig`: everything that the proxy needs to serve, as one plain value that can be stored or sent.
//!
//! It holds private keys and password hashes, so only root may read a stored copy. Unknown fields are rejected, so that
//! an older proxy never silently ignores a restriction that a newer version added to a route.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use self::challenges::AcmeChallenges;
use self::gateways::GatewayConfig;
pub use self::service_addresses::ServiceAddresses;
pub use self::snapshot::ConfigSnapshot;
pub use self::update::{ConfigUpdate, UpdateMismatch};
use crate::encoding;
use crate::published_ports::PublishedPorts;
use crate::route_table::{Entrypoint, KeyPair, PassthroughRoute, Route};

pub(crate) mod challenges;
pub(crate) mod gateways;
use crate::target_policy::TargetPolicy;

mod service_addresses;
pub(crate) mod snapshot;
pub(crate) mod update;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ProxyConfig {
    pub settings: ProxySettings,
    /// Among routes of equal rank, the earlier one wins.
    pub routes: Vec<(Entrypoint, Route)>,
    /// The certificate for each host name. `*.example.com` matches subdomains, and the empty name matches every host.
    pub certificates: BTreeMap<String, KeyPair>,
    pub passthrough: Vec<PassthroughRoute>,
    /// Left out if it is empty, so that an older proxy accepts the configuration.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dedicated_gateways: Vec<DedicatedGateway>,
    #[serde(skip_serializing_if = "GatewayConfig::is_empty")]
    pub gateways: GatewayConfig,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub acme_challenges: Vec<AcmeChallenges>,
}

/// A Gateway with its own load balancer addresses. Connections to these addresses see only its routes and certificates.
///
/// An entry without addresses is a set of routes and certificates that `GatewayConfig` refers to by name.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DedicatedGateway {
    /// `NAMESPACE/NAME`
    pub name: String,
    pub addresses: BTreeSet<IpAddr>,
    pub routes: Vec<(Entrypoint, Route)>,
    pub certificates: BTreeMap<String, KeyPair>,
    pub passthrough: Vec<PassthroughRoute>,
}

/// The settings that apply to all routes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ProxySettings {
    /// The peers whose `X-Forwarded-*` headers are trusted.
    #[serde(with = "encoding")]
    pub trusted_proxies: Vec<IpNet>,
    /// The peers whose connections start with a PROXY protocol header.
    #[serde(with = "encoding")]
    pub proxy_protocol_peers: Vec<IpNet>,
    /// The default for routes that do not configure access logging.
    pub has_access_log: bool,
    /// Applies to routes without their own limit. `None` is the proxy's default, and 0 is no limit.
    pub body_bytes_max: Option<u64>,
    /// How long the proxy waits for a client that sends or reads nothing. `None` is the proxy's default.
    pub client_timeout: Option<Duration>,
    /// Maximum number of connections from one client to a listener. `None` is the proxy's default, and 0 is no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connections_per_client_max: Option<u32>,
    /// Maximum number of connections to all backends. `None` is the proxy's default, and 0 is no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backend_connections_max: Option<u32>,
    pub service_addresses: ServiceAddresses,
    /// For the addresses that an `auth-url` resolves to. Empty unless a route has such a URL, so that an older proxy
    /// accepts the configuration.
    #[serde(skip_serializing_if = "TargetPolicy::is_empty")]
    pub auth_targets: TargetPolicy,
    /// Empty except in a local cluster, whose nodes all have the same version.
    #[serde(skip_serializing_if = "PublishedPorts::is_empty")]
    pub published_ports: PublishedPorts,
}
