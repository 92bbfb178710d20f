//! What NetworkPolicies say of each node's pods, with all selectors resolved: the sheets that nodes are told.
//!
//! Pure. Selectors are resolved here and not on the nodes: this host has every pod in its view already, with indexes by
//! label, while N nodes would each follow the labels of all pods and match them again. A node hears only of policies
//! for its own pods, and of the others' addresses in sheets of at most 256 pods, so that one pod of 5,000 that comes or goes
//! costs a few kilobytes where somebody names it, and nothing elsewhere. A group that many policies name is made once.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use kactor_protocol::policies::{NamedPort, Sheet, Subject};
use kactor_protocol::store::Key;
use kactor_view::network_policies::{Group, Namespaces, NetworkPolicy};
use kactor_view::pods::{ContainerPort, Pod};
use kactor_view::{Changed, ClusterView, Object};

mod roster;

pub use roster::Roster;

/// By name. What is named stands before who names it, so that a rule is never told without its addresses.
pub type Sheets = BTreeMap<String, Bytes>;

/// A node's pods, by uid.
type Subjects = BTreeMap<String, Subject>;

/// How an address begins.
type Network = [u8; 3];

/// Which of a group's sheets. IPv6 has its own: a node of a release before dual stack skips a whole sheet that has such an address,
/// and plugins may give them to pods in any cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Part {
    /// Of the pods' IPv4 addresses.
    network: Network,
    is_ipv6: bool,
}

/// Of the whole cluster. A clone shares what it is made of.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Picture {
    /// By node.
    subjects: BTreeMap<Arc<str>, Arc<Subjects>>,
    /// By title.
    policies: BTreeMap<String, Arc<Known>>,
    groups: BTreeMap<String, Arc<Members>>,
}

#[derive(Debug, PartialEq, Eq)]
struct Known {
    of: Arc<NetworkPolicy>,
    sheet: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Members {
    of: Group,
    sheets: Sheets,
}

/// Whether a change may make another picture: most of what pods say of their state does not.
pub fn matters(changed: &Changed) -> bool {
    match (&changed.before, &changed.after) {
        (Some(Object::Pod(before)), Some(Object::Pod(after))) => {
            before.meta.uid != after.meta.uid
                || before.meta.labels != after.meta.labels
                || before.ips != after.ips
                || before.node != after.node
                || before.is_terminal() != after.is_terminal()
        }
        (Some(Object::Namespace(before)), Some(Object::Namespace(after))) => {
            before.meta.labels != after.meta.labels
        }
        _ => changed.sides().any(|it| {
            matches!(it, Object::Pod(_) | Object::Namespace(_) | Object::NetworkPolicy(_))
        }),
    }
}

impl Picture {
    /// What this node is told: nothing while the cluster has no policy.
    pub fn sheets_for(&self, node: &str) -> Sheets {
        let mut out = Sheets::new();
        if self.policies.is_empty() {
            return out;
        }
        for (title, known) in self.policies_on(node) {
            out.insert(format!("policy {title}"), known.sheet.clone());
        }
        for members in self.groups_on(node).into_values() {
            out.extend(members.sheets.iter().map(|(name, sheet)| (name.clone(), sheet.clone())));
        }
        let mut subjects = self.subjects.get(node).map(|it| (**it).clone()).unwrap_or_default();
        for subject in subjects.values_mut() {
            // A policy may be gone just before its pods are looked at again.
            subject.policies.retain(|it| self.policies.contains_key(it));
        }
        out.insert("subjects".to_owned(), encoded(&Sheet::Subjects(subjects)));
        out
    }

    /// Whether both tell the node the same. What they share is not compared: most changes cost most nodes nothing.
    pub fn is_same_for(&self, other: &Self, node: &str) -> bool {
        self.policies.is_empty() == other.policies.is_empty()
            && self.subjects.get(node) == other.subjects.get(node)
            && self.policies_on(node) == other.policies_on(node)
            && self.groups_on(node) == other.groups_on(node)
    }

    /// The policies for the node's pods, by title.
    fn policies_on(&self, node: &str) -> BTreeMap<&String, &Arc<Known>> {
        let subjects = self.subjects.get(node).into_iter().flat_map(|it| it.values());
        let titles = subjects.flat_map(|it| &it.policies);
        titles.filter_map(|it| self.policies.get_key_value(it)).collect()
    }

    /// The groups that these name.
    fn groups_on(&self, node: &str) -> BTreeMap<&String, &Arc<Members>> {
        let policies = self.policies_on(node).into_values();
        let names = policies.flat_map(|it| it.of.groups.keys());
        names.filter_map(|it| self.groups.get_key_value(it)).collect()
    }
}

/// Pods of the host's network are the host, which no policy is for; what a pod that ended had is another's soon.
fn is_on_pod_network(pod: &Pod) -> bool {
    !pod.spec.is_host_network && !pod.is_terminal()
}

fn address(pod: &Pod) -> Option<Ipv4Addr> {
    pod.ips.iter().find_map(|it| it.parse().ok())
}

/// Each of the pod's addresses, behind the sheet that it stands in.
fn addresses(pod: &Pod) -> impl Iterator<Item = (Part, IpAddr)> {
    let network = network_of(pod);
    pod.ips.iter().filter_map(move |it| {
        let address: IpAddr = it.parse().ok()?;
        Some((Part { network: network?, is_ipv6: address.is_ipv6() }, address))
    })
}

fn named_ports(pod: &Pod) -> Vec<NamedPort> {
    let port = |it: &ContainerPort| {
        let port = u16::try_from(it.port).ok().filter(|_| !it.name.is_empty())?;
        Some(NamedPort { name: it.name.clone(), protocol: it.protocol.clone(), port })
    };
    pod.ports.iter().filter_map(port).collect()
}

fn network_of(pod: &Pod) -> Option<Network> {
    address(pod).map(network)
}

fn network(address: Ipv4Addr) -> Network {
    let [a, b, c, _] = address.octets();
    [a, b, c]
}

/// Pods that may be in the group; all that are, are among them.
fn candidates<'a>(group: &'a Group, view: &'a ClusterView) -> Vec<&'a Arc<Pod>> {
    match group {
        Group::Pods { namespaces, pods } => {
            let all = within(namespaces, view).into_iter();
            all.flat_map(|it| view.pods().selected(it, pods)).collect()
        }
        Group::Port { .. } => view.pods().iter().collect(),
    }
}

/// The sheets that those of these pods make up that are in the group.
fn sheets_of(name: &str, group: &Group, pods: Vec<&Arc<Pod>>, view: &ClusterView) -> Sheets {
    let pods = pods.into_iter().filter(|it| is_on_pod_network(it));
    match group {
        Group::Pods { namespaces, pods: selector } => {
            let members = pods.filter(|it| {
                selector.matches(&it.meta.labels)
                    && is_within(it.meta.namespace(), namespaces, view)
            });
            let members = members.flat_map(|it| addresses(it));
            let sheet = |group, addresses| Sheet::Peers { group, addresses };
            by_network(name, members, sheet)
        }
        Group::Port { protocol, name: wanted } => {
            let mut found = Vec::new();
            for pod in pods {
                let ports = named_ports(pod).into_iter();
                let ports = ports.filter(|it| it.name == *wanted && it.protocol == *protocol);
                for port in ports {
                    found.extend(
                        addresses(pod).map(|(part, it)| (part, SocketAddr::new(it, port.port))),
                    );
                }
            }
            let sheet = |group, sockets| {
                let protocol = protocol.clone();
                Sheet::Sockets { group, protocol, sockets }
            };
            by_network(name, found, sheet)
        }
    }
}

/// One sheet of each family for all whose addresses begin alike, which are those of one node.
fn by_network<T: Ord>(
    group: &str,
    all: impl IntoIterator<Item = (Part, T)>,
    sheet: impl Fn(String, BTreeSet<T>) -> Sheet,
) -> Sheets {
    let mut parts: BTreeMap<Part, BTreeSet<T>> = BTreeMap::new();
    for (part, it) in all {
        parts.entry(part).or_default().insert(it);
    }
    let named = parts
        .into_iter()
        .map(|(part, all)| (sheet_name(group, part), encoded(&sheet(group.to_owned(), all))));
    named.collect()
}

fn sheet_name(group: &str, Part { network: [a, b, c], is_ipv6 }: Part) -> String {
    let family = if is_ipv6 { " IPv6" } else { "" };
    format!("group {group} {a}.{b}.{c}{family}")
}

fn within<'a>(namespaces: &'a Namespaces, view: &'a ClusterView) -> Vec<&'a str> {
    match namespaces {
        Namespaces::Only(name) => vec![name],
        Namespaces::With(selector) => {
            let matching = view.namespaces().iter().filter(|it| selector.matches(&it.meta.labels));
            matching.map(|it| it.meta.name()).collect()
        }
    }
}

fn is_within(namespace: &str, namespaces: &Namespaces, view: &ClusterView) -> bool {
    match namespaces {
        Namespaces::Only(name) => name == namespace,
        Namespaces::With(selector) => {
            let key = Key::new("", "namespaces", "", namespace).ok();
            let found = key.and_then(|it| view.namespaces().get(&it));
            found.is_some_and(|it| selector.matches(&it.meta.labels))
        }
    }
}

fn encoded(sheet: &Sheet) -> Bytes {
    serde_json::to_vec(sheet).expect("texts, numbers and addresses have a JSON form").into()
}

#[cfg(test)]
mod tests;
