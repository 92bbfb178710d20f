//! Authentication, authorization and audit webhooks, configured with kube-apiserver's flags and files.

use std::sync::Arc;

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::{NodeRuntime, TestCluster, TestWebhook, process};
use nix::sys::signal::Signal;
use parking_lot::Mutex;
use serde_json::{Value, json};

const POLICY: &str = "apiVersion: audit.k8s.io/v1\nkind: Policy\nomitStages: [RequestReceived]\n\
                      rules: [{level: Metadata, users: [jane]}]\n";

/// Builds a configuration that consults the webhook first, for resource requests from non-system users.
fn authorizers(kubeconfig: &str) -> String {
    let webhook = json!({
        "timeout": "30s",
        "subjectAccessReviewVersion": "v1",
        "matchConditionSubjectAccessReviewVersion": "v1",
        "failurePolicy": "Deny",
        "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": kubeconfig},
        "matchConditions": [
            {"expression": "has(request.resourceAttributes)"},
            {"expression": "!request.user.startsWith('system:')"},
        ],
    });
    json!({
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "AuthorizationConfiguration",
        "authorizers": [
            {"type": "Webhook", "name": "custom", "webhook": webhook},
            {"type": "Node", "name": "node"},
            {"type": "RBAC", "name": "rbac"},
        ],
    })
    .to_string()
}

/// Writes a file with a byte-order mark and returns its path.
fn write_file(cluster: &TestCluster, name: &str, text: &str) -> String {
    let path = cluster.dir().join(name);
    std::fs::write(&path, format!("\u{feff}{text}")).unwrap();
    path.to_str().unwrap().to_owned()
}

fn review_status(path: &str, spec: &Value) -> Value {
    match (path, spec["resourceAttributes"]["resource"].as_str()) {
        ("/tokens", _) => {
            json!({"authenticated": spec["token"] == "jane-token", "user": {"username": "jane"}})
        }
        (_, Some("configmaps")) => json!({"allowed": true}),
        (_, Some("secrets")) => json!({"denied": true, "reason": "access to Secrets is denied"}),
        _ => json!({"allowed": false}),
    }
}

#[test]
fn authentication_authorization_and_audit_webhooks_work() {
    let events = Arc::new(Mutex::new(Vec::<Value>::new()));
    let recorded = events.clone();
    let audit = TestWebhook::with_handler(move |_, list| {
        recorded.lock().extend(list["items"].as_array().unwrap().iter().cloned());
        json!({})
    });
    let mut auth_webhook = TestWebhook::with_handler(|path, mut review| {
        review["status"] = review_status(path, &review["spec"]);
        review
    });
    let mut cluster = TestCluster::new_stopped(NodeRuntime::None);
    let authz_kubeconfig =
        write_file(&cluster, "authorize", &auth_webhook.kubeconfig("/authorize"));
    let flags = [
        ("--authentication-token-webhook-config-file", auth_webhook.kubeconfig("/tokens")),
        ("--authorization-config", authorizers(&authz_kubeconfig)),
        ("--audit-policy", POLICY.to_owned()),
        ("--audit-webhook-config-file", audit.kubeconfig("/events")),
    ]
    .map(|(flag, text)| format!("{flag}={}", write_file(&cluster, &flag[2..], &text)));
    cluster.spawn_with(&flags.each_ref().map(String::as_str));
    cluster.wait_ready();
    let Some(admin) = newest_kubectl(&cluster) else { return };

    let jane = admin.with_token("jane", "jane-token");
    jane.ok(&["create", "configmap", "from-jane"]);
    assert!(jane.fails(&["get", "pods"]).contains("User \"jane\" cannot list"));
    admin.ok(&["create", "rolebinding", "jane", "--clusterrole=edit", "--user=jane"]);
    jane.ok(&["get", "pods"]);
    let error = jane.fails(&["get", "secrets"]);
    assert!(error.contains(": access to Secrets is denied"), "{error}");
    let unknown_user = admin.with_token("stranger", "made-up");
    assert!(unknown_user.fails(&["get", "pods"]).contains("You must be logged in"));

    auth_webhook.stop();
    let error = jane.fails(&["get", "services"]);
    assert!(error.contains("authorization webhook \"custom\""), "{error}");
    admin.ok(&["create", "deployment", "web", "--image=web"]);
    admin.wait_for(&["get", "pods", "-o", "name"], |it| it.contains("pod/web-"));

    cluster.stop_with(Signal::SIGTERM);
    let events = events.lock();
    let event_for =
        |resource: &str| events.iter().find(|it| it["objectRef"]["resource"] == resource);
    let codes = ["configmaps", "secrets", "services"]
        .map(|it| event_for(it).and_then(|it| it["responseStatus"]["code"].as_u64()));
    assert_eq!(codes, [Some(201), Some(403), Some(500)], "{events:?}");
}

#[test]
fn invalid_webhook_kubeconfig_error_names_both_files() {
    let cluster = TestCluster::new_stopped(NodeRuntime::None);
    let authz_kubeconfig =
        write_file(&cluster, "authorize", "clusters: [{name: c, cluster: {server: nowhere}}]");
    let config = write_file(&cluster, "authorizers", &authorizers(&authz_kubeconfig));
    let result =
        process::run(cluster.up_command().args(["--authorization-config", config.as_str()]), "");
    assert!(!result.is_ok(), "{result:?}");
    for expected in [
        format!("--authorization-config: {config}: line 1: authorizers[0].webhook.connectionInfo"),
        format!(
            "{authz_kubeconfig}: line 1: clusters[0].cluster.server: Invalid value: \"nowhere\""
        ),
    ] {
        assert!(result.stderr.contains(&expected), "{result:?}");
    }
    assert!(!cluster.data_dir().join("pki").exists());
}
