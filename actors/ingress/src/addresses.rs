//! Computes the status addresses of Ingresses and Gateways. Each control host adds its own address and those of the
//! workers that poll it for their proxy configuration. The leader adds IPv6 addresses and removes dead hosts. This
//! module does no IO.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use kactor_cache::{ClusterCache, Node};
use kactor_json::{Value, json};
use kactor_model::json;
use kactor_model::well_known::NAT_ANNOTATION;
use kactor_protocol::store::Key;

use crate::shared_address::{self, ServingNodes};
use crate::workers::find_node;

#[derive(PartialEq)]
pub(crate) struct StatusAddresses {
    /// This host's address.
    pub local: IpAddr,
    pub is_serving: bool,
    pub is_leader: bool,
    /// The addresses of the other live control hosts.
    pub peers: Vec<IpAddr>,
    pub nodes: NodeAddresses,
}

/// The addresses that come from the cluster's Nodes and Services.
#[derive(Default, PartialEq)]
pub(crate) struct NodeAddresses {
    /// The workers that poll this host, and whether each is listening.
    workers: BTreeMap<IpAddr, bool>,
    /// The ready nodes that may run the ingress proxy. The proxy keeps running while kactor restarts on its node.
    ready: BTreeSet<IpAddr>,
    /// The nodes that were left out of `ready` because their host is suspected to be down.
    suspected: BTreeSet<IpAddr>,
    /// The IPv6 address of each of those nodes, by its first address.
    ipv6: BTreeMap<IpAddr, IpAddr>,
    /// The ingress proxy's virtual IPs. If not empty, they replace the hosts' addresses.
    shared: BTreeSet<IpAddr>,
}

impl NodeAddresses {
    pub fn new(cache: &ClusterCache, nodes: &ServingNodes<'_>, own_node: &str) -> Self {
        let mut result = Self { shared: shared_address::addresses(cache), ..Self::default() };
        for node in nodes.ready.iter().filter_map(|it| find_node(cache, it)) {
            let mut addresses = reachable_addresses(node);
            let Some(first) = addresses.next() else { continue };
            result.ready.insert(first);
            result.ipv6.extend(addresses.find(IpAddr::is_ipv6).map(|it| (first, it)));
            if let Some(ports) = nodes.reported.get(node.name()).filter(|_| node.name() != own_node)
            {
                result.workers.insert(first, ports.is_some());
            }
        }
        let suspected = cache.suspected_nodes().iter().filter_map(|it| find_node(cache, it));
        let addresses = suspected.filter_map(|it| reachable_addresses(it).next());
        result.suspected = addresses.filter(|it| !result.ready.contains(it)).collect();
        result
    }
}

/// Returns the node's addresses. A public address from `--nat` comes first, because the host publishes that one.
fn reachable_addresses(node: &Node) -> impl Iterator<Item = IpAddr> {
    let public = node.meta.annotation(NAT_ANNOTATION).and_then(|it| it.parse().ok());
    public.into_iter().chain(node.addresses.iter().filter_map(|it| it.parse().ok()))
}

impl StatusAddresses {
    fn merge<'a>(&self, current: impl Iterator<Item = &'a str>) -> BTreeSet<IpAddr> {
        let nodes = &self.nodes;
        if !nodes.shared.is_empty() {
            return nodes.shared.clone();
        }
        // Hosts that run on the same machine share an address. A host that failed to bind the port does not remove the
        // address, because another host on that machine may have bound it.
        let is_kept = |it: &IpAddr| {
            let is_known = *it == self.local || nodes.workers.contains_key(it);
            (self.peers.contains(it) && !nodes.suspected.contains(it))
                || (!is_known && (!self.is_leader || nodes.ready.contains(it)))
        };
        let current = current.filter_map(|it| it.parse::<IpAddr>().ok());
        let mut merged: BTreeSet<IpAddr> = current.filter(is_kept).collect();
        // The other hosts would keep removing the address of a suspected host.
        let is_published = self.is_serving && !nodes.suspected.contains(&self.local);
        merged.extend(is_published.then_some(self.local));
        merged.extend(nodes.workers.iter().filter(|it| *it.1).map(|it| *it.0));
        // A leader that runs an older kactor would keep removing IPv6 addresses that other hosts add.
        let ipv6 = nodes.ipv6.iter().filter(|it| self.is_leader && merged.contains(it.0));
        let ipv6: Vec<IpAddr> = ipv6.map(|it| *it.1).collect();
        merged.extend(ipv6);
        merged
    }

    /// Returns a merge patch for the status of an Ingress or Gateway.
    pub fn status_patch(&self, key: &Key, object: &Value) -> Value {
        match key.resource() {
            "ingresses" => self.ingress_patch(object),
            _ => self.gateway_patch(object),
        }
    }

    fn ingress_patch(&self, ingress: &Value) -> Value {
        let current = json::list(ingress, "/status/loadBalancer/ingress").iter();
        let addresses = self.merge(current.map(|it| json::text(it, "/ip")));
        json!({"loadBalancer": {"ingress": list_or_null(&addresses, |it| json!({"ip": it}))}})
    }

    fn gateway_patch(&self, gateway: &Value) -> Value {
        let current = json::list(gateway, "/status/addresses").iter();
        let mut addresses = self.merge(current.map(|it| json::text(it, "/value")));
        let requested = crate::gateway_api::requested_addresses(gateway);
        addresses.retain(|it| requested.is_empty() || requested.contains(it));
        json!({"addresses": list_or_null(&addresses, |it| json!({"type": "IPAddress", "value": it}))})
    }
}

/// An empty list becomes null, which removes the field.
fn list_or_null(addresses: &BTreeSet<IpAddr>, entry: impl Fn(String) -> Value) -> Value {
    match addresses.is_empty() {
        true => Value::Null,
        false => addresses.iter().map(|it| entry(it.to_string())).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::is_applied;

    #[test]
    fn hosts_add_themselves_and_leader_removes_dead_hosts() {
        let [first, second, dead] = [1, 2, 3].map(|it| IpAddr::from([192, 0, 2, it]));
        let entries =
            |addresses: &[IpAddr]| addresses.iter().map(|it| json!({"ip": it})).collect::<Value>();
        for (is_serving, is_leader, peers, current, expected) in [
            (true, false, vec![], vec![], vec![first]),
            (true, false, vec![second], vec![second, dead], vec![first, second, dead]),
            (true, true, vec![second], vec![second, dead], vec![first, second]),
            (false, false, vec![second], vec![first, second], vec![second]),
            (false, true, vec![], vec![first], vec![]),
            (false, false, vec![first], vec![first], vec![first]),
        ] {
            let status = json!({"loadBalancer": {"ingress": entries(&current)}});
            let addresses = StatusAddresses {
                local: first,
                is_serving,
                is_leader,
                peers,
                nodes: NodeAddresses::default(),
            };
            let patch = addresses.ingress_patch(&json!({"status": status}));
            let expected = if expected.is_empty() { Value::Null } else { entries(&expected) };
            assert_eq!(patch["loadBalancer"]["ingress"], expected);
            let second_patch = addresses.ingress_patch(&json!({"status": patch}));
            assert!(is_applied(&patch, &second_patch), "nothing is left to write");
        }
    }

    #[test]
    fn suspected_host_does_not_add_itself() {
        let [local, peer] = [1, 2].map(|it| IpAddr::from([192, 0, 2, it]));
        let nodes = NodeAddresses { suspected: [local].into(), ..NodeAddresses::default() };
        let addresses =
            StatusAddresses { local, is_serving: true, is_leader: false, peers: vec![peer], nodes };
        assert_eq!(addresses.merge(["192.0.2.2"].into_iter()), [peer].into());
    }

    #[test]
    fn publishes_worker_ipv6_and_virtual_ips() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        // 1 is this host, 2 and 3 are workers that poll it, 4 is restarting its kactor, and 5 is lost.
        let current = ["192.0.2.3", "192.0.2.4", "192.0.2.5", "2001:db8::3"];
        for (is_leader, shared, expected) in [
            (true, None, "192.0.2.1 192.0.2.2 192.0.2.4 2001:db8::2"),
            (false, None, "192.0.2.1 192.0.2.2 192.0.2.4 192.0.2.5 2001:db8::3"),
            (false, Some(ip("192.0.2.64")), "192.0.2.64"),
        ] {
            let nodes = NodeAddresses {
                workers: [(ip("192.0.2.2"), true), (ip("192.0.2.3"), false)].into(),
                ready: (1..=4).map(|it| IpAddr::from([192, 0, 2, it])).collect(),
                ipv6: [2, 3]
                    .map(|it| ([192, 0, 2, it].into(), ip(&format!("2001:db8::{it}"))))
                    .into(),
                suspected: BTreeSet::new(),
                shared: shared.into_iter().collect(),
            };
            let (local, peers) = (ip("192.0.2.1"), Vec::new());
            let addresses = StatusAddresses { local, is_serving: true, is_leader, peers, nodes };
            let merged = addresses.merge(current.into_iter());
            let merged: Vec<String> = merged.iter().map(ToString::to_string).collect();
            assert_eq!(merged.join(" "), expected);
        }
    }
}
