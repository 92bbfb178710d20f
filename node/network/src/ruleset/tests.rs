//! Tests of the rules computed from Services and EndpointSlices.

use expect_test::{Expect, expect};
use kactor_json::{Value, json};
use kactor_protocol::node::NodeWatchKind;

use super::*;

pub(super) fn rule_context() -> RuleContext {
    RuleContext {
        table: "kactor_t".to_owned(),
        bridge: "kb-t".to_owned(),
        node_name: "n1".to_owned(),
        pod_cidr: "10.244.0.0/24".parse().unwrap(),
        service_cidr: "10.96.0.0/16".parse().unwrap(),
        dns_address: Ipv4Addr::new(10, 96, 0, 10),
        disabled: Default::default(),
        pods: vec![],
    }
}

fn web_service(spec: Value) -> Value {
    let mut object = json!({
        "spec": {"clusterIP": "10.96.0.7", "ports": [{"name": "http", "port": 80, "protocol": "TCP"}]},
    });
    let spec_fields = object["spec"].as_object_mut().unwrap();
    spec_fields.extend(spec.as_object().unwrap().clone());
    object
}

/// Parses an endpoint: its address, optionally followed by `not-ready`, `terminating`, `node=NAME`, `for-node=NAME` or
/// `for-zone=NAME`.
fn endpoint(text: &str) -> Value {
    let mut words = text.split_whitespace();
    let mut out = json!({"addresses": [words.next().unwrap()], "conditions": {"ready": true}});
    for word in words {
        match word.split_once('=') {
            Some(("for-node", node)) => out["hints"]["forNodes"] = json!([{ "name": node }]),
            Some(("for-zone", zone)) => out["hints"]["forZones"] = json!([{ "name": zone }]),
            Some((_, node)) => out["nodeName"] = json!(node),
            None if word == "terminating" => {
                out["conditions"] = json!({"ready": false, "serving": true, "terminating": true});
            }
            None => out["conditions"] = json!({"ready": false}),
        }
    }
    out
}

fn slice(endpoints: &[&str]) -> Value {
    json!({
        "metadata": {"labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4",
        "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}],
        "endpoints": endpoints.iter().map(|it| endpoint(it)).collect::<Vec<_>>(),
    })
}

fn cache_with_service(service: &Value, endpoints: &[&str]) -> NetworkCache {
    let slice = slice(endpoints);
    let mut cache = NetworkCache::default();
    let name = |it: &str| ("default".to_owned(), it.to_owned());
    let node = json!({"metadata": {"labels": {"topology.kubernetes.io/zone": "z1"}}});
    cache
        .apply_change(NodeWatchKind::Nodes, (String::new(), "n1".to_owned()), Some(&node))
        .unwrap();
    cache.apply_change(NodeWatchKind::Services, name("web"), Some(service)).unwrap();
    cache.apply_change(NodeWatchKind::EndpointSlices, name("web-x1"), Some(&slice)).unwrap();
    cache
}

#[track_caller]
fn check(service: Value, endpoints: &[&str], expect: Expect) {
    let text = plan(&rule_context(), &cache_with_service(&service, endpoints)).to_string();
    let boilerplate = ["table", "10.96.0.0/16 rejected"];
    let lines = text.lines().filter(|it| !boilerplate.iter().any(|prefix| it.starts_with(prefix)));
    let rules: Vec<&str> = lines.collect();
    expect.assert_eq(&rules.join("\n"));
}

#[test]
fn cni_mode_keeps_services_and_drops_masquerading() {
    let port = |host_address| HostPortMapping {
        host_address,
        host_port: 8080,
        pod_port: 80,
        protocol: Protocol::Tcp,
    };
    let (pod, host_ip) = (IpAddr::from([192, 168, 7, 9]), IpAddr::from([192, 0, 2, 1]));
    let context =
        RuleContext { pods: vec![(pod, vec![port(None), port(Some(host_ip))])], ..rule_context() };
    let before = plan(&context, &cache_with_service(&web_service(json!({})), &["192.168.7.9"]));
    assert!(before.serves_loopback() && !before.pod_cidrs.is_empty());
    let rules = before.clone().for_cni();
    assert!(!rules.serves_loopback() && rules.pod_cidrs.is_empty());
    assert_eq!(rules.host_ports.keys().map(|it| it.0).collect::<Vec<_>>(), [host_ip]);
    assert_eq!((&rules.addresses, &rules.node_ports), (&before.addresses, &before.node_ports));
}

#[test]
fn cluster_ip_routes_to_ready_endpoints() {
    check(
        web_service(json!({})),
        &["10.244.0.3", "10.244.0.2", "10.244.0.4 not-ready", "10.244.0.5 terminating"],
        expect![[r#"
            10.96.0.7:80/TCP -> service-default/web/tcp/80
            service-default/web/tcp/80: 10.244.0.2:8080 10.244.0.3:8080"#]],
    );
}

#[test]
fn topology_hints_apply_when_all_endpoints_have_one() {
    let selected_endpoints = |endpoints: &[&str]| {
        let rules = plan(&rule_context(), &cache_with_service(&web_service(json!({})), endpoints));
        let chain = &rules.chains["service-default/web/tcp/80"];
        chain.endpoints.iter().map(|it| crate::cidr::octets(it.ip())[3]).collect::<Vec<u8>>()
    };
    let (same_zone, other_zone) = ("10.244.0.2 for-zone=z1", "10.244.1.3 for-zone=z2");
    assert_eq!(selected_endpoints(&[same_zone, other_zone]), [2]);
    assert_eq!(
        selected_endpoints(&[same_zone, other_zone, "10.244.1.4"]),
        [2, 3, 4],
        "one endpoint has no hint"
    );
    assert_eq!(
        selected_endpoints(&[other_zone, "10.244.1.4 for-zone=z3"]),
        [3, 4],
        "no hint matches this zone"
    );
    let nodes = ["10.244.0.2 for-zone=z1 for-node=n1", "10.244.1.3 for-zone=z1 for-node=n2"];
    assert_eq!(selected_endpoints(&nodes), [2]);
    assert_eq!(
        selected_endpoints(&["10.244.0.2 for-zone=z1 for-node=n3", nodes[1]]),
        [2, 3],
        "falls back to zone hints"
    );
    assert_eq!(
        selected_endpoints(&["10.244.0.2 for-zone=z1 not-ready", other_zone]),
        [3],
        "the hinted endpoint is not ready"
    );
}

#[test]
fn load_balancer_ip_is_restricted_to_source_ranges() {
    let mut object = web_service(json!({
        "externalIPs": ["192.0.2.9"],
        "loadBalancerSourceRanges": ["198.51.100.0/24", " 203.0.113.7/32 ", "2001:db8::/32"],
    }));
    object["status"] = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.7"}]}});
    let rules = plan(&rule_context(), &cache_with_service(&object, &["10.244.0.2"])).to_string();
    let restricted: Vec<&str> = rules.lines().filter(|it| it.contains("only from")).collect();
    assert_eq!(restricted, ["192.0.2.7:80/TCP only from 198.51.100.0/24 203.0.113.7/32"]);
}

#[test]
fn falls_back_to_terminating_endpoints() {
    check(
        web_service(json!({})),
        &["10.244.0.4 not-ready", "10.244.0.5 terminating"],
        expect![[r#"
            10.96.0.7:80/TCP -> service-default/web/tcp/80
            service-default/web/tcp/80: 10.244.0.5:8080"#]],
    );
}

#[test]
fn service_without_endpoints_is_rejected() {
    check(web_service(json!({})), &[], expect![""]);
    let in_secondary_cidr = web_service(json!({"clusterIP": "10.97.0.7"}));
    check(in_secondary_cidr, &[], expect!["10.97.0.7:80/TCP rejected"]);
}

#[test]
fn node_ports_and_external_addresses_are_masqueraded() {
    let port = json!([{"name": "http", "port": 80, "protocol": "TCP", "nodePort": 30080}]);
    check(
        web_service(json!({"ports": port, "externalIPs": ["192.0.2.7"]})),
        &["10.244.0.2 node=n1", "10.244.1.2 node=n2"],
        expect![[r#"
            10.96.0.7:80/TCP -> service-default/web/tcp/80
            192.0.2.7:80/TCP -> external-default/web/tcp/80
            *:30080/TCP -> external-default/web/tcp/80
            external-default/web/tcp/80: 10.244.0.2:8080 10.244.1.2:8080 masqueraded
            service-default/web/tcp/80: 10.244.0.2:8080 10.244.1.2:8080"#]],
    );
}

/// Builds a Service with `externalTrafficPolicy: Local`, a node port and a load balancer address.
fn local_policy_service(extra_spec: Value) -> Value {
    let port = json!([{"name": "http", "port": 80, "protocol": "TCP", "nodePort": 30080}]);
    let mut object = web_service(json!({"ports": port, "externalTrafficPolicy": "Local"}));
    object["status"] = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.7"}]}});
    object["spec"].as_object_mut().unwrap().extend(extra_spec.as_object().unwrap().clone());
    object
}

#[test]
fn gateway_address_is_translated_only_to_this_node() {
    let mut object = local_policy_service(json!({}));
    object["metadata"]["annotations"] = json!({"kactor.dev/gateway": "shop/web"});
    for (endpoints, expected) in [
        (&["10.244.0.2 node=n1", "10.244.1.2 node=n2"][..], Some("10.244.0.2:8080")),
        (&["10.244.1.2 node=n2"], None),
    ] {
        let rules = plan(&rule_context(), &cache_with_service(&object, endpoints)).to_string();
        let chain = rules.lines().find_map(|it| it.strip_prefix("external-default/web/tcp/80: "));
        assert_eq!(chain, expected, "{rules}");
        assert_eq!(rules.contains("192.0.2.7"), expected.is_some(), "{rules}");
    }
}

#[test]
fn external_policy_local_restricts_only_external_traffic() {
    check(
        local_policy_service(json!({})),
        &["10.244.0.2 node=n1", "10.244.1.2 node=n2"],
        expect![[r#"
            10.96.0.7:80/TCP -> service-default/web/tcp/80
            192.0.2.7:80/TCP -> external-default/web/tcp/80
            *:30080/TCP -> external-default/web/tcp/80
            external-default/web/tcp/80: 10.244.0.2:8080; internal traffic -> service-default/web/tcp/80
            service-default/web/tcp/80: 10.244.0.2:8080 10.244.1.2:8080"#]],
    );
}

#[test]
fn external_traffic_is_dropped_without_local_endpoints() {
    check(
        local_policy_service(json!({})),
        &["10.244.1.2 node=n2"],
        expect![[r#"
            10.96.0.7:80/TCP -> service-default/web/tcp/80
            192.0.2.7:80/TCP -> external-default/web/tcp/80
            *:30080/TCP -> external-default/web/tcp/80
            external-default/web/tcp/80: dropped; internal traffic -> service-default/web/tcp/80
            service-default/web/tcp/80: 10.244.1.2:8080"#]],
    );
    // With no serving endpoints at all, every client is rejected.
    let not_ready = ["10.244.1.2 node=n2 not-ready"];
    check(local_policy_service(json!({})), &not_ready, expect!["192.0.2.7:80/TCP rejected"]);
}

#[test]
fn terminating_local_endpoint_serves_only_external_traffic() {
    check(
        local_policy_service(json!({})),
        &["10.244.0.2 node=n1 terminating", "10.244.1.2 node=n2"],
        expect![[r#"
            10.96.0.7:80/TCP -> service-default/web/tcp/80
            192.0.2.7:80/TCP -> external-default/web/tcp/80
            *:30080/TCP -> external-default/web/tcp/80
            external-default/web/tcp/80: 10.244.0.2:8080; internal traffic -> service-default/web/tcp/80
            service-default/web/tcp/80: 10.244.1.2:8080"#]],
    );
}

#[test]
fn internal_traffic_to_external_ip_ignores_both_policies() {
    check(
        local_policy_service(json!({"internalTrafficPolicy": "Local"})),
        &["10.244.0.2 node=n1", "10.244.1.2 node=n2"],
        expect![[r#"
            10.96.0.7:80/TCP -> service-default/web/tcp/80
            192.0.2.7:80/TCP -> external-default/web/tcp/80
            *:30080/TCP -> external-default/web/tcp/80
            external-default/web/tcp/80: 10.244.0.2:8080; internal traffic -> inside-default/web/tcp/80
            inside-default/web/tcp/80: 10.244.0.2:8080 10.244.1.2:8080
            service-default/web/tcp/80: 10.244.0.2:8080"#]],
    );
}

#[test]
fn internal_policy_local_uses_only_local_endpoints() {
    check(
        web_service(json!({"internalTrafficPolicy": "Local", "sessionAffinity": "ClientIP"})),
        &["10.244.0.2 node=n1", "10.244.1.2 node=n2"],
        expect![[r#"
            10.96.0.7:80/TCP -> service-default/web/tcp/80
            service-default/web/tcp/80: 10.244.0.2:8080 ClientIP affinity for 10800 s"#]],
    );
    check(
        web_service(json!({"internalTrafficPolicy": "Local"})),
        &["10.244.1.2 node=n2"],
        expect![[r#"
            10.96.0.7:80/TCP -> service-default/web/tcp/80
            service-default/web/tcp/80: dropped"#]],
    );
}

#[test]
fn headless_external_name_and_dns_services_have_no_rules() {
    check(web_service(json!({"clusterIP": "None"})), &["10.244.0.2"], expect![""]);
    check(
        web_service(json!({"type": "ExternalName", "externalName": "a.example"})),
        &["10.244.0.2"],
        expect![""],
    );
    check(web_service(json!({"clusterIP": "10.96.0.10"})), &["10.244.0.2"], expect![""]);
}

#[test]
fn service_of_other_proxy_has_no_rules() {
    let mut object = local_policy_service(json!({}));
    object["metadata"] = json!({"labels": {"service.kubernetes.io/service-proxy-name": "other"}});
    check(object, &["10.244.0.2"], expect![""]);
}

#[test]
fn headless_label_stops_proxying_until_it_is_removed() {
    let (service, endpoints) = (web_service(json!({})), ["10.244.0.2"]);
    let objects = [
        (NodeWatchKind::Services, "web", service.clone()),
        (NodeWatchKind::EndpointSlices, "web-x1", slice(&endpoints)),
    ];
    for (watch_kind, name, object) in objects {
        let (mut cache, mut planner) =
            (cache_with_service(&service, &endpoints), RulePlanner::default());
        let mut apply = |object: &Value| {
            cache
                .apply_change(watch_kind, ("default".to_owned(), name.to_owned()), Some(object))
                .unwrap();
            // The DNS server uses these two lookups.
            let web = ("default".to_owned(), "web".to_owned());
            let cluster_ips = &cache.service(&web.0, &web.1).unwrap().cluster_ips;
            assert_eq!(*cluster_ips, [IpAddr::from([10, 96, 0, 7])]);
            assert_eq!(cache.slices_of(&web).count(), 1);
            let dirty = cache.take_dirty();
            planner.update(&rule_context(), &cache, dirty);
            planner.full_ruleset()
        };
        let proxied = apply(&object);
        assert_eq!((proxied.addresses.len(), proxied.chains.len()), (1, 1));
        let mut labeled = object.clone();
        labeled["metadata"]["labels"]["service.kubernetes.io/headless"] = json!("");
        let ignored = apply(&labeled);
        assert!(
            ignored.addresses.is_empty() && ignored.chains.is_empty(),
            "{watch_kind:?}: {ignored}"
        );
        assert_eq!(apply(&object), proxied, "{watch_kind:?}");
    }
}

#[test]
fn endpoint_ports_must_match_by_name() {
    let ports = json!([{"name": "admin", "port": 81, "protocol": "TCP"}]);
    check(web_service(json!({ "ports": ports })), &["10.244.0.2"], expect![""]);
}

fn host_port(host_address: Option<IpAddr>, host_port: u16) -> HostPortMapping {
    HostPortMapping { host_address, host_port, pod_port: 53, protocol: Protocol::Udp }
}

#[test]
fn host_ports_route_to_pod_on_their_host_ip() {
    let mut context = rule_context();
    let ports = vec![
        host_port(None, 5353),
        host_port(Some(IpAddr::from([192, 0, 2, 1])), 5354),
        host_port(Some(Ipv4Addr::LOCALHOST.into()), 5355),
        host_port(Some(Ipv4Addr::UNSPECIFIED.into()), 5356),
    ];
    context.pods = vec![(IpAddr::from([10, 244, 0, 9]), ports)];
    let ports = json!([{"name": "http", "port": 80, "nodePort": 5353, "protocol": "TCP"}]);
    let text = plan(
        &context,
        &cache_with_service(&web_service(json!({ "ports": ports })), &["10.244.0.2"]),
    )
    .to_string();
    expect![[r#"
        table kactor_t: pods 10.244.0.0/24 on kb-t
        10.96.0.7:80/TCP -> service-default/web/tcp/80
        *:5353/TCP -> external-default/web/tcp/80
        *:5353/UDP -> host-/udp/5353
        *:5356/UDP -> host-/udp/5356
        host port 127.0.0.1:5353/UDP -> host-/udp/5353
        host port 127.0.0.1:5355/UDP -> host-127.0.0.1/udp/5355
        host port 127.0.0.1:5356/UDP -> host-/udp/5356
        host port 192.0.2.1:5354/UDP -> host-192.0.2.1/udp/5354
        external-default/web/tcp/80: 10.244.0.2:8080 masqueraded
        host-/udp/5353: 10.244.0.9:53
        host-/udp/5356: 10.244.0.9:53
        host-127.0.0.1/udp/5355: 10.244.0.9:53
        host-192.0.2.1/udp/5354: 10.244.0.9:53
        service-default/web/tcp/80: 10.244.0.2:8080
        10.96.0.0/16 rejected by default, except 10.96.0.10"#]]
    .assert_eq(&text);
}

#[test]
fn route_localnet_is_needed_only_for_loopback_host_ports() {
    for (ports, expected) in [
        (vec![], false),
        (vec![host_port(Some(IpAddr::from([192, 0, 2, 1])), 5354)], false),
        (vec![host_port(None, 5353)], true),
        (vec![host_port(Some(Ipv4Addr::LOCALHOST.into()), 5355)], true),
    ] {
        let mut context = rule_context();
        context.pods = vec![(IpAddr::from([10, 244, 0, 9]), ports)];
        let rules = plan(&context, &NetworkCache::default());
        assert_eq!(rules.serves_loopback(), expected, "{rules}");
    }
}

#[test]
fn rules_are_separate_per_ip_family() {
    let mut cache = NetworkCache::dual_stack();
    let mut put = |watch_kind, name: &str, object: Value| {
        cache
            .apply_change(watch_kind, ("default".to_owned(), name.to_owned()), Some(&object))
            .unwrap();
    };
    let mut dual_stack_service = web_service(json!({
        "clusterIPs": ["10.96.0.7", "fd00:96::7"], "loadBalancerSourceRanges": ["198.51.100.0/24"],
    }));
    dual_stack_service["status"] =
        json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.7"}, {"ip": "2001:db8::7"}]}});
    put(NodeWatchKind::Services, "web", dual_stack_service);
    put(
        NodeWatchKind::Services,
        "ipv4-only",
        web_service(json!({"clusterIP": "10.96.0.8", "externalIPs": ["2001:db8::8"]})),
    );
    for (family, address) in [("IPv4", "10.244.0.2"), ("IPv6", "fd00:244::2")] {
        let slice = json!({
            "metadata": {"labels": {"kubernetes.io/service-name": "web"}}, "addressType": family,
            "ports": [{"name": "http", "port": 8080}], "endpoints": [endpoint(address)],
        });
        put(NodeWatchKind::EndpointSlices, family, slice);
    }
    put(
        NodeWatchKind::Nodes,
        "n2",
        json!({"spec": {"podCIDRs": ["10.244.1.0/24", "fd00:244:0:1::/64"]}}),
    );
    let ports = ["", "0.0.0.0", "::1", "2001:db8::1"].into_iter().zip(1..);
    let ports = ports.map(|(address, number)| host_port(address.parse().ok(), number));
    let context6 = RuleContext {
        pod_cidr: "fd00:244::/64".parse().unwrap(),
        service_cidr: "fd00:96::/112".parse().unwrap(),
        pods: vec![("fd00:244::9".parse().unwrap(), ports.collect())],
        ..rule_context()
    };
    expect![[r#"
        table kactor_t: pods fd00:244::/64 on kb-t
        remote pods fd00:244:0:1::/64
        2001:db8::7:80/TCP -> external-default/web/tcp/80
        fd00:96::7:80/TCP -> service-default/web/tcp/80
        *:1/UDP -> host-/udp/1
        host port 2001:db8::1:4/UDP -> host-2001_db8__1/udp/4
        2001:db8::7:80/TCP only from
        external-default/web/tcp/80: [fd00:244::2]:8080 masqueraded
        host-/udp/1: [fd00:244::9]:53
        host-2001_db8__1/udp/4: [fd00:244::9]:53
        service-default/web/tcp/80: [fd00:244::2]:8080
        fd00:96::/112 rejected by default"#]]
    .assert_eq(&plan(&context6, &cache).to_string());
    let ipv4_rules = plan(&rule_context(), &cache).to_string();
    assert!(ipv4_rules.contains("192.0.2.7:80/TCP only from 198.51.100.0/24"), "{ipv4_rules}");
    assert!(!ipv4_rules.contains("::"), "{ipv4_rules}");
}
