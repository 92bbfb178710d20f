//! What a NetworkPolicy means: the pods that it isolates, and the peers and ports that its rules allow.
//!
//! Control hosts resolve the parsed rules to addresses, which nodes give to nftables. `connection` applies the same
//! parsed rules to a single connection.

use std::collections::BTreeMap;

use kactor_json::{Value, json};
use kactor_model::json;
use kactor_model::labels::LabelSet;
use kactor_protocol::policies::{ResolvedPeer, ResolvedPort, ResolvedRule};

use crate::selector::Selector;

mod connection;

pub use connection::{
    Connection, Peer, allows_port, blocking, isolating, matches_peer, named_port,
};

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

    /// Whether a policy with this `spec` isolates its pods in this direction.
    pub fn is_isolated_by(self, spec: &Value) -> bool {
        match json::list(spec, "policyTypes") {
            // The API defaults `policyTypes`, but objects stored by an older version may lack it.
            [] => self == Self::Ingress || !json::list(spec, "egress").is_empty(),
            types => types.iter().any(|it| it == self.fields().0),
        }
    }
}

pub type AddressGroups = BTreeMap<String, AddressGroup>;

/// A set of pods or named ports, which is resolved to addresses before it is sent to a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AddressGroup {
    Pods {
        namespaces: NamespaceScope,
        pods: Selector,
    },
    /// A named port, on every pod that defines it.
    Port {
        protocol: String,
        name: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NamespaceScope {
    /// The namespace with this name.
    Only(String),
    /// The namespaces whose labels match the selector.
    With(Selector),
}

impl NamespaceScope {
    /// `labels` gives the labels of the namespace, or `None` if it does not exist.
    pub fn contains<L: LabelSet>(
        &self,
        namespace: &str,
        labels: impl FnOnce() -> Option<L>,
    ) -> bool {
        match self {
            Self::Only(name) => name == namespace,
            Self::With(selector) => labels().is_some_and(|it| selector.matches_set(&it)),
        }
    }
}

/// The parsed `spec` of a policy. A direction is `None` if the policy leaves it unrestricted.
pub struct ParsedPolicy {
    pub pods: Selector,
    pub ingress: Option<Vec<ResolvedRule>>,
    pub egress: Option<Vec<ResolvedRule>>,
    /// The address groups that the rules refer to.
    pub groups: AddressGroups,
}

impl ParsedPolicy {
    pub fn parse(namespace: &str, spec: &Value) -> Self {
        let mut groups = AddressGroups::new();
        let [ingress, egress] = [Direction::Ingress, Direction::Egress].map(|direction| {
            let rules = json::list(spec, direction.word()).iter();
            let rules = rules.map(|it| rule(namespace, it, direction, &mut groups));
            direction.is_isolated_by(spec).then(|| rules.collect())
        });
        Self { pods: selector(&spec["podSelector"]), ingress, egress, groups }
    }
}

fn rule(
    namespace: &str,
    rule: &Value,
    direction: Direction,
    groups: &mut AddressGroups,
) -> ResolvedRule {
    let peers = json::list(rule, direction.fields().2).iter();
    let peers = non_empty(peers.map(|it| resolve_peer(namespace, it, groups)).collect());
    let ports = json::list(rule, "ports").iter().map(|it| match direction {
        Direction::Ingress => port(it),
        Direction::Egress => resolve_egress_port(port(it), groups),
    });
    ResolvedRule { peers, ports: non_empty(ports.collect()) }
}

/// Parses a selector of a policy. Unlike with `Selector::parse`, a missing one matches everything.
pub fn selector(selector: &Value) -> Selector {
    if selector.is_object() { Selector::from_json(selector) } else { Selector::default() }
}

/// Maps an empty list to `None`, which means unrestricted.
fn non_empty<T>(list: Vec<T>) -> Option<Vec<T>> {
    (!list.is_empty()).then_some(list)
}

/// An item of `from` or `to`.
enum PeerRule {
    Block { cidr: String, except: Vec<String> },
    Pods { namespaces: NamespaceScope, pods: Selector },
}

fn peer(namespace: &str, peer: &Value) -> PeerRule {
    let (block, namespaces) = (&peer["ipBlock"], &peer["namespaceSelector"]);
    if block.is_object() {
        let cidr = json::text(block, "cidr").to_owned();
        return PeerRule::Block { cidr, except: json::texts(block, "except") };
    }
    let namespaces = match namespaces.is_object() {
        true => NamespaceScope::With(selector(namespaces)),
        false => NamespaceScope::Only(namespace.to_owned()),
    };
    PeerRule::Pods { namespaces, pods: selector(&peer["podSelector"]) }
}

fn resolve_peer(namespace: &str, item: &Value, groups: &mut AddressGroups) -> ResolvedPeer {
    match peer(namespace, item) {
        PeerRule::Block { cidr, except } => ResolvedPeer::Block { cidr, except },
        PeerRule::Pods { namespaces, pods } => {
            let field = |name: &str| item.get(name).filter(|it| it.is_object()).cloned();
            let namespace_key = field("namespaceSelector").unwrap_or_else(|| namespace.into());
            let group =
                json!([namespace_key, field("podSelector").unwrap_or_default()]).to_string();
            groups.insert(group.clone(), AddressGroup::Pods { namespaces, pods });
            ResolvedPeer::Pods(group)
        }
    }
}

fn port(port: &Value) -> ResolvedPort {
    let protocol = protocol_of(port).to_owned();
    let number = |it: i64| u16::try_from(it).unwrap_or_default();
    match &port["port"] {
        Value::String(name) => ResolvedPort::Named { protocol, name: name.to_string() },
        Value::Number(first) => {
            let first = number(first.as_i64().unwrap_or_default());
            let last = json::integer(port, "endPort").map_or(first, number);
            ResolvedPort::Numbers { protocol, first, last }
        }
        _ => ResolvedPort::Numbers { protocol, first: 0, last: u16::MAX },
    }
}

/// Turns a named egress port into an address group, because the name refers to the destination pods' ports.
fn resolve_egress_port(port: ResolvedPort, groups: &mut AddressGroups) -> ResolvedPort {
    let ResolvedPort::Named { protocol, name } = port else { return port };
    let group = format!("{protocol} {name}");
    groups.insert(group.clone(), AddressGroup::Port { protocol, name });
    ResolvedPort::Sockets(group)
}

/// The protocol of a port of a policy, a container or a Service.
pub fn protocol_of(port: &Value) -> &str {
    json::opt_text(port, "protocol").unwrap_or("TCP")
}

/// The ports that a policy or a Service can name: those of the pod's containers and sidecars.
pub fn container_ports(pod: &Value) -> impl Iterator<Item = &Value> {
    let sidecars = json::list(pod, "spec.initContainers").iter();
    let sidecars = sidecars.filter(|it| it["restartPolicy"] == "Always");
    json::list(pod, "spec.containers").iter().chain(sidecars).flat_map(|it| json::list(it, "ports"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes get the groups of several control hosts, which may run different versions.
    #[test]
    fn groups_keep_their_names() {
        let peers =
            json!([{"podSelector": {"matchLabels": {"a": "b"}}}, {"namespaceSelector": {}}]);
        let spec = json!({"egress": [{"to": peers, "ports": [{"port": "http"}]}]});
        let names = Vec::from_iter(ParsedPolicy::parse("shop", &spec).groups.into_keys());
        assert_eq!(names, ["TCP http", r#"["shop",{"matchLabels":{"a":"b"}}]"#, "[{},null]"]);
    }
}
