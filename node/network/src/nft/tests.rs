//! Tests the rules in a real kernel: a host with two pods and an external client, each in its own namespace.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use kactor_json::{Value, json};
use kactor_protocol::node::NodeWatchKind;

use super::replace;
use crate::cache::NetworkCache;
use crate::cidr::Cidr;
use crate::ipam::{HostPortMapping, Protocol};
use crate::links::tests::{self as link_tests, TestNamespace};
use crate::links::{self, BridgeConfig};
use crate::names::NetworkNames;
use crate::ruleset::{self, RuleContext};

const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 244, 0, 1);
const POD_A: Ipv4Addr = Ipv4Addr::new(10, 244, 0, 2);
const POD_B: Ipv4Addr = Ipv4Addr::new(10, 244, 0, 3);
/// The host's address as seen by the external client.
const HOST: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const CLIENT: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 9);

/// A network outside the host and its pods. Packets to it leave the host unless a rule redirects them.
fn external_network() -> Cidr {
    "203.0.113.0/24".parse().unwrap()
}

struct NftTestNetwork {
    names: NetworkNames,
    pod_a: TestNamespace,
    pod_b: TestNamespace,
    client: TestNamespace,
}

/// Builds the network. Pods reply on port 53 with their name. The client is attached to a second bridge, which acts as
/// the external network.
fn test_network() -> NftTestNetwork {
    let create_bridge = |node_id: &str, gateway: Ipv4Addr, services: &str| {
        let names = NetworkNames::for_node(node_id);
        let service_cidr: Cidr = services.parse().unwrap();
        let dns_address = service_cidr.ipv4_address_at(10).unwrap();
        let pod_cidr = Cidr::new(gateway, 24).unwrap();
        let bridge =
            BridgeConfig { gateway, pod_cidr, service_cidr, dns_address, serves_dns: true };
        links::set_up_bridge(&names, &bridge).unwrap();
        names
    };
    let (names, external_bridge) = (
        create_bridge("t", GATEWAY, "10.96.0.0/16"),
        create_bridge("outside", HOST, "198.18.0.0/16"),
    );
    let (pod_a, pod_b, client) = (TestNamespace::new(), TestNamespace::new(), TestNamespace::new());
    links::connect_pod(&names, "a", &pod_a.path, &[(POD_A.into(), GATEWAY.into())]).unwrap();
    links::connect_pod(&names, "b", &pod_b.path, &[(POD_B.into(), GATEWAY.into())]).unwrap();
    links::connect_pod(&external_bridge, "client", &client.path, &[(CLIENT.into(), HOST.into())])
        .unwrap();
    pod_a.serve(53, "a");
    pod_b.serve(53, "b");
    NftTestNetwork { names, pod_a, pod_b, client }
}

fn rule_context(names: &NetworkNames, ports: Vec<HostPortMapping>) -> RuleContext {
    RuleContext {
        table: names.table.clone(),
        bridge: names.bridge.clone(),
        node_name: "n1".to_owned(),
        pod_cidr: "10.244.0.0/24".parse().unwrap(),
        service_cidr: "10.96.0.0/16".parse().unwrap(),
        dns_address: Ipv4Addr::new(10, 96, 0, 10),
        disabled: Default::default(),
        pods: vec![(POD_A.into(), ports), (POD_B.into(), vec![])],
    }
}

/// Builds a UDP Service with `externalTrafficPolicy: Local`, with these endpoints and their nodes.
fn local_service(endpoints: &[(Ipv4Addr, &str)]) -> NetworkCache {
    let mut cache = NetworkCache::default();
    let name = ("default".to_owned(), "dns".to_owned());
    let service = json!({"spec": {
        "clusterIP": "10.96.0.7", "externalTrafficPolicy": "Local", "externalIPs": ["203.0.113.7"],
        "ports": [{"port": 53, "protocol": "UDP", "nodePort": 30053}],
    }});
    let endpoint = |(address, node): &(Ipv4Addr, &str)| -> Value {
        json!({"addresses": [address], "nodeName": node})
    };
    let slice = json!({
        "metadata": {"labels": {"kubernetes.io/service-name": "dns"}}, "addressType": "IPv4",
        "ports": [{"port": 53, "protocol": "UDP"}],
        "endpoints": endpoints.iter().map(endpoint).collect::<Vec<_>>(),
    });
    cache.apply_change(NodeWatchKind::Services, name.clone(), Some(&service)).unwrap();
    cache.apply_change(NodeWatchKind::EndpointSlices, name, Some(&slice)).unwrap();
    cache
}

/// Sends a datagram from a new client and returns the reply, if any.
fn query(destination: (Ipv4Addr, u16)) -> Option<String> {
    query_within(destination, Duration::from_secs(30))
}

/// Like `query`, but waits only briefly if no reply is expected.
fn query_expecting(destination: (Ipv4Addr, u16), expects_reply: bool) -> Option<String> {
    if expects_reply {
        query(destination)
    } else {
        query_within(destination, Duration::from_secs(2))
    }
}

fn query_within(destination: (Ipv4Addr, u16), timeout: Duration) -> Option<String> {
    let socket = new_client();
    socket.set_read_timeout(Some(timeout)).unwrap();
    socket.connect(destination).unwrap();
    socket.send(b"?").ok()?;
    let mut buffer = [0; 64];
    let len = socket.recv(&mut buffer).ok()?;
    Some(String::from_utf8_lossy(&buffer[..len]).into_owned())
}

/// Returns the error that a new client gets from `destination`.
fn receive_error(destination: (Ipv4Addr, u16)) -> Option<ErrorKind> {
    let socket = new_client();
    socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    socket.connect(destination).unwrap();
    socket.send(b"?").unwrap();
    socket.recv(&mut [0; 16]).err().map(|it| it.kind())
}

/// Binds an unused source port, so that no existing conntrack entry applies.
fn new_client() -> UdpSocket {
    static NEXT_PORT: AtomicU16 = AtomicU16::new(10_000);
    UdpSocket::bind((Ipv4Addr::UNSPECIFIED, NEXT_PORT.fetch_add(1, Ordering::Relaxed))).unwrap()
}

/// Returns the names of the pods that reply to 40 clients.
fn responders(destination: (Ipv4Addr, u16)) -> String {
    let names = (0..40).map(|_| query(destination).unwrap().split(' ').next().unwrap().to_owned());
    names.collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>().join(" ")
}

#[test]
fn local_policy_applies_only_to_external_clients() {
    link_tests::in_test_namespace(&[], &[external_network()], || {
        let network = test_network();
        let (node_port, external) = ((HOST, 30053), (Ipv4Addr::new(203, 0, 113, 7), 53));
        // Pod `b` is declared to be on another node.
        let cache = local_service(&[(POD_A, "n1"), (POD_B, "n2")]);
        replace(&ruleset::plan(&rule_context(&network.names, vec![]), &cache)).unwrap();
        for target in [node_port, external] {
            assert_eq!(responders(target), "a b", "from the host to {target:?}");
            assert_eq!(network.pod_a.run(|| responders(target)), "a b", "from a pod to {target:?}");
            assert_eq!(
                network.client.run(|| responders(target)),
                "a",
                "from outside to {target:?}"
            );
        }
        let reply = network.client.run(|| query(node_port));
        assert_eq!(reply, Some(format!("a {CLIENT}")), "the source address is preserved");
        let cache = local_service(&[(POD_B, "n2")]);
        replace(&ruleset::plan(&rule_context(&network.names, vec![]), &cache)).unwrap();
        assert_eq!(responders(node_port), "b");
        assert_eq!(network.pod_a.run(|| responders(node_port)), "b");
        assert_eq!(
            network.client.run(|| query_expecting(node_port, false)),
            None,
            "no local endpoint"
        );
        replace(&ruleset::plan(&rule_context(&network.names, vec![]), &local_service(&[])))
            .unwrap();
        for namespace in [&network.pod_a, &network.client] {
            let error = namespace.run(|| receive_error(external));
            assert_eq!(error, Some(ErrorKind::ConnectionRefused), "no endpoints");
        }
    });
}

#[test]
fn host_ports_bind_only_their_host_ip() {
    link_tests::in_test_namespace(&[], &[external_network()], || {
        let network = test_network();
        let port = |host_address: Option<Ipv4Addr>, host_port| HostPortMapping {
            host_address: host_address.map(Into::into),
            host_port,
            pod_port: 53,
            protocol: Protocol::Udp,
        };
        let non_local_address = Ipv4Addr::new(203, 0, 113, 9);
        let ports = vec![
            port(None, 1000),
            port(Some(HOST), 1001),
            port(Some(Ipv4Addr::LOCALHOST), 1002),
            port(Some(non_local_address), 1003),
        ];
        let rules = ruleset::plan(&rule_context(&network.names, ports), &NetworkCache::default());
        replace(&rules).unwrap();
        links::set_route_localnet(&network.names, rules.serves_loopback()).unwrap();
        let loopback = Ipv4Addr::LOCALHOST;
        let (from_host, from_gateway) = (Some(format!("a {HOST}")), Some(format!("a {GATEWAY}")));
        for (target, expected) in [
            ((HOST, 1000), &from_host),
            ((loopback, 1000), &from_gateway),
            ((HOST, 1001), &from_host),
            ((loopback, 1001), &None),
            ((HOST, 1002), &None),
            ((loopback, 1002), &from_gateway),
            ((non_local_address, 1003), &None),
        ] {
            assert_eq!(
                query_expecting(target, expected.is_some()),
                *expected,
                "from the host to {target:?}"
            );
        }
        let from_client = Some(format!("a {CLIENT}"));
        for (port, expected) in [(1000, &from_client), (1001, &from_client), (1002, &None)] {
            assert_eq!(
                network.client.run(|| query_expecting((HOST, port), expected.is_some())),
                *expected,
                "from outside to {port}"
            );
        }
    });
}

#[test]
fn node_port_is_served_on_localhost_without_route_localnet() {
    link_tests::in_test_namespace(&[], &[external_network()], || {
        let network = test_network();
        network.client.serve(53, "remote");
        let node_port = (Ipv4Addr::LOCALHOST, 30053);
        let cache = local_service(&[(POD_A, "n1"), (CLIENT, "n2")]);
        let mut rules = ruleset::plan(&rule_context(&network.names, vec![]), &cache);
        let chain = rules.node_ports[&(Protocol::Udp, 30053)].clone();
        rules.node_ports.insert((Protocol::Udp, 7000), chain);
        assert!(!rules.serves_loopback());
        for rules in [rules.clone(), rules.for_cni()] {
            replace(&rules).unwrap();
            assert_eq!(responders(node_port), "a remote");
            // Later packets of a connection take another way through the rules than the first.
            let socket = new_client();
            socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
            socket.connect(node_port).unwrap();
            for _ in 0..3 {
                socket.send(b"?").unwrap();
                socket.recv(&mut [0; 64]).unwrap();
            }
            for other in [(Ipv4Addr::LOCALHOST, 7000), (Ipv4Addr::new(127, 0, 0, 53), 30053)] {
                assert_eq!(receive_error(other), Some(ErrorKind::ConnectionRefused), "{other:?}");
            }
        }
    });
}

#[test]
fn loopback_is_unreachable_from_outside() {
    link_tests::in_test_namespace(&[], &[external_network()], || {
        let network = test_network();
        let mapping = HostPortMapping {
            host_address: Some(Ipv4Addr::LOCALHOST.into()),
            host_port: 1002,
            pod_port: 54,
            protocol: Protocol::Udp,
        };
        replace(&ruleset::plan(
            &rule_context(&network.names, vec![mapping]),
            &NetworkCache::default(),
        ))
        .unwrap();
        links::set_route_localnet(&network.names, true).unwrap();
        let bind = |target: Ipv4Addr, port| UdpSocket::bind((target, port)).unwrap();
        let host_socket = bind(Ipv4Addr::LOCALHOST, 7000);
        let pod_socket = network.pod_a.run(|| bind(POD_A, 54));
        for (namespace, port) in
            [(&network.pod_b, 7000), (&network.pod_b, 1002), (&network.client, 1002)]
        {
            namespace.run(|| {
                use nix::sys::socket::{setsockopt, sockopt::BindToDevice};
                let socket = bind(Ipv4Addr::UNSPECIFIED, 0);
                // Forces the packet out through the interface, so that the host receives it.
                setsockopt(&socket, BindToDevice, &"eth0".into()).unwrap();
                socket.send_to(b"outside", (Ipv4Addr::LOCALHOST, port)).unwrap();
            });
        }
        // A packet that got through would be received before this one.
        let local_sender = bind(Ipv4Addr::LOCALHOST, 0);
        for (port, socket) in [(7000, &host_socket), (1002, &pod_socket)] {
            local_sender.send_to(b"local", (Ipv4Addr::LOCALHOST, port)).unwrap();
            socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
            let mut buffer = [0; 16];
            let len = socket.recv(&mut buffer).unwrap();
            assert_eq!(&buffer[..len], b"local", "port {port}");
        }
    });
}
