//! Tests of NetworkPolicies on a real kernel: what reaches an isolated pod, and what happens to established
//! connections.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream};
use std::time::Duration;

use kactor_interfaces::{NetworkWatchSink, PodNetworkBackend};
use kactor_json::{Value, json};
use kactor_network::links;
use kactor_network::names::NetworkNames;
use kactor_network::netns;
use kactor_network::network::{NodeNetwork, purge};
use kactor_network::nft;
use kactor_network::nft::fingerprint;
use kactor_network::nft::message::NftBatch;
use kactor_protocol::node::NodeWatchKind;
use kactor_runtime::env::HostRuntime;

use super::{
    NODE_ID, PodNamespace, config, fetch, in_new_namespace, is_root, new_namespace, serve,
    set_bridge_netfilter,
};

/// Sends the node a policy that selects pod `b`. `None` leaves the cluster without policies.
pub(super) fn send_policy(
    runtime: &HostRuntime,
    network: &std::sync::Arc<NodeNetwork>,
    policy: Option<Value>,
) {
    network.begin_relist(NodeWatchKind::Policies);
    if let Some(mut policy) = policy {
        for (field, value) in [("namespace", "default"), ("name", "b"), ("uid", "u")] {
            policy[field] = value.into();
        }
        // "Subjects" are the node's pods by UID, each with the policies that select it.
        let subjects = json!({"uid-b": {"policies": ["default/b"], "ports": []}});
        for (name, chunk) in
            [("policy", json!({ "Policy": policy })), ("subjects", json!({ "Subjects": subjects }))]
        {
            network.object_changed(NodeWatchKind::Policies, "", name, Some(&chunk));
        }
    }
    network.complete_relist(NodeWatchKind::Policies);
    let network = network.clone();
    runtime.block_on(async move { network.wait_until_applied().await }).unwrap();
}

/// Opens a connection and returns both ends.
fn open_connection(
    from: &PodNamespace,
    to: &PodNamespace,
    address: Ipv4Addr,
) -> (TcpStream, TcpStream) {
    let listener = netns::run_in(&to.netns, || TcpListener::bind((address, 8082)).unwrap());
    let client = netns::run_in(&from.netns, || TcpStream::connect((address, 8082)).unwrap());
    let (server, _) = listener.unwrap().accept().unwrap();
    (client.unwrap(), server)
}

fn assert_policies_enforced(bridge_netfilter: &'static str) {
    if !is_root() {
        return;
    }
    in_new_namespace(move || {
        set_bridge_netfilter(bridge_netfilter);
        let data_dir = tempfile::tempdir().unwrap();
        let runtime = HostRuntime::start();
        let network = NodeNetwork::new(runtime.env().clone(), config(data_dir.path())).unwrap();
        network.configure("10.244.0.0/24").unwrap();
        let (a, b) = (new_namespace(), new_namespace());
        let (net, netns_a, netns_b) = (network.clone(), a.netns.clone(), b.netns.clone());
        let addresses = runtime.block_on(async move {
            let first_address = net.attach("uid-a", &netns_a, &[]).await.unwrap()[0];
            (first_address, net.attach("uid-b", &netns_b, &[]).await.unwrap()[0])
        });
        let (IpAddr::V4(address_a), IpAddr::V4(address_b)) = addresses.unwrap() else {
            panic!("pods have IPv4 addresses")
        };
        serve(&b, 8080, "b");
        serve(&b, 8081, "b");
        serve(&a, 8080, "a");
        let from_a = |port| netns::run_in(&a.netns, || fetch((address_b, port))).unwrap();
        let (mut client, _server) = open_connection(&a, &b, address_b);

        let only_a = json!({"Block": {"cidr": format!("{address_a}/32"), "except": []}});
        let port = json!({"Numbers": {"protocol": "TCP", "first": 8080, "last": 8080}});
        let rule = json!({"peers": [only_a], "ports": [port]});
        send_policy(&runtime, &network, Some(json!({"ingress": [rule], "egress": null})));
        assert_eq!(from_a(8080).unwrap(), format!("b {address_a}"));
        assert_eq!(from_a(8081).unwrap_err().kind(), ErrorKind::TimedOut, "another port");
        assert!(fetch((address_b, 8081)).is_ok(), "traffic from the pod's node is allowed");
        let read_ipv6_addresses = || std::fs::read_to_string("/proc/thread-self/net/if_inet6");
        let ipv6_addresses =
            netns::run_in(&b.netns, read_ipv6_addresses).unwrap().unwrap_or_default();
        assert!(
            !ipv6_addresses.contains("eth0"),
            "an address that policies do not cover: {ipv6_addresses}"
        );
        let fetch_from_b = || netns::run_in(&b.netns, || fetch((address_a, 8080))).unwrap();
        assert!(fetch_from_b().is_ok(), "egress is not restricted");
        client.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        client.write_all(b"?").unwrap();
        let error = client.read(&mut [0; 1]).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionReset, "an established connection is reset");

        send_policy(&runtime, &network, Some(json!({"ingress": null, "egress": []})));
        assert!(from_a(8081).is_ok(), "replies are not subject to egress rules");
        assert_eq!(fetch_from_b().unwrap_err().kind(), ErrorKind::TimedOut);

        send_policy(&runtime, &network, None);
        assert!(fetch_from_b().is_ok());
        assert!(!nft::exists(&format!("kactor_{NODE_ID}.policies")).unwrap());
        runtime.stop();
        purge(NODE_ID).unwrap();
    });
}

#[test]
fn enforces_policies_without_bridge_netfilter() {
    assert_policies_enforced("0");
}

#[test]
fn enforces_policies_with_bridge_netfilter() {
    assert_policies_enforced("1");
}

/// Simulates a firewall reload.
#[test]
fn rewrites_flushed_and_deleted_tables() {
    if !is_root() {
        return;
    }
    in_new_namespace(|| {
        let data_dir = tempfile::tempdir().unwrap();
        let runtime = HostRuntime::start();
        let network = NodeNetwork::new(runtime.env().clone(), config(data_dir.path())).unwrap();
        network.configure("10.244.0.0/24").unwrap();
        send_policy(&runtime, &network, Some(json!({"ingress": [], "egress": null})));
        let isolated = new_namespace();
        let (net, netns) = (network.clone(), isolated.netns.clone());
        let attached = runtime.block_on(async move {
            net.attach("uid-b", &netns, &[]).await.unwrap();
            net.wait_until_applied().await;
        });
        attached.unwrap();

        let service_table = format!("kactor_{NODE_ID}");
        let policy_table = format!("{service_table}.policies");
        let fingerprints = || {
            let service_fingerprint = fingerprint::read(&service_table, "prerouting").unwrap();
            (service_fingerprint, fingerprint::read(&policy_table, "ingress").unwrap())
        };
        let written = fingerprints();
        assert_eq!(fingerprints(), written);
        let mut batch = NftBatch::ipv4();
        batch.message(8, 0, "nft flush table".to_owned(), |it| it.text(1, &service_table));
        batch.message(2, 0, "nft delete table".to_owned(), |it| it.text(1, &policy_table));
        nft::commit(batch, &service_table).unwrap();
        let has_rules = |table: &str, chain: &str| {
            fingerprint::read(table, chain).unwrap() != fingerprint::read(table, "none").unwrap()
        };
        let is_restored = (0..900).any(|_| {
            std::thread::sleep(Duration::from_millis(100));
            let current = fingerprints();
            current.0 != written.0
                && current.1 != written.1
                && has_rules(&service_table, "prerouting")
                && has_rules(&policy_table, "ingress")
        });
        assert!(is_restored, "{:?}", fingerprints());
        runtime.stop();
        purge(NODE_ID).unwrap();
    });
}

#[test]
fn new_pod_is_not_connected_until_its_policies_are_known() {
    if !is_root() {
        return;
    }
    in_new_namespace(|| {
        let data_dir = tempfile::tempdir().unwrap();
        let runtime = HostRuntime::start();
        let network = NodeNetwork::new(runtime.env().clone(), config(data_dir.path())).unwrap();
        network.configure("10.244.0.0/24").unwrap();
        let (a, b, c) = (new_namespace(), new_namespace(), new_namespace());
        let (net, netns_a, netns_b) = (network.clone(), a.netns.clone(), b.netns.clone());
        let netns_c = c.netns.clone();
        let attached = runtime.block_on(async move {
            net.attach("uid-a", &netns_a, &[]).await.unwrap();
            net.attach("uid-c", &netns_c, &[]).await.unwrap();
            links::disconnect_pod(&NetworkNames::for_node(NODE_ID), "uid-c").unwrap();
            net.begin_relist(NodeWatchKind::Policies);
            let (running, new) =
                (net.attach("uid-a", &netns_a, &[]), net.attach("uid-b", &netns_b, &[]));
            futures::future::join3(running, new, net.attach("uid-c", &netns_c, &[])).await
        });
        let (running, new, rebooted) = attached.unwrap();
        assert!(rebooted.is_err(), "an address without a link is left over from before a reboot");
        assert!(running.is_ok(), "a connected pod keeps its address");
        assert!(new.unwrap_err().message.contains("NetworkPolicies"));

        send_policy(&runtime, &network, Some(json!({"ingress": [], "egress": null})));
        let (net, netns) = (network.clone(), b.netns.clone());
        runtime.block_on(async move { net.attach("uid-b", &netns, &[]).await }).unwrap().unwrap();
        runtime.stop();
        purge(NODE_ID).unwrap();
    });
}
