//! Tests of the keys that Kubernetes writes even if they are unset.

use bytes::Bytes;
use kactor_json::{Value, json};
use kactor_objects::registry::registry;
use kactor_objects::{json, meta};
use kactor_schema::{NodeShape, SchemaNode, UnsetValue, zero_of};

use super::fixture::{ApiFixture, deployment, pod};
use crate::unset_fields::{UnsetFields, add_to_value};
use crate::{IncludeObject, Operation, PatchType, Request, Resource, ResponseFormat, User};

/// The same rule on a parsed value.
fn complete(node: SchemaNode<'_>, value: &mut Value) {
    match (node.shape(), value) {
        (NodeShape::Struct(fields), Value::Object(object)) => {
            for field in fields.fields() {
                let unset = match (field.unset_value(), object.get(field.name())) {
                    (UnsetValue::Zero, None) => Some(zero_of(field.node())),
                    (UnsetValue::Null | UnsetValue::NullIfEmpty, None) => Some(Value::Null),
                    (UnsetValue::NullIfEmpty, Some(it)) if *it == json!([]) => Some(Value::Null),
                    _ => None,
                };
                if let Some(unset) = unset {
                    object.insert(field.name().to_owned(), unset);
                }
                if let Some(child) = object.get_mut(field.name()) {
                    complete(field.node(), child);
                }
            }
        }
        (NodeShape::Map(node), Value::Object(map)) => {
            map.values_mut().for_each(|it| complete(node, it));
        }
        (NodeShape::List(list), Value::Array(items)) => {
            items.iter_mut().for_each(|it| complete(list.items, it));
        }
        _ => {}
    }
}

/// Empties every object and list at this depth.
fn truncate(value: &mut Value, depth: usize) {
    match (value, depth.checked_sub(1)) {
        (Value::Object(it), Some(depth)) => it.values_mut().for_each(|it| truncate(it, depth)),
        (Value::Array(it), Some(depth)) => it.iter_mut().for_each(|it| truncate(it, depth)),
        (value @ Value::Object(_), None) => *value = json!({}),
        (value @ Value::Array(_), None) => *value = json!([]),
        _ => {}
    }
}

#[test]
fn editing_the_text_equals_completing_the_parsed_object() {
    let mut n_kinds = 0;
    for kind in registry().iter() {
        let Some(sample) = super::stored_text::sample(kind) else { continue };
        let schema = kind.schema().unwrap();
        for depth in 0..12 {
            let mut object = sample.clone();
            truncate(&mut object, depth);
            json::remove(&mut object, "metadata.ownerReferences");
            let text = Bytes::from(object.to_vec());
            let edited = UnsetFields::find(schema, &text).apply(text.clone());
            complete(schema.root(), &mut object);
            assert_eq!(kactor_json::parse(&edited).unwrap(), object, "{} {depth}", kind.kind);
            assert_eq!(UnsetFields::find(schema, &edited).edits().count(), 0);
            assert_eq!(UnsetFields::find(schema, &text[..text.len() - 1]).edits().count(), 0);
        }
        n_kinds += 1;
    }
    assert!(n_kinds > 50, "only {n_kinds} samples were found");
}

#[test]
fn unset_fields_follow_the_go_types() {
    const RBAC: &str = "rbac.authorization.k8s.io/v1";
    const CRD: (&str, &str) = ("apiextensions.k8s.io/v1", "CustomResourceDefinition");
    let null = || Some(Value::Null);
    for ((api_version, kind), mut object, path, expected) in [
        (("v1", "Event"), json!({}), "lastTimestamp", null()),
        (("v1", "Event"), json!({}), "reportingInstance", Some(json!(""))),
        (("v1", "Event"), json!({}), "series", None),
        (("v1", "Event"), json!({}), "metadata.creationTimestamp", None),
        (("v1", "Event"), json!({"series": {}}), "series", Some(json!({"lastObservedTime": null}))),
        (("v1", "Service"), json!({}), "status", Some(json!({"loadBalancer": {}}))),
        (("storage.k8s.io/v1", "CSINode"), json!({}), "spec.drivers", null()),
        ((RBAC, "Role"), json!({"rules": []}), "rules", null()),
        (CRD, json!({}), "status.conditions", null()),
        (CRD, json!({"status": {"conditions": []}}), "status.conditions", Some(json!([]))),
    ] {
        (object["apiVersion"], object["kind"]) = (api_version.into(), kind.into());
        let completed =
            add_to_value(registry().by_api_version(api_version, kind).unwrap(), &object);
        assert_eq!(json::find(&completed, path), expected.as_ref(), "{completed}");
    }
}

fn request(
    fixture: &ApiFixture,
    operation: Operation,
    resource: &Resource,
    body: Option<Value>,
) -> Request {
    let mut request = fixture.request(&User::api_server(), operation, resource.clone(), body);
    request.options.format = ResponseFormat::CompleteObject;
    request
}

#[tokio::test]
async fn every_response_has_the_unset_fields_and_writing_them_back_changes_nothing() {
    let fixture = ApiFixture::new().await;
    let mut projected = pod("a");
    projected["spec"]["volumes"] = json!([{"name": "v", "projected": {}}]);
    let mut workload = deployment("a");
    workload["spec"]["template"]["spec"] = projected["spec"].clone();
    let event = json!({
        "eventTime": "2026-01-02T03:04:05.000000Z", "reportingController": "example.com/c",
        "reportingInstance": "c", "action": "A", "reason": "R", "type": "Normal",
    });
    let slice = json!({"addressType": "IPv4"});
    for (group, plural, mut object, null) in [
        ("", "pods", projected, r#""sources":null"#),
        ("apps", "deployments", workload, r#""sources":null"#),
        ("events.k8s.io", "events", event, r#""deprecatedLastTimestamp":null"#),
        ("discovery.k8s.io", "endpointslices", slice, r#""endpoints":null"#),
        ("rbac.authorization.k8s.io", "roles", json!({}), r#""rules":null"#),
    ] {
        json::set(&mut object, "metadata.name", "a");
        let collection = Resource::new(group, "v1", plural).in_namespace("default");
        let named = collection.clone().named("a");
        let send =
            |operation, resource, body| fixture.send(request(&fixture, operation, resource, body));
        let created = send(Operation::Create, &collection, Some(object)).await.unwrap();
        assert!(created.to_string().contains(null), "{created}");
        assert_eq!(send(Operation::Get, &named, None).await.unwrap(), created);
        assert_eq!(send(Operation::Update, &named, Some(created.clone())).await.unwrap(), created);

        let mut stored = request(&fixture, Operation::Get, &named, None);
        stored.options.format = ResponseFormat::Object;
        let stored = fixture.send(stored).await.unwrap();
        assert!(!stored.to_string().contains(null), "in-process callers get {stored}");

        let mut watch = fixture.watch_request("pods");
        (watch.resource, watch.format) = (named.clone(), ResponseFormat::CompleteObject);
        let event = fixture.api.watch(watch).await.unwrap().next().await.unwrap();
        assert_eq!(kactor_json::parse(&event.object).unwrap(), created);

        for (operation, resource) in [(Operation::Get, &named), (Operation::List, &collection)] {
            let mut table = request(&fixture, operation, resource, None);
            table.options.format = ResponseFormat::Table(IncludeObject::Object);
            assert_eq!(fixture.send(table).await.unwrap()["rows"][0]["object"], created);
        }
        let mut item = created.clone();
        json::remove(&mut item, "apiVersion");
        json::remove(&mut item, "kind");
        for operation in [Operation::List, Operation::DeleteCollection] {
            let list = send(operation, &collection, None).await.unwrap();
            assert_eq!(list["items"][0], item, "{operation:?}");
        }
    }
}

#[tokio::test]
async fn json_patch_can_name_an_unset_field() {
    let fixture = ApiFixture::new().await;
    let mut pod = fixture.create("pods", pod("a")).await.unwrap();
    pod["status"]["conditions"] = json!([{"type": "example.com/a", "status": "True"}]);
    let updated = fixture.update("pods/a/status", pod).await.unwrap();
    let patch = json!([{"op": "remove", "path": "/status/conditions/0/lastProbeTime"}]);
    let patched = fixture.patch("pods/a/status", PatchType::Json, patch).await.unwrap();
    assert_eq!(meta::resource_version(&patched), meta::resource_version(&updated));
}
