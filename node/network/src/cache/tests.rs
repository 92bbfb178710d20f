//! Tests of object parsing and relisting.

use kactor_json::json;

use super::*;

fn name(text: &str) -> ObjectName {
    ("default".to_owned(), text.to_owned())
}

#[test]
fn relist_removes_unlisted_objects() {
    let mut cache = NetworkCache::default();
    let object = json!({"spec": {"clusterIP": "10.96.0.7", "ports": [{"port": 80}]}});
    for watch_kind in [NodeWatchKind::Services, NodeWatchKind::EndpointSlices] {
        cache.begin_relist(watch_kind);
    }
    cache.apply_change(NodeWatchKind::Services, name("a"), Some(&object)).unwrap();
    cache.apply_change(NodeWatchKind::Services, name("b"), Some(&object)).unwrap();
    cache.finish_relist(NodeWatchKind::Services);
    assert!(!cache.is_synced());
    cache.finish_relist(NodeWatchKind::EndpointSlices);
    assert!(cache.is_synced());
    cache.apply_change(NodeWatchKind::Services, name("c"), Some(&object)).unwrap();
    cache.begin_relist(NodeWatchKind::Services);
    cache.apply_change(NodeWatchKind::Services, name("b"), Some(&object)).unwrap();
    assert_eq!(cache.services().count(), 3, "nothing is removed before the relist completes");
    cache.finish_relist(NodeWatchKind::Services);
    let remaining: Vec<_> = cache.services().map(|(it, _)| it.1.as_str()).collect();
    assert_eq!(remaining, ["b"]);
}

#[test]
fn invalid_object_is_removed_and_named_in_error() {
    let mut cache = NetworkCache::default();
    let good = json!({"spec": {"clusterIP": "10.96.0.7", "ports": [{"port": 80}]}});
    let bad = json!({"spec": {"ports": [{"port": 80, "protocol": "QUIC"}]}});
    cache.apply_change(NodeWatchKind::Services, name("a"), Some(&good)).unwrap();
    let error =
        cache.apply_change(NodeWatchKind::Services, name("a"), Some(&bad)).unwrap_err().to_string();
    assert_eq!(error, "default/a: unknown protocol `QUIC`");
    assert_eq!(cache.services().count(), 0);
}

#[test]
fn distinguishes_headless_and_external_name_services() {
    let parse = |spec: Value| parse_service(&json!({ "spec": spec })).unwrap();
    assert!(parse(json!({"clusterIP": "None"})).unwrap().is_headless());
    let external = parse(json!({"type": "ExternalName", "externalName": "a.example"})).unwrap();
    assert_eq!(external.external_name.as_deref(), Some("a.example"));
    assert!(!external.is_headless());
}

#[test]
fn ipv6_is_ignored_unless_dual_stack() {
    let service = json!({"spec": {"clusterIP": "fd00::7", "clusterIPs": ["fd00::7", "10.96.0.7"]}});
    let slice = json!({
        "metadata": {"labels": {"kubernetes.io/service-name": "a"}}, "addressType": "IPv6",
        "endpoints": [{"addresses": ["fd00:1::2"]}, {"addresses": ["10.244.0.2"]}],
    });
    for (mut cache, expected) in [
        (NetworkCache::default(), "None []"),
        (NetworkCache::dual_stack(), "Some([fd00::7, 10.96.0.7]) [fd00:1::2]"),
    ] {
        cache.apply_change(NodeWatchKind::Services, name("a"), Some(&service)).unwrap();
        cache.apply_change(NodeWatchKind::EndpointSlices, name("a-1"), Some(&slice)).unwrap();
        let cluster_ips = cache.service("default", "a").map(|it| &it.cluster_ips);
        let endpoints: Vec<_> =
            cache.slices().flat_map(|it| &it.endpoints).map(|it| it.address).collect();
        assert_eq!(format!("{cluster_ips:?} {endpoints:?}"), expected);
    }
}

#[test]
fn load_balancer_ip_is_served_unless_ip_mode_is_proxy() {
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
    let addresses = parse_service(&object).unwrap().unwrap().external_addresses;
    let last_octets: Vec<u8> = addresses.iter().map(|it| crate::cidr::octets(*it)[3]).collect();
    assert_eq!(last_octets, [1, 2, 9]);
}

#[test]
fn missing_conditions_default_to_ready() {
    let object = json!({
        "metadata": {"labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4",
        "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}, {"name": "all"}],
        "endpoints": [
            {"addresses": ["10.244.0.2"]},
            {"addresses": ["10.244.0.3"], "conditions": {"ready": false, "serving": true, "terminating": true}},
        ],
    });
    let slice = parse_slice("default", &object).unwrap().unwrap();
    assert_eq!(slice.service, name("web"));
    assert_eq!(slice.ports.len(), 1);
    let states: Vec<_> =
        slice.endpoints.iter().map(|it| (it.ready, it.serving, it.terminating)).collect();
    assert_eq!(states, [(true, true, false), (false, true, true)]);
}
