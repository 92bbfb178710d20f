//! Remembers which node announced each load balancer address before this one. No IO.
//!
//! While that node is cordoned or shutting down but still up, it keeps serving the connections that it has. A node that
//! has failed gets nothing, because its clients should learn at once that their connections are gone.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::cache::NetworkCache;

/// For a load balancer address, the address of the node that has its open connections.
pub type Forwards = BTreeMap<IpAddr, IpAddr>;

#[derive(Debug, Default)]
pub struct HandOvers {
    /// The last other node that announced each address.
    others: BTreeMap<IpAddr, String>,
}

impl HandOvers {
    pub fn update(&mut self, cache: &NetworkCache, own_node: &str) -> Forwards {
        let mut previous = std::mem::take(&mut self.others);
        let mut forwards = Forwards::new();
        for (announcer, addresses) in
            cache.load_balancers().filter_map(|(_, it)| it.announced.as_ref())
        {
            for address in addresses {
                if announcer != own_node {
                    self.others.insert(*address, announcer.clone());
                } else if let Some(node) = previous.remove(address) {
                    forwards
                        .extend(draining_address(cache, &node, *address).map(|it| (*address, it)));
                    self.others.insert(*address, node);
                }
            }
        }
        forwards
    }
}

fn draining_address(cache: &NetworkCache, node: &str, like: IpAddr) -> Option<IpAddr> {
    let (_, network) = cache.node_networks().find(|(name, it)| *name == node && it.is_draining)?;
    network.addresses.iter().copied().find(|it| it.is_ipv4() == like.is_ipv4())
}

#[cfg(test)]
mod tests {
    use kactor_json::json;
    use kactor_protocol::node::NodeWatchKind;

    use super::*;

    #[test]
    fn forwards_only_to_the_previous_announcer_and_only_while_it_drains() {
        let (mut cache, mut hand_overs) = (NetworkCache::default(), HandOvers::default());
        for (announcer, is_draining, expected) in [
            ("own", true, "{}"),
            ("other", true, "{}"),
            ("own", false, "{}"),
            ("own", true, "{192.0.2.65: 192.0.2.2}"),
            ("own", false, "{}"),
        ] {
            let service = json!({
                "metadata": {"annotations": {"kactor.dev/announced-by": announcer}},
                "spec": {"clusterIP": "10.96.0.7", "ports": [{"port": 80}]},
                "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.65", "ipMode": "VIP"}]}},
            });
            let node = json!({
                "spec": {"unschedulable": is_draining},
                "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.2"}]},
            });
            for (kind, namespace, name, object) in [
                (NodeWatchKind::Services, "default", "web", service),
                (NodeWatchKind::Nodes, "", "other", node),
            ] {
                cache
                    .apply_change(kind, (namespace.to_owned(), name.to_owned()), Some(&object))
                    .unwrap();
            }
            assert_eq!(format!("{:?}", hand_overs.update(&cache, "own")), expected, "{announcer}");
        }
    }
}
