//! Calls that were written before dual stack compile, and answer for IPv4 alone. Needs no root.

use std::collections::BTreeMap;

use kactor_network::cidr::Cidr;
use kactor_network::nft::{message, table};
use kactor_network::policies::{Told, plan};
use kactor_network::view::View;
use kactor_network::{balancers, ipam, ways};

use super::*;

#[test]
fn the_forms_of_before_dual_stack_answer_for_ipv4() {
    let cidr: Cidr = "10.244.3.7/24".parse().unwrap();
    let (pod, balancer) = (Ipv4Addr::new(10, 244, 3, 2), Ipv4Addr::new(192, 0, 2, 65));
    assert_eq!(
        [cidr.network().octets(), cidr.mask().octets()],
        [[10, 244, 3, 0], [255, 255, 255, 0]]
    );
    assert_eq!((cidr.nth(2).map(u32::from), cidr.nth(256)), (Some(pod.into()), None));
    let mut ledger = ipam::Ledger::new(cidr).unwrap();
    ledger.hold("db", pod, Vec::new()).unwrap();
    assert_eq!(ledger.release("db").unwrap().address, pod);

    let mut view = View::dual_stack();
    let service = json!({
        "metadata": {"annotations": {kactor_protocol::node::ANNOUNCED_BY_ANNOTATION: "n1"}},
        "spec": {"clusterIPs": ["10.96.0.7", "fd00:96::7"], "healthCheckNodePort": 30100},
        "status": {"loadBalancer": {"ingress": [{"ip": balancer}, {"ip": "2001:db8::65"}]}},
    });
    let slice = json!({
        "metadata": {"labels": {"kubernetes.io/service-name": "db"}}, "addressType": "IPv4",
        "endpoints": [{"addresses": [pod], "nodeName": "n1"}],
    });
    let node = json!({"spec": {"podCIDRs": ["10.244.3.0/24", "fd00:244:3::/64"]}});
    let name = || ("default".to_owned(), "db".to_owned());
    view.change(Feed::Services, name(), Some(&service)).unwrap();
    view.change(Feed::EndpointSlices, name(), Some(&slice)).unwrap();
    view.change(Feed::Nodes, (String::new(), "n1".to_owned()), Some(&node)).unwrap();
    assert_eq!(view.pod_cidrs(), BTreeSet::from([cidr]));
    assert_eq!(view.services_at("10.96.0.7".parse().unwrap()).next().unwrap().0, &name());
    assert_eq!(balancers::announced(&view, "n1"), BTreeSet::from([balancer]));
    assert!(balancers::health(&view, "n1", 30100).starts_with("HTTP/1.1 200"));

    let mut told = Told::default();
    let policy =
        json!({"namespace": "default", "name": "db", "uid": "u", "ingress": [], "egress": null});
    told.change("policy default/db", Some(&json!({ "Policy": policy }))).unwrap();
    let subjects = json!({"Subjects": {"db": {"policies": ["default/db"], "ports": []}}});
    told.change("subjects", Some(&subjects)).unwrap();
    let closed = plan(&told, &BTreeMap::from([("db".to_owned(), pod)])).ingress.pods;
    assert_eq!(closed.into_keys().collect::<Vec<_>>(), [pod]);

    // The family is the first byte behind netlink's header.
    let single = message::single((message::CONNTRACK, 1), 0, |_| {});
    let requests = [
        message::request(1, |_| {}),
        message::dump_request(1, |_| {}),
        single,
        table::get_table("t"),
    ];
    assert_eq!((requests.map(|it| it[16]), message::FAMILY_IPV4), ([2; 4], 2));
}

/// `Cidr` reads both families now, and some of its functions are for IPv4 alone.
#[test]
fn a_network_of_ipv6_in_the_place_of_ipv4_is_refused_or_left_out() {
    const WRONG: &str = "fd00::/64";
    let (data, machine) = (tempfile::tempdir().unwrap(), Machine::start());
    let services = NetworkConfig { service_cidr: WRONG.to_owned(), ..config(data.path()) };
    let of_services = Network::new(machine.env().clone(), services).err().unwrap().to_string();
    let network = Network::new(machine.env().clone(), config(data.path())).unwrap();
    let of_pods = [WRONG, "fd00::/64,10.244.0.0/24"].map(|it| network.configure(it).unwrap_err());
    for refused in of_pods.iter().chain([&of_services]) {
        assert!(refused.contains("`fd00::/64` is not an IPv4 network"), "{refused}");
    }
    machine.stop();

    let mut view = View::default();
    let addresses = json!([{"type": "InternalIP", "address": "192.0.2.2"}]);
    let node = json!({"spec": {"podCIDRs": [WRONG]}, "status": {"addresses": addresses}});
    view.change(Feed::Nodes, (String::new(), "n2".to_owned()), Some(&node)).unwrap();
    let [pod_cidr, service_cidr] = ["10.244.0.0/24", "10.96.0.0/16"].map(|it| it.parse().unwrap());
    let place = ways::Place { node_name: "n1", pod_cidr, service_cidr, ipv6: None, host: &[] };
    assert!(view.pod_cidrs().is_empty() && ways::plan(&place, &view).is_empty());
}
