//! Asks an auth server whether a request may be served, as the `auth-url` annotation of ingress-nginx does.
//!
//! The server gets the request's headers without its body. 2xx admits the request, 401 and 403 go to the client, and
//! everything else, including a failure to reach the server, is a 500.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures::future::{FutureExt, select};
use http::header::{CONTENT_LENGTH, SET_COOKIE, WWW_AUTHENTICATE};
use http::{HeaderName, HeaderValue, StatusCode, Uri};
use kactor_protocol::ErrorChain;

use super::active_config::{ActiveRoute, AuthAddresses, AuthServerState, GlobalConfig};
use super::attempts::{Attempts, BackendResponse, OutboundHead};
use super::balancer::Destination;
use super::headers::{cgi_name, remove_where};
use super::request::{ProxyRequest, is_safe_path, target_of};
use super::response::{ProxyResponse, redirect_response, status_response};
use super::snippet_messages::set_request_headers;
use super::snippets::SnippetRun;
use crate::client::address_text;
use crate::config::ProxySettings;
use crate::fairness::{SlotPool, tenant_of};
use crate::proxy_error::{FailureCause, ProxyError};
use crate::request_body::RequestBody;
use crate::route_table::{
    Backend, BackendProtocol, Entrypoint, ExternalAuth, LIGHT_STEPS_MAX, Route, RouteRequest,
    is_allowed_backend, is_in_networks,
};
use crate::sockets;
use crate::target_policy::TargetRefusal;
use crate::upstreams::Upstreams;
use crate::url_template::{HostSource, host_source};

const TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for draining the auth server's response body, so that its connection can be reused.
const BODY_TIMEOUT: Duration = Duration::from_millis(20);
const DNS_TTL: Duration = Duration::from_secs(10);
/// DNS lookups in flight, by namespace. Each has a thread of its own, so a slow name delays no other.
static LOOKUPS: LazyLock<SlotPool> = LazyLock::new(|| SlotPool::new(64));

#[derive(Debug, thiserror::Error)]
enum AuthError {
    #[error("the URL is invalid for this request")]
    InvalidUrl,
    #[error(
        "the auth-url host does not resolve to an allowed address; loopback, link-local and Service addresses are not allowed"
    )]
    NoAddress,
    #[error(
        "the DNS lookup of the auth-url host failed; check the name and the node's DNS servers"
    )]
    LookupFailed,
    #[error("the auth-url's address {0} {1}")]
    Forbidden(SocketAddr, TargetRefusal),
    #[error(
        "the auth-url points to this ingress proxy, but matches no route that the client may access"
    )]
    NoRoute,
    #[error("the namespace has too many DNS lookups in flight")]
    TooManyLookups,
    #[error("{0}")]
    Request(ProxyError),
    #[error("it answered with {0}")]
    Status(StatusCode),
}

pub(super) struct AuthCheck<'a> {
    pub config: &'a GlobalConfig,
    pub upstreams: &'a Arc<Upstreams>,
    pub source: &'a str,
    pub auth: &'a ExternalAuth,
    pub server: &'a AuthServerState,
}

impl AuthCheck<'_> {
    /// Returns the response to send if the request is denied. Otherwise copies the configured headers from the auth
    /// server's response into `request`. The auth server's cookies are added to `cookies` in both cases.
    pub async fn denial_response(
        &self,
        request: &mut ProxyRequest,
        cookies: &mut Vec<HeaderValue>,
    ) -> Option<ProxyResponse> {
        let failure = |error: AuthError| {
            tracing::debug!(route = self.source, error = %ErrorChain(&error), "request to the auth-url server failed");
            Some(status_response(ProxyError::failed(FailureCause::AuthServer, error)))
        };
        let (auth_response, body) = match self.send_subrequest(request).await {
            Ok(auth_response) => auth_response.response.into_parts(),
            Err(error) => return failure(error),
        };
        select(Box::pin(body.discard()), self.upstreams.env.sleep(BODY_TIMEOUT)).await;
        cookies.extend(auth_response.headers.get_all(SET_COOKIE).iter().cloned());
        if let Some(snippets) = &mut request.snippets
            && let Err(error) = snippets.set_auth_variables(&auth_response.headers)
        {
            return Some(status_response(error));
        }
        let is_unauthorized = auth_response.status == StatusCode::UNAUTHORIZED;
        let signin_url = is_unauthorized.then(|| self.signin_url(request)).flatten();
        match (auth_response.status, signin_url) {
            (status, _) if status.is_success() => {
                for name in &self.auth.response_headers {
                    request.headers.remove(name);
                    for value in auth_response.headers.get_all(name) {
                        request.headers.append(name, value.clone());
                    }
                }
                None
            }
            (_, Some(url)) => Some(
                url.map_or_else(status_response, |it| redirect_response(StatusCode::FOUND, &it)),
            ),
            (status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN), _) => {
                let mut response =
                    status_response(ProxyError::with_status(status, FailureCause::AuthServer));
                let challenges = auth_response
                    .headers
                    .get_all(WWW_AUTHENTICATE)
                    .iter()
                    .filter(|_| is_unauthorized);
                response.headers_mut().extend(challenges.map(|it| (WWW_AUTHENTICATE, it.clone())));
                Some(response)
            }
            (status, _) => failure(AuthError::Status(status)),
        }
    }

    fn signin_url(&self, request: &ProxyRequest) -> Option<Result<String, ProxyError>> {
        let Some(text) = &self.auth.signin_text else {
            return self.auth.signin_url.as_ref().map(|it| request.expand(it));
        };
        let mut scope = SnippetRun::scope_of(request);
        Some(scope.expand(text).map(|it| scope.absolute_url(it)))
    }

    async fn send_subrequest(&self, request: &ProxyRequest) -> Result<BackendResponse, AuthError> {
        let url = request.expand(&self.auth.url).ok().and_then(|it| it.parse::<Uri>().ok());
        let url = url.filter(|it| is_safe_path(it.path())).ok_or(AuthError::InvalidUrl)?;
        let mut head = self.head(request, &url).ok_or(AuthError::InvalidUrl)?;
        if !self.auth.request_headers.is_empty() {
            let mut scope = SnippetRun::scope_of(request);
            set_request_headers(&self.auth.request_headers, &mut scope, &mut head)
                .map_err(AuthError::Request)?;
        }
        let resolved = match (&self.auth.service, host_source(&self.auth.url)) {
            (None, HostSource::Literal) => self.resolve(&url).await?,
            // The client chooses the host, so DNS could lead to a server that the client controls.
            _ => None,
        };
        let local;
        let destination = match self.auth.service.as_ref().or(resolved.as_ref()) {
            Some(backend) => Destination::new(backend, &self.server.backend),
            None => {
                local = self.route_locally(request, &url, &mut head).ok_or(AuthError::NoRoute)?;
                local.balancer.choose(&local.route, &head.headers).ok_or(AuthError::NoRoute)?
            }
        };
        let attempts = Attempts::with_timeout(self.upstreams, self.source, destination, TIMEOUT);
        attempts
            .send(Box::new(head), RequestBody::empty())
            .await
            .map_err(|it| AuthError::Request(it.redacted()))
    }

    fn head(&self, request: &ProxyRequest, url: &Uri) -> Option<OutboundHead> {
        let mut headers = request.headers.clone();
        headers.remove(CONTENT_LENGTH);
        for (name, template) in [
            ("x-original-url", "$scheme://$http_host$request_uri"),
            ("x-original-uri", "$request_uri"),
            ("x-original-method", "$request_method"),
            ("x-auth-request-redirect", "$request_uri"),
            ("x-scheme", "$scheme"),
            ("x-sent-from", "nginx-ingress-controller"),
        ] {
            headers.insert(
                HeaderName::from_static(name),
                request.expand(template).ok()?.try_into().ok()?,
            );
        }
        Some(OutboundHead {
            method: self.auth.method.clone(),
            target: target_of(url),
            raw_target: None,
            host: self.host_header(url)?,
            headers,
            upgrade: None,
        })
    }

    /// ingress-nginx leaves out the port of a server that the URL names.
    fn host_header(&self, url: &Uri) -> Option<HeaderValue> {
        let is_literal = host_source(&self.auth.url) == HostSource::Literal;
        let host = if is_literal { url.host()? } else { url.authority()?.as_str() };
        host.try_into().ok()
    }

    /// Returns `None` if the URL's host resolves to this machine, or to another address of the cluster's ingress.
    async fn resolve(&self, url: &Uri) -> Result<Option<Backend>, AuthError> {
        let (env, now) = (&self.upstreams.env, self.upstreams.env.monotonic());
        let lookup = {
            let mut last = self.server.lookup.lock();
            last.take_if(|it| it.0 <= now);
            let slot = match *last {
                Some(_) => None,
                None => Some(
                    LOOKUPS.try_take(tenant_of(self.source)).ok_or(AuthError::TooManyLookups)?,
                ),
            };
            let start = || {
                let host = url.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
                let port = url.port_u16().unwrap_or(if url.scheme_str() == Some("https") {
                    443
                } else {
                    80
                });
                let env = env.clone();
                let lookup = async move {
                    env.blocking(async move {
                        let _slot = slot; // Held even if the client goes away.
                        look_up(&host, port).await
                    })
                    .await
                    .unwrap_or(AuthAddresses::LookupFailed)
                };
                (now + DNS_TTL, lookup.boxed().shared())
            };
            last.get_or_insert_with(start).1.clone()
        };
        match lookup.await {
            AuthAddresses::None => Err(AuthError::NoAddress),
            AuthAddresses::LookupFailed => Err(AuthError::LookupFailed),
            AuthAddresses::ThisHost => Ok(None),
            AuthAddresses::Remote(endpoints) => {
                remote_backend(endpoints, &self.config.settings, self.source)
            }
        }
    }

    /// Finds the route that this ingress would use for the request, and applies its filters.
    fn route_locally(
        &self,
        request: &ProxyRequest,
        url: &Uri,
        head: &mut OutboundHead,
    ) -> Option<Arc<ActiveRoute>> {
        let entrypoint =
            Entrypoint::ALL.into_iter().find(|it| Some(it.scheme()) == url.scheme_str())?;
        let host = url.host()?.trim_end_matches('.').to_ascii_lowercase();
        let routed = RouteRequest {
            entrypoint,
            host: &host,
            method: &head.method,
            uri: url,
            headers: &head.headers,
        };
        let routes = self.config.current_routes()?;
        let found =
            routes.table.find_within(&routed, Ipv4Addr::UNSPECIFIED.into(), LIGHT_STEPS_MAX);
        let active = found.ok()?.filter(|it| is_accessible(&it.route, request))?;
        let owner = tenant_of(&active.route.source);
        if owner != tenant_of(self.source) {
            // A server snippet protects all routes of its host and namespace, and is not run for this request.
            let is_guard = |it: &Arc<ActiveRoute>| {
                let snippet = it.route.policies.server_snippet.as_ref();
                snippet.is_some_and(|it| it.may_refuse_requests())
                    && tenant_of(&it.route.source) == owner
            };
            if routes.table.may_have_server_snippets
                && routes.table.hosts(entrypoint).lookup(&host).1.any(is_guard)
            {
                return None;
            }
            head.host = self.host_header(url)?;
            reset_client_headers(head, request);
        }
        head.apply_filters(&active.route).ok()?;
        Some(active.clone())
    }
}

/// A backend trusts what the proxy says about the client, but snippets let the Ingress's author choose these headers.
fn reset_client_headers(head: &mut OutboundHead, request: &ProxyRequest) {
    remove_where(&mut head.headers, |name| {
        let name = cgi_name(name);
        name.starts_with("ssl-client-")
            || matches!(
                &*name,
                "forwarded" | "x-forwarded-for" | "x-original-forwarded-for" | "x-real-ip"
            )
    });
    for name in ["x-forwarded-for", "x-real-ip"] {
        head.headers.insert(HeaderName::from_static(name), address_text(request.origin.address));
    }
}

/// `source` is that of the route, such as `ingress shop/web`. Returns `None` for an address of the ingress itself.
fn remote_backend(
    mut endpoints: Vec<SocketAddr>,
    settings: &ProxySettings,
    source: &str,
) -> Result<Option<Backend>, AuthError> {
    let targets = &settings.auth_targets;
    if endpoints.iter().any(|it| targets.ingress_addresses.contains(it)) {
        return Ok(None);
    }
    let (namespace, mut error) = (tenant_of(source), AuthError::NoAddress);
    endpoints.retain(|it| match targets.check(namespace, *it) {
        Ok(()) => !settings.service_addresses.contains(it),
        Err(refusal) => {
            error = AuthError::Forbidden(*it, refusal);
            false
        }
    });
    if endpoints.is_empty() {
        return Err(error);
    }
    Ok(Some(Backend::new(1, endpoints, BackendProtocol::Http1)))
}

/// Addresses that are not allowed as backends, such as loopback, are dropped.
async fn look_up(host: &str, port: u16) -> AuthAddresses {
    let Ok(found) = tokio::net::lookup_host((host, port)).await else {
        return AuthAddresses::LookupFailed;
    };
    let addresses = found.map(|it| it.ip().to_canonical());
    let endpoints: Vec<_> =
        addresses.filter(is_allowed_backend).map(|it| SocketAddr::new(it, port)).collect();
    let local = sockets::local_addresses();
    match endpoints.iter().any(|it| local.contains(&it.ip())) {
        true => AuthAddresses::ThisHost,
        false if endpoints.is_empty() => AuthAddresses::None,
        // After a failed connection the next endpoint is tried, which should be of the other family.
        false => AuthAddresses::Remote(kactor_runtime::env::dial::interleave(endpoints)),
    }
}

/// Whether the client could send a request to this route itself. Otherwise `auth-url` would bypass its protection.
fn is_accessible(route: &Route, request: &ProxyRequest) -> bool {
    let (policies, address) = (&route.policies, request.origin.address);
    route.fixed_status.is_none()
        && route.client_validation.is_none()
        && route.local_addresses.is_empty()
        && policies.basic_auth.is_none()
        && policies.external_auth.is_none()
        && !policies.snippets().any(|it| it.may_refuse_requests())
        && !is_in_networks(address, &policies.denied_sources)
        && policies.allowed_sources.as_ref().is_none_or(|it| is_in_networks(address, it))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ServiceAddresses;
    use crate::target_policy::TargetPolicy;

    #[test]
    fn auth_server_is_never_a_service_a_pod_or_a_node() {
        let service_addresses = ServiceAddresses {
            networks: vec!["10.96.0.0/12".parse().unwrap()],
            load_balancers: [SocketAddr::from(([192, 0, 2, 70], 80))].into(),
            ..ServiceAddresses::default()
        };
        let fixture = r#"node/n2 .spec.podCIDR="10.244.1.0/24" .status.addresses=[{"type":"InternalIP","address":"192.0.2.2"}]
svc/kube-system/kactor-ingress no-selector .spec.type="LoadBalancer" .status.loadBalancer.ingress=[{"ip":"192.0.2.80"}]
netpol/closed/deny .spec={"podSelector":{},"policyTypes":["Egress"]}"#;
        let mut auth_targets = TargetPolicy::default();
        auth_targets.add_cluster(kactor_cache::fixture::parse(fixture).cache(), [80, 443]);
        let settings =
            ProxySettings { service_addresses, auth_targets, ..ProxySettings::default() };
        for (source, address, expected) in [
            ("ingress a/web", "10.96.0.7:80", "refused"),
            ("ingress a/web", "192.0.2.70:80", "refused"),
            ("ingress a/web", "192.0.2.70:81", "remote"),
            ("ingress a/web", "10.244.1.9:8080", "refused"),
            ("ingress a/web", "192.0.2.2:30080", "refused"),
            ("ingress a/web", "192.0.2.2:443", "local"),
            ("ingress a/web", "192.0.2.80:443", "local"),
            ("ingress closed/web", "192.0.2.70:81", "refused"),
        ] {
            let actual = match remote_backend(vec![address.parse().unwrap()], &settings, source) {
                Ok(Some(_)) => "remote",
                Ok(None) => "local",
                Err(_) => "refused",
            };
            assert_eq!(actual, expected, "{source} {address}");
        }
    }

    #[tokio::test]
    async fn failed_lookup_differs_from_a_refused_address() {
        // A name with a NUL fails without a query.
        assert!(matches!(look_up("a\0b", 80).await, AuthAddresses::LookupFailed));
        assert!(matches!(look_up("127.0.0.1", 80).await, AuthAddresses::None));
    }
}
