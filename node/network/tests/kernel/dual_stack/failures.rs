//! Tests that the kernel counts each pod's failed connections, and that counting changes no verdict.

use super::*;
use crate::policies::send_policy;

fn failures(node: &RunningNetwork, uid: &str) -> Option<Vec<String>> {
    let found = node.runtime.block_on(node.network.failed_connections(uid)).unwrap()?;
    let lines = found.iter().map(|it| {
        format!("{:?} {:?} {} {} x{}", it.failure, it.protocol, it.peer, it.port, it.count)
    });
    Some(lines.collect())
}

#[track_caller]
fn wait_for_failures(node: &RunningNetwork, uid: &str, expected: &[&str]) {
    wait_until(&format!("{uid} has {expected:?}"), || {
        failures(node, uid).inspect(|it| println!("{it:?}")).is_some_and(|it| it == expected)
    });
}

fn send_datagram(from: &PodNamespace, address: &str, port: u16) {
    let any = if address.contains(':') { "[::]:0" } else { "0.0.0.0:0" };
    in_namespace(from, || UdpSocket::bind(any)?.send_to(b"?", socket_address(address, port)))
        .unwrap();
}

#[test]
fn counts_failures_of_each_pod_across_reloads() {
    with_dual_stack_host("0", |DualStackHost { node, a, b, .. }| {
        let apply = |policy| send_policy(&node.runtime, &node.network, Some(policy));
        assert_eq!(failures(node, "uid-a"), Some(Vec::new()));
        assert_eq!(failures(node, "unknown"), None);

        for service in ["10.96.0.8", "fd00:96::8"] {
            let error = in_namespace(a, || fetch(socket_address(service, 80))).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
        }
        apply(json!({"ingress": [], "egress": null}));
        for address in ["10.244.0.3", "10.244.0.3", "fd00:244::3"] {
            send_datagram(a, address, 7);
        }
        let of_a = [
            "DeniedByPeer Udp 10.244.0.3 7 x2",
            "DeniedByPeer Udp fd00:244::3 7 x1",
            "NoEndpoints Tcp 10.96.0.8 80 x1",
            "NoEndpoints Tcp fd00:96::8 80 x1",
        ];
        wait_for_failures(node, "uid-a", &of_a);

        // The new policy replaces the table.
        apply(json!({"ingress": [], "egress": []}));
        send_datagram(b, "10.244.0.2", 9);
        send_datagram(a, "10.244.0.3", 7);
        let of_b = [
            "EgressDenied Udp 10.244.0.2 9 x1",
            "IngressDenied Udp 10.244.0.2 7 x3",
            "IngressDenied Udp fd00:244::2 7 x1",
        ];
        wait_for_failures(node, "uid-b", &of_b);

        let of_a = failures(node, "uid-a");
        (1000..1200).for_each(|port| send_datagram(b, "10.244.0.2", port));
        let n_egress = || {
            failures(node, "uid-b").unwrap().iter().filter(|it| it.starts_with("Egress")).count()
        };
        wait_until("the set is full", || n_egress() == 64);
        assert!(
            in_namespace(b, || times_out(socket_address("10.244.0.2", 8080))),
            "it still drops"
        );
        apply(json!({"ingress": null, "egress": []}));
        assert_eq!(n_egress(), 64);
        let is_refusal = |it: &String| it.starts_with("NoEndpoints");
        assert_eq!(
            failures(node, "uid-a").unwrap(),
            Vec::from_iter(of_a.unwrap().into_iter().filter(is_refusal))
        );

        // A saved firewall has the elements too.
        let reload = "nft list ruleset | unshare --net nft --file -";
        assert!(Command::new("sh").args(["-c", reload]).status().unwrap().success());

        node.runtime.block_on(node.network.detach("uid-a")).unwrap().unwrap();
        node.sync_and_wait();
        assert_eq!(failures(node, "uid-a"), None);
    });
}
