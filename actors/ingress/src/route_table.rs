//! The routing table: host → path → method, headers, query → filters → weighted backends. Pure.
//!
//! A request gets the best matching route of its exact host, else of a wildcard host, else of the catch-all host.
//! Precedence within a host follows the Gateway API's HTTPRouteRule.matches; Ingress has the same rules for paths.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri};
use kactor_protocol::Timestamp;

/// One of the two ports on which the ingress accepts clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Entrypoint {
    Http,
    Https,
}

impl Entrypoint {
    pub const ALL: [Self; 2] = [Self::Http, Self::Https];

    pub fn scheme(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
        }
    }
}

/// The hostnames that a route matches, in lowercase.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HostMatch {
    Any,
    /// An Ingress wildcard `*.example.com`, stored as `.example.com`. Matches exactly one label.
    SingleLabel(String),
    /// A Gateway API wildcard `*.example.com`. Matches one or more labels.
    MultiLabel(String),
    Exact(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PathMatch {
    Exact(String),
    /// Matches whole path segments: `/a` is not a prefix of `/ab`. Stored without trailing slashes.
    Prefix(String),
}

impl PathMatch {
    pub fn prefix(text: &str) -> Self {
        Self::Prefix(text.trim_end_matches('/').to_owned())
    }

    fn matches(&self, path: &str) -> bool {
        match self {
            Self::Exact(exact) => path == exact,
            Self::Prefix(prefix) => strip_path_prefix(path, prefix).is_some(),
        }
    }

    /// Exact matches come first, then longer paths.
    fn rank(&self) -> (bool, Reverse<usize>) {
        match self {
            Self::Exact(it) => (false, Reverse(it.len())),
            Self::Prefix(it) => (true, Reverse(it.len())),
        }
    }
}

/// Returns the rest of the path after the prefix: empty, or starting with a slash.
fn strip_path_prefix<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    path.strip_prefix(prefix).filter(|it| it.is_empty() || it.starts_with('/'))
}

/// A path rewrite.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PathRewrite {
    Full(String),
    /// Replaces the matched prefix.
    Prefix(String),
}

/// Headers that are set, added and removed, in this order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HeaderChanges {
    pub set: Vec<(HeaderName, HeaderValue)>,
    pub add: Vec<(HeaderName, HeaderValue)>,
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
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Redirect {
    pub scheme: Option<String>,
    pub host: Option<String>,
    pub port: Option<u16>,
    pub path: Option<PathRewrite>,
    pub code: StatusCode,
}

/// The HTTP version to use with a backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum BackendProtocol {
    #[default]
    Http1,
    /// Cleartext HTTP/2 with prior knowledge, as used by gRPC.
    Http2,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backend {
    /// The backend's relative share of the route's requests.
    pub weight: u32,
    /// The ready endpoints, sorted.
    pub endpoints: Vec<SocketAddr>,
    pub protocol: BackendProtocol,
    /// The response status while there are no endpoints.
    pub empty_status: StatusCode,
}

impl Backend {
    /// Creates a backend without endpoints.
    pub fn without_endpoints(weight: u32, empty_status: StatusCode) -> Self {
        Self { weight, endpoints: Vec::new(), protocol: BackendProtocol::Http1, empty_status }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    /// The source object, such as `ingress default/web`. Breaks ties between routes of equal age, and is shown to
    /// users.
    pub source: String,
    pub created: Timestamp,
    pub host: HostMatch,
    pub path: PathMatch,
    pub method: Option<Method>,
    pub headers: Vec<(HeaderName, String)>,
    pub query: Vec<(String, String)>,
    /// Marks an Ingress's default backend, which ranks after every other route.
    pub is_default_backend: bool,
    pub redirect: Option<Redirect>,
    /// The `Host` header to send to the backend.
    pub rewritten_host: Option<HeaderValue>,
    pub rewritten_path: Option<PathRewrite>,
    pub request_headers: HeaderChanges,
    pub response_headers: HeaderChanges,
    pub backends: Vec<Backend>,
}

/// The parts of a request that select a route.
pub struct RouteRequest<'a> {
    pub entrypoint: Entrypoint,
    /// Lowercase, without a port.
    pub host: &'a str,
    pub method: &'a Method,
    pub uri: &'a Uri,
    pub headers: &'a HeaderMap,
}

impl Route {
    /// Creates a route without matches, filters or backends.
    pub fn new(source: &str, created: Timestamp, host: HostMatch, path: PathMatch) -> Self {
        Self {
            source: source.to_owned(),
            created,
            host,
            path,
            method: None,
            headers: Vec::new(),
            query: Vec::new(),
            is_default_backend: false,
            redirect: None,
            rewritten_host: None,
            rewritten_path: None,
            request_headers: HeaderChanges::default(),
            response_headers: HeaderChanges::default(),
            backends: Vec::new(),
        }
    }

    fn matches(&self, request: &RouteRequest<'_>) -> bool {
        let has_header = |(name, value): &(HeaderName, String)| {
            request.headers.get(name).is_some_and(|it| it.as_bytes() == value.as_bytes())
        };
        let has_parameter = |(name, value): &(String, String)| {
            let query = request.uri.query().unwrap_or_default().as_bytes();
            let first = form_urlencoded::parse(query).find(|it| it.0 == name.as_str());
            first.is_some_and(|it| it.1 == value.as_str())
        };
        self.path.matches(request.uri.path())
            && self.method.as_ref().is_none_or(|it| it == request.method)
            && self.headers.iter().all(has_header)
            && self.query.iter().all(has_parameter)
    }

    /// Picks the backend for request number `counter`, spreading requests evenly by weight. Returns `None` if all
    /// weights are zero.
    pub fn choose(&self, counter: u64) -> Option<&Backend> {
        let total: u64 = self.backends.iter().map(|it| u64::from(it.weight)).sum();
        // Multiples of the golden ratio cover the range evenly.
        let spread = counter.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        let mut position = (spread * total) >> 32;
        self.backends.iter().find(|it| {
            let weight = u64::from(it.weight);
            let is_chosen = position < weight;
            position = position.saturating_sub(weight);
            is_chosen
        })
    }

    /// Applies a rewrite to the path.
    pub fn rewrite_path(&self, path: &str, rewrite: &PathRewrite) -> String {
        let rewritten = match (rewrite, &self.path) {
            (PathRewrite::Full(it), _) => it.clone(),
            (PathRewrite::Prefix(replacement), PathMatch::Prefix(prefix)) => {
                let rest = strip_path_prefix(path, prefix).unwrap_or_default();
                format!("{}{rest}", replacement.trim_end_matches('/'))
            }
            (PathRewrite::Prefix(replacement), PathMatch::Exact(_)) => replacement.clone(),
        };
        if rewritten.starts_with('/') { rewritten } else { format!("/{rewritten}") }
    }

    fn rank(&self) -> impl Ord + use<> {
        (
            self.is_default_backend,
            self.path.rank(),
            self.method.is_none(),
            Reverse(self.headers.len()),
            Reverse(self.query.len()),
            self.created,
            self.source.clone(),
        )
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct HostRoutes {
    exact: BTreeMap<String, Vec<Arc<Route>>>,
    /// Keyed by the suffix after the `*`.
    wildcard: BTreeMap<String, Vec<Arc<Route>>>,
    any: Vec<Arc<Route>>,
}

impl HostRoutes {
    fn insert(&mut self, route: Route) {
        let routes = match &route.host {
            HostMatch::Any => &mut self.any,
            HostMatch::SingleLabel(suffix) | HostMatch::MultiLabel(suffix) => {
                self.wildcard.entry(suffix.clone()).or_default()
            }
            HostMatch::Exact(host) => self.exact.entry(host.clone()).or_default(),
        };
        routes.push(Arc::new(route));
    }

    fn sort(&mut self) {
        let per_host = self.exact.values_mut().chain(self.wildcard.values_mut());
        for routes in per_host.chain([&mut self.any]) {
            routes.sort_by_cached_key(|it| it.rank()); // The sort is stable, so the rules of one object keep their order.
        }
    }

    /// Returns the routes for the host in order of precedence.
    fn candidates<'a>(&'a self, host: &str) -> impl Iterator<Item = &'a Arc<Route>> {
        let first_dot = host.find('.');
        let exact = self.exact.get(host).into_iter().flatten();
        let wildcard = host.match_indices('.').flat_map(move |(dot, _)| {
            let routes = self.wildcard.get(&host[dot..]).into_iter().flatten();
            let is_single_label = first_dot == Some(dot);
            routes.filter(move |it| is_single_label || matches!(it.host, HostMatch::MultiLabel(_)))
        });
        exact.chain(wildcard).chain(&self.any)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RouteTable {
    http: HostRoutes,
    https: HostRoutes,
}

impl RouteTable {
    /// Among routes of equal rank, the earlier one wins.
    pub fn new(routes: impl IntoIterator<Item = (Entrypoint, Route)>) -> Self {
        let mut table = Self::default();
        for (entrypoint, route) in routes {
            match entrypoint {
                Entrypoint::Http => table.http.insert(route),
                Entrypoint::Https => table.https.insert(route),
            }
        }
        table.http.sort();
        table.https.sort();
        table
    }

    pub fn find(&self, request: &RouteRequest<'_>) -> Option<&Arc<Route>> {
        let hosts = match request.entrypoint {
            Entrypoint::Http => &self.http,
            Entrypoint::Https => &self.https,
        };
        hosts.candidates(request.host).find(|it| it.matches(request))
    }
}

#[cfg(test)]
mod tests;
