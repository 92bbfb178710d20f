//! What the host's packet filter shall do, decided from the view: service addresses, node ports, host ports,
//! masquerading, refusals.
//!
//! Pure. Each service has a `Part`, and so have the node's pods; `planner` keeps them and says what a change concerns, `nft`
//! writes that to the kernel. Semantics: kubernetes pkg/proxy/nftables and topology.go.
//!
//! Rules are of one family, that of the `Site`; a dual-stack node plans twice.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use self::planner::Planner;
use crate::cidr::{Cidr, Family};
use crate::conntrack::Fronts;
use crate::ipam::{MappedPort, Protocol};
use crate::view::{
    Affinity, Endpoint, ObjectName, Service, ServicePort, Slice, Touched, TrafficPolicy, View,
};

pub mod planner;

/// Most endpoints that one port of a service is spread over; a map of the kernel holds more, nobody needs them.
pub const ENDPOINTS_MAX: usize = 1000;
/// Most chains of services; those that would need more are left out, which is said.
pub const CHAINS_MAX: usize = 50_000;

/// What does not change while the node runs, and which pods it has: of one family, but for the nameserver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Site {
    pub table: String,
    pub bridge: String,
    pub node_name: String,
    pub pod_cidr: Cidr,
    pub service_cidr: Cidr,
    /// Local on the bridge, so never translated nor refused.
    pub dns_address: Ipv4Addr,
    /// The node's pods with their host ports.
    pub pods: Vec<(IpAddr, Vec<MappedPort>)>,
}

/// The whole table, or an excerpt that lacks some services.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ruleset {
    pub table: String,
    pub bridge: String,
    pub pod_cidr: Cidr,
    pub service_cidr: Cidr,
    pub dns_address: Ipv4Addr,
    /// Pod networks of the cluster: pods reach them under their own address. None where plugins connect pods: what leaves the
    /// host is theirs to translate.
    pub pod_cidrs: BTreeSet<Cidr>,
    /// Every chain that spreads connections, by name.
    pub chains: BTreeMap<String, Balance>,
    /// Addresses with a port, and the chain that serves them.
    pub addresses: BTreeMap<(IpAddr, Protocol, u16), String>,
    /// Ports of every address of this host, but for loopback's.
    pub node_ports: BTreeMap<(Protocol, u16), String>,
    /// Pods' ports on single addresses, which count only as far as the host has them.
    pub host_ports: BTreeMap<(IpAddr, Protocol, u16), String>,
    /// External addresses of services that nobody serves: what is sent there would leave the cluster.
    pub refused: BTreeSet<(IpAddr, Protocol, u16)>,
    /// Load balancers' addresses that are open to some networks alone.
    pub guarded: BTreeMap<(IpAddr, Protocol, u16), Vec<Cidr>>,
    /// The node's pods: their connections to themselves through a service need another source.
    pub pods: BTreeSet<IpAddr>,
    /// Who serves UDP.
    pub udp: Fronts,
    /// Services that were left out because of `CHAINS_MAX`.
    pub left_out: usize,
}

/// One chain: where its connections go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Balance {
    pub protocol: Protocol,
    /// Sorted. Without any, connections are dropped: a policy keeps them from endpoints that there are.
    pub endpoints: Vec<SocketAddr>,
    pub affinity: Affinity,
    pub source: Source,
    /// The chain that takes connections of this host and its pods instead: they are not from outside, so the policy
    /// for what is does not concern them.
    pub inside: Option<String>,
}

/// Whose address the endpoint sees.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// The client's.
    Kept,
    /// The host's, unless the client is a pod of this node: answers then come back through this host.
    Masqueraded,
}

/// An address, or each of the host's, with a port.
type Claim = (Option<IpAddr>, Protocol, u16);

/// What one service adds to the rules, or the node's pods do. The fields are `Ruleset`'s.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Part {
    /// Everything that the others name: what another part may want as well.
    claims: Vec<Claim>,
    chains: Vec<(String, Balance)>,
    addresses: Vec<((IpAddr, Protocol, u16), String)>,
    node_ports: Vec<((Protocol, u16), String)>,
    host_ports: Vec<((IpAddr, Protocol, u16), String)>,
    refused: Vec<(IpAddr, Protocol, u16)>,
    guarded: Vec<((IpAddr, Protocol, u16), Vec<Cidr>)>,
    udp: Fronts,
}

/// The rules for what is known now.
pub fn plan(site: &Site, view: &View) -> Ruleset {
    Planner::default().follow(site, view, Touched::All).after
}

impl Part {
    /// Empty for a service that is gone, headless, an external name, another proxy's, or ours to answer.
    fn of_service(site: &Site, here: Place<'_>, view: &View, name: &ObjectName) -> Self {
        let mut out = Self::default();
        let service = view.service(&name.0, &name.1).filter(|it| !it.has_other_proxy);
        let Some(service) = service else { return out };
        let family = site.pod_cidr.family();
        let Some(cluster_ip) = service.cluster_ip(family).filter(|it| *it != site.dns_address)
        else {
            return out;
        };
        let slices: Vec<&Slice> = view.slices_of(name).filter(|it| it.family == family).collect();
        for port in &service.ports {
            let single = of_family(family, &service.external_addresses).chain([cluster_ip]);
            let fronts = single.map(|it| (Some(it), port.port));
            for (address, number) in fronts.chain(port.node_port.map(|it| (None, it))) {
                out.claim((address, port.protocol, number), || {
                    sockets(&slices, port, |it| it.serving)
                });
            }
            out.add_service(cluster_ip, here, (name, service, port), &slices);
        }
        out
    }

    fn of_pods(site: &Site) -> Self {
        let mut out = Self::default();
        for (address, ports) in &site.pods {
            ports.iter().for_each(|port| out.add_host_port(*address, port));
        }
        out
    }

    fn claim(&mut self, claim: Claim, serving: impl FnOnce() -> BTreeSet<SocketAddr>) {
        self.claims.push(claim);
        if let (address, Protocol::Udp, port) = claim {
            self.udp.insert((address, port), serving());
        }
    }

    fn add_service(
        &mut self,
        cluster_ip: IpAddr,
        here: Place<'_>,
        (name, service, port): (&ObjectName, &Service, &ServicePort),
        slices: &[&Slice],
    ) {
        let title = format!("{}/{}/{}/{}", name.0, name.1, port.protocol.name(), port.port);
        let family = Family::of(cluster_ip);
        let outside = || of_family(family, &service.external_addresses);
        let all = endpoints(slices, port, TrafficPolicy::Cluster, here);
        if all.is_empty() {
            self.refused.extend(outside().map(|it| (it, port.protocol, port.port)));
            return; // The cluster's address is refused with its whole network.
        }
        let balance = |policy, source, inside| Balance {
            protocol: port.protocol,
            endpoints: match policy {
                TrafficPolicy::Cluster => all.clone(),
                TrafficPolicy::Local => endpoints(slices, port, policy, here),
            },
            affinity: service.affinity,
            source,
            inside,
        };
        let internal = balance(service.internal_policy, Source::Kept, None);
        let internal = self.add_chain(format!("service-{title}"), internal);
        self.addresses.push(((cluster_ip, port.protocol, port.port), internal.clone()));
        if port.node_port.is_none() && outside().next().is_none() {
            return;
        }
        let external = match (service.external_policy, service.internal_policy) {
            (TrafficPolicy::Cluster, _) => {
                balance(TrafficPolicy::Cluster, Source::Masqueraded, None)
            }
            (TrafficPolicy::Local, TrafficPolicy::Cluster) => {
                balance(TrafficPolicy::Local, Source::Kept, Some(internal))
            }
            (TrafficPolicy::Local, TrafficPolicy::Local) => {
                let inside = balance(TrafficPolicy::Cluster, Source::Kept, None);
                let inside = self.add_chain(format!("inside-{title}"), inside);
                balance(TrafficPolicy::Local, Source::Kept, Some(inside))
            }
        };
        let chain = self.add_chain(format!("external-{title}"), external);
        for address in outside() {
            self.addresses.push(((address, port.protocol, port.port), chain.clone()));
        }
        if let Some((addresses, ranges)) = &service.guarded {
            // Those of the other family let nobody in here.
            let ranges: Vec<Cidr> =
                ranges.iter().copied().filter(|it| it.family() == family).collect();
            let guarded = of_family(family, addresses)
                .map(|it| ((it, port.protocol, port.port), ranges.clone()));
            self.guarded.extend(guarded);
        }
        if let Some(node_port) = port.node_port {
            self.node_ports.push(((port.protocol, node_port), chain));
        }
    }

    fn add_host_port(&mut self, pod: IpAddr, port: &MappedPort) {
        // IPv6 has no `route_localnet`: nothing leaves its loopback.
        let leads_here =
            |it: IpAddr| Family::of(pod).has(it) && !(it.is_ipv6() && it.is_loopback());
        if !port.host_address.is_none_or(leads_here) {
            return;
        }
        let endpoint = SocketAddr::new(pod, port.pod_port);
        let balance = Balance {
            protocol: port.protocol,
            endpoints: vec![endpoint],
            affinity: Affinity::None,
            source: Source::Kept,
            inside: None,
        };
        let address = port.host_address.filter(|it| !it.is_unspecified());
        let at = address.map(|it| it.to_string()).unwrap_or_default();
        let name = format!("host-{at}/{}/{}", port.protocol.name(), port.host_port);
        let chain = self.add_chain(name, balance);
        // Not the rest of loopback: a resolver of the host listens on `127.0.0.53`, whatever port 53 of a pod is.
        if let Some(single) = address.or(pod.is_ipv4().then_some(Ipv4Addr::LOCALHOST.into())) {
            self.claim((Some(single), port.protocol, port.host_port), || [endpoint].into());
            self.host_ports.push(((single, port.protocol, port.host_port), chain.clone()));
        }
        if address.is_none() {
            self.claim((None, port.protocol, port.host_port), || [endpoint].into());
            self.node_ports.push(((port.protocol, port.host_port), chain));
        }
    }

    fn add_chain(&mut self, name: String, balance: Balance) -> String {
        self.chains.push((name.clone(), balance));
        name
    }
}

impl Ruleset {
    /// Without any part.
    fn frame(site: &Site, view: &View) -> Self {
        let mut pod_cidrs = view.pod_cidrs_in(site.pod_cidr.family());
        pod_cidrs.insert(site.pod_cidr);
        Self {
            table: site.table.clone(),
            bridge: site.bridge.clone(),
            pod_cidr: site.pod_cidr,
            service_cidr: site.service_cidr,
            dns_address: site.dns_address,
            pod_cidrs,
            chains: BTreeMap::new(),
            addresses: BTreeMap::new(),
            node_ports: BTreeMap::new(),
            host_ports: BTreeMap::new(),
            refused: BTreeSet::new(),
            guarded: BTreeMap::new(),
            pods: site.pods.iter().map(|(address, _)| *address).collect(),
            udp: Fronts::default(),
            left_out: 0,
        }
    }

    pub fn family(&self) -> Family {
        self.pod_cidr.family()
    }

    /// The nameserver's address, if it is of these rules' family.
    pub fn nameserver(&self) -> Option<Ipv4Addr> {
        Some(self.dns_address).filter(|it| self.family().has(*it))
    }

    /// What the part claims is its own from here on.
    fn take(&mut self, part: &Part) {
        self.chains.extend(part.chains.iter().cloned());
        self.addresses.extend(part.addresses.iter().cloned());
        self.node_ports.extend(part.node_ports.iter().cloned());
        self.host_ports.extend(part.host_ports.iter().cloned());
        self.refused.extend(&part.refused);
        self.guarded.extend(part.guarded.iter().cloned());
        self.udp.extend(&part.udp);
    }

    /// The rules where plugins connect pods: nothing of theirs is translated, and none of their links is open to loopback.
    pub fn beside_plugins(mut self) -> Self {
        self.pod_cidrs.clear();
        self.host_ports.retain(|(address, ..), _| !address.is_loopback());
        self
    }

    /// True if programs of this host reach a pod on `127.0.0.1`: its packets must then be let out of loopback.
    pub fn serves_loopback(&self) -> bool {
        self.host_ports.keys().any(|(address, ..)| address.is_loopback())
    }
}

fn of_family(family: Family, all: &BTreeSet<IpAddr>) -> impl Iterator<Item = IpAddr> {
    all.iter().copied().filter(move |it| family.has(*it))
}

/// Where this host is.
#[derive(Debug, Clone, Copy)]
struct Place<'a> {
    node: &'a str,
    zone: &'a str,
}

/// The ready endpoints of a service's port that are meant for here; if none is ready, those that end but still serve.
fn endpoints(
    slices: &[&Slice],
    port: &ServicePort,
    policy: TrafficPolicy,
    here: Place<'_>,
) -> Vec<SocketAddr> {
    let is_near = |it: &Endpoint| match policy {
        TrafficPolicy::Cluster => true,
        TrafficPolicy::Local => it.node.as_deref() == Some(here.node),
    };
    let near = match policy {
        TrafficPolicy::Cluster => nearness(slices, port, here),
        TrafficPolicy::Local => Near::Anywhere,
    };
    let ready = sockets(slices, port, |it| it.ready && is_near(it) && near.has(it, here));
    let chosen = if ready.is_empty() {
        sockets(slices, port, |it| it.serving && it.terminating && is_near(it))
    } else {
        ready
    };
    chosen.into_iter().take(ENDPOINTS_MAX).collect()
}

/// How far from here endpoints may be.
#[derive(Debug, Clone, Copy)]
enum Near {
    Node,
    Zone,
    Anywhere,
}

impl Near {
    fn has(self, endpoint: &Endpoint, here: Place<'_>) -> bool {
        match self {
            Near::Node => endpoint.for_nodes.iter().any(|it| it == here.node),
            Near::Zone => endpoint.for_zones.iter().any(|it| it == here.zone),
            Near::Anywhere => true,
        }
    }
}

/// Hints count once each ready endpoint has one, and one of them is meant for here.
fn nearness(slices: &[&Slice], port: &ServicePort, here: Place<'_>) -> Near {
    let serves = |it: &&&Slice| {
        it.ports.iter().any(|ours| ours.name == port.name && ours.protocol == port.protocol)
    };
    let ready: Vec<&Endpoint> =
        slices.iter().filter(serves).flat_map(|it| &it.endpoints).filter(|it| it.ready).collect();
    let counts = |near: Near, hints: fn(&Endpoint) -> &[String]| {
        ready.iter().all(|it| !hints(it).is_empty()) && ready.iter().any(|it| near.has(it, here))
    };
    if counts(Near::Node, |it| &it.for_nodes) {
        Near::Node
    } else if counts(Near::Zone, |it| &it.for_zones) {
        Near::Zone
    } else {
        Near::Anywhere
    }
}

/// Where those endpoints of a service's port listen.
fn sockets(
    slices: &[&Slice],
    port: &ServicePort,
    is_wanted: impl Fn(&Endpoint) -> bool,
) -> BTreeSet<SocketAddr> {
    let mut out = BTreeSet::new();
    for slice in slices {
        let ports = slice.ports.iter();
        for ours in ports.filter(|it| it.name == port.name && it.protocol == port.protocol) {
            let wanted = slice.endpoints.iter().filter(|it| is_wanted(it));
            out.extend(wanted.map(|it| SocketAddr::new(it.address, ours.port)));
        }
    }
    out
}

/// For people and tests: one line a fact.
impl fmt::Display for Ruleset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "table {}: pods {} on {}", self.table, self.pod_cidr, self.bridge)?;
        for cidr in self.pod_cidrs.iter().filter(|it| **it != self.pod_cidr) {
            writeln!(f, "pods elsewhere {cidr}")?;
        }
        for ((address, protocol, port), chain) in &self.addresses {
            writeln!(f, "{address}:{port}/{protocol} -> {chain}")?;
        }
        for ((protocol, port), chain) in &self.node_ports {
            writeln!(f, "*:{port}/{protocol} -> {chain}")?;
        }
        for ((address, protocol, port), chain) in &self.host_ports {
            writeln!(f, "own {address}:{port}/{protocol} -> {chain}")?;
        }
        for (address, protocol, port) in &self.refused {
            writeln!(f, "{address}:{port}/{protocol} refused")?;
        }
        for ((address, protocol, port), ranges) in &self.guarded {
            write!(f, "{address}:{port}/{protocol} only from")?;
            ranges.iter().try_for_each(|it| write!(f, " {it}"))?;
            writeln!(f)?;
        }
        for (name, balance) in &self.chains {
            write!(f, "{name}:")?;
            for endpoint in &balance.endpoints {
                write!(f, " {endpoint}")?;
            }
            if balance.endpoints.is_empty() {
                write!(f, " dropped")?;
            }
            if let Affinity::ClientIp { seconds } = balance.affinity {
                write!(f, " by client for {seconds} s")?;
            }
            if balance.source == Source::Masqueraded {
                write!(f, " masqueraded")?;
            }
            if let Some(chain) = &balance.inside {
                write!(f, "; from inside -> {chain}")?;
            }
            writeln!(f)?;
        }
        write!(f, "{} refused otherwise", self.service_cidr)?;
        self.nameserver().map_or(Ok(()), |it| write!(f, ", but {it}"))
    }
}

#[cfg(test)]
mod tests;
