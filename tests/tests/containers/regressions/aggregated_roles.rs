//! The rules of an aggregated ClusterRole follow the roles that it selects.

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::{NodeRuntime, TestCluster};

const VIEW_ROLES_OBJECTS: &str = r#"
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: see-roles
  labels: {rbac.authorization.k8s.io/aggregate-to-view: "true"}
rules:
- {apiGroups: [rbac.authorization.k8s.io], resources: [roles], verbs: [get, list, watch]}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: viewer}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: viewer}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}
subjects: [{kind: ServiceAccount, name: viewer, namespace: test}]
"#;

#[test]
fn aggregated_roles_gain_and_lose_rules() {
    let cluster = TestCluster::start(NodeRuntime::None);
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let viewer = format!("--as=system:serviceaccount:{}:viewer", kubectl.namespace);
    let can_list = ["auth", "can-i", "list", "roles", &viewer];
    kubectl.set_up(VIEW_ROLES_OBJECTS);
    kubectl.wait_for(&can_list, |it| it.trim() == "yes");
    for role in ["view", "edit", "admin"] {
        kubectl
            .wait_for(&["get", "clusterrole", role, "-o", "yaml"], |it| it.contains("- roles\n"));
    }
    // Manual changes to an aggregated role's rules are overwritten.
    let manual_rules =
        r#"{"rules": [{"apiGroups": ["by.hand"], "resources": ["x"], "verbs": ["get"]}]}"#;
    kubectl.ok(&["patch", "clusterrole", "view", "--type=merge", "-p", manual_rules]);
    kubectl.wait_for(&["get", "clusterrole", "view", "-o", "yaml"], |it| {
        !it.contains("by.hand") && it.contains("- roles\n")
    });
    kubectl.ok(&["delete", "clusterrole", "see-roles"]);
    kubectl.wait_for_failure(&can_list, "");
    kubectl.wait_for(&["get", "clusterrole", "view", "-o", "yaml"], |it| !it.contains("- roles\n"));
}
