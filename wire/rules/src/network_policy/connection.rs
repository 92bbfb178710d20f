//! Decides about one connection as the nodes' packet filters do, and names the policies that block it.

use std::net::IpAddr;

use ipnet::IpNet;
use kactor_json::Value;
use kactor_model::{json, meta};
use kactor_protocol::policies::ResolvedPort;

use super::{Direction, PeerRule, container_ports, peer, port, protocol_of, selector};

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
    let applies = |policy: &&Value| {
        meta::namespace(policy) == meta::namespace(pod)
            && direction.is_isolated_by(&policy["spec"])
            && selector(&policy["spec"]["podSelector"]).matches_set(meta::labels(pod))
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
pub fn allows_port(rule: &Value, pod: &Value, number: i64, wanted: &str) -> bool {
    let ports = json::list(rule, "ports");
    ports.is_empty()
        || ports.iter().any(|it| match port(it) {
            ResolvedPort::Numbers { protocol, first, last } => {
                protocol == wanted && (i64::from(first)..=i64::from(last)).contains(&number)
            }
            ResolvedPort::Named { protocol, name } => {
                protocol == wanted && named_ports(pod, &name, wanted).any(|it| it == number)
            }
            ResolvedPort::Sockets(_) => unreachable!("only `resolve_egress_port` makes groups"),
        })
}

/// Several containers may use the same name. A policy then opens all of those ports.
fn named_ports(pod: &Value, name: &str, protocol: &str) -> impl Iterator<Item = i64> {
    let ports =
        container_ports(pod).filter(move |it| it["name"] == name && protocol_of(it) == protocol);
    ports.filter_map(|it| it["containerPort"].as_i64())
}

/// The port to which a Service's `targetPort` of this name leads.
pub fn named_port(pod: &Value, name: &str, protocol: &str) -> Option<i64> {
    named_ports(pod, name, protocol).next()
}

/// Whether an item of a rule's `from` or `to` matches the other end.
pub fn matches_peer(item: &Value, policy: &Value, other: &Peer) -> bool {
    match peer(meta::namespace(policy), item) {
        PeerRule::Block { cidr, except } => other.addresses.iter().any(|address| {
            let contains =
                |cidr: &String| cidr.parse::<IpNet>().is_ok_and(|it| it.contains(address));
            contains(&cidr) && !except.iter().any(contains)
        }),
        PeerRule::Pods { namespaces, pods } => {
            is_on_pod_network(&other.pod)
                && namespaces
                    .contains(meta::namespace(&other.pod), || Some(&other.namespace_labels))
                && pods.matches_set(meta::labels(&other.pod))
        }
    }
}

fn is_on_pod_network(pod: &Value) -> bool {
    !pod.is_null() && !json::is_true(pod, "spec.hostNetwork")
}
