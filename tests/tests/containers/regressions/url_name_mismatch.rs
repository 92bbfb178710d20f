//! The name in the URL, which is authorized, must match the name in the body, which is written.

use http::Method;
use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::rest::{RestConnection, RestRequest};
use kactor_tests::harness::{ClientAccess, NodeRuntime, TestCluster};

use crate::containers::container_cluster;

/// A ServiceAccount with full access to the ConfigMap "mine" and none to any other.
const MANIFESTS: &str = r#"
apiVersion: v1
kind: ServiceAccount
metadata: {name: one-name}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: one-name}
rules:
- {apiGroups: [""], resources: [configmaps], resourceNames: [mine], verbs: ["*"]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: one-name}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: one-name}
subjects: [{kind: ServiceAccount, name: one-name, namespace: test}]
"#;
const OTHER: &str = r#"{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "other"}, "data": {"key": "value"}}"#;
const CONFIGMAPS: &str = "/api/v1/namespaces/test/configmaps";
const NAME_MISMATCH: &str = "the name of the object (other) does not match the name on the URL";

#[tokio::test]
async fn permission_for_one_name_cannot_write_another() {
    let cluster = TestCluster::start(NodeRuntime::None);
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.set_up(MANIFESTS);
    let other = kubectl.write_file("other.json", OTHER);
    let mine = format!("{CONFIGMAPS}/mine");
    let absent = format!("{CONFIGMAPS}/absent");
    let user = "--as=system:serviceaccount:test:one-name";
    kubectl.ok(&["create", "configmap", "mine"]);
    kubectl.wait_for(&[user, "get", "--raw", &mine], |_| true); // The RoleBinding is in effect.
    let error = kubectl.fails(&[user, "create", "--raw", CONFIGMAPS, "-f", &other]);
    assert!(error.contains("cannot create resource"), "{error}");
    let error = kubectl.fails(&[user, "create", "--raw", &mine, "-f", &other]);
    assert!(error.contains("does not allow this method"), "{error}");
    let error = kubectl.fails(&[user, "replace", "--raw", &mine, "-f", &other]);
    assert!(error.contains(NAME_MISMATCH), "{error}");

    let mut connection = RestConnection::open(&ClientAccess::admin(&cluster)).await.unwrap();
    let rename = r#"[{"op": "replace", "path": "/metadata/name", "value": "other"}]"#;
    for (content_type, path, body) in [
        ("application/apply-patch+yaml", &mine, OTHER),
        ("application/apply-patch+yaml", &absent, OTHER),
        ("application/merge-patch+json", &mine, OTHER),
        ("application/strategic-merge-patch+json", &mine, OTHER),
        ("application/json-patch+json", &mine, rename),
    ] {
        let path = format!("{path}?fieldManager=test");
        let request =
            RestRequest::new(Method::PATCH, &path, body.into()).with_content_type(content_type);
        let reply = connection.send(&request).await.unwrap();
        let (_, message) = reply.error_status();
        assert!(
            reply.code == 400 && message.contains(NAME_MISMATCH),
            "{content_type} {path}: {message}"
        );
    }
    kubectl.fails(&["get", "configmap", "other"]);
}

#[test]
fn eviction_and_binding_must_name_the_pod_in_the_url() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    for name in ["mine", "other"] {
        crate::containers::start_idle_pod(&kubectl, name);
    }
    let pod = "/api/v1/namespaces/test/pods/mine";
    for (subresource, body) in [
        (
            "eviction",
            r#"{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "other"}}"#,
        ),
        (
            "binding",
            r#"{"apiVersion": "v1", "kind": "Binding", "metadata": {"name": "other"}, "target": {"kind": "Node", "name": "n"}}"#,
        ),
    ] {
        let error = kubectl.fails_with_stdin(
            &["create", "--raw", &format!("{pod}/{subresource}"), "-f", "-"],
            body,
        );
        assert!(error.contains("name in URL does not match name in"), "{subresource}: {error}");
    }
    assert_eq!(kubectl.field("pod/other", ".metadata.deletionTimestamp"), "");
}
