//! Selects what serves a connection or a datagram by the address and port that the client used, and detects requests
//! that arrive on a TLS connection for another listener.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use super::active_config::{ActiveConfig, RouteSet};
use super::balancer::RoundRobinCounter;
use super::rotation::{EndpointRotation, RotationState};
use crate::client::ClientConnection;
use crate::config::gateways::{
    AddressScope, GatewayConfig, HttpsListener, PortAction, TransportPort,
};
use crate::fairness::tenant_of;
use crate::route_table::{Backend, Entrypoint, HostMatch, Route, choose_by_weight};
use crate::tls::{self, TlsConfig};

/// A `GatewayConfig` compiled for serving.
pub(super) struct ActiveGateways {
    ports: BTreeMap<TransportPort, Vec<(AddressScope, PortTarget)>>,
    /// By hostname, without the `*` of a wildcard. The older Gateway comes first.
    https_listeners: BTreeMap<String, Vec<HttpsListener>>,
    /// The route sets that have no addresses, by name.
    sets: BTreeMap<String, Arc<RouteSet>>,
}

pub(crate) enum PortTarget {
    Routes(Entrypoint, Arc<RouteSet>),
    Backends(WeightedBackends),
}

pub(crate) struct WeightedBackends {
    pub source: String,
    backends: Vec<Backend>,
    counter: RoundRobinCounter,
    rotations: Vec<RotationState>,
}

impl WeightedBackends {
    /// Returns the endpoints to try for a new connection. A backend without endpoints keeps its share, which is refused.
    pub fn choose(&self) -> Option<EndpointRotation<'_>> {
        let index = choose_by_weight(&self.backends, self.counter.next())?;
        self.rotations[index].over(&self.backends[index].endpoints)
    }

    pub fn record_failure(&self, endpoint: SocketAddr, now: Duration) {
        let rotations = self.rotations.iter().zip(&self.backends);
        let rotations = rotations.filter_map(|(state, backend)| state.over(&backend.endpoints));
        for rotation in rotations.filter(|it| it.endpoints.contains(&endpoint)) {
            rotation.record_failure(endpoint, now);
        }
    }

    pub fn has_endpoint(&self, endpoint: SocketAddr) -> bool {
        self.backends.iter().any(|it| it.endpoints.binary_search(&endpoint).is_ok())
    }
}

impl ActiveGateways {
    pub fn new(config: &GatewayConfig, sets: BTreeMap<String, Arc<RouteSet>>, seed: u64) -> Self {
        let mut ports: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for port in &config.ports {
            let target = match &port.action {
                PortAction::Route { entrypoint, route_set } => {
                    let Some(set) = sets.get(route_set) else { continue };
                    PortTarget::Routes(*entrypoint, set.clone())
                }
                PortAction::Forward { source, backends } => {
                    PortTarget::Backends(WeightedBackends {
                        source: source.clone(),
                        backends: backends.clone(),
                        counter: RoundRobinCounter::starting_at(seed),
                        rotations: backends
                            .iter()
                            .map(|_| RotationState::starting_at(seed))
                            .collect(),
                    })
                }
            };
            ports.entry(port.port).or_default().push((port.scope.clone(), target));
        }
        let mut https_listeners: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for listener in &config.https_listeners {
            let key = listener.hostname.trim_start_matches('*').to_owned();
            https_listeners.entry(key).or_default().push(listener.clone());
        }
        Self { ports, https_listeners, sets }
    }
}

impl ActiveConfig {
    pub fn port_target(&self, address: IpAddr, port: TransportPort) -> Option<&PortTarget> {
        let mut targets = self.gateways.ports.get(&port)?.iter();
        targets.find(|it| it.0.contains(address, self.is_dedicated(address))).map(|it| &it.1)
    }

    /// Returns how many UDP sockets share the sessions with one that is bound to `local`. Gateways with the same port
    /// have a socket each, unless the proxy listens on all addresses.
    pub fn n_udp_sockets(&self, local: IpAddr) -> usize {
        let ports = self.gateways.ports.range(TransportPort::Udp(0)..);
        ports.map(|it| if local.is_unspecified() { 1 } else { it.1.len() }).sum()
    }

    /// Returns `None` if the client's port is no longer served.
    pub(super) fn routes_for(&self, client: &ClientConnection) -> Option<&RouteSet> {
        let Some(port) = client.gateway_port else {
            return Some(self.routes_at(client.destination));
        };
        match self.port_target(client.destination, TransportPort::Tcp(port))? {
            PortTarget::Routes(_, set) => Some(set),
            PortTarget::Backends(_) => None,
        }
    }

    /// Whether a route on a Gateway's own port must not get the host, because it matches only `specificity` characters
    /// and the host belongs to another namespace. The shared HTTP port has an Ingress or a guard route for such a
    /// host, so the guards need no copy for each port.
    pub fn is_foreign_host(
        &self,
        (address, host): (IpAddr, &str),
        source: &str,
        specificity: usize,
    ) -> bool {
        let (claimed, routes) = self.shared.table.hosts(Entrypoint::Http).lookup(host);
        if claimed <= specificity || self.is_dedicated(address) {
            return false;
        }
        let mut is_foreign = false;
        for route in routes.map(|it| &it.route) {
            // A guard route has no namespace.
            if route.source.contains('/') && tenant_of(&route.source) == tenant_of(source) {
                return false;
            }
            // The 404 of a listener only concerns its own port.
            is_foreign |= !route.has_host_fallback && !route.source.starts_with("gateway ");
        }
        is_foreign
    }

    /// Like `is_foreign_host`, for the route that matches a request.
    pub(super) fn is_foreign_request(&self, address: IpAddr, host: &str, route: &Route) -> bool {
        let specificity = match &route.host {
            HostMatch::Any => 0,
            HostMatch::SingleLabel(it) | HostMatch::MultiLabel(it) | HostMatch::Exact(it) => {
                it.len()
            }
        };
        self.is_foreign_host((address, host), &route.source, specificity)
    }

    /// Returns the most specific listener for the name at this address and port.
    fn https_listener(
        &self,
        (address, port): (IpAddr, Option<u16>),
        name: &str,
    ) -> Option<&HttpsListener> {
        let suffixes = name.match_indices('.').map(|(dot, _)| &name[dot..]);
        let keys = [name].into_iter().chain(suffixes).chain([""]);
        let mut listeners = keys.filter_map(|it| self.gateways.https_listeners.get(it)).flatten();
        listeners
            .find(|it| it.port == port && it.scope.contains(address, self.is_dedicated(address)))
    }

    /// Whether `host` belongs to another listener than the one that the TLS handshake selected. A client without SNI
    /// selected none, and would get the same answer on a new connection.
    pub(super) fn is_misdirected(&self, client: &ClientConnection, host: &str) -> bool {
        let hostname = |name: &str| {
            let listener = self.https_listener((client.destination, client.gateway_port), name);
            listener.map(|it| it.hostname.as_str())
        };
        let server_name = client.server_name.as_str();
        !server_name.is_empty()
            && server_name != host
            && hostname(host).is_some_and(|it| Some(it) != hostname(server_name))
    }

    /// Returns `tls` with the certificates of a Gateway that is limited to some of the shared addresses, if such a
    /// Gateway serves the name at this address.
    pub fn with_limited_certificates(
        &self,
        tls: &TlsConfig,
        address: IpAddr,
        name: &str,
    ) -> Option<TlsConfig> {
        let listener = self.https_listener((address, None), name)?;
        let set = self.gateways.sets.get(listener.certificate_set.as_ref()?)?;
        // The certificate follows the routes, so that a listener cannot replace the certificate of somebody else's host.
        let routes = self.shared.table.hosts(Entrypoint::Https).lookup(name).1;
        let oldest =
            routes.filter(|it| it.route.is_served_at(address)).min_by_key(|it| it.route.created);
        let is_own = match oldest {
            Some(it) => !it.route.local_addresses.is_empty(),
            None => !self.shared.certificates().has_certificate(name),
        };
        is_own.then(|| tls::with_certificates(tls, set.certificates()))
    }
}
