//! Tests of Pod Security admission.

use kactor_json::{Value, json};

use super::fixture::{ApiFixture, deployment, pod};
use crate::{DryRun, Operation, Response, User};

const PRIVILEGED: &str =
    r#"privileged (container "main" must not set securityContext.privileged=true)"#;

/// Sets the Pod Security labels of the namespace `default`, such as `enforce=baseline warn=restricted`.
async fn set_labels(fixture: &ApiFixture, labels: &str) -> Response {
    let mut namespace = fixture.get("namespaces/default").await.unwrap();
    let labels = labels.split_whitespace().filter_map(|it| it.split_once('='));
    namespace["metadata"]["labels"] = labels
        .map(|(key, value)| (format!("pod-security.kubernetes.io/{key}"), Value::from(value)))
        .collect::<kactor_json::Map>()
        .into();
    let resource = fixture.resource("namespaces/default");
    let request =
        fixture.request(&User::api_server(), Operation::Update, resource, Some(namespace));
    fixture.api.handle(request).await.unwrap()
}

fn privileged_pod(name: &str) -> Value {
    let mut it = pod(name);
    it["spec"]["containers"][0]["securityContext"] = json!({"privileged": true});
    it
}

async fn create(fixture: &ApiFixture, path: &str, body: Value) -> Response {
    let request =
        fixture.request(&User::api_server(), Operation::Create, fixture.resource(path), Some(body));
    fixture.api.handle(request).await.unwrap()
}

#[tokio::test]
async fn rejects_pod_that_violates_enforced_level() {
    let fixture = ApiFixture::new().await;
    fixture.create("pods", privileged_pod("before")).await.unwrap();
    set_labels(&fixture, "enforce=baseline enforce-version=v1.30").await;
    let status = fixture.create("pods", privileged_pod("a")).await.unwrap_err();
    let expected =
        format!(r#"pods "a" is forbidden: violates PodSecurity "baseline:v1.30": {PRIVILEGED}"#);
    assert_eq!((status.code, status.message), (403, expected));
    fixture.create("pods", pod("b")).await.unwrap();
    set_labels(&fixture, "").await;
    fixture.create("pods", privileged_pod("c")).await.unwrap();
}

#[tokio::test]
async fn allows_updates_that_do_not_change_containers() {
    let fixture = ApiFixture::new().await;
    fixture.create("pods", privileged_pod("a")).await.unwrap();
    set_labels(&fixture, "enforce=baseline").await;
    let mut it = fixture.get("pods/a").await.unwrap();
    it["metadata"]["labels"]["x"] = json!("y");
    let mut it = fixture.update("pods/a", it).await.unwrap();
    it["status"]["phase"] = json!("Running");
    let mut it = fixture.update("pods/a/status", it).await.unwrap();
    it["spec"]["containers"][0]["image"] = json!("busybox:2");
    assert_eq!(fixture.update("pods/a", it.clone()).await.unwrap_err().code, 403);
    it["spec"]["containers"][0]["image"] = json!("busybox");
    it["spec"]["ephemeralContainers"] = json!([{"name": "debug", "image": "busybox"}]);
    let status = fixture.update("pods/a/ephemeralcontainers", it).await.unwrap_err();
    assert!(status.code == 403 && status.message.contains("violates PodSecurity"), "{status}");
}

#[tokio::test]
async fn templates_get_warnings_but_are_not_rejected() {
    let fixture = ApiFixture::new().await;
    set_labels(&fixture, "enforce=baseline").await;
    let mut web = deployment("web");
    web["spec"]["template"]["spec"]["hostNetwork"] = json!(true);
    let expected =
        r#"would violate PodSecurity "baseline:latest": host namespaces (hostNetwork=true)"#;
    let mut request = fixture.request(
        &User::api_server(),
        Operation::Create,
        fixture.resource("deployments"),
        Some(web.clone()),
    );
    request.options.dry_run = DryRun::All;
    assert_eq!(
        fixture.api.handle(request).await.unwrap().warnings,
        [expected],
        "a dry run also warns"
    );
    assert_eq!(create(&fixture, "deployments", web).await.warnings, [expected]);
    set_labels(&fixture, "enforce=baseline warn=privileged audit=baseline").await;
    let mut api = deployment("api");
    api["spec"]["template"]["spec"]["hostNetwork"] = json!(true);
    let response = create(&fixture, "deployments", api).await;
    assert_eq!(response.warnings, [""; 0]);
    let annotation = &response.annotations["pod-security.kubernetes.io/audit-violations"];
    assert_eq!(annotation, expected, "the violation is recorded as an audit annotation");
}

#[tokio::test]
async fn validates_labels_and_warns_about_existing_pods() {
    let fixture = ApiFixture::new().await;
    for name in ["a", "b", "c"] {
        fixture.create("pods", privileged_pod(name)).await.unwrap();
    }
    let mut other = pod("d");
    other["spec"]["hostPID"] = json!(true);
    fixture.create("pods", other).await.unwrap();
    assert_eq!(
        set_labels(&fixture, "enforce=baseline").await.warnings,
        [
            r#"existing pods in namespace "default" violate the new PodSecurity enforce level "baseline:latest""#,
            "a (and 2 other pods): privileged",
            "d: host namespaces",
        ]
    );
    assert_eq!(set_labels(&fixture, "enforce=baseline warn=restricted").await.warnings, [""; 0]);
    assert_eq!(set_labels(&fixture, "enforce=privileged").await.warnings, [""; 0]);
    let invalid = json!({"metadata": {"name": "n", "labels": {"pod-security.kubernetes.io/enforce": "strict"}}});
    let status = fixture.create("namespaces", invalid).await.unwrap_err();
    assert_eq!(
        (status.code, &*status.message),
        (
            422,
            r#"Namespace "n" is invalid: metadata.labels[pod-security.kubernetes.io/enforce]: Invalid value: "strict": must be one of privileged, baseline, restricted"#
        )
    );
}
