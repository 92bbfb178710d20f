//! Plans the address of this host's Ingress proxy, and admits the proxies of other hosts. No IO.
//!
//! Only for the built-in network: a CNI plugin may give the proxy's address to a pod, or masquerade to it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use kactor_protocol::policies::{INGRESS_PROXY_ADDRESS, PolicyChunk, ProxySource};

use super::{AllowedPeer, PolicyCache, PolicyRules};
use crate::cidr::{Cidr, IpFamily};

/// The source NAT for the connections of this host's proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ProxyNat {
    pub user: u32,
    pub address: IpAddr,
    /// The pod networks of the other hosts.
    pub destinations: Vec<Cidr>,
    /// Whether other senders are kept from the address. It grants nothing while there is no policy.
    pub is_guarded: bool,
}

/// Returns `None` if the proxy keeps the host's address.
pub(crate) fn plan_nat(cache: &PolicyCache, pod_cidr: Cidr, user: u32) -> Option<ProxyNat> {
    let cidrs = cache.chunks.values().find_map(|it| match it {
        PolicyChunk::ProxyDestinations(cidrs) => Some(cidrs),
        _ => None,
    })?;
    let address = pod_cidr.first_address();
    let mut networks: Vec<IpNet> = cidrs.iter().filter_map(|it| it.parse().ok()).collect();
    networks.retain(|it| pod_cidr.family().contains(it.addr()) && !it.contains(&address));
    let networks = IpNet::aggregate(&networks).into_iter();
    let destinations: Vec<Cidr> =
        networks.filter_map(|it| Cidr::new(it.addr(), it.prefix_len())).collect();
    let is_guarded = cache.has_policies();
    (!destinations.is_empty()).then_some(ProxyNat { user, address, destinations, is_guarded })
}

/// Adds the proxies to each ingress rule that selects them or admits their hosts. Egress rules do not get them, because
/// no proxy listens on its address.
pub(crate) fn admit(family: IpFamily, cache: &PolicyCache, rules: &mut PolicyRules) {
    let mut proxies: Vec<&ProxySource> = Vec::new();
    let mut selecting: BTreeSet<&str> = BTreeSet::new();
    for chunk in cache.chunks.values() {
        match chunk {
            PolicyChunk::IngressProxies(all) => {
                proxies.extend(all.iter().filter(|it| family.contains(it.address)));
            }
            PolicyChunk::Peers { group, addresses }
                if addresses.contains(&INGRESS_PROXY_ADDRESS) =>
            {
                selecting.insert(group.as_str());
            }
            _ => {}
        }
    }
    let admits = |peer: &AllowedPeer, proxy: &ProxySource| match peer {
        AllowedPeer::Pods(group) => selecting.contains(group.as_str()),
        AllowedPeer::IpBlock { cidr, except } => proxy
            .host_addresses
            .iter()
            .any(|host| cidr.contains(*host) && !except.iter().any(|it| it.contains(*host))),
    };
    // Rules that admit the same proxies share a set.
    let mut groups: BTreeMap<BTreeSet<IpAddr>, String> = BTreeMap::new();
    for peers in rules.ingress.policies.values_mut().flatten().filter_map(|it| it.peers.as_mut()) {
        let admitted = proxies.iter().filter(|proxy| peers.iter().any(|it| admits(it, proxy)));
        let addresses: BTreeSet<IpAddr> = admitted.map(|it| it.address).collect();
        if !addresses.is_empty() {
            let name = format!("ingress proxies {}", groups.len());
            peers.push(AllowedPeer::Pods(groups.entry(addresses).or_insert(name).clone()));
        }
    }
    rules.peers.extend(groups.into_iter().map(|(addresses, name)| (name, addresses)));
}

#[cfg(test)]
mod tests {
    use kactor_json::{Value, json};

    use super::*;
    use crate::policies::plan_for_family;

    fn cache_of(chunks: &[Value]) -> PolicyCache {
        let mut cache = PolicyCache::default();
        for (index, chunk) in chunks.iter().enumerate() {
            cache.apply_change(&index.to_string(), Some(chunk)).unwrap();
        }
        cache
    }

    #[test]
    fn selector_or_host_address_admits_a_proxy() {
        let block =
            |cidr: &str, except: &[&str]| json!({"Block": {"cidr": cidr, "except": except}});
        for (peer, expected) in [
            (json!({"Pods": "proxy"}), "10.244.0.0 10.244.1.0 fd00::"),
            (json!({"Pods": "web"}), ""),
            (block("192.0.2.0/24", &["192.0.2.1/32"]), "10.244.1.0"),
            (block("10.244.0.1/32", &[]), "10.244.0.0"),
            (block("0.0.0.0/0", &["10.244.0.0/16"]), "10.244.0.0 10.244.1.0"),
            (block("fd00::1/128", &[]), "fd00::"),
            (block("198.51.100.0/24", &[]), ""),
        ] {
            let list = json!([{"peers": [peer]}]);
            let cache = cache_of(&[
                json!({"Policy": {"namespace": "n", "name": "p", "uid": "u", "ingress": list, "egress": list}}),
                json!({"Peers": {"group": "proxy", "addresses": [INGRESS_PROXY_ADDRESS]}}),
                json!({"IngressProxies": [
                    {"address": "10.244.0.0", "host_addresses": ["192.0.2.1", "10.244.0.1"]},
                    {"address": "10.244.1.0", "host_addresses": ["192.0.2.2"]},
                    {"address": "fd00::", "host_addresses": ["fd00::1"]},
                ]}),
            ]);
            let mut admitted: Vec<String> = Vec::new();
            for family in IpFamily::BOTH {
                let mut rules = plan_for_family(family, &cache, &BTreeMap::new());
                let egress = rules.egress.clone();
                admit(family, &cache, &mut rules);
                assert_eq!(rules.egress, egress);
                let members = rules.peers.get("ingress proxies 0").into_iter().flatten();
                admitted.extend(members.map(IpAddr::to_string));
            }
            assert_eq!(admitted.join(" "), expected, "{list}");
        }
    }

    #[test]
    fn nat_covers_only_the_pods_of_other_hosts() {
        let cidrs = ["10.244.0.0/24", "10.244.2.0/24", "10.244.3.0/24", "fd00::/64"];
        let cache = cache_of(&[json!({"ProxyDestinations": cidrs})]);
        let cidr = |text: &str| text.parse::<Cidr>().unwrap();
        let nat = plan_nat(&cache, cidr(cidrs[0]), 1).unwrap();
        assert_eq!(nat.destinations, [cidr("10.244.2.0/23")]);
        assert_eq!(plan_nat(&cache, cidr(cidrs[3]), 1), None);
        assert_eq!(plan_nat(&cache_of(&[]), cidr(cidrs[0]), 1), None);
    }
}
