//! Tenants, nodes and log readers cannot see what they are not entitled to.

use bytes::Bytes;
use http::Method;
use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::rest::{ClientAccess, RestConnection, RestRequest};
use kactor_tests::harness::wait::wait_until;
use kactor_tests::harness::{NodeRuntime, TestCluster};

const AUDIT_POLICY: &str = "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Metadata, resources: [{resources: [secrets]}]}]}";

#[tokio::test]
async fn rejected_secret_is_logged_without_its_contents() {
    let mut cluster = TestCluster::new_stopped(NodeRuntime::None);
    let (policy, log) = (cluster.dir().join("policy.yaml"), cluster.dir().join("audit.log"));
    std::fs::write(&policy, AUDIT_POLICY).unwrap();
    cluster.spawn_with(&[
        "--audit-policy",
        policy.to_str().unwrap(),
        "--audit-log",
        log.to_str().unwrap(),
    ]);
    cluster.wait_ready();
    let mut connection = RestConnection::open(&ClientAccess::admin(&cluster)).await.unwrap();
    let path = "/api/v1/namespaces/default/secrets/s?fieldManager=m";
    let prefix = "apiVersion: v1\nkind: Secret\nmetadata: {name: s}\nstringData:\n";
    let bodies = [
        "  a: hunter2\n  b: *typo\n",
        "  a: *hunter2\n",
        "  a:hunter2: x\n",
        "  a: b\nhunter2: x\n",
    ];
    let mut replies = Vec::new();
    for body in bodies {
        let request = RestRequest::new(Method::PATCH, path, Bytes::from(format!("{prefix}{body}")));
        replies.push(
            connection
                .send(&request.with_content_type("application/apply-patch+yaml"))
                .await
                .unwrap(),
        );
    }
    assert!(replies.iter().all(|it| !it.is_ok()));
    let syntax = replies[0].text();
    assert!(syntax.contains("line 6") && !syntax.contains("hunter2"), "{syntax}");
    let audited = wait_until("all rejections are in the audit log", || {
        let text = std::fs::read_to_string(&log).unwrap_or_default();
        if text.matches("\"Failure\"").count() >= bodies.len() { Ok(text) } else { Err(text) }
    });
    let why = cluster.kactor(&["why", "secret/s", "-v"]).combined();
    assert!(why.contains("rejected (400)"), "{why}");
    assert!(!audited.contains("hunter2") && !why.contains("hunter2"), "{audited}\n{why}");
}

const UPLOADER: &str = r#"
{apiVersion: v1, kind: ServiceAccount, metadata: {name: privileged}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: upload}
rules: [{apiGroups: [""], resources: [secrets], verbs: [create]}]
"#;
const TOKEN_SECRET: &str = r#"
apiVersion: v1
kind: Secret
type: kubernetes.io/service-account-token
metadata: {name: t, annotations: {kubernetes.io/service-account.name: privileged}}
"#;

#[test]
fn token_needs_read_permission_and_nodes_cannot_proxy() {
    let cluster = TestCluster::start(NodeRuntime::None);
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.set_up(UPLOADER);
    kubectl.ok(&["create", "rolebinding", "upload", "--role=upload", "--user=uploader"]);
    let create = ["--as=uploader", "create", "-f", "-", "-o", "jsonpath={.data}"];
    assert_eq!(kubectl.ok_with_stdin(&create, TOKEN_SECRET), "");
    kubectl.wait_for(&["get", "secret", "t", "-o", "jsonpath={.data.token}"], |it| !it.is_empty());

    for (verb, subresource, expected) in
        [("create", "proxy", "no"), ("get", "log", "no"), ("patch", "status", "yes")]
    {
        let subresource = format!("--subresource={subresource}");
        let args = [
            "auth",
            "can-i",
            verb,
            "nodes/n",
            &subresource,
            "--as=system:node:n",
            "--as-group=system:nodes",
        ];
        let output = kubectl.run(&args).stdout;
        assert!(output.starts_with(expected), "{verb} {subresource}: {output}");
    }
}

const HELP_DESK: &str = r#"
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: desk}
rules:
- {apiGroups: [authentication.k8s.io], resources: [users], resourceNames: [jane], verbs: ["impersonate:user-info"]}
- {apiGroups: [""], resources: [configmaps], verbs: ["impersonate-on:user-info:list"]}
- {nonResourceURLs: ["*"], verbs: ["impersonate-on:user-info:get"]}
"#;

#[test]
fn constrained_impersonation_allows_only_the_granted_requests() {
    let cluster = TestCluster::start(NodeRuntime::None);
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.set_up(HELP_DESK);
    kubectl.ok(&["create", "serviceaccount", "desk"]);
    let account = format!("--serviceaccount={}:desk", kubectl.namespace);
    kubectl.ok(&["create", "clusterrolebinding", "desk", "--clusterrole=desk", &account]);
    kubectl.ok(&["create", "rolebinding", "jane", "--clusterrole=edit", "--user=jane"]);
    let desk = kubectl.with_token("desk", kubectl.ok(&["create", "token", "desk"]).trim());
    desk.ok(&["--as=jane", "get", "configmaps"]);
    for args in [
        &["get", "configmaps"][..],
        &["--as=bob", "get", "configmaps"],
        &["--as=jane", "get", "secrets"],
        &["--as=jane", "get", "configmap", "kube-root-ca.crt"],
        &["--as=jane", "delete", "configmap", "kube-root-ca.crt"],
    ] {
        let output = desk.fails(args);
        assert!(output.contains("Forbidden"), "{args:?}: {output}");
    }
}
