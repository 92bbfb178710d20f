//! Limits what the NetworkPolicies of one namespace cost the control hosts and the nodes.
//!
//! Each distinct selector becomes a set of pod addresses, so the cost is selectors times pods. A policy beyond the
//! limits still isolates its pods, but allows nothing.

use std::collections::BTreeSet;
use std::sync::Arc;

use kactor_cache::network_policies::{AddressGroups, NetworkPolicy};
use kactor_protocol::policies::{ResolvedPeer, ResolvedPolicy, ResolvedRule};

/// Distinct peer selectors and named egress ports.
const GROUPS_MAX: usize = 2_000;
/// Every chunk of a group repeats its name, which contains the selector. A longer name counts as several groups.
const GROUP_NAME_BYTES: usize = 1024;
/// Rules, peers, ports and `except` entries.
const ENTRIES_MAX: usize = 100_000;

/// Returns each of a namespace's policies with whether it fits. The oldest go first, so that a new policy does not
/// displace one that is in force.
pub(super) fn admit(mut policies: Vec<Arc<NetworkPolicy>>) -> Vec<(Arc<NetworkPolicy>, bool)> {
    policies.sort_by_key(|it| it.meta.created);
    let mut groups: BTreeSet<&String> = BTreeSet::new();
    let (mut n_groups, mut n_entries) = (0, 0);
    let mut admitted = Vec::new();
    for policy in &policies {
        let new_groups = policy.groups.keys().filter(|it| !groups.contains(it));
        let n_new_groups: usize = new_groups.map(|it| it.len().div_ceil(GROUP_NAME_BYTES)).sum();
        let rules = policy.policy.ingress.iter().chain(&policy.policy.egress).flatten();
        let n_new_entries: usize = rules.map(count_entries).sum();
        let fits =
            n_groups + n_new_groups <= GROUPS_MAX && n_entries + n_new_entries <= ENTRIES_MAX;
        if fits {
            groups.extend(policy.groups.keys());
            n_groups += n_new_groups;
            n_entries += n_new_entries;
        }
        admitted.push((policy.clone(), fits));
    }
    admitted
}

fn count_entries(rule: &ResolvedRule) -> usize {
    let peers = rule.peers.iter().flatten().map(|it| match it {
        ResolvedPeer::Pods(_) => 1,
        ResolvedPeer::Block { except, .. } => 1 + except.len(),
    });
    1 + peers.sum::<usize>() + rule.ports.as_ref().map_or(0, Vec::len)
}

/// Returns a policy that isolates the same pods in the same directions, and allows nothing.
pub(super) fn without_rules(original: &NetworkPolicy) -> NetworkPolicy {
    let resolved = &original.policy;
    NetworkPolicy {
        meta: original.meta.clone(),
        pods: original.pods.clone(),
        policy: ResolvedPolicy {
            namespace: resolved.namespace.clone(),
            name: resolved.name.clone(),
            uid: resolved.uid.clone(),
            ingress: resolved.ingress.is_some().then(Vec::new),
            egress: resolved.egress.is_some().then(Vec::new),
        },
        groups: AddressGroups::new(),
    }
}

#[cfg(test)]
mod tests {
    use kactor_cache::fixture;
    use serde_json::{Value, json};

    use crate::policies::PolicyResolver;

    fn policy(name: &str, peers: &[Value]) -> String {
        let spec = json!({"podSelector": {}, "ingress": [{"from": peers}]});
        format!("netpol/{name} .spec={spec}\n")
    }

    fn selectors(range: std::ops::Range<usize>) -> Vec<Value> {
        range.map(|it| json!({"podSelector": {"matchLabels": {"n": it.to_string()}}})).collect()
    }

    #[test]
    fn policy_beyond_the_limits_isolates_and_allows_nothing() {
        let block = json!({"ipBlock": {"cidr": "10.0.0.0/8", "except": vec!["10.1.0.0/16"; 999]}});
        for (first, second, expected, n_groups) in [
            (selectors(0..1500), selectors(0..1500), vec![], 1501),
            (selectors(0..1500), selectors(1500..3000), vec!["default/b"], 1501),
            (selectors(0..2001), selectors(0..1), vec!["default/a"], 2),
            (vec![block.clone(); 60], vec![block; 60], vec!["default/b"], 1),
        ] {
            let policies =
                [policy("a", &first), policy("b", &second), policy("shop/c", &selectors(0..1))];
            let cluster =
                fixture::parse(&format!("pod/db ip=10.244.0.2 node=n1\n{}", policies.concat()));
            let resolver = PolicyResolver::from_cache(cluster.cache());
            let snapshot = resolver.snapshot();
            let over_limit = snapshot.policies.iter().filter(|(_, it)| {
                it.policy.policy.ingress == Some(Vec::new()) && it.policy.policy.egress.is_none()
            });
            assert_eq!(over_limit.map(|it| it.0.as_str()).collect::<Vec<_>>(), expected);
            for (chunks, mark, other_mark) in [
                (snapshot.chunks_for("n1"), "OverLimit", "over limit"),
                (snapshot.chunks_for_0_2("n1"), "over limit", "OverLimit"),
            ] {
                let count = |text: &str| {
                    chunks.values().filter(|it| String::from_utf8_lossy(it).contains(text)).count()
                };
                assert_eq!((count(mark), count(other_mark)), (expected.len(), 0));
            }
            assert_eq!(snapshot.groups.len(), n_groups);
            assert_eq!(snapshot.subjects["n1"]["uid-pod-db"].policies, ["default/a", "default/b"]);
        }
    }
}
