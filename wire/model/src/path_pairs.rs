//! Which pairs of Nodes need a tested path between their pods, and which Nodes must not share an address.
//! `kactor status` and `kactor why` apply the same rules.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use crate::path_results::PathResults;
use crate::well_known::{
    NAT_ANNOTATION, PATH_KEY_ANNOTATION, PATH_PROBES_FEATURE, PATH_RESULTS_ANNOTATION,
    PATH_RESULTS_FEATURE, POD_KEY_ANNOTATION,
};

/// Only a kactor host with real pods has this condition.
pub const HOST_NETWORK_CONDITION: &str = "HostNetworkProblem";
/// Lets a Node report that the other one is on the same machine.
const ADDRESS_GRACE: Duration = Duration::from_secs(20);
const NAMES_MAX: usize = 8;

/// The least time between two changes of a host's results. Each join changes those of all hosts, and this limits the
/// whole cluster to five such writes a second.
pub fn publish_interval(n_nodes: usize) -> Duration {
    Duration::from_millis(200).saturating_mul(u32::try_from(n_nodes).unwrap_or(u32::MAX))
}

/// How long a new or restarted host has to get results. Telling a broken path from a host that is off takes about 30 s.
pub fn result_grace(n_nodes: usize) -> Duration {
    Duration::from_secs(60) + 2 * publish_interval(n_nodes)
}

/// The fields of a Ready Node that the rules read.
pub struct ReadyNode<'a> {
    pub name: &'a str,
    pub is_kactor_host: bool,
    pub has_host_network_condition: bool,
    pub features: &'a [String],
    pub annotation: &'a dyn Fn(&str) -> Option<&'a str>,
    pub pod_cidr: Option<&'a str>,
    /// The `InternalIP`s.
    pub addresses: &'a [String],
    /// The time since it last started or became Ready.
    pub uptime: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PathRole {
    SimulatedPods,
    Kubelet,
    /// A host that uses CNI plugins, or runs 0.2.
    NoProbes,
    /// A host that runs 0.3.
    AnswersProbes,
    ReportsResults,
}

#[derive(Debug, Clone)]
pub struct PathNode {
    pub name: String,
    /// Private addresses repeat across sites.
    pub is_behind_nat: bool,
    role: PathRole,
    is_encrypting: bool,
    /// The first address of the IPv4 pod CIDR.
    pod_address: Option<Ipv4Addr>,
    addresses: Vec<IpAddr>,
    results: PathResults,
    uptime: Duration,
}

impl PathNode {
    pub fn new(node: &ReadyNode<'_>) -> Self {
        let has_feature = |name: &str| node.features.iter().any(|it| it == name);
        let has_annotation = |key: &str| (node.annotation)(key).is_some();
        let role = if !node.is_kactor_host {
            PathRole::Kubelet
        } else if has_feature(PATH_RESULTS_FEATURE) {
            PathRole::ReportsResults
        } else if !node.has_host_network_condition {
            PathRole::SimulatedPods
        } else if has_feature(PATH_PROBES_FEATURE) && has_annotation(PATH_KEY_ANNOTATION) {
            PathRole::AnswersProbes
        } else {
            PathRole::NoProbes
        };
        let addresses = node.addresses.iter().filter_map(|it| it.parse::<IpAddr>().ok());
        Self {
            name: node.name.to_owned(),
            is_behind_nat: has_annotation(NAT_ANNOTATION),
            role,
            is_encrypting: has_annotation(POD_KEY_ANNOTATION),
            pod_address: node.pod_cidr.and_then(|it| it.split_once('/')?.0.parse().ok()),
            addresses: addresses.filter(|it| !it.is_loopback()).collect(),
            results: PathResults::parse((node.annotation)(PATH_RESULTS_ANNOTATION)),
            uptime: node.uptime,
        }
    }

    pub fn has_simulated_pods(&self) -> bool {
        self.role == PathRole::SimulatedPods
    }

    pub fn has_result_for(&self, other: &Self) -> bool {
        other.pod_address.is_some_and(|it| self.results.is_tested(it))
    }

    fn shares_machine_with(&self, other: &Self) -> bool {
        let sees = |a: &Self, b: &Self| b.pod_address.is_some_and(|it| a.results.is_local(it));
        self.name == other.name || sees(self, other) || sees(other, self)
    }
}

/// A host, and the first few hosts for which it should have a result and has none.
#[derive(Debug)]
pub struct MissingResults<'a> {
    host: &'a str,
    peers: Vec<&'a str>,
}

/// Leaves out the pairs that differ in encryption, which the hosts report themselves.
pub fn missing_results<'a>(
    nodes: impl IntoIterator<Item = &'a PathNode>,
    grace: Duration,
) -> Vec<MissingResults<'a>> {
    let answers_probes = |it: &&PathNode| {
        it.role >= PathRole::AnswersProbes && it.pod_address.is_some() && it.uptime >= grace
    };
    let mut hosts: Vec<&PathNode> = nodes.into_iter().filter(answers_probes).collect();
    hosts.sort_by_key(|it| it.pod_address);
    let reporting = hosts.iter().copied().filter(|it| it.role == PathRole::ReportsResults);
    let missing = reporting.map(|host| {
        let untested = host.results.untested(&hosts, |it| it.pod_address).copied();
        let peers = untested
            .filter(|it| it.is_encrypting == host.is_encrypting && !host.shares_machine_with(it));
        let peers = peers.map(|it| it.name.as_str()).take(NAMES_MAX + 1).collect();
        MissingResults { host: &host.name, peers }
    });
    missing.filter(|it| !it.peers.is_empty()).collect()
}

impl fmt::Display for MissingResults<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "host {} has no test result for the path to pods on {}, which may be unreachable; `kactor links` and \
             `kactor doctor` on that host show more",
            self.host,
            list(&self.peers)
        )
    }
}

/// Nodes on different machines with one address. The first is a kactor host with real pods.
#[derive(Debug)]
pub struct SharedAddress<'a> {
    address: IpAddr,
    nodes: Vec<&'a str>,
}

pub fn shared_addresses<'a>(
    nodes: impl IntoIterator<Item = &'a PathNode>,
) -> Vec<SharedAddress<'a>> {
    let mut by_address: BTreeMap<IpAddr, Vec<&PathNode>> = BTreeMap::new();
    for node in nodes {
        if !node.has_simulated_pods() && !node.is_behind_nat && node.uptime >= ADDRESS_GRACE {
            node.addresses.iter().for_each(|it| by_address.entry(*it).or_default().push(node));
        }
    }
    let shared = by_address.into_iter().filter_map(|(address, group)| {
        let host = group.iter().copied().find(|it| it.role != PathRole::Kubelet)?;
        let others = group.iter().copied().filter(|it| !host.shares_machine_with(it));
        let nodes: Vec<&str> = [host].into_iter().chain(others).map(|it| &*it.name).collect();
        (nodes.len() > 1).then_some(SharedAddress { address, nodes })
    });
    shared.collect()
}

impl fmt::Display for SharedAddress<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the Nodes {} have the same address, {}, so traffic for one can reach another; restart each with \
             `--node-ip ADDRESS`, giving an address at which the other hosts reach it",
            list(&self.nodes),
            self.address
        )
    }
}

fn list(names: &[&str]) -> String {
    let more = if names.len() > NAMES_MAX { " and more" } else { "" };
    format!("{}{more}", names[..names.len().min(NAMES_MAX)].join(", "))
}
