//! Which objects lead to which rules.

use expect_test::{Expect, expect};
use kactor_protocol::node::Feed;
use serde_json::{Value, json};

use super::*;

pub(super) fn site() -> Site {
    Site {
        table: "kactor_t".to_owned(),
        bridge: "kb-t".to_owned(),
        node_name: "n1".to_owned(),
        pod_cidr: "10.244.0.0/24".parse().unwrap(),
        service_cidr: "10.96.0.0/16".parse().unwrap(),
        dns_address: Ipv4Addr::new(10, 96, 0, 10),
        pods: vec![],
    }
}

fn web(spec: Value) -> Value {
    let mut object = json!({
        "spec": {"clusterIP": "10.96.0.7", "ports": [{"name": "http", "port": 80, "protocol": "TCP"}]},
    });
    let into = object["spec"].as_object_mut().unwrap();
    into.extend(spec.as_object().unwrap().clone());
    object
}

/// An endpoint in words: its address and then `not-ready`, `ending`, `node=NAME`, `for-node=NAME`, `for-zone=NAME`.
fn endpoint(text: &str) -> Value {
    let mut words = text.split_whitespace();
    let mut out = json!({"addresses": [words.next().unwrap()], "conditions": {"ready": true}});
    for word in words {
        match word.split_once('=') {
            Some(("for-node", node)) => out["hints"]["forNodes"] = json!([{ "name": node }]),
            Some(("for-zone", zone)) => out["hints"]["forZones"] = json!([{ "name": zone }]),
            Some((_, node)) => out["nodeName"] = json!(node),
            None if word == "ending" => {
                out["conditions"] = json!({"ready": false, "serving": true, "terminating": true});
            }
            None => out["conditions"] = json!({"ready": false}),
        }
    }
    out
}

fn view(service: &Value, endpoints: &[&str]) -> View {
    let slice = json!({
        "metadata": {"labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4",
        "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}],
        "endpoints": endpoints.iter().map(|it| endpoint(it)).collect::<Vec<_>>(),
    });
    let mut view = View::default();
    let name = |it: &str| ("default".to_owned(), it.to_owned());
    let node = json!({"metadata": {"labels": {"topology.kubernetes.io/zone": "z1"}}});
    view.change(Feed::Nodes, (String::new(), "n1".to_owned()), Some(&node)).unwrap();
    view.change(Feed::Services, name("web"), Some(service)).unwrap();
    view.change(Feed::EndpointSlices, name("web-x1"), Some(&slice)).unwrap();
    view
}

#[track_caller]
fn check(service: Value, endpoints: &[&str], expect: Expect) {
    let text = plan(&site(), &view(&service, endpoints)).to_string();
    let frame = ["table", "10.96.0.0/16 refused"];
    let lines = text.lines().filter(|it| !frame.iter().any(|frame| it.starts_with(frame)));
    let kept: Vec<&str> = lines.collect();
    expect.assert_eq(&kept.join("\n"));
}

#[test]
fn beside_plugins_services_stay_and_pods_are_theirs_to_translate() {
    let port = |host_address| MappedPort {
        host_address,
        host_port: 8080,
        pod_port: 80,
        protocol: Protocol::Tcp,
    };
    let (pod, own) = (IpAddr::from([192, 168, 7, 9]), IpAddr::from([192, 0, 2, 1]));
    let site = Site { pods: vec![(pod, vec![port(None), port(Some(own))])], ..site() };
    let before = plan(&site, &view(&web(json!({})), &["192.168.7.9"]));
    assert!(before.serves_loopback() && !before.pod_cidrs.is_empty());
    let rules = before.clone().beside_plugins();
    assert!(!rules.serves_loopback() && rules.pod_cidrs.is_empty());
    assert_eq!(rules.host_ports.keys().map(|it| it.0).collect::<Vec<_>>(), [own]);
    assert_eq!((&rules.addresses, &rules.node_ports), (&before.addresses, &before.node_ports));
}

#[test]
fn a_cluster_address_leads_to_the_ready_endpoints() {
    check(
        web(json!({})),
        &["10.244.0.3", "10.244.0.2", "10.244.0.4 not-ready", "10.244.0.5 ending"],
        expect![[r#"
            10.96.0.7:80/TCP -> service-default/web/tcp/80
            service-default/web/tcp/80: 10.244.0.2:8080 10.244.0.3:8080"#]],
    );
}

#[test]
fn endpoints_that_are_meant_for_here_are_preferred_once_all_have_a_hint() {
    let served = |endpoints: &[&str]| {
        let rules = plan(&site(), &view(&web(json!({})), endpoints));
        let balance = &rules.chains["service-default/web/tcp/80"];
        balance.endpoints.iter().map(|it| crate::cidr::octets(it.ip())[3]).collect::<Vec<u8>>()
    };
    let (near, far) = ("10.244.0.2 for-zone=z1", "10.244.1.3 for-zone=z2");
    assert_eq!(served(&[near, far]), [2]);
    assert_eq!(served(&[near, far, "10.244.1.4"]), [2, 3, 4], "one has no hint");
    assert_eq!(served(&[far, "10.244.1.4 for-zone=z3"]), [3, 4], "none is meant for here");
    let nodes = ["10.244.0.2 for-zone=z1 for-node=n1", "10.244.1.3 for-zone=z1 for-node=n2"];
    assert_eq!(served(&nodes), [2]);
    assert_eq!(served(&["10.244.0.2 for-zone=z1 for-node=n3", nodes[1]]), [2, 3], "the zone's");
    assert_eq!(served(&["10.244.0.2 for-zone=z1 not-ready", far]), [3], "it is not ready");
}

#[test]
fn a_load_balancers_address_is_open_to_its_source_ranges_alone() {
    let mut object = web(json!({
        "externalIPs": ["192.0.2.9"],
        "loadBalancerSourceRanges": ["198.51.100.0/24", " 203.0.113.7/32 ", "2001:db8::/32"],
    }));
    object["status"] = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.7"}]}});
    let rules = plan(&site(), &view(&object, &["10.244.0.2"])).to_string();
    let guarded: Vec<&str> = rules.lines().filter(|it| it.contains("only from")).collect();
    assert_eq!(guarded, ["192.0.2.7:80/TCP only from 198.51.100.0/24 203.0.113.7/32"]);
}

#[test]
fn without_ready_endpoints_those_that_end_still_serve() {
    check(
        web(json!({})),
        &["10.244.0.4 not-ready", "10.244.0.5 ending"],
        expect![[r#"
            10.96.0.7:80/TCP -> service-default/web/tcp/80
            service-default/web/tcp/80: 10.244.0.5:8080"#]],
    );
}

#[test]
fn a_service_without_endpoints_has_no_chain_and_is_refused() {
    check(web(json!({})), &[], expect![""]);
}

#[test]
fn node_ports_and_external_addresses_are_masqueraded() {
    let port = json!([{"name": "http", "port": 80, "protocol": "TCP", "nodePort": 30080}]);
    check(
        web(json!({"ports": port, "externalIPs": ["192.0.2.7"]})),
        &["10.244.0.2 node=n1", "10.244.1.2 node=n2"],
        expect![[r#"
            10.96.0.7:80/TCP -> service-default/web/tcp/80
            192.0.2.7:80/TCP -> external-default/web/tcp/80
            *:30080/TCP -> external-default/web/tcp/80
            external-default/web/tcp/80: 10.244.0.2:8080 10.244.1.2:8080 masqueraded
            service-default/web/tcp/80: 10.244.0.2:8080 10.244.1.2:8080"#]],
    );
}

/// `externalTrafficPolicy: Local` with a node port and a load balancer's address.
fn local(more: Value) -> Value {
    let port = json!([{"name": "http", "port": 80, "protocol": "TCP", "nodePort": 30080}]);
    let mut object = web(json!({"ports": port, "externalTrafficPolicy": "Local"}));
    object["status"] = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.7"}]}});
    object["spec"].as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    object
}

#[test]
fn an_external_policy_of_local_restricts_only_what_comes_from_outside() {
    check(
        local(json!({})),
        &["10.244.0.2 node=n1", "10.244.1.2 node=n2"],
        expect![[r#"
            10.96.0.7:80/TCP -> service-default/web/tcp/80
            192.0.2.7:80/TCP -> external-default/web/tcp/80
            *:30080/TCP -> external-default/web/tcp/80
            external-default/web/tcp/80: 10.244.0.2:8080; from inside -> service-default/web/tcp/80
            service-default/web/tcp/80: 10.244.0.2:8080 10.244.1.2:8080"#]],
    );
}

#[test]
fn without_endpoints_here_what_comes_from_outside_is_dropped() {
    check(
        local(json!({})),
        &["10.244.1.2 node=n2"],
        expect![[r#"
            10.96.0.7:80/TCP -> service-default/web/tcp/80
            192.0.2.7:80/TCP -> external-default/web/tcp/80
            *:30080/TCP -> external-default/web/tcp/80
            external-default/web/tcp/80: dropped; from inside -> service-default/web/tcp/80
            service-default/web/tcp/80: 10.244.1.2:8080"#]],
    );
    // Nobody serves at all: refused, for everyone.
    let nobody = ["10.244.1.2 node=n2 not-ready"];
    check(local(json!({})), &nobody, expect!["192.0.2.7:80/TCP refused"]);
}

#[test]
fn an_endpoint_here_that_ends_serves_outsiders_while_insiders_go_to_ready_ones() {
    check(
        local(json!({})),
        &["10.244.0.2 node=n1 ending", "10.244.1.2 node=n2"],
        expect![[r#"
            10.96.0.7:80/TCP -> service-default/web/tcp/80
            192.0.2.7:80/TCP -> external-default/web/tcp/80
            *:30080/TCP -> external-default/web/tcp/80
            external-default/web/tcp/80: 10.244.0.2:8080; from inside -> service-default/web/tcp/80
            service-default/web/tcp/80: 10.244.1.2:8080"#]],
    );
}

#[test]
fn neither_policy_concerns_insiders_who_take_the_external_way() {
    check(
        local(json!({"internalTrafficPolicy": "Local"})),
        &["10.244.0.2 node=n1", "10.244.1.2 node=n2"],
        expect![[r#"
            10.96.0.7:80/TCP -> service-default/web/tcp/80
            192.0.2.7:80/TCP -> external-default/web/tcp/80
            *:30080/TCP -> external-default/web/tcp/80
            external-default/web/tcp/80: 10.244.0.2:8080; from inside -> inside-default/web/tcp/80
            inside-default/web/tcp/80: 10.244.0.2:8080 10.244.1.2:8080
            service-default/web/tcp/80: 10.244.0.2:8080"#]],
    );
}

#[test]
fn an_internal_policy_of_local_keeps_to_this_node() {
    check(
        web(json!({"internalTrafficPolicy": "Local", "sessionAffinity": "ClientIP"})),
        &["10.244.0.2 node=n1", "10.244.1.2 node=n2"],
        expect![[r#"
            10.96.0.7:80/TCP -> service-default/web/tcp/80
            service-default/web/tcp/80: 10.244.0.2:8080 by client for 10800 s"#]],
    );
    check(
        web(json!({"internalTrafficPolicy": "Local"})),
        &["10.244.1.2 node=n2"],
        expect![[r#"
            10.96.0.7:80/TCP -> service-default/web/tcp/80
            service-default/web/tcp/80: dropped"#]],
    );
}

#[test]
fn headless_services_external_names_and_the_nameserver_have_no_rules() {
    check(web(json!({"clusterIP": "None"})), &["10.244.0.2"], expect![""]);
    check(
        web(json!({"type": "ExternalName", "externalName": "a.example"})),
        &["10.244.0.2"],
        expect![""],
    );
    check(web(json!({"clusterIP": "10.96.0.10"})), &["10.244.0.2"], expect![""]);
}

#[test]
fn a_service_of_another_proxy_has_no_rules() {
    let mut object = local(json!({}));
    object["metadata"] = json!({"labels": {"service.kubernetes.io/service-proxy-name": "other"}});
    check(object, &["10.244.0.2"], expect![""]);
}

#[test]
fn ports_of_another_name_are_not_this_ports() {
    let ports = json!([{"name": "admin", "port": 81, "protocol": "TCP"}]);
    check(web(json!({ "ports": ports })), &["10.244.0.2"], expect![""]);
}

fn host_port(host_address: Option<IpAddr>, host_port: u16) -> MappedPort {
    MappedPort { host_address, host_port, pod_port: 53, protocol: Protocol::Udp }
}

#[test]
fn host_ports_lead_to_their_pod_on_the_address_that_they_name() {
    let mut site = site();
    let ports = vec![
        host_port(None, 5353),
        host_port(Some(IpAddr::from([192, 0, 2, 1])), 5354),
        host_port(Some(Ipv4Addr::LOCALHOST.into()), 5355),
        host_port(Some(Ipv4Addr::UNSPECIFIED.into()), 5356),
    ];
    site.pods = vec![(IpAddr::from([10, 244, 0, 9]), ports)];
    let ports = json!([{"name": "http", "port": 80, "nodePort": 5353, "protocol": "TCP"}]);
    let text = plan(&site, &view(&web(json!({ "ports": ports })), &["10.244.0.2"])).to_string();
    expect![[r#"
        table kactor_t: pods 10.244.0.0/24 on kb-t
        10.96.0.7:80/TCP -> service-default/web/tcp/80
        *:5353/TCP -> external-default/web/tcp/80
        *:5353/UDP -> host-/udp/5353
        *:5356/UDP -> host-/udp/5356
        own 127.0.0.1:5353/UDP -> host-/udp/5353
        own 127.0.0.1:5355/UDP -> host-127.0.0.1/udp/5355
        own 127.0.0.1:5356/UDP -> host-/udp/5356
        own 192.0.2.1:5354/UDP -> host-192.0.2.1/udp/5354
        external-default/web/tcp/80: 10.244.0.2:8080 masqueraded
        host-/udp/5353: 10.244.0.9:53
        host-/udp/5356: 10.244.0.9:53
        host-127.0.0.1/udp/5355: 10.244.0.9:53
        host-192.0.2.1/udp/5354: 10.244.0.9:53
        service-default/web/tcp/80: 10.244.0.2:8080
        10.96.0.0/16 refused otherwise, but 10.96.0.10"#]]
    .assert_eq(&text);
}

#[test]
fn packets_are_let_out_of_loopback_only_for_host_ports_there() {
    for (ports, expected) in [
        (vec![], false),
        (vec![host_port(Some(IpAddr::from([192, 0, 2, 1])), 5354)], false),
        (vec![host_port(None, 5353)], true),
        (vec![host_port(Some(Ipv4Addr::LOCALHOST.into()), 5355)], true),
    ] {
        let mut site = site();
        site.pods = vec![(IpAddr::from([10, 244, 0, 9]), ports)];
        let rules = plan(&site, &View::default());
        assert_eq!(rules.serves_loopback(), expected, "{rules}");
    }
}

#[test]
fn each_family_has_the_addresses_endpoints_ranges_and_host_ports_of_its_own() {
    let mut view = View::dual_stack();
    let mut put = |feed, name: &str, object: Value| {
        view.change(feed, ("default".to_owned(), name.to_owned()), Some(&object)).unwrap();
    };
    let mut both = web(json!({
        "clusterIPs": ["10.96.0.7", "fd00:96::7"], "loadBalancerSourceRanges": ["198.51.100.0/24"],
    }));
    both["status"] =
        json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.7"}, {"ip": "2001:db8::7"}]}});
    put(Feed::Services, "web", both);
    put(
        Feed::Services,
        "four",
        web(json!({"clusterIP": "10.96.0.8", "externalIPs": ["2001:db8::8"]})),
    );
    for (family, address) in [("IPv4", "10.244.0.2"), ("IPv6", "fd00:244::2")] {
        let slice = json!({
            "metadata": {"labels": {"kubernetes.io/service-name": "web"}}, "addressType": family,
            "ports": [{"name": "http", "port": 8080}], "endpoints": [endpoint(address)],
        });
        put(Feed::EndpointSlices, family, slice);
    }
    put(Feed::Nodes, "n2", json!({"spec": {"podCIDRs": ["10.244.1.0/24", "fd00:244:0:1::/64"]}}));
    let ports = ["", "0.0.0.0", "::1", "2001:db8::1"].into_iter().zip(1..);
    let ports = ports.map(|(at, number)| host_port(at.parse().ok(), number));
    let site6 = Site {
        pod_cidr: "fd00:244::/64".parse().unwrap(),
        service_cidr: "fd00:96::/112".parse().unwrap(),
        pods: vec![("fd00:244::9".parse().unwrap(), ports.collect())],
        ..site()
    };
    expect![[r#"
        table kactor_t: pods fd00:244::/64 on kb-t
        pods elsewhere fd00:244:0:1::/64
        2001:db8::7:80/TCP -> external-default/web/tcp/80
        fd00:96::7:80/TCP -> service-default/web/tcp/80
        *:1/UDP -> host-/udp/1
        own 2001:db8::1:4/UDP -> host-2001:db8::1/udp/4
        2001:db8::7:80/TCP only from
        external-default/web/tcp/80: [fd00:244::2]:8080 masqueraded
        host-/udp/1: [fd00:244::9]:53
        host-2001:db8::1/udp/4: [fd00:244::9]:53
        service-default/web/tcp/80: [fd00:244::2]:8080
        fd00:96::/112 refused otherwise"#]]
    .assert_eq(&plan(&site6, &view).to_string());
    let of_ipv4 = plan(&site(), &view).to_string();
    assert!(of_ipv4.contains("192.0.2.7:80/TCP only from 198.51.100.0/24"), "{of_ipv4}");
    assert!(!of_ipv4.contains("::"), "{of_ipv4}");
}
