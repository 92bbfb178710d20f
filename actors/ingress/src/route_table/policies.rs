//! Route settings that come only from Ingress annotations: access control, redirects, affinity and canaries.
//!
//! A URL here is a template, in which variables such as `$host` stand for parts of the request.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use http::{HeaderName, Method, StatusCode};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::backend::Backend;
use super::hash_key::HashKeyPart;
use super::matches::{Pattern, ValueMatch};
use super::snippets::{HeaderTemplate, SnippetBlock, SnippetText};
use crate::encoding;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Policies {
    /// Requests over plain HTTP are redirected to HTTPS on this port.
    pub https_redirect_port: Option<u16>,
    /// Requests for `/` are redirected to this path.
    pub app_root: Option<String>,
    pub url_redirect: Option<UrlRedirect>,
    /// 0 is no limit.
    pub body_bytes_max: Option<u64>,
    /// If set, only clients in these networks are served.
    #[serde(with = "encoding")]
    pub allowed_sources: Option<Vec<IpNet>>,
    #[serde(with = "encoding")]
    pub denied_sources: Vec<IpNet>,
    pub basic_auth: Option<BasicAuth>,
    pub external_auth: Option<ExternalAuth>,
    /// Passing one of `allowed_sources`, `basic_auth` and `external_auth` is enough.
    pub satisfies_any: bool,
    pub rate_limit: Option<RateLimit>,
    pub affinity: Option<CookieAffinity>,
    pub canary: Option<Canary>,
    /// The backend gets the client's whole certificate in a header.
    pub passes_client_certificate: bool,
    /// The subject of the client's certificate must match.
    pub client_subject: Option<Pattern>,
    pub has_access_log: Option<bool>,
    /// If not empty, requests that agree in these parts go to the same endpoint.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hash_key: Vec<HashKeyPart>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error_pages: Option<Box<ErrorPages>>,
    /// `configuration-snippet`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snippet: Option<Arc<SnippetBlock>>,
    /// `server-snippet`, which also applies to the host's other routes of the same namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server_snippet: Option<Arc<SnippetBlock>>,
}

impl Policies {
    pub fn snippets(&self) -> impl Iterator<Item = &Arc<SnippetBlock>> {
        self.snippet.iter().chain(&self.server_snippet)
    }

    /// The memory of the snippets' compiled regular expressions.
    pub fn snippet_pattern_bytes(&self) -> usize {
        self.snippets().flat_map(|it| it.patterns()).map(Pattern::bytes).sum()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UrlRedirect {
    pub url: String,
    #[serde(with = "encoding")]
    pub code: StatusCode,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BasicAuth {
    pub realm: String,
    /// The password hash of each user, as in an htpasswd file.
    pub users: BTreeMap<String, String>,
}

impl fmt::Debug for BasicAuth {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("BasicAuth").field("realm", &self.realm).finish_non_exhaustive()
    }
}

/// A service that decides whether a request is served.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExternalAuth {
    pub url: String,
    /// Set if the URL names a Service of this cluster.
    pub service: Option<Backend>,
    #[serde(with = "encoding")]
    pub method: Method,
    /// Where a client is sent if the service answers 401.
    pub signin_url: Option<String>,
    /// The headers of the service's response that are copied into the request.
    #[serde(with = "encoding")]
    pub response_headers: Vec<HeaderName>,
    /// Used in place of `signin_url` for a path, and for a URL with the variables of snippets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signin_text: Option<SnippetText>,
    /// Replace headers of the request to the service.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub request_headers: Vec<HeaderTemplate>,
    /// The service's cookies also go to the client with an error response.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub always_sets_cookie: bool,
}

/// A backend that provides the responses for errors.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ErrorPages {
    /// Responses with these statuses are replaced.
    #[serde(with = "encoding")]
    pub codes: Vec<StatusCode>,
    /// Its request headers name the Ingress and its Service.
    pub backend: Backend,
    /// The route's Service has no endpoints, so the route has those of `backend` instead.
    pub replaces_backend: bool,
}

/// Limits for each client address.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RateLimit {
    pub per_second: Option<u32>,
    pub per_minute: Option<u32>,
    /// The allowed burst size, as a multiple of the rate.
    pub burst_multiplier: u32,
    pub concurrent_requests: Option<u32>,
    #[serde(with = "encoding")]
    pub exempt_sources: Vec<IpNet>,
}

/// Keeps a client on one endpoint with a cookie.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CookieAffinity {
    pub name: String,
    /// The rest of the `Set-Cookie` header, such as `; Path=/; HttpOnly`.
    pub attributes: String,
    /// Whether the cookie is marked `Secure` over plain HTTP too.
    pub is_always_secure: bool,
}

/// A canary backend. Requests are routed to it by header, by cookie or by weight, in that order of precedence.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Canary {
    /// The canary's share of requests is this backend's weight divided by `weight_total`.
    pub backend: Backend,
    pub weight_total: u32,
    #[serde(with = "encoding")]
    pub header: Option<HeaderName>,
    /// If `None`, the header value `always` selects the canary, and `never` excludes it.
    pub header_value: Option<ValueMatch>,
    pub cookie: Option<String>,
}

pub fn is_in_networks(address: IpAddr, networks: &[IpNet]) -> bool {
    networks.iter().any(|it| it.contains(&address))
}

/// Returns the key for per-client limits: the IPv4 address, or the IPv6 /64, since one client can use a whole /64.
pub fn client_key(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V6(it) => IpAddr::V6(((it.to_bits() >> 64) << 64).into()),
        IpAddr::V4(_) => address,
    }
}
