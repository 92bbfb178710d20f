//! A `ProxyConfig` compiled for serving: the routing table, TLS configurations, and the state of each route.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::Deref;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::Shared;
use http::StatusCode;
use kactor_protocol::ErrorChain;
use kactor_runtime::env::BoxFuture;
use parking_lot::Mutex;

use super::balancer::{BackendState, Balancer, RoundRobinCounter, cookie_value};
use super::gateway_ports::ActiveGateways;
use super::rate_limit::RateLimiter;
use super::rotation::{EndpointRotation, RotationState};
use crate::config::challenges::AcmeChallenges;
use crate::config::snapshot::ItemSet;
use crate::config::{ConfigSnapshot, ProxySettings};
use crate::route_metrics::{RouteLabels, RouteMetrics};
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

mod sets;

pub(super) struct ActiveRoute {
    pub route: Route,
    pub config: Arc<GlobalConfig>,
    pub balancer: Balancer,
    /// For each mirror, the counter that selects its share of the requests, and its backend.
    pub mirrors: Vec<(RoundRobinCounter, BackendState)>,
    pub auth_server: Option<AuthServerState>,
    pub validator: Option<Arc<ClientValidator>>,
    pub limiter: Option<Arc<RateLimiter>>,
    pub metrics: Arc<RouteMetrics>,
}

impl AsRef<Route> for Arc<ActiveRoute> {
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
    LookupFailed,
    None,
    ThisHost,
    Remote(Vec<SocketAddr>),
}

struct ActivePassthrough {
    route: Arc<PassthroughRoute>,
    counter: RoundRobinCounter,
    rotations: Vec<RotationState>,
}

pub(crate) struct ActiveConfig {
    global: Arc<GlobalConfig>,
    pub(super) shared: Arc<RouteSet>,
    /// The Gateways that have their own addresses.
    dedicated: BTreeMap<IpAddr, Arc<RouteSet>>,
    pub(super) gateways: ActiveGateways,
    pub(super) acme_challenges: Vec<AcmeChallenges>,
}

impl Deref for ActiveConfig {
    type Target = GlobalConfig;

    fn deref(&self) -> &GlobalConfig {
        &self.global
    }
}

/// What a request needs apart from its route. It holds no routes, so a long request does not keep old ones in memory.
#[derive(Clone)]
pub(crate) struct GlobalConfig {
    pub settings: ProxySettings,
    /// For requests that match no route.
    pub(super) unrouted: Arc<RouteMetrics>,
    current_routes: Arc<Mutex<Weak<RouteSet>>>,
}

impl GlobalConfig {
    /// Returns the latest routes of the shared addresses. Do not keep them while waiting.
    pub(super) fn current_routes(&self) -> Option<Arc<RouteSet>> {
        self.current_routes.lock().upgrade()
    }
}

/// The routes and TLS configuration for one destination IP address.
pub(crate) struct RouteSet {
    pub(super) table: RouteTable<Arc<ActiveRoute>>,
    passthrough: Arc<HostMap<Arc<ActivePassthrough>>>,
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
    /// The route's source, and the endpoints to try. Without any, the connection is closed.
    Passthrough(&'a str, Option<EndpointRotation<'a>>),
}

impl ActiveConfig {
    /// Returns the routes for a client that connected to this address.
    pub fn routes_at(&self, destination: IpAddr) -> &RouteSet {
        self.dedicated.get(&destination).unwrap_or(&self.shared)
    }

    /// Returns `NAMESPACE/NAME` of the Gateway to which the address belongs.
    pub fn gateway_at(&self, address: IpAddr) -> Option<&str> {
        self.dedicated.get(&address).map(|it| it.server.gateway.as_str())
    }

    /// Whether the address belongs to one Gateway.
    pub fn is_dedicated(&self, address: IpAddr) -> bool {
        self.dedicated.contains_key(&address)
    }
}

impl RouteSet {
    pub(super) fn certificates(&self) -> &Arc<CertificateResolver> {
        &self.server.resolver
    }

    /// Returns how many characters of the name its passthrough routes match literally.
    pub fn passthrough_specificity(&self, name: &str) -> usize {
        self.passthrough.lookup(name).0
    }

    /// Decides what to do with a TLS connection for this server name.
    pub fn decide_tls(&self, name: &str, destination: IpAddr) -> TlsDecision<'_> {
        let routes = || {
            let (specificity, routes) = self.table.hosts(Entrypoint::Https).lookup(name);
            (specificity, routes.filter(move |it| it.route.is_served_at(destination)))
        };
        let (specificity, mut candidates) = self.passthrough.lookup(name);
        let is_served = |it: &&Arc<ActivePassthrough>| {
            it.route.local_addresses.is_empty() || it.route.local_addresses.contains(&destination)
        };
        let outranks_routes = |it: &&Arc<ActivePassthrough>| match routes() {
            (other, _) if other < specificity => true,
            (other, mut routes) => {
                routes.all(|route| other == specificity && it.route.created <= route.route.created)
            }
        };
        if let Some(it) = candidates.find(is_served).filter(outranks_routes) {
            let Some(index) = choose_by_weight(&it.route.backends, it.counter.next()) else {
                return TlsDecision::Passthrough("", None);
            };
            let endpoints = &it.route.backends[index].endpoints;
            return TlsDecision::Passthrough(&it.route.source, it.rotations[index].over(endpoints));
        }
        // The Gateway API requires that a name without a listener is refused.
        if !self.server.gateway.is_empty() && !self.server.resolver.has_certificate(name) {
            return TlsDecision::Passthrough("", None);
        }
        let validating = routes().1.filter(|it| it.validator.is_some());
        let validator =
            validating.min_by_key(|it| it.route.created).and_then(|it| it.validator.as_ref());
        TlsDecision::Terminate(validator.map_or(&self.server.config, |it| &it.config), validator)
    }
}

/// `routes` and `certificates` have one entry for each of those in `items`.
struct CompiledSet {
    items: ItemSet,
    routes: Vec<CompiledRoute>,
    /// `None` if it is invalid.
    certificates: Vec<Option<Arc<ServerCertificate>>>,
    set: Arc<RouteSet>,
}

struct CompiledRoute {
    /// Lets a change find the routes of a host without reading each route, which is mostly a cache miss.
    host_hash: u64,
    active: Arc<ActiveRoute>,
}

/// Values that survive a change of the configuration for as long as some route or request uses them.
struct ReloadCache<K, V>(BTreeMap<K, Arc<V>>);

impl<K, V> Default for ReloadCache<K, V> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord + Clone, V> ReloadCache<K, V> {
    fn try_get<E>(
        &mut self,
        key: &K,
        create: impl FnOnce(&K) -> Result<Arc<V>, E>,
    ) -> Result<Arc<V>, E> {
        if let Some(value) = self.0.get(key) {
            return Ok(value.clone());
        }
        let value = create(key)?;
        self.0.insert(key.clone(), value.clone());
        Ok(value)
    }

    fn get(&mut self, key: &K, create: impl FnOnce(&K) -> Arc<V>) -> Arc<V> {
        let Ok(value) = self.try_get(key, |it| Ok::<_, std::convert::Infallible>(create(it)));
        value
    }

    fn drop_unused(&mut self) {
        self.0.retain(|_, it| Arc::strong_count(it) > 1);
    }
}

/// Compiles configurations. Only the routes that have changed are compiled, unless the settings change. Parsed TLS
/// keys, metrics, rate limiters and TLS sessions are reused even then.
pub(super) struct Compiler {
    shared_server: TlsServer,
    global: Arc<GlobalConfig>,
    /// The previous configuration, by `TlsServer::gateway`.
    sets: BTreeMap<String, CompiledSet>,
    /// The initial value of every round-robin counter. It is random, so that frequent changes do not favor the first
    /// endpoint.
    seed: u64,
    n_connectors: u64,
    certificates: ReloadCache<KeyPair, ServerCertificate>,
    /// Keyed by `TlsServer::gateway` too, because a validator presents that server's certificates.
    validators: ReloadCache<(String, ClientValidation), ClientValidator>,
    connectors: ReloadCache<BackendTls, BackendConnector>,
    /// All routes of one object share a limiter.
    limiters: ReloadCache<(String, RateLimit), RateLimiter>,
    metrics: ReloadCache<RouteLabels, RouteMetrics>,
    /// How many entries of `metrics` were left when a change last removed the unused ones.
    n_used_metrics: usize,
}

impl Compiler {
    pub fn new() -> Result<Self, IngressTlsError> {
        let mut metrics = ReloadCache::default();
        let unrouted = metrics.get(&RouteLabels::default(), RouteMetrics::new);
        Ok(Self {
            shared_server: TlsServer::new("", CertificateResolver::new()?)?,
            global: Arc::new(GlobalConfig {
                settings: ProxySettings::default(),
                unrouted,
                current_routes: Arc::default(),
            }),
            sets: BTreeMap::new(),
            seed: 0,
            n_connectors: 0,
            certificates: ReloadCache::default(),
            validators: ReloadCache::default(),
            connectors: ReloadCache::default(),
            limiters: ReloadCache::default(),
            metrics,
            n_used_metrics: 0,
        })
    }

    /// Certificates take effect immediately, before the result is installed, because their resolvers are shared.
    pub fn compile(&mut self, config: &ConfigSnapshot, seed: u64) -> ActiveConfig {
        self.seed = seed;
        if self.global.settings != *config.settings() {
            let settings = config.settings().clone();
            self.global = Arc::new(GlobalConfig { settings, ..GlobalConfig::clone(&self.global) });
        }
        let mut previous = std::mem::take(&mut self.sets);
        let old =
            previous.remove("").unwrap_or_else(|| CompiledSet::empty(self.shared_server.clone()));
        let compiled = self.compile_set(old, &config.sets[0]);
        let shared = compiled.set.clone();
        *self.global.current_routes.lock() = Arc::downgrade(&shared);
        self.sets.insert(String::new(), compiled);
        let (mut dedicated, mut named_sets) = (BTreeMap::new(), BTreeMap::new());
        for (gateway, items) in config.base.dedicated_gateways.iter().zip(&config.sets[1..]) {
            let name = &gateway.name;
            let create = || {
                // These hold the resolver of a deleted Gateway of the same name.
                self.validators.0.retain(|key, _| key.0 != *name);
                TlsServer::new(name, self.shared_server.resolver.empty_copy())
                    .map(CompiledSet::empty)
            };
            match previous.remove(name).map_or_else(create, Ok) {
                Ok(old) => {
                    let compiled = self.compile_set(old, items);
                    dedicated
                        .extend(gateway.addresses.iter().map(|it| (*it, compiled.set.clone())));
                    if gateway.addresses.is_empty() {
                        named_sets.insert(name.clone(), compiled.set.clone());
                    }
                    self.sets.insert(name.clone(), compiled);
                }
                Err(error) => {
                    tracing::warn!(gateway = name, error = %ErrorChain(&error), "failed to configure TLS; the Gateway is not served");
                }
            }
        }
        let gateways = ActiveGateways::new(&config.base.gateways, named_sets, seed);
        let acme_challenges = config.base.acme_challenges.clone();
        ActiveConfig { global: self.global.clone(), acme_challenges, shared, dedicated, gateways }
    }

    /// Call this once the previous configuration has been dropped.
    pub fn drop_unused(&mut self) {
        self.certificates.drop_unused();
        self.validators.drop_unused();
        self.connectors.drop_unused();
        self.limiters.drop_unused();
        // There is one for each path, so a pass over them at each change would cost more than the change.
        if self.metrics.0.len() > self.n_used_metrics + self.n_used_metrics / 8 {
            self.metrics.drop_unused();
            self.n_used_metrics = self.metrics.0.len();
        }
    }

    pub fn metrics(&mut self) -> Vec<Arc<RouteMetrics>> {
        self.metrics.drop_unused();
        self.metrics.0.values().cloned().collect()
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
            config: self.global.clone(),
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
            rotation: RotationState::starting_at(self.seed),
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
