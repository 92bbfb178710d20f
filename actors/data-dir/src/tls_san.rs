//! `up --tls-san`: an additional DNS name or IP address in the API's serving certificate.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use anyhow::ensure;
use kactor_objects::names;
use serde::{Deserialize, Serialize};

/// Maximum number of additional names; each one makes every handshake larger.
pub const TLS_SANS_MAX: usize = 100;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum TlsSan {
    Ip(IpAddr),
    /// A lowercase name whose first label may be `*`.
    Dns(String),
}

impl TlsSan {
    /// Whether a client that connects to the DNS name `host` accepts a certificate with this entry.
    pub fn covers(&self, host: &str) -> bool {
        let Self::Dns(name) = self else { return false };
        match name.strip_prefix("*.") {
            Some(parent) => host.split_once('.').is_some_and(|(_, rest)| rest == parent),
            None => name == host,
        }
    }
}

impl FromStr for TlsSan {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        if let Ok(address) = text.parse::<IpAddr>() {
            ensure!(!address.is_unspecified(), "no client can connect to this address");
            return Ok(Self::Ip(address));
        }
        let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        let labels = name.strip_prefix("*.").unwrap_or(&name);
        let is_numeric = labels.bytes().all(|it| it.is_ascii_digit() || it == b'.');
        ensure!(
            !is_numeric && is_dns_name(labels),
            "expected an IP address or a DNS name such as api.example.com, without a scheme or a port"
        );
        Ok(Self::Dns(name))
    }
}

/// Whether the text is a lowercase DNS name. Unlike in an object's name, each label has at most 63 characters.
pub fn is_dns_name(text: &str) -> bool {
    names::dns1123_subdomain(text).is_empty() && text.split('.').all(|it| it.len() <= 63)
}

impl fmt::Display for TlsSan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(address) => address.fmt(f),
            Self::Dns(name) => name.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_names_and_addresses() {
        for (text, expected) in [
            ("API.Example.com.", Some("api.example.com")),
            ("*.example.com", Some("*.example.com")),
            ("192.0.2.7", Some("192.0.2.7")),
            ("2001:db8::1", Some("2001:db8::1")),
            ("192.0.2.777", None),
            ("0.0.0.0", None),
            ("https://example.com", None),
            ("example.com:6443", None),
            ("*", None),
            ("", None),
        ] {
            let parsed = text.parse::<TlsSan>().ok().map(|it| it.to_string());
            assert_eq!(parsed.as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn wildcard_covers_exactly_one_label() {
        let san: TlsSan = "*.example.com".parse().unwrap();
        let covered = ["a.example.com", "example.com", "a.b.example.com"].map(|it| san.covers(it));
        assert_eq!(covered, [true, false, false]);
    }
}
