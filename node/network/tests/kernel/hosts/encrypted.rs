//! Tests of pod traffic encryption: everything works as without it, and the router between the hosts never sees
//! plaintext.
//!
//! The tests fake the API: they collect the keys that nodes publish and send them to all nodes.

use std::collections::BTreeMap;
use std::os::fd::{AsRawFd, OwnedFd};

use kactor_interfaces::{ControlPlaneClient, NetworkNodeClient, NoResponseError};
use kactor_network::encryption::KEY_ANNOTATION;
use kactor_protocol::node::{ApiReply, ApiVerb, CallApi};
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, socket};
use parking_lot::Mutex;

use super::dual_stack_hosts::{NODES, assert_ipv6_mesh, with_ipv6};
use super::*;

const PLAINTEXT: &[u8] = b"plaintext pod payload";

fn enable_encryption(config: &mut NetworkConfig) {
    with_ipv6(config);
    let setting = r#"{"version":1,"podNetworks":["10.244.0.0/16","fd00:244::/56"]}"#;
    fs::write(config.data_dir.join("encryption.json"), setting).unwrap();
}

fn disable_encryption(config: &mut NetworkConfig) {
    with_ipv6(config);
    fs::remove_file(config.data_dir.join("encryption.json")).unwrap();
}

fn device() -> String {
    kactor_network::names::NetworkNames::for_node(NODE_ID).encrypted_tunnel
}

pub(super) fn has_encryption_nft_table() -> bool {
    kactor_network::nft::exists(&format!("kactor_{NODE_ID}.encrypted")).unwrap()
}

#[derive(Default)]
struct FakeKeyApi {
    /// The published key of each node, or null if it was removed.
    keys: Mutex<BTreeMap<String, Value>>,
    warnings: Mutex<Vec<String>>,
}

#[async_trait::async_trait]
impl ControlPlaneClient for FakeKeyApi {
    async fn call(&self, call: CallApi) -> Result<ApiReply, NoResponseError> {
        assert_eq!((call.verb, call.target.resource.as_str()), (ApiVerb::MergePatch, "nodes"));
        let patch: Value = serde_json::from_slice(&call.body).unwrap();
        let key = patch["metadata"]["annotations"][KEY_ANNOTATION].clone();
        self.keys.lock().insert(call.target.name.unwrap(), key);
        Ok(ApiReply { code: 200, body: call.body })
    }
}

impl FakeKeyApi {
    fn key(&self, node: &str) -> Value {
        self.keys.lock().get(node).cloned().unwrap_or_default()
    }

    /// Connects a started host: sends it all nodes and waits until it publishes a new key.
    fn connect(self: &Arc<Self>, host: &TestHost, pods: &[IpAddr]) {
        let (api, name, before) = (self.clone(), host.name, self.key(host.name));
        let warn = move |_: &str, text: &str| api.warnings.lock().push(format!("{name}: {text}"));
        host.network.set_node_client(NetworkNodeClient {
            control_plane: self.clone(),
            warn: Box::new(warn),
        });
        send_services(&host.network, pods);
        self.send_nodes(host);
        wait_until("the node publishes its key", || self.key(name) != before);
    }

    fn send_nodes(&self, host: &TestHost) {
        for (name, cidrs, address) in NODES {
            let mut node = node(cidrs, address);
            if let Some(key) = self.key(name).as_str() {
                node["metadata"] = json!({"annotations": {KEY_ANNOTATION: key}});
            }
            host.network.object_changed(NodeWatchKind::Nodes, "", name, Some(&node));
        }
        host.network.complete_relist(NodeWatchKind::Nodes);
        wait_for_sync(host);
    }

    #[track_caller]
    fn wait_for_warning(&self, message: &str) {
        wait_until(message, || self.warnings.lock().iter().any(|it| it.contains(message)));
    }
}

fn start_encrypted_cluster(router: &PodNamespace) -> (Arc<FakeKeyApi>, Vec<TestHost>) {
    let (api, hosts) =
        (Arc::new(FakeKeyApi::default()), start_three_hosts_with(router, enable_encryption));
    let pods: Vec<IpAddr> = hosts.iter().map(|it| it.pod_address.into()).collect();
    hosts.iter().for_each(|it| api.connect(it, &pods));
    hosts.iter().for_each(|it| api.send_nodes(it));
    wait_for_connectivity(&hosts);
    (api, hosts)
}

fn wait_for_connectivity(hosts: &[TestHost]) {
    for (from, to) in hosts.iter().zip(hosts.iter().cycle().skip(1)) {
        for (from, to) in [(from, to), (to, from)] {
            let receiver = bind_receiver(to);
            wait_until("pods reach each other", || {
                send_plaintext(&from.pod, receiver.local_addr().unwrap());
                receiver.recv(&mut [0; 64]).is_ok()
            });
        }
    }
}

fn bind_receiver(host: &TestHost) -> UdpSocket {
    let open_socket = || UdpSocket::bind((host.pod_address, 0)).unwrap();
    let socket = netns::run_in(&host.pod.netns, open_socket).unwrap();
    socket.set_nonblocking(true).unwrap();
    socket
}

fn send_plaintext(from: &PodNamespace, to: SocketAddr) {
    let send = || {
        UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?.send_to(PLAINTEXT, to)
    };
    netns::run_in(&from.netns, send).unwrap().unwrap();
}

/// Captures all frames on the router's links. Between namespaces, an unencrypted packet arrives before its send
/// returns, unless a busy kernel defers it to ksoftirqd.
struct Sniffer(OwnedFd);

impl Sniffer {
    fn attach(router: &PodNamespace) -> Self {
        let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
        let open_socket =
            || socket(AddressFamily::Packet, SockType::Raw, flags, SockProtocol::EthAll);
        Self(netns::run_in(&router.netns, open_socket).unwrap().unwrap())
    }

    fn saw_plaintext(&self) -> bool {
        let mut frame = [0; 2048];
        while let Ok(len) = recv(self.0.as_raw_fd(), &mut frame, MsgFlags::empty()) {
            if frame[..len].windows(PLAINTEXT.len()).any(|it| it == PLAINTEXT) {
                return true;
            }
        }
        false
    }
}

/// Restarts a host. `while_down` runs while kactor is stopped, and gets the host's pod, which is still running.
fn restart(
    hosts: &mut Vec<TestHost>,
    index: usize,
    customize: fn(&mut NetworkConfig),
    while_down: impl Fn(&PodNamespace),
) {
    restart_without_api(hosts, index, customize, while_down);
    configure_pod_cidr(hosts, index);
}

fn configure_pod_cidr(hosts: &[TestHost], index: usize) {
    let host = &hosts[index];
    on_host(host, || host.network.configure(NODES[index].1).unwrap());
}

fn restart_without_api(
    hosts: &mut Vec<TestHost>,
    index: usize,
    customize: fn(&mut NetworkConfig),
    while_down: impl Fn(&PodNamespace),
) {
    let host = hosts.remove(index);
    host.runtime.stop();
    while_down(&host.pod);
    let mut config = config(host._data_dir.path());
    config.node_name = host.name.to_owned();
    customize(&mut config);
    let start = || {
        let runtime = HostRuntime::start();
        let network = NodeNetwork::new(runtime.env().clone(), config).unwrap();
        (runtime, network)
    };
    let (runtime, network) = netns::run_in(&host.namespace.netns, start).unwrap();
    hosts.insert(index, TestHost { runtime, network, ..host });
}

#[test]
fn traffic_works_and_no_plaintext_is_visible() {
    if !is_root() {
        return;
    }
    let router = create_router();
    let (_, hosts) = start_encrypted_cluster(&router);
    let sniffer = Sniffer::attach(&router);
    wait_for_connectivity(&hosts);
    // Unallocated networks in the cluster CIDR are covered too, and an administrator's route cannot bypass encryption.
    ip(&hosts[0].namespace, "route add 10.244.9.0/24 via 192.0.2.254");
    ip(&hosts[0].namespace, "-6 route add default via fe80::1 dev eth0");
    ip(&hosts[0].namespace, "neigh add fe80::1 lladdr 02:00:00:00:00:03 dev eth0");
    for to in ["10.244.8.2:9", "10.244.9.2:9", "[fd00:244:0:8::2]:9"] {
        send_plaintext(&hosts[0].pod, to.parse().unwrap());
    }
    ip(&hosts[0].namespace, "route del 10.244.9.0/24");
    assert!(!sniffer.saw_plaintext());
    send_plaintext(&hosts[0].pod, "192.0.2.254:9".parse().unwrap());
    wait_until("traffic leaves the cluster unencrypted", || sniffer.saw_plaintext());
    assert_full_mesh(&hosts);
    let all_hosts: BTreeSet<String> = hosts.iter().map(|it| it.name.to_owned()).collect();
    let reached = netns::run_in(&router.netns, || responders((Ipv4Addr::new(192, 0, 2, 1), 30080)));
    assert_eq!(reached.unwrap(), all_hosts, "a node port");
    let reached = on_host(&hosts[0], || responders((Ipv4Addr::LOCALHOST, 30080)));
    assert_eq!(reached, all_hosts, "a node port on localhost");
    let (receiver, host_socket) =
        (bind_receiver(&hosts[1]), on_host(&hosts[0], || UdpSocket::bind("192.0.2.1:0").unwrap()));
    host_socket.send_to(b"from the host's own address", receiver.local_addr().unwrap()).unwrap();
    wait_until("host traffic arrives from its gateway address", || {
        receiver.recv_from(&mut [0; 64]).is_ok_and(|it| it.1.ip() == IpAddr::from([10, 244, 0, 1]))
    });
    assert_bulk_transfer(&hosts[0], &hosts[1]);
    assert_ipv6_mesh(&hosts);
    ip(&router, "link set two mtu 1200");
    assert_bulk_transfer(&hosts[0], &hosts[2]);
    tear_down(hosts);
}

fn count_created_fragments() -> u64 {
    let counters = fs::read_to_string("/proc/thread-self/net/snmp").unwrap();
    let mut rows = counters.lines().map(|it| it.split(' '));
    let mut columns = rows.next().unwrap().zip(rows.next().unwrap());
    columns.find(|it| it.0 == "FragCreates").unwrap().1.parse().unwrap()
}

#[test]
fn link_with_an_mtu_of_1280_carries_no_fragments() {
    if !is_root() {
        return;
    }
    let router = create_router();
    ip(&router, "link set one mtu 1280");
    ip(&router, "link set two mtu 1280");
    let (_, hosts) = start_encrypted_cluster(&router);
    assert_bulk_transfer(&hosts[0], &hosts[2]);
    for address in [IpAddr::from(hosts[2].pod_address), "fd00:244:0:2::2".parse().unwrap()] {
        let [sender, receiver] = [&hosts[0], &hosts[2]].map(|host| {
            let any = if address.is_ipv4() { "0.0.0.0:7000" } else { "[::]:7000" };
            netns::run_in(&host.pod.netns, || UdpSocket::bind(any).unwrap()).unwrap()
        });
        receiver.set_nonblocking(true).unwrap();
        for len in [1350, 4000] {
            let (sent, mut buffer) = (vec![7_u8; len], [0_u8; 4096]);
            wait_until("a large datagram arrives", || {
                sender.send_to(&sent, (address, 7000)).is_ok()
                    && receiver.recv(&mut buffer).is_ok_and(|it| buffer[..it] == sent[..])
            });
        }
    }
    assert_eq!(netns::run_in(&router.netns, count_created_fragments).unwrap(), 0);
    tear_down(hosts);
}

/// 0.2 cannot use a device whose offloads are on.
#[test]
fn device_does_not_persist_while_it_has_offloads() {
    if !is_root() {
        return;
    }
    let details = || {
        let output = std::process::Command::new("ip").args(["-d", "link", "show", "t0"]).output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    };
    let check = || {
        let event_loop = tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap();
        let _entered = event_loop.enter();
        kactor_tunnel::create_device("t0").unwrap();
        let forwarder = kactor_tunnel::Forwarder::open("t0").unwrap();
        assert!(forwarder.has_offloads() && details().contains("persist off"), "{}", details());
        drop(forwarder);
        assert!(details().contains("persist on"), "{}", details());
    };
    netns::run_in(&new_namespace().netns, check).unwrap();
}

#[test]
fn no_plaintext_leaves_without_the_device_and_the_rules() {
    if !is_root() {
        return;
    }
    let router = create_router();
    let (_, mut hosts) = start_encrypted_cluster(&router);
    let outside_cluster_cidr = node("10.7.0.0/24", "192.0.2.7");
    hosts[0].network.object_changed(NodeWatchKind::Nodes, "", "d", Some(&outside_cluster_cidr));
    wait_for_sync(&hosts[0]);
    // A crash, and then a cleanup of the routes and a reload of the firewall.
    restart_without_api(&mut hosts, 0, enable_encryption, |_| ());
    ip(&hosts[0].namespace, "route flush proto 107");
    ip(&hosts[0].namespace, &format!("link del {}", device()));
    on_host(&hosts[0], || {
        kactor_network::nft::remove(&format!("kactor_{NODE_ID}.encrypted")).unwrap()
    });
    let check = || {
        let sniffer = Sniffer::attach(&router);
        for to in ["10.244.1.2:9", "10.7.0.2:9"] {
            send_plaintext(&hosts[0].pod, to.parse().unwrap());
            assert!(!sniffer.saw_plaintext(), "to {to}");
        }
        send_plaintext(&hosts[0].pod, "192.0.2.254:9".parse().unwrap());
        wait_until("other traffic leaves unencrypted", || sniffer.saw_plaintext());
    };
    check();
    configure_pod_cidr(&hosts, 0); // The other nodes are not known yet.
    check();
    tear_down(hosts);
}

#[test]
fn packets_pass_after_the_actors_of_the_tunnel_have_panicked() {
    if !is_root() {
        return;
    }
    let router = create_router();
    let (_, hosts) = start_encrypted_cluster(&router);
    // One host at a time, because a restart of the dialing side would also repair the accepting side.
    let peers = hosts.iter().map(|it| (it, "network/tunnel-peer"));
    for (host, actor) in peers.chain([(&hosts[0], "network/tunnel")]) {
        host.runtime.block_on(host.runtime.env().panic_actors(actor)).unwrap();
        wait_for_connectivity(&hosts);
    }
    tear_down(hosts);
}

#[test]
fn restarted_host_is_rejected_until_new_key_is_known() {
    if !is_root() {
        return;
    }
    let router = create_router();
    let (api, mut hosts) = start_encrypted_cluster(&router);
    let (sniffer, receiver) = (Sniffer::attach(&router), bind_receiver(&hosts[0]));
    let receiver_address = receiver.local_addr().unwrap();
    restart(&mut hosts, 1, enable_encryption, |pod| send_plaintext(pod, receiver_address));
    send_plaintext(&hosts[1].pod, receiver_address);
    assert!(!sniffer.saw_plaintext(), "while kactor is down, and before it knows the nodes");
    api.connect(&hosts[1], &[]);
    api.send_nodes(&hosts[1]);
    send_plaintext(&hosts[1].pod, receiver_address);
    let result = netns::run_in(&hosts[1].pod.netns, || fetch((hosts[0].pod_address, 8080)));
    assert!(
        result.unwrap().is_err() && receiver.recv(&mut [0; 64]).is_err(),
        "traffic from an unknown key was accepted"
    );
    hosts.iter().for_each(|it| api.send_nodes(it));
    wait_for_connectivity(&hosts);
    tear_down(hosts);
}

#[test]
fn unencrypted_host_is_isolated_and_both_sides_warn() {
    if !is_root() {
        return;
    }
    let router = create_router();
    let (api, mut hosts) = start_encrypted_cluster(&router);
    restart(&mut hosts, 1, disable_encryption, |_| ());
    let (a, b) = (&hosts[0], &hosts[1]);
    assert!(!on_host(b, has_encryption_nft_table) && !on_host(b, host_state).0.contains(&device()));
    api.connect(b, &[]);
    assert_eq!(api.key("b"), Value::Null, "the node removes its key");
    hosts.iter().for_each(|it| api.send_nodes(it));
    assert!(!on_host(b, host_state).1.contains("\n*"), "a blackhole route is left");
    let (sniffer, receivers) = (Sniffer::attach(&router), [bind_receiver(a), bind_receiver(b)]);
    send_plaintext(&a.pod, receivers[1].local_addr().unwrap());
    assert!(!sniffer.saw_plaintext());
    send_plaintext(&b.pod, receivers[0].local_addr().unwrap());
    send_plaintext(&b.namespace, receivers[0].local_addr().unwrap());
    wait_until("`b` sends plaintext", || sniffer.saw_plaintext());
    api.wait_for_warning("a: pods on a and b cannot reach each other: a encrypts and b does not");
    api.wait_for_warning("b: pods on b and a cannot reach each other: a encrypts and b does not");
    assert!(receivers.iter().all(|it| it.recv(&mut [0; 64]).is_err()));
    tear_down(hosts);
}

#[test]
fn reports_blocked_port_and_recreates_deleted_device() {
    if !is_root() {
        return;
    }
    let router = create_router();
    let (api, hosts) =
        (Arc::new(FakeKeyApi::default()), start_three_hosts_with(&router, enable_encryption));
    ip(&router, "rule add ipproto udp dport 8473 blackhole");
    hosts.iter().for_each(|it| api.connect(it, &[]));
    hosts.iter().for_each(|it| api.send_nodes(it));
    ip(&hosts[0].namespace, &format!("link del {}", device()));
    api.wait_for_warning(":8473/udp: handshake timed out");
    ip(&router, "rule del ipproto udp dport 8473 blackhole");
    wait_for_connectivity(&hosts);
    tear_down(hosts);
}

#[test]
fn encrypts_before_api_is_reachable_and_udp_flows_resume() {
    if !is_root() {
        return;
    }
    let router = create_router();
    let mut hosts = start_three_hosts_with(&router, with_ipv6);
    send_cluster_state(&hosts, &NODES);
    let receiver = bind_receiver(&hosts[1]);
    let receiver_address = receiver.local_addr().unwrap();
    let send_udp_service = |host: &TestHost| {
        let ports = json!([{"port": 53, "protocol": "UDP", "nodePort": 30053}]);
        let service = json!({"spec": {"clusterIP": "10.96.0.53", "ports": ports}});
        let slice = json!({
            "metadata": {"labels": {"kubernetes.io/service-name": "udp"}}, "addressType": "IPv4",
            "ports": [{"port": receiver_address.port(), "protocol": "UDP"}], "endpoints": [{"addresses": [receiver_address.ip()]}],
        });
        host.network.object_changed(NodeWatchKind::Services, "default", "udp", Some(&service));
        host.network.object_changed(
            NodeWatchKind::EndpointSlices,
            "default",
            "udp-1",
            Some(&slice),
        );
        wait_for_sync(host);
    };
    let host_socket = on_host(&hosts[0], || UdpSocket::bind("192.0.2.1:0").unwrap());
    let external_socket =
        netns::run_in(&router.netns, || UdpSocket::bind("0.0.0.0:0").unwrap()).unwrap();
    let node_port = SocketAddr::from(([192, 0, 2, 1], 30053));
    let wait_for_flows = |phase: &str| {
        for (socket, to) in [(&host_socket, receiver_address), (&external_socket, node_port)] {
            let (payload, mut buffer) = (format!("to {to} {phase}"), [0; 64]);
            wait_until(&payload, || {
                socket.send_to(payload.as_bytes(), to).unwrap();
                let mut is_payload = std::iter::from_fn(|| {
                    receiver.recv(&mut buffer).ok().map(|len| buffer[..len] == *payload.as_bytes())
                });
                is_payload.any(|it| it)
            });
        }
    };
    send_udp_service(&hosts[0]);
    wait_for_flows("unencrypted");
    let ipv6_address = "[fd00:244:0:1::2]:9".parse().unwrap();
    for to in [receiver_address, ipv6_address] {
        let sniffer = Sniffer::attach(&router);
        send_plaintext(&hosts[0].pod, to);
        wait_until("the sniffer sees the plaintext", || sniffer.saw_plaintext());
    }
    (0..3).for_each(|index| restart_without_api(&mut hosts, index, enable_encryption, |_| ()));
    let sniffer = Sniffer::attach(&router);
    for to in [receiver_address, ipv6_address] {
        send_plaintext(&hosts[0].pod, to);
        assert!(!sniffer.saw_plaintext(), "to {to}");
    }
    let api = Arc::new(FakeKeyApi::default());
    (0..3).for_each(|index| configure_pod_cidr(&hosts, index));
    hosts.iter().for_each(|it| api.connect(it, &[]));
    hosts.iter().for_each(|it| api.send_nodes(it));
    send_udp_service(&hosts[0]);
    wait_for_flows("encrypted");
    tear_down(hosts);
}
