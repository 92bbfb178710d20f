//! A `ProxyConfig` compiled for serving: the routing table, TLS configurations, and the state of each route.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::Shared;
use http::StatusCode;
use kactor_protocol::ErrorChain;
use kactor_runtime::env::BoxFuture;
use parking_lot::Mutex;

use super::balancer::{BackendState, Balancer, RoundRobinCounter, cookie_value};
use super::metrics::{RouteLabels, RouteMetrics};
use super::rate_limit::RateLimiter;
use crate::config::{DedicatedGateway, ProxyConfig, ProxySettings};
use crate::route_table::{
    Backend, BackendProtocol, BackendTls, BackendTrust, ClientValidation, Entrypoint, ExternalAuth,
    HostMap, KeyPair, PassthroughRoute, PathMatch, RateLimit, Route, RouteTable, canonical_path,
    choose_by_weight,
};
use crate::tls::{
    self, BackendConnector, CertificateResolver, ClientValidator, IngressTlsError,
    ServerCertificate, TlsConfig,
};
use crate::url_template::{self, HostSource};

/// Maximum number of endpoints to which one request or connection tries to connect.
pub(super) const ENDPOINTS_TRIED_MAX: usize = 3;

pub(super) struct ActiveRoute {
    pub route: Route,
    pub balancer: Balancer,
    /// For each mirror, the counter that selects its share of the requests, and its backend.
    pub mirrors: Vec<(RoundRobinCounter, BackendState)>,
    pub auth_server: Option<AuthServerState>,
    pub validator: Option<Arc<ClientValidator>>,
    pub limiter: Option<Arc<RateLimiter>>,
    pub metrics: Arc<RouteMetrics>,
}

impl AsRef<Route> for ActiveRoute {
    fn as_ref(&self) -> &Route {
        &self.route
    }
}

pub(super) struct AuthServerState {
    pub backend: BackendState,
    /// The last DNS lookup for the server, with its expiry time. Requests share it, even if it fails or is slow.
    pub lookup: Mutex<Option<(Duration, Shared<BoxFuture<AuthAddresses>>)>>,
}

#[derive(Clone)]
pub(super) enum AuthAddresses {
    None,
    ThisHost,
    Remote(Vec<SocketAddr>),
}

struct ActivePassthrough {
    route: PassthroughRoute,
    counter: RoundRobinCounter,
    backend_counters: Vec<RoundRobinCounter>,
}

pub(crate) struct ActiveConfig {
    pub settings: ProxySettings,
    pub(super) shared: RouteSet,
    /// The Gateways that have their own addresses.
    dedicated: BTreeMap<IpAddr, Arc<RouteSet>>,
    /// For requests that match no route.
    pub(super) unrouted: Arc<RouteMetrics>,
    pub(super) metrics: Vec<Arc<RouteMetrics>>,
}

/// The routes and TLS configuration for one destination IP address.
pub(crate) struct RouteSet {
    pub(super) table: RouteTable<ActiveRoute>,
    passthrough: HostMap<ActivePassthrough>,
    server: TlsServer,
}

#[derive(Clone)]
struct TlsServer {
    /// The name of a Gateway with its own address. Empty for the shared addresses.
    gateway: String,
    resolver: Arc<CertificateResolver>,
    config: TlsConfig,
}

impl TlsServer {
    fn new(gateway: &str, resolver: CertificateResolver) -> Result<Self, IngressTlsError> {
        let resolver = Arc::new(resolver);
        let config = tls::default_server_config(&resolver)?;
        Ok(Self { gateway: gateway.to_owned(), resolver, config })
    }
}

pub(crate) enum TlsDecision<'a> {
    Terminate(&'a TlsConfig, Option<&'a Arc<ClientValidator>>),
    /// The endpoints to try. Without any, the connection is closed.
    Passthrough(Vec<SocketAddr>),
}

impl ActiveConfig {
    /// Returns the routes for a client that connected to this address.
    pub fn routes_at(&self, destination: IpAddr) -> &RouteSet {
        self.dedicated.get(&destination).map_or(&self.shared, Arc::as_ref)
    }
}

impl RouteSet {
    /// Decides what to do with a TLS connection for this server name.
    pub fn decide_tls(&self, name: &str, local_address: IpAddr) -> TlsDecision<'_> {
        let routes = || self.table.hosts(Entrypoint::Https).lookup(name);
        let (specificity, mut candidates) = self.passthrough.lookup(name);
        let outranks_routes = |it: &&ActivePassthrough| match routes() {
            (other, mut routes) if other == specificity => {
                routes.all(|other| it.route.created <= other.route.created)
            }
            (other, _) => other < specificity,
        };
        if let Some(it) = candidates.next().filter(outranks_routes) {
            let addresses = &it.route.local_addresses;
            let is_served = addresses.is_empty() || addresses.contains(&local_address);
            let index = choose_by_weight(&it.route.backends, it.counter.next());
            let Some(index) = index.filter(|_| is_served) else {
                return TlsDecision::Passthrough(Vec::new());
            };
            let endpoints = &it.route.backends[index].endpoints;
            let first =
                it.backend_counters[index].next().checked_rem(endpoints.len() as u64).unwrap_or(0);
            let rotated = endpoints.iter().cycle().skip(first as usize);
            return TlsDecision::Passthrough(
                rotated.take(endpoints.len().min(ENDPOINTS_TRIED_MAX)).copied().collect(),
            );
        }
        // The Gateway API requires that a name without a listener is refused.
        if !self.server.gateway.is_empty() && !self.server.resolver.has_certificate(name) {
            return TlsDecision::Passthrough(Vec::new());
        }
        let validating = routes().1.filter(|it| it.validator.is_some());
        let validator =
            validating.min_by_key(|it| it.route.created).and_then(|it| it.validator.as_ref());
        TlsDecision::Terminate(validator.map_or(&self.server.config, |it| &it.config), validator)
    }
}

/// Values that survive a change of the configuration for as long as some route uses them.
struct ReloadCache<K, V> {
    previous: BTreeMap<K, V>,
    current: BTreeMap<K, V>,
}

impl<K, V> Default for ReloadCache<K, V> {
    fn default() -> Self {
        Self { previous: BTreeMap::new(), current: BTreeMap::new() }
    }
}

impl<K: Ord + Clone, V: Clone> ReloadCache<K, V> {
    fn try_get<E>(&mut self, key: &K, create: impl FnOnce(&K) -> Result<V, E>) -> Result<V, E> {
        if let Some(value) = self.current.get(key) {
            return Ok(value.clone());
        }
        let value = self.previous.remove(key).map_or_else(|| create(key), Ok)?;
        self.current.insert(key.clone(), value.clone());
        Ok(value)
    }

    fn get(&mut self, key: &K, create: impl FnOnce(&K) -> V) -> V {
        let Ok(value) = self.try_get(key, |it| Ok::<_, std::convert::Infallible>(create(it)));
        value
    }

    fn drop_unused(&mut self) {
        self.previous = std::mem::take(&mut self.current);
    }
}

/// Compiles configurations. Parsed TLS keys, metrics, rate limiters and TLS sessions are reused across reloads.
pub(super) struct Compiler {
    shared_server: TlsServer,
    gateway_servers: ReloadCache<String, TlsServer>,
    /// The initial value of every round-robin counter. It is random, so that frequent changes do not favor the first
    /// endpoint.
    seed: u64,
    n_connectors: u64,
    certificates: ReloadCache<KeyPair, ServerCertificate>,
    /// Keyed by `TlsServer::gateway` too, because a validator presents that server's certificates.
    validators: ReloadCache<(String, ClientValidation), Arc<ClientValidator>>,
    connectors: ReloadCache<BackendTls, Arc<BackendConnector>>,
    /// All routes of one object share a limiter.
    limiters: ReloadCache<(String, RateLimit), Arc<RateLimiter>>,
    metrics: ReloadCache<RouteLabels, Arc<RouteMetrics>>,
}

impl Compiler {
    pub fn new() -> Result<Self, IngressTlsError> {
        Ok(Self {
            shared_server: TlsServer::new("", CertificateResolver::new()?)?,
            gateway_servers: ReloadCache::default(),
            seed: 0,
            n_connectors: 0,
            certificates: ReloadCache::default(),
            validators: ReloadCache::default(),
            connectors: ReloadCache::default(),
            limiters: ReloadCache::default(),
            metrics: ReloadCache::default(),
        })
    }

    /// Certificates take effect immediately, before the result is installed, because their resolvers are shared.
    pub fn compile(&mut self, config: ProxyConfig, seed: u64) -> ActiveConfig {
        self.seed = seed;
        let ProxyConfig { settings, routes, certificates, passthrough, dedicated_gateways } =
            config;
        let shared =
            self.compile_set(self.shared_server.clone(), routes, certificates, passthrough);
        let mut dedicated = BTreeMap::new();
        for gateway in dedicated_gateways {
            let DedicatedGateway { name, addresses, routes, certificates, passthrough } = gateway;
            let create = |it: &String| TlsServer::new(it, self.shared_server.resolver.empty_copy());
            match self.gateway_servers.try_get(&name, create) {
                Ok(server) => {
                    let set = Arc::new(self.compile_set(server, routes, certificates, passthrough));
                    dedicated.extend(addresses.into_iter().map(|it| (it, set.clone())));
                }
                Err(error) => {
                    tracing::warn!(gateway = name, error = %ErrorChain(&error), "failed to configure TLS; the Gateway is not served");
                }
            }
        }
        let unrouted = self.metrics.get(&RouteLabels::default(), RouteMetrics::new);
        let metrics = self.metrics.current.values().cloned().collect();
        self.gateway_servers.drop_unused();
        self.certificates.drop_unused();
        self.validators.drop_unused();
        self.connectors.drop_unused();
        self.limiters.drop_unused();
        self.metrics.drop_unused();
        ActiveConfig { settings, shared, dedicated, unrouted, metrics }
    }

    fn compile_set(
        &mut self,
        server: TlsServer,
        routes: Vec<(Entrypoint, Route)>,
        certificates: BTreeMap<String, KeyPair>,
        passthrough: Vec<PassthroughRoute>,
    ) -> RouteSet {
        let seed = self.seed;
        let parse =
            |it: &KeyPair| ServerCertificate::from_pem(it.chain.as_bytes(), it.key.as_bytes());
        let certificates = certificates.into_iter().filter_map(|(host, pair)| {
            let certificate = self.certificates.try_get(&pair, parse).inspect_err(|error| {
                tracing::warn!(?host, error = %ErrorChain(error), "ignoring an invalid ingress certificate");
            });
            Some((host, certificate.ok()?))
        });
        server.resolver.set(certificates.collect());
        let table = RouteTable::new(
            routes
                .into_iter()
                .map(|(entrypoint, it)| (entrypoint, self.compile_route(it, &server))),
        );
        let (mut passthrough, mut routes) = (HostMap::default(), passthrough);
        routes.sort_by_key(|it| it.created);
        for route in routes {
            let backend_counters =
                route.backends.iter().map(|_| RoundRobinCounter::starting_at(seed)).collect();
            passthrough.push(
                route.host.clone(),
                ActivePassthrough {
                    route,
                    counter: RoundRobinCounter::starting_at(seed),
                    backend_counters,
                },
            );
        }
        RouteSet { table, passthrough, server }
    }

    fn compile_route(&mut self, mut route: Route, server: &TlsServer) -> ActiveRoute {
        let limit = route.policies.rate_limit.clone().map(|it| (route.source.clone(), it));
        let (metrics, limiter) = (
            self.metrics.get(&RouteLabels::new(&route), RouteMetrics::new),
            limit.map(|it| self.limiters.get(&it, |it| RateLimiter::new(&it.1))),
        );
        if let PathMatch::Exact(path) | PathMatch::Prefix(path) = &mut route.path
            && let Some(canonical) = canonical_path(path)
        {
            *path = canonical.into_owned();
        }
        let balancer = Balancer {
            counter: RoundRobinCounter::starting_at(self.seed),
            backends: Vec::new(),
            canary: None,
        };
        let mut active = ActiveRoute {
            route,
            balancer,
            mirrors: Vec::new(),
            auth_server: None,
            validator: None,
            limiter,
            metrics,
        };
        if let Err(error) = self.compile_backends(&mut active, server) {
            let route = &mut active.route;
            tracing::warn!(route = route.source, error = %ErrorChain(&error), "invalid TLS settings; the route returns 503");
            route.fixed_status = Some(StatusCode::SERVICE_UNAVAILABLE);
        }
        active
    }

    fn compile_backends(
        &mut self,
        active: &mut ActiveRoute,
        server: &TlsServer,
    ) -> Result<(), IngressTlsError> {
        let route = &active.route;
        if let Some(validation) = &route.client_validation {
            let key = (server.gateway.clone(), validation.clone());
            active.validator = Some(
                self.validators
                    .try_get(&key, |it| ClientValidator::new(&it.1, &server.resolver))?,
            );
        }
        for backend in &route.backends {
            active.balancer.backends.push(self.backend_state(route, backend)?);
        }
        if let Some(canary) = &route.policies.canary {
            active.balancer.canary = Some(self.backend_state(route, &canary.backend)?);
        }
        for mirror in &route.mirrors {
            active.mirrors.push((
                RoundRobinCounter::starting_at(self.seed),
                self.backend_state(route, &mirror.backend)?,
            ));
        }
        if let Some(auth) = &route.policies.external_auth {
            let backend = self.backend_state(route, &auth_backend(auth))?;
            active.auth_server = Some(AuthServerState { backend, lookup: Mutex::default() });
        }
        Ok(())
    }

    fn backend_state(
        &mut self,
        route: &Route,
        backend: &Backend,
    ) -> Result<BackendState, IngressTlsError> {
        let tls = backend.tls.as_ref().map(|tls| {
            self.connectors.try_get(tls, |it| {
                self.n_connectors += 1;
                BackendConnector::new(self.n_connectors, it)
            })
        });
        let affinity_endpoints =
            backend.endpoints.iter().filter(|_| route.policies.affinity.is_some());
        let cookie_values = affinity_endpoints.map(|it| cookie_value(&route.source, *it)).collect();
        Ok(BackendState {
            counter: RoundRobinCounter::starting_at(self.seed),
            tls: tls.transpose()?,
            cookie_values,
        })
    }
}

/// Returns the auth server's Service, or else a backend without endpoints that has the TLS settings for its URL.
fn auth_backend(auth: &ExternalAuth) -> Backend {
    auth.service.clone().unwrap_or_else(|| {
        let is_literal = url_template::host_source(&auth.url) == HostSource::Literal;
        let url = url_template::sample(&auth.url)
            .filter(|it| is_literal && it.scheme_str() == Some("https"));
        let host = url.map(|it| it.host().unwrap_or_default().trim_matches(['[', ']']).to_owned());
        let tls = host.map(|it| BackendTls::new(it, BackendTrust::SystemRoots));
        Backend { tls, ..Backend::new(1, Vec::new(), BackendProtocol::Http1) }
    })
}
