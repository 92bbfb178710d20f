//! A ServiceAccount subject without a namespace defaults to the RoleBinding's namespace.

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::{NodeRuntime, TestCluster};

const MANIFESTS: &str = r#"
apiVersion: v1
kind: ServiceAccount
metadata: {name: reader}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: reader}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}
subjects: [{kind: ServiceAccount, name: reader}]
"#;

const CLUSTER_BINDING: &str = r#"
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: reader}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}
subjects: [{kind: ServiceAccount, name: reader}]
"#;

#[test]
fn subject_without_namespace_uses_binding_namespace() {
    let cluster = TestCluster::start(NodeRuntime::None);
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.set_up(MANIFESTS);
    let subjects = kubectl.field("rolebinding/reader", ".subjects");
    assert_eq!(subjects, r#"[{"kind":"ServiceAccount","name":"reader"}]"#);
    let user = format!("--as=system:serviceaccount:{}:reader", kubectl.namespace);
    kubectl.wait_for(&["auth", "can-i", "list", "pods", &user], |it| it.trim() == "yes");
    let error = kubectl.fails_with_stdin(&["create", "-f", "-"], CLUSTER_BINDING);
    assert!(error.contains("subjects[0].namespace: Required value"), "{error}");
}
