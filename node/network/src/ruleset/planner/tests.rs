//! What a change concerns, and that its excerpts tell the truth about the whole.

use std::net::{IpAddr, Ipv4Addr};

use kactor_protocol::node::Feed;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::ipam::{MappedPort, Protocol};
use crate::ruleset::plan;
use crate::ruleset::tests::site;

fn name(nth: usize) -> ObjectName {
    ("default".to_owned(), format!("s{nth}"))
}

fn service(nth: usize, ports: Value) -> Value {
    let address = Ipv4Addr::from(0x0a60_0100 + u32::try_from(nth).unwrap());
    json!({"spec": {"clusterIP": address, "ports": ports}})
}

fn slice(nth: usize, n_endpoints: u8) -> Value {
    let endpoint = |it| {
        let hints = json!({"forZones": [{"name": format!("z{}", it % 2)}]});
        json!({"addresses": [format!("10.244.1.{it}")], "hints": hints})
    };
    json!({
        "metadata": {"labels": {"kubernetes.io/service-name": name(nth).1}}, "addressType": "IPv4",
        "ports": [{"port": 8080, "protocol": "UDP"}],
        "endpoints": (0..n_endpoints).map(endpoint).collect::<Vec<_>>(),
    })
}

fn ports(n: usize) -> Value {
    (1..=n).map(|it| json!({"port": it, "protocol": "UDP"})).collect()
}

fn cluster(n_services: usize, n_ports: usize) -> View {
    let mut view = View::default();
    for nth in 0..n_services {
        view.change(Feed::Services, name(nth), Some(&service(nth, ports(n_ports)))).unwrap();
        view.change(Feed::EndpointSlices, name(nth), Some(&slice(nth, 2))).unwrap();
    }
    view
}

fn follow(planner: &mut Planner, site: &Site, view: &mut View) -> Change {
    let touched = view.take_touched();
    planner.follow(site, view, touched)
}

#[test]
fn of_ten_thousand_services_only_the_changed_one_is_planned() {
    let (mut view, mut planner) = (cluster(10_000, 1), Planner::default());
    assert_eq!(follow(&mut planner, &site(), &mut view).after.chains.len(), 10_000);
    view.change(Feed::EndpointSlices, name(7), Some(&slice(7, 3))).unwrap();
    view.change(Feed::EndpointSlices, name(8), Some(&slice(8, 2))).unwrap(); // As it was.
    let Change { before, after } = follow(&mut planner, &site(), &mut view);
    for (rules, n_endpoints) in [(before, 2), (after, 3)] {
        let chains = rules.chains.iter().map(|(at, it)| (at.as_str(), it.endpoints.len()));
        assert_eq!(chains.collect::<Vec<_>>(), [("service-default/s7/udp/1", n_endpoints)]);
    }
    let with_pod = Site { pods: vec![(IpAddr::from([10, 244, 0, 2]), vec![])], ..site() };
    assert!(follow(&mut planner, &with_pod, &mut view).after.chains.is_empty());
}

#[test]
fn a_service_that_found_no_room_displaces_nobody_and_is_served_when_another_goes() {
    let n_services = CHAINS_MAX / 500;
    let (mut view, mut planner) = (cluster(n_services + 1, 500), Planner::default());
    let late = service(0, ports(500));
    view.change(Feed::Services, name(0), None).unwrap();
    assert_eq!(follow(&mut planner, &site(), &mut view).after.left_out, 0);
    view.change(Feed::Services, name(0), Some(&late)).unwrap();
    view.change(Feed::EndpointSlices, name(5), Some(&slice(5, 3))).unwrap();
    let serves =
        |it: &Ruleset, nth| it.chains.contains_key(&format!("service-default/s{nth}/udp/1"));
    let full = follow(&mut planner, &site(), &mut view).after;
    assert_eq!((full.left_out, serves(&full, 0), serves(&full, 5)), (1, false, true));
    view.change(Feed::Services, name(9), None).unwrap();
    let freed = follow(&mut planner, &site(), &mut view).after;
    assert_eq!((freed.left_out, serves(&freed, 0)), (0, true));
}

/// Few addresses and ports, so that services and pods often want the same.
fn step(site: &mut Site, view: &mut View, (what, nth, how): (u8, usize, u8)) {
    let number = 30_000 + u16::from(how % 2);
    let changed = match what {
        0..=2 => {
            let mut object =
                service(nth, json!([{"port": 53, "protocol": "UDP", "nodePort": number}]));
            let ingress = json!([{"ip": format!("192.0.2.{}", how % 3)}]);
            object["status"] = json!({"loadBalancer": {"ingress": ingress}});
            if how.is_multiple_of(5) {
                object["spec"]["loadBalancerSourceRanges"] = json!([format!("10.{nth}.0.0/16")]);
            }
            view.change(Feed::Services, name(nth), Some(&object))
        }
        3 => view.change(Feed::Services, name(nth), None),
        // Also to another service.
        4..=6 => {
            view.change(Feed::EndpointSlices, name(nth), Some(&slice((how % 4).into(), how % 5)))
        }
        7 => view.change(Feed::EndpointSlices, name(nth), None),
        8 => {
            let labels = json!({"topology.kubernetes.io/zone": format!("z{}", how % 3)});
            let node = json!({"metadata": {"labels": labels}});
            view.change(Feed::Nodes, (String::new(), "n1".to_owned()), Some(&node))
        }
        _ => {
            let (host_address, protocol) = (None, Protocol::Udp);
            let port = MappedPort { host_address, host_port: number, pod_port: 53, protocol };
            site.pods = vec![(IpAddr::from([10, 244, 0, 2]), vec![port; nth % 2])];
            Ok(())
        }
    };
    changed.unwrap();
}

/// The lines that go and those that come.
fn difference(before: &Ruleset, after: &Ruleset) -> [BTreeSet<String>; 2] {
    let lines = |it: &Ruleset| it.to_string().lines().map(str::to_owned).collect::<BTreeSet<_>>();
    [&lines(before) - &lines(after), &lines(after) - &lines(before)]
}

proptest! {
    #[test]
    fn excerpts_differ_as_the_whole_rules_do(
        rounds in prop::collection::vec(
            prop::collection::vec((0_u8..10, 0_usize..4, any::<u8>()), 1..4),
            1..20,
        ),
    ) {
        let (mut site, mut view, mut planner) = (site(), View::default(), Planner::default());
        let mut was = follow(&mut planner, &site, &mut view).after;
        for round in rounds {
            round.into_iter().for_each(|it| step(&mut site, &mut view, it));
            let (change, is) = (follow(&mut planner, &site, &mut view), plan(&site, &view));
            prop_assert_eq!(&planner.whole(), &is);
            prop_assert_eq!(difference(&change.before, &change.after), difference(&was, &is));
            let udp = change.after.udp.touched_since(&change.before.udp);
            prop_assert_eq!(udp, is.udp.touched_since(&was.udp));
            was = is;
        }
    }
}
