//! A small cluster and helpers for tests of the behavior that the Gateway API's conformance suite requires.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use http::{HeaderMap, HeaderName, Uri};
use kactor_cache::fixture;
use kactor_json::{Value, json};
use kactor_model::json;
use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;

use super::translation::GROUP;
use super::*;
use crate::config::gateways::TransportPort;
use crate::object_data::ReferencedData;
use crate::route_table::{BackendProtocol, Entrypoint, Route, RouteRequest, RouteTable};

mod attachment;
mod gateway_status;
mod limits;
mod listener_sets;
mod ports;
mod rules;
mod tls;

const CONTROLLER: &str = "example.com/ours";
const CLUSTER: &str = r#"
ns/default
ns/kube-system .metadata.annotations={"kactor.dev/load-balancer-pool":"192.0.2.64/28"}
svc/kube-system/kactor-gateway-assigned .status.loadBalancer.ingress=[{"ip":"192.0.2.71"}]
svc/kube-system/kactor-ingress .spec.selector={} .spec.type="LoadBalancer" .spec.externalTrafficPolicy="Local" .status.loadBalancer.ingress=[{"ip":"192.0.2.70"}]
ns/shop label=team:shop
svc/a .spec.ports=[{"name":"web","port":80},{"name":"admin","port":81}]
"#;
const HTTP: &str = "{name: l, protocol: HTTP, port: 80}";
const HTTPS: &str = "{name: l, protocol: HTTPS, port: 443, tls: {certificateRefs: [{name: cert}]}}";
const TO_A: &str = "backendRefs: [{name: a, port: 80}]";

/// Parses an object from its resource, `[NAMESPACE/]NAME` and the fields of its spec in YAML.
fn object(resource: &'static str, name: &str, spec: &str) -> (&'static str, Value) {
    let (namespace, name) = name.split_once('/').unwrap_or(("default", name));
    let spec: Value = serde_saphyr::from_str(&format!("{{{}}}", spec.replace('\n', " "))).unwrap();
    let metadata = json!({"namespace": namespace, "name": name, "generation": 7});
    (resource, json!({"metadata": metadata, "spec": spec}))
}

/// The Gateway `g`.
fn gateway(listeners: &str, fields: &str) -> (&'static str, Value) {
    object("gateways", "g", &format!("gatewayClassName: c, listeners: [{listeners}], {fields}"))
}

/// An HTTPRoute of the Gateway `g`.
fn route(name: &str, fields: &str) -> (&'static str, Value) {
    object("httproutes", name, &format!("parentRefs: [{{name: g}}], {fields}"))
}

/// Translates the objects, which are listed oldest first, and the GatewayClass `c`. Every Service whose name is one
/// letter exists, and has one endpoint whose port is that letter's ASCII code.
fn run(objects: &[(&'static str, Value)]) -> GatewayOutput {
    run_with(objects, |_| {})
}

fn run_with(
    objects: &[(&'static str, Value)],
    change: fn(&mut GatewayInputs<'_>),
) -> GatewayOutput {
    let mut class = object("gatewayclasses", "c", &format!("controllerName: {CONTROLLER}"));
    class.1["metadata"]["annotations"] = json!({"kactor.dev/addresses": "shared"});
    let allowed = [(PORTS_SETTING.to_owned(), "9000-9100, 9050=shop, 6443, 30000".to_owned())];
    let mut by_resource: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (age, (resource, value)) in (0..).zip(objects.iter().chain([&class])) {
        let [namespace, name] = ["namespace", "name"].map(|it| json::text(&value["metadata"], it));
        let key = Key::new(GROUP, resource, namespace, name).unwrap();
        let object = ApiObject { key, value, created: Timestamp::from_seconds(age) };
        by_resource.entry(*resource).or_default().push(object);
    }
    let certificate = ReferencedData::with_certificate(&["one.test"]);
    let malformed = ["tls.crt", "tls.key", "ca.crt"].map(|it| (it.to_owned(), "text".to_owned()));
    let data = [
        ("secrets", "default", "cert", certificate.clone()),
        ("secrets", "default", "second", ReferencedData::with_certificate(&["two.test"])),
        ("secrets", "default", "malformed", ReferencedData::new(malformed.clone())),
        ("secrets", "shop", "cert", certificate.clone()),
        ("configmaps", "default", "ca", certificate.clone()),
        ("configmaps", "default", "malformed", ReferencedData::new(malformed)),
        ("configmaps", "kube-system", "ingress-settings", ReferencedData::new(allowed)),
        ("configmaps", "shop", "ca", certificate),
    ];
    let data = BTreeMap::from(data.map(|it| (Key::new("", it.0, it.1, it.2).unwrap(), it.3)));
    let (cluster, open) = (fixture::parse(CLUSTER), BTreeSet::from(Entrypoint::ALL));
    let failed_ports = [(TransportPort::Tcp(9100), "host a: Address already in use".to_owned())];
    let mut inputs = GatewayInputs {
        quarantine: &crate::object_quarantine::ObjectQuarantine::default(),
        controller: CONTROLLER,
        cache: cluster.cache(),
        owners: &crate::host_owners::HostOwners::default(),
        objects: by_resource,
        data: &data,
        open_entrypoints: &open,
        failed_ports: &failed_ports,
        node_ports: Some(30_000..=32_767),
        is_loopback_only: false,
        http_port: 8000,
        https_port: 8443,
        now: Timestamp::from_seconds(1),
    };
    change(&mut inputs);
    let resolve = |service: &Key, _| {
        let [letter] = service.name().as_bytes() else { return None };
        let endpoints = vec![SocketAddr::from(([10, 0, 0, 1], u16::from(*letter)))];
        Some(ResolvedService { endpoints, protocol: BackendProtocol::Http1, refusal: None })
    };
    translate(&inputs, Box::new(resolve))
}

fn status<'a>(output: &'a GatewayOutput, name: &str) -> &'a Value {
    &output.statuses.iter().find(|it| it.0.name() == name).unwrap().1
}

/// Formats the conditions that report a problem, such as `Accepted=False/NoMatchingParent`.
fn problems(object_status: &Value) -> String {
    let conditions = object_status["conditions"].as_array().unwrap();
    assert!(conditions.iter().all(|it| it["observedGeneration"] == 7), "{object_status}");
    let problems = conditions
        .iter()
        .filter(|it| !json::text(it, "type").ends_with(json::text(it, "reason")))
        .map(|it| {
            let [kind, status, reason] =
                ["type", "status", "reason"].map(|field| json::text(it, field));
            format!("{kind}={status}/{reason}")
        });
    problems.collect::<Vec<_>>().join(" ")
}

fn route_problems(output: &GatewayOutput, name: &str) -> String {
    problems(&status(output, name)["parents"][0])
}

fn has_warning(output: &GatewayOutput, text: &str) -> bool {
    output.problems.iter().any(|it| it.message.contains(text))
}

/// Finds the route for a request such as `GET http://a.test/path name:value`.
fn find(output: &GatewayOutput, request: &str) -> Option<Route> {
    let mut words = request.split_whitespace();
    let method = words.next().unwrap().parse().unwrap();
    let uri: Uri = words.next().unwrap().parse().unwrap();
    let headers: HeaderMap = words
        .map(|it| it.split_once(':').unwrap())
        .map(|(name, value)| (name.parse::<HeaderName>().unwrap(), value.parse().unwrap()))
        .collect();
    let entrypoint = Entrypoint::ALL.into_iter().find(|it| uri.scheme_str() == Some(it.scheme()));
    let (entrypoint, host) = (entrypoint.unwrap(), uri.host().unwrap());
    let request = RouteRequest { entrypoint, host, method: &method, uri: &uri, headers: &headers };
    RouteTable::new(output.routes.clone()).find(&request).cloned()
}

/// Returns the Service that gets the request, or else the status code.
fn route_request(output: &GatewayOutput, request: &str) -> String {
    let Some(route) = find(output, request) else { return "404".to_owned() };
    let status = route.fixed_status.or_else(|| {
        route.backends[0].endpoints.is_empty().then_some(route.backends[0].empty_status)
    });
    status.map_or_else(|| service_of(&route.backends[0].endpoints), |it| it.as_str().to_owned())
}

fn service_of(endpoints: &[SocketAddr]) -> String {
    endpoints.iter().map(|it| char::from(u8::try_from(it.port()).unwrap())).collect()
}
