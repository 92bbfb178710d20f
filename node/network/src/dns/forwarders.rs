//! Configured DNS forwarders: stub domains and upstream nameservers.
//!
//! No IO. The cluster's DNS controller copies the `kube-dns` ConfigMap into an annotation of the `kube-dns` Service,
//! which every node already watches: `{"corp.example": ["192.0.2.1:53"], ".": ["198.51.100.1:53"]}`.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use hickory_proto::ProtoError;
use hickory_proto::rr::Name;

/// Annotation on the Service `kube-system/kube-dns`.
pub const ANNOTATION: &str = kactor_protocol::node::NAMESERVERS_ANNOTATION;

/// Nameservers by domain, the longest domains first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Forwarders(Vec<(Name, Vec<SocketAddr>)>);

/// An invalid value of the annotation.
#[derive(Debug, thiserror::Error)]
pub enum ForwardersError {
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("{domain}: {source}")]
    Domain { domain: String, source: ProtoError },
}

impl Forwarders {
    pub fn parse(text: &str) -> Result<Self, ForwardersError> {
        let by_domain: BTreeMap<String, Vec<SocketAddr>> = serde_json::from_str(text)?;
        let mut out = Vec::new();
        for (domain, servers) in by_domain {
            let name = Name::from_ascii(&domain);
            out.push((name.map_err(|source| ForwardersError::Domain { domain, source })?, servers));
        }
        out.sort_by_key(|(domain, _)| std::cmp::Reverse(domain.iter().count()));
        Ok(Self(out))
    }

    /// Returns the servers of the longest domain that contains `name`. `None` means that the host's resolvers apply.
    pub fn servers_for(&self, name: &Name) -> Option<&[SocketAddr]> {
        self.0.iter().find(|(domain, _)| domain.zone_of(name)).map(|it| it.1.as_slice())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_matching_domain_wins() {
        let stubs = r#""example": ["192.0.2.1:1"], "corp.example": ["192.0.2.1:2"]"#;
        let port = |text: &str, name: &str| {
            let forwarders = Forwarders::parse(text).unwrap();
            forwarders.servers_for(&Name::from_ascii(name).unwrap()).map(|it| it[0].port())
        };
        for (name, expected) in [
            ("db.CORP.example.", Some(2)),
            ("corp.example.", Some(2)),
            ("xcorp.example.", Some(1)),
            ("corp.example.org.", None),
        ] {
            assert_eq!(port(&format!("{{{stubs}}}"), name), expected, "{name}");
            let with_upstream = format!(r#"{{{stubs}, ".": ["192.0.2.1:3"]}}"#);
            assert_eq!(port(&with_upstream, name), expected.or(Some(3)), "{name}");
        }
    }
}
