//! IPv6 between hosts that have none of their own, and load balancers' addresses of both families.

use super::*;

pub(super) const NODES: [(&str, &str, &str); 3] = [
    ("a", "10.244.0.0/24,fd00:244::/64", "192.0.2.1"),
    ("b", "10.244.1.0/24,fd00:244:0:1::/64", "192.0.2.2"),
    ("c", "10.244.2.0/24,fd00:244:0:2::/64", "198.51.100.3"),
];

pub(super) fn with_ipv6(config: &mut NetworkConfig) {
    config.service_cidr6 = Some("fd00:96::/112".to_owned());
}

/// From each host and its pod to the next one's pod, in packets of full size; the source is kept.
pub(super) fn ipv6_goes_round(hosts: &[Host]) {
    let at = |host: usize, nth: u8| format!("fd00:244:0:{host}::{nth}").parse().unwrap();
    for (from, to) in [(0, 1), (1, 2), (2, 0)] {
        for (space, nth) in [(&hosts[from].space, 1), (&hosts[from].pod, 2)] {
            assert_eq!(carries_much_to(space, &hosts[to].pod, at(to, 2)), at(from, nth));
        }
    }
}

#[test]
fn ipv6_passes_between_hosts_on_one_link_and_behind_a_router() {
    if !is_root() {
        return;
    }
    let router = router();
    let hosts = three_with(&router, with_ipv6);
    tell(&hosts, &NODES);
    ipv6_goes_round(&hosts);
    carries_much(&hosts[0], &hosts[1]);
    let a = &hosts[0];
    let ways =
        || ip(&a.space, "-6 route show proto 107") + &ip(&a.space, "-6 neigh show nud permanent");
    assert!(ways().contains("fd00:244:0:1::/64 via fe80::af4:100"), "{}", ways());
    a.network.changed(Feed::Nodes, "", "b", None);
    settle(a);
    assert!(!ways().contains("af4:100") && ways().contains("af4:200"), "{}", ways());
    end(hosts);
}

#[test]
fn neighbours_are_told_when_another_host_takes_a_load_balancers_addresses() {
    if !is_root() {
        return;
    }
    const BALANCED: [&str; 2] = ["192.0.2.65", "2001:db8::65"];
    let router = router();
    let hosts = three_with(&router, with_ipv6);
    ip(&router, "addr add 2001:db8::fe/64 dev one nodad");
    ip(&hosts[0].space, "addr add 2001:db8::1/64 dev eth0 nodad");
    ip(&hosts[1].space, "addr add 2001:db8::2/64 dev eth0 nodad");
    tell(&hosts, &NODES);
    let announce = |by: &Host| {
        let service = json!({
            "metadata": {"annotations": {"kactor.dev/announced-by": by.name}},
            "spec": {"clusterIP": "10.96.0.30", "ports": [{"port": 80}]},
            "status": {"loadBalancer": {"ingress": BALANCED.map(|it| json!({"ip": it}))}},
        });
        for host in &hosts {
            host.network.changed(Feed::Services, "default", "balanced", Some(&service));
        }
        for host in &hosts[..2] {
            let has = |it| ip(&host.space, "addr show dev eth0").contains(it);
            until("one host has them", || BALANCED.map(has) == [host.name == by.name; 2]);
        }
    };
    let is_known_at = |address: &str, host: &Host| {
        let link = ip(&host.space, "-brief link show eth0");
        let hardware = link.split_whitespace().nth(2).unwrap();
        ip(&router, &format!("neigh show to {address}")).contains(hardware)
    };
    announce(&hosts[0]);
    for address in BALANCED {
        let at = SocketAddr::new(address.parse().unwrap(), 9);
        let send =
            || UdpSocket::bind(if at.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?.send_to(b"", at);
        netns::inside(&router.netns, send).unwrap().unwrap();
        until("the host answers who asks", || is_known_at(address, &hosts[0]));
    }
    let source = ip(&hosts[0].space, "route get 2001:db8::64");
    assert!(source.contains("src 2001:db8::1 "), "the host speaks as itself: {source}");
    // The router sends nothing more, so it asks nobody.
    announce(&hosts[1]);
    until("the router was told", || BALANCED.iter().all(|it| is_known_at(it, &hosts[1])));
    end(hosts);
}
