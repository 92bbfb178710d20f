//! Tests of the status of GatewayClasses, Gateways and listeners.

use super::*;

const INVALID: &str = "Programmed=False/Invalid";

#[test]
fn listener_reports_why_it_is_not_served() {
    let https = |tls: &str| format!("protocol: HTTPS, port: 443, tls: {{{tls}}}");
    let certificate = |it: &str| https(&format!("certificateRefs: [{{{it}}}]"));
    let kinds = |it: &str| format!("protocol: HTTP, port: 80, allowedRoutes: {{kinds: [{it}]}}");
    let rejected = |reason: &str| format!("Accepted=False/{reason} {INVALID}");
    let unresolved = |reason: &str| format!("{INVALID} ResolvedRefs=False/{reason}");
    let both = "HTTPRoute GRPCRoute";
    for (listener, expected, expected_kinds, n_attached, response) in [
        ("protocol: HTTP, port: 80".to_owned(), String::new(), both, 1, "a"),
        ("protocol: HTTP, port: 8000".to_owned(), String::new(), both, 1, "a"),
        (certificate("name: cert"), String::new(), both, 1, "a"),
        ("protocol: HTTP, port: 81".to_owned(), rejected("PortUnavailable"), both, 1, "404"),
        ("protocol: SCTP, port: 80".to_owned(), rejected("UnsupportedProtocol"), "", 0, "404"),
        ("protocol: TLS, port: 443".to_owned(), rejected("UnsupportedValue"), "", 0, "404"),
        (
            "protocol: TLS, port: 443, tls: {mode: Passthrough}".to_owned(),
            String::new(),
            "TLSRoute",
            0,
            "404",
        ),
        (kinds("{kind: GRPCRoute}"), String::new(), "GRPCRoute", 0, "404"),
        (kinds("{kind: TLSRoute}"), unresolved("InvalidRouteKinds"), "", 0, "404"),
        (kinds("{kind: HTTPRoute, group: other}"), unresolved("InvalidRouteKinds"), "", 0, "404"),
        (
            kinds("{kind: Other}, {kind: HTTPRoute}"),
            "ResolvedRefs=False/InvalidRouteKinds".to_owned(),
            "HTTPRoute",
            1,
            "a",
        ),
        (https(""), unresolved("InvalidCertificateRef"), both, 1, "404"),
        (certificate("name: missing"), unresolved("InvalidCertificateRef"), both, 1, "404"),
        (certificate("name: malformed"), unresolved("InvalidCertificateRef"), both, 1, "404"),
        (certificate("name: cert, kind: Pod"), unresolved("InvalidCertificateRef"), both, 1, "404"),
        (certificate("name: cert, group: x"), unresolved("InvalidCertificateRef"), both, 1, "404"),
        (certificate("name: cert, namespace: shop"), unresolved("RefNotPermitted"), both, 1, "404"),
        (https("certificateRefs: [{name: cert}], options: {}"), String::new(), both, 1, "a"),
        (
            https("certificateRefs: [{name: cert}], options: {example.com/min-version: high}"),
            rejected("UnsupportedValue"),
            both,
            1,
            "404",
        ),
        (
            https("certificateRefs: [{name: cert}], frontendValidation: {caCertificateRefs: []}"),
            rejected("UnsupportedValue"),
            both,
            1,
            "404",
        ),
    ] {
        let output = run(&[
            gateway(&format!("{{name: l, {listener}}}"), ""),
            route("r", &format!("rules: [{{{TO_A}}}]")),
        ]);
        let status = &status(&output, "g")["listeners"][0];
        assert_eq!(problems(status), expected, "{listener}");
        let kinds = json::list(status, "/supportedKinds").iter().map(|it| json::text(it, "kind"));
        assert_eq!(kinds.collect::<Vec<_>>().join(" "), expected_kinds, "{listener}");
        assert_eq!(status["attachedRoutes"], n_attached, "{listener}");
        let scheme = if listener.contains("443") { "https" } else { "http" };
        assert_eq!(
            route_request(&output, &format!("GET {scheme}://a.test/")),
            response,
            "{listener}"
        );
        assert_eq!(has_warning(&output, "listener l"), !expected.is_empty(), "{listener}");
    }
}

#[test]
fn gateway_is_accepted_if_its_fields_and_one_listener_are_valid() {
    let udp = "{name: u, protocol: SCTP, port: 80}";
    let rejected = |reason: &str| format!("Accepted=False/{reason} {INVALID}");
    let parameters = "infrastructure: {parametersRef: {kind: Options, name: o}}";
    for (listeners, fields, expected, warning) in [
        (HTTP, "", String::new(), ""),
        (udp, "", rejected("ListenersNotValid"), "not valid: u"),
        (&format!("{HTTP}, {udp}"), "", "Accepted=True/ListenersNotValid".to_owned(), "valid: u"),
        (HTTP, parameters, rejected("InvalidParameters"), "parametersRef"),
        (HTTP, "addresses: [{type: Hostname}]", rejected("UnsupportedAddress"), "addresses[0]"),
        (HTTP, "addresses: [{type: IPAddress}]", String::new(), ""),
        (HTTP, "tls: {frontend: {revoked: [a]}}", rejected("Invalid"), "spec.tls.frontend.revoked"),
        (HTTP, "infrastructure: {labels: {a: b}}", String::new(), "spec.infrastructure.labels"),
        (HTTP, "allowedListeners: {namespaces: {from: All}}", String::new(), ""),
        (HTTP, "allowedListeners: {namespaces: {from: None}}", String::new(), ""),
    ] {
        let output =
            run(&[gateway(listeners, fields), route("r", &format!("rules: [{{{TO_A}}}]"))]);
        assert_eq!(problems(status(&output, "g")), expected, "{fields}");
        assert_eq!(output.routes.is_empty(), expected.contains(INVALID), "{fields}");
        assert_eq!(has_warning(&output, warning), !warning.is_empty(), "{:?}", output.problems);
    }
}

#[test]
fn only_our_classes_get_a_status() {
    let parameters = format!("controllerName: {CONTROLLER}, parametersRef: {{name: o}}");
    let output = run(&[
        object("gatewayclasses", "tuned", &parameters),
        object("gatewayclasses", "foreign", "controllerName: example.com/other"),
        object("gateways", "g", &format!("gatewayClassName: tuned, listeners: [{HTTP}]")),
        object("gateways", "other", &format!("gatewayClassName: foreign, listeners: [{HTTP}]")),
    ]);
    let names: Vec<&str> = output.statuses.iter().map(|it| it.0.name()).collect();
    assert_eq!(names, ["tuned", "c", "g"]);
    assert_eq!(problems(status(&output, "c")), "");
    assert_eq!(problems(status(&output, "tuned")), "Accepted=False/InvalidParameters");
    assert!(problems(status(&output, "g")).starts_with("Accepted=False/InvalidParameters"));
}

#[test]
fn gateway_with_addresses_is_served_only_there() {
    let mut limited = gateway(HTTP, "addresses: [{value: 192.0.2.1}]");
    let rules = format!("rules: [{{{TO_A}}}]");
    let output = run(&[limited.clone(), route("r", &rules)]);
    assert_eq!(problems(status(&output, "g")), "Programmed=False/AddressNotUsable");
    assert_eq!(output.routes[0].1.local_addresses, BTreeSet::from([[192, 0, 2, 1].into()]));

    let output = run(&[gateway(HTTP, "addresses: [{value: 192.0.2.70}]"), route("r", &rules)]);
    assert_eq!(output.routes[0].1.local_addresses, BTreeSet::from([[192, 0, 2, 70].into()]));
    assert!(output.gateways.uses_virtual_ip);

    limited.1["status"] = json!({"addresses": [{"value": "192.0.2.1"}]});
    let output = run(&[
        limited,
        object("gateways", "open", &format!("gatewayClassName: c, listeners: [{HTTP}]")),
        object("httproutes", "r", &format!("parentRefs: [{{name: g}}, {{name: open}}], {rules}")),
    ]);
    assert_eq!(problems(status(&output, "g")), "");
    let [(_, route)] = output.routes.as_slice() else { panic!("{:?}", output.routes) };
    assert!(route.local_addresses.is_empty(), "the second Gateway is served at all addresses");
}

#[test]
fn https_and_tls_listeners_conflict_on_the_same_hostname() {
    let passthrough = "name: p, protocol: TLS, port: 443, tls: {mode: Passthrough}";
    let conflict =
        format!("Accepted=False/ProtocolConflict {INVALID} Conflicted=True/ProtocolConflict");
    for (hostname, expected) in [("", conflict.as_str()), ("hostname: a.test", "")] {
        let output = run(&[gateway(&format!("{HTTPS}, {{{passthrough}, {hostname}}}"), "")]);
        for listener in json::list(status(&output, "g"), "/listeners") {
            assert_eq!(problems(listener), expected);
        }
    }
}

#[test]
fn dedicated_gateway_is_served_only_at_the_address_of_its_service() {
    let other_address = "addresses: [{value: 192.0.2.72}]";
    for (mode, uid, fields, expected) in [
        ("dedicated", "assigned", "", ""),
        ("dedicated", "pending", "", "Programmed=False/AddressNotAssigned"),
        ("dedicated", "assigned", other_address, "Programmed=False/AddressNotUsable"),
        ("own", "pending", "", "Accepted=False/InvalidParameters Programmed=False/Invalid"),
    ] {
        let mut class = object("gatewayclasses", "c", &format!("controllerName: {CONTROLLER}"));
        class.1["metadata"]["annotations"] = json!({"kactor.dev/addresses": mode});
        let mut gateway = gateway(HTTPS, fields);
        gateway.1["metadata"]["uid"] = json!(uid);
        let output = run(&[class, gateway, route("r", &format!("rules: [{{{TO_A}}}]"))]);
        assert_eq!(problems(status(&output, "g")), expected, "{mode} {uid} {fields}");
        assert!(output.routes.is_empty() && output.certificates.is_empty());
        let listed = &status(&output, "g")["addresses"][0]["value"];
        assert_eq!(listed == "192.0.2.71", expected.is_empty(), "{listed}");
        let config = &output.dedicated.values().next().unwrap().config;
        let n_served = usize::from(mode == "dedicated");
        assert_eq!((config.routes.len(), config.certificates.len()), (n_served, n_served));
    }
}

#[test]
fn dedicated_gateway_is_not_programmed_if_the_proxy_listens_only_on_loopback() {
    for (mode, expected) in [("dedicated", "Programmed=False/AddressNotUsable"), ("shared", "")] {
        let mut class = object("gatewayclasses", "c", &format!("controllerName: {CONTROLLER}"));
        class.1["metadata"]["annotations"] = json!({"kactor.dev/addresses": mode});
        let mut gateway = gateway(HTTP, "");
        gateway.1["metadata"]["uid"] = json!("assigned");
        let output = run_with(&[class, gateway], |it| it.is_loopback_only = true);
        assert_eq!(problems(status(&output, "g")), expected, "{mode}");
        assert_eq!(has_warning(&output, "--listen"), !expected.is_empty(), "{mode}");
    }
}
