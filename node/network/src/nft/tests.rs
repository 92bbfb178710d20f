//! What the kernel makes of the rules: a host with two pods and a client outside, each a namespace.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use kactor_protocol::node::Feed;
use serde_json::{Value, json};

use super::replace;
use crate::cidr::Cidr;
use crate::ipam::{MappedPort, Protocol};
use crate::links::tests::{self as fresh, Space};
use crate::links::{self, Bridge};
use crate::names::Names;
use crate::ruleset::{self, Site};
use crate::view::View;

const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 244, 0, 1);
const POD_A: Ipv4Addr = Ipv4Addr::new(10, 244, 0, 2);
const POD_B: Ipv4Addr = Ipv4Addr::new(10, 244, 0, 3);
/// The host, as the client outside knows it.
const HOST: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const CLIENT: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 9);

/// Neither the host's nor its pods': packets there leave the host, but for rules that say otherwise.
fn away() -> Cidr {
    "203.0.113.0/24".parse().unwrap()
}

struct Scene {
    names: Names,
    a: Space,
    b: Space,
    client: Space,
}

/// Pods answer on port 53 with their name. The client's link is another instance's.
fn scene() -> Scene {
    let link = |instance: &str, gateway: Ipv4Addr, services: &str| {
        let names = Names::of(instance);
        let service_cidr: Cidr = services.parse().unwrap();
        let dns_address = service_cidr.nth(10).unwrap();
        let pod_cidr = Cidr::new(gateway, 24).unwrap();
        let bridge = Bridge { gateway, pod_cidr, service_cidr, dns_address };
        links::set_up_bridge(&names, &bridge).unwrap();
        names
    };
    let (names, outside) =
        (link("t", GATEWAY, "10.96.0.0/16"), link("outside", HOST, "198.18.0.0/16"));
    let (a, b, client) = (Space::new(), Space::new(), Space::new());
    links::connect_pod(&names, "a", &a.path, (POD_A, GATEWAY)).unwrap();
    links::connect_pod(&names, "b", &b.path, (POD_B, GATEWAY)).unwrap();
    links::connect_pod(&outside, "client", &client.path, (CLIENT, HOST)).unwrap();
    a.serve(53, "a");
    b.serve(53, "b");
    Scene { names, a, b, client }
}

fn site(names: &Names, ports: Vec<MappedPort>) -> Site {
    Site {
        table: names.table.clone(),
        bridge: names.bridge.clone(),
        node_name: "n1".to_owned(),
        pod_cidr: "10.244.0.0/24".parse().unwrap(),
        service_cidr: "10.96.0.0/16".parse().unwrap(),
        dns_address: Ipv4Addr::new(10, 96, 0, 10),
        pods: vec![(POD_A.into(), ports), (POD_B.into(), vec![])],
    }
}

/// A UDP service whose external traffic stays on the node, with these endpoints and their nodes.
fn local_service(endpoints: &[(Ipv4Addr, &str)]) -> View {
    let mut view = View::default();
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
    view.change(Feed::Services, name.clone(), Some(&service)).unwrap();
    view.change(Feed::EndpointSlices, name, Some(&slice)).unwrap();
    view
}

/// What is answered to a new client there, if anything.
fn ask(to: (Ipv4Addr, u16)) -> Option<String> {
    let socket = new_client();
    socket.set_read_timeout(Some(Duration::from_secs(2))).unwrap();
    socket.connect(to).unwrap();
    socket.send(b"?").ok()?;
    let mut buffer = [0; 64];
    let len = socket.recv(&mut buffer).ok()?;
    Some(String::from_utf8_lossy(&buffer[..len]).into_owned())
}

/// How the kernel is told that nobody is there.
fn refusal(to: (Ipv4Addr, u16)) -> Option<ErrorKind> {
    let socket = new_client();
    socket.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    socket.connect(to).unwrap();
    socket.send(b"?").unwrap();
    socket.recv(&mut [0; 16]).err().map(|it| it.kind())
}

/// On a port that no client had before: the kernel sends one that it remembers to where the rules of that time did.
fn new_client() -> UdpSocket {
    static NEXT_PORT: AtomicU16 = AtomicU16::new(10_000);
    UdpSocket::bind((Ipv4Addr::UNSPECIFIED, NEXT_PORT.fetch_add(1, Ordering::Relaxed))).unwrap()
}

/// Who answers 40 clients.
fn who(to: (Ipv4Addr, u16)) -> String {
    let met = (0..40).map(|_| ask(to).unwrap().split(' ').next().unwrap().to_owned());
    met.collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>().join(" ")
}

#[test]
fn a_local_policy_keeps_outsiders_here_and_lets_insiders_go_everywhere() {
    fresh::host(&[], &[away()], || {
        let scene = scene();
        let (node_port, external) = ((HOST, 30053), (Ipv4Addr::new(203, 0, 113, 7), 53));
        // `b` is said to be on another node.
        let view = local_service(&[(POD_A, "n1"), (POD_B, "n2")]);
        replace(&ruleset::plan(&site(&scene.names, vec![]), &view)).unwrap();
        for at in [node_port, external] {
            assert_eq!(who(at), "a b", "from the host to {at:?}");
            assert_eq!(scene.a.run(|| who(at)), "a b", "from a pod to {at:?}");
            assert_eq!(scene.client.run(|| who(at)), "a", "from outside to {at:?}");
        }
        let seen = scene.client.run(|| ask(node_port));
        assert_eq!(seen, Some(format!("a {CLIENT}")), "the source is kept");
        let view = local_service(&[(POD_B, "n2")]);
        replace(&ruleset::plan(&site(&scene.names, vec![]), &view)).unwrap();
        assert_eq!(who(node_port), "b");
        assert_eq!(scene.a.run(|| who(node_port)), "b");
        assert_eq!(scene.client.run(|| ask(node_port)), None, "no endpoint is here");
        replace(&ruleset::plan(&site(&scene.names, vec![]), &local_service(&[]))).unwrap();
        for space in [&scene.a, &scene.client] {
            let refused = space.run(|| refusal(external));
            assert_eq!(refused, Some(ErrorKind::ConnectionRefused), "nobody serves");
        }
    });
}

#[test]
fn host_ports_are_on_the_address_that_they_name() {
    fresh::host(&[], &[away()], || {
        let scene = scene();
        let port = |host_address: Option<Ipv4Addr>, host_port| MappedPort {
            host_address: host_address.map(Into::into),
            host_port,
            pod_port: 53,
            protocol: Protocol::Udp,
        };
        let elsewhere = Ipv4Addr::new(203, 0, 113, 9);
        let ports = vec![
            port(None, 1000),
            port(Some(HOST), 1001),
            port(Some(Ipv4Addr::LOCALHOST), 1002),
            port(Some(elsewhere), 1003),
        ];
        let rules = ruleset::plan(&site(&scene.names, ports), &View::default());
        replace(&rules).unwrap();
        links::open_loopback(&scene.names, rules.serves_loopback()).unwrap();
        let loopback = Ipv4Addr::LOCALHOST;
        let (by_host, by_gateway) = (Some(format!("a {HOST}")), Some(format!("a {GATEWAY}")));
        for (at, expected) in [
            ((HOST, 1000), &by_host),
            ((loopback, 1000), &by_gateway),
            ((HOST, 1001), &by_host),
            ((loopback, 1001), &None),
            ((HOST, 1002), &None),
            ((loopback, 1002), &by_gateway),
            ((elsewhere, 1003), &None),
        ] {
            assert_eq!(ask(at), *expected, "from the host to {at:?}");
        }
        let by_client = Some(format!("a {CLIENT}"));
        for (port, expected) in [(1000, &by_client), (1001, &by_client), (1002, &None)] {
            assert_eq!(scene.client.run(|| ask((HOST, port))), *expected, "from outside to {port}");
        }
    });
}

#[test]
fn nobody_outside_reaches_loopback() {
    fresh::host(&[], &[away()], || {
        let scene = scene();
        let open = MappedPort {
            host_address: Some(Ipv4Addr::LOCALHOST.into()),
            host_port: 1002,
            pod_port: 54,
            protocol: Protocol::Udp,
        };
        replace(&ruleset::plan(&site(&scene.names, vec![open]), &View::default())).unwrap();
        links::open_loopback(&scene.names, true).unwrap();
        let bind = |at: Ipv4Addr, port| UdpSocket::bind((at, port)).unwrap();
        let own = bind(Ipv4Addr::LOCALHOST, 7000);
        let behind = scene.a.run(|| bind(POD_A, 54));
        for (space, port) in [(&scene.b, 7000), (&scene.b, 1002), (&scene.client, 1002)] {
            space.run(|| {
                use nix::sys::socket::{setsockopt, sockopt::BindToDevice};
                let socket = bind(Ipv4Addr::UNSPECIFIED, 0);
                // So that it leaves by the wire, where the host takes it for its own.
                setsockopt(&socket, BindToDevice, &"eth0".into()).unwrap();
                socket.send_to(b"outside", (Ipv4Addr::LOCALHOST, port)).unwrap();
            });
        }
        // Had one come through, it would be read before this.
        let honest = bind(Ipv4Addr::LOCALHOST, 0);
        for (port, socket) in [(7000, &own), (1002, &behind)] {
            honest.send_to(b"own", (Ipv4Addr::LOCALHOST, port)).unwrap();
            socket.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
            let mut buffer = [0; 16];
            let len = socket.recv(&mut buffer).unwrap();
            assert_eq!(&buffer[..len], b"own", "port {port}");
        }
    });
}
