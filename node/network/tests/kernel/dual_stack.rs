//! Dual-stack tests on one host: pod addresses, Services, policies and cleanup.
//!
//! The host has one uplink, to a namespace that acts as its router and as all external clients.

use std::io::ErrorKind;
use std::net::{Ipv6Addr, SocketAddrV6};
use std::process::Command;

use kactor_network::nft::{self, TableId};

use super::affinity::RunningNetwork;
use super::*;

mod failures;
mod policies;

const GATEWAY: &str = "fd00:244::1";
const HOST: &str = "2001:db8::1";
const CLIENT: &str = "2001:db8::9";

/// A dual-stack host with two pods that serve their names on ports 8080 to 8089. Pod `a` has host ports.
pub(super) struct DualStackHost {
    pub(super) node: RunningNetwork,
    /// `fd00:244::2`.
    pub(super) a: PodNamespace,
    /// `fd00:244::3`.
    pub(super) b: PodNamespace,
    pub(super) external: PodNamespace,
}

/// Runs `ip` in the calling thread's namespace.
pub(super) fn ip(args: &str) -> String {
    let output = Command::new("ip").args(args.split(' ')).output().unwrap();
    assert!(output.status.success(), "ip {args}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

pub(super) fn in_namespace<T: Send>(pod: &PodNamespace, work: impl FnOnce() -> T + Send) -> T {
    netns::run_in(&pod.netns, work).unwrap()
}

fn socket_address(address: &str, port: u16) -> (IpAddr, u16) {
    (address.parse().unwrap(), port)
}

/// Like `serve`, for both IP families.
fn serve_dual_stack(pod: &PodNamespace, port: u16, name: &'static str) {
    let listener = in_namespace(pod, || TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let Ok(client) = stream.peer_addr() else { continue };
            let _ = write!(stream, "{name} {}", client.ip().to_canonical());
        }
    });
}

fn connect_uplink() -> PodNamespace {
    let external = new_namespace();
    ip(&format!("link add eth0 type veth peer name eth0 netns {}", external.netns.display()));
    let set_up = |address: &str, link_local: &str| {
        ip(&format!("addr add {address}/64 dev eth0 nodad"));
        ip(&format!("addr add {link_local}/64 dev eth0 nodad"));
        ip("link set eth0 up");
    };
    set_up(HOST, "fe80::7");
    in_namespace(&external, || {
        set_up(CLIENT, "fe80::9");
        ip(&format!("route add 2001:db8:b::/64 via {HOST}"));
    });
    serve_dual_stack(&external, 8080, "outside");
    wait_until("the uplink works", || fetch(socket_address(CLIENT, 8080)).is_ok());
    external
}

/// Sends a router advertisement with a lifetime of 30 minutes (RFC 4861, 4.2).
fn send_router_advertisement(router: &PodNamespace) {
    use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};
    in_namespace(router, || {
        fs::write("/proc/sys/net/ipv6/conf/eth0/hop_limit", "255").unwrap();
        let raw = socket(
            AddressFamily::Inet6,
            SockType::Raw,
            SockFlag::SOCK_CLOEXEC,
            SockProtocol::IcmpV6,
        );
        let link = nix::net::if_::if_nametoindex("eth0").unwrap();
        let destination = SocketAddrV6::new("fe80::7".parse().unwrap(), 0, 0, link);
        let message = [134, 0, 0, 0, 64, 0, 0x07, 0x08, 0, 0, 0, 0, 0, 0, 0, 0];
        UdpSocket::from(raw.unwrap()).send_to(&message, destination).unwrap();
    });
    wait_until("the host has the advertised route", || {
        ip("-6 route show default").contains("proto ra")
    });
}

fn dual_stack_config(data_dir: &Path) -> NetworkConfig {
    NetworkConfig { service_cidr6: Some("fd00:96::/112".to_owned()), ..config(data_dir) }
}

fn start(config: NetworkConfig) -> RunningNetwork {
    let runtime = HostRuntime::start();
    let network = NodeNetwork::new(runtime.env().clone(), config).unwrap();
    network.configure("10.244.0.0/24,fd00:244::/64").unwrap();
    RunningNetwork { runtime, network }
}

/// Returns the host's IPv6 state, except what the kernel adds to the uplink over time.
fn ipv6_host_state() -> Vec<String> {
    let output = ip("-6 route show table all") + &ip("-6 -brief addr");
    let mut out: Vec<String> =
        output.lines().filter(|it| !it.contains("eth0")).map(str::to_owned).collect();
    let table = format!("kactor_{NODE_ID}");
    for name in [&table, &format!("{table}.policies"), &format!("{table}.try")] {
        out.extend(
            nft::exists(TableId { family: IpFamily::V6, name }).unwrap().then(|| name.clone()),
        );
    }
    let handles =
        nft::forwarding::forward_rule_handles(TableId { family: IpFamily::V6, name: &table });
    out.extend(handles.unwrap().into_iter().flatten().map(|it| format!("rule {it:?} of FORWARD")));
    out
}

fn set_bridge_netfilter_dual_stack(value: &str) {
    set_bridge_netfilter(value);
    let path = "/proc/sys/net/bridge/bridge-nf-call-ip6tables";
    if Path::new(path).exists() {
        fs::write(path, value).unwrap();
    }
}

/// Runs `test` on a dual-stack host with an advertised default route, and checks that purge leaves nothing behind.
pub(super) fn with_dual_stack_host(
    bridge_netfilter: &'static str,
    test: impl FnOnce(&DualStackHost) + Send + 'static,
) {
    if !is_root() {
        return;
    }
    in_new_namespace(move || {
        set_bridge_netfilter_dual_stack(bridge_netfilter);
        IpFamily::BOTH.into_iter().for_each(block_forwarding_in);
        let external = connect_uplink();
        send_router_advertisement(&external);
        let (data_dir, before) = (tempfile::tempdir().unwrap(), (host_state(), ipv6_host_state()));
        let node = start(dual_stack_config(data_dir.path()));
        let (a, b) = (new_namespace(), new_namespace());
        let port = |(address, host_port): (&str, u16)| PortMapping {
            host_address: address.parse().ok(),
            host_port,
            container_port: 8080,
            protocol: "TCP".to_owned(),
        };
        let ports = [("", 9000), (HOST, 9001), ("0.0.0.0", 9002), ("::", 9003)].map(port);
        for (name, pod, ports, last_octet) in [("a", &a, &ports[..], 2), ("b", &b, &[][..], 3)] {
            let uid = format!("uid-{name}");
            let assigned = node.runtime.block_on(node.network.attach(&uid, &pod.netns, ports));
            assert_eq!(
                format!("{:?}", assigned.unwrap().unwrap()),
                format!("[10.244.0.{last_octet}, fd00:244::{last_octet}]")
            );
            (8080..8090).for_each(|it| serve_dual_stack(pod, it, name));
        }
        node.sync_and_wait();
        let host = DualStackHost { node, a, b, external };
        test(&host);
        host.node.runtime.stop();
        purge(NODE_ID).unwrap();
        let source_filter = |table: &str| {
            use kactor_network::nft::{fingerprint, message::NftFamily};
            fingerprint::read_in(NftFamily::BRIDGE, table, "ingress").unwrap()
        };
        assert_eq!(source_filter(&format!("kactor_{NODE_ID}.policies")), source_filter("none"));
        assert_eq!((host_state(), ipv6_host_state()), before, "purge left resources behind");
    });
}

/// Sends the Service `name` to the node. Its port 80 is served by these endpoints on each of `ports`.
fn send_service(
    node: &RunningNetwork,
    name: &str,
    mut service: Value,
    endpoints: &[&str],
    ports: std::ops::Range<u16>,
) {
    service["spec"]["ports"][0]["port"] = json!(80);
    service["spec"]["clusterIP"] = service["spec"]["clusterIPs"][0].clone();
    node.network.object_changed(NodeWatchKind::Services, "default", name, Some(&service));
    let protocol = &service["spec"]["ports"][0]["protocol"];
    for (family, port) in
        IpFamily::BOTH.into_iter().flat_map(|it| ports.clone().map(move |port| (it, port)))
    {
        let in_family = endpoints.iter().filter(|it| family.contains(socket_address(it, 0).0));
        // Pod `b` is declared to be on another node.
        let endpoint = |it: &&str| json!({"addresses": [it], "nodeName": if it.ends_with('2') { "n1" } else { "n2" }});
        let slice = json!({
            "metadata": {"labels": {"kubernetes.io/service-name": name}}, "addressType": family.to_string(),
            "ports": [{"port": port, "protocol": protocol}], "endpoints": in_family.map(endpoint).collect::<Vec<_>>(),
        });
        node.network.object_changed(
            NodeWatchKind::EndpointSlices,
            "default",
            &format!("{name}-{family}-{port}"),
            Some(&slice),
        );
    }
    node.sync_and_wait();
}

const POD_IPS: [&str; 4] = ["10.244.0.2", "10.244.0.3", "fd00:244::2", "fd00:244::3"];

fn service(spec: Value) -> Value {
    let mut out = json!({"spec": {"ports": [{}]}});
    out["spec"].as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
    out
}

fn is_refused(destination: (IpAddr, u16)) -> bool {
    fetch(destination).is_err_and(|it| it.kind() == ErrorKind::ConnectionRefused)
}

/// Returns whether a connection attempt times out.
pub(super) fn times_out(destination: (IpAddr, u16)) -> bool {
    let result = TcpStream::connect_timeout(&destination.into(), Duration::from_millis(500));
    result.is_err_and(|it| it.kind() == ErrorKind::TimedOut)
}

fn assert_pods_and_services_reachable(host: &DualStackHost) {
    let DualStackHost { node, a, b, external } = host;
    in_namespace(a, || {
        assert_eq!(fetch(socket_address("fd00:244::3", 8080)).unwrap(), "b fd00:244::2");
        assert_eq!(fetch(socket_address("10.244.0.3", 8080)).unwrap(), "b 10.244.0.2");
        assert_eq!(
            fetch(socket_address(CLIENT, 8080)).unwrap(),
            format!("outside {HOST}"),
            "masqueraded"
        );
    });
    let web = json!({"clusterIPs": ["fd00:96::7", "10.96.0.7"], "externalIPs": ["2001:db8:b::7"], "ports": [{"nodePort": 30080}]});
    send_service(node, "web", service(web), &POD_IPS, 8080..8081);
    send_service(
        node,
        "many",
        service(json!({"clusterIPs": ["fd00:96::8"]})),
        &POD_IPS[2..],
        8080..8090,
    );
    let sticky = json!({"clusterIPs": ["fd00:96::9"], "sessionAffinity": "ClientIP"});
    send_service(node, "sticky", service(sticky), &POD_IPS[2..], 8080..8081);
    let empty =
        json!({"clusterIPs": ["10.96.0.6", "fd00:96::6"], "externalIPs": ["2001:db8:b::6"]});
    send_service(node, "empty", service(empty), &POD_IPS[..2], 8080..8081);
    let check_internal_access = || {
        for destination in [
            socket_address("fd00:96::7", 80),
            socket_address("10.96.0.7", 80),
            socket_address("fd00:96::8", 80),
            socket_address(HOST, 30080),
            socket_address("2001:db8:b::7", 80),
        ] {
            assert_eq!(responders(destination), both_pods(), "{destination:?}");
        }
        assert_eq!(
            responders(socket_address("fd00:96::9", 80)).len(),
            1,
            "one client, one endpoint"
        );
        assert!(
            is_refused(socket_address("fd00:96::6", 80)),
            "the Service has only IPv4 endpoints"
        );
    };
    check_internal_access();
    [a, b].into_iter().for_each(|it| in_namespace(it, check_internal_access));
    in_namespace(external, || {
        for destination in [socket_address(HOST, 30080), socket_address("2001:db8:b::7", 80)] {
            assert_eq!(responders(destination), both_pods(), "{destination:?}");
            assert!(
                fetch(destination).unwrap().ends_with(GATEWAY),
                "replies return through the host"
            );
        }
        for port in [9000, 9001, 9003] {
            assert_eq!(
                fetch(socket_address(HOST, port)).unwrap(),
                format!("a {CLIENT}"),
                "host port {port}"
            );
        }
        assert!(is_refused(socket_address(HOST, 9002)), "an IPv4-only host port");
    });
    in_namespace(a, || assert!(is_refused(socket_address("2001:db8:b::6", 80))));
    assert!(
        fetch(socket_address("10.244.0.1", 9002)).is_ok()
            && is_refused(socket_address("10.244.0.1", 9003))
    );
    assert!(
        is_refused(socket_address("::1", 9000)) && is_refused(socket_address("::1", 30080)),
        "loopback"
    );
    let service_links = node.network.for_namespace("default");
    assert_eq!(service_links.iter().find(|it| it.name == "web").unwrap().address, "fd00:96::7");
}

#[test]
fn both_families_work_without_bridge_netfilter() {
    with_dual_stack_host("0", assert_pods_and_services_reachable);
}

#[test]
fn both_families_work_with_bridge_netfilter() {
    with_dual_stack_host("1", assert_pods_and_services_reachable);
}

#[test]
fn load_balancer_preserves_source_and_honors_ranges_and_health() {
    with_dual_stack_host("0", |DualStackHost { node, external, .. }| {
        let set_load_balancer = |range: &str, endpoints: &[&str]| {
            let mut object = service(json!({
                "clusterIPs": ["10.96.0.7", "fd00:96::7"], "externalTrafficPolicy": "Local",
                "healthCheckNodePort": 30100, "loadBalancerSourceRanges": ["0.0.0.0/0", range],
            }));
            object["status"] = json!({"loadBalancer": {"ingress": [{"ip": "2001:db8:b::1"}]}});
            send_service(node, "web", object, endpoints, 8080..8081);
        };
        let health = |address: &str| {
            let mut stream = TcpStream::connect(socket_address(address, 30100)).ok()?;
            stream.write_all(b"GET /healthz HTTP/1.1\r\n\r\n").unwrap();
            let mut text = String::new();
            stream.read_to_string(&mut text).unwrap();
            Some(text[9..12].to_owned())
        };
        let frontend = socket_address("2001:db8:b::1", 80);
        set_load_balancer("2001:db8::/64", &POD_IPS);
        in_namespace(external, || {
            assert_eq!(responders(frontend), ["a".to_owned()].into());
            assert_eq!(fetch(frontend).unwrap(), format!("a {CLIENT}"));
            wait_until("the health check passes", || health(HOST).as_deref() == Some("200"));
        });
        set_load_balancer("2001:db8:7::/64", &POD_IPS);
        assert!(
            in_namespace(external, || times_out(frontend)),
            "the client is outside the source ranges"
        );
        set_load_balancer("2001:db8::/64", &["10.244.0.2", "fd00:244::3"]);
        assert!(in_namespace(external, || times_out(frontend)), "no local IPv6 endpoint");
        assert_eq!(health(HOST).as_deref(), Some("503"));
        wait_until("the health check passes over IPv4", || {
            health("127.0.0.1").as_deref() == Some("200")
        });
    });
}

#[test]
fn udp_client_follows_endpoint_and_is_refused_without_one() {
    with_dual_stack_host("0", |DualStackHost { node, a, b, .. }| {
        let bind = |port| {
            let socket = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, port)).unwrap();
            socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
            socket
        };
        let object = service(json!({"clusterIPs": ["fd00:96::7"], "ports": [{"protocol": "UDP"}]}));
        let client = bind(0);
        client.connect(socket_address("fd00:96::7", 80)).unwrap();
        for (pod, address) in [(a, "fd00:244::2"), (b, "fd00:244::3")] {
            let server = in_namespace(pod, || bind(5353));
            send_service(node, "dns", object.clone(), &[address], 5353..5354);
            client.send(b"?").unwrap();
            assert_eq!(server.recv(&mut [0; 4]).unwrap(), 1, "{address}");
        }
        send_service(node, "dns", object, &[], 5353..5354);
        // The kernel reports the error to a local sender both immediately and by ICMP.
        let _ = client.send(b"?");
        assert_eq!(client.recv(&mut [0; 4]).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    });
}

#[test]
fn forwarding_host_still_accepts_router_advertisements() {
    with_dual_stack_host("0", |host| {
        assert!(ip("-6 route show default").contains("proto ra"), "the route was dropped");
        ip("-6 route del default");
        send_router_advertisement(&host.external);
    });
}

#[test]
fn restart_keeps_pod_links_and_adds_missing_ipv6() {
    if !is_root() {
        return;
    }
    in_new_namespace(|| {
        let (data_dir, a) = (tempfile::tempdir().unwrap(), new_namespace());
        let attach = |node: RunningNetwork| {
            node.attach("uid-a", &a);
            node.runtime.stop();
            in_namespace(&a, || (ip("-brief link show eth0"), ip("-6 -brief addr show eth0")))
        };
        assert_eq!(attach(RunningNetwork::start(data_dir.path())).1, "");
        let dual = attach(start(dual_stack_config(data_dir.path())));
        assert!(dual.1.trim().ends_with(" fd00:244::2/128"), "{dual:?}");
        let mac = |it: &str| it.split_whitespace().nth(2).unwrap().to_owned();
        assert_eq!(mac(&attach(start(dual_stack_config(data_dir.path()))).0), mac(&dual.0));
        purge(NODE_ID).unwrap();
    });
}

#[test]
fn ipv6_disabled_host_runs_ipv4_and_rejects_dual_stack() {
    if !is_root() {
        return;
    }
    in_new_namespace(|| {
        let setting = |name: &str| format!("/proc/sys/net/ipv6/conf/all/{name}");
        fs::write(setting("disable_ipv6"), "1").unwrap();
        let (data_dir, a) = (tempfile::tempdir().unwrap(), new_namespace());
        // Only `service_cidr6` makes a node dual-stack.
        let node = start(config(data_dir.path()));
        let address = node.attach("uid-a", &a);
        serve(&a, 8080, "a");
        send_services(&node.network, &[address]);
        node.sync_and_wait();
        assert!(fetch(socket_address("10.96.0.7", 80)).is_ok());
        assert!(
            ipv6_host_state().iter().all(|it| !it.contains("::") && !it.contains("kactor_")),
            "{:?}",
            ipv6_host_state()
        );
        assert_eq!(fs::read_to_string(setting("forwarding")).unwrap(), "0\n");
        let dual = NodeNetwork::new(node.runtime.env().clone(), dual_stack_config(data_dir.path()))
            .unwrap();
        let error =
            ErrorChain(&dual.configure("10.244.0.0/24,fd00:244::/64").unwrap_err()).to_string();
        assert!(error.contains("IPv6 is disabled on this host"), "{error}");
        let error =
            ErrorChain(&dual.configure("10.244.0.0/24,fd00:96::/64").unwrap_err()).to_string();
        assert_eq!(error, "the pod CIDR fd00:96::/64 overlaps the Service CIDR fd00:96::/112");
        node.runtime.stop();
        purge(NODE_ID).unwrap();
    });
}
