//! Multi-host tests: two hosts on one link and a third behind a router, so that both direct routes and the tunnel are
//! used.
//!
//! Hosts, the router and pods are namespaces, connected by veth pairs created with `ip`.

use std::process::Command;
use std::sync::Arc;

use super::*;

mod dual_stack_hosts;
mod encrypted;
mod flannel;
mod ingress_proxy;
mod link_layer;

/// A host with its network and one pod that serves the host's name on port 8080.
struct TestHost {
    name: &'static str,
    namespace: PodNamespace,
    runtime: HostRuntime,
    network: Arc<NodeNetwork>,
    pod: PodNamespace,
    pod_address: Ipv4Addr,
    initial_state: (String, String, bool),
    _data_dir: tempfile::TempDir,
}

/// Runs `ip` in the namespace.
fn ip(namespace: &PodNamespace, args: &str) -> String {
    let run = || Command::new("ip").args(args.split(' ')).output().unwrap();
    let result = netns::run_in(&namespace.netns, run).unwrap();
    assert!(result.status.success(), "ip {args}: {}", String::from_utf8_lossy(&result.stderr));
    String::from_utf8(result.stdout).unwrap()
}

/// Waits until the network no longer reports EADDRINUSE, and returns any other problem that it reports. A process that
/// another test is spawning keeps the sockets of a stopped network open until it calls `exec`, so a restarted DNS
/// server may need a second attempt to listen.
pub(super) fn problem_once_ports_are_free(network: &NodeNetwork) -> Option<String> {
    let address_in_use = std::io::Error::from_raw_os_error(libc::EADDRINUSE).to_string();
    let mut problem = None;
    wait_until("the ports of the previous run are free", || {
        problem = network.problem();
        problem.as_ref().is_none_or(|it| !it.contains(&address_in_use))
    });
    problem
}

/// Connects a host to one of the router's bridges and makes the router its default gateway.
fn connect_to_router(
    router: &PodNamespace,
    bridge: &str,
    name: &str,
    namespace: &PodNamespace,
    address: &str,
) {
    ip(
        router,
        &format!("link add to-{name} type veth peer name eth0 netns {}", namespace.netns.display()),
    );
    ip(router, &format!("link set to-{name} master {bridge} up"));
    ip(namespace, "link set lo up");
    ip(namespace, &format!("addr add {address}/24 dev eth0"));
    ip(namespace, "link set eth0 up");
    let gateway = address.rsplit_once('.').unwrap().0;
    ip(namespace, &format!("route add default via {gateway}.254"));
}

fn create_router() -> PodNamespace {
    let router = new_namespace();
    for (bridge, address) in [("one", "192.0.2.254"), ("two", "198.51.100.254")] {
        // Use a fixed MAC address. Otherwise it changes when a port is removed, and hosts keep the old one cached.
        let digit = bridge.len() + usize::from(bridge == "two");
        ip(&router, &format!("link add {bridge} address 02:00:00:00:00:0{digit} type bridge"));
        ip(&router, &format!("addr add {address}/24 dev {bridge}"));
        ip(&router, &format!("link set {bridge} up"));
    }
    let forward = || fs::write("/proc/sys/net/ipv4/ip_forward", "1").unwrap();
    netns::run_in(&router.netns, forward).unwrap();
    router
}

fn start_host(
    name: &'static str,
    namespace: PodNamespace,
    pod_cidr: &str,
    customize: fn(&mut NetworkConfig),
) -> TestHost {
    let data_dir = tempfile::tempdir().unwrap();
    let mut config = config(data_dir.path());
    config.node_name = name.to_owned();
    customize(&mut config);
    let pod = new_namespace();
    serve(&pod, 8080, name);
    let start = || {
        block_forwarding();
        let before = host_state();
        let runtime = HostRuntime::start();
        let network = NodeNetwork::new(runtime.env().clone(), config).unwrap();
        network.configure(pod_cidr).unwrap();
        let (net, path) = (network.clone(), pod.netns.clone());
        let attached = async move { net.attach("uid", &path, &[]).await.unwrap()[0] };
        let attached = runtime.block_on(attached).unwrap();
        (before, runtime, network, attached)
    };
    let (before, runtime, network, attached) = netns::run_in(&namespace.netns, start).unwrap();
    let IpAddr::V4(pod_address) = attached else { panic!("pods have IPv4 addresses") };
    TestHost {
        name,
        namespace,
        runtime,
        network,
        pod,
        pod_address,
        initial_state: before,
        _data_dir: data_dir,
    }
}

/// Runs `work` in the host's namespace. An executor's thread is started by its first task and inherits the spawner's
/// namespace.
fn on_host<T: Send>(host: &TestHost, work: impl FnOnce() -> T + Send) -> T {
    netns::run_in(&host.namespace.netns, work).unwrap()
}

/// Starts three hosts: `a` and `b` on one link, `c` on another.
fn start_three_hosts(router: &PodNamespace) -> Vec<TestHost> {
    start_three_hosts_with(router, |_| ())
}

/// Like `start_three_hosts`, with a customized configuration. The IPv6 pod CIDR takes effect only if `customize` also
/// sets an IPv6 Service CIDR.
fn start_three_hosts_with(
    router: &PodNamespace,
    customize: fn(&mut NetworkConfig),
) -> Vec<TestHost> {
    let layout =
        [("a", "one", "192.0.2.1"), ("b", "one", "192.0.2.2"), ("c", "two", "198.51.100.3")];
    let hosts = layout.iter().enumerate().map(|(index, (name, bridge, address))| {
        let namespace = new_namespace();
        connect_to_router(router, bridge, name, &namespace, address);
        start_host(
            name,
            namespace,
            &format!("10.244.{index}.0/24,fd00:244:0:{index}::/64"),
            customize,
        )
    });
    hosts.collect()
}

fn node(cidrs: &str, address: &str) -> Value {
    let cidrs: Vec<&str> = cidrs.split(',').collect();
    json!({
        "spec": {"podCIDR": cidrs[0], "podCIDRs": cidrs},
        "status": {"addresses": [{"type": "InternalIP", "address": address}]},
    })
}

fn wait_for_sync(host: &TestHost) {
    let network = host.network.clone();
    on_host(host, || {
        host.runtime.block_on(async move { network.wait_until_applied().await }).unwrap()
    });
    assert_eq!(problem_once_ports_are_free(&host.network), None, "on host {}", host.name);
}

/// Sends all nodes, and one Service that selects all pods, to every host.
fn send_cluster_state(hosts: &[TestHost], nodes: &[(&str, &str, &str)]) {
    let pods: Vec<IpAddr> = hosts.iter().map(|it| IpAddr::V4(it.pod_address)).collect();
    for host in hosts {
        host.network.begin_relist(NodeWatchKind::Nodes);
        for (name, cidr, address) in nodes {
            host.network.object_changed(NodeWatchKind::Nodes, "", name, Some(&node(cidr, address)));
        }
        host.network.complete_relist(NodeWatchKind::Nodes);
        send_services(&host.network, &pods);
        wait_for_sync(host);
    }
}

const NODES: [(&str, &str, &str); 3] = [
    ("a", "10.244.0.0/24", "192.0.2.1"),
    ("b", "10.244.1.0/24", "192.0.2.2"),
    ("c", "10.244.2.0/24", "198.51.100.3"),
];

fn assert_full_mesh(hosts: &[TestHost]) {
    let all_hosts: BTreeSet<String> = hosts.iter().map(|it| it.name.to_owned()).collect();
    let service = (Ipv4Addr::new(10, 96, 0, 7), 80);
    for from in hosts {
        let check = || {
            for to in hosts {
                let response = fetch((to.pod_address, 8080));
                let response = response
                    .unwrap_or_else(|it| panic!("pod of {} to {}: {it}", from.name, to.name));
                assert_eq!(
                    response,
                    format!("{} {}", to.name, from.pod_address),
                    "the source address is preserved"
                );
            }
            assert_eq!(responders(service), all_hosts, "the service from a pod of {}", from.name);
        };
        netns::run_in(&from.pod.netns, check).unwrap();
        let check = || {
            for to in hosts {
                let response = fetch((to.pod_address, 8080));
                let response =
                    response.unwrap_or_else(|it| panic!("host {} to {}: {it}", from.name, to.name));
                assert!(
                    response.starts_with(to.name),
                    "{response} from host {} to {}",
                    from.name,
                    to.name
                );
            }
            assert_eq!(responders(service), all_hosts, "the service from host {}", from.name);
        };
        netns::run_in(&from.namespace.netns, check).unwrap();
    }
}

/// Echoes 1 MiB between pods on two hosts, so that full-size packets travel in both directions.
fn assert_bulk_transfer(from: &TestHost, to: &TestHost) {
    bulk_transfer(&from.pod, &to.pod, to.pod_address.into());
}

/// Like `assert_bulk_transfer`. Returns the source address that `to` saw.
fn bulk_transfer(from: &PodNamespace, to: &PodNamespace, address: IpAddr) -> IpAddr {
    const LEN: usize = 1 << 20;
    let listener = netns::run_in(&to.netns, || TcpListener::bind((address, 0)).unwrap()).unwrap();
    let server_address = listener.local_addr().unwrap();
    let echo = std::thread::spawn(move || {
        let (mut stream, source) = listener.accept().unwrap();
        let mut buffer = vec![0; LEN];
        stream.read_exact(&mut buffer).unwrap();
        stream.write_all(&buffer).unwrap();
        source.ip()
    });
    let dial = || TcpStream::connect_timeout(&server_address, Duration::from_secs(30)).unwrap();
    let mut stream = netns::run_in(&from.netns, dial).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    let sent: Vec<u8> = (0..LEN).map(|it| (it % 251) as u8).collect();
    stream.write_all(&sent).unwrap();
    let mut received = vec![0; LEN];
    stream.read_exact(&mut received).unwrap();
    assert!(received == sent, "the data was corrupted");
    echo.join().unwrap()
}

fn tear_down(hosts: Vec<TestHost>) {
    for host in hosts {
        let TestHost { name, namespace, runtime, network, initial_state: before, .. } = host;
        let check = || {
            let detached = runtime.block_on(async move { network.detach("uid").await.unwrap() });
            detached.unwrap();
            runtime.stop();
            purge(NODE_ID).unwrap();
            let (links, routes, table) = host_state();
            assert_eq!((links, table), (before.0, before.2), "left behind on host {name}");
            assert!(
                !routes.contains("F40A"),
                "routes into 10.244.0.0/16 are left on host {name}: {routes}"
            );
            assert!(
                !encrypted::has_encryption_nft_table(),
                "the encryption table is left on host {name}"
            );
            let remaining =
                kactor_network::nft::forwarding::forward_rule_handles(&format!("kactor_{NODE_ID}"));
            assert_eq!(remaining.unwrap(), Some(vec![]), "rules are left on host {name}");
        };
        netns::run_in(&namespace.netns, check).unwrap();
    }
}

#[test]
fn tunnel_passes_default_deny_input_firewall() {
    if !is_root() {
        return;
    }
    let router = create_router();
    let layout = [("a", "one", "192.0.2.1"), ("c", "two", "198.51.100.3")];
    let hosts = layout.map(|(name, bridge, address)| {
        let namespace = new_namespace();
        connect_to_router(&router, bridge, name, &namespace, address);
        let rules = "add table inet firewall; add chain inet firewall input { type filter hook input priority 0; policy drop; }";
        let added = netns::run_in(&namespace.netns, || Command::new("nft").arg(rules).status());
        assert!(added.unwrap().unwrap().success());
        start_host(name, namespace, if name == "a" { "10.244.0.0/24" } else { "10.244.2.0/24" }, |_| ())
    });
    send_cluster_state(&hosts, &NODES);
    assert_bulk_transfer(&hosts[0], &hosts[1]);
    tear_down(hosts.into());
}

#[test]
fn pods_reach_pods_on_same_link_and_behind_router() {
    if !is_root() {
        return;
    }
    let router = create_router();
    let hosts = start_three_hosts(&router);
    send_cluster_state(&hosts, &NODES);
    assert_full_mesh(&hosts);
    assert_bulk_transfer(&hosts[0], &hosts[1]);
    assert_bulk_transfer(&hosts[0], &hosts[2]);
    assert_bulk_transfer(&hosts[2], &hosts[1]);
    tear_down(hosts);
}

#[test]
fn node_port_reaches_remote_pods_with_forward_policy_drop() {
    if !is_root() {
        return;
    }
    let router = create_router();
    let hosts = start_three_hosts(&router);
    send_cluster_state(&hosts, &NODES);
    let all_hosts: BTreeSet<String> = hosts.iter().map(|it| it.name.to_owned()).collect();
    for (_, _, address) in NODES {
        // The router acts as an external client.
        let node_address: Ipv4Addr = address.parse().unwrap();
        let reached = netns::run_in(&router.netns, || responders((node_address, 30080))).unwrap();
        assert_eq!(reached, all_hosts, "the node port on {address}");
    }
    let reached = on_host(&hosts[0], || responders((Ipv4Addr::LOCALHOST, 30080)));
    assert_eq!(reached, all_hosts, "the node port on localhost");
    tear_down(hosts);
}

/// Builds a Service with `externalTrafficPolicy: Local` over the pods of `hosts`.
fn local_service(hosts: &[TestHost]) -> (Value, Value) {
    let service = json!({"spec": {
        "clusterIP": "10.96.0.20", "externalTrafficPolicy": "Local",
        "externalIPs": ["203.0.113.7"],
        "ports": [{"name": "http", "port": 80, "protocol": "TCP", "nodePort": 30090}],
    }});
    let endpoint = |it: &TestHost| json!({"addresses": [it.pod_address], "nodeName": it.name});
    let slice = json!({
        "metadata": {"labels": {"kubernetes.io/service-name": "local"}}, "addressType": "IPv4",
        "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}],
        "endpoints": hosts.iter().map(endpoint).collect::<Vec<_>>(),
    });
    (service, slice)
}

#[test]
fn local_policy_applies_only_to_external_clients() {
    if !is_root() {
        return;
    }
    let router = create_router();
    let hosts = start_three_hosts(&router);
    send_cluster_state(&hosts, &NODES);
    // The Service has no endpoint on `a`.
    let (service, slice) = local_service(&hosts[1..]);
    for host in &hosts {
        host.network.object_changed(NodeWatchKind::Services, "default", "local", Some(&service));
        host.network.object_changed(
            NodeWatchKind::EndpointSlices,
            "default",
            "local-1",
            Some(&slice),
        );
        wait_for_sync(host);
    }
    let names = |hosts: &[TestHost]| hosts.iter().map(|it| it.name.to_owned()).collect();
    let all_hosts: BTreeSet<String> = names(&hosts[1..]);
    for (host, (_, _, address)) in hosts.iter().zip(NODES) {
        let node_port = (address.parse::<Ipv4Addr>().unwrap(), 30090);
        for namespace in [&host.namespace, &host.pod] {
            let reached = netns::run_in(&namespace.netns, || {
                [responders(node_port), responders((Ipv4Addr::new(203, 0, 113, 7), 80))]
            });
            assert_eq!(
                reached.unwrap(),
                [all_hosts.clone(), all_hosts.clone()],
                "from inside of {}",
                host.name
            );
        }
        let check_from_outside = || match host.name {
            "a" => assert_eq!(fetch(node_port).unwrap_err().kind(), std::io::ErrorKind::TimedOut),
            name => {
                assert_eq!(responders(node_port), [name.to_owned()].into());
                let client_address = fetch(node_port).unwrap();
                assert!(
                    client_address.ends_with(".254"),
                    "the source address is preserved: {client_address}"
                );
            }
        };
        netns::run_in(&router.netns, check_from_outside).unwrap();
    }
    tear_down(hosts);
}

#[test]
fn load_balancer_ip_accepts_only_source_ranges() {
    if !is_root() {
        return;
    }
    let router = create_router();
    let hosts = start_three_hosts(&router);
    send_cluster_state(&hosts, &NODES);
    ip(&router, "route add 203.0.113.8/32 via 192.0.2.2");
    let (mut service, slice) = local_service(&hosts);
    service["status"] = json!({"loadBalancer": {"ingress": [{"ip": "203.0.113.8"}]}});
    let frontend = (Ipv4Addr::new(203, 0, 113, 8), 80);
    for (range, is_open) in [("192.0.2.254/32", true), ("198.51.100.0/24", false)] {
        service["spec"]["loadBalancerSourceRanges"] = json!([range]);
        hosts[1].network.object_changed(
            NodeWatchKind::Services,
            "default",
            "local",
            Some(&service),
        );
        hosts[1].network.object_changed(
            NodeWatchKind::EndpointSlices,
            "default",
            "local-1",
            Some(&slice),
        );
        wait_for_sync(&hosts[1]);
        let result = netns::run_in(&router.netns, || fetch(frontend)).unwrap();
        assert_eq!(result.is_ok(), is_open, "open to {range}: {result:?}");
    }
    tear_down(hosts);
}

#[test]
fn routes_follow_address_change_and_node_removal() {
    if !is_root() {
        return;
    }
    let router = create_router();
    let hosts = start_three_hosts(&router);
    send_cluster_state(&hosts, &NODES);
    assert_full_mesh(&hosts);
    // `c` gets another address on its link, and `b` moves to the link of `c`.
    ip(&hosts[2].namespace, "addr del 198.51.100.3/24 dev eth0");
    ip(&hosts[2].namespace, "addr add 198.51.100.33/24 dev eth0");
    ip(&hosts[2].namespace, "route replace default via 198.51.100.254");
    ip(&router, "link set to-b master two");
    ip(&hosts[1].namespace, "addr add 198.51.100.2/24 dev eth0");
    ip(&hosts[1].namespace, "addr del 192.0.2.2/24 dev eth0");
    ip(&hosts[1].namespace, "route replace default via 198.51.100.254");
    let mut moved = NODES;
    moved[1].2 = "198.51.100.2";
    moved[2].2 = "198.51.100.33";
    send_cluster_state(&hosts, &moved);
    assert_full_mesh(&hosts);
    // `b` and `c` leave, so `a` removes its routes to them.
    let remaining_host = &hosts[0];
    remaining_host.network.object_changed(NodeWatchKind::Nodes, "", "b", None);
    remaining_host.network.object_changed(NodeWatchKind::Nodes, "", "c", None);
    wait_for_sync(remaining_host);
    let (links, routes, _) = netns::run_in(&remaining_host.namespace.netns, host_state).unwrap();
    assert!(!links.contains("kx"), "the VXLAN device remains: {links}");
    // 10.244.1.0 and 10.244.2.0 in the format of /proc/net/route.
    assert!(!routes.contains("0001F40A") && !routes.contains("0002F40A"), "{routes}");
    tear_down(hosts);
}

#[test]
fn restart_keeps_routes_until_nodes_are_synced() {
    if !is_root() {
        return;
    }
    let router = create_router();
    let mut hosts = start_three_hosts(&router);
    send_cluster_state(&hosts, &NODES);
    let a = hosts.remove(0);
    a.runtime.stop();
    let start = || {
        let runtime = HostRuntime::start();
        let mut config = config(a._data_dir.path());
        config.node_name = "a".to_owned();
        let network = NodeNetwork::new(runtime.env().clone(), config).unwrap();
        network.configure("10.244.0.0/24").unwrap();
        (runtime, network)
    };
    let (runtime, network) = netns::run_in(&a.namespace.netns, start).unwrap();
    let a = TestHost { runtime, network, ..a };
    // So far the relist has returned only `b`.
    a.network.begin_relist(NodeWatchKind::Nodes);
    a.network.object_changed(
        NodeWatchKind::Nodes,
        "",
        "b",
        Some(&node("10.244.1.0/24", "192.0.2.2")),
    );
    send_services(&a.network, &[]);
    wait_for_sync(&a);
    let reach = || [&hosts[0], &hosts[1]].map(|it| fetch((it.pod_address, 8080)).is_ok());
    assert_eq!(netns::run_in(&a.namespace.netns, reach).unwrap(), [true, true]);
    a.network.complete_relist(NodeWatchKind::Nodes);
    wait_for_sync(&a);
    let (links, ..) = netns::run_in(&a.namespace.netns, host_state).unwrap();
    assert!(!links.contains("kx"), "`c` is no longer a node: {links}");
    hosts.push(a);
    tear_down(hosts);
}

#[test]
fn policies_block_pods_from_hosts_vxlan_port() {
    if !is_root() {
        return;
    }
    let router = create_router();
    let hosts = start_three_hosts(&router);
    // These two hosts need no tunnel, so a plain socket can listen on its port.
    send_cluster_state(&hosts[..2], &NODES[..2]);
    let bind = |namespace: &PodNamespace, port: u16| {
        let socket =
            netns::run_in(&namespace.netns, || UdpSocket::bind(("0.0.0.0", port)).unwrap());
        let socket = socket.unwrap();
        socket.set_nonblocking(true).unwrap();
        socket
    };
    let (a, b) = (&hosts[0], &hosts[1]);
    let listeners = [&a.namespace, &b.namespace, &b.pod].map(|it| bind(it, 8472));
    let send = |destination: &str| bind(&a.pod, 0).send_to(b"?", (destination, 8472)).unwrap();
    let has_received = |index: usize| listeners[index].recv(&mut [0; 8]).is_ok();
    let host_addresses = [("10.244.0.1", 0), ("192.0.2.1", 0), ("10.244.1.1", 1), ("192.0.2.2", 1)];
    for (destination, index) in host_addresses {
        send(destination);
        wait_until(destination, || has_received(index));
    }
    // The policy selects no pod on these hosts.
    let policy = json!({"ingress": [], "egress": null});
    for host in [a, b] {
        on_host(host, || {
            crate::policies::send_policy(&host.runtime, &host.network, Some(policy.clone()))
        });
    }
    for (destination, index) in host_addresses {
        send(destination);
        send(&b.pod_address.to_string());
        wait_until("a pod receives on that port", || has_received(2));
        assert!(!has_received(index), "{destination}");
    }
    drop(listeners);
    send_cluster_state(&hosts, &NODES);
    assert_full_mesh(&hosts);
    tear_down(hosts);
}
