//! Adds to an explanation the addresses that open on the machine of a local cluster, which cannot reach the nodes' own.

use std::collections::BTreeSet;

use kactor_client::ApiClient;
use kactor_json::Value;
use kactor_local::spec::ClusterSpec;
use kactor_local::{LocalCluster, PROXY_NAME};
use kactor_model::json;
use kactor_why::{Explanation, ObjectRef};

const LINES_MAX: usize = 8;

pub(super) async fn add(
    client: &ApiClient,
    cluster: &LocalCluster,
    key: &str,
    explanation: &mut Explanation,
) {
    let (finding, object) = (&mut explanation.finding, ObjectRef::from_key(key));
    if finding.evidence.iter().chain([&finding.cause]).any(|it| it.contains(PROXY_NAME)) {
        finding.evidence.push(format!(
            "{PROXY_NAME} is the loopback of this machine, where HTTPS_PROXY or HTTP_PROXY pointed when the cluster started."
        ));
    }
    if !["ingresses", "services", "gateways"].contains(&object.resource.as_str()) {
        return;
    }
    let read = async { client.get(&super::object_path(client, &object).await?).await?.json() };
    if let Ok(object) = read.await {
        let lines = describe(&cluster.name.to_string(), &cluster.spec, &object);
        finding.evidence.splice(..0, lines.into_iter().take(LINES_MAX));
    }
}

fn describe(name: &str, spec: &ClusterSpec, object: &Value) -> BTreeSet<String> {
    // Those of --port come last, and may lead to a certain node.
    let published = |port: u64| {
        spec.forwarded_ports().into_iter().rfind(|it| u64::from(it.node) == port).map(|it| it.host)
    };
    let describe_port = |entry: &Value, fields: &[&str]| {
        let ports = Vec::from_iter(fields.iter().filter_map(|it| entry[*it].as_u64()));
        let (port, first) =
            (entry["port"].as_u64()?, ports.first().filter(|_| entry["protocol"] != "UDP")?);
        Some(match ports.iter().find_map(|it| published(*it)) {
            Some(it) => format!("On this machine, its port {port} is at 127.0.0.1:{it}."),
            None => format!(
                "This machine does not reach its port {port}; `kactor cluster edit {name} --port {first}` publishes it."
            ),
        })
    };
    let ports = |list: &str, fields: &[&str]| {
        json::list(object, list).iter().filter_map(|it| describe_port(it, fields)).collect()
    };
    let describe_host = |host: &str| {
        let has_tls = |it: &Value| json::list(it, "hosts").iter().any(|it| it == host);
        let (scheme, port) = if json::list(object, "spec.tls").iter().any(has_tls) {
            ("https", 443)
        } else {
            ("http", 80)
        };
        let host = if host.is_empty() { "localhost".to_owned() } else { host.replace('*', "any") };
        let condition = match host.rsplit('.').next() {
            Some("localhost") => "",
            _ => ", once that name resolves to 127.0.0.1",
        };
        Some(format!("On this machine, open {scheme}://{host}:{}/{condition}", published(port)?))
    };
    match (json::text(object, "kind"), json::text(object, "spec.type")) {
        ("Ingress", _) => {
            let hosts = json::list(object, "spec.rules").iter().map(|it| json::text(it, "host"));
            let any_host = object["spec"]["defaultBackend"].is_object().then_some("");
            hosts.chain(any_host).filter_map(describe_host).collect()
        }
        ("Gateway", _) => ports("spec.listeners", &["port"]),
        ("Service", "LoadBalancer") => ports("spec.ports", &["nodePort", "port"]),
        ("Service", "NodePort") => ports("spec.ports", &["nodePort"]),
        _ => BTreeSet::new(),
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn names_what_opens_on_the_machine() {
        let mut spec = ClusterSpec::new(1);
        (spec.ports.http, spec.ports.https) = (18080, 18443);
        spec.published.push("8080:30080".parse().unwrap());
        let lines = |kind: &str, fields: Value| {
            Vec::from_iter(describe("dev", &spec, &json!({ "kind": kind, "spec": fields })))
        };
        assert_eq!(
            lines(
                "Ingress",
                json!({ "rules": [{ "host": "a.localhost" }, { "host": "b.test" }], "tls": [{ "hosts": ["a.localhost"] }] })
            ),
            [
                "On this machine, open http://b.test:18080/, once that name resolves to 127.0.0.1",
                "On this machine, open https://a.localhost:18443/",
            ]
        );
        let ports = json!([{ "port": 1, "nodePort": 30080 }, { "port": 2, "nodePort": 30081 }]);
        assert_eq!(
            lines("Service", json!({ "type": "NodePort", "ports": ports })),
            [
                "On this machine, its port 1 is at 127.0.0.1:8080.",
                "This machine does not reach its port 2; `kactor cluster edit dev --port 30081` publishes it.",
            ]
        );
        assert!(
            lines("Service", json!({ "type": "ClusterIP", "ports": [{ "port": 80 }] })).is_empty()
        );
    }
}
