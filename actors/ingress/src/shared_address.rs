//! A virtual IP for all nodes that run the ingress proxy (serving nodes). It is the load balancer address of the
//! Service `kube-system/kactor-ingress`.
//!
//! An administrator creates that Service without a selector, and the controllers keep one EndpointSlice for each
//! serving node and IP family. The load balancer controller then chooses the node that announces the address, as for
//! any Service. Each control host writes the slices of its own node and of the workers that poll it, and the leader
//! deletes those of unready nodes. The Services of Gateways with their own address get the same slices.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use kactor_api::{Api, Body, Caller, Operation, Options, PatchType, Request, Resource, User};
use kactor_cache::{ClusterCache, EndpointSlice, Service};
use kactor_json::{Value, json};
use kactor_model::well_known::{ENDPOINT_SLICE_MANAGED_BY_LABEL, SERVICE_NAME_LABEL};
use kactor_protocol::ids::LeaderEpoch;
use kactor_protocol::store::Key;
use kactor_protocol::{Deadline, TraceId};

use crate::gateway_api::SERVICE_PREFIX;
use crate::requests;
pub(crate) use crate::requests::{NAMESPACE, ObjectWrite};
use crate::routes::IngressPorts;
use crate::workers::find_node;

const SERVICE: &str = "kactor-ingress";
pub(crate) const SERVICES: (&str, &str) = ("", "services");
const SLICES: (&str, &str) = ("discovery.k8s.io", "endpointslices");
/// Starts the name of each further port of a Gateway's Service. They all lead to the proxy's HTTP port.
pub(crate) const FORWARDED_PREFIX: &str = "gateway-";
const MANAGER: &str = "ingress.kactor.dev";
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether this is the key of a Service whose endpoints are the serving nodes.
pub(crate) fn is_service(key: &Key) -> bool {
    (key.group(), key.resource(), key.namespace()) == ("", "services", NAMESPACE)
        && (key.name() == SERVICE || key.name().starts_with(SERVICE_PREFIX))
}

/// Returns the Services whose EndpointSlices this module manages. A Service with a selector is skipped, because the
/// EndpointSlice controller manages its slices.
pub(crate) fn services(cache: &ClusterCache) -> Vec<&Service> {
    let is_usable = |it: &&Service| {
        is_service(&it.meta.key)
            && it.kind == "LoadBalancer"
            && it.selector.is_none()
            && !it.meta.is_terminating()
    };
    cache.services().in_namespace(NAMESPACE).map(|it| &**it).filter(is_usable).collect()
}

/// Empty if the Service does not exist or has no address yet.
pub(crate) fn addresses(cache: &ClusterCache) -> BTreeSet<IpAddr> {
    let entries = services(cache)
        .into_iter()
        .filter(|it| it.meta.name() == SERVICE)
        .flat_map(|it| &it.ingress);
    entries.filter_map(|it| it["ip"].as_str()?.parse().ok()).collect()
}

/// What this control host knows about the nodes that may serve.
pub(crate) struct ServingNodes<'a> {
    /// This host's node and the workers that poll it, with their ports if they are listening.
    pub reported: BTreeMap<&'a str, Option<IngressPorts>>,
    /// All ready nodes that are allowed to serve.
    pub ready: BTreeSet<&'a str>,
    pub is_leader: bool,
}

/// Returns the writes that bring the EndpointSlices up to date. Pure.
pub(crate) fn plan_slices(cache: &ClusterCache, nodes: &ServingNodes<'_>) -> Vec<ObjectWrite> {
    services(cache).into_iter().flat_map(|it| plan_service_slices(cache, nodes, it)).collect()
}

fn plan_service_slices(
    cache: &ClusterCache,
    nodes: &ServingNodes<'_>,
    service: &Service,
) -> Vec<ObjectWrite> {
    let service_name = service.meta.name();
    let mut desired = BTreeMap::new();
    for (&node, ports) in nodes.reported.iter().filter(|it| nodes.ready.contains(it.0)) {
        let (Some(ports), Some(object)) = (ports, find_node(cache, node)) else { continue };
        let addresses = object.addresses.iter().filter_map(|it| it.parse::<IpAddr>().ok());
        for address in addresses.filter(|it| !it.is_loopback()) {
            let family = if address.is_ipv4() { "IPv4" } else { "IPv6" };
            let name = format!("{service_name}-{node}-{}", family.to_lowercase());
            let slice = build_slice(service, &name, (node, family, address), *ports);
            desired.entry(name).or_insert(slice);
        }
    }
    let mut writes = Vec::new();
    let is_managed = |it: &EndpointSlice| {
        it.meta.labels.get(ENDPOINT_SLICE_MANAGED_BY_LABEL).is_some_and(|it| it == MANAGER)
    };
    for slice in
        cache.endpoint_slices().referring_to(NAMESPACE, service_name).filter(|it| is_managed(it))
    {
        let name = slice.meta.name().to_owned();
        let node =
            slice.endpoints.first().and_then(|it| it["nodeName"].as_str()).unwrap_or_default();
        let is_lost = nodes.is_leader && !nodes.ready.contains(node);
        let (operation, body) = match desired.remove(&name) {
            Some(it)
                if it["endpoints"] == json!(slice.endpoints)
                    && it["ports"] == json!(slice.ports) =>
            {
                continue;
            }
            Some(it) => (Operation::Patch(PatchType::Merge), Some(it)),
            None if is_lost || nodes.reported.contains_key(node) => (Operation::Delete, None),
            None => continue,
        };
        writes.push(ObjectWrite { resource: SLICES, operation, name, body });
    }
    let create = |(name, body)| ObjectWrite {
        resource: SLICES,
        operation: Operation::Create,
        name,
        body: Some(body),
    };
    writes.extend(desired.into_iter().map(create));
    writes
}

fn build_slice(
    service: &Service,
    name: &str,
    (node, family, address): (&str, &str, IpAddr),
    ports: IngressPorts,
) -> Value {
    let owner = json!({"apiVersion": "v1", "kind": "Service", "name": service.meta.name(), "uid": service.meta.uid.as_str()});
    let forwarded = service.ports.iter().filter(|it| it.name.starts_with(FORWARDED_PREFIX));
    let ports: Value = [("http", ports.http), ("https", ports.https)]
        .into_iter()
        .chain(forwarded.map(|it| (it.name.as_str(), ports.http)))
        .map(|(name, port)| json!({"name": name, "port": port, "protocol": "TCP"}))
        .collect();
    json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {
            "name": name, "namespace": NAMESPACE, "ownerReferences": [owner],
            "labels": {SERVICE_NAME_LABEL: service.meta.name(), ENDPOINT_SLICE_MANAGED_BY_LABEL: MANAGER},
        },
        "addressType": family,
        "endpoints": [{"addresses": [address], "conditions": {"ready": true}, "nodeName": node}],
        "ports": ports,
    })
}

/// Sends the write with the API server's identity, as is done for the endpoints of the `kubernetes` Service.
/// RBAC could not limit the controller's service account to these objects, because it cannot restrict the name of a new
/// object. Returns whether the write succeeded.
pub(crate) async fn write(
    api: &Api,
    trace: TraceId,
    leader_epoch: Option<LeaderEpoch>,
    ObjectWrite { resource, operation, name, body }: ObjectWrite,
) -> bool {
    let objects = Resource::new(resource.0, "v1", resource.1).in_namespace(NAMESPACE);
    let caller = Caller::internal(User::api_server(), requests::NAME, trace);
    let request = Request {
        caller: Caller { leader_epoch, ..caller },
        resource: if operation == Operation::Create { objects } else { objects.named(&name) },
        operation,
        options: Options::default(),
        body: body.map(Body::Json),
        deadline: Deadline::after(api.env().monotonic(), WRITE_TIMEOUT),
    };
    if let Err(status) = api.handle(request).await {
        // Timeouts and write conflicts between hosts are transient.
        match status.code {
            400 | 403 | 422 => {
                tracing::warn!(
                    resource = resource.1,
                    name,
                    %status,
                    "failed to write an API object that the ingress controller manages; will retry"
                );
            }
            _ => {
                tracing::debug!(
                    resource = resource.1,
                    name,
                    %status,
                    "failed to write an API object that the ingress controller manages; will retry"
                )
            }
        }
        return false;
    }
    true
}
