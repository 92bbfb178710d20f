//! NetworkPolicy projection: the selected pods, and the rules in the form sent to nodes.

use std::sync::Arc;

use kactor_protocol::policies::ResolvedPolicy;
use kactor_rules::network_policy::ParsedPolicy;
pub use kactor_rules::network_policy::{AddressGroup, AddressGroups, NamespaceScope};
use serde_json::Value;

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

impl NetworkPolicy {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let ParsedPolicy { pods, ingress, egress, groups } =
            ParsedPolicy::parse(meta.namespace(), &(&body["spec"]).into());
        let (namespace, name) = (meta.namespace().to_owned(), meta.name().to_owned());
        let uid = meta.uid.as_str().to_owned();
        Self {
            pods,
            policy: ResolvedPolicy { namespace, name, uid, ingress, egress },
            groups,
            meta,
        }
    }
}

impl Projected for NetworkPolicy {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}

#[cfg(test)]
mod tests {
    use kactor_protocol::policies::{ResolvedPort, ResolvedRule};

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
