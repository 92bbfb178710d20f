//! What this node does for load balancers: addresses that it answers for, and how many endpoints it says that it has.
//!
//! Pure. The cluster's controller names the node that announces an address. Health checks answer as kube-proxy's do
//! (pkg/proxy/healthcheck), which balancers outside of the cluster ask.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use crate::cidr::{Family, ipv4};
use crate::view::{ObjectName, View};

/// The load balancers' addresses that the node answers for. Never another node's own: whoever may write a Service may name its
/// announcer, and a load balancer without a pool has the nodes' addresses.
pub fn announced_addresses(view: &View, node: &str) -> BTreeSet<IpAddr> {
    let own: BTreeSet<IpAddr> =
        view.node_networks().flat_map(|(_, it)| it.addresses.iter().copied()).collect();
    let by_us = view.balancers().filter_map(|(_, it)| it.announced.as_ref());
    by_us
        .filter(|(by, _)| by == node)
        .flat_map(|(_, addresses)| addresses.difference(&own).copied())
        .collect()
}

/// Those of `announced_addresses` that are of IPv4.
pub fn announced(view: &View, node: &str) -> BTreeSet<Ipv4Addr> {
    announced_addresses(view, node).into_iter().filter_map(ipv4).collect()
}

/// Who is asked about on which port.
pub fn health_ports(view: &View) -> BTreeMap<u16, &ObjectName> {
    view.balancers().filter_map(|(name, it)| Some((it.health_port?, name))).collect()
}

/// The HTTP answer on a health check's port: 200 if the node has ready endpoints of the family that it is asked by, else 503.
pub fn health_of(view: &View, node: &str, (family, port): (Family, u16)) -> String {
    let Some(name) = health_ports(view).remove(&port) else {
        return "HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
            .to_owned();
    };
    let ready: BTreeSet<IpAddr> = view
        .slices_of(name)
        .filter(|it| it.family == family)
        .flat_map(|it| &it.endpoints)
        .filter(|it| it.ready && it.node.as_deref() == Some(node))
        .map(|it| it.address)
        .collect();
    let n_ready = ready.len();
    let status = if n_ready > 0 { "200 OK" } else { "503 Service Unavailable" };
    let (namespace, name) = name;
    let body = format!(
        "{{\n\t\"service\": {{\n\t\t\"namespace\": \"{namespace}\",\n\t\t\"name\": \"{name}\"\n\t}},\n\
         \t\"localEndpoints\": {n_ready},\n\t\"serviceProxyHealthy\": true\n}}"
    );
    format!(
        "HTTP/1.1 {status}\r\nContent-Type: application/json\r\nX-Content-Type-Options: nosniff\r\n\
         X-Load-Balancing-Endpoint-Weight: {n_ready}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
        body.len()
    )
}

/// `health_of` a port that is asked by IPv4.
pub fn health(view: &View, node: &str, port: u16) -> String {
    health_of(view, node, (Family::V4, port))
}

#[cfg(test)]
mod tests {
    use kactor_protocol::node::Feed;
    use serde_json::{Value, json};

    use super::*;

    fn view() -> View {
        let mut view = View::default();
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
        for (feed, name, object) in
            [(Feed::Services, "web", service), (Feed::EndpointSlices, "web-1", slice)]
        {
            let at = ("default".to_owned(), name.to_owned());
            view.change(feed, at, Some(&object)).unwrap();
        }
        view
    }

    #[test]
    fn one_node_announces_an_address() {
        assert_eq!(
            announced_addresses(&view(), "n1"),
            BTreeSet::from([IpAddr::from([192, 0, 2, 65])])
        );
        assert_eq!(announced_addresses(&view(), "n2"), BTreeSet::new());
    }

    #[test]
    fn no_node_announces_the_address_of_another() {
        let mut view = view();
        let node =
            json!({"status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.65"}]}});
        view.change(Feed::Nodes, (String::new(), "n2".to_owned()), Some(&node)).unwrap();
        assert_eq!(announced_addresses(&view, "n1"), BTreeSet::new());
    }

    #[test]
    fn a_health_check_counts_the_nodes_own_ready_endpoints() {
        for (node, port, status, n_ready) in
            [("n1", 30100, "200 OK", 1), ("n2", 30100, "503 Service Unavailable", 0)]
        {
            let answer = health_of(&view(), node, (Family::V4, port));
            assert!(answer.starts_with(&format!("HTTP/1.1 {status}\r\n")), "{answer}");
            let (_, body) = answer.split_once("\r\n\r\n").unwrap();
            let body: Value = serde_json::from_str(body).unwrap();
            assert_eq!(
                body,
                json!({"service": {"namespace": "default", "name": "web"}, "localEndpoints": n_ready,
                       "serviceProxyHealthy": true})
            );
        }
        assert!(health_of(&view(), "n1", (Family::V4, 30101)).starts_with("HTTP/1.1 404"));
        assert!(health_of(&view(), "n1", (Family::V6, 30100)).starts_with("HTTP/1.1 503"));
    }
}
