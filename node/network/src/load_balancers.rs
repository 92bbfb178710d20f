//! LoadBalancer Services on this node: the addresses that it announces and its health check node ports.
//!
//! No IO. A cluster controller selects the node that announces an address with ARP or NDP. Health check responses match
//! kube-proxy's (pkg/proxy/healthcheck), which external load balancers poll.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::cache::{NetworkCache, ObjectName};
use crate::cidr::IpFamily;

/// Returns the load balancer addresses that `node` announces. Node addresses are excluded: anyone who can write a
/// Service can set its announcing node, and a load balancer without an address pool uses the nodes' addresses.
pub fn announced_addresses(cache: &NetworkCache, node: &str) -> BTreeSet<IpAddr> {
    if cache.node_networks().any(|(name, it)| name == node && it.is_in_trial) {
        return BTreeSet::new(); // The addresses are those of the real cluster.
    }
    let node_addresses: BTreeSet<IpAddr> =
        cache.node_networks().flat_map(|(_, it)| it.addresses.iter().copied()).collect();
    let announcements = cache.load_balancers().filter_map(|(_, it)| it.announced.as_ref());
    announcements
        .filter(|(announcer, _)| announcer == node)
        .flat_map(|(_, addresses)| addresses.difference(&node_addresses).copied())
        .collect()
}

/// Describes the addresses that this node should announce, and that are in none of its subnets.
pub fn describe_off_link(addresses: &[IpAddr]) -> Option<String> {
    let (first, others) = addresses.split_first()?;
    let others = match others.len() {
        0 => String::new(),
        n => format!(" and {n} more"),
    };
    Some(format!(
        "this host is in another subnet than the load balancer address {first}{others}, so it cannot announce \
         that; choose a --load-balancer-pool in its subnet, or give the Node the label \
         node.kubernetes.io/exclude-from-external-load-balancers"
    ))
}

/// Maps each `healthCheckNodePort` to its Service.
pub fn health_ports(cache: &NetworkCache) -> BTreeMap<u16, &ObjectName> {
    cache.load_balancers().filter_map(|(name, it)| Some((it.health_port?, name))).collect()
}

/// Builds the HTTP response for a health check node port: 200 if the node has ready endpoints in the request's IP
/// family and its Service proxy is healthy, otherwise 503.
pub fn health_check_response(
    cache: &NetworkCache,
    node: &str,
    (family, port): (IpFamily, u16),
    is_proxy_healthy: bool,
) -> String {
    let Some(name) = health_ports(cache).remove(&port) else {
        return "HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
            .to_owned();
    };
    let ready: BTreeSet<IpAddr> = cache
        .proxied_slices_of(name, family)
        .flat_map(|it| &it.endpoints)
        .filter(|it| it.ready && it.node.as_deref() == Some(node))
        .map(|it| it.address)
        .collect();
    let n_ready = ready.len();
    let status = if n_ready > 0 && is_proxy_healthy { "200 OK" } else { "503 Service Unavailable" };
    let (namespace, name) = name;
    let body = format!(
        "{{\n\t\"service\": {{\n\t\t\"namespace\": \"{namespace}\",\n\t\t\"name\": \"{name}\"\n\t}},\n\
         \t\"localEndpoints\": {n_ready},\n\t\"serviceProxyHealthy\": {is_proxy_healthy}\n}}"
    );
    format!(
        "HTTP/1.1 {status}\r\nContent-Type: application/json\r\nX-Content-Type-Options: nosniff\r\n\
         X-Load-Balancing-Endpoint-Weight: {n_ready}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
        body.len()
    )
}

#[cfg(test)]
mod tests {
    use kactor_json::{Value, json};
    use kactor_protocol::node::NodeWatchKind;

    use super::*;

    fn test_cache() -> NetworkCache {
        let mut cache = NetworkCache::default();
        let service = json!({
            "metadata": {"annotations": {"kactor.dev/announced-by": "n1"}},
            "spec": {"clusterIP": "10.96.0.7", "healthCheckNodePort": 30100, "ports": [{"port": 80}]},
            "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.65", "ipMode": "VIP"}]}},
        });
        let slice = json!({
            "metadata": {"labels": {"kubernetes.io/service-name": "web"}},
            "addressType": "IPv4",
            "ports": [{"port": 8080}],
            "endpoints": [
                {"addresses": ["10.244.0.2"], "nodeName": "n1"},
                {"addresses": ["10.244.0.3"], "nodeName": "n1", "conditions": {"ready": false}},
                {"addresses": ["10.244.1.2"], "nodeName": "n2", "conditions": {"ready": false}},
            ],
        });
        for (watch_kind, name, object) in [
            (NodeWatchKind::Services, "web", service),
            (NodeWatchKind::EndpointSlices, "web-1", slice),
        ] {
            let key = ("default".to_owned(), name.to_owned());
            cache.apply_change(watch_kind, key, Some(&object)).unwrap();
        }
        cache
    }

    #[test]
    fn only_selected_node_announces_address() {
        assert_eq!(
            announced_addresses(&test_cache(), "n1"),
            BTreeSet::from([IpAddr::from([192, 0, 2, 65])])
        );
        assert_eq!(announced_addresses(&test_cache(), "n2"), BTreeSet::new());
    }

    #[test]
    fn does_not_announce_another_nodes_address() {
        let mut cache = test_cache();
        let node =
            json!({"status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.65"}]}});
        cache
            .apply_change(NodeWatchKind::Nodes, (String::new(), "n2".to_owned()), Some(&node))
            .unwrap();
        assert_eq!(announced_addresses(&cache, "n1"), BTreeSet::new());
    }

    #[test]
    fn trial_of_a_restore_announces_nothing() {
        let mut cache = test_cache();
        let node = json!({"metadata": {"annotations": {"kactor.dev/trial": "why"}}});
        cache
            .apply_change(NodeWatchKind::Nodes, (String::new(), "n1".to_owned()), Some(&node))
            .unwrap();
        assert_eq!(announced_addresses(&cache, "n1"), BTreeSet::new());
    }

    #[test]
    fn health_check_counts_local_ready_endpoints() {
        for (node, port, status, n_ready) in
            [("n1", 30100, "200 OK", 1), ("n2", 30100, "503 Service Unavailable", 0)]
        {
            let response = health_check_response(&test_cache(), node, (IpFamily::V4, port), true);
            assert!(response.starts_with(&format!("HTTP/1.1 {status}\r\n")), "{response}");
            let (_, body) = response.split_once("\r\n\r\n").unwrap();
            let body: Value = serde_json::from_str(body).unwrap();
            assert_eq!(
                body,
                json!({"service": {"namespace": "default", "name": "web"}, "localEndpoints": n_ready,
                       "serviceProxyHealthy": true})
            );
        }
        assert!(
            health_check_response(&test_cache(), "n1", (IpFamily::V4, 30101), true)
                .starts_with("HTTP/1.1 404")
        );
        assert!(
            health_check_response(&test_cache(), "n1", (IpFamily::V6, 30100), true)
                .starts_with("HTTP/1.1 503")
        );
        let unhealthy = health_check_response(&test_cache(), "n1", (IpFamily::V4, 30100), false);
        assert!(
            unhealthy.starts_with("HTTP/1.1 503") && unhealthy.contains(": false"),
            "{unhealthy}"
        );
    }
}
