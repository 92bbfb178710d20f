//! Tests of how routes attach to listeners, and of references across namespaces.
//!
//! `route_request` returns the Service that receives a request, or else the HTTP status code. `TO_A` is a backend
//! reference to the Service `a`.

use super::*;

#[test]
fn route_attaches_if_the_listener_allows_it() {
    let selector =
        |team: &str| format!("from: Selector, selector: {{matchLabels: {{team: {team}}}}}");
    let not_allowed = "Accepted=False/NotAllowedByListeners";
    let no_parent = "Accepted=False/NoMatchingParent";
    for (namespaces, name, parent, expected) in [
        ("", "r", "", ""),
        ("", "r", "sectionName: l, port: 80", ""),
        ("", "r", "sectionName: other", no_parent),
        ("", "r", "sectionName: l, port: 81", no_parent),
        ("", "shop/r", "namespace: default", not_allowed),
        ("from: All", "shop/r", "namespace: default", ""),
        (&selector("shop"), "shop/r", "namespace: default", ""),
        (&selector("other"), "shop/r", "namespace: default", not_allowed),
        (&selector("shop"), "r", "", not_allowed),
    ] {
        let allowed = format!("allowedRoutes: {{namespaces: {{{namespaces}}}}}");
        let spec = format!("parentRefs: [{{name: g, {parent}}}], rules: [{{{TO_A}}}]");
        let output = run(&[
            gateway(&format!("{{name: l, protocol: HTTP, port: 80, {allowed}}}"), ""),
            object("httproutes", name, &spec),
        ]);
        assert_eq!(route_problems(&output, "r"), expected, "{namespaces} {name} {parent}");
        let n_attached = usize::from(expected.is_empty());
        assert_eq!(status(&output, "g")["listeners"][0]["attachedRoutes"], n_attached);
        assert_eq!(output.routes.len(), n_attached);
    }
}

#[test]
fn route_counts_once_and_keeps_the_status_of_other_controllers() {
    let parents =
        "parentRefs: [{name: g}, {name: g, port: 80}, {name: g, kind: Service, group: ''}]";
    let mut route = object("httproutes", "r", &format!("{parents}, rules: [{{{TO_A}}}]"));
    let output = run(&[gateway(HTTP, ""), route.clone()]);
    assert_eq!(status(&output, "g")["listeners"][0]["attachedRoutes"], 1);
    let mut entries = json::list(status(&output, "r"), "/parents").to_vec();
    assert_eq!(entries.len(), 2);
    entries.push(json!({"controllerName": "example.com/other"}));
    route.1["status"] = json!({"parents": entries});
    assert_eq!(*status(&run(&[gateway(HTTP, ""), route.clone()]), "r"), route.1["status"]);
}

#[test]
fn route_is_served_for_the_intersection_of_hostnames() {
    for (listener, hostnames, served, not_served) in [
        ("", "a.test, b.test", "b.test", "c.test"),
        ("a.test", "", "a.test", "b.test"),
        ("a.test", "'*.test', b.test", "a.test", "b.test"),
        ("*.a.test", "a.test, x.y.a.test", "x.y.a.test", "a.test"),
        ("*.a.test", "'*.a.test'", "x.y.a.test", "a.test"),
        ("*.a.test", "'*.test'", "x.a.test", "x.b.test"),
        ("*.test", "'*.a.test'", "x.a.test", "xa.test"),
        ("*.a.test", "a.test, b.test", "", "a.test"),
    ] {
        let output = run(&[
            gateway(&format!("{{name: l, protocol: HTTP, port: 80, hostname: '{listener}'}}"), ""),
            route("r", &format!("hostnames: [{hostnames}], rules: [{{{TO_A}}}]")),
        ]);
        assert_eq!(
            route_request(&output, &format!("GET http://{not_served}/")),
            "404",
            "{hostnames}"
        );
        match served {
            "" => assert!(route_problems(&output, "r").ends_with("NoMatchingListenerHostname")),
            _ => assert_eq!(
                route_request(&output, &format!("GET http://{served}/")),
                "a",
                "{hostnames}"
            ),
        }
    }
}

#[test]
fn most_specific_listener_gets_all_requests_for_its_hostname() {
    let listeners = "{name: a, protocol: HTTP, port: 80},
        {name: b, protocol: HTTP, port: 80, hostname: '*.test'},
        {name: c, protocol: HTTP, port: 80, hostname: c.test}";
    for hostnames in ["", "other.example, '*.test', c.test"] {
        let mut objects = vec![gateway(listeners, "")];
        objects.extend(["a", "b", "c"].map(|it| {
            let spec = format!(
                "parentRefs: [{{name: g, sectionName: {it}}}], hostnames: [{hostnames}],
                rules: [{{matches: [{{path: {{value: /{it}}}}}], backendRefs: [{{name: {it}, port: 80}}]}}]"
            );
            object("httproutes", &format!("r{it}"), &spec)
        }));
        let output = run(&objects);
        for (host, expected) in
            [("other.example", "a 404 404"), ("x.test", "404 b 404"), ("c.test", "404 404 c")]
        {
            let responses = ["a", "b", "c"]
                .map(|it| route_request(&output, &format!("GET http://{host}/{it}")));
            assert_eq!(responses.join(" "), expected, "{host} with {hostnames:?}");
        }
    }
}

#[test]
fn invalid_backend_gets_a_500_and_leaves_other_rules_served() {
    for (reference, reason) in [
        ("name: missing", "BackendNotFound"),
        ("name: b, kind: Bucket, group: example.com", "InvalidKind"),
        ("name: b, namespace: shop", "RefNotPermitted"),
    ] {
        let rules = format!(
            "rules: [{{matches: [{{path: {{value: /b}}}}], backendRefs: [{{{reference}, port: 80}}]}}, {{{TO_A}}}]"
        );
        let output = run(&[gateway(HTTP, ""), route("r", &rules)]);
        assert_eq!(route_problems(&output, "r"), format!("ResolvedRefs=False/{reason}"));
        let responses =
            ["b", "a"].map(|it| route_request(&output, &format!("GET http://a.test/{it}")));
        assert_eq!(responses, ["500", "a"]);
    }
}

#[test]
fn grant_must_match_in_every_field() {
    let listener = HTTPS.replace("name: cert", "name: cert, namespace: shop");
    let rules = "rules: [{backendRefs: [{name: b, namespace: shop, port: 80}]}]";
    for (from_kind, to_kind, to_name) in
        [("Gateway", "Secret", "cert"), ("HTTPRoute", "Service", "b")]
    {
        for (pointer, value, is_granted) in [
            ("/spec/to/0/name", json!(to_name), true),
            ("/spec/to/0/name", Value::Null, true),
            ("/spec/to/0/name", json!("other"), false),
            ("/spec/to/0/kind", json!("ConfigMap"), false),
            ("/spec/to/0/group", json!("other"), false),
            ("/spec/from/0/kind", json!("GRPCRoute"), false),
            ("/spec/from/0/group", json!("other"), false),
            ("/spec/from/0/namespace", json!("other"), false),
            ("/metadata/namespace", json!("default"), false),
        ] {
            let spec = format!(
                "from: [{{group: {GROUP}, kind: {from_kind}, namespace: default}}],
                to: [{{group: '', kind: {to_kind}, name: {to_name}}}]"
            );
            let mut grant = object("referencegrants", "shop/grant", &spec);
            *grant.1.pointer_mut(pointer).unwrap() = value;
            let output = run(&[gateway(&listener, ""), route("r", rules), grant]);
            let problems = match from_kind {
                "Gateway" => problems(&status(&output, "g")["listeners"][0]),
                _ => route_problems(&output, "r"),
            };
            assert_eq!(problems.is_empty(), is_granted, "{from_kind} {pointer}: {problems}");
            let is_read = output.data_keys.iter().any(|it| it.namespace() == "shop");
            assert_eq!(is_read, is_granted && from_kind == "Gateway", "{from_kind} {pointer}");
        }
    }
}

#[test]
fn older_grpc_route_does_not_keep_out_the_http_routes_of_another_namespace() {
    let listener = "{name: l, protocol: HTTP, port: 80, allowedRoutes: {namespaces: {from: All}}}";
    let output = run(&[
        gateway(listener, ""),
        object("grpcroutes", "shop/older", "parentRefs: [{name: g, namespace: default}]"),
        route("younger", &format!("hostnames: [a.test], rules: [{{{TO_A}}}]")),
    ]);
    assert_eq!(status(&output, "g")["listeners"][0]["attachedRoutes"], 2);
    assert_eq!(route_problems(&output, "younger"), "");
}

#[test]
fn older_of_an_http_and_a_grpc_route_keeps_their_common_hostname() {
    let conflict = "Accepted=False/HostnameConflict";
    for (older, younger, hostnames, expected) in [
        ("httproutes", "grpcroutes", "a.test, b.test", conflict),
        ("grpcroutes", "httproutes", "'*.test'", conflict),
        ("grpcroutes", "httproutes", "", conflict),
        ("httproutes", "grpcroutes", "b.test", ""),
        ("grpcroutes", "grpcroutes", "a.test", ""),
    ] {
        let spec =
            |it| format!("parentRefs: [{{name: g}}], hostnames: [{it}], rules: [{{{TO_A}}}]");
        let output = run(&[
            gateway(HTTP, ""),
            object(older, "older", &spec("a.test")),
            object(younger, "younger", &spec(hostnames)),
        ]);
        assert_eq!(route_problems(&output, "older"), "");
        assert_eq!(route_problems(&output, "younger"), expected, "{younger} {hostnames}");
        assert_eq!(output.routes.len(), if expected.is_empty() { 2 } else { 1 });
    }
}
