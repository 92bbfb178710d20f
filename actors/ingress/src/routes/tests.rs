//! Tests of the routing that results from Ingress and Gateway API objects.

use http::{HeaderMap, Method, Uri};
use kactor_cache::fixture;
use kactor_json::json;

use super::*;
use crate::route_table::{RouteRequest, RouteTable};

mod isolation;
mod tenancy;

/// Services: `web` has an HTTP and a gRPC port, the only pod of `draining` is terminating, and `idle` has no pods.
const SERVICES: &str = r#"
svc/web       .spec.ports=[{"name":"http","port":80},{"name":"grpc","port":90,"appProtocol":"kubernetes.io/h2c"}]
slice/web-1   .metadata.labels={"kubernetes.io/service-name":"web"} .ports=[{"name":"http","port":8080},{"name":"grpc","port":9090}] .endpoints=[{"addresses":["10.0.0.2"],"conditions":{"ready":true}},{"addresses":["10.0.0.3"],"conditions":{"ready":false,"serving":true}}]
slice/web-2   .metadata.labels={"kubernetes.io/service-name":"web"} .ports=[{"name":"http","port":8081}] .endpoints=[{"addresses":["10.0.0.1"]},{"addresses":["::ffff:127.0.0.1"]}]
svc/draining      .spec.ports=[{"port":80}]
slice/draining-1  .metadata.labels={"kubernetes.io/service-name":"draining"} .ports=[{"port":8080}] .endpoints=[{"addresses":["10.0.0.4"],"conditions":{"ready":false,"serving":true}}]
svc/idle      .spec.ports=[{"port":80}]
svc/external .spec.type="ExternalName" .spec.ports=[{"port":80}]
svc/host      .spec.ports=[{"port":80}]
slice/host-1  .metadata.labels={"kubernetes.io/service-name":"host"} .ports=[{"port":80}] .endpoints=[{"addresses":["192.0.2.1"]},{"addresses":["192.0.2.2"]}]
pod/on-host   ip=192.0.2.2 .spec.hostNetwork=true
svc/shop/cart .spec.ports=[{"port":80}]
"#;
const PORTS: IngressPorts = IngressPorts { http: 8000, https: 8443 };

fn class(name: &str, controller: &str, is_default: &str) -> Value {
    let annotations = json!({"ingressclass.kubernetes.io/is-default-class": is_default});
    json!({
        "metadata": {"name": name, "annotations": annotations},
        "spec": {"controller": controller},
    })
}

fn build_routing(resources: &[(&'static str, Value)], certificates: &[&str]) -> Routing {
    let cluster = fixture::parse(SERVICES);
    let mut objects = RoutingObjects::default();
    for &(resource, ref items) in resources {
        objects.put(resource, items.as_array().unwrap().clone());
    }
    let certificates = certificates.iter().map(|it| {
        (
            fixture::key_of(&format!("secret/{it}")),
            ReferencedData::with_certificate(&["*.example.com"]),
        )
    });
    build(&RoutingInputs {
        cache: cluster.cache(),
        objects: &objects,
        data: &certificates.collect(),
        open_entrypoints: &BTreeSet::from(Entrypoint::ALL),
        ports: PORTS,
        local_addresses: &BTreeSet::from(["192.0.2.1", "192.0.2.2"].map(|it| it.parse().unwrap())),
        cluster_domain: "cluster.local",
        now: Timestamp::from_seconds(1),
    })
}

/// Returns the endpoints for a request as text, or the status code if there are none.
fn resolve(routing: &Routing, entrypoint: Entrypoint, host: &str, path: &str) -> String {
    let uri: Uri = path.parse().unwrap();
    let (method, headers) = (Method::GET, HeaderMap::new());
    let request = RouteRequest { entrypoint, host, method: &method, uri: &uri, headers: &headers };
    let table = RouteTable::new(routing.config.routes.clone());
    let Some(route) = table.find(&request) else { return "404".to_owned() };
    if let Some(status) = route.fixed_status {
        return status.as_u16().to_string();
    }
    let backend = route.choose(0).unwrap();
    if backend.endpoints.is_empty() {
        return backend.empty_status.as_u16().to_string();
    }
    let addresses: Vec<String> = backend.endpoints.iter().map(ToString::to_string).collect();
    addresses.join(" ")
}

fn namespaced_object(name: &str, spec: Value) -> Value {
    json!({"metadata": {"name": name, "namespace": "default"}, "spec": spec})
}

fn path(path: &str, service: &str, port: Value) -> Value {
    let service = json!({"name": service, "port": port});
    json!({"path": path, "pathType": "Prefix", "backend": {"service": service}})
}

#[test]
fn ingress_routes_to_ready_endpoints() {
    let paths = json!([
        path("/", "web", json!({"name": "http"})),
        path("/grpc", "web", json!({"number": 90})),
        path("/draining", "draining", json!({"number": 80})),
        path("/idle", "idle", json!({"number": 80})),
        path("/port", "web", json!({"number": 81})),
        path("/host", "host", json!({"number": 80})),
        path("/none", "none", json!({"number": 80})),
        path("/name", "external", json!({"number": 80})),
    ]);
    let spec = json!({
        "rules": [{"host": "A.example.com", "http": {"paths": paths}}],
        "tls": [{"secretName": "good"}, {"secretName": "bad", "hosts": ["b.example.com"]}],
    });
    let default_backend =
        json!({"defaultBackend": {"service": {"name": "idle", "port": {"number": 80}}}});
    let routing = build_routing(
        &[
            ("ingressclasses", json!([class("kactor", CONTROLLER, "true")])),
            (
                "ingresses",
                json!([
                    namespaced_object("a", spec),
                    namespaced_object("fallback", default_backend)
                ]),
            ),
        ],
        &["good"],
    );
    for (request_path, expected) in [
        ("/", "10.0.0.1:8081 10.0.0.2:8080"),
        ("/grpc/x", "10.0.0.2:9090"),
        ("/draining", "10.0.0.4:8080"),
        ("/idle", "503"),
        ("/port", "503"),
        ("/host", "192.0.2.2:80"),
        ("/none", "503"),
        ("/name", "503"),
    ] {
        for entrypoint in Entrypoint::ALL {
            assert_eq!(
                resolve(&routing, entrypoint, "a.example.com", request_path),
                expected,
                "{request_path}"
            );
        }
    }
    assert_eq!(resolve(&routing, Entrypoint::Http, "other", "/"), "503", "the default backend");
    let good = BTreeMap::from([("a.example.com".to_owned(), fixture::key_of("secret/good"))]);
    assert_eq!(routing.certificates, good);
    assert_eq!(
        routing.data_keys.len(),
        4,
        "a missing Secret is still watched, as are the settings and the published ports"
    );
    assert!(
        routing.services.contains(&fixture::key_of("svc/none")),
        "a missing Service is still watched"
    );
    let idle = "Service \"idle\" has no ready endpoints; requests get 503";
    assert!(routing.problems.iter().any(|it| it.message == idle), "{:?}", routing.problems);
    let warning =
        routing.problems.iter().rfind(|it| it.severity == EventSeverity::Warning).unwrap();
    assert!(
        warning.reason == "InvalidCertificate" && warning.message.contains("\"bad\""),
        "{warning}"
    );
}

#[test]
fn ingress_cannot_set_catch_all_certificate() {
    for (host, hosts, expected) in [
        (None, json!([]), None),
        (None, json!(["a.example.com"]), Some("a.example.com")),
        (Some("b.example.com"), json!([]), Some("b.example.com")),
    ] {
        let spec =
            json!({"rules": [{"host": host}], "tls": [{"secretName": "good", "hosts": hosts}]});
        let routing = build_routing(
            &[
                ("ingressclasses", json!([class("kactor", CONTROLLER, "true")])),
                ("ingresses", json!([namespaced_object("a", spec)])),
            ],
            &["good"],
        );
        let certificate_hosts: Vec<&str> =
            routing.certificates.keys().map(String::as_str).collect();
        assert_eq!(certificate_hosts, expected.into_iter().collect::<Vec<_>>(), "{host:?}");
        assert_eq!(routing.problems.iter().any(|it| it.reason == "NoHosts"), expected.is_none());
    }
}

#[test]
fn selects_ingress_by_class_or_default() {
    let annotated = json!({"kubernetes.io/ingress.class": "kactor"});
    for (is_default, class_name, annotations, is_ours, reason) in [
        ("true", None, Value::Null, true, "Ready"),
        ("false", None, Value::Null, false, "NoClass"),
        ("false", Some("kactor"), Value::Null, true, "Ready"),
        ("true", Some("nginx"), Value::Null, false, "OtherController"),
        ("true", Some("gone"), Value::Null, false, "NoClass"),
        ("false", None, annotated, true, "Ready"),
    ] {
        let mut object = namespaced_object("a", json!({"ingressClassName": class_name}));
        object["metadata"]["annotations"] = annotations;
        let classes = json!([
            class("kactor", CONTROLLER, is_default),
            class("nginx", "k8s.io/nginx", "false")
        ]);
        let routing =
            build_routing(&[("ingressclasses", classes), ("ingresses", json!([object]))], &[]);
        assert_eq!(routing.served.len(), usize::from(is_ours), "{is_default} {class_name:?}");
        assert_eq!(routing.problems[0].reason, reason);
    }
}

/// Builds a Gateway with an HTTP and an HTTPS listener, and routes with these specs in the namespace `default`.
fn build_gateway_routing(routes: &[Value], grants: Value) -> Routing {
    let listeners = json!([
        {"name": "web", "protocol": "HTTP", "port": 80, "hostname": "*.example.com"},
        {"name": "tls", "protocol": "HTTPS", "port": 8443,
         "tls": {"certificateRefs": [{"name": "good"}]}},
        {"name": "tcp", "protocol": "TCP", "port": 80},
    ]);
    let class = json!({"metadata": {"name": "kactor"}, "spec": {"controllerName": CONTROLLER}});
    let spec = json!({"gatewayClassName": "kactor", "listeners": listeners});
    let routes = routes
        .iter()
        .enumerate()
        .map(|(index, it)| namespaced_object(&format!("r{index}"), it.clone()));
    build_routing(
        &[
            ("gatewayclasses", json!([class])),
            ("gateways", json!([namespaced_object("gate", spec)])),
            ("httproutes", routes.collect()),
            ("referencegrants", grants),
        ],
        &["good"],
    )
}

fn condition<'a>(conditions: &'a Value, kind: &str) -> (&'a str, &'a str) {
    let conditions = conditions.as_array().unwrap();
    let condition = conditions.iter().find(|it| it["type"] == kind).unwrap();
    (condition["status"].as_str().unwrap(), condition["reason"].as_str().unwrap())
}

/// Returns the Accepted and ResolvedRefs conditions of a route's only parent.
fn route_conditions<'a>(routing: &'a Routing, route: &str) -> [(&'a str, &'a str); 2] {
    let update = routing.statuses.iter().find(|it| it.key.name() == route).unwrap();
    let conditions = &update.status["parents"][0]["conditions"];
    [condition(conditions, "Accepted"), condition(conditions, "ResolvedRefs")]
}

#[test]
fn routes_attach_to_matching_listeners() {
    let rules_for = |service: &str| json!([{"backendRefs": [{"name": service, "port": 80}]}]);
    let parent_refs = |section: Value| json!([{"name": "gate", "sectionName": section}]);
    let routing = build_gateway_routing(
        &[
            json!({"parentRefs": parent_refs(Value::Null), "hostnames": ["a.example.com"], "rules": rules_for("web")}),
            json!({"parentRefs": parent_refs("web".into()), "rules": rules_for("idle")}),
            json!({"parentRefs": parent_refs("web".into()), "hostnames": ["example.org"], "rules": rules_for("web")}),
            json!({"parentRefs": parent_refs("none".into()), "rules": rules_for("web")}),
            json!({"parentRefs": parent_refs("tls".into()), "hostnames": ["c.org"], "rules": rules_for("none")}),
        ],
        json!([]),
    );
    for (entrypoint, host, expected) in [
        (Entrypoint::Http, "a.example.com", "10.0.0.1:8081 10.0.0.2:8080"),
        (Entrypoint::Https, "a.example.com", "10.0.0.1:8081 10.0.0.2:8080"),
        (Entrypoint::Http, "x.b.example.com", "503"),
        (Entrypoint::Https, "x.b.example.com", "404"),
        (Entrypoint::Http, "example.org", "404"),
        (Entrypoint::Https, "c.org", "500"),
    ] {
        assert_eq!(resolve(&routing, entrypoint, host, "/"), expected, "{entrypoint:?} {host}");
    }
    let all_true = [("True", "Accepted"), ("True", "ResolvedRefs")];
    assert_eq!(route_conditions(&routing, "r0"), all_true);
    assert_eq!(route_conditions(&routing, "r2")[0], ("False", "NoMatchingListenerHostname"));
    assert_eq!(route_conditions(&routing, "r3")[0], ("False", "NoMatchingParent"));
    assert_eq!(
        route_conditions(&routing, "r4"),
        [("True", "Accepted"), ("False", "BackendNotFound")]
    );
    let gateway_status = routing.statuses.iter().find(|it| it.key.name() == "gate").unwrap();
    assert_eq!(
        condition(&gateway_status.status["conditions"], "Accepted"),
        ("True", "ListenersNotValid")
    );
    assert_eq!(
        condition(&gateway_status.status["conditions"], "Programmed"),
        ("True", "Programmed")
    );
    let tcp_conditions = &gateway_status.status["listeners"][2]["conditions"];
    assert_eq!(condition(tcp_conditions, "Accepted"), ("False", "PortUnavailable"));
    assert_eq!(gateway_status.status["listeners"][0]["attachedRoutes"], 2);
    assert_eq!(routing.certificates.keys().collect::<Vec<_>>(), [""]);
}

#[test]
fn removes_status_of_route_that_left_our_gateways() {
    let parent_status =
        |controller: &str| json!({"parentRef": {"name": "gate"}, "controllerName": controller});
    for (before, expected) in [
        (
            json!([parent_status(CONTROLLER), parent_status("example.com/other")]),
            Some(json!([parent_status("example.com/other")])),
        ),
        (json!([parent_status("example.com/other")]), None),
    ] {
        let mut route = namespaced_object("r", json!({"parentRefs": [{"name": "other-gateway"}]}));
        route["status"] = json!({"parents": before});
        let routing = build_routing(&[("httproutes", json!([route]))], &[]);
        let update = routing.statuses.first().map(|it| it.status["parents"].clone());
        assert_eq!(update, expected);
    }
}

#[test]
fn requires_reference_grant_and_supported_filters() {
    let grant = json!({
        "metadata": {"name": "g", "namespace": "shop"},
        "spec": {
            "from": [{"group": GATEWAY_GROUP, "kind": "HTTPRoute", "namespace": "default"}],
            "to": [{"group": "", "kind": "Service"}],
        },
    });
    let route = |filter: &str| {
        json!({
            "parentRefs": [{"name": "gate"}],
            "rules": [{
                "filters": [{"type": filter}],
                "backendRefs": [{"name": "cart", "namespace": "shop", "port": 80}],
            }],
        })
    };
    for (grants, filter, expected, status_code) in [
        (json!([]), "URLRewrite", [("True", "Accepted"), ("False", "RefNotPermitted")], "500"),
        (json!([grant]), "URLRewrite", [("True", "Accepted"), ("True", "ResolvedRefs")], "503"),
        (json!([grant]), "Other", [("False", "UnsupportedValue"), ("True", "ResolvedRefs")], "500"),
    ] {
        let routing = build_gateway_routing(&[route(filter)], grants);
        assert_eq!(route_conditions(&routing, "r0"), expected);
        assert_eq!(resolve(&routing, Entrypoint::Https, "any", "/"), status_code);
    }
}

#[test]
fn rejects_filters_on_framing_headers() {
    for (header, expected) in [
        ("X-Team", "Accepted"),
        ("Content-Length", "UnsupportedValue"),
        ("transfer-encoding", "UnsupportedValue"),
    ] {
        let change = json!({"set": [{"name": header, "value": "5"}]});
        let filter = json!({"type": "RequestHeaderModifier", "requestHeaderModifier": change});
        let rule = json!({"filters": [filter], "backendRefs": [{"name": "web", "port": 80}]});
        let route = json!({"parentRefs": [{"name": "gate"}], "rules": [rule]});
        let routing = build_gateway_routing(&[route], json!([]));
        assert_eq!(route_conditions(&routing, "r0")[0].1, expected, "{header}");
    }
}
