//! Decides which addresses a namespace may make the proxy connect to. Pure.
//!
//! NetworkPolicies admit the proxy for all namespaces or for none. So an address that a tenant writes into an
//! EndpointSlice or an `auth-url` must not be a pod of another namespace or a node, and must be one that the
//! namespace's egress policies allow. The proxy applies this to the addresses that it resolves at request time.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use kactor_cache::ClusterCache;
use kactor_protocol::policies::{ResolvedPeer, ResolvedPort, ResolvedRule};
use serde::{Deserialize, Serialize};

use crate::encoding;
use crate::route_table::{Route, is_in_networks};
use crate::url_template::{HostSource, host_source};

/// Maximum number of address blocks × port ranges per namespace. Further ones allow nothing.
const EGRESS_RULES_MAX: usize = 256;
/// A block with more exceptions allows nothing.
const EXCEPTIONS_MAX: usize = 32;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TargetPolicy {
    /// The administrator allows these for all namespaces.
    #[serde(with = "encoding")]
    pub allowed: Vec<IpNet>,
    /// The pod CIDRs, the addresses of the nodes and of the ingress, and what the administrator denies.
    #[serde(with = "encoding")]
    pub internal: Vec<IpNet>,
    /// The addresses at which the cluster serves Ingresses.
    pub ingress_addresses: BTreeSet<SocketAddr>,
    /// What the pods may reach outside the cluster, for each namespace in which all pods are isolated for egress.
    pub egress: BTreeMap<String, Vec<EgressRule>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EgressRule {
    #[serde(with = "encoding")]
    networks: Vec<IpNet>,
    #[serde(with = "encoding")]
    except: Vec<IpNet>,
    /// The first and the last TCP port.
    ports: (u16, u16),
}

/// The egress rules of one namespace, by the networks that they allow.
#[derive(Debug, Default)]
pub(crate) struct EgressIndex {
    by_network: BTreeMap<IpNet, Vec<EgressRule>>,
    prefix_lengths: BTreeSet<u8>,
}

impl EgressIndex {
    fn covering(&self, address: IpAddr) -> impl Iterator<Item = &EgressRule> {
        let networks =
            self.prefix_lengths.iter().filter_map(move |it| IpNet::new(address, *it).ok());
        networks.filter_map(|it| self.by_network.get(&it.trunc())).flatten()
    }
}

/// The text continues a sentence about the address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TargetRefusal {
    #[error(
        "is the address of a pod, of a node or in denied-backend-networks; name a Service that selects the pods, or \
         ask an administrator to add the address to allowed-backend-networks in the ConfigMap \
         kube-system/ingress-settings"
    )]
    Internal,
    #[error(
        "is not allowed by the namespace's egress NetworkPolicies; allow it there, or ask an administrator to add it \
         to allowed-backend-networks in the ConfigMap kube-system/ingress-settings"
    )]
    Egress,
}

impl TargetPolicy {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Adds the cluster's addresses and NetworkPolicies to the administrator's settings.
    pub(crate) fn add_cluster(&mut self, cache: &ClusterCache, ports: [u16; 2]) {
        let mut serving = crate::port_conflicts::virtual_ips(cache);
        for node in cache.nodes().iter() {
            let cidrs = node.pod_cidr.iter().chain(&node.pod_cidr6);
            self.internal.extend(cidrs.filter_map(|it| it.parse::<IpNet>().ok()));
            serving.extend(node.addresses.iter().filter_map(|it| it.parse::<IpAddr>().ok()));
        }
        for address in serving {
            self.internal.push(address.into());
            let ports = [80, 443].into_iter().chain(ports);
            self.ingress_addresses.extend(ports.map(|it| SocketAddr::new(address, it)));
        }
        self.internal = IpNet::aggregate(&self.internal);
        // If a policy selects only some pods, the namespace can run a pod that it does not select.
        let policies = || cache.network_policies().iter().filter(|it| it.policy.egress.is_some());
        for policy in policies().filter(|it| it.pods.is_everything()) {
            self.egress.entry(policy.policy.namespace.clone()).or_default();
        }
        for policy in policies() {
            if let Some(rules) = self.egress.get_mut(&policy.policy.namespace) {
                for rule in policy.policy.egress.iter().flatten() {
                    add_egress_rules(rule, rules);
                }
            }
        }
    }

    /// Checks an address that is not a pod of the namespace.
    pub(crate) fn check(&self, namespace: &str, target: SocketAddr) -> Result<(), TargetRefusal> {
        self.check_rules(self.egress.get(namespace).map(|it| it.iter()), target)
    }

    pub(crate) fn index_egress(&self, namespace: &str) -> Option<EgressIndex> {
        let mut index = EgressIndex::default();
        for rule in self.egress.get(namespace)? {
            for network in &rule.networks {
                index.prefix_lengths.insert(network.prefix_len());
                index.by_network.entry(network.trunc()).or_default().push(rule.clone());
            }
        }
        Some(index)
    }

    /// As `check`, for many addresses. `egress` is the result of `index_egress`.
    pub(crate) fn check_indexed(
        &self,
        egress: Option<&EgressIndex>,
        target: SocketAddr,
    ) -> Result<(), TargetRefusal> {
        self.check_rules(egress.map(|it| it.covering(target.ip())), target)
    }

    fn check_rules<'a>(
        &self,
        egress: Option<impl Iterator<Item = &'a EgressRule>>,
        target: SocketAddr,
    ) -> Result<(), TargetRefusal> {
        let address = target.ip();
        if is_in_networks(address, &self.allowed) {
            return Ok(());
        }
        if is_in_networks(address, &self.internal) {
            return Err(TargetRefusal::Internal);
        }
        let allows = |it: &EgressRule| {
            (it.ports.0..=it.ports.1).contains(&target.port())
                && is_in_networks(address, &it.networks)
                && !is_in_networks(address, &it.except)
        };
        match egress.map(|mut rules| rules.any(allows)) {
            Some(false) => Err(TargetRefusal::Egress),
            _ => Ok(()),
        }
    }
}

/// Whether the proxy looks up the route's auth server itself, and so needs the policy.
pub(crate) fn resolves_auth_url(route: &Route) -> bool {
    let auth = route.policies.external_auth.as_ref();
    auth.is_some_and(|it| it.service.is_none() && host_source(&it.url) == HostSource::Literal)
}

fn add_egress_rules(rule: &ResolvedRule, rules: &mut Vec<EgressRule>) {
    if rules.len() >= EGRESS_RULES_MAX {
        return;
    }
    let block = |peer: &ResolvedPeer| match peer {
        ResolvedPeer::Block { cidr, except } if except.len() <= EXCEPTIONS_MAX => {
            let except: Option<Vec<IpNet>> = except.iter().map(|it| it.parse().ok()).collect();
            Some((vec![cidr.parse::<IpNet>().ok()?], except?))
        }
        _ => None,
    };
    let range = |port: &ResolvedPort| match port {
        ResolvedPort::Numbers { protocol, first, last } if protocol == "TCP" => {
            Some((*first, *last))
        }
        _ => None,
    };
    let blocks: Vec<(Vec<IpNet>, Vec<IpNet>)> = match &rule.peers {
        Some(peers) => peers.iter().filter_map(block).take(EGRESS_RULES_MAX).collect(),
        None => vec![(
            ["0.0.0.0/0", "::/0"].iter().filter_map(|it| it.parse().ok()).collect(),
            Vec::new(),
        )],
    };
    let ranges: Vec<(u16, u16)> = match &rule.ports {
        Some(ports) => ports.iter().filter_map(range).collect(),
        None => vec![(0, u16::MAX)],
    };
    for (networks, except) in blocks {
        for &ports in ranges.iter().take(EGRESS_RULES_MAX.saturating_sub(rules.len())) {
            rules.push(EgressRule { networks: networks.clone(), except: except.clone(), ports });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_finds_only_the_rules_that_cover_an_address() {
        let rule = |network: String| EgressRule {
            networks: vec![network.parse().unwrap()],
            except: Vec::new(),
            ports: (80, 80),
        };
        let networks =
            (0..200).map(|it| format!("10.9.0.{it}/32")).chain(["10.9.0.9/16".to_owned()]);
        let egress = BTreeMap::from([("shop".to_owned(), networks.map(rule).collect())]);
        let policy = TargetPolicy { egress, ..TargetPolicy::default() };
        let index = policy.index_egress("shop").unwrap();
        for (target, n_rules, is_allowed) in [
            ("10.9.0.7:80", 2, true),
            ("10.9.0.7:81", 2, false),
            ("10.9.1.7:80", 1, true),
            ("10.8.0.7:80", 0, false),
            ("[2001:db8::1]:80", 0, false),
        ] {
            let target: SocketAddr = target.parse().unwrap();
            assert_eq!(index.covering(target.ip()).count(), n_rules, "{target}");
            assert_eq!(policy.check_indexed(Some(&index), target).is_ok(), is_allowed, "{target}");
            assert_eq!(policy.check("shop", target).is_ok(), is_allowed, "{target}");
        }
    }
}
