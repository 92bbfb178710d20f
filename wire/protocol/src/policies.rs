//! What a node is told of NetworkPolicies: sheets in which every selector is resolved, as JSON in the feed `Policies`.
//!
//! The node's control host writes them and the node's rules are made of them. Each goes alone when it changes, so a pod
//! that comes or goes costs a node the few addresses around it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

/// One object of the feed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sheet {
    /// The node's own pods, by uid; missing while the cluster has no policy. A pod is in it before it has an address.
    Subjects(BTreeMap<String, Subject>),
    Policy(Policy),
    /// Some of the pods that rules know as `group`, by their addresses of both families.
    Peers {
        group: String,
        addresses: BTreeSet<IpAddr>,
    },
    /// Some of the ports that rules know as `group`: a name has another number in each pod.
    Sockets {
        group: String,
        /// `TCP`.
        protocol: String,
        sockets: BTreeSet<SocketAddr>,
    },
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subject {
    /// `NAMESPACE/NAME` of those that are for this pod.
    pub policies: Vec<String>,
    pub ports: Vec<NamedPort>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedPort {
    pub name: String,
    /// `TCP`.
    pub protocol: String,
    pub port: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    /// What may come in; `None`: it says nothing of that. Without a rule nothing may.
    pub ingress: Option<Vec<Rule>>,
    /// The same of what may go out.
    pub egress: Option<Vec<Rule>>,
}

impl Policy {
    /// As `Subject` names it.
    pub fn title(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }
}

/// Lets through what has one of the peers and one of the ports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    /// `None`: everybody.
    pub peers: Option<Vec<Peer>>,
    /// `None`: every port of every protocol.
    pub ports: Option<Vec<Port>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Peer {
    /// The pods of this group.
    Pods(String),
    Block {
        cidr: String,
        except: Vec<String>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Port {
    Numbers {
        protocol: String,
        first: u16,
        last: u16,
    },
    /// A port that the subject names.
    Named {
        protocol: String,
        name: String,
    },
    /// The ports of this group.
    Sockets(String),
}
