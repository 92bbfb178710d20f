//! Link-layer tests: pod MTU, and frames with forged MAC addresses.

use nix::sys::socket::{getsockopt, sockopt::TcpMaxSeg};

use super::*;

#[test]
fn pod_mtu_and_mss_follow_host_mtu() {
    if !is_root() {
        return;
    }
    let (router, namespace) = (create_router(), new_namespace());
    connect_to_router(&router, "one", "a", &namespace, "192.0.2.1");
    ip(&namespace, "link set eth0 mtu 1400");
    let host = start_host("a", namespace, "10.244.0.0/24", |_| ());
    wait_for_sync(&host);
    let link = ip(&host.pod, "link show eth0");
    assert!(link.contains(" mtu 1400 "), "{link}");

    ip(&host.namespace, "route add 192.0.2.254/32 dev eth0 mtu 1300");
    let server_address = (Ipv4Addr::new(192, 0, 2, 254), 8080);
    let server =
        netns::run_in(&router.netns, || TcpListener::bind(server_address).unwrap()).unwrap();
    let _client =
        netns::run_in(&host.pod.netns, || TcpStream::connect(server_address).unwrap()).unwrap();
    let segment = getsockopt(&server.accept().unwrap().0, TcpMaxSeg).unwrap();
    assert!((1200..=1260).contains(&segment), "the server sends segments of {segment} bytes");
    host.runtime.stop();
}

#[test]
fn forged_frames_do_not_bypass_policies() {
    if !is_root() {
        return;
    }
    in_new_namespace(|| {
        set_bridge_netfilter("0");
        let data_dir = tempfile::tempdir().unwrap();
        let runtime = HostRuntime::start();
        let network = NodeNetwork::new(runtime.env().clone(), config(data_dir.path())).unwrap();
        network.configure("10.244.0.0/24").unwrap();
        let (a, b) = (new_namespace(), new_namespace());
        let (net, netns_a, netns_b) = (network.clone(), a.netns.clone(), b.netns.clone());
        let attached = runtime.block_on(async move {
            let first_address = net.attach("uid-a", &netns_a, &[]).await.unwrap()[0];
            (first_address, net.attach("uid-b", &netns_b, &[]).await.unwrap()[0])
        });
        let (address_a, address_b) = attached.unwrap();
        crate::policies::send_policy(
            &runtime,
            &network,
            Some(json!({"ingress": [], "egress": null})),
        );
        let bind = || {
            let socket = UdpSocket::bind("0.0.0.0:7000").unwrap();
            socket.set_broadcast(true).unwrap();
            socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
            socket
        };
        let [socket_a, socket_b] = [&a, &b].map(|it| netns::run_in(&it.netns, bind).unwrap());
        let host_socket = bind();
        // A datagram that got through would be read before the one that the host sends last.
        let first_received = |socket: &UdpSocket, address: IpAddr| {
            host_socket.send_to(b"from the host", (address, 7000)).unwrap();
            let mut buffer = [0; 32];
            let len = socket.recv(&mut buffer).unwrap();
            String::from_utf8_lossy(&buffer[..len]).into_owned()
        };

        let link = ip(&b, "-brief link show eth0");
        let mac_b = link.split_whitespace().nth(2).unwrap();
        ip(&a, &format!("route add {address_b}/32 dev eth0"));
        ip(&a, &format!("neigh add {address_b} lladdr {mac_b} dev eth0"));
        socket_a.send_to(b"unicast", (address_b, 7000)).unwrap();
        socket_a.send_to(b"broadcast", (Ipv4Addr::BROADCAST, 7000)).unwrap();
        assert_eq!(first_received(&socket_b, address_b), "from the host");

        // When pod `a` takes the MAC address of pod `b`, the bridge sends the frames for `b` to `a`.
        let socket_a =
            netns::run_in(&a.netns, || UdpSocket::bind("0.0.0.0:7001").unwrap()).unwrap();
        socket_a.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        ip(&a, &format!("link set eth0 address {mac_b}"));
        ip(&a, &format!("addr add {address_b}/32 dev lo"));
        socket_a.send_to(b"learn", "10.244.0.1:7000").unwrap();
        host_socket.recv(&mut [0; 8]).unwrap();
        host_socket.send_to(b"secret", (address_b, 7001)).unwrap();
        host_socket.send_to(b"for pod a", (address_a, 7001)).unwrap();
        let mut buffer = [0; 32];
        let len = socket_a.recv(&mut buffer).unwrap();
        assert_eq!(&buffer[..len], b"for pod a");
        runtime.stop();
        purge(NODE_ID).unwrap();
    });
}
