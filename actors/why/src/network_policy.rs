//! Evaluates NetworkPolicies for one connection, as networking.k8s.io/v1 defines them. Performs no I/O.

use std::net::IpAddr;

use ipnet::IpNet;
use kactor_json::Value;
use kactor_model::labels::LabelSelector;
use kactor_model::{json, meta};

pub(crate) mod advice;
pub(crate) mod ingress_proxy;
pub(crate) mod review;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    Ingress,
    Egress,
}

impl Direction {
    pub fn word(self) -> &'static str {
        match self {
            Self::Ingress => "ingress",
            Self::Egress => "egress",
        }
    }

    /// Returns the policy type, the field with the rules, and a rule's field with the peers.
    pub fn fields(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::Ingress => ("Ingress", "spec.ingress", "from"),
            Self::Egress => ("Egress", "spec.egress", "to"),
        }
    }
}

/// One end of a connection.
pub struct Peer {
    /// `Null` for an address that belongs to no pod.
    pub pod: Value,
    pub namespace_labels: Value,
    pub addresses: Vec<IpAddr>,
}

pub struct Connection<'a> {
    pub source: &'a Peer,
    pub destination: &'a Peer,
    pub port: i64,
    pub protocol: &'a str,
}

/// Returns the policies that isolate the pod in one direction. Policies do not apply to the host's network.
pub fn isolating<'a>(policies: &'a [Value], pod: &Value, direction: Direction) -> Vec<&'a Value> {
    if !is_on_pod_network(pod) {
        return Vec::new();
    }
    let (policy_type, _, _) = direction.fields();
    let applies = |policy: &&Value| {
        meta::namespace(policy) == meta::namespace(pod)
            && json::list(policy, "spec.policyTypes").iter().any(|it| it == policy_type)
            && selects(&policy["spec"]["podSelector"], meta::labels(pod))
    };
    policies.iter().filter(applies).collect()
}

/// Returns the policies that block the connection in this direction: all that isolate the pod, unless one allows it.
pub fn blocking<'a>(
    policies: &'a [Value],
    connection: &Connection<'_>,
    direction: Direction,
) -> Vec<&'a Value> {
    let (subject, other) = match direction {
        Direction::Ingress => (connection.destination, connection.source),
        Direction::Egress => (connection.source, connection.destination),
    };
    let (_, rules, peers) = direction.fields();
    let allows = |policy: &&Value| {
        json::list(policy, rules).iter().any(|rule| {
            let peers = json::list(rule, peers);
            (peers.is_empty() || peers.iter().any(|it| matches_peer(it, policy, other)))
                && allows_port(
                    rule,
                    &connection.destination.pod,
                    connection.port,
                    connection.protocol,
                )
        })
    };
    let isolating = isolating(policies, &subject.pod, direction);
    if isolating.iter().any(allows) { Vec::new() } else { isolating }
}

/// Whether an ingress or egress rule covers this port of the destination pod.
pub fn allows_port(rule: &Value, pod: &Value, port: i64, protocol: &str) -> bool {
    let ports = json::list(rule, "ports");
    ports.is_empty()
        || ports.iter().filter(|it| protocol_of(it) == protocol).any(|it| match &it["port"] {
            Value::Null => true,
            Value::String(name) => named_port(pod, name, protocol) == Some(port),
            first => first.as_i64().is_some_and(|first| {
                (first..=it["endPort"].as_i64().unwrap_or(first)).contains(&port)
            }),
        })
}

pub fn protocol_of(port: &Value) -> &str {
    json::opt_text(port, "protocol").unwrap_or("TCP")
}

pub fn container_ports(pod: &Value) -> impl Iterator<Item = &Value> {
    let containers = json::list(pod, "spec.containers").iter();
    containers.chain(json::list(pod, "spec.initContainers")).flat_map(|it| json::list(it, "ports"))
}

pub fn named_port(pod: &Value, name: &str, protocol: &str) -> Option<i64> {
    let port = container_ports(pod).find(|it| it["name"] == name && protocol_of(it) == protocol)?;
    port["containerPort"].as_i64()
}

pub(crate) fn matches_peer(peer: &Value, policy: &Value, other: &Peer) -> bool {
    if let Some(cidr) = json::opt_text(peer, "ipBlock.cidr") {
        let contains = |cidr: &str, address: &IpAddr| {
            cidr.parse::<IpNet>().is_ok_and(|it| it.contains(address))
        };
        let excepted = json::texts(peer, "ipBlock.except");
        return other.addresses.iter().any(|address| {
            contains(cidr, address) && !excepted.iter().any(|it| contains(it, address))
        });
    }
    let is_in_namespace = match &peer["namespaceSelector"] {
        Value::Null => meta::namespace(&other.pod) == meta::namespace(policy),
        selector => selects(selector, &other.namespace_labels),
    };
    is_on_pod_network(&other.pod)
        && is_in_namespace
        && selects(&peer["podSelector"], meta::labels(&other.pod))
}

fn is_on_pod_network(pod: &Value) -> bool {
    !pod.is_null() && !json::is_true(pod, "spec.hostNetwork")
}

/// An absent selector selects everything here.
pub(crate) fn selects(selector: &Value, labels: &Value) -> bool {
    selector.is_null() || LabelSelector::from_object(selector).is_ok_and(|it| it.matches(labels))
}
