//! This host's cache of Services, EndpointSlices and Nodes, from which nftables rules, DNS records and environment
//! variables are built.
//!
//! No IO. Keeps only the few fields that matter from the API's JSON. A Service with an invalid field is dropped with an
//! error instead of being partly served. IPv6 data is ignored unless the cluster is dual-stack.
//!
//! See Kubernetes' pkg/proxy/endpointslicecache.go and topology.go.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use kactor_json::Value;
use kactor_model::well_known::{GATEWAY_ANNOTATION, HEADLESS_LABEL};
use kactor_protocol::node::{ANNOUNCED_BY_ANNOTATION, NodeWatchKind};
use serde::Deserialize;

pub use self::error::{ObjectChangeError, ObjectParseError};
pub use self::index::DirtyServices;
use self::index::ServiceIndex;
use self::nodes::parse_node;
use crate::cidr::{Cidr, IpFamily};
use crate::dns::forwarders::{self, Forwarders};
use crate::dns::zone::custom_records::{self, CustomRecords};
use crate::ipam::Protocol;
use crate::paths::PathChoice;
use crate::peering::NodePeering;

mod error;
mod index;
mod nodes;

/// The API's default for `timeoutSeconds`.
const AFFINITY_SECONDS_DEFAULT: u32 = 10_800;
/// Marks a Service that another proxy handles.
const PROXY_NAME_LABEL: &str = "service.kubernetes.io/service-proxy-name";

/// Namespace and name.
pub type ObjectName = (String, String);

/// The cached Services, EndpointSlices and Nodes.
#[derive(Debug, Default)]
pub struct NetworkCache {
    services: BTreeMap<ObjectName, ServiceInfo>,
    slices: BTreeMap<ObjectName, EndpointSliceInfo>,
    nodes: BTreeMap<ObjectName, NodeNetworkInfo>,
    /// For each watch that is being relisted, the objects received so far.
    relisted: BTreeMap<NodeWatchKind, BTreeSet<ObjectName>>,
    synced: BTreeSet<NodeWatchKind>,
    index: ServiceIndex,
    forwarders: Forwarders,
    custom_records: CustomRecords,
    has_ipv6: bool,
    /// The pod CIDRs of the whole cluster. Empty until they are set.
    pub(crate) cluster_cidrs: Vec<Cidr>,
    /// The path to each other host, by the gateway address of its pods.
    pub(crate) path_choices: BTreeMap<Ipv4Addr, PathChoice>,
}

/// The fields of a Service that DNS and proxying need.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceInfo {
    /// One per IP family, primary first. Empty for headless and ExternalName Services.
    pub cluster_ips: Vec<IpAddr>,
    pub external_name: Option<String>,
    pub ports: Vec<ServicePortInfo>,
    /// `externalIPs` and the load balancer's addresses.
    pub external_addresses: BTreeSet<IpAddr>,
    /// If `loadBalancerSourceRanges` is set, the load balancer's addresses and the allowed ranges.
    pub source_ranges: Option<(BTreeSet<IpAddr>, Vec<Cidr>)>,
    /// The node that announces the load balancer's addresses on the local network (with ARP or NDP), and those
    /// addresses.
    pub announced: Option<(String, BTreeSet<IpAddr>)>,
    /// The `healthCheckNodePort`.
    pub health_port: Option<u16>,
    pub affinity: SessionAffinity,
    pub internal_policy: TrafficPolicy,
    pub external_policy: TrafficPolicy,
    pub publish_not_ready: bool,
    /// The endpoints need to know which external address the client used. Only the node that translates the address
    /// knows it, so no node may translate it to an endpoint on another node.
    pub needs_original_destination: bool,
    /// The Service has `PROXY_NAME_LABEL` or `HEADLESS_LABEL`, so kactor serves only its DNS records.
    pub is_dns_only: bool,
}

impl ServiceInfo {
    pub fn is_headless(&self) -> bool {
        self.cluster_ips.is_empty() && self.external_name.is_none()
    }

    pub fn cluster_ip(&self, family: IpFamily) -> Option<IpAddr> {
        self.cluster_ips.iter().copied().find(|it| family.contains(*it))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServicePortInfo {
    /// Empty for an unnamed port.
    pub name: String,
    pub protocol: Protocol,
    pub port: u16,
    pub node_port: Option<u16>,
}

/// A Service's `sessionAffinity`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum SessionAffinity {
    #[default]
    None,
    /// A client keeps its endpoint for this long after its last new connection.
    ClientIp { seconds: u32 },
}

/// A Service's internal or external traffic policy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum TrafficPolicy {
    #[default]
    Cluster,
    /// Only endpoints on this node.
    Local,
}

/// The relevant fields of an EndpointSlice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndpointSliceInfo {
    pub service: ObjectName,
    /// The IP family of all its endpoints.
    pub family: IpFamily,
    pub ports: Vec<SlicePort>,
    pub endpoints: Vec<EndpointInfo>,
    /// The slice has `HEADLESS_LABEL`. kube-proxy does not watch such slices.
    pub is_dns_only: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlicePort {
    pub name: String,
    pub protocol: Protocol,
    pub port: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct EndpointInfo {
    pub address: IpAddr,
    pub hostname: Option<String>,
    pub node: Option<String>,
    pub ready: bool,
    pub serving: bool,
    pub terminating: bool,
    /// The endpoint's topology `hints`.
    pub for_nodes: Vec<String>,
    pub for_zones: Vec<String>,
}

/// The network-related fields of a Node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeNetworkInfo {
    /// The IPv4 CIDR, followed in a dual-stack cluster by the IPv6 CIDR.
    pub pod_cidrs: Vec<Cidr>,
    /// The node's `InternalIP` addresses of both families, in their original order.
    pub addresses: Vec<IpAddr>,
    /// Empty if the node has no zone label.
    pub zone: String,
    /// The node's public key, if it encrypts pod traffic.
    pub public_key: Option<String>,
    pub peering: NodePeering,
    /// Whether the cluster is a trial of a restore. Only the host's own Node says so.
    pub is_in_trial: bool,
    /// Whether the node is cordoned or shutting down, and has not failed. A summary says so with `spec.unschedulable`.
    pub is_draining: bool,
}

impl NetworkCache {
    /// Creates the cache for a dual-stack cluster.
    pub fn dual_stack() -> Self {
        Self { has_ipv6: true, ..Self::default() }
    }

    /// Starts a relist of one kind. `finish_relist` removes the objects that were not received since.
    pub fn begin_relist(&mut self, watch_kind: NodeWatchKind) {
        self.relisted.insert(watch_kind, BTreeSet::new());
    }

    /// Adds, replaces or removes an object. An object that fails to parse is removed and returns an error.
    pub fn apply_change(
        &mut self,
        watch_kind: NodeWatchKind,
        name: ObjectName,
        object: Option<&Value>,
    ) -> Result<(), ObjectChangeError> {
        if let Some(listed) = self.relisted.get_mut(&watch_kind) {
            if object.is_some() {
                listed.insert(name.clone());
            } else {
                listed.remove(&name);
            }
        }
        let add_context = |source| {
            let (namespace, name) = name.clone();
            ObjectChangeError::InvalidObject { namespace, name, source }
        };
        match watch_kind {
            NodeWatchKind::Services => {
                let parsed = object.map_or(Ok(None), parse_service).map_err(add_context);
                let is_served = |it: &ServiceInfo| {
                    self.has_ipv6 || it.cluster_ips.first().is_none_or(IpAddr::is_ipv4)
                };
                let parsed = parsed.map(|it| it.filter(is_served));
                let is_kube_dns = name.0 == "kube-system" && name.1 == "kube-dns";
                store_parsed(parsed, |it| self.put_service(name, it))?;
                object.filter(|_| is_kube_dns).map_or(Ok(()), |it| self.read_forwarders(it))
            }
            NodeWatchKind::EndpointSlices => {
                let parsed =
                    object.map_or(Ok(None), |it| parse_slice(&name.0, it)).map_err(add_context);
                let parsed =
                    parsed.map(|it| it.filter(|it| self.has_ipv6 || it.family == IpFamily::V4));
                store_parsed(parsed, |it| self.put_slice(name, it))
            }
            NodeWatchKind::Nodes => {
                store_parsed(object.map_or(Ok(None), parse_node).map_err(add_context), |it| {
                    self.nodes.remove(&name);
                    self.nodes.extend(it.map(|it| (name, it)));
                })
            }
            NodeWatchKind::Pods | NodeWatchKind::Volumes | NodeWatchKind::Policies => Ok(()),
        }
    }

    /// An invalid annotation keeps the previous forwarders, so that a typo does not leak a stub domain's queries to
    /// other servers.
    fn read_forwarders(&mut self, service: &Value) -> Result<(), ObjectChangeError> {
        let annotation = forwarders::ANNOTATION;
        let text = service["metadata"]["annotations"][annotation].as_str().unwrap_or("{}");
        self.forwarders = Forwarders::parse(text)
            .map_err(|source| ObjectChangeError::InvalidForwarders { source })?;
        self.read_custom_records(service)
    }

    fn read_custom_records(&mut self, service: &Value) -> Result<(), ObjectChangeError> {
        let annotation = custom_records::ANNOTATION;
        let text = service["metadata"]["annotations"][annotation].as_str().unwrap_or("{}");
        self.custom_records = serde_json::from_str(text)
            .map_err(|source| ObjectChangeError::InvalidCustomRecords { source })?;
        Ok(())
    }

    pub fn custom_records(&self) -> &CustomRecords {
        &self.custom_records
    }

    pub fn forwarders(&self) -> &Forwarders {
        &self.forwarders
    }

    fn put_service(&mut self, name: ObjectName, service: Option<ServiceInfo>) {
        if self.services.get(&name) == service.as_ref() {
            return;
        }
        if let Some(old) = self.services.remove(&name) {
            self.index.remove_service(&name, &old);
        }
        if let Some(new) = service {
            self.index.add_service(&name, &new);
            self.services.insert(name, new);
        }
    }

    fn put_slice(&mut self, name: ObjectName, slice: Option<EndpointSliceInfo>) {
        if self.slices.get(&name) == slice.as_ref() {
            return;
        }
        if let Some(old) = self.slices.remove(&name) {
            self.index.remove_slice(&name, &old);
        }
        if let Some(new) = slice {
            self.index.add_slice(&name, &new);
            self.slices.insert(name, new);
        }
    }

    /// Returns the Services that changed since the last call.
    pub fn take_dirty(&mut self) -> DirtyServices {
        std::mem::replace(&mut self.index.dirty, DirtyServices::Only(BTreeSet::new()))
    }

    /// Finishes a relist, removing the objects that were not received since `begin_relist`.
    pub fn finish_relist(&mut self, watch_kind: NodeWatchKind) {
        self.synced.insert(watch_kind);
        let Some(listed) = self.relisted.remove(&watch_kind) else { return };
        match watch_kind {
            NodeWatchKind::Services => {
                names_not_listed(&self.services, &listed)
                    .into_iter()
                    .for_each(|it| self.put_service(it, None));
            }
            NodeWatchKind::EndpointSlices => {
                names_not_listed(&self.slices, &listed)
                    .into_iter()
                    .for_each(|it| self.put_slice(it, None));
            }
            NodeWatchKind::Nodes => self.nodes.retain(|it, _| listed.contains(it)),
            NodeWatchKind::Pods | NodeWatchKind::Volumes | NodeWatchKind::Policies => {}
        }
    }

    /// Returns whether Services and EndpointSlices are synced. Rules built from an incomplete cache would break working
    /// connections.
    pub fn is_synced(&self) -> bool {
        self.synced.contains(&NodeWatchKind::Services)
            && self.synced.contains(&NodeWatchKind::EndpointSlices)
    }

    /// Returns whether Nodes are synced. Until then, routes from an earlier run may still be needed.
    pub fn are_nodes_synced(&self) -> bool {
        self.synced.contains(&NodeWatchKind::Nodes)
            && !self.relisted.contains_key(&NodeWatchKind::Nodes)
    }

    pub fn node_networks(&self) -> impl Iterator<Item = (&str, &NodeNetworkInfo)> {
        self.nodes.iter().map(|(key, node)| (key.1.as_str(), node))
    }

    /// Returns a node's zone, or an empty string if it has none.
    pub fn zone_of(&self, node: &str) -> &str {
        let entry = self.nodes.iter().find(|(key, _)| key.1 == node);
        entry.map_or("", |(_, it)| it.zone.as_str())
    }

    pub fn services(&self) -> impl Iterator<Item = (&ObjectName, &ServiceInfo)> {
        self.services.iter()
    }

    pub fn service(&self, namespace: &str, name: &str) -> Option<&ServiceInfo> {
        self.services.get(&(namespace.to_owned(), name.to_owned()))
    }

    /// Returns the Services in one namespace.
    pub fn services_in<'a>(
        &'a self,
        namespace: &'a str,
    ) -> impl Iterator<Item = (&'a ObjectName, &'a ServiceInfo)> {
        let range = self.services.range((namespace.to_owned(), String::new())..);
        range.take_while(move |(key, _)| key.0 == namespace)
    }

    /// Returns the Services that have `address` as a cluster IP or an endpoint. May contain duplicates.
    pub fn services_with_address(
        &self,
        address: IpAddr,
    ) -> impl Iterator<Item = (&ObjectName, &ServiceInfo)> {
        let names = self.index.addresses.get(&address).into_iter().flatten();
        names.filter_map(|it| self.services.get_key_value(&**it))
    }

    /// Returns the Services that have an announcing node or a health check node port.
    pub fn load_balancers(&self) -> impl Iterator<Item = (&ObjectName, &ServiceInfo)> {
        self.index.load_balancers.iter().map(|it| (it, &self.services[it]))
    }

    pub fn slices(&self) -> impl Iterator<Item = &EndpointSliceInfo> {
        self.slices.values()
    }

    /// Returns a Service's slices, ordered by name.
    pub fn slices_of<'a>(
        &'a self,
        service: &'a ObjectName,
    ) -> impl Iterator<Item = &'a EndpointSliceInfo> {
        self.index.slices.get(service).into_iter().flatten().map(|it| &self.slices[it])
    }

    /// Returns the slices of one IP family to which a Service's traffic is proxied.
    pub(crate) fn proxied_slices_of<'a>(
        &'a self,
        service: &'a ObjectName,
        family: IpFamily,
    ) -> impl Iterator<Item = &'a EndpointSliceInfo> {
        self.slices_of(service).filter(move |it| it.family == family && !it.is_dns_only)
    }

    /// Returns the pod CIDRs of all nodes in one IP family.
    pub fn pod_cidrs_in(&self, family: IpFamily) -> BTreeSet<Cidr> {
        let cidrs = self.nodes.values().flat_map(|node| {
            node.pod_cidrs.iter().copied().filter(move |it| self.may_have_pod_cidr(node, *it))
        });
        cidrs.filter(|it| it.family() == family).collect()
    }

    /// A kubelet can register its Node with any pod CIDR, and must not attract the traffic to other networks.
    pub fn may_have_pod_cidr(&self, node: &NodeNetworkInfo, cidr: Cidr) -> bool {
        let covers = |it: &Cidr| it.overlaps(cidr) && it.prefix_len() <= cidr.prefix_len();
        node.peering.is_kactor_host
            || self.cluster_cidrs.is_empty()
            || self.cluster_cidrs.iter().any(covers)
    }
}

/// Stores the parsed object, or `None` if parsing failed, and passes the error on.
fn store_parsed<T>(
    parsed: Result<Option<T>, ObjectChangeError>,
    store: impl FnOnce(Option<T>),
) -> Result<(), ObjectChangeError> {
    let (object, result) = match parsed {
        Ok(object) => (object, Ok(())),
        Err(error) => (None, Err(error)),
    };
    store(object);
    result
}

fn names_not_listed<T>(
    objects: &BTreeMap<ObjectName, T>,
    listed: &BTreeSet<ObjectName>,
) -> Vec<ObjectName> {
    objects.keys().filter(|it| !listed.contains(*it)).cloned().collect()
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", default)]
struct ServiceObject {
    metadata: ServiceMetadata,
    spec: ServiceSpec,
    status: ServiceStatus,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct ServiceMetadata {
    name: String,
    namespace: String,
    labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", default)]
struct ServiceSpec {
    r#type: String,
    #[serde(rename = "clusterIP")]
    cluster_ip: String,
    #[serde(rename = "clusterIPs")]
    cluster_ips: Vec<String>,
    external_name: String,
    #[serde(rename = "externalIPs")]
    external_ips: Vec<String>,
    session_affinity: String,
    session_affinity_config: Value,
    internal_traffic_policy: String,
    external_traffic_policy: String,
    publish_not_ready_addresses: bool,
    load_balancer_source_ranges: Vec<String>,
    health_check_node_port: u16,
    ports: Vec<PortObject>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", default)]
struct ServiceStatus {
    load_balancer: LoadBalancerStatus,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct LoadBalancerStatus {
    ingress: Vec<LoadBalancerIngress>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", default)]
struct LoadBalancerIngress {
    ip: String,
    ip_mode: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PortObject {
    name: Option<String>,
    protocol: Option<String>,
    port: Option<u16>,
    node_port: Option<u16>,
}

fn parse_service(object: &Value) -> Result<Option<ServiceInfo>, ObjectParseError> {
    let ServiceObject { mut metadata, spec, status } = Deserialize::deserialize(object)?;
    let policy =
        |text: &str| if text == "Local" { TrafficPolicy::Local } else { TrafficPolicy::Cluster };
    let is_dns_only =
        [PROXY_NAME_LABEL, HEADLESS_LABEL].iter().any(|it| metadata.labels.contains_key(*it));
    // A Gateway may be limited to the ingress's virtual IP.
    let is_ingress = (metadata.namespace.as_str(), metadata.name.as_str())
        == ("kube-system", "kactor-ingress")
        && spec.external_traffic_policy == "Local";
    let is_external_name = spec.r#type == "ExternalName";
    let cluster_ip_strings =
        if spec.cluster_ips.is_empty() { vec![spec.cluster_ip] } else { spec.cluster_ips };
    let mut out = ServiceInfo {
        cluster_ips: cluster_ip_strings
            .iter()
            .filter(|_| !is_external_name)
            .filter_map(|it| it.parse().ok())
            .collect(),
        external_name: is_external_name.then_some(spec.external_name),
        affinity: match spec.session_affinity.as_str() {
            "ClientIP" => {
                let timeout = spec.session_affinity_config["clientIP"]["timeoutSeconds"].as_u64();
                let timeout = timeout.and_then(|it| u32::try_from(it).ok()).filter(|it| *it > 0);
                SessionAffinity::ClientIp { seconds: timeout.unwrap_or(AFFINITY_SECONDS_DEFAULT) }
            }
            _ => SessionAffinity::None,
        },
        internal_policy: policy(&spec.internal_traffic_policy),
        external_policy: policy(&spec.external_traffic_policy),
        publish_not_ready: spec.publish_not_ready_addresses,
        health_port: Some(spec.health_check_node_port).filter(|it| *it != 0 && !is_dns_only),
        is_dns_only,
        needs_original_destination: is_ingress
            || metadata.annotations.contains_key(GATEWAY_ANNOTATION),
        ..ServiceInfo::default()
    };
    // With `ipMode: Proxy`, traffic must go through the load balancer, so nodes do not intercept the address.
    let ingress = status.load_balancer.ingress.iter().filter(|it| it.ip_mode != "Proxy");
    let load_balancer_ips: BTreeSet<IpAddr> = ingress.filter_map(|it| it.ip.parse().ok()).collect();
    let externals = spec.external_ips.iter().filter_map(|it| it.parse().ok());
    out.external_addresses = externals.chain(load_balancer_ips.iter().copied()).collect();
    let announcer = metadata.annotations.remove(ANNOUNCED_BY_ANNOTATION);
    out.announced = announcer.map(|it| (it, load_balancer_ips.clone()));
    let ranges = spec.load_balancer_source_ranges;
    if !ranges.is_empty() && !load_balancer_ips.is_empty() {
        let ranges = ranges.iter().filter_map(|it| it.trim().parse().ok()).collect();
        out.source_ranges = Some((load_balancer_ips, ranges));
    }
    for port in spec.ports {
        out.ports.push(ServicePortInfo {
            name: port.name.unwrap_or_default(),
            protocol: parse_protocol(port.protocol.as_deref())?,
            port: port.port.ok_or(ObjectParseError::NoPortNumber)?,
            node_port: port.node_port.filter(|it| *it != 0),
        });
    }
    Ok(Some(out))
}

fn parse_protocol(text: Option<&str>) -> Result<Protocol, ObjectParseError> {
    let text = text.unwrap_or_default();
    Protocol::parse(text)
        .ok_or_else(|| ObjectParseError::UnknownProtocol { protocol: text.to_owned() })
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", default)]
struct SliceObject {
    metadata: SliceMetadata,
    address_type: String,
    endpoints: Option<Vec<EndpointObject>>,
    ports: Option<Vec<PortObject>>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct SliceMetadata {
    labels: BTreeMap<String, String>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", default)]
struct EndpointObject {
    addresses: Vec<String>,
    conditions: EndpointConditions,
    hostname: Option<String>,
    node_name: Option<String>,
    hints: Option<EndpointHints>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", default)]
struct EndpointHints {
    for_nodes: Option<Vec<EndpointHint>>,
    for_zones: Option<Vec<EndpointHint>>,
}

#[derive(Deserialize)]
struct EndpointHint {
    name: String,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct EndpointConditions {
    ready: Option<bool>,
    serving: Option<bool>,
    terminating: Option<bool>,
}

fn parse_slice(
    namespace: &str,
    object: &Value,
) -> Result<Option<EndpointSliceInfo>, ObjectParseError> {
    let object: SliceObject = Deserialize::deserialize(object)?;
    let Some(service) = object.metadata.labels.get("kubernetes.io/service-name") else {
        return Ok(None); // The slice belongs to no Service.
    };
    let Some(family) = IpFamily::BOTH.into_iter().find(|it| it.to_string() == object.address_type)
    else {
        return Ok(None);
    };
    let mut ports = Vec::new();
    for port in object.ports.unwrap_or_default() {
        let protocol = parse_protocol(port.protocol.as_deref())?;
        // A missing number means "all ports", which only custom consumers support.
        let Some(number) = port.port else { continue };
        ports.push(SlicePort { name: port.name.unwrap_or_default(), protocol, port: number });
    }
    let endpoints = object.endpoints.unwrap_or_default();
    let endpoints = endpoints
        .into_iter()
        .filter_map(parse_endpoint)
        .filter(|it| family.contains(it.address))
        .collect();
    Ok(Some(EndpointSliceInfo {
        service: (namespace.to_owned(), service.clone()),
        family,
        ports,
        endpoints,
        is_dns_only: object.metadata.labels.contains_key(HEADLESS_LABEL),
    }))
}

/// As the API defines, `ready` defaults to true and `serving` defaults to `ready`.
fn parse_endpoint(object: EndpointObject) -> Option<EndpointInfo> {
    let ready = object.conditions.ready.unwrap_or(true);
    let hints = object.hints.unwrap_or_default();
    let names = |hints_list: Option<Vec<EndpointHint>>| {
        hints_list.into_iter().flatten().map(|it| it.name).collect()
    };
    Some(EndpointInfo {
        address: object.addresses.first()?.parse().ok()?,
        hostname: object.hostname.filter(|it| !it.is_empty()),
        node: object.node_name,
        ready,
        serving: object.conditions.serving.unwrap_or(ready),
        terminating: object.conditions.terminating.unwrap_or(false),
        for_nodes: names(hints.for_nodes),
        for_zones: names(hints.for_zones),
    })
}

#[cfg(test)]
mod tests;
