//! Builds the routing table and the desired status of each object from the cluster's objects. Performs no I/O.
//!
//! Services, endpoints and namespaces come from the host's cache; objects for which the cache only holds metadata are
//! read from the API. Referenced Secrets and ConfigMaps and the open listeners are inputs too, so one more rebuild is
//! enough after they change. `builder` repeats only the parts that a change touches.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;

use http::StatusCode;
use kactor_cache::ClusterCache;
use kactor_cache::events::{EventSeverity, ObjectEvent};
use kactor_json::Value;
use kactor_model::json;
pub use kactor_model::well_known::INGRESS_CONTROLLER as CONTROLLER;
use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;

use self::backends::{BackendPort, NamespaceSlices};
pub(crate) use self::builder::RouteBuilder;
use self::ingress_hosts::ListenerClaims;
pub use self::preview::GatewayPreview;
use self::settings::Settings;
pub(crate) use self::tenancy::Tenancy;
use crate::config::ProxyConfig;
use crate::config::gateways::TransportPort;
use crate::gateway_api::{AddressRequest, RouteItems};
pub use crate::object_data::ReferencedData;
use crate::object_quarantine::ObjectQuarantine;
use crate::route_limits::RouteTotals;
use crate::route_table::{BackendProtocol, Entrypoint, Route};

mod backends;
mod builder;
mod default_certificate;
mod gateways;
mod host_claims;
mod ingress_classes;
mod ingress_hosts;
mod ingresses;
mod open_listeners;
mod preview;
mod service_ports;
mod settings;
mod shared_backends;
mod tenancy;
mod tls_hosts;

pub const GATEWAY_GROUP: &str = "gateway.networking.k8s.io";
/// The resources that are listed from the API, as (group, resource).
pub const WATCHED: &[(&str, &str)] = &[
    ("networking.k8s.io", "ingressclasses"),
    ("networking.k8s.io", "ingresses"),
    (GATEWAY_GROUP, "gatewayclasses"),
    (GATEWAY_GROUP, "gateways"),
    (GATEWAY_GROUP, "httproutes"),
    (GATEWAY_GROUP, "grpcroutes"),
    (GATEWAY_GROUP, "tlsroutes"),
    (GATEWAY_GROUP, "tcproutes"),
    (GATEWAY_GROUP, "udproutes"),
    (GATEWAY_GROUP, "listenersets"),
    (GATEWAY_GROUP, "backendtlspolicies"),
    (GATEWAY_GROUP, "referencegrants"),
];

/// The ports that the ingress listens on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct IngressPorts {
    pub http: u16,
    pub https: u16,
}

impl IngressPorts {
    pub fn port(self, entrypoint: Entrypoint) -> u16 {
        match entrypoint {
            Entrypoint::Http => self.http,
            Entrypoint::Https => self.https,
        }
    }
}

/// The objects of each resource in `WATCHED`.
#[derive(Debug, Default)]
pub struct RoutingObjects {
    by_resource: BTreeMap<&'static str, Vec<Value>>,
    /// The objects that were added with `set`.
    index: BTreeMap<Key, Value>,
    pub(crate) quarantine: ObjectQuarantine,
    /// The classes of other controllers whose Ingresses this one serves too.
    adopted_classes: Vec<String>,
    /// The ports of Gateways that a host failed to open, each with the host and the cause.
    pub(crate) failed_ports: Vec<(TransportPort, String)>,
    /// The range of NodePorts, in which Gateways get no new ports.
    pub(crate) node_ports: Option<RangeInclusive<u16>>,
    /// Whether this host's proxy listens only on loopback addresses.
    pub(crate) is_loopback_only: bool,
    /// Whether the controller has seen all objects at a time when none claimed a host.
    pub(crate) was_unclaimed: bool,
}

impl RoutingObjects {
    pub fn with_adopted_classes(adopted_classes: Vec<String>) -> Self {
        Self { adopted_classes, ..Self::default() }
    }

    pub fn put(&mut self, resource: &'static str, mut objects: Vec<Value>) {
        // Oldest first, then by name: this order breaks ties between equal routes.
        objects.sort_by_cached_key(|it| {
            (creation_time(it), namespace(it).to_owned(), name(it).to_owned())
        });
        self.by_resource.insert(resource, objects);
    }

    /// Adds, replaces or removes one object. Returns its previous version.
    fn set(&mut self, key: &Key, new: Option<Value>) -> Option<Value> {
        let (_, resource) = WATCHED.iter().find(|it| it.1 == key.resource())?;
        let objects = self.by_resource.entry(*resource).or_default();
        let position = |objects: &[Value], object: &Value| {
            let rank = (creation_time(object), namespace(object), name(object));
            objects.binary_search_by(|it| (creation_time(it), namespace(it), name(it)).cmp(&rank))
        };
        let old = self.index.remove(key);
        if let Some(Ok(index)) = old.as_ref().map(|it| position(objects, it)) {
            objects.remove(index);
        }
        if let Some(new) = new {
            let (Ok(index) | Err(index)) = position(objects, &new);
            objects.insert(index, new.clone());
            self.index.insert(key.clone(), new);
        }
        old
    }

    pub(crate) fn get(&self, key: &Key) -> Option<&Value> {
        self.index.get(key)
    }

    /// Returns a copy without Ingresses and routes.
    fn classes_and_gateways(&self) -> Self {
        let kept = ["ingressclasses", "gatewayclasses", "gateways", "listenersets"];
        Self {
            by_resource: kept.into_iter().map(|it| (it, self.list(it).to_vec())).collect(),
            quarantine: self.quarantine.clone(),
            ..Self::with_adopted_classes(self.adopted_classes.clone())
        }
    }

    pub fn list(&self, resource: &str) -> &[Value] {
        self.by_resource.get(resource).map_or(&[], Vec::as_slice)
    }

    pub fn by_key(&self) -> BTreeMap<Key, &Value> {
        let keyed = |(group, resource): &(&str, &str)| -> Vec<(Key, &Value)> {
            let objects = self.list(resource).iter();
            objects.filter_map(|it| Some((key_of(group, resource, it)?, it))).collect()
        };
        WATCHED.iter().flat_map(keyed).collect()
    }

    /// Returns the Ingresses and Gateways that belong to this controller.
    pub fn served(&self) -> BTreeSet<Key> {
        let ingresses = ingresses::managed(self);
        let ingresses = ingresses.filter_map(|it| key_of("networking.k8s.io", "ingresses", it));
        let gateways = gateways::managed(self, &gateways::classes(self));
        let gateways = gateways.into_iter().filter_map(|it| key_of(GATEWAY_GROUP, "gateways", it));
        ingresses.chain(gateways).collect()
    }

    /// Returns the objects that are not being deleted.
    fn non_terminating(&self, resource: &str) -> impl Iterator<Item = &Value> {
        let is_not_terminating =
            |it: &&Value| json::text(it, "/metadata/deletionTimestamp").is_empty();
        self.list(resource).iter().filter(is_not_terminating)
    }
}

pub struct RoutingInputs<'a> {
    pub cache: &'a ClusterCache,
    pub objects: &'a RoutingObjects,
    /// The content of the Secrets and ConfigMaps that the previous build listed in `Routing::data_keys`.
    pub data: &'a BTreeMap<Key, ReferencedData>,
    /// The entrypoints that this host is listening on.
    pub open_entrypoints: &'a BTreeSet<Entrypoint>,
    pub ports: IngressPorts,
    /// This host's own addresses.
    pub local_addresses: &'a BTreeSet<IpAddr>,
    pub cluster_domain: &'a str,
    pub now: Timestamp,
}

/// The desired status of an object.
#[derive(Debug, Clone, PartialEq)]
pub struct DesiredStatus {
    pub key: Key,
    pub status: Value,
}

/// Everything that is computed from the objects.
#[derive(Debug, Default)]
pub struct Routing {
    pub config: ProxyConfig,
    /// The certificate Secret for each host name. `*.example.com` matches subdomains, and the empty name matches every
    /// host.
    pub certificates: BTreeMap<String, Key>,
    /// The Ingresses and Gateways that belong to this controller. If there are none, no listener is opened.
    pub served: BTreeSet<Key>,
    /// The Services that the routes depend on.
    pub services: BTreeSet<Key>,
    /// The Secrets and ConfigMaps that the routes depend on, whether or not they exist.
    pub data_keys: BTreeSet<Key>,
    /// The Gateways that request a dedicated IP, each with its LoadBalancer Service (`None` if none can be created).
    pub(crate) dedicated_gateways: BTreeMap<Key, Option<AddressRequest>>,
    pub statuses: Vec<DesiredStatus>,
    /// Problems, for Events and `kactor why`.
    pub problems: Vec<ObjectEvent>,
    pub(crate) tenancy: Arc<Tenancy>,
    routes: Vec<(Entrypoint, Route)>,
    /// From the Gateway API's route objects. They come before the other routes of each set.
    gateway_routes: RouteItems,
    ingress_totals: RouteTotals,
    /// The Ingress or Gateway that set each entry of `certificates`, with its creation time.
    certificate_owners: BTreeMap<String, (Timestamp, Key)>,
    /// The hosts for which a Gateway has a certificate, used or not. They include names from the certificates.
    gateway_certificate_hosts: BTreeSet<String>,
    /// The EndpointSlices of each namespace, cached during the build.
    slices: BTreeMap<String, NamespaceSlices>,
    /// Cached like `slices`.
    listeners: Option<Arc<ListenerClaims>>,
    settings: Arc<Settings>,
    /// The Ingresses that are only translated for their effect on the others. They get no routes.
    context: BTreeSet<Key>,
    others: Arc<OtherGroups>,
    /// By namespace: the hosts of the Ingresses that restrict access and have no routes, because of the limits.
    omitted_hosts: BTreeMap<String, BTreeSet<String>>,
    /// The hosts and aliases for which an Ingress has no routes, because of the limits.
    unrouted_hosts: BTreeSet<String>,
}

/// What a group of Ingresses needs to know about the objects that are translated separately.
#[derive(Debug, Clone, Default)]
struct OtherGroups {
    /// As in `Routing`, for wildcards and for the certificates of Gateways.
    certificate_owners: BTreeMap<String, (Timestamp, Key)>,
    omitted_hosts: BTreeMap<String, BTreeSet<String>>,
}

/// What is computed once for all objects.
#[derive(Default)]
struct SharedInputs {
    settings: Arc<Settings>,
    tenancy: Arc<Tenancy>,
}

impl SharedInputs {
    fn new(inputs: &RoutingInputs<'_>) -> Self {
        let mut settings = settings::parse(inputs.data.get(&settings::key()));
        settings.proxy.service_addresses = backends::service_addresses(inputs);
        settings.proxy.published_ports =
            settings::published_ports(inputs.data.get(&settings::published_ports_key()));
        let tenancy = Tenancy::new(inputs, std::mem::take(&mut settings.tenancy));
        Self { settings: Arc::new(settings), tenancy: Arc::new(tenancy) }
    }
}

/// Translates all objects at once. `RouteBuilder` must give the same result.
#[cfg(test)]
pub fn build(inputs: &RoutingInputs<'_>) -> Routing {
    let mut routing = Routing::new(&SharedInputs::new(inputs));
    routing.add_settings();
    ingresses::build(inputs, &mut routing);
    let ingress_routes = std::mem::take(&mut routing.routes);
    gateways::build(inputs, &mut routing, &mut crate::gateway_api::KeptRoutes::default());
    let (attached, mut passthrough) = (std::mem::take(&mut routing.gateway_routes), Vec::new());
    attached.copy_into(None, &mut routing.routes, &mut passthrough);
    routing.routes.splice(..0, ingress_routes);
    routing.config.passthrough.extend(passthrough);
    for it in &mut routing.config.dedicated_gateways {
        attached.copy_into(Some(&it.name), &mut it.routes, &mut it.passthrough);
    }
    default_certificate::apply(inputs, &mut routing);
    routing.routes.extend(routing.tenancy.owners.guard_routes());
    let exposed = routing.tenancy.owners.exposed_without_routes(routing.unrouted_hosts.iter());
    routing.routes.extend(crate::host_owners::routes_to_guard(&exposed));
    if routing.routes.iter().any(|it| crate::target_policy::resolves_auth_url(&it.1)) {
        routing.config.settings.auth_targets = routing.tenancy.targets.clone();
    }
    let ports = [inputs.ports.http, inputs.ports.https];
    routing.problems.extend(crate::port_conflicts::warnings(inputs.cache, ports, &routing.served));
    routing.config.routes = std::mem::take(&mut routing.routes);
    routing.slices.clear();
    routing
}

impl Routing {
    fn new(shared: &SharedInputs) -> Self {
        Self {
            tenancy: shared.tenancy.clone(),
            settings: shared.settings.clone(),
            ..Self::default()
        }
    }

    /// Adds the proxy's settings, the dependency on the settings, and their problems.
    fn add_settings(&mut self) {
        self.config.settings = self.settings.proxy.clone();
        self.data_keys.extend([settings::key(), settings::published_ports_key()]);
        self.problems.extend(self.settings.problems.iter().cloned());
    }

    fn slices_of(&mut self, inputs: &RoutingInputs<'_>, namespace: &str) -> &mut NamespaceSlices {
        let slices = self.slices.entry(namespace.to_owned());
        slices.or_insert_with(|| backends::namespace_slices(inputs, namespace, &self.tenancy))
    }

    /// Resolves a Service port to its endpoints. Returns `None` if there is no such port.
    fn endpoints(
        &mut self,
        inputs: &RoutingInputs<'_>,
        (namespace, name): (&str, &str),
        port: BackendPort<'_>,
    ) -> Option<(Vec<SocketAddr>, BackendProtocol)> {
        let service = Key::new("", "services", namespace, name).ok()?;
        let slices = self.slices.entry(namespace.to_owned());
        let slices =
            slices.or_insert_with(|| backends::namespace_slices(inputs, namespace, &self.tenancy));
        let refused = &self.settings.proxy.service_addresses;
        let resolved =
            backends::resolve_service_port(inputs.cache, slices, refused, &service, port);
        self.services.insert(service);
        resolved
    }

    /// Returns why a Service port has no usable endpoints.
    fn explain_no_endpoints(
        &mut self,
        inputs: &RoutingInputs<'_>,
        service: (&str, &str),
        port: BackendPort<'_>,
    ) -> backends::Explanation {
        let settings = self.settings.clone();
        let refused = &settings.proxy.service_addresses;
        self.slices_of(inputs, service.0).explain(inputs.cache, refused, service, port)
    }

    /// Uses the Secret's certificate for the host, unless an older object has set one. The objects of each kind must
    /// be added from the oldest to the newest.
    fn add_certificate(
        &mut self,
        inputs: &RoutingInputs<'_>,
        secret: &Key,
        host: &str,
        owner: (Timestamp, Key),
    ) {
        let data = self.read_data(inputs, secret.clone());
        let Some(key_pair) = data.and_then(ReferencedData::key_pair) else { return };
        let host = host.to_lowercase();
        if let Some(other) = self.certificate_owners.get(&host).cloned() {
            if other.1.resource() == owner.1.resource() {
                return;
            }
            let is_older = owner.0 < other.0;
            let (winner, loser) =
                if is_older { (&owner.1, &other.1) } else { (&other.1, &owner.1) };
            if self.certificates.get(&host) != Some(secret) {
                let message = format!(
                    "the certificate is not used for {host}: the older {} sets that host's certificate",
                    ingress_hosts::describe(winner)
                );
                self.report_problem(loser, EventSeverity::Warning, "CertificateConflict", message);
            }
            if !is_older {
                return;
            }
        }
        self.certificates.insert(host.clone(), secret.clone());
        // The group of an outline's Ingress offers its certificates.
        if !self.context.contains(&owner.1) {
            self.config.certificates.insert(host.clone(), key_pair.clone());
        }
        self.certificate_owners.insert(host, owner);
    }

    /// Returns the content of a Secret or ConfigMap, and records the dependency on it.
    fn read_data<'a>(
        &mut self,
        inputs: &RoutingInputs<'a>,
        key: Key,
    ) -> Option<&'a ReferencedData> {
        let data = inputs.data.get(&key);
        self.data_keys.insert(key);
        data
    }

    fn report_problem(
        &mut self,
        key: &Key,
        severity: EventSeverity,
        reason: &'static str,
        message: String,
    ) {
        self.problems.push(ObjectEvent::new(key, severity, reason, message));
    }
}

/// The response status for a route without endpoints.
const UNAVAILABLE: StatusCode = StatusCode::SERVICE_UNAVAILABLE;

pub(crate) fn name(object: &Value) -> &str {
    json::text(object, "/metadata/name")
}

pub(crate) fn namespace(object: &Value) -> &str {
    json::text(object, "/metadata/namespace")
}

fn creation_time(object: &Value) -> Timestamp {
    json::time(object, "/metadata/creationTimestamp").unwrap_or(Timestamp::EPOCH)
}

/// Returns `None` if the object's name is not a valid key.
pub(crate) fn key_of(group: &str, resource: &str, object: &Value) -> Option<Key> {
    Key::new(group, resource, namespace(object), name(object)).ok()
}

#[cfg(test)]
mod tests;
