//! What is read of objects, and what a new listing forgets.

use serde_json::json;

use super::*;

fn name(text: &str) -> ObjectName {
    ("default".to_owned(), text.to_owned())
}

#[test]
fn what_a_new_listing_does_not_name_is_gone() {
    let mut view = View::default();
    let object = json!({"spec": {"clusterIP": "10.96.0.7", "ports": [{"port": 80}]}});
    for feed in [Feed::Services, Feed::EndpointSlices] {
        view.begin(feed);
    }
    view.change(Feed::Services, name("a"), Some(&object)).unwrap();
    view.change(Feed::Services, name("b"), Some(&object)).unwrap();
    view.complete(Feed::Services);
    assert!(!view.is_complete());
    view.complete(Feed::EndpointSlices);
    assert!(view.is_complete());
    view.change(Feed::Services, name("c"), Some(&object)).unwrap();
    view.begin(Feed::Services);
    view.change(Feed::Services, name("b"), Some(&object)).unwrap();
    assert_eq!(view.services().count(), 3, "nothing is forgotten before the listing is whole");
    view.complete(Feed::Services);
    let left: Vec<_> = view.services().map(|(it, _)| it.1.as_str()).collect();
    assert_eq!(left, ["b"]);
}

#[test]
fn an_object_that_cannot_be_read_is_absent_and_named() {
    let mut view = View::default();
    let good = json!({"spec": {"clusterIP": "10.96.0.7", "ports": [{"port": 80}]}});
    let bad = json!({"spec": {"ports": [{"port": 80, "protocol": "QUIC"}]}});
    view.change(Feed::Services, name("a"), Some(&good)).unwrap();
    let error = view.change(Feed::Services, name("a"), Some(&bad)).unwrap_err();
    assert_eq!(error, "default/a: the protocol `QUIC` is not known");
    assert_eq!(view.services().count(), 0);
}

#[test]
fn headless_external_and_plain_services_are_told_apart() {
    let read = |spec: Value| service(&json!({ "spec": spec })).unwrap();
    assert!(read(json!({"clusterIP": "None"})).unwrap().is_headless());
    let external = read(json!({"type": "ExternalName", "externalName": "a.example"})).unwrap();
    assert_eq!(external.external_name.as_deref(), Some("a.example"));
    assert!(!external.is_headless());
}

#[test]
fn ipv6_counts_in_a_dual_stack_cluster_alone() {
    let service = json!({"spec": {"clusterIP": "fd00::7", "clusterIPs": ["fd00::7", "10.96.0.7"]}});
    let slice = json!({
        "metadata": {"labels": {"kubernetes.io/service-name": "a"}}, "addressType": "IPv6",
        "endpoints": [{"addresses": ["fd00:1::2"]}, {"addresses": ["10.244.0.2"]}],
    });
    for (mut view, expected) in [
        (View::default(), "None []"),
        (View::dual_stack(), "Some([fd00::7, 10.96.0.7]) [fd00:1::2]"),
    ] {
        view.change(Feed::Services, name("a"), Some(&service)).unwrap();
        view.change(Feed::EndpointSlices, name("a-1"), Some(&slice)).unwrap();
        let own = view.service("default", "a").map(|it| &it.cluster_ips);
        let endpoints: Vec<_> =
            view.slices().flat_map(|it| &it.endpoints).map(|it| it.address).collect();
        assert_eq!(format!("{own:?} {endpoints:?}"), expected);
    }
}

#[test]
fn a_load_balancers_address_is_served_here_unless_it_proxies() {
    let ingress = json!([
        {"ip": "192.0.2.1"},
        {"ip": "192.0.2.2", "ipMode": "VIP"},
        {"ip": "192.0.2.3", "ipMode": "Proxy"},
        {"hostname": "lb.example"},
    ]);
    let object = json!({
        "spec": {"clusterIP": "10.96.0.7", "externalIPs": ["192.0.2.9"]},
        "status": {"loadBalancer": {"ingress": ingress}},
    });
    let read = service(&object).unwrap().unwrap().external_addresses;
    let last: Vec<u8> = read.iter().map(|it| crate::cidr::octets(*it)[3]).collect();
    assert_eq!(last, [1, 2, 9]);
}

#[test]
fn absent_conditions_mean_ready() {
    let object = json!({
        "metadata": {"labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4",
        "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}, {"name": "all"}],
        "endpoints": [
            {"addresses": ["10.244.0.2"]},
            {"addresses": ["10.244.0.3"], "conditions": {"ready": false, "serving": true, "terminating": true}},
        ],
    });
    let slice = slice("default", &object).unwrap().unwrap();
    assert_eq!(slice.service, name("web"));
    assert_eq!(slice.ports.len(), 1);
    let states: Vec<_> =
        slice.endpoints.iter().map(|it| (it.ready, it.serving, it.terminating)).collect();
    assert_eq!(states, [(true, true, false), (false, true, true)]);
}
