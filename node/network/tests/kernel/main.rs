//! Tests against a real kernel: namespaces as pods, connections through Services, DNS, and cleanup.
//!
//! Each test creates one network namespace as the host and others as pods, so the real host's network is untouched.
//! Skipped without root.

#![allow(clippy::disallowed_methods, reason = "threads act as pods, each in its own namespace")]
#![allow(clippy::unwrap_used, reason = "test helpers may panic too")]

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};
use kactor_interfaces::{
    NetworkWatchSink, PodDialer, PodNetworkBackend, PortMapping, ServiceLinkProvider,
};
use kactor_json::{Value, json};
use kactor_network::cidr::IpFamily;
use kactor_network::netns;
use kactor_network::network::{NetworkConfig, NodeNetwork, purge};
use kactor_protocol::ErrorChain;
use kactor_protocol::node::NodeWatchKind;
use kactor_runtime::env::HostRuntime;
use nix::sched::{CloneFlags, unshare};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

mod address_file;
mod affinity;
mod cni_plugins;
mod dual_stack;
mod health_port;
mod hosts;
mod incremental;
mod ip_families;
mod policies;

const NODE_ID: &str = "kernel-test";

/// Returns whether the test runs as root, and reports a skip otherwise.
fn is_root() -> bool {
    if nix::unistd::geteuid().is_root() {
        return true;
    }
    kactor_skip::skip("namespaces and nftables need root");
    false
}

/// Polls until `condition` holds.
#[track_caller]
fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let deadline = std::time::Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(std::time::Instant::now() < deadline, "timed out waiting until {description}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// A network namespace, kept alive by a waiting thread.
struct PodNamespace {
    netns: PathBuf,
    _keep_alive: std::sync::mpsc::SyncSender<()>,
}

fn new_namespace() -> PodNamespace {
    let (keep_alive, dropped) = std::sync::mpsc::sync_channel::<()>(0);
    let (tid_sender, tid_receiver) = std::sync::mpsc::sync_channel(0);
    std::thread::spawn(move || {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        tid_sender.send(nix::unistd::gettid()).unwrap();
        let _ = dropped.recv();
    });
    let tid = tid_receiver.recv().unwrap();
    PodNamespace {
        netns: PathBuf::from(format!("/proc/{}/task/{tid}/ns/net", std::process::id())),
        _keep_alive: keep_alive,
    }
}

/// Serves `name` and the client's address to every connection. The port is listening when this returns.
fn serve(pod: &PodNamespace, port: u16, name: &'static str) {
    let listener =
        netns::run_in(&pod.netns, || TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).unwrap());
    let listener = listener.unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let mut stream: TcpStream = stream;
            let client = stream.peer_addr().unwrap().ip();
            let _ = write!(stream, "{name} {client}");
        }
    });
}

/// Connects from the calling thread's namespace and returns the server's response.
fn fetch(destination: impl Into<SocketAddr>) -> std::io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&destination.into(), Duration::from_secs(5))?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    Ok(text)
}

/// Returns the names of the servers that respond to 40 connections.
fn responders(destination: impl Into<SocketAddr> + Copy) -> BTreeSet<String> {
    let names = (0..40).map(|_| fetch(destination).unwrap());
    names.map(|it| it.split(' ').next().unwrap().to_owned()).collect()
}

fn both_pods() -> BTreeSet<String> {
    ["a", "b"].map(str::to_owned).into()
}

fn resolve(server: Ipv4Addr, name: &str) -> Message {
    let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    socket.connect((server, 53)).unwrap();
    let mut message = Message::new(11, MessageType::Query, OpCode::Query);
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
    let mut buffer = [0; 1500];
    let mut len = None;
    // The DNS server opens its socket asynchronously after `configure`.
    for _ in 0..3000 {
        let _ = socket.send(&message.to_vec().unwrap());
        match socket.recv(&mut buffer) {
            Ok(it) => {
                len = Some(it);
                break;
            }
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => {
                std::thread::sleep(Duration::from_millis(20));
            }
            Err(error) => panic!("{error}"),
        }
    }
    Message::from_vec(&buffer[..len.expect("the DNS server is listening")]).unwrap()
}

fn first_a_record(message: &Message) -> Option<Ipv4Addr> {
    message.answers.iter().find_map(|it| match &it.data {
        RData::A(it) => Some(it.0),
        _ => None,
    })
}

fn config(data_dir: &Path) -> NetworkConfig {
    NetworkConfig {
        node_id: NODE_ID.to_owned(),
        node_name: "n1".to_owned(),
        service_cidr: "10.96.0.0/16".to_owned(),
        service_cidr6: None,
        domain: "cluster.local".to_owned(),
        data_dir: data_dir.to_owned(),
        resolvers: vec![],
        cni: None,
    }
}

fn send_services(network: &NodeNetwork, endpoints: &[IpAddr]) {
    let ports = json!([{"name": "http", "port": 80, "protocol": "TCP", "nodePort": 30080}]);
    let web = json!({"spec": {"clusterIP": "10.96.0.7", "ports": ports}});
    let empty = json!({"spec": {"clusterIP": "10.96.0.8", "ports": [{"port": 80}]}});
    let list: Vec<Value> = endpoints.iter().map(|it| json!({"addresses": [it]})).collect();
    let slice = json!({
        "metadata": {"labels": {"kubernetes.io/service-name": "web"}}, "addressType": "IPv4",
        "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}], "endpoints": list,
    });
    for watch_kind in [NodeWatchKind::Services, NodeWatchKind::EndpointSlices] {
        network.begin_relist(watch_kind);
    }
    network.object_changed(NodeWatchKind::Services, "default", "web", Some(&web));
    network.object_changed(NodeWatchKind::Services, "default", "empty", Some(&empty));
    network.object_changed(NodeWatchKind::EndpointSlices, "default", "web-1", Some(&slice));
    let mut affinity_service = web.clone();
    affinity_service["spec"]["clusterIP"] = json!("10.96.0.9");
    affinity_service["spec"]["sessionAffinity"] = json!("ClientIP");
    affinity_service["spec"]["ports"][0]["nodePort"] = json!(30081);
    let mut affinity_slice = slice.clone();
    affinity_slice["metadata"]["labels"]["kubernetes.io/service-name"] = json!("sticky");
    network.object_changed(NodeWatchKind::Services, "default", "sticky", Some(&affinity_service));
    network.object_changed(
        NodeWatchKind::EndpointSlices,
        "default",
        "sticky-1",
        Some(&affinity_slice),
    );
    network.complete_relist(NodeWatchKind::Services);
    network.complete_relist(NodeWatchKind::EndpointSlices);
}

/// Returns the links and routes of the thread's namespace, and whether the node's nftables table exists.
fn host_state() -> (String, String, bool) {
    let read = |it: &str| fs::read_to_string(format!("/proc/thread-self/net/{it}")).unwrap();
    let links: Vec<String> = read("dev")
        .lines()
        .skip(2)
        .map(|it| it.split(':').next().unwrap().trim().to_owned())
        .collect();
    let table = kactor_network::nft::exists(&format!("kactor_{NODE_ID}")).unwrap();
    (links.join(" "), read("route"), table)
}

/// Runs `test` on a thread in a new network namespace with `lo` up.
fn in_new_namespace(test: impl FnOnce() + Send + 'static) {
    let thread = std::thread::spawn(|| {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        loopback_up();
        test();
    });
    thread.join().unwrap();
}

/// `ip link set lo up`, using an ioctl.
fn loopback_up() {
    let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
    // SAFETY: an all-zero `ifreq` is valid, and the name fits with its terminating NUL.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (name_char, byte) in request.ifr_name.iter_mut().zip(b"lo") {
        *name_char = *byte as libc::c_char;
    }
    request.ifr_ifru.ifru_flags = libc::IFF_UP as i16;
    use std::os::fd::AsRawFd;
    // SAFETY: the descriptor is open and `request` outlives the call.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS, &request) };
    assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
}

/// Sets `bridge-nf-call-iptables`, which is on with Docker and off by default.
fn set_bridge_netfilter(value: &str) {
    let path = "/proc/sys/net/bridge/bridge-nf-call-iptables";
    if Path::new(path).exists() {
        fs::write(path, value).unwrap();
    }
}

/// Sets the FORWARD policy to DROP, as Docker does.
fn block_forwarding() {
    block_forwarding_in(IpFamily::V4);
}

fn block_forwarding_in(family: IpFamily) {
    use kactor_network::nft::message::{CREATE, NftBatch};
    let mut batch = NftBatch::new(family);
    // The numbers are from linux/netfilter/nf_tables.h: messages 0 and 3 are NFT_MSG_NEWTABLE and NFT_MSG_NEWCHAIN.
    batch.message(0, CREATE, "table filter".to_owned(), |it| it.text(1, "filter"));
    batch.message(3, CREATE, "chain FORWARD".to_owned(), |it| {
        it.text(1, "filter");
        it.text(3, "FORWARD");
        it.nested(4, |it| {
            it.number(1, 2);
            it.number(2, 0);
        });
        it.number(5, 0);
        it.text(7, "filter");
    });
    kactor_network::nft::commit(batch, "filter").unwrap();
}

fn assert_services_reach_pods(bridge_netfilter: &'static str) {
    if !is_root() {
        return;
    }
    in_new_namespace(move || {
        set_bridge_netfilter(bridge_netfilter);
        block_forwarding();
        let data_dir = tempfile::tempdir().unwrap();
        let before = host_state();
        let runtime = HostRuntime::start();
        let network = NodeNetwork::new(runtime.env().clone(), config(data_dir.path())).unwrap();
        network.configure("10.244.0.0/24").unwrap();
        let (a, b) = (new_namespace(), new_namespace());
        let host_port = PortMapping {
            host_address: None,
            host_port: 8081,
            container_port: 8080,
            protocol: "TCP".to_owned(),
        };
        let net = network.clone();
        let (netns_a, netns_b) = (a.netns.clone(), b.netns.clone());
        let addresses = runtime.block_on(async move {
            let address_a =
                net.attach("uid-a", &netns_a, std::slice::from_ref(&host_port)).await.unwrap()[0];
            let reattached = net.attach("uid-a", &netns_a, &[host_port]).await.unwrap()[0];
            assert_eq!(address_a, reattached, "attaching again changes nothing");
            let address_b = net.attach("uid-b", &netns_b, &[]).await.unwrap()[0];
            send_services(&net, &[address_a, address_b]);
            net.wait_until_applied().await;
            let handles =
                kactor_network::nft::forwarding::forward_rule_handles(&format!("kactor_{NODE_ID}"));
            assert_eq!(handles.unwrap().map(|it| it.len()), Some(3));
            [address_a, address_b]
        });
        let addresses = addresses.unwrap();
        assert_eq!(network.problem(), None);
        serve(&a, 8080, "a");
        serve(&b, 8080, "b");
        runtime.block_on(runtime.env().panic_actors("network/dns")).unwrap();
        assert_full_connectivity(&network, (&a, &b), addresses);
        assert_port_forward_works(&runtime, &network, &a);
        let net = network.clone();
        let result = runtime.block_on(async move {
            net.detach("uid-b").await.unwrap();
            net.detach("uid-b").await.unwrap();
            net.detach("uid-a").await.unwrap();
        });
        result.unwrap();
        runtime.stop();
        purge(NODE_ID).unwrap();
        purge(NODE_ID).unwrap();
        assert_eq!(host_state(), before, "purge left resources behind");
        let remaining =
            kactor_network::nft::forwarding::forward_rule_handles(&format!("kactor_{NODE_ID}"));
        assert_eq!(remaining.unwrap(), Some(vec![]), "a rule in a foreign chain is left behind");
    });
}

fn assert_full_connectivity(
    network: &NodeNetwork,
    (a, b): (&PodNamespace, &PodNamespace),
    addresses: [IpAddr; 2],
) {
    let service = (Ipv4Addr::new(10, 96, 0, 7), 80);
    let dns = network.dns_address();
    let gateway = Ipv4Addr::new(10, 244, 0, 1);
    let IpAddr::V4(address_b) = addresses[1] else { panic!("pods have IPv4 addresses") };
    // From the host.
    assert_eq!(responders(service), both_pods(), "the cluster IP from the host");
    assert_eq!(responders((gateway, 30080)), both_pods(), "the node port");
    assert_eq!(responders((Ipv4Addr::new(10, 96, 0, 9), 80)).len(), 1, "one client, one endpoint");
    assert_eq!(fetch((gateway, 8081)).unwrap(), format!("a {gateway}"), "the host port");
    let response = fetch((Ipv4Addr::LOCALHOST, 8081)).unwrap();
    assert_eq!(response, format!("a {gateway}"), "the host port on loopback");
    let error = fetch((Ipv4Addr::new(10, 96, 0, 8), 80)).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::ConnectionRefused, "no endpoints");
    let web = "web.default.svc.cluster.local.";
    assert_eq!(first_a_record(&resolve(dns, web)), Some(service.0));
    // From pods: to each other, through the Service (including hairpin), and by DNS name.
    for (client, pod_ip) in [(a, addresses[0]), (b, addresses[1])] {
        let check_from_pod = || {
            assert_eq!(fetch((address_b, 8080)).unwrap(), format!("b {pod_ip}"), "pod to pod");
            assert_eq!(responders(service), both_pods(), "the cluster IP from a pod");
            assert_eq!(responders((gateway, 30080)), both_pods(), "the node port from a pod");
            let error = fetch((Ipv4Addr::new(10, 96, 0, 8), 80)).unwrap_err();
            assert_eq!(error.kind(), std::io::ErrorKind::ConnectionRefused);
            assert_eq!(
                first_a_record(&resolve(dns, web)),
                Some(service.0),
                "DNS lookup from a pod"
            );
            let missing = resolve(dns, "missing.default.svc.cluster.local.");
            assert_eq!(missing.metadata.response_code, ResponseCode::NXDomain);
        };
        netns::run_in(&client.netns, check_from_pod).unwrap();
    }
    assert_eq!(network.for_namespace("other").len(), 0);
    assert_eq!(network.for_namespace("default").len(), 3);
}

fn assert_port_forward_works(
    runtime: &HostRuntime,
    network: &std::sync::Arc<NodeNetwork>,
    pod: &PodNamespace,
) {
    let (net, path) = (network.clone(), pod.netns.clone());
    let text = runtime.block_on(async move {
        let mut stream = net.connect(Some(&path), 8080).await.unwrap();
        stream.flush().await.unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).await.unwrap();
        let error =
            ErrorChain(&net.connect(Some(&path), 1).await.map(|_| ()).unwrap_err()).to_string();
        assert!(error.starts_with("failed to connect to port 1 inside the pod: "), "{error}");
        text
    });
    assert_eq!(text.unwrap(), "a 127.0.0.1");
}

#[test]
fn services_reach_pods_with_bridge_netfilter() {
    assert_services_reach_pods("1");
}

#[test]
fn services_reach_pods_without_bridge_netfilter() {
    assert_services_reach_pods("0");
}

#[test]
fn restart_keeps_addresses_and_rules_until_synced() {
    if !is_root() {
        return;
    }
    in_new_namespace(|| {
        let data_dir = tempfile::tempdir().unwrap();
        let a = new_namespace();
        let service = (Ipv4Addr::new(10, 96, 0, 7), 80);
        serve(&a, 8080, "a");
        let start_and_attach = || {
            let runtime = HostRuntime::start();
            let network = NodeNetwork::new(runtime.env().clone(), config(data_dir.path())).unwrap();
            network.configure("10.244.0.0/24").unwrap();
            let (net, path) = (network.clone(), a.netns.clone());
            let address =
                runtime.block_on(async move { net.attach("uid-a", &path, &[]).await.unwrap()[0] });
            (runtime, network, address.unwrap())
        };
        let (runtime, network, first) = start_and_attach();
        let result = runtime.block_on(async move {
            send_services(&network, &[first]);
            network.wait_until_applied().await;
        });
        result.unwrap();
        assert_eq!(responders(service), ["a".to_owned()].into());
        runtime.stop();
        // No Services are known yet, and the pod is found by its UID.
        let (runtime, network, after_restart) = start_and_attach();
        assert_eq!(after_restart, first);
        assert_eq!(
            responders(service),
            ["a".to_owned()].into(),
            "the earlier run's rules still serve"
        );
        // A relist without the Service removes its rules.
        let net = network.clone();
        let result = runtime.block_on(async move {
            for watch_kind in [NodeWatchKind::Services, NodeWatchKind::EndpointSlices] {
                net.begin_relist(watch_kind);
                net.complete_relist(watch_kind);
            }
            net.wait_until_applied().await;
        });
        result.unwrap();
        let connect_error = fetch(service).unwrap_err();
        assert_eq!(connect_error.kind(), std::io::ErrorKind::ConnectionRefused);
        let error = ErrorChain(&network.configure("10.245.0.0/24").unwrap_err()).to_string();
        assert!(error.contains("from 10.244.0.0/24 to 10.245.0.0/24"), "{error}");
        runtime.stop();
        purge(NODE_ID).unwrap();
    });
}

#[test]
fn rejects_cidr_that_overlaps_host_network() {
    if !is_root() {
        return;
    }
    in_new_namespace(|| {
        let data_dir = tempfile::tempdir().unwrap();
        let runtime = HostRuntime::start();
        let network = NodeNetwork::new(runtime.env().clone(), config(data_dir.path())).unwrap();
        network.configure("10.244.0.0/24").unwrap();
        let other = NetworkConfig { node_id: "other".to_owned(), ..config(data_dir.path()) };
        let other_data_dir = tempfile::tempdir().unwrap();
        let other_config = NetworkConfig { data_dir: other_data_dir.path().to_owned(), ..other };
        let other = NodeNetwork::new(runtime.env().clone(), other_config.clone()).unwrap();
        let error = ErrorChain(&other.configure("10.244.0.128/25").unwrap_err()).to_string();
        assert!(
            error.contains("overlaps 10.244.0.1/24 on host interface kb-kernel-test"),
            "{error}"
        );
        let error = ErrorChain(&other.configure("10.244.1.0/24").unwrap_err()).to_string();
        assert!(error.contains("10.96.0.0/16 overlaps 10.96.0.10/32"), "{error}");
        let services = "10.97.0.0/16".to_owned();
        let non_overlapping = NetworkConfig { service_cidr: services, ..other_config.clone() };
        let other = NodeNetwork::new(runtime.env().clone(), non_overlapping).unwrap();
        other.configure("10.244.1.0/24").unwrap();
        let error = ErrorChain(&network.configure("10.96.7.0/24").unwrap_err()).to_string();
        assert!(error.contains("overlap"), "{error}");
        runtime.stop();
        purge("other").unwrap();
        let (links, ..) = host_state();
        assert_eq!(links, "lo kb-kernel-test", "purging one node keeps the links of the other");
        purge(NODE_ID).unwrap();
    });
}
