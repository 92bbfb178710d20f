//! Table tests of which conntrack entries become stale when endpoints change.

use std::net::Ipv4Addr;

use kactor_json::json;
use kactor_protocol::node::NodeWatchKind;

use super::entry::tests::entry;
use super::*;
use crate::cache::NetworkCache;
use crate::ipam::{HostPortMapping, Protocol};
use crate::ruleset::{self, RuleContext};

fn rule_context(pods: &[(&str, Option<&str>, u16)]) -> RuleContext {
    let port = |host_address: Option<&str>, host_port| HostPortMapping {
        host_address: host_address.map(|it| it.parse().unwrap()),
        host_port,
        pod_port: 53,
        protocol: Protocol::Udp,
    };
    let pods = pods.iter().map(|(pod, host_address, number)| {
        (pod.parse().unwrap(), vec![port(*host_address, *number)])
    });
    RuleContext {
        table: "kactor_t".to_owned(),
        bridge: "kb-t".to_owned(),
        node_name: "n1".to_owned(),
        pod_cidr: "10.244.0.0/24".parse().unwrap(),
        service_cidr: "10.96.0.0/16".parse().unwrap(),
        dns_address: Ipv4Addr::new(10, 96, 0, 10),
        disabled: Default::default(),
        pods: pods.collect(),
    }
}

/// Builds a Service on 10.96.0.7:53, 192.0.2.7:53 and node port 30053. Each endpoint is an address, optionally followed
/// by `terminating` (but still serving) or `not-serving`.
fn frontends(endpoints: &[&str]) -> UdpFrontends {
    let mut cache = NetworkCache::default();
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
        let (ready, serving) = (state.is_empty(), state != "not-serving");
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
    cache.apply_change(NodeWatchKind::Services, name("dns"), Some(&service)).unwrap();
    cache.apply_change(NodeWatchKind::EndpointSlices, name("dns-1"), Some(&slice)).unwrap();
    ruleset::plan(&rule_context(&[]), &cache).udp_frontends
}

/// Returns the entries that would be deleted.
fn stale_entries<'a>(
    before: &UdpFrontends,
    after: &UdpFrontends,
    entries: &[&'a str],
) -> Vec<&'a str> {
    let host_addresses = BTreeSet::from([IpAddr::from([192, 0, 2, 1])]);
    let affected = after.affected_since(before);
    entries.iter().copied().filter(|it| affected.is_stale(&entry(it), &host_addresses)).collect()
}

/// Flows to pod 10.244.0.2 through the cluster IP, the external IP and the node port. `TO_POD_3` has the same flows to
/// 10.244.0.3.
const TO_POD_2: [&str; 3] = [
    "10.244.0.9:4000 10.96.0.7:53 10.244.0.2:5353",
    "198.51.100.9:4000 192.0.2.7:53 10.244.0.2:5353",
    "198.51.100.9:4000 192.0.2.1:30053 10.244.0.2:5353",
];
const TO_POD_3: [&str; 3] = [
    "10.244.0.8:4000 10.96.0.7:53 10.244.0.3:5353",
    "198.51.100.8:4000 192.0.2.7:53 10.244.0.3:5353",
    "198.51.100.8:4000 192.0.2.1:30053 10.244.0.3:5353",
];
/// Flows that started while there were no endpoints and so were not translated.
const UNTRANSLATED: [&str; 3] = [
    "127.0.0.1:4000 127.0.0.1:30053 127.0.0.1:30053",
    "10.244.0.9:4001 10.96.0.7:53 10.96.0.7:53",
    "198.51.100.9:4001 192.0.2.1:30053 192.0.2.1:30053",
];
const UNRELATED: [&str; 5] = [
    "10.244.0.9:4000 10.96.0.7:54 10.244.0.2:5353",
    "10.244.0.9:4000 10.96.0.8:53 10.244.0.2:5353",
    "10.244.0.9:4000 10.244.0.2:5353 10.244.0.2:5353",
    "10.244.0.9:4000 198.51.100.1:30053 198.51.100.1:30053", // Another host's port.
    "127.0.0.1:4000 127.0.0.53:30053 127.0.0.53:30053",
];

#[test]
fn entries_become_stale_on_endpoint_removal_or_first_endpoint() {
    let all = [&TO_POD_2[..], &TO_POD_3, &UNTRANSLATED, &UNRELATED].concat();
    let both = ["10.244.0.2", "10.244.0.3"];
    for (case, before, after, expected) in [
        ("nothing changed", &both[..], &both[..], vec![]),
        ("endpoint added", &["10.244.0.2"], &both, vec![]),
        ("endpoint removed", &both, &["10.244.0.3"], [&TO_POD_2[..], &UNTRANSLATED].concat()),
        ("terminating and serving", &both, &["10.244.0.2 terminating", "10.244.0.3"], vec![]),
        (
            "terminating and not serving",
            &both,
            &["10.244.0.2 not-serving", "10.244.0.3"],
            [&TO_POD_2[..], &UNTRANSLATED].concat(),
        ),
        (
            "last endpoint removed",
            &["10.244.0.2"],
            &[],
            [&TO_POD_2[..], &TO_POD_3, &UNTRANSLATED].concat(),
        ),
        ("first endpoint added", &[], &["10.244.0.2"], [&TO_POD_3[..], &UNTRANSLATED].concat()),
        ("still no endpoints", &[], &[], vec![]),
        (
            "endpoint replaced",
            &["10.244.0.2"],
            &["10.244.0.3"],
            [&TO_POD_2[..], &UNTRANSLATED].concat(),
        ),
    ] {
        assert_eq!(stale_entries(&frontends(before), &frontends(after), &all), expected, "{case}");
    }
}

#[test]
fn restart_checks_all_frontends_but_not_deleted_services() {
    let after = frontends(&["10.244.0.3"]);
    assert_eq!(stale_entries(&UdpFrontends::default(), &after, &TO_POD_2), TO_POD_2);
    assert_eq!(stale_entries(&UdpFrontends::default(), &after, &TO_POD_3), [""; 0]);
    assert!(UdpFrontends::default().affected_since(&after).is_empty());
}

#[test]
fn host_port_entries_follow_pod() {
    let frontends_for =
        |pods: &[_]| ruleset::plan(&rule_context(pods), &NetworkCache::default()).udp_frontends;
    let (old, new) = (("10.244.0.2", None, 53), ("10.244.0.3", None, 53));
    let entries = [
        "198.51.100.9:4000 192.0.2.1:53 10.244.0.2:53",
        "127.0.0.1:4000 127.0.0.1:53 10.244.0.2:53",
        "127.0.0.1:4000 127.0.0.53:53 127.0.0.53:53",
        "198.51.100.9:4000 192.0.2.1:53 10.244.0.3:53",
    ];
    assert_eq!(
        stale_entries(&frontends_for(&[old]), &frontends_for(&[new]), &entries),
        entries[..2]
    );
    assert_eq!(stale_entries(&frontends_for(&[]), &frontends_for(&[new]), &entries), entries[..2]);
    let bound_to_address = ("10.244.0.3", Some("192.0.2.1"), 53);
    assert_eq!(
        stale_entries(&frontends_for(&[]), &frontends_for(&[bound_to_address]), &entries),
        entries[..1]
    );
}

#[test]
fn pending_cleanup_tracks_later_changes() {
    let (a, b, c) = ("10.244.0.2", "10.244.0.3", "10.244.0.4");
    let mut pending = UdpFrontends::default();
    pending.record_change(&frontends(&[a]), &frontends(&[a, b]));
    assert!(pending.is_empty(), "no endpoint was removed");
    pending.record_change(&frontends(&[a, b]), &frontends(&[b]));
    pending.record_change(&frontends(&[b]), &frontends(&[b, c]));
    assert_eq!(pending, frontends(&[b, c]), "clients of the newest endpoint are not cut off");
    pending.record_change(&UdpFrontends::default(), &UdpFrontends::default());
    assert_eq!(pending, frontends(&[b, c]), "a change to other Services has no effect");
    pending.record_change(&frontends(&[b, c]), &UdpFrontends::default());
    assert_eq!(pending, frontends(&[]), "the Service was deleted");
}

#[test]
fn encryption_invalidates_remote_pod_flows_with_non_pod_source() {
    let (pod_cidr, cluster) =
        ("10.244.0.0/24".parse().unwrap(), ["10.244.0.0/16".parse().unwrap()]);
    for (destination, source, is_stale) in [
        ("10.244.1.2", "192.0.2.1", true),
        ("10.244.1.2", "10.244.0.1", false),
        ("10.244.0.2", "192.0.2.9", false),
        ("192.0.2.2", "192.0.2.1", false),
    ] {
        let mut flow =
            entry::tests::entry(&format!("192.0.2.9:4000 192.0.2.1:30053 {destination}:53"));
        flow.reply_destination = source.parse().unwrap();
        assert_eq!(
            needs_unencrypted_route(&flow, pod_cidr, &cluster),
            is_stale,
            "{source} to {destination}"
        );
    }
}
