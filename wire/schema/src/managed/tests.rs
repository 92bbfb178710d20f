//! Tests of field ownership, conflicts and pruning.

mod conflicts;
mod properties;
mod server_side_apply;
mod updates;

use super::*;
use expect_test::{Expect, expect};
use kactor_json::json;

fn deployment_schema() -> &'static Schema {
    Schema::of("apps", "v1", "Deployment").expect("a built-in kind")
}

fn writer<'a>(manager: &'a str, time: &'a str, ignored: &'a FieldSet) -> FieldWriter<'a> {
    FieldWriter { manager, api_version: "apps/v1", subresource: "", time, ignored }
}

fn web_deployment(spec: Value) -> Value {
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "namespace": "default"}, "spec": spec})
}

/// Formats each managedFields entry as `manager operation time`, followed by its paths.
fn owners(object: &Value) -> String {
    let mut output = String::new();
    for entry in object["metadata"]["managedFields"].as_array().into_iter().flatten() {
        let fields = FieldSet::decode(&entry["fieldsV1"]).expect("fieldsV1 is valid");
        let text = |name: &str| entry[name].as_str().unwrap_or("-").to_owned();
        output += &format!("{} {} {}\n", text("manager"), text("operation"), text("time"));
        for path in fields.paths() {
            output += &format!("  {path}\n");
        }
    }
    output
}

#[track_caller]
fn assert_owners(object: &Value, expected: Expect) {
    expected.assert_eq(&owners(object));
}

fn apply_as_manager(
    live: Option<&Value>,
    config: Value,
    manager: &str,
    time: &str,
) -> ServerSideApplyResult {
    let no_fields = FieldSet::default();
    apply(
        deployment_schema(),
        live,
        &config,
        &writer(manager, time, &no_fields),
        OnConflict::Reject,
    )
    .expect("no conflict")
}

fn update_as_manager(live: Option<&Value>, mut new: Value, manager: &str, time: &str) -> Value {
    let no_fields = FieldSet::default();
    update_fields(deployment_schema(), live, &mut new, &writer(manager, time, &no_fields));
    new
}

fn containers(list: Value) -> Value {
    web_deployment(json!({"template": {"spec": {"containers": list}}}))
}

/// The schema of a custom resource that preserves unknown fields, with one declared struct `spec.own`.
fn preserve_unknown_schema() -> Schema {
    use crate::schema::{OwnershipField, OwnershipSchema};
    let struct_with = |name: &str, schema, resource| {
        let fields = [(name.to_owned(), OwnershipField { schema, default: None })].into();
        OwnershipSchema::Struct { fields, atomic: false, resource, preserves_unknown: true }
    };
    let spec = struct_with("own", struct_with("key", OwnershipSchema::Scalar, false), false);
    Schema::custom("apps", "v1", "Open", &struct_with("spec", spec, true))
}
