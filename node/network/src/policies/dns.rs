//! Determines which local pods NetworkPolicies block from cluster DNS.
//!
//! No IO. Cluster DNS is treated as a pod in `kube-system`. A pod always queries the server on its own node, so the
//! node evaluates both the pod's egress policies and the ingress policies of cluster DNS.
//!
//! In the policy data from the control plane, a subject is a local pod with the policies that select it, `Block` is an
//! `ipBlock`, and `Sockets` are the addresses and port numbers that a named port resolves to.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use kactor_protocol::policies::{
    CLUSTER_DNS_ADDRESS, CLUSTER_DNS_UID, PolicySubject, ResolvedPeer, ResolvedPolicy,
    ResolvedPort, ResolvedRule,
};

use super::{PolicyCache, PolicyRules, plan_for_family};
use crate::cidr::{Cidr, IpFamily};
use crate::cni::config::PolicyLimitation;
use crate::dns::{DNS_PORT, LISTEN_PORT};
use crate::fair_share::list_names;
use crate::ipam::Protocol;

/// A block with more exceptions does not fit into one rule, and allows no query from another node.
const EXCEPTIONS_MAX: usize = 32;

/// The queries that the kernel must drop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DnsFilter {
    pub server: Ipv4Addr,
    pub denied: BTreeSet<(IpAddr, Protocol)>,
    /// Those of `denied` that the pod's own policies allow.
    pub denied_by_server: BTreeSet<(IpAddr, Protocol)>,
    /// Set if other nodes send queries here, and cluster DNS is isolated for ingress.
    pub remote: Option<RemoteDnsFilter>,
}

/// The only queries from other nodes that may pass. Egress policies are up to the client's node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RemoteDnsFilter {
    /// Queries that arrive on this interface are from local pods.
    pub bridge: String,
    pub pods: BTreeSet<(IpAddr, Protocol)>,
    /// Each `ipBlock` with its exceptions.
    pub blocks: Vec<(Protocol, Cidr, Vec<Cidr>)>,
}

/// The DNS server's addresses for matching an `ipBlock`. Policies may name either its Service address or the pod CIDR.
#[derive(Debug, Clone, Copy)]
pub struct DnsAddresses {
    pub service: Ipv4Addr,
    pub gateway: Ipv4Addr,
}

/// Computes which DNS queries to drop, or returns `None` if every pod may query. `resolved` holds the IPv4
/// NetworkPolicy rules computed from the same `cache` and `pods`.
pub fn plan(
    cache: &PolicyCache,
    resolved: &PolicyRules,
    pods: &BTreeMap<String, IpAddr>,
    server: DnsAddresses,
) -> Option<DnsFilter> {
    let subjects = cache.policies_by_pod()?;
    // An older control plane does not report which selectors match cluster DNS, so no rule could allow it.
    let dns_pod = subjects.get(CLUSTER_DNS_UID)?;
    let by_name: BTreeMap<String, &ResolvedPolicy> =
        cache.policies().map(|it| (it.qualified_name(), it)).collect();
    let rules_of = |subject: &PolicySubject, is_ingress: bool| -> Option<Vec<&ResolvedRule>> {
        let policies = subject.policies.iter().filter_map(|it| by_name.get(it).copied());
        let lists = policies.filter_map(|it| match is_ingress {
            true => it.ingress.as_ref(),
            false => it.egress.as_ref(),
        });
        let lists: Vec<&Vec<ResolvedRule>> = lists.collect();
        (!lists.is_empty()).then(|| lists.into_iter().flatten().collect())
    };
    let ingress = rules_of(dns_pod, true);
    let (mut denied, mut denied_by_server) = (BTreeSet::new(), BTreeSet::new());
    for (uid, &address) in pods {
        let egress = subjects.get(uid).and_then(|it| rules_of(it, false));
        for protocol in [Protocol::Udp, Protocol::Tcp] {
            let query = DnsPolicyQuery { resolved, dns_pod, protocol, port: DNS_PORT };
            let server_addresses = [server.service.into(), server.gateway.into()];
            if !query.is_allowed(egress.as_deref(), CLUSTER_DNS_ADDRESS, &server_addresses) {
                denied.insert((address, protocol));
            } else if !query.is_allowed(ingress.as_deref(), address, &[address]) {
                denied.insert((address, protocol));
                denied_by_server.insert((address, protocol));
            }
        }
    }
    let filter = DnsFilter { server: server.service, denied, denied_by_server, remote: None };
    (!filter.denied.is_empty()).then_some(filter)
}

/// Names the egress policies that allow cluster DNS only as a pod on port 53. A plugin that enforces policies knows no
/// such pod, and sees the query after its translation to the server's real port.
pub(crate) fn problem_under_plugin(
    cache: &PolicyCache,
    server: Ipv4Addr,
    limitation: &PolicyLimitation,
) -> Option<String> {
    let reason = match limitation {
        PolicyLimitation::Delegated(plugin) => format!("the CNI plugin {plugin} enforces it"),
        PolicyLimitation::Disabled => {
            "--disable network-policy leaves it to another program".to_owned()
        }
        PolicyLimitation::Bypassed(_) | PolicyLimitation::UnfilteredBridge => return None,
    };
    let subjects = cache.policies_by_pod()?;
    let (dns_pod, protocol) = (subjects.get(CLUSTER_DNS_UID)?, Protocol::Udp);
    let allowing = |query: DnsPolicyQuery<'_>| -> BTreeSet<String> {
        let policies = cache.policies().filter(|policy| {
            let rules: Vec<&ResolvedRule> = policy.egress.iter().flatten().collect();
            query.is_allowed(Some(rules.as_slice()), CLUSTER_DNS_ADDRESS, &[server.into()])
        });
        policies.map(ResolvedPolicy::qualified_name).collect()
    };
    let resolved = &plan_for_family(IpFamily::V4, cache, &BTreeMap::new());
    let intended = allowing(DnsPolicyQuery { resolved, dns_pod, protocol, port: DNS_PORT });
    let (resolved, dns_pod) = (&PolicyRules::default(), &PolicySubject::default());
    let effective = allowing(DnsPolicyQuery { resolved, dns_pod, protocol, port: LISTEN_PORT });
    let pods = subjects.iter().filter(|it| it.0 != CLUSTER_DNS_UID).map(|it| &it.1.policies);
    let blocked = pods.filter(|names| !names.iter().any(|it| effective.contains(it)));
    let names: BTreeSet<String> =
        blocked.flatten().filter(|it| intended.contains(*it)).cloned().collect();
    // Cilium matches no address of the host with an ipBlock.
    let addition = match limitation {
        PolicyLimitation::Delegated("cilium-cni") => {
            ", and to the entity host in a CiliumNetworkPolicy"
        }
        _ => "",
    };
    Some(format!(
        "the DNS rule of the NetworkPolicy {} cannot match, because {reason} and cluster \
         DNS is not a pod; also allow egress on {LISTEN_PORT}/UDP and {LISTEN_PORT}/TCP to the ipBlock \
         {server}/32{addition}, or run CoreDNS and use --disable dns",
        list_names(names.into_iter())?
    ))
}

/// Adds the filter for queries from other nodes to the result of `plan`.
pub fn with_remote_clients(
    local: Option<DnsFilter>,
    (cache, resolved): (&PolicyCache, &PolicyRules),
    server: DnsAddresses,
    bridge: &str,
) -> Option<DnsFilter> {
    let Some(remote) = plan_remote(cache, resolved, bridge) else { return local };
    let (denied, denied_by_server) =
        local.map(|it| (it.denied, it.denied_by_server)).unwrap_or_default();
    Some(DnsFilter { server: server.service, denied, denied_by_server, remote: Some(remote) })
}

fn plan_remote(
    cache: &PolicyCache,
    resolved: &PolicyRules,
    bridge: &str,
) -> Option<RemoteDnsFilter> {
    let subjects = cache.policies_by_pod()?;
    let dns_pod = subjects.get(CLUSTER_DNS_UID)?;
    let policies = cache.policies().filter(|it| dns_pod.policies.contains(&it.qualified_name()));
    let lists: Vec<&Vec<ResolvedRule>> = policies.filter_map(|it| it.ingress.as_ref()).collect();
    if lists.is_empty() {
        return None;
    }
    let mut filter = RemoteDnsFilter { bridge: bridge.to_owned(), ..RemoteDnsFilter::default() };
    for protocol in [Protocol::Udp, Protocol::Tcp] {
        let query = DnsPolicyQuery { resolved, dns_pod, protocol, port: DNS_PORT };
        for rule in lists.iter().copied().flatten() {
            if rule.ports.as_ref().is_none_or(|it| it.iter().any(|it| query.matches_port(it))) {
                filter.allow(rule, protocol, resolved);
            }
        }
    }
    Some(filter)
}

impl RemoteDnsFilter {
    fn allow(&mut self, rule: &ResolvedRule, protocol: Protocol, resolved: &PolicyRules) {
        let Some(peers) = &rule.peers else {
            return self.blocks.push((protocol, IpFamily::V4.all_addresses(), Vec::new()));
        };
        let parse = |it: &String| Cidr::parse_with_family(IpFamily::V4, it).ok();
        for peer in peers {
            match peer {
                ResolvedPeer::Pods(group) => {
                    let members = resolved.peers.get(group).into_iter().flatten();
                    self.pods.extend(members.map(|it| (*it, protocol)));
                }
                ResolvedPeer::Block { cidr, except } if except.len() <= EXCEPTIONS_MAX => {
                    let exceptions: Vec<Cidr> = except.iter().filter_map(parse).collect();
                    self.blocks.extend(parse(cidr).map(|it| (protocol, it, exceptions)));
                }
                ResolvedPeer::Block { .. } => {}
            }
        }
    }
}

struct DnsPolicyQuery<'a> {
    resolved: &'a PolicyRules,
    dns_pod: &'a PolicySubject,
    protocol: Protocol,
    port: u16,
}

impl DnsPolicyQuery<'_> {
    /// Returns whether the rules allow the query. `rules` is `None` if the pod is not isolated. A pod selector matches
    /// if it selects the pod IP `member`, and an `ipBlock` matches if it contains any of `addresses`.
    fn is_allowed(
        &self,
        rules: Option<&[&ResolvedRule]>,
        member: IpAddr,
        addresses: &[IpAddr],
    ) -> bool {
        let contains = |cidr: &String| {
            let cidr = Cidr::parse_with_family(IpFamily::V4, cidr);
            cidr.is_ok_and(|cidr| addresses.iter().any(|it| cidr.contains(*it)))
        };
        let matches_peer = |peer: &ResolvedPeer| match peer {
            ResolvedPeer::Pods(group) => {
                self.resolved.peers.get(group).is_some_and(|it| it.contains(&member))
            }
            ResolvedPeer::Block { cidr, except } => contains(cidr) && !except.iter().any(contains),
        };
        let matches_rule = |rule: &&ResolvedRule| {
            rule.peers.as_ref().is_none_or(|items| items.iter().any(matches_peer))
                && rule
                    .ports
                    .as_ref()
                    .is_none_or(|items| items.iter().any(|it| self.matches_port(it)))
        };
        rules.is_none_or(|items| items.iter().any(matches_rule))
    }

    fn matches_port(&self, port: &ResolvedPort) -> bool {
        let matches_protocol = |protocol: &str| Protocol::parse(protocol) == Some(self.protocol);
        match port {
            ResolvedPort::Numbers { protocol, first, last } => {
                matches_protocol(protocol) && (*first..=*last).contains(&self.port)
            }
            ResolvedPort::Named { protocol, name } => {
                let mut dns_ports = self.dns_pod.ports.iter();
                matches_protocol(protocol)
                    && dns_ports.any(|it| it.name == *name && it.protocol == *protocol)
            }
            ResolvedPort::Sockets(group) => {
                let socket = (CLUSTER_DNS_ADDRESS, self.protocol, self.port);
                self.resolved.named_ports.get(group).is_some_and(|it| it.contains(&socket))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use kactor_json::{Value, json};

    use super::*;

    /// Returns a cache with one policy, which selects the pod (`egress`) or cluster DNS (`ingress`).
    fn cache_with_policy(direction: &str, rules: &Value, dns_uid: &str) -> PolicyCache {
        let mut policy = json!({"namespace": "n", "name": "p", "uid": "u"});
        policy[direction] = rules.clone();
        let policy_names = |policy_direction: &str| {
            if policy_direction == direction { json!(["n/p"]) } else { json!([]) }
        };
        let ports = json!([{"name": "dns", "protocol": "UDP", "port": 53}]);
        let subjects = json!({
            "pod": {"policies": policy_names("egress"), "ports": []},
            dns_uid: {"policies": policy_names("ingress"), "ports": ports},
        });
        let socket = SocketAddr::new(CLUSTER_DNS_ADDRESS, DNS_PORT);
        let chunks = [
            json!({"Policy": policy}),
            json!({"Subjects": subjects}),
            json!({"Peers": {"group": "dns", "addresses": [CLUSTER_DNS_ADDRESS]}}),
            json!({"Peers": {"group": "web", "addresses": ["10.244.0.2"]}}),
            json!({"Sockets": {"group": "UDP dns", "protocol": "UDP", "sockets": [socket]}}),
        ];
        let mut cache = PolicyCache::default();
        for (index, chunk) in chunks.iter().enumerate() {
            cache.apply_change(&index.to_string(), Some(chunk)).unwrap();
        }
        cache
    }

    /// Returns the protocols that the pod is denied.
    fn denied(direction: &str, rules: &Value, dns_uid: &str) -> String {
        let cache = cache_with_policy(direction, rules, dns_uid);
        let pods = BTreeMap::from([("pod".to_owned(), IpAddr::from([10, 244, 0, 2]))]);
        let server =
            DnsAddresses { service: [10, 96, 0, 10].into(), gateway: [10, 244, 0, 1].into() };
        let filter = plan(&cache, &plan_for_family(IpFamily::V4, &cache, &pods), &pods, server);
        let denied = filter.into_iter().flat_map(|it| it.denied);
        denied.map(|it| it.1.name()).collect::<BTreeSet<_>>().into_iter().collect()
    }

    #[test]
    fn queries_from_other_nodes_need_a_dns_ingress_rule() {
        let udp = json!([{"Numbers": {"protocol": "UDP", "first": 53, "last": 53}}]);
        let block = json!({"Block": {"cidr": "10.0.0.0/8", "except": ["10.1.0.0/16"]}});
        for (direction, rules, expected) in [
            ("egress", json!([]), None),
            ("ingress", json!([]), Some((0, 0))),
            ("ingress", json!([{}]), Some((0, 2))),
            ("ingress", json!([{"peers": [{"Pods": "web"}]}]), Some((2, 0))),
            ("ingress", json!([{"peers": [block], "ports": udp}]), Some((0, 1))),
        ] {
            let cache = cache_with_policy(direction, &rules, CLUSTER_DNS_UID);
            let resolved = plan_for_family(IpFamily::V4, &cache, &BTreeMap::new());
            let filter = plan_remote(&cache, &resolved, "kb");
            assert_eq!(filter.map(|it| (it.pods.len(), it.blocks.len())), expected, "{rules}");
        }
    }

    #[test]
    fn dns_rule_that_a_plugin_cannot_match_is_reported() {
        let port = |it: u16| json!([{"Numbers": {"protocol": "UDP", "first": it, "last": it}}]);
        let server = json!([{"Block": {"cidr": "10.96.0.10/32", "except": []}}]);
        for (rules, is_reported) in [
            (json!([{"ports": port(53)}]), true),
            (json!([{"peers": [{"Pods": "dns"}]}]), true),
            (json!([{"ports": [{"Sockets": "UDP dns"}]}]), true),
            (json!([{"ports": port(53)}, {"peers": server, "ports": port(LISTEN_PORT)}]), false),
            (json!([{}]), false),
            (json!([]), false),
        ] {
            let cache = cache_with_policy("egress", &rules, CLUSTER_DNS_UID);
            for limitation in [PolicyLimitation::Delegated("calico"), PolicyLimitation::Disabled] {
                let problem = problem_under_plugin(&cache, [10, 96, 0, 10].into(), &limitation);
                let has_fix = problem.map(|it| it.contains("n/p") && it.contains("10253/UDP"));
                assert_eq!(has_fix, is_reported.then_some(true), "{rules}: {limitation}");
            }
        }
    }

    #[test]
    fn query_needs_pod_egress_and_dns_ingress_rules() {
        let group = |name: &str| json!([{"peers": [{"Pods": name}]}]);
        let port = |port: Value| json!([{"ports": [port]}]);
        let number = |it: u16| json!({"Numbers": {"protocol": "UDP", "first": it, "last": it}});
        let block = |cidr: &str, except: &[&str]| json!([{"peers": [{"Block": {"cidr": cidr, "except": except}}]}]);
        for (direction, rules, expected) in [
            ("egress", json!([]), "tcpudp"),
            ("egress", json!([{}]), ""),
            ("egress", group("dns"), ""),
            ("egress", group("web"), "tcpudp"),
            ("egress", port(number(53)), "tcp"),
            ("egress", port(number(54)), "tcpudp"),
            ("egress", port(json!({"Sockets": "UDP dns"})), "tcp"),
            ("egress", block("10.96.0.10/32", &[]), ""),
            ("egress", block("10.244.0.0/16", &[]), ""),
            ("egress", block("0.0.0.0/0", &["10.244.0.0/16"]), "tcpudp"),
            ("egress", block("192.0.2.0/24", &[]), "tcpudp"),
            ("ingress", json!([]), "tcpudp"),
            ("ingress", group("web"), ""),
            ("ingress", group("dns"), "tcpudp"),
            ("ingress", port(json!({"Named": {"protocol": "UDP", "name": "dns"}})), "tcp"),
        ] {
            assert_eq!(denied(direction, &rules, CLUSTER_DNS_UID), expected, "{direction} {rules}");
        }
        assert_eq!(denied("egress", &json!([]), "another pod"), "", "an older control plane");
    }
}
