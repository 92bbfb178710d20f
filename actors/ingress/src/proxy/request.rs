//! A client's request, checked and prepared for routing and forwarding.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::header::HOST;
use http::request::Parts;
use http::uri::{Authority, PathAndQuery};
use http::{HeaderMap, HeaderValue, Method, Uri, Version};
use hyper::upgrade::OnUpgrade;

use super::forwarded::{self, Origin};
use super::headers;
use super::snippets::SnippetRun;
use crate::client::ClientConnection;
use crate::config::ProxySettings;
use crate::proxy_error::{FailureCause, ProxyError};
use crate::request_line::Replacements;
use crate::route_table::{RouteRequest, canonical_path, has_dot_segments};
use crate::url_template::{self, Variables};

pub(super) struct ProxyRequest {
    pub client: Arc<ClientConnection>,
    pub origin: Origin,
    pub is_http2: bool,
    pub method: Method,
    pub uri: Uri,
    /// The target as the client sent it, if `uri` had to escape it.
    pub raw_target: Option<Bytes>,
    pub authority: Authority,
    /// The length of the host in `authority`. It is kept because `Authority::host` parses the text on each call.
    host_len: usize,
    pub host_header: HeaderValue,
    /// Without hop-by-hop headers, and with the proxy's `X-Forwarded-*` headers.
    pub headers: HeaderMap,
    /// The protocol in the `Upgrade` header, and a future for the upgraded client connection.
    pub upgrade: Option<(HeaderValue, OnUpgrade)>,
    /// Set if any snippet applies.
    pub snippets: Option<Box<SnippetRun>>,
}

impl ProxyRequest {
    pub fn new(
        mut head: Parts,
        replacements: &Replacements,
        client: &Arc<ClientConnection>,
        settings: &ProxySettings,
    ) -> Result<Box<Self>, ProxyError> {
        if head.method == Method::CONNECT {
            return Err(ProxyError::METHOD_NOT_ALLOWED);
        }
        if headers::has_other_coding(&head.headers) {
            let detail = "it has a Transfer-Encoding other than chunked";
            return Err(ProxyError::failed(FailureCause::UnsupportedRequest, detail));
        }
        // HTTP/1.0 needs no host, and the health checks of load balancers often send none.
        if head.version == Version::HTTP_10 && !head.headers.contains_key(HOST) {
            let host = match client.destination {
                IpAddr::V4(it) => it.to_string(),
                IpAddr::V6(it) => format!("[{it}]"),
            };
            head.headers
                .insert(HOST, HeaderValue::try_from(host).map_err(|_| ProxyError::BAD_REQUEST)?);
        }
        let (authority, host_header) = authority(&head).ok_or(ProxyError::BAD_REQUEST)?;
        let (host_len, port) = split_authority(&authority).ok_or(ProxyError::BAD_REQUEST)?;
        let mut raw_target = None;
        if let Some(parsed) = head.uri.path_and_query().filter(|_| !replacements.is_empty()) {
            let (target, raw) =
                replacements.restore(parsed.as_str()).ok_or(ProxyError::BAD_REQUEST)?;
            (head.uri, raw_target) = (target.into(), raw);
        }
        if !is_safe_path(head.uri.path()) {
            return Err(ProxyError::BAD_REQUEST);
        }
        let upgrade = headers::requested_upgrade(&head.headers).zip(head.extensions.remove());
        let origin = Origin::new(&head.headers, client, &settings.trusted_proxies);
        let mut headers = head.headers;
        headers::clean_request(&mut headers, origin.is_from_trusted_proxy);
        forwarded::set_headers(&mut headers, &origin, client, port, &host_header);
        let (client, method, uri) = (client.clone(), head.method, head.uri);
        Ok(Box::new(Self {
            client,
            origin,
            is_http2: head.version == http::Version::HTTP_2,
            method,
            uri,
            raw_target,
            authority,
            host_len,
            host_header,
            headers,
            upgrade,
            snippets: None,
        }))
    }

    /// Returns the host in lowercase, without a port or a final dot.
    pub fn host(&self) -> Cow<'_, str> {
        let host = self.authority.as_str()[..self.host_len].trim_end_matches('.');
        match host.bytes().any(|it| it.is_ascii_uppercase()) {
            true => Cow::Owned(host.to_ascii_lowercase()),
            false => Cow::Borrowed(host),
        }
    }

    pub fn target(&self) -> PathAndQuery {
        target_of(&self.uri)
    }

    pub fn for_routing<'a>(&'a self, host: &'a str) -> RouteRequest<'a> {
        let entrypoint = self.client.entrypoint;
        RouteRequest {
            entrypoint,
            host,
            method: &self.method,
            uri: &self.uri,
            headers: &self.headers,
        }
    }

    pub fn expand(&self, template: &str) -> Result<String, ProxyError> {
        let (host, target) = (self.host(), self.target());
        let variables = Variables {
            scheme: self.origin.entrypoint.scheme(),
            host: &host,
            authority: self.authority.as_str(),
            method: self.method.as_str(),
            target: target.as_str(),
            client: self.origin.address,
        };
        url_template::expand(template, &variables).ok_or_else(|| {
            match url_template::is_valid(template) {
                true => ProxyError::URI_TOO_LONG,
                false => ProxyError::failed(
                    FailureCause::InvalidTemplate,
                    "it has an unknown variable, or too many",
                ),
            }
        })
    }
}

/// Returns the path and the query. A URL such as `http://host?query` gets the path `/`.
pub(super) fn target_of(uri: &Uri) -> PathAndQuery {
    let root = PathAndQuery::from_static("/");
    match uri.path_and_query() {
        Some(target) if target.as_str().starts_with('/') => target.clone(),
        Some(target) => format!("/{}", target.as_str()).parse().unwrap_or(root),
        None => root,
    }
}

/// A path with dot segments is rejected, because a backend could interpret it differently from the routing table.
pub(super) fn is_safe_path(path: &str) -> bool {
    path.starts_with('/') && canonical_path(path).is_some_and(|it| !has_dot_segments(&it))
}

/// Returns the requested authority: from the URI, or else from the `Host` header.
fn authority(head: &Parts) -> Option<(Authority, HeaderValue)> {
    match head.uri.authority() {
        Some(it) => Some((it.clone(), HeaderValue::from_str(it.as_str()).ok()?)),
        None => {
            let mut values = head.headers.get_all(HOST).iter();
            // Reject multiple `Host` headers: the backend might use a different one.
            let host = values.next().filter(|_| values.next().is_none())?;
            Some((Authority::try_from(host.as_bytes()).ok()?, host.clone()))
        }
    }
}

/// Returns the length of the host, and the port. Rejects userinfo (`one.example@two.example`) and a port that is not a
/// number, because the backend might read another host from them.
fn split_authority(authority: &Authority) -> Option<(usize, Option<u16>)> {
    let text = Some(authority.as_str()).filter(|it| !it.contains('@'))?;
    let host = authority.host();
    let port = match text.strip_prefix(host)? {
        "" => None,
        rest => Some(rest.strip_prefix(':')?.parse().ok()?),
    };
    Some((host.len(), port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_only_an_unambiguous_authority() {
        for (text, expected) in [
            ("a.test", Some((6, None))),
            ("a.test:8080", Some((6, Some(8080)))),
            ("[::1]", Some((5, None))),
            ("[::1]:80", Some((5, Some(80)))),
            ("a.test:", None),
            ("a.test:http", None),
            ("a.test:65536", None),
            ("a.test@a.test", None),
            ("a.test:80@a.test", None),
        ] {
            assert_eq!(split_authority(&text.parse().unwrap()), expected, "{text}");
        }
    }
}
