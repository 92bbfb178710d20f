//! Tests that a policy admits the Ingress proxy of another host, and that nothing else gets its address.

use kactor_network::sandbox_users;
use kactor_protocol::policies::INGRESS_PROXY_ADDRESS;

use super::*;

fn send_chunks(host: &TestHost, chunks: &[Value]) {
    host.network.begin_relist(NodeWatchKind::Policies);
    for (index, chunk) in chunks.iter().enumerate() {
        host.network.object_changed(NodeWatchKind::Policies, "", &index.to_string(), Some(chunk));
    }
    host.network.complete_relist(NodeWatchKind::Policies);
    wait_for_sync(host);
}

/// Connects as `user`, and returns the source address that the host's pod sees.
fn source_seen(from: &PodNamespace, user: u32, to: &TestHost, address: &str) -> String {
    let listener =
        netns::run_in(&to.pod.netns, || TcpListener::bind((address, 0))).unwrap().unwrap();
    let connect = || {
        // A socket belongs to this ID, which changes only for the calling thread.
        nix::unistd::setfsuid(nix::unistd::Uid::from_raw(user));
        TcpStream::connect_timeout(&listener.local_addr().unwrap(), Duration::from_secs(30))
    };
    let _stream = netns::run_in(&from.netns, connect).unwrap().unwrap();
    listener.accept().unwrap().1.ip().to_string()
}

#[test]
fn only_the_proxy_has_its_address_and_policies_admit_it() {
    if !is_root() {
        return;
    }
    let router = create_router();
    let hosts = start_three_hosts_with(&router, dual_stack_hosts::with_ipv6);
    send_cluster_state(&hosts, &dual_stack_hosts::NODES);
    let (a, user) = (&hosts[0], sandbox_users::first_usable(sandbox_users::PROXY).unwrap());
    let cidrs: Vec<&str> = dual_stack_hosts::NODES.iter().flat_map(|it| it.1.split(',')).collect();
    send_chunks(a, &[json!({"ProxyDestinations": cidrs}), json!({"Subjects": {}})]);
    for (to, address, [proxy, host, pod]) in [
        (&hosts[1], "10.244.1.2", ["10.244.0.0", "192.0.2.1", "10.244.0.2"]),
        (&hosts[2], "10.244.2.2", ["10.244.0.0", "10.244.0.1", "10.244.0.2"]),
        (&hosts[2], "fd00:244:0:2::2", ["fd00:244::", "fd00:244::1", "fd00:244::2"]),
    ] {
        send_chunks(to, &[]);
        assert_eq!(source_seen(&a.namespace, 0, to, address), host);
        assert_eq!(source_seen(&a.pod, user, to, address), pod);
        let cidr = format!("{host}/{}", if host.contains(':') { 128 } else { 32 });
        for peer in [json!({"Pods": "proxy"}), json!({"Block": {"cidr": cidr, "except": []}})] {
            let chunks = [
                json!({"Policy": {"namespace": "n", "name": "p", "uid": "u", "ingress": [{"peers": [peer]}]}}),
                json!({"Subjects": {"uid": {"policies": ["n/p"], "ports": []}}}),
                json!({"Peers": {"group": "proxy", "addresses": [INGRESS_PROXY_ADDRESS]}}),
                json!({"IngressProxies": [{"address": proxy, "host_addresses": [host]}]}),
            ];
            send_chunks(to, &chunks);
            assert_eq!(source_seen(&a.namespace, user, to, address), proxy);
        }
    }
    tear_down(hosts);
}
