//! The routing table: host → path → method, headers, query → filters → weighted backends. Pure.
//!
//! A request is matched against the routes of its exact host. Only if that host has none is it matched against those of
//! a wildcard host, and then of the catch-all host, so that it never reaches another host's backends. Routes of the
//! Gateway API are the exception (`Route::has_host_fallback`).
//!
//! Precedence within a host follows the Gateway API's HTTPRouteRule.matches; Ingress has the same rules for paths.

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::IpAddr;

use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri};
use kactor_protocol::Timestamp;
use serde::{Deserialize, Serialize};

pub use self::backend::*;
pub(crate) use self::case_folding::{CASE_FOLDS_MAX, case_folds};
#[cfg(test)]
pub(crate) use self::expression::N_COMPILED;
pub(crate) use self::expression::STEPS_MAX;
pub use self::filters::*;
pub use self::hash_key::HashKeyPart;
pub use self::hosts::{HostGroup, HostMap};
pub use self::matches::*;
pub use self::paths::*;
pub use self::policies::*;
use crate::encoding;

mod backend;
mod case_folding;
mod expression;
mod filters;
mod hash_key;
mod hosts;
mod matches;
mod path_encoding;
mod paths;
mod policies;
pub(crate) mod snippets;

/// Maximum size of a path, a URL or a header value that is built from a template and a request.
pub const EXPANSION_BYTES_MAX: usize = 64 * 1024;

/// Matching that needs at most this many steps takes a few milliseconds in the worst case.
pub const LIGHT_STEPS_MAX: usize = 256 * 1024;

/// The source of the 404 routes that keep a claimed host's requests from the routes of other namespaces.
pub(crate) const GUARD_SOURCE: &str = "claimed host";

/// Matching was stopped, because it could take more steps than it was given.
#[derive(Debug)]
pub struct MatchTooCostly;

/// Copies the fraction `numerator / denominator` of requests to a backend, and ignores its responses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RequestMirror {
    pub backend: Backend,
    pub numerator: u32,
    pub denominator: u32,
}

/// Forwards TLS connections on the HTTPS port by SNI, without decrypting them. If HTTPS routes match the name too, the
/// more specific host wins, and then the older object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PassthroughRoute {
    pub source: String,
    pub created: Timestamp,
    pub host: HostMatch,
    /// If not empty, the route only applies to clients that connected to one of these addresses.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub local_addresses: BTreeSet<IpAddr>,
    /// Only weights and endpoints apply. The connection is closed if the chosen backend has no endpoints.
    pub backends: Vec<Backend>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Route {
    /// The source object, such as `ingress default/web`. Breaks ties between routes of equal age, and is shown to
    /// users.
    pub source: String,
    pub created: Timestamp,
    pub host: HostMatch,
    /// A request that matches no route of its host may go to a route of a less specific host, if all of those routes
    /// set this. The Gateway API requires it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_host_fallback: bool,
    /// If not empty, the route only applies to clients that connected to one of these addresses.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub local_addresses: BTreeSet<IpAddr>,
    pub path: PathMatch,
    #[serde(with = "encoding")]
    pub method: Option<Method>,
    #[serde(with = "encoding")]
    pub headers: Vec<(HeaderName, ValueMatch)>,
    pub query: Vec<(String, ValueMatch)>,
    /// Marks an Ingress's default backend, which ranks after every other route.
    pub is_default_backend: bool,
    /// Answers every request with this status, for a route that fails closed.
    #[serde(with = "encoding")]
    pub fixed_status: Option<StatusCode>,
    /// Client certificate validation (mTLS). A host's TLS handshake uses the settings of its oldest route that has any.
    /// A request only reaches this route over a connection that was validated in the same way.
    pub client_validation: Option<ClientValidation>,
    pub redirect: Option<Redirect>,
    /// The `Host` header to send to the backend.
    #[serde(with = "encoding")]
    pub rewritten_host: Option<HeaderValue>,
    pub rewritten_path: Option<PathRewrite>,
    pub request_headers: HeaderChanges,
    pub response_headers: HeaderChanges,
    pub cors: Option<Cors>,
    pub timeouts: Timeouts,
    pub mirrors: Vec<RequestMirror>,
    pub policies: Policies,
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
            has_host_fallback: false,
            local_addresses: BTreeSet::new(),
            path,
            method: None,
            headers: Vec::new(),
            query: Vec::new(),
            is_default_backend: false,
            fixed_status: None,
            client_validation: None,
            redirect: None,
            rewritten_host: None,
            rewritten_path: None,
            request_headers: HeaderChanges::default(),
            response_headers: HeaderChanges::default(),
            cors: None,
            timeouts: Timeouts::default(),
            mirrors: Vec::new(),
            policies: Policies::default(),
            backends: Vec::new(),
        }
    }

    pub fn is_served_at(&self, address: IpAddr) -> bool {
        self.local_addresses.is_empty() || self.local_addresses.contains(&address)
    }

    /// Adds the work of the route's expressions to `steps`, and skips those that would exceed the limit.
    fn matches(
        &self,
        request: &RouteRequest<'_>,
        canonical_path: &str,
        (steps, steps_max): (&Cell<usize>, usize),
    ) -> bool {
        let charge = |needed: usize| {
            steps.set(steps.get().saturating_add(needed));
            steps.get() <= steps_max
        };
        let accepts = |value: &ValueMatch, text: &[u8]| {
            // Checking the encoding reads the whole text, even if the expression fails at its first byte.
            let may_try = |it: &Pattern| {
                charge(text.len()) && charge(str::from_utf8(text).map_or(0, |text| it.steps(text)))
            };
            value.pattern().is_none_or(may_try) && value.matches(text)
        };
        let has_header = |(name, value): &(HeaderName, ValueMatch)| {
            request.headers.get(name).is_some_and(|it| accepts(value, it.as_bytes()))
        };
        let has_parameter = |(name, value): &(String, ValueMatch)| {
            let query = request.uri.query().unwrap_or_default().as_bytes();
            if !charge(query.len()) {
                return false;
            }
            let first = form_urlencoded::parse(query).find(|it| it.0 == name.as_str());
            first.is_some_and(|it| accepts(value, it.1.as_bytes()))
        };
        self.path.pattern().is_none_or(|it| charge(it.steps(canonical_path)))
            && self.path.matches(canonical_path)
            && self.method.as_ref().is_none_or(|it| it == request.method)
            && self.headers.iter().all(has_header)
            && self.query.iter().all(has_parameter)
    }

    /// Picks the backend for request number `counter`, spreading requests evenly by weight. Returns `None` if all
    /// weights are zero.
    pub fn choose(&self, counter: u64) -> Option<&Backend> {
        choose_by_weight(&self.backends, counter).map(|it| &self.backends[it])
    }

    /// Applies a rewrite to the path as the client sent it. Returns `None` if the result is too long.
    pub fn rewrite_path(&self, path: &str, rewrite: &PathRewrite) -> Option<String> {
        let canonical = canonical_path(path).unwrap_or_default();
        let rewritten = match (rewrite, &self.path) {
            (PathRewrite::Prefix(replacement), PathMatch::Prefix(prefix)) => {
                // The rest of the path keeps its original encoding if possible: to some backends `%2F` is not a slash.
                let rest = strip_path_prefix(path, prefix)
                    .or_else(|| strip_path_prefix(&canonical, prefix));
                format!("{}{}", replacement.trim_end_matches('/'), rest.unwrap_or_default())
            }
            (PathRewrite::Full(replacement) | PathRewrite::Prefix(replacement), _) => {
                replacement.clone()
            }
            (PathRewrite::Captures(template), _) => self.insert_captures(path, template)?,
        };
        (rewritten.len() <= EXPANSION_BYTES_MAX)
            .then(|| if rewritten.starts_with('/') { rewritten } else { format!("/{rewritten}") })
    }

    /// Replaces `$1` to `$9` with the groups that the route's pattern captures from the path. Returns `None` if the
    /// result is too long.
    pub fn insert_captures(&self, path: &str, template: &str) -> Option<String> {
        let canonical = canonical_path(path).unwrap_or_default();
        let captures = match &self.path {
            PathMatch::Regex(pattern) => pattern.captures(&canonical),
            _ => None,
        };
        expand_captures(template, |index| captures.as_ref()?.get(index))
    }

    fn rank(&self) -> impl Ord + use<'_> {
        (
            self.is_default_backend,
            self.path.rank(),
            self.method.is_none(),
            Reverse(self.headers.len()),
            Reverse(self.query.len()),
            self.created,
            self.source.as_str(),
        )
    }
}

/// Replaces `$1` to `$9`. In the query string, captured text is escaped so that it cannot inject a parameter.
fn expand_captures<'a>(template: &str, group: impl Fn(usize) -> Option<&'a str>) -> Option<String> {
    let mut parts = template.split('$');
    let mut expanded = parts.next().unwrap_or_default().to_owned();
    let mut is_in_query = expanded.contains('?');
    for part in parts {
        let mut rest = part.chars();
        let index = rest.next().and_then(|it| it.to_digit(10));
        let text = index.and_then(|it| group(it as usize)).unwrap_or_default();
        match is_in_query {
            true => expanded += &text.replace('&', "%26").replace('+', "%2B").replace(';', "%3B"),
            false => expanded += text,
        }
        expanded += rest.as_str();
        is_in_query |= rest.as_str().contains('?');
        if expanded.len() > EXPANSION_BYTES_MAX {
            return None;
        }
    }
    Some(expanded)
}

impl AsRef<Route> for Route {
    fn as_ref(&self) -> &Route {
        self
    }
}

/// `T` is a route plus any state that the caller attaches to it.
#[derive(Debug, Clone)]
pub struct RouteTable<T = Route> {
    http: HostMap<T>,
    https: HostMap<T>,
    /// Whether any route has ever had one. Until then, no request searches the routes of its host for one.
    pub may_have_server_snippets: bool,
}

impl<T: AsRef<Route> + Clone> RouteTable<T> {
    /// Among routes of equal rank, the earlier one wins.
    pub fn new(routes: impl IntoIterator<Item = (Entrypoint, T)>) -> Self {
        let mut table = Self {
            http: HostMap::default(),
            https: HostMap::default(),
            may_have_server_snippets: false,
        };
        table.replace_hosts(&BTreeSet::new(), routes.into_iter().collect());
        table
    }

    /// Removes the routes of `hosts`, and adds `routes`, whose hosts must have no other routes.
    pub fn replace_hosts(&mut self, hosts: &BTreeSet<HostGroup<'_>>, routes: Vec<(Entrypoint, T)>) {
        for &host in hosts {
            self.http.remove(host);
            self.https.remove(host);
        }
        let mut ranked: Vec<&(Entrypoint, T)> = routes.iter().collect();
        ranked.sort_by_cached_key(|&it| it.1.as_ref().rank()); // The sort is stable.
        for (entrypoint, route) in ranked {
            self.may_have_server_snippets |= route.as_ref().policies.server_snippet.is_some();
            let hosts = match entrypoint {
                Entrypoint::Http => &mut self.http,
                Entrypoint::Https => &mut self.https,
            };
            hosts.push(&route.as_ref().host, route.clone());
        }
    }

    pub fn hosts(&self, entrypoint: Entrypoint) -> &HostMap<T> {
        match entrypoint {
            Entrypoint::Http => &self.http,
            Entrypoint::Https => &self.https,
        }
    }

    /// Skips the routes that are limited to some addresses.
    #[cfg(test)]
    pub fn find(&self, request: &RouteRequest<'_>) -> Option<&T> {
        self.find_at(request, std::net::Ipv4Addr::UNSPECIFIED.into())
    }

    #[cfg(test)]
    pub fn find_at(&self, request: &RouteRequest<'_>, address: IpAddr) -> Option<&T> {
        self.find_within(request, address, STEPS_MAX).ok().flatten()
    }

    /// `address` is the one that the client connected to. Fails if matching could take more than `steps_max`, because a
    /// skipped route may be the request's guard.
    pub fn find_within(
        &self,
        request: &RouteRequest<'_>,
        address: IpAddr,
        steps_max: usize,
    ) -> Result<Option<&T>, MatchTooCostly> {
        let Some(path) = canonical_path(request.uri.path()) else { return Ok(None) };
        let hosts = self.hosts(request.entrypoint);
        let steps = Cell::new(0);
        let matches = |it: &&T| {
            it.as_ref().is_served_at(address)
                && it.as_ref().matches(request, &path, (&steps, steps_max))
        };
        let (specificity, mut routes) = hosts.lookup(request.host);
        let found = routes.find(matches).or_else(|| {
            let has_fallback = |it: &&T| it.as_ref().has_host_fallback;
            hosts.lookup(request.host).1.all(|it| has_fallback(&it)).then_some(())?;
            hosts.less_specific(request.host, specificity).filter(has_fallback).find(matches)
        });
        if steps.get() <= steps_max { Ok(found) } else { Err(MatchTooCostly) }
    }
}

#[cfg(test)]
mod tests;
