//! Where a route sends requests, and the TLS settings of both sides of the proxy.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use http::StatusCode;
use serde::{Deserialize, Serialize};

use super::filters::HeaderChanges;
use crate::encoding;

/// The HTTP version to use with a backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub enum BackendProtocol {
    #[default]
    Http1,
    /// HTTP/2, as used by gRPC: with prior knowledge in cleartext, or by ALPN with TLS.
    Http2,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Backend {
    /// The backend's relative share of the route's requests.
    pub weight: u32,
    /// The ready endpoints, sorted.
    pub endpoints: Vec<SocketAddr>,
    pub protocol: BackendProtocol,
    /// The response status while there are no endpoints.
    #[serde(with = "encoding")]
    pub empty_status: StatusCode,
    pub tls: Option<BackendTls>,
    /// Header changes for this backend, applied after those of the route.
    pub request_headers: HeaderChanges,
    pub response_headers: HeaderChanges,
}

impl Backend {
    /// Creates a cleartext backend without filters, which answers 503 while it has no endpoints.
    pub fn new(weight: u32, endpoints: Vec<SocketAddr>, protocol: BackendProtocol) -> Self {
        Self {
            weight,
            endpoints,
            protocol,
            empty_status: StatusCode::SERVICE_UNAVAILABLE,
            tls: None,
            request_headers: HeaderChanges::default(),
            response_headers: HeaderChanges::default(),
        }
    }

    /// Creates a backend without endpoints.
    pub fn without_endpoints(weight: u32, empty_status: StatusCode) -> Self {
        Self { empty_status, ..Self::new(weight, Vec::new(), BackendProtocol::Http1) }
    }
}

/// Returns the index of the backend for request number `counter`, spreading requests evenly by weight. Returns `None`
/// if all weights are zero.
pub fn choose_by_weight(backends: &[Backend], counter: u64) -> Option<usize> {
    let total = backends.iter().map(|it| u64::from(it.weight)).sum();
    let mut position = spread(counter, total);
    backends.iter().position(|it| {
        let weight = u64::from(it.weight);
        let is_chosen = position < weight;
        position = position.saturating_sub(weight);
        is_chosen
    })
}

/// Maps consecutive counters evenly to `0..total` (Fibonacci hashing).
pub fn spread(counter: u64, total: u64) -> u64 {
    let fraction = counter.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    ((u128::from(fraction) * u128::from(total)) >> 64) as u64
}

/// Prevents the authors of routes and EndpointSlices from reaching host-local services. The address must be canonical.
pub fn is_allowed_backend(address: &IpAddr) -> bool {
    let is_link_local = match address {
        IpAddr::V4(it) => it.is_link_local(),
        IpAddr::V6(it) => it.is_unicast_link_local(),
    };
    !is_link_local && !address.is_loopback() && !address.is_unspecified() && !address.is_multicast()
}

/// TLS from the proxy to a backend. A failed handshake gives the client a 502.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackendTls {
    /// Sent as SNI unless it is empty. The certificate must be valid for it, unless `subject_alt_names` has entries.
    pub server_name: String,
    pub trust: BackendTrust,
    /// If not empty, the certificate must have one of these names.
    pub subject_alt_names: Vec<SubjectAltName>,
    pub client_certificate: Option<KeyPair>,
}

impl BackendTls {
    pub fn new(server_name: String, trust: BackendTrust) -> Self {
        Self { server_name, trust, subject_alt_names: Vec::new(), client_certificate: None }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum BackendTrust {
    SystemRoots,
    /// CA certificates in PEM.
    Bundle(String),
    /// Any certificate is accepted, which is the default of ingress-nginx.
    Unverified,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SubjectAltName {
    Dns(String),
    Uri(String),
}

/// A certificate chain and its private key, in PEM.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyPair {
    pub chain: String,
    pub key: String,
}

impl fmt::Debug for KeyPair {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("KeyPair").field("chain", &self.chain).finish_non_exhaustive()
    }
}

/// The validation of client certificates.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientValidation {
    /// CA certificates in PEM.
    pub ca_bundle: String,
    pub mode: ClientValidationMode,
    /// How many intermediate certificates from the client may be used.
    pub intermediates_max: Option<u8>,
}

impl ClientValidation {
    pub fn new(ca_bundle: String, mode: ClientValidationMode) -> Self {
        Self { ca_bundle, mode, intermediates_max: None }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ClientValidationMode {
    /// The handshake fails without a valid certificate.
    Required,
    /// A client may send no certificate, but not an invalid one.
    Optional,
    /// A certificate is requested, and every client is accepted.
    AllowInvalid,
}
