//! NetworkPolicies hold for IPv6: between pods that kactor connects, and on a plugin's bridge.

use kactor_network::cni::Places;
use kactor_network::policies::{Opening, Peer, Policies, Port, Way};

use super::*;
use crate::policies::tell as tell_policy;

fn policies_hold(Scene { run, a, b, .. }: &Scene) {
    let close = |policy| tell_policy(&run.machine, &run.network, policy);
    let to_b = |port| at("fd00:244::3", port);
    tell(run, "web", service(json!({"clusterIPs": ["fd00:96::7"]})), &ALL[3..], 8081..8082);
    let listener = within(b, || TcpListener::bind(to_b(7000)).unwrap());
    let mut client = within(a, || TcpStream::connect(to_b(7000)).unwrap());
    let _server = listener.accept().unwrap();

    let from = |cidr: &str, except: &[&str]| {
        let port = json!({"Numbers": {"protocol": "TCP", "first": 8080, "last": 8080}});
        let peer = json!({"Block": {"cidr": cidr, "except": except}});
        Some(json!({"ingress": [{"peers": [peer], "ports": [port]}], "egress": null}))
    };
    close(from("fd00:244::/64", &["fd00:244::8/125"]));
    within(a, || {
        assert_eq!(ask(to_b(8080)).unwrap(), "b fd00:244::2");
        assert!(is_silent(to_b(8081)) && is_silent(at("fd00:96::7", 80)), "another port");
        assert!(is_silent(at("10.244.0.3", 8080)), "the block holds nobody of IPv4");
    });
    assert!(ask(to_b(8081)).is_ok(), "its own node");
    assert!(within(b, || ask(at("fd00:96::7", 80))).is_ok(), "itself, through a service");
    client.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    client.write_all(b"?").unwrap();
    assert_eq!(client.read(&mut [0; 1]).unwrap_err().kind(), ErrorKind::ConnectionReset);
    for policy in [from("::/0", &["fd00:244::2/128"]), from("0.0.0.0/0", &[])] {
        close(policy);
        assert!(within(a, || is_silent(to_b(8080))));
    }

    close(Some(json!({"ingress": null, "egress": []})));
    assert!(within(a, || ask(to_b(8081))).is_ok(), "an answer is no connection of its own");
    assert!(within(b, || is_silent(at("fd00:244::2", 8080)) && is_silent(at(CLIENT, 8080))));
}

#[test]
fn policies_hold_on_a_plain_host() {
    in_scene("0", policies_hold);
}

#[test]
fn policies_hold_where_bridges_are_filtered() {
    in_scene("1", policies_hold);
}

#[test]
fn groups_of_pods_and_of_named_ports_are_found_by_ipv6() {
    in_scene("0", |Scene { a, .. }| {
        let (pod_b, title) = (at("fd00:244::3", 0).0, || "default/b".to_owned());
        let opening = Opening {
            peers: Some(vec![Peer::Pods("web".to_owned())]),
            ports: Some(vec![Port::Sockets("sql".to_owned())]),
        };
        let open_to = |member: &str| {
            let policies = Policies {
                ingress: Way {
                    pods: [(pod_b, vec![title()])].into(),
                    policies: [(title(), vec![opening.clone()])].into(),
                },
                egress: Way::default(),
                peers: [("web".to_owned(), [at(member, 0).0].into())].into(),
                sockets: [(
                    "sql".to_owned(),
                    [(pod_b, kactor_network::ipam::Protocol::Tcp, 8080)].into(),
                )]
                .into(),
            };
            let name = &format!("kactor_{INSTANCE}.policies");
            nft::replace_policies(TableId { family: Family::V6, name }, &policies).unwrap();
        };
        open_to("fd00:244::2");
        assert!(within(a, || ask((pod_b, 8080)).is_ok() && is_silent((pod_b, 8081))));
        open_to("fd00:244::7");
        assert!(within(a, || is_silent((pod_b, 8080))));
    });
}

#[test]
fn pods_have_no_way_to_each_other_on_their_link() {
    in_scene("0", |Scene { a, b, .. }| {
        let listed = within(b, || ip("-6 -brief addr show eth0"));
        assert!(!listed.contains("fe80"), "an address that no policy closes: {listed}");
        let server = within(b, || UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 5353)).unwrap());
        within(a, || {
            let client = UdpSocket::bind(at("fd00:244::2", 0)).unwrap();
            let link = nix::net::if_::if_nametoindex("eth0").unwrap();
            let everybody = SocketAddrV6::new("ff02::1".parse().unwrap(), 5353, 0, link);
            client.send_to(b"to all", everybody).unwrap();
            client.send_to(b"routed", at("fd00:244::3", 5353)).unwrap();
        });
        // Had the first come through, it would be read first.
        let mut word = [0; 6];
        server.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        server.recv(&mut word).unwrap();
        assert_eq!(&word, b"routed");
    });
}

#[test]
fn a_plugins_pods_have_both_families_with_services_and_policies() {
    let can_filter = Path::new("/proc/sys/net/bridge/bridge-nf-call-ip6tables").exists();
    if !is_root() || !crate::plugins::are_installed() || !can_filter {
        return;
    }
    on_a_fresh_host(|| {
        set_bridge_filters("0");
        set_bridge_filter("1");
        let (data, net_d) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let mut list = crate::plugins::configuration(&data.path().join("leases"));
        let ipam = &mut list["plugins"][0]["ipam"];
        ipam["ranges"].as_array_mut().unwrap().push(json!([{"subnet": "fd00:244::/64"}]));
        ipam["routes"].as_array_mut().unwrap().push(json!({"dst": "::/0"}));
        fs::write(net_d.path().join("10-test.conflist"), list.to_string()).unwrap();
        let places = Places {
            configurations: net_d.path().to_owned(),
            programs: vec![crate::plugins::PROGRAMS.into()],
            records: data.path().join("cni"),
            patience: Duration::from_secs(30),
        };
        let run = start(NetworkConfig { plugins: Some(places), ..dual_config(data.path()) });
        let (a, b) = (pod(), pod());
        run.attach("uid-a", &a);
        let given = run.machine.block_on(run.network.attach("uid-b", &b.netns, &[]));
        assert_eq!(format!("{:?}", given.unwrap().unwrap()), "[10.244.0.3, fd00:244::3]");
        (8080..8082).for_each(|it| serve_both(&b, it, "b"));
        tell(&run, "web", service(json!({"clusterIPs": ["fd00:96::7"]})), &ALL[3..], 8080..8081);
        // Before they have met: they find each other behind the policy.
        let port = json!({"Numbers": {"protocol": "TCP", "first": 8080, "last": 8080}});
        let policy = json!({"ingress": [{"ports": [port]}], "egress": []});
        tell_policy(&run.machine, &run.network, Some(policy));
        within(&a, || {
            assert_eq!(ask(at("fd00:244::3", 8080)).unwrap(), "b fd00:244::2");
            assert!(is_silent(at("fd00:244::3", 8081)));
            assert_eq!(ask(at("fd00:96::7", 80)).unwrap(), "b fd00:244::2");
        });
        assert!(ask(at("fd00:96::7", 80)).is_ok(), "from the host");
        run.machine.stop();
        purge(INSTANCE).unwrap();
    });
}

fn forged_packets_are_dropped(Scene { run, a, b, .. }: &Scene) {
    let server = within(b, || UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 5353)).unwrap());
    server.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    let families = [
        ["10.244.0.99", "10.244.0.2", "10.244.0.3"],
        ["fd00:244::99", "fd00:244::2", "fd00:244::3"],
    ];
    within(a, || {
        ip("addr add 10.244.0.99/32 dev eth0") + &ip("addr add fd00:244::99/128 dev eth0 nodad")
    });
    // What `b` hears up to the packet that `a` sends under its own address.
    let heard = |[forged, own, to]: [&str; 3]| {
        within(a, || {
            for (from, word) in [(forged, b"forged"), (own, b"honest")] {
                UdpSocket::bind(at(from, 0)).unwrap().send_to(word, at(to, 5353)).unwrap();
            }
        });
        let (mut word, mut n_heard) = ([0; 6], 0);
        while &word != b"honest" {
            server.recv(&mut word).unwrap();
            n_heard += 1;
        }
        n_heard
    };
    assert_eq!(families.map(heard), [2, 2], "a cluster without policies");
    tell_policy(&run.machine, &run.network, Some(json!({"ingress": [{}], "egress": null})));
    assert_eq!(families.map(heard), [1, 1]);
    tell_policy(&run.machine, &run.network, None);
    assert_eq!(families.map(heard), [2, 2]);
    tell_policy(&run.machine, &run.network, Some(json!({"ingress": [{}], "egress": null})));
    purge(INSTANCE).unwrap();
    assert_eq!(
        nft::mark::read_in(
            nft::message::Hooks::BRIDGES,
            &format!("kactor_{INSTANCE}.policies"),
            "ingress"
        )
        .unwrap(),
        nft::mark::read("none", "ingress").unwrap()
    );
}

#[test]
fn where_there_are_policies_a_pod_sends_under_its_own_addresses_alone() {
    in_scene("0", forged_packets_are_dropped);
    in_scene("1", forged_packets_are_dropped);
}
