//! Which entries go when endpoints change, by tables.

use std::net::Ipv4Addr;

use kactor_protocol::node::Feed;
use serde_json::json;

use super::entry::tests::entry;
use super::*;
use crate::ipam::{MappedPort, Protocol};

fn site(pods: &[(&str, Option<&str>, u16)]) -> Site {
    let port = |host_address: Option<&str>, host_port| MappedPort {
        host_address: host_address.map(|it| it.parse().unwrap()),
        host_port,
        pod_port: 53,
        protocol: Protocol::Udp,
    };
    let pods =
        pods.iter().map(|(pod, at, number)| (pod.parse().unwrap(), vec![port(*at, *number)]));
    Site {
        table: "kactor_t".to_owned(),
        bridge: "kb-t".to_owned(),
        node_name: "n1".to_owned(),
        pod_cidr: "10.244.0.0/24".parse().unwrap(),
        service_cidr: "10.96.0.0/16".parse().unwrap(),
        dns_address: Ipv4Addr::new(10, 96, 0, 10),
        pods: pods.collect(),
    }
}

/// A service on 10.96.0.7:53, 192.0.2.7:53 and node port 30053; endpoints in words: an address, then `ending` (serves
/// on) or `dead`.
fn fronts(endpoints: &[&str]) -> Fronts {
    let mut view = View::default();
    let name = |it: &str| ("default".to_owned(), it.to_owned());
    let service = json!({"spec": {
        "clusterIP": "10.96.0.7", "externalIPs": ["192.0.2.7"],
        "externalTrafficPolicy": "Local", "internalTrafficPolicy": "Local",
        "ports": [
            {"name": "dns", "port": 53, "protocol": "UDP", "nodePort": 30053},
            {"name": "dns-tcp", "port": 54, "protocol": "TCP"},
        ],
    }});
    let endpoint = |text: &&str| {
        let (address, state) = text.split_once(' ').unwrap_or((text, ""));
        let (ready, serving) = (state.is_empty(), state != "dead");
        json!({
            "addresses": [address], "nodeName": "n2",
            "conditions": {"ready": ready, "serving": serving, "terminating": !ready},
        })
    };
    let slice = json!({
        "metadata": {"labels": {"kubernetes.io/service-name": "dns"}}, "addressType": "IPv4",
        "ports": [
            {"name": "dns", "port": 5353, "protocol": "UDP"},
            {"name": "dns-tcp", "port": 5353, "protocol": "TCP"},
        ],
        "endpoints": endpoints.iter().map(endpoint).collect::<Vec<_>>(),
    });
    view.change(Feed::Services, name("dns"), Some(&service)).unwrap();
    view.change(Feed::EndpointSlices, name("dns-1"), Some(&slice)).unwrap();
    Fronts::of(&site(&[]), &view)
}

/// The entries that go.
fn stale<'a>(before: &Fronts, now: &Fronts, entries: &[&'a str]) -> Vec<&'a str> {
    let own = BTreeSet::from([Ipv4Addr::new(192, 0, 2, 1)]);
    let touched = now.touched_since(before);
    entries.iter().copied().filter(|it| touched.is_stale(&entry(it), &own)).collect()
}

/// By way of the cluster's address, an external one and the node port, each to `.2` and to `.3`.
const TO_2: [&str; 3] = [
    "10.244.0.9:4000 10.96.0.7:53 10.244.0.2:5353",
    "198.51.100.9:4000 192.0.2.7:53 10.244.0.2:5353",
    "198.51.100.9:4000 192.0.2.1:30053 10.244.0.2:5353",
];
const TO_3: [&str; 3] = [
    "10.244.0.8:4000 10.96.0.7:53 10.244.0.3:5353",
    "198.51.100.8:4000 192.0.2.7:53 10.244.0.3:5353",
    "198.51.100.8:4000 192.0.2.1:30053 10.244.0.3:5353",
];
/// Sent while nobody served: nothing translated them.
const TO_NOBODY: [&str; 2] = [
    "10.244.0.9:4001 10.96.0.7:53 10.96.0.7:53",
    "198.51.100.9:4001 192.0.2.1:30053 192.0.2.1:30053",
];
const OF_OTHERS: [&str; 5] = [
    "10.244.0.9:4000 10.96.0.7:54 10.244.0.2:5353",
    "10.244.0.9:4000 10.96.0.8:53 10.244.0.2:5353",
    "10.244.0.9:4000 10.244.0.2:5353 10.244.0.2:5353",
    "10.244.0.9:4000 198.51.100.1:30053 198.51.100.1:30053", // Another host's port.
    "127.0.0.1:4000 127.0.0.1:30053 127.0.0.1:30053",
];

#[test]
fn entries_go_with_their_endpoint_and_when_the_first_one_comes() {
    let all = [&TO_2[..], &TO_3, &TO_NOBODY, &OF_OTHERS].concat();
    let both = ["10.244.0.2", "10.244.0.3"];
    for (why, before, now, expected) in [
        ("nothing changed", &both[..], &both[..], vec![]),
        ("one more came", &["10.244.0.2"], &both, vec![]),
        ("one is gone", &both, &["10.244.0.3"], [&TO_2[..], &TO_NOBODY].concat()),
        ("one ends and serves on", &both, &["10.244.0.2 ending", "10.244.0.3"], vec![]),
        (
            "one ends and serves no more",
            &both,
            &["10.244.0.2 dead", "10.244.0.3"],
            [&TO_2[..], &TO_NOBODY].concat(),
        ),
        ("the last is gone", &["10.244.0.2"], &[], [&TO_2[..], &TO_3, &TO_NOBODY].concat()),
        ("the first came", &[], &["10.244.0.2"], [&TO_3[..], &TO_NOBODY].concat()),
        ("there are none still", &[], &[], vec![]),
        ("another took over", &["10.244.0.2"], &["10.244.0.3"], [&TO_2[..], &TO_NOBODY].concat()),
    ] {
        assert_eq!(stale(&fronts(before), &fronts(now), &all), expected, "{why}");
    }
}

#[test]
fn after_a_restart_everything_served_is_looked_at_and_a_deleted_service_leaves_its_entries() {
    let now = fronts(&["10.244.0.3"]);
    assert_eq!(stale(&Fronts::default(), &now, &TO_2), TO_2);
    assert_eq!(stale(&Fronts::default(), &now, &TO_3), [""; 0]);
    assert!(Fronts::default().touched_since(&now).is_empty());
}

#[test]
fn a_host_port_follows_its_pod() {
    let of = |pods: &[_]| Fronts::of(&site(pods), &View::default());
    let (old, new) = (("10.244.0.2", None, 53), ("10.244.0.3", None, 53));
    let entries = [
        "198.51.100.9:4000 192.0.2.1:53 10.244.0.2:53",
        "127.0.0.1:4000 127.0.0.1:53 10.244.0.2:53",
        "127.0.0.1:4000 127.0.0.53:53 127.0.0.53:53",
        "198.51.100.9:4000 192.0.2.1:53 10.244.0.3:53",
    ];
    assert_eq!(stale(&of(&[old]), &of(&[new]), &entries), entries[..2]);
    assert_eq!(stale(&of(&[]), &of(&[new]), &entries), entries[..2]);
    let single = ("10.244.0.3", Some("192.0.2.1"), 53);
    assert_eq!(stale(&of(&[]), &of(&[single]), &entries), entries[..1]);
}

#[test]
fn what_is_still_to_be_looked_through_follows_later_changes() {
    let (a, b, c) = ("10.244.0.2", "10.244.0.3", "10.244.0.4");
    let mut due = Fronts::default();
    due.note(&fronts(&[a]), &fronts(&[a, b]));
    assert!(due.is_empty(), "nobody went");
    due.note(&fronts(&[a, b]), &fronts(&[b]));
    due.note(&fronts(&[b]), &fronts(&[b, c]));
    assert_eq!(due, fronts(&[b, c]), "clients of the newest endpoint are not cut off");
    due.note(&Fronts::default(), &Fronts::default());
    assert_eq!(due, fronts(&[b, c]), "a change of other services");
    due.note(&fronts(&[b, c]), &Fronts::default());
    assert_eq!(due, fronts(&[]), "the service went");
}

#[test]
fn encryption_ends_the_flows_to_other_nodes_pods_whose_source_is_not_of_ours() {
    let (own, cluster) = ("10.244.0.0/24".parse().unwrap(), ["10.244.0.0/16".parse().unwrap()]);
    for (to, seen_as, is_ended) in [
        ("10.244.1.2", "192.0.2.1", true),
        ("10.244.1.2", "10.244.0.1", false),
        ("10.244.0.2", "192.0.2.9", false),
        ("192.0.2.2", "192.0.2.1", false),
    ] {
        let mut flow = entry::tests::entry(&format!("192.0.2.9:4000 192.0.2.1:30053 {to}:53"));
        flow.seen_as = seen_as.parse().unwrap();
        assert_eq!(is_of_clear_ways(&flow, own, &cluster), is_ended, "{seen_as} to {to}");
    }
}
