//! The services, endpoints and nodes that this host knows of: what rules, DNS answers and environments are made of.
//!
//! Pure. Reads the few fields that matter out of the API's JSON and keeps nothing else. A service with a field that
//! cannot be read is left out with a reason instead of half served. What is of IPv6 is skipped, unless the cluster is dual-stack.
//!
//! Reference: kubernetes pkg/proxy/endpointslicecache.go and topology.go.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use kactor_protocol::node::{ANNOUNCED_BY_ANNOTATION, Feed};
use serde::Deserialize;
use serde_json::Value;

use self::index::Index;
pub use self::index::Touched;
use crate::cidr::{Cidr, Family};
use crate::dns::forwarders::{self, Forwarders};
use crate::encryption::KEY_ANNOTATION;
use crate::ipam::Protocol;

mod index;

/// What the API fills in for `timeoutSeconds`.
const AFFINITY_SECONDS_DEFAULT: u32 = 10_800;

/// Namespace and name.
pub type ObjectName = (String, String);

/// What is known now.
#[derive(Debug, Default)]
pub struct View {
    services: BTreeMap<ObjectName, Service>,
    slices: BTreeMap<ObjectName, Slice>,
    nodes: BTreeMap<ObjectName, NodeNetwork>,
    /// Feeds that come anew, with what was named so far.
    anew: BTreeMap<Feed, BTreeSet<ObjectName>>,
    complete: BTreeSet<Feed>,
    index: Index,
    forwarders: Forwarders,
    has_ipv6: bool,
}

/// How a service's name is answered and where its traffic goes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Service {
    /// One of each of its families, the first one first; none for headless services and external names.
    pub cluster_ips: Vec<IpAddr>,
    pub external_name: Option<String>,
    pub ports: Vec<ServicePort>,
    /// `externalIPs` and the load balancer's addresses.
    pub external_addresses: BTreeSet<IpAddr>,
    /// The load balancer's addresses among them, if not everybody may use these, and who may
    /// (`loadBalancerSourceRanges`).
    pub guarded: Option<(BTreeSet<IpAddr>, Vec<Cidr>)>,
    /// The node that answers for the load balancer's addresses, and these.
    pub announced: Option<(String, BTreeSet<IpAddr>)>,
    /// Where every node says how many ready endpoints it has.
    pub health_port: Option<u16>,
    pub affinity: Affinity,
    pub internal_policy: TrafficPolicy,
    pub external_policy: TrafficPolicy,
    pub publish_not_ready: bool,
    /// Another program leads it (`service.kubernetes.io/service-proxy-name`): here it has only its names.
    pub has_other_proxy: bool,
}

impl Service {
    pub fn is_headless(&self) -> bool {
        self.cluster_ips.is_empty() && self.external_name.is_none()
    }

    pub fn cluster_ip(&self, family: Family) -> Option<IpAddr> {
        self.cluster_ips.iter().copied().find(|it| family.has(*it))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServicePort {
    /// Empty if the port has none.
    pub name: String,
    pub protocol: Protocol,
    pub port: u16,
    pub node_port: Option<u16>,
}

/// Whether one client always meets the same endpoint.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Affinity {
    #[default]
    None,
    /// For so long after the last connection that it began.
    ClientIp { seconds: u32 },
}

/// Which endpoints serve.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum TrafficPolicy {
    #[default]
    Cluster,
    /// Those of this node.
    Local,
}

/// One EndpointSlice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Slice {
    pub service: ObjectName,
    /// Of all its endpoints.
    pub family: Family,
    pub ports: Vec<SlicePort>,
    pub endpoints: Vec<Endpoint>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlicePort {
    pub name: String,
    pub protocol: Protocol,
    pub port: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Endpoint {
    pub address: IpAddr,
    pub hostname: Option<String>,
    pub node: Option<String>,
    pub ready: bool,
    pub serving: bool,
    pub terminating: bool,
    /// Nodes and zones that it is meant for (`hints`).
    pub for_nodes: Vec<String>,
    pub for_zones: Vec<String>,
}

/// Where another node's pods are.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeNetwork {
    /// That of IPv4, then in a dual-stack cluster that of IPv6.
    pub pod_cidrs: Vec<Cidr>,
    /// What other nodes reach the host by, of both families, in the node's own order.
    pub addresses: Vec<IpAddr>,
    /// Empty if it is in none.
    pub zone: String,
    /// Its public key, if it encrypts.
    pub key: Option<String>,
}

impl View {
    /// That of a cluster with both families.
    pub fn dual_stack() -> Self {
        Self { has_ipv6: true, ..Self::default() }
    }

    /// From here on what is named counts, until `complete`.
    pub fn begin(&mut self, feed: Feed) {
        self.anew.insert(feed, BTreeSet::new());
    }

    /// The object has this state now. `Err` names what cannot be read; the object counts as absent then.
    pub fn change(
        &mut self,
        feed: Feed,
        name: ObjectName,
        object: Option<&Value>,
    ) -> Result<(), String> {
        if let Some(named) = self.anew.get_mut(&feed) {
            if object.is_some() {
                named.insert(name.clone());
            } else {
                named.remove(&name);
            }
        }
        let failed = |why| format!("{}/{}: {why}", name.0, name.1);
        match feed {
            Feed::Services => {
                let read = object.map_or(Ok(None), service).map_err(failed);
                let is_served = |it: &Service| {
                    self.has_ipv6 || it.cluster_ips.first().is_none_or(IpAddr::is_ipv4)
                };
                let read = read.map(|it| it.filter(is_served));
                let is_dns = name.0 == "kube-system" && name.1 == "kube-dns";
                put(read, |it| self.put_service(name, it))?;
                object.filter(|_| is_dns).map_or(Ok(()), |it| self.read_forwarders(it))
            }
            Feed::EndpointSlices => {
                let read = object.map_or(Ok(None), |it| slice(&name.0, it)).map_err(failed);
                let read = read.map(|it| it.filter(|it| self.has_ipv6 || it.family == Family::V4));
                put(read, |it| self.put_slice(name, it))
            }
            Feed::Nodes => put(object.map_or(Ok(None), node).map_err(failed), |it| {
                self.nodes.remove(&name);
                self.nodes.extend(it.map(|it| (name, it)));
            }),
            Feed::Pods | Feed::Volumes | Feed::Policies => Ok(()),
        }
    }

    /// What cannot be read leaves them as they were: names of a stub domain shall not go to strangers by a slip.
    fn read_forwarders(&mut self, service: &Value) -> Result<(), String> {
        let annotation = forwarders::ANNOTATION;
        let text = service["metadata"]["annotations"][annotation].as_str().unwrap_or("{}");
        let failed = |why| format!("annotation {annotation} of kube-system/kube-dns: {why}");
        self.forwarders = Forwarders::parse(text).map_err(failed)?;
        Ok(())
    }

    pub fn forwarders(&self) -> &Forwarders {
        &self.forwarders
    }

    fn put_service(&mut self, name: ObjectName, service: Option<Service>) {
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

    fn put_slice(&mut self, name: ObjectName, slice: Option<Slice>) {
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

    /// The services that changed since this was last asked.
    pub fn take_touched(&mut self) -> Touched {
        std::mem::replace(&mut self.index.touched, Touched::Only(BTreeSet::new()))
    }

    /// What was not named since `begin` is gone.
    pub fn complete(&mut self, feed: Feed) {
        self.complete.insert(feed);
        let Some(named) = self.anew.remove(&feed) else { return };
        match feed {
            Feed::Services => {
                unnamed(&self.services, &named)
                    .into_iter()
                    .for_each(|it| self.put_service(it, None));
            }
            Feed::EndpointSlices => {
                unnamed(&self.slices, &named).into_iter().for_each(|it| self.put_slice(it, None));
            }
            Feed::Nodes => self.nodes.retain(|it, _| named.contains(it)),
            Feed::Pods | Feed::Volumes | Feed::Policies => {}
        }
    }

    /// True once services and endpoints are all here: rules made earlier would cut off what works.
    pub fn is_complete(&self) -> bool {
        self.complete.contains(&Feed::Services) && self.complete.contains(&Feed::EndpointSlices)
    }

    /// True once every node was named: until then a way of an earlier run may still be wanted.
    pub fn has_all_nodes(&self) -> bool {
        self.complete.contains(&Feed::Nodes) && !self.anew.contains_key(&Feed::Nodes)
    }

    pub fn node_networks(&self) -> impl Iterator<Item = (&str, &NodeNetwork)> {
        self.nodes.iter().map(|(at, node)| (at.1.as_str(), node))
    }

    /// The zone of a node; empty if it is in none.
    pub fn zone_of(&self, node: &str) -> &str {
        let found = self.nodes.iter().find(|(at, _)| at.1 == node);
        found.map_or("", |(_, it)| it.zone.as_str())
    }

    pub fn services(&self) -> impl Iterator<Item = (&ObjectName, &Service)> {
        self.services.iter()
    }

    pub fn service(&self, namespace: &str, name: &str) -> Option<&Service> {
        self.services.get(&(namespace.to_owned(), name.to_owned()))
    }

    /// The services of one namespace.
    pub fn services_in<'a>(
        &'a self,
        namespace: &'a str,
    ) -> impl Iterator<Item = (&'a ObjectName, &'a Service)> {
        let from = self.services.range((namespace.to_owned(), String::new())..);
        from.take_while(move |(at, _)| at.0 == namespace)
    }

    /// The services that have the address, as their own or an endpoint's; some of them more than once.
    pub fn services_with(&self, address: IpAddr) -> impl Iterator<Item = (&ObjectName, &Service)> {
        let names = self.index.addresses.get(&address).into_iter().flatten();
        names.filter_map(|it| self.services.get_key_value(&**it))
    }

    /// `services_with` an address of IPv4.
    pub fn services_at(&self, address: Ipv4Addr) -> impl Iterator<Item = (&ObjectName, &Service)> {
        self.services_with(address.into())
    }

    /// The services that are announced or have a health check.
    pub fn balancers(&self) -> impl Iterator<Item = (&ObjectName, &Service)> {
        self.index.balancers.iter().map(|it| (it, &self.services[it]))
    }

    pub fn slices(&self) -> impl Iterator<Item = &Slice> {
        self.slices.values()
    }

    /// All slices, grouped by their service.
    pub fn slices_by_service(&self) -> BTreeMap<&ObjectName, Vec<&Slice>> {
        self.index.slices.keys().map(|it| (it, self.slices_of(it).collect())).collect()
    }

    /// The slices of a service, by name.
    pub fn slices_of<'a>(&'a self, service: &'a ObjectName) -> impl Iterator<Item = &'a Slice> {
        self.index.slices.get(service).into_iter().flatten().map(|it| &self.slices[it])
    }

    /// The pod networks of all nodes in one family, without doubles.
    pub fn pod_cidrs_in(&self, family: Family) -> BTreeSet<Cidr> {
        let all = self.nodes.values().flat_map(|it| it.pod_cidrs.iter().copied());
        all.filter(|it| it.family() == family).collect()
    }

    /// `pod_cidrs_in` IPv4.
    pub fn pod_cidrs(&self) -> BTreeSet<Cidr> {
        self.pod_cidrs_in(Family::V4)
    }
}

/// What cannot be read is put as absent.
fn put<T>(read: Result<Option<T>, String>, into: impl FnOnce(Option<T>)) -> Result<(), String> {
    let told = read.as_ref().map(|_| ()).map_err(String::clone);
    into(read.unwrap_or_default());
    told
}

fn unnamed<T>(all: &BTreeMap<ObjectName, T>, named: &BTreeSet<ObjectName>) -> Vec<ObjectName> {
    all.keys().filter(|it| !named.contains(*it)).cloned().collect()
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
    load_balancer: LoadBalancer,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct LoadBalancer {
    ingress: Vec<Ingress>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", default)]
struct Ingress {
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

fn service(object: &Value) -> Result<Option<Service>, String> {
    let ServiceObject { mut metadata, spec, status } =
        Deserialize::deserialize(object).map_err(|it: serde_json::Error| it.to_string())?;
    let policy =
        |text: &str| if text == "Local" { TrafficPolicy::Local } else { TrafficPolicy::Cluster };
    let has_other_proxy = metadata.labels.contains_key("service.kubernetes.io/service-proxy-name");
    let is_external_name = spec.r#type == "ExternalName";
    let texts = if spec.cluster_ips.is_empty() { vec![spec.cluster_ip] } else { spec.cluster_ips };
    let mut out = Service {
        cluster_ips: texts
            .iter()
            .filter(|_| !is_external_name)
            .filter_map(|it| it.parse().ok())
            .collect(),
        external_name: is_external_name.then_some(spec.external_name),
        affinity: match spec.session_affinity.as_str() {
            "ClientIP" => {
                let said = spec.session_affinity_config["clientIP"]["timeoutSeconds"].as_u64();
                let said = said.and_then(|it| u32::try_from(it).ok()).filter(|it| *it > 0);
                Affinity::ClientIp { seconds: said.unwrap_or(AFFINITY_SECONDS_DEFAULT) }
            }
            _ => Affinity::None,
        },
        internal_policy: policy(&spec.internal_traffic_policy),
        external_policy: policy(&spec.external_traffic_policy),
        publish_not_ready: spec.publish_not_ready_addresses,
        health_port: Some(spec.health_check_node_port).filter(|it| *it != 0 && !has_other_proxy),
        has_other_proxy,
        ..Service::default()
    };
    // `Proxy`: the load balancer wants to see this traffic too, so nodes leave the address alone.
    let ingress = status.load_balancer.ingress.iter().filter(|it| it.ip_mode != "Proxy");
    let balanced: BTreeSet<IpAddr> = ingress.filter_map(|it| it.ip.parse().ok()).collect();
    let externals = spec.external_ips.iter().filter_map(|it| it.parse().ok());
    out.external_addresses = externals.chain(balanced.iter().copied()).collect();
    let announcer = metadata.annotations.remove(ANNOUNCED_BY_ANNOTATION);
    out.announced = announcer.map(|it| (it, balanced.clone()));
    let ranges = spec.load_balancer_source_ranges;
    if !ranges.is_empty() && !balanced.is_empty() {
        let ranges = ranges.iter().filter_map(|it| it.trim().parse().ok()).collect();
        out.guarded = Some((balanced, ranges));
    }
    for port in spec.ports {
        out.ports.push(ServicePort {
            name: port.name.unwrap_or_default(),
            protocol: protocol(port.protocol.as_deref())?,
            port: port.port.ok_or("a port has no number")?,
            node_port: port.node_port.filter(|it| *it != 0),
        });
    }
    Ok(Some(out))
}

fn protocol(text: Option<&str>) -> Result<Protocol, String> {
    let text = text.unwrap_or_default();
    Protocol::parse(text).ok_or_else(|| format!("the protocol `{text}` is not known"))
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
    conditions: Conditions,
    hostname: Option<String>,
    node_name: Option<String>,
    hints: Option<Hints>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", default)]
struct Hints {
    for_nodes: Option<Vec<Hint>>,
    for_zones: Option<Vec<Hint>>,
}

#[derive(Deserialize)]
struct Hint {
    name: String,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Conditions {
    ready: Option<bool>,
    serving: Option<bool>,
    terminating: Option<bool>,
}

fn slice(namespace: &str, object: &Value) -> Result<Option<Slice>, String> {
    let object: SliceObject =
        Deserialize::deserialize(object).map_err(|it: serde_json::Error| it.to_string())?;
    let Some(service) = object.metadata.labels.get("kubernetes.io/service-name") else {
        return Ok(None); // It belongs to no service, so nothing is sent to it.
    };
    let Some(family) = Family::BOTH.into_iter().find(|it| it.to_string() == object.address_type)
    else {
        return Ok(None);
    };
    let mut ports = Vec::new();
    for port in object.ports.unwrap_or_default() {
        let protocol = protocol(port.protocol.as_deref())?;
        // Without a number it means "all ports", which only custom consumers understand.
        let Some(number) = port.port else { continue };
        ports.push(SlicePort { name: port.name.unwrap_or_default(), protocol, port: number });
    }
    let endpoints = object.endpoints.unwrap_or_default();
    let endpoints =
        endpoints.into_iter().filter_map(endpoint).filter(|it| family.has(it.address)).collect();
    Ok(Some(Slice { service: (namespace.to_owned(), service.clone()), family, ports, endpoints }))
}

/// Absent conditions mean ready, and serving as ready, by the API's definition.
fn endpoint(object: EndpointObject) -> Option<Endpoint> {
    let ready = object.conditions.ready.unwrap_or(true);
    let hints = object.hints.unwrap_or_default();
    let names = |of: Option<Vec<Hint>>| of.into_iter().flatten().map(|it| it.name).collect();
    Some(Endpoint {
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

#[derive(Deserialize, Default)]
#[serde(default)]
struct NodeObject {
    metadata: NodeMetadata,
    spec: NodeSpec,
    status: NodeStatus,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct NodeMetadata {
    annotations: BTreeMap<String, String>,
    labels: BTreeMap<String, String>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct NodeStatus {
    addresses: Vec<NodeAddress>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct NodeAddress {
    r#type: String,
    address: String,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct NodeSpec {
    #[serde(rename = "podCIDR")]
    pod_cidr: String,
    #[serde(rename = "podCIDRs")]
    pod_cidrs: Vec<String>,
}

fn node(object: &Value) -> Result<Option<NodeNetwork>, String> {
    let NodeObject { mut metadata, spec, status } =
        Deserialize::deserialize(object).map_err(|it: serde_json::Error| it.to_string())?;
    let texts = if spec.pod_cidrs.is_empty() { vec![spec.pod_cidr] } else { spec.pod_cidrs };
    let pod_cidrs = texts.iter().filter_map(|it| it.parse().ok()).collect();
    let internal = status.addresses.iter().filter(|it| it.r#type == "InternalIP");
    let addresses = internal.filter_map(|it| it.address.parse().ok()).collect();
    let zone = metadata.labels.remove("topology.kubernetes.io/zone").unwrap_or_default();
    let key = metadata.annotations.remove(KEY_ANNOTATION);
    Ok(Some(NodeNetwork { pod_cidrs, addresses, zone, key }))
}

#[cfg(test)]
mod tests;
