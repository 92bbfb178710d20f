//! Admission webhooks at a URL: one mutates, one validates, and then both become unavailable.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::{NodeRuntime, TestCluster, TestWebhook};
use serde_json::{Value, json};

/// At `/mutate`, adds a color. At any other path, rejects ConfigMaps whose `data.volume` is "loud".
fn admit(path: &str, request: &Value) -> Value {
    if path == "/mutate" {
        let patch = json!([{"op": "add", "path": "/data/color", "value": "red"}]);
        let patch = STANDARD.encode(patch.to_string());
        return json!({"allowed": true, "patchType": "JSONPatch", "patch": patch});
    }
    match request["object"]["data"]["volume"].as_str() {
        Some("loud") => json!({"allowed": false, "status": {"code": 403, "message": "too loud"}}),
        _ => json!({"allowed": true, "warnings": ["the volume is low"]}),
    }
}

fn configuration(kind: &str, name: &str, client_config: &Value) -> String {
    let rule = json!({
        "apiGroups": [""],
        "apiVersions": ["v1"],
        "resources": ["configmaps"],
        "operations": ["CREATE", "UPDATE"],
    });
    let webhook = json!({
        "name": format!("{name}.example.com"),
        "clientConfig": client_config,
        "rules": [rule],
        "objectSelector": {"matchLabels": {"kind": "selected"}},
        "failurePolicy": "Fail",
        "timeoutSeconds": 30,
        "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
    });
    json!({
        "apiVersion": "admissionregistration.k8s.io/v1",
        "kind": kind,
        "metadata": {"name": name},
        "webhooks": [webhook],
    })
    .to_string()
}

fn config_map(name: &str, volume: &str) -> String {
    format!(
        "apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}, labels: {{kind: selected}}}}\ndata: \
             {{volume: {volume}}}\n"
    )
}

#[test]
fn webhooks_mutate_reject_and_honor_failure_policy() {
    let cluster = TestCluster::start(NodeRuntime::None);
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let mut webhook = TestWebhook::start(admit);
    let configurations = [
        ("MutatingWebhookConfiguration", "mutate"),
        ("ValidatingWebhookConfiguration", "validate"),
    ];
    for (kind, name) in configurations {
        kubectl.apply(&configuration(kind, name, &webhook.client_config(&format!("/{name}"))));
    }
    let apply = ["apply", "-f", "-"];
    let allowed = kubectl.run_with_stdin(&apply, &config_map("soft", "low"));
    assert!(
        allowed.is_ok() && allowed.stderr.contains("Warning: the volume is low"),
        "{allowed:?}"
    );
    assert_eq!(kubectl.field("configmap/soft", ".data"), r#"{"color":"red","volume":"low"}"#);
    let error = kubectl.fails_with_stdin(&apply, &config_map("hard", "loud"));
    let expected = "admission webhook \"validate.example.com\" denied the request: too loud";
    assert!(error.contains(expected), "{error}");
    kubectl.ok(&["create", "configmap", "unselected", "--from-literal=volume=loud"]);
    assert_eq!(
        kubectl.field("configmap/unselected", ".data"),
        r#"{"volume":"loud"}"#,
        "the objectSelector excludes this ConfigMap from the webhooks"
    );

    webhook.stop();
    for (kind, name) in configurations {
        let error = kubectl.fails_with_stdin(&apply, &config_map("after-outage", "loud"));
        let expected = format!("failed calling webhook \"{name}.example.com\"");
        assert!(error.contains(&expected), "{error}");
        let ignore = r#"[{"op":"replace","path":"/webhooks/0/failurePolicy","value":"Ignore"}]"#;
        kubectl.ok(&["patch", kind, name, "--type=json", "-p", ignore]);
    }
    kubectl.apply(&config_map("after-outage", "loud"));
    assert_eq!(kubectl.field("configmap/after-outage", ".data"), r#"{"volume":"loud"}"#);
}
