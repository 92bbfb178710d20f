//! Tests of pod IPv6 between IPv4-only hosts, and of load balancer addresses of both families.

use kactor_interfaces::{ControlPlaneClient, NetworkNodeClient, NoResponseError};
use kactor_protocol::node::{ApiReply, CallApi};

use super::*;

pub(super) const NODES: [(&str, &str, &str); 3] = [
    ("a", "10.244.0.0/24,fd00:244::/64", "192.0.2.1"),
    ("b", "10.244.1.0/24,fd00:244:0:1::/64", "192.0.2.2"),
    ("c", "10.244.2.0/24,fd00:244:0:2::/64", "198.51.100.3"),
];

pub(super) fn with_ipv6(config: &mut NetworkConfig) {
    config.service_cidr6 = Some("fd00:96::/112".to_owned());
}

/// Sends full-size packets from each host and its pod to the next host's pod, and checks that the source address is
/// preserved.
pub(super) fn assert_ipv6_mesh(hosts: &[TestHost]) {
    let pod_address =
        |host: usize, suffix: u8| format!("fd00:244:0:{host}::{suffix}").parse().unwrap();
    for (from, to) in [(0, 1), (1, 2), (2, 0)] {
        for (namespace, suffix) in [(&hosts[from].namespace, 1), (&hosts[from].pod, 2)] {
            assert_eq!(
                bulk_transfer(namespace, &hosts[to].pod, pod_address(to, 2)),
                pod_address(from, suffix)
            );
        }
    }
}

#[test]
fn ipv6_works_on_same_link_and_behind_router() {
    if !is_root() {
        return;
    }
    let router = create_router();
    let hosts = start_three_hosts_with(&router, with_ipv6);
    send_cluster_state(&hosts, &NODES);
    assert_ipv6_mesh(&hosts);
    assert_bulk_transfer(&hosts[0], &hosts[1]);
    let a = &hosts[0];
    let routes = || {
        ip(&a.namespace, "-6 route show proto 107")
            + &ip(&a.namespace, "-6 neigh show nud permanent")
    };
    assert!(routes().contains("fd00:244:0:1::/64 via fe80::af4:100"), "{}", routes());
    a.network.object_changed(NodeWatchKind::Nodes, "", "b", None);
    wait_for_sync(a);
    assert!(!routes().contains("af4:100") && routes().contains("af4:200"), "{}", routes());
    tear_down(hosts);
}

/// Responds to every request with the one Service, so that its announcer gets a confirmation.
#[derive(Default)]
struct FakeServiceApi(parking_lot::Mutex<Value>);

#[async_trait::async_trait]
impl ControlPlaneClient for FakeServiceApi {
    async fn call(&self, _: CallApi) -> Result<ApiReply, NoResponseError> {
        Ok(ApiReply { code: 200, body: self.0.lock().to_string().into() })
    }
}

#[test]
fn announces_load_balancer_addresses_on_failover() {
    if !is_root() {
        return;
    }
    const LOAD_BALANCER_IPS: [&str; 2] = ["192.0.2.65", "2001:db8::65"];
    let router = create_router();
    let hosts = start_three_hosts_with(&router, with_ipv6);
    ip(&router, "addr add 2001:db8::fe/64 dev one nodad");
    ip(&hosts[0].namespace, "addr add 2001:db8::1/64 dev eth0 nodad");
    ip(&hosts[1].namespace, "addr add 2001:db8::2/64 dev eth0 nodad");
    send_cluster_state(&hosts, &NODES);
    let api = std::sync::Arc::new(FakeServiceApi::default());
    for host in &hosts {
        let client = NetworkNodeClient { control_plane: api.clone(), warn: Box::new(|_, _| {}) };
        host.network.set_node_client(client);
    }
    let announce = |announcer: &TestHost| {
        let service = json!({
            "metadata": {"annotations": {"kactor.dev/announced-by": announcer.name}},
            "spec": {"clusterIP": "10.96.0.30", "ports": [{"port": 80}]},
            "status": {"loadBalancer": {"ingress": LOAD_BALANCER_IPS.map(|it| json!({"ip": it}))}},
        });
        api.0.lock().clone_from(&service);
        for host in &hosts {
            host.network.object_changed(
                NodeWatchKind::Services,
                "default",
                "balanced",
                Some(&service),
            );
        }
        for host in &hosts[..2] {
            let has_address = |it| ip(&host.namespace, "addr show dev eth0").contains(it);
            wait_until("only the announcer has the addresses", || {
                LOAD_BALANCER_IPS.map(has_address) == [host.name == announcer.name; 2]
            });
        }
    };
    let mac = |host: &TestHost| {
        let link = ip(&host.namespace, "-brief link show eth0");
        link.split_whitespace().nth(2).unwrap().to_owned()
    };
    let router_maps_to = |address: &str, host: &TestHost| {
        ip(&router, &format!("neigh show to {address}")).contains(&mac(host))
    };
    announce(&hosts[0]);
    for address in LOAD_BALANCER_IPS {
        let destination = SocketAddr::new(address.parse().unwrap(), 9);
        let send = || {
            UdpSocket::bind(if destination.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?
                .send_to(b"", destination)
        };
        netns::run_in(&router.netns, send).unwrap().unwrap();
        wait_until("the host responds to ARP and NDP", || router_maps_to(address, &hosts[0]));
    }
    let source = ip(&hosts[0].namespace, "route get 2001:db8::64");
    assert!(source.contains("src 2001:db8::1 "), "the host uses its own source address: {source}");
    for address in LOAD_BALANCER_IPS {
        // If kactor stops, the address must expire before another node takes it over, so its lifetime is short. A
        // running kactor must keep renewing it.
        let seconds_left = || {
            let output = ip(&hosts[0].namespace, &format!("-json addr show dev eth0 to {address}"));
            let output: Value = serde_json::from_str(&output).unwrap();
            let mut addresses = output[0]["addr_info"].as_array().unwrap().iter();
            addresses.find_map(|it| it["valid_life_time"].as_u64()).unwrap()
        };
        let mut before = seconds_left();
        assert!(before < 45, "{address} is valid for {before} s");
        wait_until("the address is renewed", || {
            let now = seconds_left();
            std::mem::replace(&mut before, now) < now
        });
    }
    // The router sends no more traffic, so it can learn of the move only from the announcement.
    announce(&hosts[1]);
    // The previous host can return and overwrite the router's entries, long after the move.
    for _ in 0..3 {
        wait_until("the router has learned the new MAC", || {
            LOAD_BALANCER_IPS.iter().all(|it| router_maps_to(it, &hosts[1]))
        });
        for address in LOAD_BALANCER_IPS {
            let entry = format!("{address} dev one lladdr {} nud stale", mac(&hosts[0]));
            ip(&router, &format!("neigh replace {entry}"));
        }
    }
    let arp_announce = || fs::read_to_string("/proc/sys/net/ipv4/conf/eth0/arp_announce").unwrap();
    assert_eq!(on_host(&hosts[0], arp_announce), "2\n");
    tear_down(hosts);
}
