//! What a route does to a request and its response: rewrites, redirects, header changes, CORS and timeouts.

use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use serde::{Deserialize, Serialize};

use crate::encoding;

/// A path rewrite.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathRewrite {
    Full(String),
    /// Replaces the matched prefix.
    Prefix(String),
    /// Replaces the whole path. `$1` to `$9` stand for the groups of the route's pattern, and a query may follow.
    Captures(String),
}

/// Headers that are set, added and removed, in this order.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct HeaderChanges {
    #[serde(with = "encoding")]
    pub set: Vec<(HeaderName, HeaderValue)>,
    #[serde(with = "encoding")]
    pub add: Vec<(HeaderName, HeaderValue)>,
    #[serde(with = "encoding")]
    pub remove: Vec<HeaderName>,
}

impl HeaderChanges {
    pub fn apply(&self, headers: &mut HeaderMap) {
        for (name, value) in &self.set {
            headers.insert(name.clone(), value.clone());
        }
        for (name, value) in &self.add {
            headers.append(name.clone(), value.clone());
        }
        for name in &self.remove {
            headers.remove(name);
        }
    }
}

/// A redirect. Unset parts are taken from the request.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Redirect {
    pub scheme: Option<String>,
    pub host: Option<String>,
    pub port: Option<u16>,
    pub path: Option<PathRewrite>,
    #[serde(with = "encoding")]
    pub code: StatusCode,
}

/// Time limits. `None` is no limit. A request that exceeds one gets a 504, or its response is cut off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Timeouts {
    /// From the request's headers to the end of the response, including retries.
    pub request: Option<Duration>,
    /// Like `request`, but for each attempt.
    pub backend_request: Option<Duration>,
    /// The longest time in which no data moves to or from the backend.
    pub idle: Option<Duration>,
    /// For connecting to one endpoint. `None` is the proxy's default.
    pub connect: Option<Duration>,
}

/// Cross-origin resource sharing. The proxy answers preflight requests itself.
///
/// In each list, `*` stands for everything. With `allow_credentials`, the proxy then echoes the request's values,
/// because browsers take `*` literally.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Cors {
    /// `*`, or `scheme://host[:port]`, where the host may be `*` or start with `*.` for one or more labels.
    pub allow_origins: Vec<String>,
    pub allow_methods: Vec<String>,
    pub allow_headers: Vec<String>,
    pub expose_headers: Vec<String>,
    pub allow_credentials: bool,
    pub max_age_seconds: Option<u32>,
    pub dialect: CorsDialect,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum CorsDialect {
    #[default]
    GatewayApi,
    /// `*.` stands for one label, and `*` is always sent as it is, so it never allows credentials.
    IngressNginx,
}
