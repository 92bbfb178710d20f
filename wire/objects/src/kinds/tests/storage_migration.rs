//! Tests for StorageVersionMigration validation and table cells.

use kactor_json::{Value, json};

use super::{cells, create_errors, update_errors, write_status};

const RESOURCE: &str = "storageversionmigrations";

fn migration(group: &str, resource: &str) -> Value {
    json!({"metadata": {"name": "a", "uid": "u"}, "spec": {"resource": {"group": group, "resource": resource}}})
}

fn status(version: &str, types: &[&str]) -> Value {
    let condition = |name: &&str| json!({"type": *name, "status": "True", "reason": "Test", "lastTransitionTime": "2026-01-01T00:00:00Z"});
    let conditions: Value = types.iter().map(condition).collect();
    json!({"resourceVersion": version, "conditions": conditions})
}

#[track_caller]
fn assert_errors(errors: &str, expected: &str) {
    assert!(errors.contains(expected) && errors.is_empty() == expected.is_empty(), "{errors}");
}

#[test]
fn validates_resource() {
    for (group, resource, expected) in [
        ("", "secrets", ""),
        ("example.com", "shirts", ""),
        ("apps", "", "spec.resource.resource: Required value"),
        ("", "a.b", "spec.resource.resource: Invalid value"),
        ("A_B", "shirts", "spec.resource.group: Invalid value"),
    ] {
        assert_errors(&create_errors(RESOURCE, migration(group, resource)), expected);
    }
    let errors = update_errors(RESOURCE, &migration("a", "b"), &migration("a", "c"));
    assert_errors(&errors, "field is immutable");
}

#[test]
fn result_and_resource_version_are_final() {
    let mut old = migration("example.com", "shirts");
    old["status"] = status("7", &["Running", "Succeeded"]);
    assert_eq!(cells(RESOURCE, &old), "a|shirts.example.com|Succeeded|");
    for (new, expected) in [
        (status("7", &["Succeeded"]), ""),
        (status("8", &["Succeeded"]), "field is immutable"),
        (status("07", &["Succeeded"]), "not well formed"),
        (status("7", &["Running"]), "cannot be set to false"),
        (status("7", &["Succeeded", "Failed"]), "at the same time"),
    ] {
        assert_errors(&write_status(RESOURCE, "status", &old, new).1, expected);
    }
}
