//! Tests of IPv6 NetworkPolicies, with the built-in network and on a CNI plugin's bridge.
//!
//! The first argument of `with_dual_stack_host` is the value of the `bridge-nf-call-*` sysctls.

use kactor_network::cni::CniSettings;
use kactor_network::policies::{AllowRule, AllowedPeer, AllowedPort, DirectionRules, PolicyRules};

use super::*;
use crate::policies::send_policy;

fn assert_policies_enforced(DualStackHost { node, a, b, .. }: &DualStackHost) {
    let apply = |policy| send_policy(&node.runtime, &node.network, policy);
    let to_b = |port| socket_address("fd00:244::3", port);
    send_service(
        node,
        "web",
        service(json!({"clusterIPs": ["fd00:96::7"]})),
        &POD_IPS[3..],
        8081..8082,
    );
    let listener = in_namespace(b, || TcpListener::bind(to_b(7000)).unwrap());
    let mut client = in_namespace(a, || TcpStream::connect(to_b(7000)).unwrap());
    let _server = listener.accept().unwrap();

    let allow_from = |cidr: &str, except: &[&str]| {
        let port = json!({"Numbers": {"protocol": "TCP", "first": 8080, "last": 8080}});
        let peer = json!({"Block": {"cidr": cidr, "except": except}});
        Some(json!({"ingress": [{"peers": [peer], "ports": [port]}], "egress": null}))
    };
    apply(allow_from("fd00:244::/64", &["fd00:244::8/125"]));
    in_namespace(a, || {
        assert_eq!(fetch(to_b(8080)).unwrap(), "b fd00:244::2");
        assert!(
            times_out(to_b(8081)) && times_out(socket_address("fd00:96::7", 80)),
            "another port"
        );
        assert!(
            times_out(socket_address("10.244.0.3", 8080)),
            "the ipBlock matches no IPv4 address"
        );
    });
    assert!(fetch(to_b(8081)).is_ok(), "traffic from the pod's node is allowed");
    assert!(
        in_namespace(b, || fetch(socket_address("fd00:96::7", 80))).is_ok(),
        "a pod can reach itself through a Service"
    );
    client.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    client.write_all(b"?").unwrap();
    assert_eq!(client.read(&mut [0; 1]).unwrap_err().kind(), ErrorKind::ConnectionReset);
    for policy in [allow_from("::/0", &["fd00:244::2/128"]), allow_from("0.0.0.0/0", &[])] {
        apply(policy);
        assert!(in_namespace(a, || times_out(to_b(8080))));
    }

    apply(Some(json!({"ingress": null, "egress": []})));
    assert!(
        in_namespace(a, || fetch(to_b(8081))).is_ok(),
        "replies are not subject to egress rules"
    );
    assert!(in_namespace(b, || times_out(socket_address("fd00:244::2", 8080))
        && times_out(socket_address(CLIENT, 8080))));
}

#[test]
fn enforces_policies_without_bridge_netfilter() {
    with_dual_stack_host("0", assert_policies_enforced);
}

#[test]
fn enforces_policies_with_bridge_netfilter() {
    with_dual_stack_host("1", assert_policies_enforced);
}

#[test]
fn matches_pod_groups_and_named_ports_over_ipv6() {
    with_dual_stack_host("0", |DualStackHost { a, .. }| {
        let (pod_b, policy_name) = (socket_address("fd00:244::3", 0).0, || "default/b".to_owned());
        let allow = AllowRule {
            peers: Some(vec![AllowedPeer::Pods("web".to_owned())]),
            ports: Some(vec![AllowedPort::NamedPort("sql".to_owned())]),
        };
        let allow_from = |member: &str| {
            let policies = PolicyRules {
                ingress: DirectionRules {
                    pods: [(pod_b, vec![policy_name()])].into(),
                    policies: [(policy_name(), vec![allow.clone()])].into(),
                },
                egress: DirectionRules::default(),
                peers: [("web".to_owned(), [socket_address(member, 0).0].into())].into(),
                named_ports: [(
                    "sql".to_owned(),
                    [(pod_b, kactor_network::ipam::Protocol::Tcp, 8080)].into(),
                )]
                .into(),
            };
            let name = &format!("kactor_{NODE_ID}.policies");
            nft::replace_policies(TableId { family: IpFamily::V6, name }, &policies).unwrap();
        };
        allow_from("fd00:244::2");
        assert!(in_namespace(a, || fetch((pod_b, 8080)).is_ok() && times_out((pod_b, 8081))));
        allow_from("fd00:244::7");
        assert!(in_namespace(a, || times_out((pod_b, 8080))));
    });
}

#[test]
fn pods_cannot_bypass_host_via_link_local_or_multicast() {
    with_dual_stack_host("0", |DualStackHost { a, b, .. }| {
        let listed = in_namespace(b, || ip("-6 -brief addr show eth0"));
        assert!(!listed.contains("fe80"), "an address that policies do not cover: {listed}");
        let server = in_namespace(b, || UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 5353)).unwrap());
        in_namespace(a, || {
            let client = UdpSocket::bind(socket_address("fd00:244::2", 0)).unwrap();
            let link = nix::net::if_::if_nametoindex("eth0").unwrap();
            let all_nodes = SocketAddrV6::new("ff02::1".parse().unwrap(), 5353, 0, link);
            client.send_to(b"to all", all_nodes).unwrap();
            client.send_to(b"routed", socket_address("fd00:244::3", 5353)).unwrap();
        });
        // If the multicast had arrived, it would be received first.
        let mut payload = [0; 6];
        server.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        server.recv(&mut payload).unwrap();
        assert_eq!(&payload, b"routed");
    });
}

#[test]
fn cni_pods_get_dual_stack_services_and_policies() {
    if !is_root() || !crate::cni_plugins::are_installed() {
        return;
    }
    if !Path::new("/proc/sys/net/bridge/bridge-nf-call-ip6tables").exists() {
        return kactor_skip::skip("the kernel module br_netfilter is not loaded");
    }
    in_new_namespace(|| {
        set_bridge_netfilter_dual_stack("0");
        set_bridge_netfilter("1");
        let (data_dir, cni_config_dir) =
            (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let mut list = crate::cni_plugins::configuration(&data_dir.path().join("leases"));
        let ipam = &mut list["plugins"][0]["ipam"];
        ipam["ranges"].as_array_mut().unwrap().push(json!([{"subnet": "fd00:244::/64"}]));
        ipam["routes"].as_array_mut().unwrap().push(json!({"dst": "::/0"}));
        fs::write(cni_config_dir.path().join("10-test.conflist"), list.to_string()).unwrap();
        let settings = CniSettings {
            config_dir: cni_config_dir.path().to_owned(),
            bin_dirs: vec![crate::cni_plugins::CNI_BIN_DIR.into()],
            records_dir: data_dir.path().join("cni"),
            timeout: Duration::from_secs(30),
        };
        let node =
            start(NetworkConfig { cni: Some(settings), ..dual_stack_config(data_dir.path()) });
        let (a, b) = (new_namespace(), new_namespace());
        node.attach("uid-a", &a);
        let assigned = node.runtime.block_on(node.network.attach("uid-b", &b.netns, &[]));
        assert_eq!(format!("{:?}", assigned.unwrap().unwrap()), "[10.244.0.3, fd00:244::3]");
        (8080..8082).for_each(|it| serve_dual_stack(&b, it, "b"));
        send_service(
            &node,
            "web",
            service(json!({"clusterIPs": ["fd00:96::7"]})),
            &POD_IPS[3..],
            8080..8081,
        );
        // Apply the policy before any traffic, so that neighbor discovery has to pass it.
        let port = json!({"Numbers": {"protocol": "TCP", "first": 8080, "last": 8080}});
        let policy = json!({"ingress": [{"ports": [port]}], "egress": []});
        send_policy(&node.runtime, &node.network, Some(policy));
        in_namespace(&a, || {
            assert_eq!(fetch(socket_address("fd00:244::3", 8080)).unwrap(), "b fd00:244::2");
            assert!(times_out(socket_address("fd00:244::3", 8081)));
            assert_eq!(fetch(socket_address("fd00:96::7", 80)).unwrap(), "b fd00:244::2");
        });
        assert!(fetch(socket_address("fd00:96::7", 80)).is_ok(), "from the host");
        node.runtime.stop();
        purge(NODE_ID).unwrap();
    });
}

fn assert_spoofed_packets_are_dropped(DualStackHost { node, a, b, .. }: &DualStackHost) {
    let server = in_namespace(b, || UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 5353)).unwrap());
    server.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    let families = [
        ["10.244.0.99", "10.244.0.2", "10.244.0.3"],
        ["fd00:244::99", "fd00:244::2", "fd00:244::3"],
    ];
    in_namespace(a, || {
        ip("addr add 10.244.0.99/32 dev eth0") + &ip("addr add fd00:244::99/128 dev eth0 nodad")
    });
    // Counts the packets that `b` receives, up to the one that `a` sends from its real address.
    let count_received = |[spoofed_source, real_source, destination]: [&str; 3]| {
        in_namespace(a, || {
            for (source, payload) in [(spoofed_source, b"forged"), (real_source, b"normal")] {
                UdpSocket::bind(socket_address(source, 0))
                    .unwrap()
                    .send_to(payload, socket_address(destination, 5353))
                    .unwrap();
            }
        });
        let (mut payload, mut n_received) = ([0; 6], 0);
        while &payload != b"normal" {
            server.recv(&mut payload).unwrap();
            n_received += 1;
        }
        n_received
    };
    assert_eq!(families.map(count_received), [2, 2], "a cluster without policies");
    send_policy(&node.runtime, &node.network, Some(json!({"ingress": [{}], "egress": null})));
    assert_eq!(families.map(count_received), [1, 1]);
    send_policy(&node.runtime, &node.network, None);
    assert_eq!(families.map(count_received), [2, 2]);
    send_policy(&node.runtime, &node.network, Some(json!({"ingress": [{}], "egress": null})));
    // The fixture checks that a purge removes this filter.
}

#[test]
fn blocks_source_spoofing_when_policies_exist() {
    with_dual_stack_host("0", assert_spoofed_packets_are_dropped);
    with_dual_stack_host("1", assert_spoofed_packets_are_dropped);
}
