//! A null in a map of scalars is stored as the empty value.

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::{NodeRuntime, TestCluster};

const SECRET: &str = r#"{"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "secret-null"}, "data": {"a": null, "b": "Yg=="}}"#;

#[test]
fn null_secret_value_is_stored_as_empty() {
    let cluster = TestCluster::start(NodeRuntime::None);
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let data = |name: &str| kubectl.field(&format!("secret/{name}"), ".data");
    kubectl.ok_with_stdin(&["create", "-f", "-"], SECRET);
    assert_eq!(data("secret-null"), r#"{"a":"","b":"Yg=="}"#);
    let applied = SECRET.replace("secret-null", "applied");
    kubectl.ok_with_stdin(&["apply", "--server-side", "-f", "-"], &applied);
    assert_eq!(data("applied"), r#"{"a":"","b":"Yg=="}"#);
    // In a merge patch, null removes the key.
    let patch = r#"{"data":{"b":null}}"#;
    kubectl.ok(&["patch", "secret", "secret-null", "--type=merge", "-p", patch]);
    assert_eq!(data("secret-null"), r#"{"a":""}"#);
}
