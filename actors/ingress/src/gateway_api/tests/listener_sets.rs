//! Tests of ListenerSets.

use super::*;

const ALLOW_ALL: &str = "allowedListeners: {namespaces: {from: All}}";
const NOT_VALID: &str = "Accepted=False/ListenersNotValid Programmed=False/ListenersNotValid";

fn set(name: &str, listener: &str) -> (&'static str, Value) {
    let spec = format!("parentRef: {{name: g, namespace: default}}, listeners: [{listener}]");
    object("listenersets", name, &spec)
}

fn for_host(host: &str) -> String {
    format!("{{name: l, protocol: HTTP, port: 80, hostname: {host}}}")
}

#[test]
fn set_serves_its_routes_if_the_gateway_allows_its_namespace() {
    let not_allowed = "Accepted=False/NotAllowed Programmed=False/NotAllowed";
    let selector =
        "allowedListeners: {namespaces: {from: Selector, selector: {matchLabels: {team: shop}}}}";
    for (fields, expected) in [
        ("", not_allowed),
        ("allowedListeners: {namespaces: {from: Same}}", not_allowed),
        (selector, ""),
        (ALLOW_ALL, ""),
    ] {
        let spec = format!("parentRefs: [{{name: s, kind: ListenerSet}}], rules: [{{{TO_A}}}]");
        let output = run(&[
            gateway(&for_host("g.test"), fields),
            set("shop/s", &for_host("s.test")),
            object("httproutes", "shop/r", &spec),
            route("other", "rules: [{backendRefs: [{name: b, port: 80}]}]"),
        ]);
        assert_eq!(problems(status(&output, "s")), expected, "{fields}");
        assert_eq!(status(&output, "g")["attachedListenerSets"], usize::from(expected.is_empty()));
        assert_eq!(json::list(status(&output, "g"), "/listeners").len(), 1);
        let responses =
            ["g", "s"].map(|it| route_request(&output, &format!("GET http://{it}.test/")));
        assert_eq!(responses, ["b", if expected.is_empty() { "a" } else { "404" }], "{fields}");
    }
}

#[test]
fn gateway_and_older_sets_win_conflicts() {
    let tcp = "{name: l, protocol: TCP, port: 9000}";
    let http = "{name: l, protocol: HTTP, port: 9000}";
    for (own, older, newer, reason) in [
        (for_host("a.test"), for_host("b.test"), for_host("a.test"), "HostnameConflict"),
        (for_host("a.test"), for_host("b.test"), for_host("b.test"), "HostnameConflict"),
        (HTTP.to_owned(), http.to_owned(), tcp.to_owned(), "ProtocolConflict"),
    ] {
        let output = run(&[gateway(&own, ALLOW_ALL), set("older", &older), set("newer", &newer)]);
        assert_eq!(
            ["g", "older", "newer"].map(|it| problems(status(&output, it))),
            ["", "", NOT_VALID]
        );
        let expected =
            format!("Accepted=False/{reason} Programmed=False/{reason} Conflicted=True/{reason}");
        assert_eq!(problems(&status(&output, "newer")["listeners"][0]), expected);
    }
}

#[test]
fn listener_that_loses_to_the_gateway_leaves_the_rest_of_its_set_alone() {
    let (http, tcp) = (
        "{name: h, protocol: HTTP, port: 9000, hostname: s.test}",
        "{name: t, protocol: TCP, port: 9000}",
    );
    for (listeners, expected) in
        [(format!("{http}, {tcp}"), [true, false]), (format!("{tcp}, {http}"), [false, true])]
    {
        let output =
            run(&[gateway(&http.replace("s.test", "g.test"), ALLOW_ALL), set("s", &listeners)]);
        let statuses = json::list(status(&output, "s"), "/listeners");
        assert_eq!([0, 1].map(|it| problems(&statuses[it]).is_empty()), expected, "{listeners}");
        assert_eq!(status(&output, "g")["attachedListenerSets"], 1);
    }
}

#[test]
fn set_does_not_inherit_the_grants_of_its_gateway() {
    for (kind, expected) in [("ListenerSet", ""), ("Gateway", NOT_VALID)] {
        let grant = format!(
            "from: [{{group: {GROUP}, kind: {kind}, namespace: default}}], to: [{{group: '', kind: Secret}}]"
        );
        let output = run(&[
            gateway(HTTP, ALLOW_ALL),
            set("s", &HTTPS.replace("name: cert", "name: cert, namespace: shop")),
            object("referencegrants", "shop/grant", &grant),
        ]);
        assert_eq!(problems(status(&output, "s")), expected);
        assert_eq!(output.certificates.len(), usize::from(expected.is_empty()));
    }
}

#[test]
fn older_set_does_not_block_a_port_that_it_may_not_use() {
    let tcp = "{name: l, protocol: TCP, port: 9050}";
    let output = run(&[gateway(HTTP, ALLOW_ALL), set("older", tcp), set("shop/newer", tcp)]);
    assert_eq!(["older", "newer"].map(|it| problems(status(&output, it))), [NOT_VALID, ""]);
    assert_eq!(output.gateways.ports.len(), 2, "one port, and its entry for the virtual IP");
}

#[test]
fn edited_older_set_does_not_take_the_port_of_another_namespace() {
    let tcp = "{name: l, protocol: TCP, port: 9000}";
    let http = |host: &str| for_host(host).replace("80", "9000");
    for (before, held) in [(for_host("a.test"), tcp.to_owned()), (http("a.test"), http("b.test"))] {
        let mut objects =
            [gateway(HTTP, ALLOW_ALL), set("older", &before), set("shop/holder", &held)];
        let output = run(&objects);
        objects[1] = set("older", tcp);
        for (index, name) in [(1, "older"), (2, "holder")] {
            objects[index].1["status"] = status(&output, name).clone();
        }
        objects[1].1["metadata"]["generation"] = Value::from(8);
        let output = run(&objects);
        assert_eq!(problems(status(&output, "holder")), "", "{held}");
        assert_eq!(status(&output, "g")["attachedListenerSets"], 1, "{held}");
    }
}
