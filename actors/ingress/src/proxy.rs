//! Serves one request: finds its route, checks access, and answers it or forwards it to a backend.
//!
//! ```text
//! request ─► route ─► HTTPS redirect ─► client cert ─► source IP ─► rate limit ─► CORS preflight ─► authentication
//!         ─► redirects ─► balancer ─► filters, mirrors ─► send and retry ─► response ─► metrics, access log
//! ```
//!
//! Large values are boxed or borrowed on this path, because each async function copies its arguments and its result.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use http::header::{CONNECTION, SET_COOKIE};
use http::{HeaderValue, Request, StatusCode, Version};
use hyper::body::{Body, Incoming};
use kactor_runtime::env::{Env, Executor};
use parking_lot::Mutex;

use self::access::RouteAuthenticator;
pub(crate) use self::active_config::{ActiveConfig, TlsDecision};
use self::active_config::{ActiveRoute, Compiler, GlobalConfig};
use self::basic_auth::PasswordVerifier;
use self::error_pages::ErrorPageRequest;
use self::forward::Forwarder;
pub(crate) use self::gateway_ports::PortTarget;
use self::record::{AccessLogEntry, REQUEST_ID, RequestRecord};
use self::request::ProxyRequest;
use self::response::{ProxyResponse, health_response, no_content_response, status_response};
pub(crate) use self::rotation::EndpointRotation;
use self::shared_limits::SharedLimits;
use crate::client::ClientConnection;
use crate::config::{ConfigSnapshot, ProxyConfig};
use crate::failure_log::{FailureLog, RouteFailure};
use crate::fairness::{Slot, SlotPool, tenant_of};
use crate::proxy_error::{Failure, FailureCause, ProxyError};
use crate::request_body::Upload;
use crate::request_line::Replacements;
use crate::route_table::LIGHT_STEPS_MAX;
use crate::tls::IngressTlsError;
use crate::upstreams::Upstreams;
use crate::write_batcher::WriteBatcher;

mod access;
mod active_config;
mod attempts;
mod balancer;
mod basic_auth;
mod challenges;
mod consistent_hash;
mod cors;
mod costly_routing;
mod error_pages;
mod external_auth;
mod forward;
mod forwarded;
mod gateway_ports;
mod headers;
mod health;
mod rate_limit;
mod record;
mod redirects;
mod request;
mod response;
mod rotation;
mod shared_limits;
mod snippet_messages;
mod snippet_scope;
mod snippets;
mod substitution;

/// The default of `backend-connections`. It equals a listener's limit on clients, so that the slow or long requests of
/// one namespace cannot hold all of those.
const BACKEND_CONNECTIONS_MAX: usize = 10_000;

/// The state shared by the connections of one executor thread. While serving requests, threads contend only for
/// per-route locks.
#[repr(align(128))] // Avoids false sharing between cores.
struct Shard {
    config: Mutex<Arc<ActiveConfig>>,
    upstreams: Arc<Upstreams>,
    /// A request ID is this random number followed by a counter.
    id_prefix: u64,
    id_counter: AtomicU64,
}

impl Shard {
    fn next_request_id(&self) -> HeaderValue {
        let counter = self.id_counter.fetch_add(1, Ordering::Relaxed);
        let id = (u128::from(self.id_prefix) << 64) | u128::from(counter);
        let digits: [u8; 32] =
            std::array::from_fn(|it| b"0123456789abcdef"[(id >> (124 - 4 * it)) as usize & 15]);
        HeaderValue::from_bytes(&digits).expect("hex digits are valid in a header")
    }
}

pub struct IngressProxy {
    env: Env,
    compiler: Mutex<Compiler>,
    shards: Vec<Shard>,
    passwords: PasswordVerifier,
    pub(crate) failures: Arc<FailureLog>,
    limits: SharedLimits,
    backend_connections: SlotPool,
}

/// A request whose route is known.
struct RoutedRequest<'a> {
    shard: &'a Shard,
    config: &'a GlobalConfig,
    active: &'a ActiveRoute,
    upload: Option<&'a Arc<Upload>>,
}

impl IngressProxy {
    /// Creates a proxy without routes.
    pub fn new(env: &Env) -> Result<Arc<Self>, IngressTlsError> {
        let mut compiler = Compiler::new()?;
        let config = Arc::new(compiler.compile(&ConfigSnapshot::default(), 0));
        let connections = SlotPool::new(BACKEND_CONNECTIONS_MAX);
        let shard = |index| Shard {
            config: Mutex::new(config.clone()),
            upstreams: Upstreams::new(env, Executor::Http(index), &connections),
            id_prefix: env.random_u64(),
            id_counter: AtomicU64::new(env.random_u64()),
        };
        Ok(Arc::new(Self {
            env: env.clone(),
            compiler: Mutex::new(compiler),
            shards: (0..env.http_executors.max(1)).map(shard).collect(),
            passwords: PasswordVerifier::new(env),
            failures: Arc::default(),
            limits: SharedLimits::default(),
            backend_connections: connections.clone(),
        }))
    }

    /// Replaces the configuration, effective from the next request and the next TLS handshake.
    pub fn set_snapshot(&self, config: &ConfigSnapshot) {
        let mut compiler = self.compiler.lock();
        let config = Arc::new(compiler.compile(config, self.env.random_u64() >> 32));
        self.backend_connections.resize(match config.settings.backend_connections_max {
            None => BACKEND_CONNECTIONS_MAX,
            Some(0) => usize::MAX,
            Some(limit) => limit as usize,
        });
        // Free the old configuration only after releasing the shard locks, so that requests do not wait for that.
        let replace = |it: &Shard| std::mem::replace(&mut *it.config.lock(), config.clone());
        drop(self.shards.iter().map(replace).collect::<Vec<_>>());
        compiler.drop_unused();
    }

    /// Like `set_snapshot`, but compiles every route.
    pub fn set_config(&self, config: ProxyConfig) {
        self.set_snapshot(&config.into());
    }

    pub(crate) fn config(&self) -> Arc<ActiveConfig> {
        self.shards[0].config.lock().clone()
    }

    pub(crate) fn batcher(&self, executor: u8) -> &WriteBatcher {
        &self.shards[usize::from(executor)].upstreams.batcher
    }

    /// Renders the proxy's metrics in the Prometheus text format. All names start with `kactor_ingress_`.
    pub fn metrics_page(&self) -> String {
        let routes = self.compiler.lock().metrics();
        crate::route_metrics::render(&routes)
    }

    /// Counts a connection that is passed through to a backend. Returns `None` if its namespace has its share.
    pub(crate) fn take_connection(&self, source: &str) -> Option<Slot> {
        let slot = self.shards[0].upstreams.take_slot(tenant_of(source));
        let log = |error: &std::io::Error| {
            let failure = Failure::new(FailureCause::Overloaded, format_args!("{source}: {error}"));
            self.failures.record(&self.config().unrouted, 0, &failure, self.env.monotonic());
        };
        slot.inspect_err(log).ok()
    }

    /// The causes of the 5xx responses that still occur.
    pub fn current_failures(&self) -> Vec<RouteFailure> {
        self.failures.current(self.env.monotonic())
    }

    /// Serves one request. Errors become error responses.
    pub(crate) fn serve(
        self: Arc<Self>,
        request: Request<Incoming>,
        replacements: &Replacements,
        client: Arc<ClientConnection>,
    ) -> impl Future<Output = Result<ProxyResponse, Infallible>> + use<> {
        let config = self.shards[usize::from(client.executor)].config.lock().clone();
        let (head, body) = request.into_parts();
        let is_http1 = head.version != Version::HTTP_2;
        let request = ProxyRequest::new(head, replacements, &client, &config.settings);
        self.respond(config, request, body, client, is_http1)
    }

    async fn respond(
        self: Arc<Self>,
        config: Arc<ActiveConfig>,
        mut request: Result<Box<ProxyRequest>, ProxyError>,
        body: Incoming,
        client: Arc<ClientConnection>,
        is_http1: bool,
    ) -> Result<ProxyResponse, Infallible> {
        let shard = &self.shards[usize::from(client.executor)];
        let upload = (!body.is_end_stream()).then(Arc::<Upload>::default);
        let challenge = request.as_ref().ok().and_then(|it| challenges::find_answer(&config, it));
        let routes = config.routes_for(&client).filter(|_| challenge.is_none());
        let mut active: Option<&Arc<ActiveRoute>> = None;
        if let (Ok(valid), Some(routes)) = (&request, routes) {
            let found = routes.table.find_within(
                &valid.for_routing(&valid.host()),
                client.destination,
                LIGHT_STEPS_MAX,
            );
            let queue = &self.limits.costly_routing;
            let found = match found {
                Ok(found) => Ok(found),
                Err(_) => {
                    Box::pin(costly_routing::find_route(&self.env, queue, routes, valid)).await
                }
            };
            match found {
                Ok(Some(it))
                    if client.gateway_port.is_some()
                        && config.is_foreign_request(
                            client.destination,
                            &valid.host(),
                            &it.route,
                        ) => {}
                Ok(found) => active = found,
                Err(error) => request = Err(error),
            }
        }
        // Ingresses have no listeners, so their hosts may share a connection with any other.
        if !client.server_name.is_empty()
            && active.is_none_or(|it| it.route.has_host_fallback)
            && request.as_ref().is_ok_and(|it| config.is_misdirected(&client, &it.host()))
        {
            (request, active) = (Err(ProxyError::MISDIRECTED_REQUEST), None);
        }
        let is_health_check = request
            .as_ref()
            .ok()
            .zip(routes)
            .is_some_and(|(it, routes)| health::is_health_check(it, routes, active));
        let metrics = active.map_or(&config.unrouted, |it| &it.metrics);
        let mut record = Box::new(RequestRecord::start(client.clone(), metrics.clone()));
        if !is_http1 && !record.admit_stream() {
            request = Err(ProxyError::TOO_MANY_REQUESTS);
        }
        let mut refusal = None;
        if let Ok(request) = &mut request
            && !is_health_check
        {
            request.headers.entry(&REQUEST_ID).or_insert_with(|| shard.next_request_id());
            if let Some(routes) = routes {
                let steps_max = snippet_scope::LIGHT_MATCH_STEPS_MAX;
                if let Some(found) = snippets::start(&routes.table, request, active, steps_max) {
                    active = found;
                } else {
                    let queue = &self.limits.costly_routing;
                    match Box::pin(costly_routing::start_snippets(
                        &self.env, queue, routes, request, active,
                    ))
                    .await
                    {
                        Ok(found) => active = found,
                        Err(error) => refusal = Some(error),
                    }
                }
            }
            // A snippet may have chosen another route, and failures are reported for that one.
            if let Some(active) = active.filter(|_| request.snippets.is_some()) {
                record.metrics = active.metrics.clone();
            }
            let is_logged = active.and_then(|it| {
                let has_line = || {
                    config.settings.has_access_log
                        || self.limits.admit_access_line(&it.route.source, record.started_at)
                };
                Some(it.route.policies.has_access_log? && has_line())
            });
            record.log = is_logged
                .unwrap_or(config.settings.has_access_log)
                .then(|| AccessLogEntry::new(request));
        }
        if let Some(error) = refusal {
            request = Err(error);
        }
        // A request that waits for its backend must hold only its own route.
        let active = active.cloned();
        drop(config);
        let mut response = match (&mut request, active.as_deref()) {
            (Ok(request), Some(active)) => {
                let route = &active.route;
                let cors = route
                    .cors
                    .as_ref()
                    .map(|it| cors::response_headers(it, &request.method, &request.headers));
                let routed = RoutedRequest {
                    shard,
                    config: &active.config,
                    active,
                    upload: upload.as_ref(),
                };
                let mut cookies = Vec::new();
                let pages = route.policies.error_pages.as_deref();
                let error_page = pages.map(|it| ErrorPageRequest::prepare(it, request));
                let response =
                    self.serve_route(routed, request, body, &mut record, &mut cookies).await;
                let mut response = response.unwrap_or_else(status_response);
                if let Some(page) = error_page {
                    response =
                        Box::pin(page.intercept(response, &shard.upstreams, &route.source)).await;
                }
                if let Some(mut snippets) = request.snippets.take() {
                    let edited = snippets.edit_response(response, &route.policies);
                    response = edited.unwrap_or_else(status_response);
                }
                if let Some(auth) = &route.policies.external_auth
                    && (auth.always_sets_cookie
                        || snippet_messages::add_header_applies(response.status()))
                {
                    for cookie in cookies {
                        response.headers_mut().append(SET_COOKIE, cookie);
                    }
                }
                if let Some(cors) = cors {
                    cors::apply(cors, response.headers_mut());
                }
                response
            }
            (Ok(_), None) if is_health_check => health_response(),
            (Ok(_), None) => challenge
                .map_or_else(|| status_response(ProxyError::NOT_FOUND), challenges::response),
            (Err(error), _) => status_response(error.clone()),
        };
        if is_http1 && response.status() != StatusCode::SWITCHING_PROTOCOLS {
            let is_read = upload.is_none_or(|it| it.is_complete.load(Ordering::Relaxed));
            if is_read {
                client.scanner().finish_request();
            }
            // hyper closes a connection with an unread body. A client that does not know would lose its next request.
            if !is_read || client.is_closing.load(Ordering::Relaxed) {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
        }
        record.failure = response.body_mut().failure.take();
        record.status = response.status().as_u16();
        record.set_busy(false);
        response.body_mut().record = Some(record);
        Ok(response)
    }

    async fn serve_route(
        &self,
        RoutedRequest { shard, config, active, upload }: RoutedRequest<'_>,
        request: &mut ProxyRequest,
        body: Incoming,
        record: &mut RequestRecord,
        cookies: &mut Vec<HeaderValue>,
    ) -> Result<ProxyResponse, ProxyError> {
        let (route, upstreams) = (&active.route, &shard.upstreams);
        if let Some(status) = route.fixed_status {
            return Err(ProxyError::with_status(status, FailureCause::RouteNotServed));
        }
        if let Some(redirect) = redirects::to_https(route, request, &config.settings) {
            return Ok(redirect);
        }
        access::check_certificate(active, request)?;
        // As in nginx, `return` comes before access control.
        if let Some(snippets) = &mut request.snippets
            && let Some(answer) = snippets.take_answer()?
        {
            return Ok(answer);
        }
        access::check_source(&route.policies, request)?;
        if let Some(limiter) = &active.limiter {
            record.permit =
                limiter.admit(&route.source, request.origin.address, record.started_at)?;
        }
        // Browsers send no credentials with a preflight request.
        if route
            .cors
            .as_ref()
            .is_some_and(|it| cors::is_preflight(it, &request.method, &request.headers))
        {
            return Ok(no_content_response());
        }
        if access::has_authentication(&route.policies) {
            let authenticator =
                RouteAuthenticator { config, upstreams, passwords: &self.passwords };
            if let Some(refusal) =
                Box::pin(authenticator.denial_response(active, request, cookies)).await
            {
                return Ok(refusal);
            }
        }
        if let Some(mut redirect) = redirects::of_route(route, request, &config.settings)? {
            route.response_headers.apply(redirect.headers_mut());
            return Ok(redirect);
        }
        let forwarder = Forwarder { config, active, upstreams, limits: &self.limits, upload };
        forwarder.forward(request, body, record).await
    }
}

#[cfg(test)]
mod tests;
