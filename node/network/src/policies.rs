//! Computes the NetworkPolicy rules for this node's pods from the policy data sent by the control plane.
//!
//! No IO: `nft::table::policies` writes the result to the kernel. A pod selected by a policy is isolated in that
//! policy's directions, and accepts what any of its policies allows. The addresses of local pods come from IPAM, so a
//! pod is isolated before the API knows its address. Each IP family has its own rules, in which an `ipBlock` of the
//! other family matches nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use kactor_json::Value;
use kactor_protocol::policies::{self as wire, PolicyChunk, PolicySubject};
use kactor_protocol::v0_2;

use crate::cidr::{Cidr, IpFamily};
use crate::fair_share::list_names;
use crate::ipam::Protocol;

pub mod dns;
pub(crate) mod ingress_proxy;

/// The policy data received from the control plane, by chunk name. A chunk is one policy, part of a group of peer
/// addresses, the socket addresses that a named port resolves to (`Sockets`), or the list of local pods with the
/// policies that select them (`Subjects`).
#[derive(Debug, Default)]
pub struct PolicyCache {
    chunks: BTreeMap<String, PolicyChunk>,
    /// During a relist, the names of the chunks received so far.
    relisted: Option<BTreeSet<String>>,
    is_complete: bool,
}

/// The policy rules of one IP family. `peers` maps each pod selector group to the addresses of its pods. `named_ports`
/// maps each named port group to the addresses, protocols and port numbers that the name resolves to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PolicyRules {
    pub ingress: DirectionRules,
    pub egress: DirectionRules,
    pub peers: BTreeMap<String, BTreeSet<IpAddr>>,
    pub named_ports: BTreeMap<String, BTreeSet<(IpAddr, Protocol, u16)>>,
}

/// The rules for ingress or egress.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DirectionRules {
    /// The isolated pods, each with the policies that select it.
    pub pods: BTreeMap<IpAddr, Vec<String>>,
    pub policies: BTreeMap<String, Vec<AllowRule>>,
}

/// Allows connections that match one of the peers and one of the ports. `None` matches everything.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AllowRule {
    pub peers: Option<Vec<AllowedPeer>>,
    pub ports: Option<Vec<AllowedPort>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AllowedPeer {
    /// The addresses stored under this name in `PolicyRules::peers`.
    Pods(String),
    IpBlock {
        cidr: Cidr,
        except: Vec<Cidr>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AllowedPort {
    Numbers {
        protocol: Protocol,
        first: u16,
        last: u16,
    },
    /// A named port, resolved to the addresses and port numbers stored under this group name in
    /// `PolicyRules::named_ports`.
    NamedPort(String),
}

/// A chunk of policy data that failed to parse.
#[derive(Debug, thiserror::Error)]
#[error("{name}: {source}")]
pub struct PolicyChunkError {
    name: String,
    source: serde_json::Error,
}

impl PolicyCache {
    /// Starts a relist. `finish_relist` removes the chunks that were not received since.
    pub fn begin_relist(&mut self) {
        self.relisted = Some(BTreeSet::new());
    }

    /// Adds, replaces or removes a chunk. A chunk that fails to parse is removed and returns an error.
    pub fn apply_change(
        &mut self,
        name: &str,
        chunk: Option<&Value>,
    ) -> Result<(), PolicyChunkError> {
        self.chunks.remove(name);
        let Some(chunk) = chunk else { return Ok(()) };
        let chunk: PolicyChunk = serde::Deserialize::deserialize(chunk)
            .map_err(|source| PolicyChunkError { name: name.to_owned(), source })?;
        self.chunks.insert(name.to_owned(), chunk);
        if let Some(names) = &mut self.relisted {
            names.insert(name.to_owned());
        }
        Ok(())
    }

    pub fn finish_relist(&mut self) {
        self.is_complete = true;
        if let Some(names) = self.relisted.take() {
            self.chunks.retain(|it, _| names.contains(it));
        }
    }

    /// Returns whether the initial list is complete. Rules built from an incomplete list could lift the isolation set
    /// up by a previous run.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Returns whether the policies that select this pod are known. Also true if no policy watch was started.
    pub fn knows_pod(&self, pod_uid: &str) -> bool {
        match self.policies_by_pod() {
            Some(subjects) => self.is_complete && subjects.contains_key(pod_uid),
            None => self.is_complete || self.relisted.is_none(),
        }
    }

    /// Returns whether the cluster has any NetworkPolicy, even one for other nodes' pods.
    pub fn has_policies(&self) -> bool {
        self.policies_by_pod().is_some()
    }

    /// Returns whether any policy selects this pod.
    pub fn isolates(&self, pod_uid: &str) -> bool {
        let subject = self.policies_by_pod().and_then(|it| it.get(pod_uid));
        subject.is_some_and(|it| !it.policies.is_empty())
    }

    fn policies_by_pod(&self) -> Option<&BTreeMap<String, PolicySubject>> {
        self.chunks.values().find_map(|it| match it {
            PolicyChunk::Subjects(policies_by_pod) => Some(policies_by_pod),
            _ => None,
        })
    }

    /// Names the policies whose rules the control plane left out.
    pub fn problem(&self) -> Option<String> {
        let name = |chunk: &PolicyChunk| match chunk {
            PolicyChunk::OverLimit(name) => Some(name.clone()),
            PolicyChunk::Policy(it) if v0_2::is_over_limit(it) => Some(it.qualified_name()),
            _ => None,
        };
        let names: Vec<String> = self.chunks.values().filter_map(name).collect();
        Some(format!(
            "the NetworkPolicy {} isolates its pods but allows nothing, because the namespace's policies have too \
             many selectors, peers or ports",
            list_names(names.into_iter())?
        ))
    }

    /// Returns the policies that select pods on this node.
    pub fn policies(&self) -> impl Iterator<Item = &wire::ResolvedPolicy> {
        self.chunks.values().filter_map(|it| match it {
            PolicyChunk::Policy(policy) => Some(policy),
            _ => None,
        })
    }
}

/// Computes the rules for one IP family. `addresses` has the local pods' addresses in that family, by UID.
pub fn plan_for_family(
    family: IpFamily,
    cache: &PolicyCache,
    addresses: &BTreeMap<String, IpAddr>,
) -> PolicyRules {
    let mut policy_rules = PolicyRules::default();
    for policy in cache.policies() {
        if let Some(rules) = &policy.ingress {
            let allow_rules = rules.iter().map(|it| policy_rules.allow_rule(family, it)).collect();
            policy_rules.ingress.policies.insert(policy.qualified_name(), allow_rules);
        }
        if let Some(rules) = &policy.egress {
            let allow_rules = rules.iter().map(|it| policy_rules.allow_rule(family, it)).collect();
            policy_rules.egress.policies.insert(policy.qualified_name(), allow_rules);
        }
    }
    for (uid, subject) in cache.policies_by_pod().into_iter().flatten() {
        if let Some(address) = addresses.get(uid) {
            policy_rules.isolate(*address, subject);
        }
    }
    for chunk in cache.chunks.values() {
        match chunk {
            PolicyChunk::Peers { group, addresses } => {
                let addresses = addresses.iter().copied();
                policy_rules
                    .peers
                    .entry(group.clone())
                    .or_default()
                    .extend(addresses.filter(|it| family.contains(*it)));
            }
            PolicyChunk::Sockets { group, protocol, sockets } => {
                let Some(protocol) = Protocol::parse(protocol) else { continue };
                let sockets = sockets.iter().map(|it| (it.ip(), protocol, it.port()));
                let sockets = sockets.filter(|it| family.contains(it.0));
                policy_rules.named_ports.entry(group.clone()).or_default().extend(sockets);
            }
            PolicyChunk::Subjects(_)
            | PolicyChunk::Policy(_)
            | PolicyChunk::OverLimit(_)
            | PolicyChunk::IngressProxies(_)
            | PolicyChunk::ProxyDestinations(_) => {}
        }
    }
    policy_rules
}

impl PolicyRules {
    /// Returns whether no pod is isolated.
    pub fn is_empty(&self) -> bool {
        self.ingress.pods.is_empty() && self.egress.pods.is_empty()
    }

    /// Converts a rule, and creates an entry for each group that it references, even if empty.
    fn allow_rule(&mut self, family: IpFamily, rule: &wire::ResolvedRule) -> AllowRule {
        let peers = rule.peers.as_ref();
        let ports = rule.ports.as_ref();
        AllowRule {
            peers: peers.map(|items| items.iter().filter_map(|it| self.peer(family, it)).collect()),
            ports: ports.map(|items| items.iter().filter_map(|it| self.port(it)).collect()),
        }
    }

    fn peer(&mut self, family: IpFamily, peer: &wire::ResolvedPeer) -> Option<AllowedPeer> {
        match peer {
            wire::ResolvedPeer::Pods(group) => {
                self.peers.entry(group.clone()).or_default();
                Some(AllowedPeer::Pods(group.clone()))
            }
            wire::ResolvedPeer::Block { cidr, except } => {
                let parse_cidr = |it: &String| Cidr::parse_with_family(family, it).ok();
                Some(AllowedPeer::IpBlock {
                    cidr: parse_cidr(cidr)?,
                    except: except.iter().filter_map(parse_cidr).collect(),
                })
            }
        }
    }

    fn port(&mut self, port: &wire::ResolvedPort) -> Option<AllowedPort> {
        let group = match port {
            wire::ResolvedPort::Numbers { protocol, first, last } => {
                let protocol = Protocol::parse(protocol)?;
                return Some(AllowedPort::Numbers { protocol, first: *first, last: *last });
            }
            wire::ResolvedPort::Named { protocol, name } => local_port_group(protocol, name),
            wire::ResolvedPort::Sockets(group) => group.clone(),
        };
        self.named_ports.entry(group.clone()).or_default();
        Some(AllowedPort::NamedPort(group))
    }

    fn isolate(&mut self, address: IpAddr, subject: &PolicySubject) {
        for direction in [&mut self.ingress, &mut self.egress] {
            let policy_names =
                subject.policies.iter().filter(|it| direction.policies.contains_key(*it));
            let policy_names: Vec<String> = policy_names.cloned().collect();
            if !policy_names.is_empty() {
                direction.pods.insert(address, policy_names);
            }
        }
        for port in &subject.ports {
            let named = self.named_ports.get_mut(&local_port_group(&port.protocol, &port.name));
            if let (Some(named), Some(protocol)) = (named, Protocol::parse(&port.protocol)) {
                named.insert((address, protocol, port.port));
            }
        }
    }
}

/// Returns the group name for a named port of local pods. The prefix `own` means "on this node".
fn local_port_group(protocol: &str, name: &str) -> String {
    format!("own {protocol} {name}")
}

/// Prints one rule or group per line, for debugging and tests.
impl fmt::Display for PolicyRules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (label, direction) in [("ingress", &self.ingress), ("egress", &self.egress)] {
            for (pod, policy_names) in &direction.pods {
                writeln!(f, "{label} of {pod} by {}", policy_names.join(", "))?;
            }
            for (policy_name, allow_rules) in &direction.policies {
                for allow in allow_rules {
                    writeln!(f, "{label} by {policy_name}: {allow}")?;
                }
            }
        }
        for (group, sockets) in &self.named_ports {
            let items = sockets.iter().map(|(address, _, port)| format!(" {address}:{port}"));
            writeln!(f, "{group}:{}", items.collect::<String>())?;
        }
        for (group, addresses) in &self.peers {
            writeln!(f, "{group}: {addresses:?}")?;
        }
        Ok(())
    }
}

impl fmt::Display for AllowRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.peers {
            None => write!(f, "any peer")?,
            Some(peers) if peers.is_empty() => write!(f, "no peer")?,
            Some(peers) => {
                let parts: Vec<String> = peers.iter().map(AllowedPeer::to_string).collect();
                write!(f, "{}", parts.join(" or "))?;
            }
        }
        match &self.ports {
            None => write!(f, ", every port"),
            Some(ports) => {
                let parts: Vec<String> = ports.iter().map(AllowedPort::to_string).collect();
                write!(f, ", {}", parts.join(" or "))
            }
        }
    }
}

impl fmt::Display for AllowedPeer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pods(group) => write!(f, "{group}"),
            Self::IpBlock { cidr, except } => {
                write!(f, "{cidr}")?;
                except.iter().try_for_each(|it| write!(f, " without {it}"))
            }
        }
    }
}

impl fmt::Display for AllowedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Numbers { protocol, first, last } => write!(f, "{first}-{last}/{protocol}"),
            Self::NamedPort(group) => write!(f, "{group}"),
        }
    }
}

#[cfg(test)]
mod tests;
