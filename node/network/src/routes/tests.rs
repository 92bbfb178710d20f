//! Table tests of route planning.

use kactor_json::json;
use kactor_protocol::node::NodeWatchKind;

use super::*;

fn cache_with_nodes(nodes: &[(&str, &[&str], &[&str])]) -> NetworkCache {
    let mut cache = NetworkCache::default();
    for (name, cidrs, addresses) in nodes {
        let addresses: Vec<_> =
            addresses.iter().map(|it| json!({"type": "InternalIP", "address": it})).collect();
        let node = json!({"spec": {"podCIDRs": cidrs}, "status": {"addresses": addresses}});
        let key = (String::new(), (*name).to_owned());
        cache.apply_change(NodeWatchKind::Nodes, key, Some(&node)).unwrap();
    }
    cache
}

pub(super) fn host_address(address: &str, prefix_len: u8, link: u32, mtu: u32) -> HostAddress {
    HostAddress { link, address: address.parse().unwrap(), prefix_len, mtu }
}

pub(super) fn local_networks(host_addresses: &[HostAddress]) -> LocalNetworks<'_> {
    LocalNetworks {
        node_name: "a",
        pod_cidr: "10.244.0.0/24".parse().unwrap(),
        service_cidr: "10.96.0.0/16".parse().unwrap(),
        ipv6: None,
        host_addresses,
    }
}

pub(super) fn dual_stack_networks(host: &[HostAddress]) -> LocalNetworks<'_> {
    let ipv6 = ["fd00:244::/64", "fd00:96::/112"].map(|it| it.parse().unwrap());
    LocalNetworks { ipv6: Some(ipv6), ..local_networks(host) }
}

fn describe_routes(host: &[HostAddress], nodes: &[(&str, &[&str], &[&str])]) -> String {
    format_routes(plan(&local_networks(host), &cache_with_nodes(nodes)))
}

fn format_routes(routes: PodRoutes) -> String {
    let direct = routes
        .direct
        .iter()
        .map(|(destination, it)| format!("{destination} via {} on {}", it.via, it.link));
    let tunneled = routes
        .tunneled
        .iter()
        .map(|(destination, it)| format!("{destination} through {}", it.host));
    direct.chain(tunneled).chain(routes.problems).collect::<Vec<_>>().join("; ")
}

#[test]
fn prefers_shared_link_over_tunnel() {
    let host = [host_address("192.0.2.1", 24, 7, 1500), host_address("198.51.100.1", 32, 8, 1500)];
    let a = ("a", &["10.244.0.0/24"][..], &["192.0.2.1"][..]);
    let b = ("b", &["10.244.1.0/24"][..], &["203.0.113.9", "192.0.2.2"][..]);
    let c = ("c", &["10.244.2.0/24"][..], &["203.0.113.5"][..]);
    // A /32 address is not a shared link.
    let d = ("d", &["10.244.3.0/24"][..], &["198.51.100.2"][..]);
    assert_eq!(
        describe_routes(&host, &[a, b, c, d]),
        "10.244.1.0/24 via 192.0.2.2 on 7; 10.244.2.0/24 through 203.0.113.5; \
         10.244.3.0/24 through 198.51.100.2"
    );
}

#[test]
fn kubelet_cannot_claim_a_network_that_is_not_free() {
    let host = [host_address("192.0.2.1", 24, 7, 1500)];
    for (cidr, address, problem) in [
        ("10.244.1.0/25", "192.0.2.9", "overlaps 10.244.1.0/24"),
        ("10.244.2.0/24", "192.0.2.9", "overlaps 10.244.2.0/24"),
        ("10.244.3.0/25", "192.0.2.9", "overlaps 10.244.3.0/24"),
        ("198.51.100.0/24", "192.0.2.9", "is outside the cluster's"),
        ("10.244.4.0/24", "192.0.2.255", "has no usable address"),
    ] {
        let mut cache = cache_with_nodes(&[
            ("host", &["10.244.1.0/24"][..], &["192.0.2.2"][..]),
            ("same-host", &["10.244.3.0/24"][..], &["192.0.2.1"][..]),
        ]);
        cache.cluster_cidrs = vec!["10.244.0.0/16".parse().unwrap()];
        for (name, created_at, cidr, address) in [
            ("older", "2026-01-01T00:00:00Z", "10.244.2.0/24", "192.0.2.3"),
            ("b", "2026-01-02T00:00:00Z", cidr, address),
        ] {
            let addresses = json!([{"type": "InternalIP", "address": address}]);
            let node = json!({
                "metadata": {"creationTimestamp": created_at},
                "spec": {"podCIDR": cidr},
                "status": {"addresses": addresses, "nodeInfo": {"kubeletVersion": ""}},
            });
            let key = (String::new(), name.to_owned());
            cache.apply_change(NodeWatchKind::Nodes, key, Some(&node)).unwrap();
        }
        let text = format_routes(plan(&local_networks(&host), &cache));
        let routes = "10.244.1.0/24 via 192.0.2.2 on 7; 10.244.2.0/24 via 192.0.2.3 on 7; ";
        assert!(text.starts_with(routes) && text.ends_with(problem), "{text}");
        let unmasqueraded = cache.pod_cidrs_in(IpFamily::V4);
        assert!(unmasqueraded.contains(&"10.244.2.0/24".parse().unwrap()), "{cidr}");
        assert!(unmasqueraded.iter().all(|it| cache.cluster_cidrs[0].overlaps(*it)), "{cidr}");
    }
}

#[test]
fn skips_nodes_on_same_host_and_without_pod_cidr() {
    let host = [host_address("192.0.2.1", 24, 7, 1500)];
    let same_host = ("same-host", &["10.244.1.0/24"][..], &["192.0.2.1"][..]);
    let no_cidr = ("no-cidr", &[][..], &["192.0.2.3"][..]);
    assert_eq!(describe_routes(&host, &[same_host, no_cidr]), "");
}

#[test]
fn skips_looping_addresses_and_overlapping_cidrs() {
    let host = [host_address("192.0.2.1", 24, 7, 1500)];
    for (cidr, address, expected) in [
        ("10.244.1.0/24", "10.244.0.7", "node b has no usable address"),
        ("10.244.1.0/24", "127.0.0.1", "node b has no usable address"),
        ("10.244.0.0/25", "192.0.2.2", "pod CIDR 10.244.0.0/25 of node b overlaps 10.244.0.0/24"),
        ("10.96.4.0/24", "192.0.2.2", "pod CIDR 10.96.4.0/24 of node b overlaps 10.96.0.0/16"),
        ("192.0.2.0/24", "192.0.2.2", "node b has an address inside its own pod CIDR 192.0.2.0/24"),
    ] {
        assert_eq!(describe_routes(&host, &[("b", &[cidr], &[address])]), expected);
    }
    let b = ("b", &["10.244.1.0/24"][..], &["192.0.2.2"][..]);
    let c = ("c", &["10.244.1.0/24"][..], &["192.0.2.3"][..]);
    assert_eq!(
        describe_routes(&host, &[b, c]),
        "10.244.1.0/24 via 192.0.2.2 on 7; pod CIDR 10.244.1.0/24 of node c overlaps 10.244.1.0/24"
    );
}

#[test]
fn tunnel_mtu_follows_link_with_node_address() {
    let host = [host_address("192.0.2.1", 24, 7, 9000), host_address("198.51.100.1", 24, 8, 1400)];
    let with_node = cache_with_nodes(&[("a", &["10.244.0.0/24"], &["192.0.2.1"])]);
    assert_eq!(plan(&local_networks(&host), &with_node).tunnel_mtu, 8950);
    assert_eq!(
        plan(&local_networks(&host), &NetworkCache::default()).tunnel_mtu,
        1350,
        "unknown node address: the smallest MTU"
    );
    assert_eq!(plan(&local_networks(&[]), &with_node).tunnel_mtu, 1450);
}

#[test]
fn ipv6_always_uses_tunnel_and_only_if_dual_stack() {
    let host = [host_address("192.0.2.1", 24, 7, 1300)];
    let b = ("b", &["10.244.1.0/24", "fd00:244:0:1::/64"][..], &["2001:db8::2", "192.0.2.2"][..]);
    let c = ("c", &["10.244.2.0/24", "fd00:244::/48"][..], &["203.0.113.5"][..]);
    let routes = plan(&dual_stack_networks(&host), &cache_with_nodes(&[b, c]));
    assert_eq!(routes.tunnel_mtu, 1280, "the minimum for IPv6");
    let hops: Vec<String> =
        routes.peers().iter().map(|it| it.next_hop(IpFamily::V6).to_string()).collect();
    assert_eq!(hops, ["fe80::af4:100", "fe80::af4:200"]);
    assert_eq!(
        format_routes(routes),
        "10.244.1.0/24 via 192.0.2.2 on 7; 10.244.2.0/24 through 203.0.113.5; fd00:244:0:1::/64 through \
             192.0.2.2; pod CIDR fd00:244::/48 of node c overlaps fd00:244::/64"
    );
    assert_eq!(describe_routes(&host, &[b]), "10.244.1.0/24 via 192.0.2.2 on 7");
}
