//! The port mappings in front of a local cluster's nodes, which a redirect must lead through as well. Pure.

use http::uri::Authority;
use serde::{Deserialize, Serialize};

/// In `kube-system`. `kactor cluster` writes it at each start, so it is not the users' `ingress-settings`.
pub const PUBLISHED_PORTS_CONFIG_MAP: &str = "published-ports";
/// Its entry, such as `18080:80,18443:443`.
pub const PUBLISHED_PORTS_ENTRY: &str = "ports";
const MAPPINGS_MAX: usize = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct PortMapping {
    public: u16,
    node: u16,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishedPorts(Vec<PortMapping>);

impl PublishedPorts {
    /// Leaves out what is invalid.
    pub fn parse(text: &str) -> Self {
        let mapping = |text: &str| {
            let (public, node) = text.split_once(':')?;
            Some(PortMapping { public: public.parse().ok()?, node: node.parse().ok()? })
        };
        Self(text.split(',').filter_map(mapping).take(MAPPINGS_MAX).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns `location` with its published port, if it stays on a host that was requested through such a port.
    pub fn translate(&self, requested: &Authority, location: &str) -> Option<String> {
        let is_public = |port| self.0.iter().any(|it| it.public == port);
        requested.port_u16().filter(|it| is_public(*it))?;
        let (scheme, rest) = location.split_once("://")?;
        let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        let authority: Authority = authority.parse().ok()?;
        let (host, default_port) = (authority.host(), if scheme == "https" { 443 } else { 80 });
        let port = authority.port_u16().unwrap_or(default_port);
        let is_local = host.eq_ignore_ascii_case(requested.host()) || host.ends_with(".localhost");
        let mapping = self.0.iter().find(|it| it.node == port && is_local && !is_public(port))?;
        Some(format!("{scheme}://{host}:{}{path}", mapping.public))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirects_lead_through_the_published_ports() {
        let ports = PublishedPorts::parse("18080:80,nonsense,18443:443,9443:8443");
        for (requested, location, expected) in [
            ("a.test:18080", "https://a.test/x?y", Some("https://a.test:18443/x?y")),
            ("a.test:18080", "https://a.test:8443", Some("https://a.test:9443")),
            ("a.localhost:18443", "http://b.localhost/", Some("http://b.localhost:18080/")),
            ("a.test:18080", "http://a.test:18080/", None),
            ("a.test:18080", "https://other.test/", None),
            ("a.test:18080", "/path", None),
            // A pod has asked a node directly.
            ("a.test", "https://a.test/", None),
        ] {
            let translated = ports.translate(&Authority::from_static(requested), location);
            assert_eq!(translated.as_deref(), expected, "{requested} {location}");
        }
    }
}
