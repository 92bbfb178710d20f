//! Which connections of this node's pods NetworkPolicies let through, decided from what the node was told of them.
//!
//! Pure; `nft::table::policies` writes it to the kernel. A pod that a policy is for is closed in that policy's directions,
//! and open to what one of its policies lets through. Addresses of the node's own pods are the ledger's: a pod is closed
//! before the API knows where it is. Each family has its own rules, in which a block of the other holds nobody.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use kactor_protocol::policies::{self as told, Sheet, Subject};
use serde_json::Value;

use crate::cidr::{Cidr, Family};
use crate::ipam::Protocol;

/// What the node was told, by the sheets' names.
#[derive(Debug, Default)]
pub struct Told {
    sheets: BTreeMap<String, Sheet>,
    /// While everything comes anew: what was named so far.
    anew: Option<BTreeSet<String>>,
    is_complete: bool,
}

/// The whole table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Policies {
    pub ingress: Way,
    pub egress: Way,
    pub peers: BTreeMap<String, BTreeSet<IpAddr>>,
    pub sockets: BTreeMap<String, BTreeSet<(IpAddr, Protocol, u16)>>,
}

/// One direction.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Way {
    /// The closed pods, each with the policies that may open it.
    pub pods: BTreeMap<IpAddr, Vec<String>>,
    pub policies: BTreeMap<String, Vec<Opening>>,
}

/// Lets through what has one of the peers and one of the ports; `None` is every one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Opening {
    pub peers: Option<Vec<Peer>>,
    pub ports: Option<Vec<Port>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Peer {
    /// Those of `Policies::peers` under this name.
    Pods(String),
    Block {
        cidr: Cidr,
        except: Vec<Cidr>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Port {
    Numbers {
        protocol: Protocol,
        first: u16,
        last: u16,
    },
    /// Those of `Policies::sockets` under this name.
    Sockets(String),
}

impl Told {
    /// From here on what is named counts, until `complete`.
    pub fn begin(&mut self) {
        self.anew = Some(BTreeSet::new());
    }

    /// `Err` says why a sheet cannot be read; it counts as absent then.
    pub fn change(&mut self, name: &str, sheet: Option<&Value>) -> Result<(), String> {
        self.sheets.remove(name);
        let Some(sheet) = sheet else { return Ok(()) };
        let sheet: Sheet = serde::Deserialize::deserialize(sheet)
            .map_err(|it: serde_json::Error| format!("{name}: {it}"))?;
        self.sheets.insert(name.to_owned(), sheet);
        if let Some(named) = &mut self.anew {
            named.insert(name.to_owned());
        }
        Ok(())
    }

    pub fn complete(&mut self) {
        self.is_complete = true;
        if let Some(named) = self.anew.take() {
            self.sheets.retain(|it, _| named.contains(it));
        }
    }

    /// True once everything was named: rules made earlier would open what an earlier run had closed.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Whether it is known which policies are for this pod, and what they say; true also where nobody tells of policies.
    pub fn knows(&self, pod_uid: &str) -> bool {
        match self.subjects() {
            Some(subjects) => self.is_complete && subjects.contains_key(pod_uid),
            None => self.is_complete || self.anew.is_none(),
        }
    }

    /// Whether the cluster has a policy, for whichever node's pods.
    pub fn has_any(&self) -> bool {
        self.subjects().is_some()
    }

    /// Whether a policy is for this pod.
    pub fn closes(&self, pod_uid: &str) -> bool {
        let subject = self.subjects().and_then(|it| it.get(pod_uid));
        subject.is_some_and(|it| !it.policies.is_empty())
    }

    fn subjects(&self) -> Option<&BTreeMap<String, Subject>> {
        self.sheets.values().find_map(|it| match it {
            Sheet::Subjects(subjects) => Some(subjects),
            _ => None,
        })
    }

    /// The policies for pods of this node.
    pub fn policies(&self) -> impl Iterator<Item = &told::Policy> {
        self.sheets.values().filter_map(|it| match it {
            Sheet::Policy(policy) => Some(policy),
            _ => None,
        })
    }
}

/// The rules of one family for what was told. `addresses` are those that the node's pods have in it, by uid.
pub fn plan_in(family: Family, told: &Told, addresses: &BTreeMap<String, IpAddr>) -> Policies {
    let mut out = Policies::default();
    for policy in told.policies() {
        if let Some(rules) = &policy.ingress {
            let openings = rules.iter().map(|it| out.opening(family, it)).collect();
            out.ingress.policies.insert(policy.title(), openings);
        }
        if let Some(rules) = &policy.egress {
            let openings = rules.iter().map(|it| out.opening(family, it)).collect();
            out.egress.policies.insert(policy.title(), openings);
        }
    }
    for (uid, subject) in told.subjects().into_iter().flatten() {
        if let Some(address) = addresses.get(uid) {
            out.close(*address, subject);
        }
    }
    for sheet in told.sheets.values() {
        match sheet {
            Sheet::Peers { group, addresses } => {
                let addresses = addresses.iter().copied();
                out.peers
                    .entry(group.clone())
                    .or_default()
                    .extend(addresses.filter(|it| family.has(*it)));
            }
            Sheet::Sockets { group, protocol, sockets } => {
                let Some(protocol) = Protocol::parse(protocol) else { continue };
                let sockets = sockets.iter().map(|it| (it.ip(), protocol, it.port()));
                let sockets = sockets.filter(|it| family.has(it.0));
                out.sockets.entry(group.clone()).or_default().extend(sockets);
            }
            Sheet::Subjects(_) | Sheet::Policy(_) => {}
        }
    }
    out
}

/// `plan_in` IPv4.
pub fn plan(told: &Told, addresses: &BTreeMap<String, Ipv4Addr>) -> Policies {
    let addresses = addresses.iter().map(|(uid, it)| (uid.clone(), IpAddr::V4(*it)));
    plan_in(Family::V4, told, &addresses.collect())
}

impl Policies {
    /// Whether no pod is closed.
    pub fn is_empty(&self) -> bool {
        self.ingress.pods.is_empty() && self.egress.pods.is_empty()
    }

    /// Each group that it names is there from then on, if only empty.
    fn opening(&mut self, family: Family, rule: &told::Rule) -> Opening {
        let peers = rule.peers.as_ref();
        let ports = rule.ports.as_ref();
        Opening {
            peers: peers.map(|all| all.iter().filter_map(|it| self.peer(family, it)).collect()),
            ports: ports.map(|all| all.iter().filter_map(|it| self.port(it)).collect()),
        }
    }

    fn peer(&mut self, family: Family, peer: &told::Peer) -> Option<Peer> {
        match peer {
            told::Peer::Pods(group) => {
                self.peers.entry(group.clone()).or_default();
                Some(Peer::Pods(group.clone()))
            }
            told::Peer::Block { cidr, except } => {
                let read = |it: &String| Cidr::parse_of(family, it).ok();
                Some(Peer::Block {
                    cidr: read(cidr)?,
                    except: except.iter().filter_map(read).collect(),
                })
            }
        }
    }

    fn port(&mut self, port: &told::Port) -> Option<Port> {
        let group = match port {
            told::Port::Numbers { protocol, first, last } => {
                let protocol = Protocol::parse(protocol)?;
                return Some(Port::Numbers { protocol, first: *first, last: *last });
            }
            told::Port::Named { protocol, name } => own_ports(protocol, name),
            told::Port::Sockets(group) => group.clone(),
        };
        self.sockets.entry(group.clone()).or_default();
        Some(Port::Sockets(group))
    }

    fn close(&mut self, address: IpAddr, subject: &Subject) {
        for way in [&mut self.ingress, &mut self.egress] {
            let titles = subject.policies.iter().filter(|it| way.policies.contains_key(*it));
            let titles: Vec<String> = titles.cloned().collect();
            if !titles.is_empty() {
                way.pods.insert(address, titles);
            }
        }
        for port in &subject.ports {
            let named = self.sockets.get_mut(&own_ports(&port.protocol, &port.name));
            if let (Some(named), Some(protocol)) = (named, Protocol::parse(&port.protocol)) {
                named.insert((address, protocol, port.port));
            }
        }
    }
}

/// The group of what this node's pods call so.
fn own_ports(protocol: &str, name: &str) -> String {
    format!("own {protocol} {name}")
}

/// For people and tests: one line a fact.
impl fmt::Display for Policies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (word, way) in [("ingress", &self.ingress), ("egress", &self.egress)] {
            for (pod, titles) in &way.pods {
                writeln!(f, "{word} of {pod} by {}", titles.join(", "))?;
            }
            for (title, openings) in &way.policies {
                for opening in openings {
                    writeln!(f, "{word} by {title}: {opening}")?;
                }
            }
        }
        for (group, sockets) in &self.sockets {
            let all = sockets.iter().map(|(address, _, port)| format!(" {address}:{port}"));
            writeln!(f, "{group}:{}", all.collect::<String>())?;
        }
        for (group, addresses) in &self.peers {
            writeln!(f, "{group}: {addresses:?}")?;
        }
        Ok(())
    }
}

impl fmt::Display for Opening {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.peers {
            None => write!(f, "everybody")?,
            Some(peers) if peers.is_empty() => write!(f, "nobody")?,
            Some(peers) => {
                let words: Vec<String> = peers.iter().map(Peer::to_string).collect();
                write!(f, "{}", words.join(" or "))?;
            }
        }
        match &self.ports {
            None => write!(f, ", every port"),
            Some(ports) => {
                let words: Vec<String> = ports.iter().map(Port::to_string).collect();
                write!(f, ", {}", words.join(" or "))
            }
        }
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pods(group) => write!(f, "{group}"),
            Self::Block { cidr, except } => {
                write!(f, "{cidr}")?;
                except.iter().try_for_each(|it| write!(f, " without {it}"))
            }
        }
    }
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Numbers { protocol, first, last } => write!(f, "{first}-{last}/{protocol}"),
            Self::Sockets(group) => write!(f, "{group}"),
        }
    }
}

#[cfg(test)]
mod tests;
