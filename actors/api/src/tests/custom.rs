//! Custom kinds: they come with their definition, are served in its versions by its schema, and go with it.

use std::sync::Arc;

use kactor_objects::status::Reason;
use kactor_protocol::ids::Uid;
use kactor_protocol::store::{Key, Precondition, Propose, Value as StoreValue, Write};
use serde_json::{Value, json};

use super::world::{World, names, shown};
use crate::{FieldValidation, Operation, PatchType, Request, Resource, User};

/// The definition of `PLURAL.GROUP` as its controllers leave it, with the versions v1beta1 and v1.
fn definition(plural: &str, group: &str) -> Value {
    let fields =
        json!({"size": {"type": "integer"}, "color": {"type": "string", "default": "red"}});
    let spec =
        json!({"type": "object", "properties": {"spec": {"type": "object", "properties": fields}}});
    let schema = json!({"openAPIV3Schema": spec});
    let version = |name: &str| json!({"name": name, "served": true, "storage": name == "v1", "schema": schema});
    let names =
        json!({"plural": plural, "singular": "widget", "kind": "Widget", "listKind": "WidgetList"});
    let condition = |of: &str| json!({"type": of, "status": "True"});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.{group}")},
        "spec": {
            "group": group,
            "scope": "Namespaced",
            "names": names,
            "conversion": {"strategy": "None"},
            "versions": [version("v1beta1"), version("v1")],
        },
        "status": {
            "acceptedNames": names,
            "conditions": [condition("NamesAccepted"), condition("Established")],
            "storedVersions": ["v1"],
        },
    })
}

pub(super) fn widgets() -> Value {
    definition("widgets", "example.com")
}

async fn write(world: &World, write: Write) {
    world.api.store().propose(Propose::one(write), world.deadline()).await.unwrap();
}

fn key_of(definition: &Value) -> Key {
    let name = definition["metadata"]["name"].as_str().unwrap();
    Key::new("apiextensions.k8s.io", "customresourcedefinitions", "", name).unwrap()
}

pub(super) async fn define(world: &World, definition: &Value) {
    let body = definition.to_string().into();
    let value = StoreValue { storage_version: 1, flags: 0, uid: Uid::from("definition"), body };
    let (key, precondition) = (key_of(definition), Precondition::None);
    write(world, Write::Put { key, precondition, value, expires_at: None }).await;
}

async fn remove(world: &World, definition: &Value) {
    let (key, precondition) = (key_of(definition), Precondition::None);
    write(world, Write::Delete { key, precondition }).await;
}

pub(super) fn at(version: &str) -> Resource {
    Resource::new("example.com", version, "widgets").in_namespace("default")
}

pub(super) fn asked(
    world: &World,
    operation: Operation,
    resource: Resource,
    body: Value,
) -> Request {
    let body = Some(body).filter(|it| !it.is_null());
    let mut request = world.request(&User::api(), operation, resource, body);
    request.caller.field_manager = Some("test".to_owned());
    request
}

async fn create(world: &World, name: &str) -> Value {
    let body = json!({"metadata": {"name": name}, "spec": {"size": 1}});
    world.ask(asked(world, Operation::Create, at("v1"), body)).await.unwrap()
}

async fn get(world: &World, version: &str, name: &str) -> Value {
    let request = asked(world, Operation::Get, at(version).named(name), Value::Null);
    world.ask(request).await.unwrap()
}

#[tokio::test]
async fn a_kind_is_served_in_its_versions_from_its_definition_to_its_end() {
    let world = World::new().await;
    let list = |version: &str| asked(&world, Operation::List, at(version), Value::Null);
    let unknown = world.ask(list("v1")).await.unwrap_err();
    assert_eq!((unknown.code, unknown.reason), (404, Reason::NotFound));
    assert_eq!(unknown.message, "the server could not find the requested resource");

    define(&world, &widgets()).await;
    let made = create(&world, "a").await;
    assert_eq!(
        (&made["kind"], &made["spec"]),
        (&json!("Widget"), &json!({"size": 1, "color": "red"}))
    );
    for version in ["v1", "v1beta1"] {
        let api_version = format!("example.com/{version}");
        let all = world.ask(list(version)).await.unwrap();
        assert_eq!((names(&all), &all["kind"]), (vec!["a".to_owned()], &json!("WidgetList")));
        assert_eq!(
            (&all["apiVersion"], &all["items"][0]["apiVersion"]),
            (&json!(api_version), &json!(api_version))
        );
        let one = get(&world, version, "a").await;
        assert_eq!((&one, &one["apiVersion"]), (&all["items"][0], &json!(api_version)));
    }
    assert_eq!(world.ask(list("v2")).await.unwrap_err().code, 404, "a version that is not served");

    remove(&world, &widgets()).await;
    assert_eq!(world.ask(list("v1")).await.unwrap_err().code, 404);
}

#[tokio::test]
async fn unknown_fields_are_pruned_as_those_of_built_in_kinds() {
    let world = World::new().await;
    define(&world, &widgets()).await;
    let ask = |name: &str, validation| {
        let body = json!({"metadata": {"name": name, "odd": 1}, "spec": {"size": 1, "wheels": 4}});
        let mut request = asked(&world, Operation::Create, at("v1"), body);
        request.options.field_validation = validation;
        request
    };
    let strict = world.ask(ask("a", FieldValidation::Strict)).await.unwrap_err();
    assert_eq!(strict.code, 400, "{strict}");
    assert!(strict.message.contains(r#"unknown field "spec.wheels""#), "{strict}");
    let warned = world.api.handle(ask("b", FieldValidation::Warn)).await.unwrap();
    assert_eq!(
        warned.warnings,
        [r#"unknown field "metadata.odd""#, r#"unknown field "spec.wheels""#]
    );
    let ignored = world.api.handle(ask("c", FieldValidation::Ignore)).await.unwrap();
    assert!(ignored.warnings.is_empty());
    let stands = get(&world, "v1", "c").await;
    assert!(stands["spec"].get("wheels").is_none() && stands["metadata"].get("odd").is_none());

    let body = json!({"metadata": {"name": "d", "labels": ["x"]}});
    let refused = world.ask(asked(&world, Operation::Create, at("v1"), body)).await.unwrap_err();
    assert_eq!(refused.code, 400, "{refused}");
    let body = json!({"metadata": {"name": "d"}, "spec": {"size": "large"}});
    let refused = world.ask(asked(&world, Operation::Create, at("v1"), body)).await.unwrap_err();
    assert_eq!(refused.code, 422, "the schema judges types: {refused}");
}

#[tokio::test]
async fn three_of_the_four_patches_are_taken() {
    let world = World::new().await;
    define(&world, &widgets()).await;
    create(&world, "a").await;
    let applied = |name: &str| {
        json!({
            "apiVersion": "example.com/v1",
            "kind": "Widget",
            "metadata": {"name": name},
            "spec": {"color": "blue"},
        })
    };
    for (patch_type, patch, spec) in [
        (PatchType::Merge, json!({"spec": {"size": 2}}), json!({"size": 2, "color": "red"})),
        (PatchType::Json, json!([{"op": "remove", "path": "/spec/size"}]), json!({"color": "red"})),
        (PatchType::Apply, applied("a"), json!({"color": "blue"})),
    ] {
        let mut request = asked(&world, Operation::Patch(patch_type), at("v1").named("a"), patch);
        request.options.conflicts = match patch_type {
            PatchType::Apply => crate::Conflicts::Force,
            _ => crate::Conflicts::Refuse,
        };
        assert_eq!(world.ask(request).await.unwrap()["spec"], spec, "{patch_type:?}");
    }
    let apply = Operation::Patch(PatchType::Apply);
    let made = world.ask(asked(&world, apply, at("v1").named("b"), applied("b"))).await.unwrap();
    let owned = json!({"f:spec": {"f:color": {}}});
    assert_eq!(made["metadata"]["managedFields"][0]["fieldsV1"], owned);

    let strategic = Operation::Patch(PatchType::Strategic);
    let patch = json!({"spec": {"size": 3}});
    let refused =
        world.ask(asked(&world, strategic, at("v1").named("a"), patch)).await.unwrap_err();
    assert_eq!((refused.code, refused.reason), (415, Reason::UnsupportedMediaType));
    assert!(refused.message.ends_with(
        "application/json-patch+json, application/merge-patch+json, application/apply-patch+yaml"
    ));
}

#[tokio::test]
async fn who_applies_a_status_owns_nothing_else() {
    let world = World::new().await;
    let mut defined = widgets();
    let status = json!({"type": "object", "properties": {"ready": {"type": "boolean"}}});
    for version in defined["spec"]["versions"].as_array_mut().unwrap() {
        version["subresources"] = json!({"status": {}});
        version["schema"]["openAPIV3Schema"]["properties"]["status"] = status.clone();
    }
    define(&world, &defined).await;
    create(&world, "a").await;
    let applied = json!({
        "apiVersion": "example.com/v1",
        "kind": "Widget",
        "metadata": {"name": "a", "labels": {"x": "y"}},
        "spec": {"size": 9},
        "status": {"ready": true},
    });
    let (apply, status) = (Operation::Patch(PatchType::Apply), at("v1").named("a"));
    let request = asked(&world, apply, status.subresource("status"), applied);
    let written = world.ask(request).await.unwrap();
    assert_eq!((&written["status"]["ready"], &written["spec"]["size"]), (&json!(true), &json!(1)));
    assert!(written["metadata"].get("labels").is_none(), "{written}");
    let all = written["metadata"]["managedFields"].as_array().unwrap();
    let own = all.iter().find(|it| it["subresource"] == "status").unwrap();
    assert_eq!(own["fieldsV1"], json!({"f:status": {"f:ready": {}}}));
}

#[tokio::test]
async fn what_was_stored_before_is_read_as_the_definition_says_now() {
    let world = World::new().await;
    let mut before = widgets();
    before["spec"]["versions"][0]["storage"] = json!(true);
    before["spec"]["versions"][1]["storage"] = json!(false);
    for version in 0..2_usize {
        let schema = &mut before["spec"]["versions"][version]["schema"]["openAPIV3Schema"];
        schema["properties"]["spec"]["properties"]["color"] = json!({"type": "string"});
    }
    define(&world, &before).await;
    assert_eq!(create(&world, "a").await["spec"], json!({"size": 1}));
    let key = Key::new("example.com", "widgets", "default", "a").unwrap();
    let stored = || -> Value {
        let stored = world.api.store().get(&key).unwrap();
        serde_json::from_slice(&stored.value.body).unwrap()
    };
    assert_eq!(stored()["apiVersion"], "example.com/v1beta1");

    define(&world, &widgets()).await;
    let now = get(&world, "v1", "a").await;
    assert_eq!(
        (&now["apiVersion"], &now["spec"]["color"]),
        (&json!("example.com/v1"), &json!("red"))
    );
    assert_eq!(stored()["apiVersion"], "example.com/v1beta1", "reading writes nothing");
    // An update that says nothing new moves it to the version that is stored now, and only once.
    let update = |body| asked(&world, Operation::Update, at("v1").named("a"), body);
    let moved = world.ask(update(now)).await.unwrap();
    assert_eq!(stored()["apiVersion"], "example.com/v1");
    assert_eq!(world.ask(update(moved.clone())).await.unwrap(), moved);
}

#[tokio::test]
async fn a_watch_ends_with_its_version_and_behind_the_last_object() {
    let world = World::new().await;
    define(&world, &widgets()).await;
    let request = |version: &str| {
        let mut request = world.watch_request("configmaps");
        request.resource = at(version);
        request
    };
    let mut old = world.api.watch(request("v1beta1")).await.unwrap();
    let mut new = world.api.watch(request("v1")).await.unwrap();
    create(&world, "a").await;
    for (watch, version) in [(&mut old, "v1beta1"), (&mut new, "v1")] {
        let event = watch.next().await.unwrap();
        let object: Value = serde_json::from_slice(&event.object).unwrap();
        assert_eq!(
            (shown(&event), &object["apiVersion"]),
            ("ADDED a".to_owned(), &json!(format!("example.com/{version}")))
        );
    }
    let mut without = widgets();
    without["spec"]["versions"][0]["served"] = json!(false);
    define(&world, &without).await;
    assert!(old.next().await.is_none(), "v1beta1 is served no more");

    create(&world, "b").await;
    assert_eq!(shown(&new.next().await.unwrap()), "ADDED b", "v1 is");
    let delete = asked(&world, Operation::Delete, at("v1").named("b"), Value::Null);
    world.ask(delete).await.unwrap();
    remove(&world, &without).await;
    assert_eq!(shown(&new.next().await.unwrap()), "DELETED b");
    assert!(new.next().await.is_none());
    assert_eq!(world.api.watch(request("v1")).await.map(drop).unwrap_err().code, 404);
}

#[tokio::test]
async fn while_a_definition_goes_its_objects_can_go_but_none_can_come() {
    let world = World::new().await;
    define(&world, &widgets()).await;
    create(&world, "a").await;
    create(&world, "b").await;
    let mut going = widgets();
    going["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    define(&world, &going).await;
    let body = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "c"}});
    for (operation, resource) in
        [(Operation::Create, at("v1")), (Operation::Patch(PatchType::Apply), at("v1").named("c"))]
    {
        let refused =
            world.ask(asked(&world, operation, resource, body.clone())).await.unwrap_err();
        assert_eq!((refused.code, refused.reason), (405, Reason::MethodNotAllowed));
        assert_eq!(
            refused.message,
            "create not allowed while custom resource definition is terminating"
        );
    }
    let all = asked(&world, Operation::DeleteCollection, at("v1"), Value::Null);
    assert_eq!(names(&world.ask(all).await.unwrap()), ["a", "b"]);
    let left = world.ask(asked(&world, Operation::List, at("v1"), Value::Null)).await.unwrap();
    assert!(names(&left).is_empty());
}

#[tokio::test]
async fn only_what_changed_is_read_again_and_no_definition_takes_a_place() {
    let world = World::new().await;
    define(&world, &widgets()).await;
    let row = || world.api.kinds().by_resource("example.com", "v1", "widgets").cloned().unwrap();
    let (kinds, before) = (world.api.kinds(), row());
    assert!(Arc::ptr_eq(&kinds, &world.api.kinds()), "nothing changed");
    for (plural, group, is_served) in [
        ("gadgets", "example.com", true),
        ("deployments", "apps", false),
        ("clusterips", "kactor.internal", false),
    ] {
        define(&world, &definition(plural, group)).await;
        let found = world.api.kinds().by_resource(group, "v1beta1", plural).is_some();
        assert_eq!(found, is_served, "{plural}.{group}");
    }
    assert!(Arc::ptr_eq(&before, &row()), "the other definition was not read again");
    let mut proposed = definition("proposals", "example.com");
    proposed["status"] = json!({});
    define(&world, &proposed).await;
    let found = world.api.kinds().by_resource("example.com", "v1", "proposals").is_some();
    assert!(!found, "its names are not accepted yet");
}

#[tokio::test]
async fn an_object_is_read_with_the_defaults_of_the_version_that_it_is_stored_in() {
    let world = World::new().await;
    let mut definition = widgets();
    define(&world, &definition).await;
    create(&world, "a").await;
    for (at, shape) in [(0, "old"), (1, "new")] {
        let schema = &mut definition["spec"]["versions"][at]["schema"]["openAPIV3Schema"];
        let fields = &mut schema["properties"]["spec"]["properties"];
        fields["shape"] = json!({"type": "string", "default": shape});
        fields[shape] = json!({"type": "boolean", "default": true});
    }
    let expected = json!({"size": 1, "color": "red", "shape": "new"});
    define(&world, &definition).await;
    assert_eq!(get(&world, "v1beta1", "a").await["spec"], expected);

    let versions = &mut definition["spec"]["versions"];
    versions[0]["storage"] = json!(true);
    versions[1]["storage"] = json!(false);
    versions[1]["served"] = json!(false);
    define(&world, &definition).await;
    assert_eq!(get(&world, "v1beta1", "a").await["spec"], expected, "also when that is not served");
}
