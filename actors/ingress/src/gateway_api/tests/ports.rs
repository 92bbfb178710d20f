//! Tests of listeners on other ports, of TCPRoutes and UDPRoutes, and of the addresses at which Gateways are served.
//!
//! The setting `gateway-ports` allows 9000 to 9100, of which 9050 is for the namespace `shop`. A host fails to open 9100.

use super::*;
use crate::config::gateways::PortAction;

const UNAVAILABLE: &str = "Accepted=False/PortUnavailable Programmed=False/Invalid";

fn with_listener(name: &str, listener: &str) -> (&'static str, Value) {
    object("gateways", name, &format!("gatewayClassName: c, listeners: [{{name: l, {listener}}}]"))
}

fn listener_problems(output: &GatewayOutput, name: &str) -> String {
    problems(&status(output, name)["listeners"][0])
}

#[test]
fn listener_gets_only_a_port_that_the_administrator_allows() {
    for (name, listener, expected, warning) in [
        ("g", "protocol: TCP, port: 9000", "", ""),
        ("g", "protocol: UDP, port: 9000", "", ""),
        ("g", "protocol: HTTP, port: 9000", "", ""),
        ("shop/g", "protocol: TCP, port: 9050", "", ""),
        ("g", "protocol: TCP, port: 9050", UNAVAILABLE, "not allowed for namespace default"),
        ("g", "protocol: TCP, port: 5432", UNAVAILABLE, "add 5432=default to gateway-ports"),
        ("g", "protocol: UDP, port: 6443", UNAVAILABLE, "needed to run or manage the hosts"),
        ("g", "protocol: TCP, port: 30000", UNAVAILABLE, "NodePorts"),
        ("g", "protocol: TCP, port: 8000", UNAVAILABLE, "serves http on port 8000"),
        ("g", "protocol: HTTP, port: 443", UNAVAILABLE, "serves https on port 443"),
        ("g", "protocol: TCP, port: 70000", UNAVAILABLE, "between 1 and 65535"),
        ("g", "protocol: TCP, port: 9100", "Programmed=False/Pending", "host a: Address already"),
    ] {
        let output = run(&[with_listener(name, listener)]);
        assert_eq!(listener_problems(&output, "g"), expected, "{name} {listener}");
        assert_eq!(has_warning(&output, warning), !warning.is_empty(), "{:?}", output.problems);
        assert_eq!(output.gateways.host_ports().is_empty(), expected == UNAVAILABLE, "{listener}");
    }
    for text in ["0", "2-1", "http", "80=", "65536"] {
        assert!(AllowedPorts::parse(text).is_err(), "{text}");
    }
}

#[test]
fn node_port_range_refuses_only_new_listeners() {
    let mut holder = with_listener("holder", "protocol: TCP, port: 9000");
    holder.1["status"] = status(&run(std::slice::from_ref(&holder)), "holder").clone();
    let new = with_listener("new", "protocol: TCP, port: 9001");
    let objects = [holder, new, with_listener("outside", "protocol: TCP, port: 30000")];
    let output = run_with(&objects, |it| it.node_ports = Some(9_000..=9_010));
    for (name, expected) in [("holder", ""), ("new", UNAVAILABLE), ("outside", "")] {
        assert_eq!(listener_problems(&output, name), expected, "{name}");
    }
}

#[test]
fn edited_older_gateway_does_not_take_a_port() {
    let mut holder = with_listener("shop/holder", "protocol: TCP, port: 9000");
    holder.1["status"] = status(&run(std::slice::from_ref(&holder)), "holder").clone();
    let output = run(&[with_listener("old", "protocol: HTTP, port: 9000"), holder]);
    assert_eq!(listener_problems(&output, "holder"), "");
    assert_eq!(listener_problems(&output, "old"), UNAVAILABLE);
    let scopes = Vec::from_iter(output.gateways.ports.iter().map(|it| &it.scope.addresses));
    assert_eq!(format!("{scopes:?}"), "[{192.0.2.70}, {}]", "the virtual IP, and all addresses");
}

#[test]
fn oldest_route_gets_the_port_and_needs_a_grant_for_another_namespace() {
    for (resource, protocol) in [("tcproutes", "TCP"), ("udproutes", "UDP")] {
        for (backend, expected, service) in [
            ("name: a", "", "a"),
            ("name: missing", "ResolvedRefs=False/BackendNotFound", ""),
            ("name: a, namespace: shop", "ResolvedRefs=False/RefNotPermitted", ""),
        ] {
            let spec = |backend: &str| {
                format!(
                    "parentRefs: [{{name: g}}], rules: [{{backendRefs: [{{{backend}, port: 80}}]}}]"
                )
            };
            let output = run(&[
                with_listener("g", &format!("protocol: {protocol}, port: 9000")),
                object(resource, "older", &spec(backend)),
                object(resource, "newer", &spec("name: b")),
                object("httproutes", "web", &spec("name: b")),
            ]);
            assert_eq!(route_problems(&output, "older"), expected);
            assert_eq!(route_problems(&output, "newer"), "");
            assert_eq!(route_problems(&output, "web"), "Accepted=False/NotAllowedByListeners");
            assert_eq!(status(&output, "g")["listeners"][0]["attachedRoutes"], 2);
            let PortAction::Forward { source, backends } = &output.gateways.ports[0].action else {
                panic!()
            };
            assert_eq!(crate::fairness::tenant_of(source), "default");
            assert_eq!(service_of(&backends[0].endpoints), service);
        }
    }
}

#[test]
fn edited_older_route_does_not_take_the_listener_of_another_namespace() {
    let listener = "protocol: TCP, port: 9000, allowedRoutes: {namespaces: {from: All}}";
    let spec = "parentRefs: [{name: g, namespace: default}], rules: [{backendRefs: [{name: a, port: 80}]}]";
    let mut current = Value::Null;
    for (names, expected) in [
        (&["shop/holder"][..], "shop/holder"),
        (&["old", "shop/holder", "shop/newer"][..], "shop/holder"),
        (&["old", "shop/newer"][..], "shop/newer"),
        (&["old"][..], "default/old"),
    ] {
        let mut objects = vec![with_listener("g", listener)];
        objects[0].1["status"] = current;
        objects.extend(names.iter().map(|it| object("tcproutes", it, spec)));
        let output = run(&objects);
        let PortAction::Forward { source, .. } = &output.gateways.ports[0].action else { panic!() };
        assert_eq!(*source, format!("tcproute {expected}"));
        current = status(&output, "g").clone();
    }
}

#[test]
fn other_ports_and_limited_gateways_share_no_routes_or_certificates() {
    let rules = format!("rules: [{{{TO_A}}}]");
    let output = run(&[gateway(&HTTPS.replace("443", "9000"), ""), route("r", &rules)]);
    assert!(output.routes.is_empty() && output.certificates.is_empty());
    let set = &output.named_sets["default/g:9000"];
    assert_eq!((set.routes.len(), set.certificates.len()), (1, 1));

    let output = run(&[gateway(HTTPS, "addresses: [{value: 192.0.2.1}]"), route("r", &rules)]);
    assert!(output.certificates.is_empty());
    assert_eq!(output.named_sets["default/g:certificates"].certificates.len(), 1);
    assert_eq!(route_request(&output, "GET https://a.test/"), "404");
}

#[test]
fn gateway_gets_its_own_address_by_default_unless_it_is_already_shared() {
    let internal = "infrastructure: {annotations: {example.com/load-balancer-internal: 'true'}}";
    let served = json!({"listeners": [{"name": "l"}]});
    let recorded = json!({"listeners": [{"name": "l"}], "conditions": [{"type": "kactor.dev/DedicatedAddress"}]});
    for (fields, current, is_dedicated) in [
        ("", &Value::Null, true),
        ("", &served, false),
        ("", &recorded, true),
        (internal, &served, true),
        ("addresses: [{value: 192.0.2.72}]", &served, true),
        ("addresses: [{value: 192.0.2.70}]", &Value::Null, false),
        ("addresses: [{value: 192.0.2.1}]", &Value::Null, false),
    ] {
        let class = object("gatewayclasses", "c", &format!("controllerName: {CONTROLLER}"));
        let mut gateway =
            gateway(&format!("{HTTP}, {{name: ssh, protocol: TCP, port: 22}}"), fields);
        gateway.1["status"] = current.clone();
        let output = run(&[class, gateway, route("r", &format!("rules: [{{{TO_A}}}]"))]);
        assert_eq!(output.routes.is_empty(), is_dedicated, "{fields} {current}");
        // The Service forwards the port, so it is not needed on the hosts.
        let request = output.dedicated.values().find_map(|it| it.request.as_ref());
        assert_eq!(request.is_some_and(|it| it.ports.contains(&22)), is_dedicated);
        assert!(output.gateways.host_ports().is_empty());
    }
}

#[test]
fn gateway_that_leaves_the_shared_addresses_gets_a_warning() {
    for (annotation, has_moved) in [("example.com/internal", true), ("example.com/team", false)] {
        let mut gateway =
            gateway(HTTP, &format!("infrastructure: {{annotations: {{{annotation}: a}}}}"));
        gateway.1["status"] = json!({"addresses": [{"value": "192.0.2.1"}]});
        assert_eq!(has_warning(&run(&[gateway]), "no longer served at 192.0.2.1"), has_moved);
    }
}
