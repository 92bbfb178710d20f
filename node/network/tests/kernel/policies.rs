//! NetworkPolicies on a real kernel: who reaches a closed pod, and what becomes of a connection that was open.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream};
use std::time::Duration;

use kactor_agent::ports::{NetworkFeed, Plumbing};
use kactor_network::netns;
use kactor_network::network::{Network, purge};
use kactor_network::nft;
use kactor_network::nft::mark;
use kactor_network::nft::message::Batch;
use kactor_protocol::node::Feed;
use kactor_runtime::env::Machine;
use serde_json::{Value, json};

use super::{INSTANCE, Pod, ask, config, is_root, on_a_fresh_host, pod, serve, set_bridge_filter};

/// The pod `b` with this policy; without one there is none in the cluster.
pub(super) fn tell(machine: &Machine, network: &std::sync::Arc<Network>, policy: Option<Value>) {
    network.begin(Feed::Policies);
    if let Some(mut policy) = policy {
        for (field, value) in [("namespace", "default"), ("name", "b"), ("uid", "u")] {
            policy[field] = value.into();
        }
        let subjects = json!({"uid-b": {"policies": ["default/b"], "ports": []}});
        for (name, sheet) in
            [("policy", json!({ "Policy": policy })), ("subjects", json!({ "Subjects": subjects }))]
        {
            network.changed(Feed::Policies, "", name, Some(&sheet));
        }
    }
    network.complete(Feed::Policies);
    let network = network.clone();
    machine.block_on(async move { network.settled().await }).unwrap();
}

/// A connection that lasts.
fn connection(from: &Pod, to: &Pod, address: Ipv4Addr) -> (TcpStream, TcpStream) {
    let listener = netns::inside(&to.netns, || TcpListener::bind((address, 8082)).unwrap());
    let client = netns::inside(&from.netns, || TcpStream::connect((address, 8082)).unwrap());
    let (server, _) = listener.unwrap().accept().unwrap();
    (client.unwrap(), server)
}

fn policies_hold(bridge_filter: &'static str) {
    if !is_root() {
        return;
    }
    on_a_fresh_host(move || {
        set_bridge_filter(bridge_filter);
        let data = tempfile::tempdir().unwrap();
        let machine = Machine::start();
        let network = Network::new(machine.env().clone(), config(data.path())).unwrap();
        network.configure("10.244.0.0/24").unwrap();
        let (a, b) = (pod(), pod());
        let (net, netns_a, netns_b) = (network.clone(), a.netns.clone(), b.netns.clone());
        let addresses = machine.block_on(async move {
            let one = net.attach("uid-a", &netns_a, &[]).await.unwrap()[0];
            (one, net.attach("uid-b", &netns_b, &[]).await.unwrap()[0])
        });
        let (IpAddr::V4(address_a), IpAddr::V4(address_b)) = addresses.unwrap() else {
            panic!("pods have IPv4 addresses")
        };
        serve(&b, 8080, "b");
        serve(&b, 8081, "b");
        serve(&a, 8080, "a");
        let from_a = |port| netns::inside(&a.netns, || ask((address_b, port))).unwrap();
        let (mut client, _server) = connection(&a, &b, address_b);

        let only_a = json!({"Block": {"cidr": format!("{address_a}/32"), "except": []}});
        let port = json!({"Numbers": {"protocol": "TCP", "first": 8080, "last": 8080}});
        let rule = json!({"peers": [only_a], "ports": [port]});
        tell(&machine, &network, Some(json!({"ingress": [rule], "egress": null})));
        assert_eq!(from_a(8080).unwrap(), format!("b {address_a}"));
        assert_eq!(from_a(8081).unwrap_err().kind(), ErrorKind::TimedOut, "another port");
        assert!(ask((address_b, 8081)).is_ok(), "its own node");
        let listed = || std::fs::read_to_string("/proc/thread-self/net/if_inet6");
        let of_ipv6 = netns::inside(&b.netns, listed).unwrap().unwrap_or_default();
        assert!(!of_ipv6.contains("eth0"), "an address that no policy closes: {of_ipv6}");
        let out = || netns::inside(&b.netns, || ask((address_a, 8080))).unwrap();
        assert!(out().is_ok(), "nothing is said of what it sends");
        client.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        client.write_all(b"?").unwrap();
        let ended = client.read(&mut [0; 1]).unwrap_err();
        assert_eq!(ended.kind(), ErrorKind::ConnectionReset, "it was open before");

        tell(&machine, &network, Some(json!({"ingress": null, "egress": []})));
        assert!(from_a(8081).is_ok(), "an answer is no connection of its own");
        assert_eq!(out().unwrap_err().kind(), ErrorKind::TimedOut);

        tell(&machine, &network, None);
        assert!(out().is_ok());
        assert!(!nft::exists(&format!("kactor_{INSTANCE}.policies")).unwrap());
        machine.stop();
        purge(INSTANCE).unwrap();
    });
}

#[test]
fn policies_hold_on_a_plain_host() {
    policies_hold("0");
}

#[test]
fn policies_hold_on_a_host_that_filters_its_bridges() {
    policies_hold("1");
}

/// As a firewall does that is loaded anew.
#[test]
fn rules_that_somebody_took_away_are_written_again() {
    if !is_root() {
        return;
    }
    on_a_fresh_host(|| {
        let data = tempfile::tempdir().unwrap();
        let machine = Machine::start();
        let network = Network::new(machine.env().clone(), config(data.path())).unwrap();
        network.configure("10.244.0.0/24").unwrap();
        tell(&machine, &network, Some(json!({"ingress": [], "egress": null})));
        let closed = pod();
        let (net, netns) = (network.clone(), closed.netns.clone());
        let attached = machine.block_on(async move {
            net.attach("uid-b", &netns, &[]).await.unwrap();
            net.settled().await;
        });
        attached.unwrap();

        let services = format!("kactor_{INSTANCE}");
        let policies = format!("{services}.policies");
        let marks = || {
            let of_services = mark::read(&services, "prerouting").unwrap();
            (of_services, mark::read(&policies, "ingress").unwrap())
        };
        let written = marks();
        assert_eq!(marks(), written);
        let mut batch = Batch::begin();
        batch.message(8, 0, "nft flush table".to_owned(), |it| it.text(1, &services));
        batch.message(2, 0, "nft delete table".to_owned(), |it| it.text(1, &policies));
        nft::commit(batch, &services).unwrap();
        let taken = marks();
        assert!(taken.0 != written.0 && taken.1 != written.1, "{taken:?}");
        let is_back = (0..300).any(|_| {
            std::thread::sleep(Duration::from_millis(100));
            let found = marks();
            found.0 != taken.0 && found.1 != taken.1
        });
        assert!(is_back, "{:?}", marks());
        machine.stop();
        purge(INSTANCE).unwrap();
    });
}
