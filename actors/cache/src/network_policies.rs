//! NetworkPolicy projection: the selected pods, and the rules in the form sent to nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_protocol::policies::{ResolvedPeer, ResolvedPolicy, ResolvedPort, ResolvedRule};
use serde_json::{Value, json};

use crate::json;
use crate::meta::Meta;
use crate::selector::Selector;
use crate::table::Projected;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkPolicy {
    pub meta: Arc<Meta>,
    /// `spec.podSelector`, within the policy's namespace. An empty selector matches all pods.
    pub pods: Selector,
    pub policy: ResolvedPolicy,
    /// The address groups that the rules refer to. Policies with equal selectors share a group.
    pub groups: AddressGroups,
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

impl NetworkPolicy {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let (mut groups, types) = (AddressGroups::new(), json::texts(body, "/spec/policyTypes"));
        let has_type = |direction: &str| types.iter().any(|it| it == direction);
        let (ingress_rules, egress_rules) =
            (json::list(body, "/spec/ingress"), json::list(body, "/spec/egress"));
        // The API defaults `policyTypes`, but objects stored by an older version may lack it.
        let is_ingress = types.is_empty() || has_type("Ingress");
        let is_egress = has_type("Egress") || (types.is_empty() && !egress_rules.is_empty());
        let namespace = meta.namespace().to_owned();
        let ingress = is_ingress.then(|| {
            let rule = |it: &Value| ResolvedRule {
                peers: parse_peers(&namespace, json::list(it, "/from"), &mut groups),
                ports: non_empty(json::list(it, "/ports").iter().map(port).collect()),
            };
            ingress_rules.iter().map(rule).collect()
        });
        let egress = is_egress.then(|| {
            let rule = |it: &Value| ResolvedRule {
                peers: parse_peers(&namespace, json::list(it, "/to"), &mut groups),
                ports: non_empty(
                    json::list(it, "/ports")
                        .iter()
                        .map(|it| resolve_egress_port(port(it), &mut groups))
                        .collect(),
                ),
            };
            egress_rules.iter().map(rule).collect()
        });
        let (name, uid) = (meta.name().to_owned(), meta.uid.as_str().to_owned());
        Self {
            pods: selector(json::find(body, "/spec/podSelector").filter(|it| it.is_object())),
            policy: ResolvedPolicy { namespace, name, uid, ingress, egress },
            groups,
            meta,
        }
    }
}

/// Parses a selector. Unlike with `Selector::parse`, a missing one matches everything.
fn selector(selector: Option<&Value>) -> Selector {
    selector.map_or_else(Selector::default, |it| Selector::parse(Some(it)))
}

/// Maps an empty list to `None`, which means unrestricted.
fn non_empty<T>(list: Vec<T>) -> Option<Vec<T>> {
    (!list.is_empty()).then_some(list)
}

fn parse_peers(
    namespace: &str,
    list: &[Value],
    groups: &mut AddressGroups,
) -> Option<Vec<ResolvedPeer>> {
    non_empty(list.iter().map(|it| peer(namespace, it, groups)).collect())
}

fn peer(namespace: &str, peer: &Value, groups: &mut AddressGroups) -> ResolvedPeer {
    let field = |name: &str| peer.get(name).filter(|it| it.is_object());
    if let Some(block) = field("ipBlock") {
        let cidr = json::text(block, "/cidr").to_owned();
        return ResolvedPeer::Block { cidr, except: json::texts(block, "/except") };
    }
    let pods = field("podSelector");
    let (namespace_key, namespaces) = match field("namespaceSelector") {
        Some(selector) => (selector.clone(), NamespaceScope::With(Selector::parse(Some(selector)))),
        None => (namespace.into(), NamespaceScope::Only(namespace.to_owned())),
    };
    let group = json!([namespace_key, pods]).to_string();
    groups.insert(group.clone(), AddressGroup::Pods { namespaces, pods: selector(pods) });
    ResolvedPeer::Pods(group)
}

fn port(port: &Value) -> ResolvedPort {
    let protocol = json::opt_text(port, "/protocol").unwrap_or("TCP").to_owned();
    let number = |it: i64| u16::try_from(it).unwrap_or_default();
    match port.get("port") {
        Some(Value::String(name)) => ResolvedPort::Named { protocol, name: name.clone() },
        Some(Value::Number(first)) => {
            let first = number(first.as_i64().unwrap_or_default());
            let last = json::int(port, "/endPort").map_or(first, number);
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

impl Projected for NetworkPolicy {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture;

    fn parse_policy(spec: &str) -> NetworkPolicy {
        let fixture = fixture::parse(&format!("netpol/a .spec={spec}"));
        let policies: Vec<_> = fixture.cache().network_policies().iter().cloned().collect();
        (*policies[0]).clone()
    }

    #[test]
    fn defaults_policy_types_and_empty_rules_deny_all() {
        for (spec, ingress, egress) in [
            (r#"{"podSelector":{}}"#, Some(0), None),
            (r#"{"podSelector":{},"egress":[]}"#, Some(0), None),
            (r#"{"podSelector":{},"egress":[{}]}"#, Some(0), Some(1)),
            (r#"{"podSelector":{},"policyTypes":["Egress"]}"#, None, Some(0)),
            (r#"{"podSelector":{},"ingress":[{}],"policyTypes":["Ingress"]}"#, Some(1), None),
        ] {
            let ResolvedPolicy { ingress: actual_ingress, egress: actual_egress, .. } =
                parse_policy(spec).policy;
            assert_eq!(
                (actual_ingress.map(|it| it.len()), actual_egress.map(|it| it.len())),
                (ingress, egress),
                "{spec}"
            );
        }
    }

    #[test]
    fn parses_single_ports_ranges_and_wildcards() {
        let numbers = |protocol: &str, first, last| ResolvedPort::Numbers {
            protocol: protocol.to_owned(),
            first,
            last,
        };
        let ports =
            r#"[{"port":80},{"port":80,"endPort":90,"protocol":"UDP"},{"protocol":"SCTP"}]"#;
        let rules = parse_policy(&format!(r#"{{"ingress":[{{"ports":{ports}}},{{}}]}}"#))
            .policy
            .ingress
            .unwrap();
        let expected =
            vec![numbers("TCP", 80, 80), numbers("UDP", 80, 90), numbers("SCTP", 0, 65535)];
        assert_eq!(rules[0], ResolvedRule { peers: None, ports: Some(expected) });
        assert_eq!(rules[1], ResolvedRule { peers: None, ports: None });
    }
}
