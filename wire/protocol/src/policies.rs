//! NetworkPolicies as sent to a node: chunks with all selectors resolved, encoded as JSON in the `Policies` watch.
//!
//! The node's control host produces the chunks and the node builds its firewall rules from them. Each chunk is sent
//! separately when it changes, so adding or removing a pod only resends the few addresses in its chunk.
//!
//! A subject is a pod on this node, to which policies may apply. A peer group is the set of pods that a rule's `from`
//! or `to` selector matches.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use serde::{Deserialize, Serialize};

/// The key of cluster DNS in every node's `PolicyChunk::Subjects`. Cluster DNS is treated as a pod but has no Pod
/// object.
pub const CLUSTER_DNS_UID: &str = "cluster-dns";
/// The placeholder address that represents cluster DNS in a peer group. No packet has this address.
pub const CLUSTER_DNS_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
/// The placeholder that represents all `PolicyChunk::IngressProxies` in a peer group. No host forwards this address.
pub const INGRESS_PROXY_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 80));

/// One object of the `Policies` watch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PolicyChunk {
    /// The node's own pods, by UID. Absent while the cluster has no policy. A pod is listed even before it has an IP
    /// address.
    Subjects(BTreeMap<String, PolicySubject>),
    Policy(ResolvedPolicy),
    /// A chunk of the IPv4 and IPv6 addresses of the pods in the peer group `group`.
    Peers {
        group: String,
        addresses: BTreeSet<IpAddr>,
    },
    /// A chunk of the (IP, port) pairs that a named port resolves to in `group`. A named port can have a different
    /// number in each pod.
    Sockets {
        group: String,
        /// For example `TCP`.
        protocol: String,
        sockets: BTreeSet<SocketAddr>,
    },
    /// The policy `NAMESPACE/NAME` was sent without its rules, because its namespace exceeds the limits. Needs feature
    /// level 5.
    OverLimit(String),
    /// The Ingress proxy of each host that may run one, once per IP family. Needs feature level 5.
    IngressProxies(Vec<ProxySource>),
    /// The pod CIDRs in which this node's Ingress proxy must appear with its own address. Needs feature level 5.
    ProxyDestinations(Vec<String>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxySource {
    pub address: IpAddr,
    /// An `ipBlock` that admits one of these admits the proxy too.
    pub host_addresses: Vec<IpAddr>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicySubject {
    /// `NAMESPACE/NAME` of the policies that select this pod.
    pub policies: Vec<String>,
    pub ports: Vec<NamedPort>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedPort {
    pub name: String,
    /// For example `TCP`.
    pub protocol: String,
    pub port: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResolvedPolicy {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    /// Allowed incoming traffic. `None` leaves ingress unrestricted; an empty list denies everything.
    pub ingress: Option<Vec<ResolvedRule>>,
    /// Allowed outgoing traffic, with the same conventions.
    pub egress: Option<Vec<ResolvedRule>>,
}

impl ResolvedPolicy {
    /// Returns `NAMESPACE/NAME`, as used in `PolicySubject`.
    pub fn qualified_name(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }
}

/// Allows traffic that matches one of the peers and one of the ports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResolvedRule {
    /// `None` matches all peers.
    pub peers: Option<Vec<ResolvedPeer>>,
    /// `None` matches all ports of all protocols.
    pub ports: Option<Vec<ResolvedPort>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ResolvedPeer {
    /// The pods of the `PolicyChunk::Peers` group with this name.
    Pods(String),
    Block {
        cidr: String,
        except: Vec<String>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ResolvedPort {
    Numbers {
        protocol: String,
        first: u16,
        last: u16,
    },
    /// A named port of the pod that the policy selects.
    Named {
        protocol: String,
        name: String,
    },
    /// The (IP, port) pairs of the `PolicyChunk::Sockets` group with this name.
    Sockets(String),
}
