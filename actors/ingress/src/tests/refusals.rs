//! Tests that what is built from an Ingress is limited, and that a refused one still claims its requests.

use std::sync::Arc;

use http::{HeaderMap, Method, Uri};
use kactor_json::{Value, json};
use kactor_protocol::Timestamp;
use kactor_runtime::quarantine::{HISTORY_FILE, Quarantine};
use tokio::io::AsyncWriteExt;

use super::harness::{Cluster, loopback, request, run, service_backend};
use crate::object_quarantine::ObjectQuarantine;
use crate::route_table::{Entrypoint, N_COMPILED, RouteRequest, RouteTable};

/// Returns the name of the Ingress that gets the request, and its fixed status if it has one.
fn outcome(cluster: &Cluster, url: &str) -> String {
    let (host, path) = url.split_at(url.find('/').unwrap());
    let (uri, headers): (Uri, _) = (path.parse().unwrap(), HeaderMap::new());
    let request = RouteRequest {
        entrypoint: Entrypoint::Http,
        host,
        method: &Method::GET,
        uri: &uri,
        headers: &headers,
    };
    let table = RouteTable::new(cluster.config().routes);
    let route = table.find(&request).unwrap();
    let status = route.fixed_status.map(|it| format!(" {}", it.as_u16())).unwrap_or_default();
    format!("{}{status}", route.source.rsplit('/').next().unwrap())
}

#[test]
fn refused_ingress_claims_its_expressions_whichever_annotation_is_invalid() {
    for annotation in [
        ("rewrite-target", "/admin/$2$unknown"),
        ("use-regex", "sometimes"),
        ("nginx.org/path-regex", "case_sensitive"),
    ] {
        let mut cluster = Cluster::default();
        cluster.ingress("public", "web.test/", "web", &[]);
        let annotations = [annotation, ("allowlist-source-range", "invalid")];
        cluster.ingress("admin", "web.test/admin(/|$)(.*)", "web", &annotations);
        assert_eq!(outcome(&cluster, "web.test/admin/users"), "admin 503", "{annotation:?}");
        assert_eq!(outcome(&cluster, "web.test/shop"), "public", "{annotation:?}");
    }
}

#[test]
fn compiled_expressions_count_toward_the_limits_before_all_are_compiled() {
    let path =
        |it| json!({"path": format!("/q{it}/[a-z]{{1,500}}"), "backend": service_backend("web")});
    let paths: Value = (0..2_400).map(path).collect();
    let mut cluster = Cluster::default();
    cluster.ingress("public", "patterns.test/", "web", &[]);
    cluster.ingress("patterns", "patterns.test/", "web", &[("use-regex", "true")])["spec"]["rules"] =
        json!([{"host": "patterns.test", "http": {"paths": paths}}]);
    let n_before = N_COMPILED.get();
    assert!(
        cluster
            .warnings("patterns")
            .contains("TooLarge: the Ingress is not served and returns 503")
    );
    assert_eq!(outcome(&cluster, "patterns.test/q2399/a"), "patterns 503");
    assert!(N_COMPILED.get() - n_before < 2_000, "{}", N_COMPILED.get() - n_before);
}

#[test]
fn routes_beyond_the_limit_on_endpoints_keep_a_few() {
    let mut cluster = Cluster::default();
    cluster.service("web", &(1..=1_100).collect::<Vec<u16>>());
    cluster.service("other/web", &(1..=20).collect::<Vec<u16>>());
    let path = |it| json!({"path": format!("/{it}"), "backend": service_backend("web")});
    let paths: Value = (0..250).map(path).collect();
    cluster.ingress("wide", "wide.test/", "web", &[])["spec"]["rules"] =
        json!([{"host": "wide.test", "http": {"paths": paths}}]);
    cluster.ingress("other/neighbor", "other.test/", "web", &[]);
    let routing = cluster.build();
    let sizes: Vec<usize> =
        routing.config.routes.iter().map(|it| it.1.backends[0].endpoints.len()).collect();
    assert_eq!(sizes, [vec![1_000; 400], vec![16; 100], vec![20; 2]].concat());
    let warnings = routing.problems.iter().filter(|it| it.reason == "TooManyEndpoints");
    assert_eq!(warnings.map(|it| it.object.name()).collect::<Vec<_>>(), ["wide"]);
}

#[test]
fn quarantined_ingress_fails_closed_until_it_changes() {
    run(|env| async move {
        let dir = tempfile::tempdir().unwrap();
        let key = "/networking.k8s.io/ingresses/default/admin";
        let entry = json!({"key": key, "uid": "", "generation": 0, "crashes": 4, "lastCrash": Timestamp::EPOCH});
        std::fs::write(dir.path().join(HISTORY_FILE), json!({"objects": [entry]}).to_string())
            .unwrap();
        for (generation, expected) in [(0, "admin 503"), (1, "admin")] {
            let mut cluster = Cluster::default();
            cluster.quarantine =
                ObjectQuarantine(Quarantine::open(env.disk.clone(), dir.path(), Timestamp::EPOCH));
            cluster.ingress("public", "web.test/", "web", &[]);
            cluster.ingress("admin", "web.test/admin/.*", "web", &[("use-regex", "true")])["metadata"]
                ["generation"] = json!(generation);
            assert_eq!(outcome(&cluster, "web.test/admin/users"), expected);
            assert_eq!(outcome(&cluster, "web.test/shop"), "public");
            assert_eq!(cluster.warnings("admin").contains("Quarantined"), generation == 0);
        }
    });
}

#[test]
fn waiting_request_does_not_keep_the_table_of_its_time() {
    run(|env| async move {
        let backend = tokio::net::TcpListener::bind(loopback(0)).await.unwrap();
        let mut cluster = Cluster::default();
        cluster.service("web", &[backend.local_addr().unwrap().port()]);
        cluster.ingress("web", "web.test/", "web", &[]);
        let site = cluster.serve(&env);
        let old = Arc::downgrade(&site.proxy.config());
        let mut client = site.connect().await;
        client.write_all(request("GET", "web.test/hang", &[], "").as_bytes()).await.unwrap();
        let _unanswered = backend.accept().await.unwrap();
        cluster.ingress("other", "other.test/", "web", &[]);
        site.proxy.set_config(cluster.config());
        assert_eq!(old.strong_count(), 0);
    });
}
