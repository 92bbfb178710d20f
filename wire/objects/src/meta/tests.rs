//! Tests for metadata validation.

use kactor_json::json;

use super::*;
use crate::registry::{Kind, registry};

fn config_maps() -> &'static Kind {
    registry().by_resource("", "v1", "configmaps").expect("configmaps")
}

fn format_errors(errors: &[crate::FieldError]) -> String {
    errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

#[test]
fn validates_metadata_on_create() {
    let object = json!({"metadata": {
        "name": "Bad_Name",
        "generateName": "ok-",
        "namespace": "No.Dots",
        "labels": {"a/b/c": "x", "ok": "-x"},
        "annotations": {"Fine.Case/OK": "", "not fine": ""},
        "finalizers": ["orphan", "foregroundDeletion", "-x"],
        "ownerReferences": [
            {"apiVersion": "v1", "kind": "Event", "name": "a", "uid": "u", "controller": true},
            {"apiVersion": "", "kind": "", "name": "", "uid": "", "controller": true},
        ],
    }});
    expect_test::expect![[r#"
        metadata.name: Invalid value: "Bad_Name": a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')
        metadata.namespace: Invalid value: "No.Dots": a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start and end with an alphanumeric character (e.g. 'my-name',  or '123-abc', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?')
        metadata.labels: Invalid value: "a/b/c": a valid label key must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]') with an optional DNS subdomain prefix and '/' (e.g. 'example.com/MyName')
        metadata.labels: Invalid value: "-x": a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyValue',  or 'my_value',  or '12345', regex used for validation is '(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?')
        metadata.annotations: Invalid value: "not fine": name part must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')
        metadata.ownerReferences: Invalid value: {"apiVersion":"v1","controller":true,"kind":"Event","name":"a","uid":"u"}: /v1, Kind=Event is disallowed from being an owner
        metadata.ownerReferences.apiVersion: Invalid value: "": version must not be empty
        metadata.ownerReferences.kind: Invalid value: "": must not be empty
        metadata.ownerReferences.name: Invalid value: "": must not be empty
        metadata.ownerReferences.uid: Invalid value: "": must not be empty
        metadata.ownerReferences: Invalid value: [{"apiVersion":"v1","controller":true,"kind":"Event","name":"a","uid":"u"},{"apiVersion":"","controller":true,"kind":"","name":"","uid":""}]: Only one reference can have Controller set to true. Found "true" in references for Event/a and /
        metadata.finalizers: Invalid value: "-x": name part must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')
        metadata.finalizers[2]: Invalid value: "-x": name is neither a standard finalizer name nor is it fully qualified
        metadata.finalizers: Invalid value: ["orphan","foregroundDeletion","-x"]: finalizer foregroundDeletion and orphan cannot be both set"#]].assert_eq(&format_errors(&validate::validate_create(config_maps(), &object)));
}

#[test]
fn requires_name_and_namespace_by_scope() {
    let nodes = registry().by_resource("", "v1", "nodes").expect("nodes");
    expect_test::expect![[r#"
        metadata.name: Required value: name or generateName is required
        metadata.namespace: Required value"#]]
    .assert_eq(&format_errors(&validate::validate_create(config_maps(), &json!({}))));
    let node = json!({"metadata": {"name": "n", "namespace": "x"}});
    expect_test::expect!["metadata.namespace: Forbidden: not allowed on this type"]
        .assert_eq(&format_errors(&validate::validate_create(nodes, &node)));
}

#[test]
fn update_rejects_identity_changes_and_new_finalizers_while_terminating() {
    let old = json!({"metadata": {
        "name": "a", "namespace": "n", "uid": "1",
        "creationTimestamp": "2026-01-01T00:00:00Z", "deletionTimestamp": "2026-01-01T00:00:00Z",
        "finalizers": ["x/a"],
    }});
    let mut new = old.clone();
    new["metadata"]["finalizers"] = json!(["x/a", "x/b"]);
    new["metadata"]["uid"] = json!("2");
    expect_test::expect![[r#"
        metadata.finalizers: Forbidden: no new finalizers can be added if the object is being deleted, found new finalizers []string{"x/b"}
        metadata.uid: Invalid value: "2": field is immutable"#]].assert_eq(&format_errors(&validate::validate_update(config_maps(), &new, &old)));
    new["metadata"]["finalizers"] = json!([]);
    new["metadata"]["uid"] = json!("1");
    assert_eq!(
        format_errors(&validate::validate_update(config_maps(), &new, &old)),
        "",
        "finalizers may be removed while terminating"
    );
}

#[test]
fn annotations_have_a_size_limit() {
    for (len, expected) in [
        (262_143, ""),
        (262_144, "metadata.annotations: Too long: may not be more than 262144 bytes"),
    ] {
        let annotations = json!({"k": "x".repeat(len)});
        let object =
            json!({"metadata": {"name": "a", "namespace": "b", "annotations": annotations}});
        assert_eq!(
            format_errors(&validate::validate_create(config_maps(), &object)),
            expected,
            "{len}"
        );
    }
}
