//! Tests of the matches, filters and timeouts of HTTPRoutes and GRPCRoutes.

use std::time::Duration;

use http::StatusCode;

use super::*;

/// Formats a list of rules, given each rule's matches and backend Service.
fn rules(rules: &[(&str, &str)]) -> String {
    let rule = |(matches, service): &(&str, &str)| {
        format!("{{matches: [{matches}], backendRefs: [{{name: {service}, port: 80}}]}}")
    };
    format!("rules: [{}]", rules.iter().map(rule).collect::<Vec<_>>().join(", "))
}

#[test]
fn most_specific_match_wins_across_rules_and_routes() {
    let older = rules(&[
        ("{path: {value: /shop}}", "a"),
        ("{path: {value: /shop}}", "x"),
        ("{path: {value: /shop/cart/}}, {path: {type: Exact, value: /basket}}", "b"),
        ("{path: {value: /shop}, queryParams: [{name: tier, value: gold}]}", "c"),
        ("{path: {type: RegularExpression, value: '/item/[0-9]+'}}", "d"),
    ]);
    let newer = rules(&[
        ("{path: {value: /shop}}", "x"),
        ("{path: {type: Exact, value: /shop/cart}}", "e"),
        (
            "{path: {value: /shop}, headers: [{name: Tier, value: gold}, {name: tier, value: z}]}",
            "f",
        ),
        (
            "{path: {value: /shop}, headers: [{name: tier, value: gold}, {name: v, value: new}]}",
            "g",
        ),
        ("{path: {value: /shop}, method: POST}", "h"),
        ("{headers: [{name: v, type: RegularExpression, value: 'beta.'}]}", "i"),
    ]);
    let for_host = format!("hostnames: [own.test], {}", rules(&[("{path: {value: /shop}}", "j")]));
    let output =
        run(&[gateway(HTTP, ""), route("r2", &older), route("r1", &newer), route("r3", &for_host)]);
    for (request, expected) in [
        ("GET http://a.test/shop", "a"),
        ("GET http://a.test/shop/", "a"),
        ("GET http://a.test/shopping", "404"),
        ("GET http://a.test/Shop", "404"),
        ("GET http://a.test/shop/cart/1 tier:gold", "b"),
        ("GET http://a.test/basket", "b"),
        ("GET http://a.test/basket/", "404"),
        ("GET http://a.test/shop?tier=gold", "c"),
        ("GET http://a.test/item/12", "d"),
        ("GET http://a.test/item/12/x", "404"),
        ("GET http://a.test/shop/cart", "e"),
        ("GET http://a.test/shop?tier=gold tier:gold", "f"),
        ("GET http://a.test/shop tier:Gold", "a"),
        ("GET http://a.test/shop tier:gold v:new", "g"),
        ("POST http://a.test/shop tier:gold v:new", "h"),
        ("GET http://a.test/ v:beta1", "i"),
        ("GET http://own.test/shop/cart", "j"),
        ("GET http://own.test/basket", "b"),
    ] {
        assert_eq!(route_request(&output, request), expected, "{request}");
    }
}

#[test]
fn grpc_route_matches_service_method_and_metadata() {
    let rules = rules(&[
        ("{method: {service: shop.Cart}}", "a"),
        ("{method: {service: shop.Cart, method: Add}}", "b"),
        ("{method: {method: Add}}", "c"),
        ("{method: {type: RegularExpression, service: 'bank.*', method: '^(Get|List)$'}}", "d"),
        ("{headers: [{name: tier, value: gold}]}", "e"),
        ("{method: {service: shop.Gone}}", "missing"),
    ]);
    let spec = format!("parentRefs: [{{name: g}}], {rules}");
    let output = run(&[gateway(HTTP, ""), object("grpcroutes", "r", &spec)]);
    for (call, expected) in [
        ("shop.Cart/Remove", "a"),
        ("shop.Cart/Add", "b"),
        ("shop.Carts/Add", "c"),
        ("bank.Account/List", "d"),
        ("bank.Account/Lists", "404"),
        ("shop.Other/Get tier:gold", "e"),
        ("shop.Gone/Get", "503"),
    ] {
        assert_eq!(
            route_request(&output, &format!("POST http://a.test/{call}")),
            expected,
            "{call}"
        );
    }
    assert_eq!(output.routes[0].1.backends[0].protocol, BackendProtocol::Http2);
}

#[test]
fn rule_without_a_usable_backend_gets_a_500() {
    for rule in ["", "backendRefs: []", "backendRefs: [{name: a, port: 80, weight: 0}]"] {
        let output = run(&[gateway(HTTP, ""), route("r", &format!("rules: [{{{rule}}}]"))]);
        assert_eq!(route_problems(&output, "r"), "");
        assert_eq!(route_request(&output, "GET http://a.test/"), "500", "{rule}");
    }
}

#[test]
fn filters_timeouts_and_weights_reach_the_route() {
    let compile = |rule: &str| {
        let output = run(&[gateway(HTTP, ""), route("r", &format!("rules: [{{{rule}}}]"))]);
        assert_eq!(output.problems, [], "{rule}");
        find(&output, "GET http://a.test/").unwrap()
    };
    let modifier = "{type: RequestHeaderModifier, requestHeaderModifier:
        {set: [{name: X-Set, value: new}], add: [{name: X-Add, value: new}], remove: [X-Remove]}}";
    let route = compile(&format!(
        "filters: [{modifier}], timeouts: {{request: 1m30s, backendRequest: 0s}},
        backendRefs: [{{name: a, port: 80, weight: 7}}, {{name: b, port: 80, filters: [{modifier}]}}]"
    ));
    let mut headers = HeaderMap::new();
    for name in ["x-set", "x-add", "x-remove"] {
        headers.insert(name, "old".parse().unwrap());
    }
    route.request_headers.apply(&mut headers);
    assert_eq!(format!("{headers:?}"), r#"{"x-set": "new", "x-add": "old", "x-add": "new"}"#);
    assert_eq!(route.backends[1].request_headers, route.request_headers);
    assert_eq!([route.backends[0].weight, route.backends[1].weight], [7, 1]);
    assert_eq!(route.timeouts.request, Some(Duration::from_secs(90)));
    assert_eq!(route.timeouts.backend_request, None);

    for (code, expected) in
        [("", StatusCode::FOUND), ("statusCode: 301", StatusCode::MOVED_PERMANENTLY)]
    {
        let route = compile(&format!(
            "filters: [{{type: RequestRedirect, requestRedirect: {{hostname: b.test, {code}}}}}]"
        ));
        let redirect = route.redirect.unwrap();
        assert_eq!((redirect.host.as_deref(), redirect.code), (Some("b.test"), expected));
        assert_eq!(route.fixed_status, None);
    }
    for (share, expected) in [
        ("", (100, 100)),
        ("percent: 5", (5, 100)),
        ("fraction: {numerator: 1, denominator: 3}", (1, 3)),
    ] {
        let route = compile(&format!(
            "{TO_A}, filters: [{{type: RequestMirror, requestMirror: {{backendRef: {{name: m, port: 80}}, {share}}}}}]"
        ));
        assert_eq!((route.mirrors[0].numerator, route.mirrors[0].denominator), expected);
        assert_eq!(service_of(&route.mirrors[0].backend.endpoints), "m");
    }
}

#[test]
fn unsupported_restriction_fails_closed_and_other_fields_are_named() {
    let admin = "matches: [{path: {value: /admin}}]";
    let remove_content_length =
        "{type: RequestHeaderModifier, requestHeaderModifier: {remove: [Content-Length]}}";
    for (fields, warning, response) in [
        (format!("{admin}, {TO_A}, filters: [{{type: ExternalAuth}}]"), "\"ExternalAuth\"", "500"),
        (format!("{admin}, {TO_A}, filters: [{{type: ExtensionRef}}]"), "\"ExtensionRef\"", "500"),
        (format!("{admin}, {TO_A}, filters: [{remove_content_length}]"), "content-length", "500"),
        (format!("{admin}, {TO_A}, timeouts: {{request: soon}}"), "invalid timeout", "500"),
        (
            format!("{admin}, backendRefs: [{{name: a, port: 80, filters: [{{type: CORS}}]}}]"),
            "backend filter type \"CORS\"",
            "500",
        ),
        (
            format!("{TO_A}, matches: [{{path: {{value: /admin}}, sources: [10.0.0.0/8]}}]"),
            "spec.rules[0].matches[0].sources",
            "500",
        ),
        (format!("{admin}, {TO_A}, retry: {{attempts: 2}}"), "field spec.rules[0].retry", "a"),
        (format!("{admin}, {TO_A}, sessionPersistence: {{}}"), "rules[0].sessionPersistence", "a"),
    ] {
        for (others, problem) in [
            ("", "Accepted=False/UnsupportedValue"),
            ("{backendRefs: [{name: b, port: 80}]}", "PartiallyInvalid=True/UnsupportedValue"),
        ] {
            let output =
                run(&[gateway(HTTP, ""), route("r", &format!("rules: [{{{fields}}}, {others}]"))]);
            assert_eq!(route_request(&output, "GET http://a.test/admin"), response, "{fields}");
            assert_eq!(route_problems(&output, "r"), if response == "500" { problem } else { "" });
            assert!(has_warning(&output, warning), "{:?}", output.problems);
        }
    }
}
