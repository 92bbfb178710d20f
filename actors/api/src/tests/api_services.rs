//! Tests of local APIServices and of aggregation.

use std::sync::Arc;

use kactor_json::{Value, json};

use super::fixture::ApiFixture;
use super::resource_metrics::SingleNodeMetrics;
use crate::{ApiOptions, DryRun, Operation, Resource, User};

const METRICS_API_SERVICE: &str = "v1beta1.metrics.k8s.io";
const URL: &str = "https://metrics-server.kube-system.svc:443/apis/metrics.k8s.io/v1beta1";

fn api_services() -> Resource {
    Resource::new("apiregistration.k8s.io", "v1", "apiservices")
}

async fn send(
    fixture: &ApiFixture,
    resource: Resource,
    operation: Operation,
    body: Option<Value>,
) -> Value {
    let request = fixture.request(&User::api_server(), operation, resource, body);
    fixture.send(request).await.unwrap_or_else(|it| it.to_json())
}

#[tokio::test]
async fn bootstrap_creates_api_services_and_auth_config_map() {
    let fixture = ApiFixture::empty();
    let cas = kactor_pki::ClientCas { client_ca: "A".to_owned(), front_proxy_ca: "B".to_owned() };
    let fixture =
        fixture.with_options(ApiOptions { client_cas: Some(cas), ..ApiOptions::default() });
    fixture.api.bootstrap(fixture.deadline()).await.unwrap();
    for name in ["v1.", "v1.apps", "v2.autoscaling"] {
        let api_service = send(&fixture, api_services().named(name), Operation::Get, None).await;
        assert_eq!(api_service["status"]["conditions"][0]["reason"], "Local", "{api_service}");
    }
    let config_map = Resource::new("", "v1", "configmaps").in_namespace("kube-system");
    let config_map = config_map.named("extension-apiserver-authentication");
    let data = &send(&fixture, config_map.clone(), Operation::Get, None).await["data"];
    assert_eq!(
        (&data["client-ca-file"], &data["requestheader-client-ca-file"]),
        (&json!("A"), &json!("B"))
    );
    assert_eq!(data["requestheader-allowed-names"], r#"["front-proxy-client"]"#);

    // Bind the reader role to the account, as an extension server's Helm chart does.
    let reader = User::service_account("default", "server");
    let error =
        fixture.send(fixture.request(&reader, Operation::Get, config_map.clone(), None)).await;
    assert_eq!(error.unwrap_err().code, 403);
    let bindings = Resource::new("rbac.authorization.k8s.io", "v1", "rolebindings")
        .in_namespace("kube-system");
    let binding = json!({
        "metadata": {"name": "server"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "extension-apiserver-authentication-reader"},
        "subjects": [{"kind": "ServiceAccount", "namespace": "default", "name": "server"}],
    });
    send(&fixture, bindings, Operation::Create, Some(binding)).await;
    assert!(fixture.send(fixture.request(&reader, Operation::Get, config_map, None)).await.is_ok());
}

#[tokio::test]
async fn metrics_server_with_only_v1_leaves_v1beta1_for_autoscalers() {
    let fixture = ApiFixture::new().await;
    let fixture = fixture.with_options(ApiOptions {
        metrics_source: Some(Arc::new(SingleNodeMetrics)),
        ..ApiOptions::default()
    });
    fixture.api.bootstrap(fixture.deadline()).await.unwrap();
    let service = json!({"metadata": {"name": "v1.metrics.k8s.io"}, "spec": {
        "group": "metrics.k8s.io", "version": "v1",
        "groupPriorityMinimum": 100, "versionPriority": 100,
        "service": {"namespace": "kube-system", "name": "metrics-server"}, "insecureSkipTLSVerify": true,
    }});
    send(&fixture, api_services(), Operation::Create, Some(service)).await;
    assert!(fixture.api.kinds().by_resource("metrics.k8s.io", "v1", "nodes").is_none());
    let nodes = Resource::new("metrics.k8s.io", "v1beta1", "nodes");
    assert_eq!(send(&fixture, nodes, Operation::List, None).await["kind"], "NodeMetricsList");
}

#[tokio::test]
async fn aggregated_metrics_server_replaces_built_in_metrics() {
    let fixture = ApiFixture::new().await;
    let fixture = fixture.with_options(ApiOptions {
        metrics_source: Some(Arc::new(SingleNodeMetrics)),
        ..ApiOptions::default()
    });
    fixture.api.bootstrap(fixture.deadline()).await.unwrap();
    let nodes = || Resource::new("metrics.k8s.io", "v1beta1", "nodes");
    let built_in = send(&fixture, nodes(), Operation::List, None).await;
    assert_eq!(built_in["kind"], "NodeMetricsList");

    // Create the APIService as a Helm chart does. That would fail if bootstrap had created it.
    let service = json!({"metadata": {"name": METRICS_API_SERVICE}, "spec": {
        "group": "metrics.k8s.io", "version": "v1beta1",
        "groupPriorityMinimum": 100, "versionPriority": 100,
        "service": {"namespace": "kube-system", "name": "metrics-server"}, "insecureSkipTLSVerify": true,
    }});
    let update = Operation::Update;
    let mut service = send(&fixture, api_services(), Operation::Create, Some(service)).await;
    assert_eq!(service["spec"]["service"]["port"], 443, "{service}");
    let status = || api_services().named(METRICS_API_SERVICE).subresource("status");
    service["status"]["conditions"] =
        json!([{"type": "Available", "status": "True", "reason": "Passed"}]);
    let mut service = send(&fixture, status(), update, Some(service)).await;
    assert!(fixture.api.kinds().by_resource("metrics.k8s.io", "v1beta1", "nodes").is_none());
    // Otherwise new clients would prefer the built-in v1, and never reach the installed server.
    assert!(fixture.api.kinds().by_resource("metrics.k8s.io", "v1", "nodes").is_none());

    let unreachable =
        fixture.api.check_discovery("metrics.k8s.io", "v1beta1", fixture.deadline()).await;
    assert_eq!(
        unreachable.unwrap_err().message,
        format!("failing or missing response from {URL}: Get {URL:?}: no such host")
    );
    fixture.egress.register(URL, Arc::new(|_: &Value| Some(Ok(json!({})))));
    assert!(
        fixture.api.check_discovery("metrics.k8s.io", "v1beta1", fixture.deadline()).await.is_ok()
    );

    let handler =
        |_: &Value| Some(Ok(json!({"kind": "NodeMetricsList", "items": [], "aggregated": true})));
    fixture.egress.register(&format!("{URL}/nodes"), Arc::new(handler));
    let not_found =
        json!({"kind": "Status", "code": 404, "reason": "NotFound", "message": "no n1"});
    let handler = move |_: &Value| Some(Ok(not_found.clone()));
    fixture.egress.register(&format!("{URL}/nodes/n1"), Arc::new(handler));
    assert_eq!(send(&fixture, nodes(), Operation::List, None).await["aggregated"], true);
    let missing = send(&fixture, nodes().named("n1"), Operation::Get, None).await;
    assert_eq!((&missing["code"], &missing["message"]), (&json!(404), &json!("no n1")));

    let echo = |body: &Value| Some(Ok(body.clone()));
    fixture.egress.register(&format!("{URL}/nodes/n2"), Arc::new(echo));
    let mut request =
        fixture.request(&User::api_server(), Operation::Delete, nodes().named("n2"), None);
    request.options.dry_run = DryRun::All;
    assert_eq!(fixture.send(request).await.unwrap()["dryRun"], json!(["All"]));

    for name in ["", ".", "..", "n1/proxy"] {
        let error = send(&fixture, nodes().named(name), Operation::Delete, None).await;
        assert_eq!(error["code"], 400, "{name:?} would change the path: {error}");
    }

    service["status"]["conditions"] =
        json!([{"type": "Available", "status": "False", "reason": "ServiceNotFound"}]);
    send(&fixture, status(), update, Some(service)).await;
    let error = send(&fixture, nodes(), Operation::List, None).await;
    assert_eq!((&error["code"], &error["message"]), (&json!(503), &json!("service unavailable")));

    send(&fixture, api_services().named(METRICS_API_SERVICE), Operation::Delete, None).await;
    assert_eq!(send(&fixture, nodes(), Operation::List, None).await, built_in);
}
