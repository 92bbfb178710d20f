//! Computes the desired nftables rules from the cached Services and EndpointSlices: Service addresses, node ports, host
//! ports, masquerading and rejections.
//!
//! No IO. Each Service has a `RuleFragment`, and the local pods share one. `planner` stores the fragments and
//! determines what a change affects, and `nft` writes the result to the kernel. The semantics follow Kubernetes'
//! pkg/proxy/nftables and topology.go.
//!
//! A ruleset covers the IP family of its `RuleContext`. A dual-stack node computes one ruleset per family.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use kactor_model::components::{BuiltInComponent, DisabledComponents};

use self::planner::RulePlanner;
use crate::cache::{
    DirtyServices, EndpointInfo, EndpointSliceInfo, NetworkCache, ObjectName, ServiceInfo,
    ServicePortInfo, SessionAffinity, TrafficPolicy,
};
use crate::cidr::{Cidr, IpFamily};
use crate::conntrack::UdpFrontends;
use crate::ipam::{DEFAULT_NODE_PORTS, HostPortMapping, Protocol};
use crate::names::address_in_name;

mod budget;
pub mod planner;

/// Maximum number of endpoints per Service port. The kernel allows more, but more would not improve load balancing.
pub const ENDPOINTS_MAX: usize = 1000;

/// The node's fixed settings and its current pods. All addresses are of one IP family, except `dns_address`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuleContext {
    pub table: String,
    pub bridge: String,
    pub node_name: String,
    pub pod_cidr: Cidr,
    pub service_cidr: Cidr,
    /// A local address, so it is exempt from Service rules and never rejected.
    pub dns_address: Ipv4Addr,
    pub disabled: DisabledComponents,
    /// The node's pods with their host ports.
    pub pods: Vec<(IpAddr, Vec<HostPortMapping>)>,
}

/// The rules of a whole table, or a partial ruleset that omits some Services.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ruleset {
    pub table: String,
    pub bridge: String,
    pub pod_cidr: Cidr,
    pub service_cidr: Cidr,
    pub dns_address: Ipv4Addr,
    pub disabled: DisabledComponents,
    /// The cluster's pod CIDRs, which pods reach without masquerading. Empty with CNI plugins, which masquerade
    /// outgoing traffic themselves.
    pub pod_cidrs: BTreeSet<Cidr>,
    /// All load-balancing chains, by name.
    pub chains: BTreeMap<String, ServiceChain>,
    /// The chain for each Service address and port.
    pub addresses: BTreeMap<(IpAddr, Protocol, u16), String>,
    /// The chain for each port that is open on all host addresses except loopback.
    pub node_ports: BTreeMap<(Protocol, u16), String>,
    /// Host ports on specific addresses. They apply only if the host has the address.
    pub host_ports: BTreeMap<(IpAddr, Protocol, u16), String>,
    /// External addresses of Services without endpoints. Connections to them are rejected, because they would otherwise
    /// leave the cluster.
    pub rejected: BTreeSet<(IpAddr, Protocol, u16)>,
    /// Load balancer addresses that are restricted to source ranges.
    pub source_ranges: BTreeMap<(IpAddr, Protocol, u16), Vec<Cidr>>,
    /// The local pods, whose hairpin connections through a Service must be masqueraded.
    pub pods: BTreeSet<IpAddr>,
    /// The serving endpoints of each UDP frontend.
    pub udp_frontends: UdpFrontends,
    /// Number of Services that are left out because their rules exceed a limit.
    pub n_skipped: usize,
}

/// A chain that distributes connections over endpoints.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceChain {
    pub protocol: Protocol,
    /// Sorted. If empty, connections are dropped: endpoints exist, but the traffic policy excludes them.
    pub endpoints: Vec<SocketAddr>,
    pub affinity: SessionAffinity,
    pub source_nat: SourceNat,
    /// The chain for connections from this host and its pods, to which `externalTrafficPolicy` does not apply.
    pub internal_chain: Option<String>,
}

/// Which source address the endpoint sees.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourceNat {
    /// The client's address.
    Preserved,
    /// The host's address, so that replies return through this host. Local pods keep their source address.
    Masqueraded,
}

/// An address (`None` for every host address), protocol and port.
pub(crate) type FrontendKey = (Option<IpAddr>, Protocol, u16);

/// The rules contributed by one Service or by the local pods. The fields correspond to those of `Ruleset`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct RuleFragment {
    /// All frontends that this fragment uses, for detecting conflicts with other fragments.
    frontends: Vec<FrontendKey>,
    chains: Vec<(String, ServiceChain)>,
    addresses: Vec<((IpAddr, Protocol, u16), String)>,
    node_ports: Vec<((Protocol, u16), String)>,
    host_ports: Vec<((IpAddr, Protocol, u16), String)>,
    rejected: Vec<(IpAddr, Protocol, u16)>,
    source_ranges: Vec<((IpAddr, Protocol, u16), Vec<Cidr>)>,
    udp_frontends: UdpFrontends,
}

/// Computes the complete rules from the current cache.
pub fn plan(context: &RuleContext, cache: &NetworkCache) -> Ruleset {
    RulePlanner::default().update(context, cache, DirtyServices::All).after
}

/// A slice that has a Service port, and the port's number on its endpoints.
type PortSlice<'a> = (&'a EndpointSliceInfo, u16);

/// A Service that needs rules in one IP family.
struct ProxiedService<'a> {
    name: &'a ObjectName,
    service: &'a ServiceInfo,
    cluster_ip: IpAddr,
    /// By port name and protocol, so that a Service port does not cost a pass over all ports of all slices.
    slices: BTreeMap<(&'a str, Protocol), Vec<PortSlice<'a>>>,
}

impl<'a> ProxiedService<'a> {
    /// `None` for a Service that is deleted, headless, ExternalName, excluded by a label, or cluster DNS.
    fn find(context: &RuleContext, cache: &'a NetworkCache, name: &'a ObjectName) -> Option<Self> {
        let is_proxied = !context.disabled.contains(BuiltInComponent::ServiceProxy);
        let service = cache.service(&name.0, &name.1).filter(|it| is_proxied && !it.is_dns_only)?;
        let serves_dns = !context.disabled.contains(BuiltInComponent::Dns);
        let family = context.pod_cidr.family();
        let cluster_ip =
            service.cluster_ip(family).filter(|it| !serves_dns || *it != context.dns_address)?;
        let mut slices: BTreeMap<(&'a str, Protocol), Vec<PortSlice<'a>>> = BTreeMap::new();
        for slice in cache.proxied_slices_of(name, family).filter(|it| !it.endpoints.is_empty()) {
            for port in &slice.ports {
                let key = (port.name.as_str(), port.protocol);
                slices.entry(key).or_default().push((slice, port.port));
            }
        }
        Some(Self { name, service, cluster_ip, slices })
    }

    fn slices_of(&self, port: &'a ServicePortInfo) -> &[PortSlice<'a>] {
        self.slices.get(&(port.name.as_str(), port.protocol)).map_or(&[][..], Vec::as_slice)
    }
}

impl RuleFragment {
    fn for_service(
        context: &RuleContext,
        locality: NodeLocality<'_>,
        proxied: &ProxiedService<'_>,
    ) -> Self {
        let mut fragment = Self::default();
        let (name, service, cluster_ip) = (proxied.name, proxied.service, proxied.cluster_ip);
        let external_ips: Vec<IpAddr> =
            filter_family(IpFamily::of(cluster_ip), &service.external_addresses).collect();
        let source_ranges = source_ranges(service, IpFamily::of(cluster_ip));
        for port in &service.ports {
            let slices = proxied.slices_of(port);
            let addresses = external_ips.iter().copied().chain([cluster_ip]);
            let frontends = addresses.map(|it| (Some(it), port.port));
            let serving = Arc::new(match port.protocol {
                Protocol::Udp => endpoint_addresses(slices, |it| it.serving),
                _ => BTreeSet::new(),
            });
            for (address, number) in frontends.chain(port.node_port.map(|it| (None, it))) {
                fragment.add_frontend((address, port.protocol, number), &serving);
            }
            // The rule that rejects everything else in the Service CIDR covers only the primary CIDR, so a cluster IP
            // outside it needs its own entry.
            if !context.service_cidr.contains(cluster_ip)
                && endpoints(slices, TrafficPolicy::Cluster, locality).is_empty()
            {
                fragment.rejected.push((cluster_ip, port.protocol, port.port));
            }
            let addresses = (cluster_ip, external_ips.as_slice(), &source_ranges);
            fragment.add_service(addresses, locality, (name, service, port), slices);
        }
        fragment
    }

    fn for_pods(context: &RuleContext) -> Self {
        let mut fragment = Self::default();
        for (address, ports) in &context.pods {
            ports.iter().for_each(|port| fragment.add_host_port(*address, port));
        }
        fragment
    }

    fn add_frontend(&mut self, frontend: FrontendKey, serving: &Arc<BTreeSet<SocketAddr>>) {
        self.frontends.push(frontend);
        if let (address, Protocol::Udp, port) = frontend {
            self.udp_frontends.insert((address, port), Arc::clone(serving));
        }
    }

    fn add_service(
        &mut self,
        (cluster_ip, external_addresses, (restricted, ranges)): (IpAddr, &[IpAddr], &SourceRanges),
        locality: NodeLocality<'_>,
        (name, service, port): (&ObjectName, &ServiceInfo, &ServicePortInfo),
        slices: &[PortSlice<'_>],
    ) {
        let port_name = format!("{}/{}/{}/{}", name.0, name.1, port.protocol.name(), port.port);
        let external_ips = || external_addresses.iter().copied();
        let cluster_endpoints = endpoints(slices, TrafficPolicy::Cluster, locality);
        if cluster_endpoints.is_empty() {
            self.rejected.extend(external_ips().map(|it| (it, port.protocol, port.port)));
            return; // The cluster IP is rejected by the rule for the whole Service CIDR.
        }
        let new_chain = |policy, source_nat, internal_chain| ServiceChain {
            protocol: port.protocol,
            endpoints: match policy {
                TrafficPolicy::Cluster => cluster_endpoints.clone(),
                TrafficPolicy::Local => endpoints(slices, policy, locality),
            },
            affinity: service.affinity,
            source_nat,
            internal_chain,
        };
        let internal = new_chain(service.internal_policy, SourceNat::Preserved, None);
        let internal = self.add_chain(format!("service-{port_name}"), internal);
        self.addresses.push(((cluster_ip, port.protocol, port.port), internal.clone()));
        if port.node_port.is_none() && external_addresses.is_empty() {
            return;
        }
        let external = match (service.external_policy, service.internal_policy) {
            _ if service.needs_original_destination => {
                let chain = new_chain(TrafficPolicy::Local, SourceNat::Preserved, None);
                if chain.endpoints.is_empty() {
                    return; // No DNAT: the node that owns the address handles the connection.
                }
                chain
            }
            (TrafficPolicy::Cluster, _) => {
                new_chain(TrafficPolicy::Cluster, SourceNat::Masqueraded, None)
            }
            (TrafficPolicy::Local, TrafficPolicy::Cluster) => {
                new_chain(TrafficPolicy::Local, SourceNat::Preserved, Some(internal))
            }
            (TrafficPolicy::Local, TrafficPolicy::Local) => {
                let internal_chain = new_chain(TrafficPolicy::Cluster, SourceNat::Preserved, None);
                let internal_chain = self.add_chain(format!("inside-{port_name}"), internal_chain);
                new_chain(TrafficPolicy::Local, SourceNat::Preserved, Some(internal_chain))
            }
        };
        let chain = self.add_chain(format!("external-{port_name}"), external);
        for address in external_ips() {
            self.addresses.push(((address, port.protocol, port.port), chain.clone()));
        }
        for address in restricted {
            self.source_ranges.push(((*address, port.protocol, port.port), ranges.clone()));
        }
        if let Some(node_port) = port.node_port {
            self.node_ports.push(((port.protocol, node_port), chain));
        }
    }

    fn add_host_port(&mut self, pod: IpAddr, port: &HostPortMapping) {
        // IPv6 has no `route_localnet`, so host ports on `::1` cannot work.
        let is_supported =
            |it: IpAddr| IpFamily::of(pod).contains(it) && !(it.is_ipv6() && it.is_loopback());
        if !port.host_address.is_none_or(is_supported) {
            return;
        }
        let endpoint = SocketAddr::new(pod, port.pod_port);
        let service_chain = ServiceChain {
            protocol: port.protocol,
            endpoints: vec![endpoint],
            affinity: SessionAffinity::None,
            source_nat: SourceNat::Preserved,
            internal_chain: None,
        };
        let address = port.host_address.filter(|it| !it.is_unspecified());
        let address_text = address.map(address_in_name).unwrap_or_default();
        let name = format!("host-{address_text}/{}/{}", port.protocol.name(), port.host_port);
        let chain = self.add_chain(name, service_chain);
        let serving = Arc::new(BTreeSet::from([endpoint]));
        // Use only `127.0.0.1`, so that a pod's host port 53 does not capture the host's resolver on `127.0.0.53`.
        if let Some(host_address) = address.or(pod.is_ipv4().then_some(Ipv4Addr::LOCALHOST.into()))
        {
            self.add_frontend((Some(host_address), port.protocol, port.host_port), &serving);
            self.host_ports.push(((host_address, port.protocol, port.host_port), chain.clone()));
        }
        if address.is_none() {
            self.add_frontend((None, port.protocol, port.host_port), &serving);
            self.node_ports.push(((port.protocol, port.host_port), chain));
        }
    }

    fn add_chain(&mut self, name: String, chain: ServiceChain) -> String {
        self.chains.push((name.clone(), chain));
        name
    }
}

impl Ruleset {
    /// Returns the rules without any fragment.
    fn base(context: &RuleContext, cache: &NetworkCache) -> Self {
        let mut pod_cidrs = cache.pod_cidrs_in(context.pod_cidr.family());
        pod_cidrs.insert(context.pod_cidr);
        Self {
            table: context.table.clone(),
            bridge: context.bridge.clone(),
            pod_cidr: context.pod_cidr,
            service_cidr: context.service_cidr,
            dns_address: context.dns_address,
            disabled: context.disabled,
            pod_cidrs,
            chains: BTreeMap::new(),
            addresses: BTreeMap::new(),
            node_ports: BTreeMap::new(),
            host_ports: BTreeMap::new(),
            rejected: BTreeSet::new(),
            source_ranges: BTreeMap::new(),
            pods: context.pods.iter().map(|(address, _)| *address).collect(),
            udp_frontends: UdpFrontends::default(),
            n_skipped: 0,
        }
    }

    pub fn family(&self) -> IpFamily {
        self.pod_cidr.family()
    }

    /// Returns the cluster DNS address if this node serves it and it belongs to this ruleset's IP family.
    pub fn dns_address_in_family(&self) -> Option<Ipv4Addr> {
        let serves_dns = !self.disabled.contains(BuiltInComponent::Dns);
        Some(self.dns_address).filter(|it| serves_dns && self.family().contains(*it))
    }

    /// If not, another program such as kube-proxy translates the addresses of Services.
    pub fn proxies_services(&self) -> bool {
        !self.disabled.contains(BuiltInComponent::ServiceProxy)
    }

    /// Adds a fragment, overriding earlier rules for the same frontends.
    fn merge(&mut self, fragment: &RuleFragment) {
        self.chains.extend(fragment.chains.iter().cloned());
        self.addresses.extend(fragment.addresses.iter().cloned());
        self.node_ports.extend(fragment.node_ports.iter().cloned());
        self.host_ports.extend(fragment.host_ports.iter().cloned());
        self.rejected.extend(&fragment.rejected);
        self.source_ranges.extend(fragment.source_ranges.iter().cloned());
        self.udp_frontends.extend(&fragment.udp_frontends);
    }

    /// Adapts the rules to CNI mode: no masquerading of pod traffic, and no host ports on loopback.
    pub fn for_cni(mut self) -> Self {
        self.pod_cidrs.clear();
        self.host_ports.retain(|(address, ..), _| !address.is_loopback());
        self
    }

    /// Returns the Services' node ports that are also served on `127.0.0.1`. Outside Kubernetes' default range, a
    /// Service could take the clients of a program that trusts loopback.
    pub fn localhost_ports(&self) -> impl Iterator<Item = &(Protocol, u16)> {
        let is_ipv4 = self.family() == IpFamily::V4;
        let ports = self.node_ports.iter().filter(move |it| is_ipv4 && !is_host_port(it.1));
        ports.map(|it| it.0).filter(|it| DEFAULT_NODE_PORTS.contains(&it.1))
    }

    /// Returns whether a host port is on `127.0.0.1`, which requires `route_localnet`.
    pub fn serves_loopback(&self) -> bool {
        self.host_ports.keys().any(|(address, ..)| address.is_loopback())
    }
}

/// The host ports of pods share the map of node ports.
pub(crate) fn is_host_port(chain: &str) -> bool {
    chain.starts_with("host-")
}

/// The load balancer addresses that are restricted, and the ranges that may reach them.
type SourceRanges = (Vec<IpAddr>, Vec<Cidr>);

fn source_ranges(service: &ServiceInfo, family: IpFamily) -> SourceRanges {
    let Some((addresses, ranges)) = &service.source_ranges else { return SourceRanges::default() };
    // Ranges of the other family match no client here.
    let ranges = ranges.iter().copied().filter(|it| it.family() == family);
    (filter_family(family, addresses).collect(), ranges.collect())
}

fn filter_family(family: IpFamily, addresses: &BTreeSet<IpAddr>) -> impl Iterator<Item = IpAddr> {
    addresses.iter().copied().filter(move |it| family.contains(*it))
}

/// This host's node name and topology zone.
#[derive(Debug, Clone, Copy)]
struct NodeLocality<'a> {
    node: &'a str,
    zone: &'a str,
}

/// Selects a Service port's ready endpoints by traffic policy and topology hints. If none is ready, falls back to
/// terminating endpoints that still serve.
fn endpoints(
    slices: &[PortSlice<'_>],
    policy: TrafficPolicy,
    locality: NodeLocality<'_>,
) -> Vec<SocketAddr> {
    let matches_policy = |it: &EndpointInfo| match policy {
        TrafficPolicy::Cluster => true,
        TrafficPolicy::Local => it.node.as_deref() == Some(locality.node),
    };
    let scope = match policy {
        TrafficPolicy::Cluster => hint_scope(slices, locality),
        TrafficPolicy::Local => HintScope::Anywhere,
    };
    let ready = endpoint_addresses(slices, |it| {
        it.ready && matches_policy(it) && scope.includes(it, locality)
    });
    let chosen = if ready.is_empty() {
        endpoint_addresses(slices, |it| it.serving && it.terminating && matches_policy(it))
    } else {
        ready
    };
    chosen.into_iter().take(ENDPOINTS_MAX).collect()
}

/// The scope to which topology hints restrict endpoints.
#[derive(Debug, Clone, Copy)]
enum HintScope {
    Node,
    Zone,
    Anywhere,
}

impl HintScope {
    fn includes(self, endpoint: &EndpointInfo, locality: NodeLocality<'_>) -> bool {
        match self {
            HintScope::Node => endpoint.for_nodes.iter().any(|it| it == locality.node),
            HintScope::Zone => endpoint.for_zones.iter().any(|it| it == locality.zone),
            HintScope::Anywhere => true,
        }
    }
}

/// Hints apply only if every ready endpoint has one, and at least one matches this node or zone.
fn hint_scope(slices: &[PortSlice<'_>], locality: NodeLocality<'_>) -> HintScope {
    let ready: Vec<&EndpointInfo> =
        slices.iter().flat_map(|it| &it.0.endpoints).filter(|it| it.ready).collect();
    let applies = |scope: HintScope, hints: fn(&EndpointInfo) -> &[String]| {
        ready.iter().all(|it| !hints(it).is_empty())
            && ready.iter().any(|it| scope.includes(it, locality))
    };
    if applies(HintScope::Node, |it| &it.for_nodes) {
        HintScope::Node
    } else if applies(HintScope::Zone, |it| &it.for_zones) {
        HintScope::Zone
    } else {
        HintScope::Anywhere
    }
}

/// Returns the socket addresses of a Service port's endpoints that match `predicate`.
fn endpoint_addresses(
    slices: &[PortSlice<'_>],
    predicate: impl Fn(&EndpointInfo) -> bool,
) -> BTreeSet<SocketAddr> {
    let mut addresses = BTreeSet::new();
    for (slice, port) in slices {
        let matching = slice.endpoints.iter().filter(|it| predicate(it));
        addresses.extend(matching.map(|it| SocketAddr::new(it.address, *port)));
    }
    addresses
}

/// Prints one rule or chain per line, for debugging and tests.
impl fmt::Display for Ruleset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "table {}: pods {} on {}", self.table, self.pod_cidr, self.bridge)?;
        for cidr in self.pod_cidrs.iter().filter(|it| **it != self.pod_cidr) {
            writeln!(f, "remote pods {cidr}")?;
        }
        for ((address, protocol, port), chain) in &self.addresses {
            writeln!(f, "{address}:{port}/{protocol} -> {chain}")?;
        }
        for ((protocol, port), chain) in &self.node_ports {
            writeln!(f, "*:{port}/{protocol} -> {chain}")?;
        }
        for ((address, protocol, port), chain) in &self.host_ports {
            writeln!(f, "host port {address}:{port}/{protocol} -> {chain}")?;
        }
        for (address, protocol, port) in &self.rejected {
            writeln!(f, "{address}:{port}/{protocol} rejected")?;
        }
        for ((address, protocol, port), ranges) in &self.source_ranges {
            write!(f, "{address}:{port}/{protocol} only from")?;
            ranges.iter().try_for_each(|it| write!(f, " {it}"))?;
            writeln!(f)?;
        }
        for (name, service_chain) in &self.chains {
            write!(f, "{name}:")?;
            for endpoint in &service_chain.endpoints {
                write!(f, " {endpoint}")?;
            }
            if service_chain.endpoints.is_empty() {
                write!(f, " dropped")?;
            }
            if let SessionAffinity::ClientIp { seconds } = service_chain.affinity {
                write!(f, " ClientIP affinity for {seconds} s")?;
            }
            if service_chain.source_nat == SourceNat::Masqueraded {
                write!(f, " masqueraded")?;
            }
            if let Some(chain) = &service_chain.internal_chain {
                write!(f, "; internal traffic -> {chain}")?;
            }
            writeln!(f)?;
        }
        write!(f, "{} rejected by default", self.service_cidr)?;
        self.dns_address_in_family().map_or(Ok(()), |it| write!(f, ", except {it}"))
    }
}

#[cfg(test)]
mod tests;
