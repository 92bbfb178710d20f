//! Resolves a Service port to the ready endpoints of its EndpointSlices and their protocol.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};

use ipnet::IpNet;
use kactor_cache::events::EventSeverity;
use kactor_cache::{ClusterCache, EndpointSlice, ServicePort, json};
use kactor_model::well_known::ENDPOINT_SLICE_MANAGED_BY_LABEL;
use kactor_protocol::store::Key;

pub(super) use super::service_ports::BackendPort;
use super::service_ports::ServicePorts;
use super::{RoutingInputs, Tenancy};
use crate::config::ServiceAddresses;
use crate::port_conflicts::is_ingress_service;
use crate::route_table::{BackendProtocol, is_allowed_backend, is_in_networks};
use crate::target_policy::{EgressIndex, TargetPolicy, TargetRefusal};

/// The `appProtocol` for cleartext HTTP/2 (KEP-3726). `kubernetes.io/ws` is HTTP/1.1 with an upgrade.
const H2C: &str = "kubernetes.io/h2c";
/// Further endpoints of a Service port are not used. An Endpoints object has the same limit.
const ENDPOINTS_MAX: usize = 1_000;
/// How many listed endpoints are examined for one Service port, including refused and repeated ones.
const CANDIDATES_MAX: usize = 4 * ENDPOINTS_MAX;
/// Maximum number of endpoints in `NamespaceSlices::resolved`.
const RESOLVED_MAX: usize = 256_000;

/// The EndpointSlices of one namespace.
#[derive(Debug)]
pub(super) struct NamespaceSlices {
    by_service: BTreeMap<String, Vec<ParsedSlice>>,
    /// This host's addresses, which are excluded so that an EndpointSlice author cannot reach services on the host. An
    /// address is allowed if the namespace has a host-network pod with that address, because such a pod can already
    /// reach those services.
    forbidden: BTreeSet<IpAddr>,
    /// The addresses of the namespace's pods. `TargetPolicy` decides about all others.
    pods: BTreeSet<IpAddr>,
    tenancy: Arc<Tenancy>,
    egress: Option<EgressIndex>,
    pub ports: ServicePorts,
    /// The endpoints by Service and port name, so that the slices are not parsed again for each path.
    resolved: BTreeMap<(Key, String), Vec<SocketAddr>>,
    n_resolved: usize,
    /// The results of `explain_no_endpoints` by Service and port, for the same reason.
    explained: BTreeMap<(String, String), Explanation>,
}

/// The severity, reason and cause of an Event.
pub(super) type Explanation = (EventSeverity, &'static str, String);

impl NamespaceSlices {
    /// Returns why the port of a Service in this namespace has no usable endpoints.
    pub(super) fn explain(
        &mut self,
        cache: &ClusterCache,
        refused: &ServiceAddresses,
        service: (&str, &str),
        port: BackendPort<'_>,
    ) -> Explanation {
        let slices = self.by_service.get(service.1).map_or(&[][..], Vec::as_slice);
        let targets = &self.tenancy.targets;
        let ports = &mut self.ports;
        let explain =
            || explain_no_endpoints(cache, (refused, targets), (slices, ports), service, port);
        let id = (service.1.to_owned(), format!("{port:?}"));
        self.explained.entry(id).or_insert_with(explain).clone()
    }
}

pub(super) fn service_networks(inputs: &RoutingInputs<'_>) -> Vec<IpNet> {
    let mut networks = Vec::new();
    // The cache has only a Service's first ClusterIP. Each one also has an IPAddress object.
    let primary =
        inputs.cache.services().iter().filter_map(|it| it.cluster_ip.parse::<IpAddr>().ok());
    let allocated = inputs.cache.of_resource("networking.k8s.io", "ipaddresses");
    for address in primary.chain(allocated.filter_map(|it| it.name().parse::<IpAddr>().ok())) {
        if !is_in_networks(address, &networks) {
            networks.push(service_range(inputs.cache, address));
        }
    }
    networks
}

pub(super) fn service_addresses(inputs: &RoutingInputs<'_>) -> ServiceAddresses {
    let mut addresses =
        ServiceAddresses { networks: service_networks(inputs), ..ServiceAddresses::default() };
    let has_udp_routes = !inputs.objects.list("udproutes").is_empty();
    // Skip the ingress's own LoadBalancer Service, which forwards traffic only to the ingress's listeners.
    for service in inputs.cache.services().iter().filter(|it| !is_ingress_service(it)) {
        let assigned = service.ingress.iter().filter_map(|it| it["ip"].as_str());
        let external = assigned.chain(service.external_ips.iter().map(String::as_str));
        let external: BTreeSet<IpAddr> = external.filter_map(|it| it.parse().ok()).collect();
        if !external.is_empty() {
            let ports = service.ports.iter().filter(|it| it.protocol == "TCP" || has_udp_routes);
            let ports = ports.filter_map(|it| u16::try_from(it.port).ok());
            addresses.add_service(external, ports.collect());
        }
    }
    addresses
}

/// Widens a ClusterIP to its ServiceCIDR, so that the address of a new Service is refused before routes are rebuilt.
fn service_range(cache: &ClusterCache, address: IpAddr) -> IpNet {
    let is_in_range = |network: &IpNet| {
        let mut ranges = cache.service_cidrs().iter();
        ranges.any(|it| it.contains(network.network()) && it.contains(network.broadcast()))
    };
    let mut network = IpNet::from(address);
    while let Some(wider) = network.supernet().filter(is_in_range) {
        network = wider;
    }
    network
}

pub(super) fn namespace_slices(
    inputs: &RoutingInputs<'_>,
    namespace: &str,
    tenancy: &Arc<Tenancy>,
) -> NamespaceSlices {
    let cache = inputs.cache;
    let mut forbidden = inputs.local_addresses.clone();
    for pod in cache.pods().in_namespace(namespace).filter(|it| it.spec.is_host_network) {
        for address in pod.ips.iter().filter_map(|it| it.parse::<IpAddr>().ok()) {
            forbidden.remove(&address);
        }
    }
    let mut by_service: BTreeMap<String, Vec<ParsedSlice>> = BTreeMap::new();
    for slice in cache.endpoint_slices().in_namespace(namespace) {
        // FQDN slices are skipped: host names are not resolved, and their addresses were not validated as IPs.
        if let Some(service) = slice.service().filter(|_| slice.address_type != "FQDN") {
            by_service.entry(service.to_owned()).or_default().push(ParsedSlice::new(slice.clone()));
        }
    }
    // The address of a finished pod may belong to another pod by now.
    let running = cache.pods().in_namespace(namespace).filter(|it| !it.is_terminal());
    let pods = running.flat_map(|it| &it.ips).filter_map(|it| it.parse::<IpAddr>().ok()).collect();
    NamespaceSlices {
        by_service,
        forbidden,
        pods,
        tenancy: tenancy.clone(),
        egress: tenancy.targets.index_egress(namespace),
        ports: ServicePorts::default(),
        resolved: BTreeMap::new(),
        n_resolved: 0,
        explained: BTreeMap::new(),
    }
}

/// Returns `None` if the Service or port does not exist. ExternalName Services are not supported, because their author
/// could reach anything that this host can reach.
pub(super) fn resolve_service_port(
    cache: &ClusterCache,
    slices: &mut NamespaceSlices,
    service_addresses: &ServiceAddresses,
    service: &Key,
    port: BackendPort<'_>,
) -> Option<(Vec<SocketAddr>, BackendProtocol)> {
    let port = find_port(cache, &mut slices.ports, service, port)?;
    let protocol = match port.app_protocol.as_deref() {
        Some(H2C) => BackendProtocol::Http2,
        _ => BackendProtocol::Http1,
    };
    let id = (service.clone(), port.name.clone());
    if let Some(endpoints) = slices.resolved.get(&id) {
        return Some((endpoints.clone(), protocol));
    }
    let service_slices = slices.by_service.get(service.name());
    let service_slices: &[ParsedSlice] = service_slices.map_or(&[], Vec::as_slice);
    let with_condition = |condition: Condition| -> BTreeSet<SocketAddr> {
        let lists = service_slices.iter().map(|it| it.endpoints(&port.name, condition));
        merge(lists.collect())
            .take(CANDIDATES_MAX)
            .filter(|it| !slices.forbidden.contains(&it.ip()) && !service_addresses.contains(it))
            .filter(|it| {
                slices.pods.contains(&it.ip())
                    || slices.tenancy.shared_backends.contains(*it)
                    || slices.tenancy.targets.check_indexed(slices.egress.as_ref(), *it).is_ok()
            })
            .collect()
    };
    let mut endpoints = with_condition(Condition::Ready);
    if endpoints.is_empty() {
        endpoints = with_condition(Condition::Serving); // Like kube-proxy, fall back to terminating endpoints that are still serving.
    }
    let endpoints: Vec<SocketAddr> = endpoints.into_iter().take(ENDPOINTS_MAX).collect();
    if slices.n_resolved >= RESOLVED_MAX {
        slices.resolved.clear();
        slices.n_resolved = 0;
    }
    slices.n_resolved += endpoints.len();
    slices.resolved.insert(id, endpoints.clone());
    Some((endpoints, protocol))
}

/// Merges sorted lists lazily, so that each of a Service's ports does not cost a pass over all of its endpoints.
fn merge(mut lists: Vec<impl Iterator<Item = SocketAddr>>) -> impl Iterator<Item = SocketAddr> {
    let heads =
        lists.iter_mut().enumerate().filter_map(|(index, it)| Some(Reverse((it.next()?, index))));
    let mut heads: BinaryHeap<_> = heads.collect();
    std::iter::from_fn(move || {
        let Reverse((lowest, index)) = heads.pop()?;
        heads.extend(lists[index].next().map(|it| Reverse((it, index))));
        Some(lowest)
    })
}

fn find_port<'a>(
    cache: &'a ClusterCache,
    ports: &mut ServicePorts,
    service: &Key,
    port: BackendPort<'_>,
) -> Option<&'a ServicePort> {
    let service = cache.services().get(service).filter(|it| it.kind != "ExternalName")?;
    let protocol = if matches!(port, BackendPort::Udp(_)) { "UDP" } else { "TCP" };
    ports.matching(service, port).into_iter().find(|it| it.protocol == protocol)
}

/// Whether the port's `appProtocol` says that it speaks TLS.
pub(super) fn uses_tls(
    cache: &ClusterCache,
    ports: &mut ServicePorts,
    (namespace, name): (&str, &str),
    port: BackendPort<'_>,
) -> bool {
    let port = Key::new("", "services", namespace, name)
        .ok()
        .and_then(|it| find_port(cache, ports, &it, port));
    let protocol = port.and_then(|it| it.app_protocol.as_deref()).unwrap_or_default();
    protocol.eq_ignore_ascii_case("https") || protocol == "kubernetes.io/wss"
}

/// Returns the severity, reason and cause for a Service port without usable endpoints. States that are normal during an
/// installation or a rollout are not warnings.
fn explain_no_endpoints(
    cache: &ClusterCache,
    (service_addresses, targets): (&ServiceAddresses, &TargetPolicy),
    (slices, ports): (&[ParsedSlice], &mut ServicePorts),
    (namespace, name): (&str, &str),
    port: BackendPort<'_>,
) -> Explanation {
    let Some(key) = Key::new("", "services", namespace, name).ok().filter(|_| !name.is_empty())
    else {
        return (
            EventSeverity::Warning,
            "NoService",
            "only Service backends are supported".to_owned(),
        );
    };
    if cache.services().get(&key).is_some_and(|it| it.kind == "ExternalName") {
        let cause = format!(
            "Service {name:?} is of type ExternalName, which is not supported as a backend; use a Service without a \
             selector and an EndpointSlice with the server's address"
        );
        return (EventSeverity::Warning, "ExternalName", cause);
    }
    let Some(found) = find_port(cache, ports, &key, port) else {
        let port = match port {
            BackendPort::Number(number) | BackendPort::Udp(number) => number.to_string(),
            BackendPort::Name(name) => name.to_owned(),
        };
        return (
            EventSeverity::Trace,
            "NoService",
            format!("Service {name:?} with port {port} not found"),
        );
    };
    // A ready endpoint that was not used is the address of a Service or of this host.
    let ready = slices
        .iter()
        .find_map(|it| Some((&it.slice, it.endpoints(&found.name, Condition::Ready).next_back()?)));
    let refusal =
        ready.and_then(|(_, endpoint)| Some((endpoint, targets.check(namespace, endpoint).err()?)));
    // The controller's own slice still lists a pod for a moment after the pod is gone.
    let is_stale = |slice: &EndpointSlice| {
        let manager = slice.meta.labels.get(ENDPOINT_SLICE_MANAGED_BY_LABEL);
        refusal.is_some() && manager.is_some_and(|it| it == "endpointslice-controller.k8s.io")
    };
    let ready = ready.filter(|it| !is_stale(it.0)).map(|it| it.1);
    if let Some((endpoint, refusal)) =
        refusal.filter(|_| ready.is_some_and(|it| !service_addresses.contains(&it)))
    {
        let mut cause = format!("the endpoint {endpoint} of Service {name:?} {refusal}");
        if refusal == TargetRefusal::Internal {
            cause += ", or the pod's NAMESPACE or NAMESPACE/SERVICE to shared-backends there";
        }
        return (EventSeverity::Warning, "ForbiddenTarget", cause);
    }
    match ready {
        Some(endpoint) if service_addresses.contains(&endpoint) => {
            let cause = format!(
                "the endpoint {endpoint} of Service {name:?} is the address of a Service, which is not allowed; use \
                 that Service as the backend"
            );
            (EventSeverity::Warning, "ServiceEndpoint", cause)
        }
        Some(endpoint) => {
            let cause = format!(
                "the endpoint {endpoint} of Service {name:?} is this host's own address, which is only allowed while a \
                 hostNetwork pod of the namespace {namespace} runs on the host; run one there"
            );
            (EventSeverity::Warning, "HostEndpoint", cause)
        }
        None => (
            EventSeverity::Trace,
            "NoEndpoints",
            format!("Service {name:?} has no ready endpoints"),
        ),
    }
}

#[derive(Clone, Copy)]
enum Condition {
    Ready,
    Serving,
}

/// An EndpointSlice that is parsed at its first use, and only once for all ports.
#[derive(Debug)]
struct ParsedSlice {
    slice: Arc<EndpointSlice>,
    ports: OnceLock<BTreeMap<String, Option<u16>>>,
    ready: OnceLock<Vec<IpAddr>>,
    serving: OnceLock<Vec<IpAddr>>,
}

impl ParsedSlice {
    fn new(slice: Arc<EndpointSlice>) -> Self {
        Self { slice, ports: OnceLock::new(), ready: OnceLock::new(), serving: OnceLock::new() }
    }

    /// Returns the endpoints for the named port whose condition is true or unset, in ascending order.
    fn endpoints(
        &self,
        port: &str,
        condition: Condition,
    ) -> impl DoubleEndedIterator<Item = SocketAddr> + use<'_> {
        let ports = self.ports.get_or_init(|| {
            let mut ports = BTreeMap::new();
            for port in json::list(&self.slice.ports, "") {
                let number = json::int(port, "/port").and_then(|it| u16::try_from(it).ok());
                ports.entry(json::text(port, "/name").to_owned()).or_insert(number);
            }
            ports
        });
        let number = ports.get(port).copied().flatten();
        number.into_iter().flat_map(move |number| {
            self.addresses(condition).iter().map(move |it| SocketAddr::new(*it, number))
        })
    }

    fn addresses(&self, condition: Condition) -> &[IpAddr] {
        let (parsed, field) = match condition {
            Condition::Ready => (&self.ready, "ready"),
            Condition::Serving => (&self.serving, "serving"),
        };
        parsed.get_or_init(|| {
            let endpoints =
                self.slice.endpoints.iter().filter(|it| it["conditions"][field] != false);
            let addresses =
                endpoints.filter_map(|it| it["addresses"][0].as_str()?.parse::<IpAddr>().ok());
            let mut addresses: Vec<IpAddr> =
                addresses.map(|it| it.to_canonical()).filter(is_allowed_backend).collect();
            addresses.sort_unstable();
            addresses
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merge_is_sorted_and_reads_only_what_is_taken() {
        let n_read = std::cell::Cell::new(0);
        let list = |first: u16| {
            let ports = (first..1_000).step_by(2).inspect(|_| n_read.set(n_read.get() + 1));
            ports.map(|it| SocketAddr::from(([192, 0, 2, 1], it)))
        };
        let merged = merge(vec![list(2), list(1_000), list(1)]).take(4);
        assert_eq!(merged.map(|it| it.port()).collect::<Vec<_>>(), [1, 2, 3, 4]);
        assert_eq!(n_read.get(), 6);
    }
}
