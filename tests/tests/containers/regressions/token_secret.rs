//! Service account token Secrets are populated.

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::{NodeRuntime, TestCluster};

const SECRET: &str = r#"
apiVersion: v1
kind: ServiceAccount
metadata: {name: robot}
---
apiVersion: v1
kind: Secret
metadata:
  name: robot
  annotations: {kubernetes.io/service-account.name: robot}
type: kubernetes.io/service-account-token
"#;

#[test]
fn token_secret_authenticates_while_account_exists() {
    let cluster = TestCluster::start(NodeRuntime::None);
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.set_up(SECRET);
    let get = |key: &str| {
        let template = format!("go-template={{{{index .data \"{key}\" | base64decode}}}}");
        kubectl.wait_for(&["get", "secret", "robot", "-o", &template], |it| !it.is_empty())
    };
    assert_eq!(get("namespace"), kubectl.namespace);
    assert!(get("ca.crt").starts_with("-----BEGIN CERTIFICATE-----"));
    let robot = kubectl.with_token("robot", &get("token"));
    let user = format!("system:serviceaccount:{}:robot", kubectl.namespace);
    let whoami = ["auth", "whoami", "-o", "jsonpath={.status.userInfo.username}"];
    let username = robot.wait_for(&whoami, |_| true);
    assert_eq!(username, user);
    // A removed token is restored.
    let cleared = r#"{"data": {"token": null}}"#;
    kubectl.ok(&["patch", "secret", "robot", "--type=merge", "-p", cleared]);
    assert_eq!(get("token").split('.').count(), 3);

    kubectl.ok(&["delete", "serviceaccount", "robot"]);
    robot.wait_for_failure(&["auth", "whoami"], "");
    kubectl.wait_for_failure(&["get", "secret", "robot"], "not found");
}

#[test]
fn token_secret_must_name_an_existing_account() {
    let cluster = TestCluster::start(NodeRuntime::None);
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let without_annotation =
        SECRET.replace("  annotations: {kubernetes.io/service-account.name: robot}\n", "");
    let error = kubectl.fails_with_stdin(&["apply", "-f", "-"], &without_annotation);
    assert!(error.contains("service-account.name"), "{error}");
    let orphan = SECRET.split_once("---").unwrap().1.replace("name: robot", "name: orphan");
    kubectl.set_up(&orphan);
    kubectl.wait_for_failure(&["get", "secret", "orphan"], "not found");
}
