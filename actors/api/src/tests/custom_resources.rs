//! Tests of custom resources: how their CRD controls serving, versions, schema and deletion.

use std::sync::Arc;

use futures::FutureExt;
use kactor_json::{Value, json};
use kactor_objects::status::StatusReason;
use kactor_protocol::ids::Uid;
use kactor_protocol::store::{Key, Precondition, Propose, StoreValue, Write};

use super::fixture::{ApiFixture, event_summary, item_names};
use super::webhooks::{configure_webhook, patch_response, rule};
use crate::{
    Caller, FieldValidation, IncludeObject, Operation, PatchType, Request, Resource,
    ResponseFormat, User,
};

/// Returns an established CRD for `PLURAL.GROUP` with the versions v1beta1 and v1.
fn established_crd(plural: &str, group: &str) -> Value {
    let fields =
        json!({"size": {"type": "integer"}, "color": {"type": "string", "default": "red"}});
    let spec =
        json!({"type": "object", "properties": {"spec": {"type": "object", "properties": fields}}});
    let schema = json!({"openAPIV3Schema": spec});
    let version = |name: &str| json!({"name": name, "served": true, "storage": name == "v1", "schema": schema});
    let names =
        json!({"plural": plural, "singular": "widget", "kind": "Widget", "listKind": "WidgetList"});
    let condition = |condition_type: &str| json!({"type": condition_type, "status": "True"});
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

pub(super) fn widget_crd() -> Value {
    established_crd("widgets", "example.com")
}

async fn write(fixture: &ApiFixture, write: Write) {
    fixture.api.store().propose(Propose::single_write(write), fixture.deadline()).await.unwrap();
}

fn crd_key(crd: &Value) -> Key {
    let name = crd["metadata"]["name"].as_str().unwrap();
    Key::new("apiextensions.k8s.io", "customresourcedefinitions", "", name).unwrap()
}

pub(super) async fn store_crd(fixture: &ApiFixture, crd: &Value) {
    let body = crd.to_string().into();
    let value = StoreValue { storage_version: 1, flags: 0, uid: Uid::from("definition"), body };
    let (key, precondition) = (crd_key(crd), Precondition::None);
    write(fixture, Write::Put { key, precondition, value, expires_at: None }).await;
}

pub(super) async fn remove_crd(fixture: &ApiFixture, crd: &Value) {
    let (key, precondition) = (crd_key(crd), Precondition::None);
    write(fixture, Write::Delete { key, precondition }).await;
}

pub(super) fn widgets_resource(version: &str) -> Resource {
    Resource::new("example.com", version, "widgets").in_namespace("default")
}

pub(super) fn api_request(
    fixture: &ApiFixture,
    operation: Operation,
    resource: Resource,
    body: Value,
) -> Request {
    let body = Some(body).filter(|it| !it.is_null());
    let mut request = fixture.request(&User::api_server(), operation, resource, body);
    request.caller.field_manager = Some("test".to_owned());
    request
}

async fn create(fixture: &ApiFixture, name: &str) -> Value {
    let body = json!({"metadata": {"name": name}, "spec": {"size": 1}});
    fixture
        .send(api_request(fixture, Operation::Create, widgets_resource("v1"), body))
        .await
        .unwrap()
}

async fn get(fixture: &ApiFixture, version: &str, name: &str) -> Value {
    let request =
        api_request(fixture, Operation::Get, widgets_resource(version).named(name), Value::Null);
    fixture.send(request).await.unwrap()
}

#[tokio::test]
async fn serves_all_versions_while_crd_exists() {
    let fixture = ApiFixture::new().await;
    let list = |version: &str| {
        api_request(&fixture, Operation::List, widgets_resource(version), Value::Null)
    };
    let unknown = fixture.send(list("v1")).await.unwrap_err();
    assert_eq!((unknown.code, unknown.reason), (404, StatusReason::NotFound));
    assert_eq!(unknown.message, "the server could not find the requested resource");

    store_crd(&fixture, &widget_crd()).await;
    let created = create(&fixture, "a").await;
    assert_eq!(
        (&created["kind"], &created["spec"]),
        (&json!("Widget"), &json!({"size": 1, "color": "red"}))
    );
    for version in ["v1", "v1beta1"] {
        let api_version = format!("example.com/{version}");
        let widget_list = fixture.send(list(version)).await.unwrap();
        assert_eq!(
            (item_names(&widget_list), &widget_list["kind"]),
            (vec!["a".to_owned()], &json!("WidgetList"))
        );
        assert_eq!(
            (&widget_list["apiVersion"], &widget_list["items"][0]["apiVersion"]),
            (&json!(api_version), &json!(api_version))
        );
        let widget = get(&fixture, version, "a").await;
        assert_eq!(
            (&widget, &widget["apiVersion"]),
            (&widget_list["items"][0], &json!(api_version))
        );
    }
    assert_eq!(
        fixture.send(list("v2")).await.unwrap_err().code,
        404,
        "a version that is not served"
    );

    remove_crd(&fixture, &widget_crd()).await;
    assert_eq!(fixture.send(list("v1")).await.unwrap_err().code, 404);
}

#[tokio::test]
async fn prunes_unknown_fields() {
    let fixture = ApiFixture::new().await;
    store_crd(&fixture, &widget_crd()).await;
    let create_request = |name: &str, validation| {
        let body =
            json!({"metadata": {"name": name, "unknown": 1}, "spec": {"size": 1, "wheels": 4}});
        let mut request = api_request(&fixture, Operation::Create, widgets_resource("v1"), body);
        request.options.field_validation = validation;
        request
    };
    let strict = fixture.send(create_request("a", FieldValidation::Strict)).await.unwrap_err();
    assert_eq!(strict.code, 400, "{strict}");
    assert!(strict.message.contains(r#"unknown field "spec.wheels""#), "{strict}");
    let warned = fixture.api.handle(create_request("b", FieldValidation::Warn)).await.unwrap();
    assert_eq!(
        warned.warnings,
        [r#"unknown field "metadata.unknown""#, r#"unknown field "spec.wheels""#]
    );
    let ignored = fixture.api.handle(create_request("c", FieldValidation::Ignore)).await.unwrap();
    assert!(ignored.warnings.is_empty());
    let stored = get(&fixture, "v1", "c").await;
    assert!(stored["spec"].get("wheels").is_none() && stored["metadata"].get("unknown").is_none());

    let body = json!({"metadata": {"name": "d", "labels": ["x"]}});
    let error = fixture
        .send(api_request(&fixture, Operation::Create, widgets_resource("v1"), body))
        .await
        .unwrap_err();
    assert_eq!(error.code, 400, "{error}");
    let body = json!({"metadata": {"name": "d"}, "spec": {"size": "large"}});
    let error = fixture
        .send(api_request(&fixture, Operation::Create, widgets_resource("v1"), body))
        .await
        .unwrap_err();
    assert_eq!(error.code, 422, "the schema validates types: {error}");
}

#[tokio::test]
async fn supports_all_patch_types_except_strategic_merge() {
    let fixture = ApiFixture::new().await;
    store_crd(&fixture, &widget_crd()).await;
    create(&fixture, "a").await;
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
        let mut request = api_request(
            &fixture,
            Operation::Patch(patch_type),
            widgets_resource("v1").named("a"),
            patch,
        );
        request.options.conflicts = match patch_type {
            PatchType::Apply => crate::ApplyConflicts::Force,
            _ => crate::ApplyConflicts::Reject,
        };
        assert_eq!(fixture.send(request).await.unwrap()["spec"], spec, "{patch_type:?}");
    }
    let apply = Operation::Patch(PatchType::Apply);
    let created = fixture
        .send(api_request(&fixture, apply, widgets_resource("v1").named("b"), applied("b")))
        .await
        .unwrap();
    let owned = json!({"f:spec": {"f:color": {}}});
    assert_eq!(created["metadata"]["managedFields"][0]["fieldsV1"], owned);

    let strategic = Operation::Patch(PatchType::Strategic);
    let patch = json!({"spec": {"size": 3}});
    let error = fixture
        .send(api_request(&fixture, strategic, widgets_resource("v1").named("a"), patch))
        .await
        .unwrap_err();
    assert_eq!((error.code, error.reason), (415, StatusReason::UnsupportedMediaType));
    assert!(error.message.ends_with(
        "application/json-patch+json, application/merge-patch+json, application/apply-patch+yaml"
    ));
}

#[tokio::test]
async fn status_apply_owns_only_status() {
    let fixture = ApiFixture::new().await;
    let mut crd = widget_crd();
    let status = json!({"type": "object", "properties": {"ready": {"type": "boolean"}}});
    for version in crd["spec"]["versions"].as_array_mut().unwrap() {
        version["subresources"] = json!({"status": {}});
        version["schema"]["openAPIV3Schema"]["properties"]["status"] = status.clone();
    }
    store_crd(&fixture, &crd).await;
    create(&fixture, "a").await;
    let applied = json!({
        "apiVersion": "example.com/v1",
        "kind": "Widget",
        "metadata": {"name": "a", "labels": {"x": "y"}},
        "spec": {"size": 9},
        "status": {"ready": true},
    });
    let (apply, status) = (Operation::Patch(PatchType::Apply), widgets_resource("v1").named("a"));
    let request = api_request(&fixture, apply, status.subresource("status"), applied);
    let written = fixture.send(request).await.unwrap();
    assert_eq!((&written["status"]["ready"], &written["spec"]["size"]), (&json!(true), &json!(1)));
    assert!(written["metadata"].get("labels").is_none(), "{written}");
    let entries = written["metadata"]["managedFields"].as_array().unwrap();
    let status_entry = entries.iter().find(|it| it["subresource"] == "status").unwrap();
    assert_eq!(status_entry["fieldsV1"], json!({"f:status": {"f:ready": {}}}));
}

#[tokio::test]
async fn reads_old_objects_with_current_crd() {
    let fixture = ApiFixture::new().await;
    let mut old_crd = widget_crd();
    old_crd["spec"]["versions"][0]["storage"] = json!(true);
    old_crd["spec"]["versions"][1]["storage"] = json!(false);
    for version in 0..2_usize {
        let schema = &mut old_crd["spec"]["versions"][version]["schema"]["openAPIV3Schema"];
        schema["properties"]["spec"]["properties"]["color"] = json!({"type": "string"});
    }
    store_crd(&fixture, &old_crd).await;
    assert_eq!(create(&fixture, "a").await["spec"], json!({"size": 1}));
    let key = Key::new("example.com", "widgets", "default", "a").unwrap();
    let stored = || -> Value {
        let stored = fixture.api.store().get(&key).unwrap();
        serde_json::from_slice(&stored.value.body).unwrap()
    };
    assert_eq!(stored()["apiVersion"], "example.com/v1beta1");

    store_crd(&fixture, &widget_crd()).await;
    let current = get(&fixture, "v1", "a").await;
    assert_eq!(
        (&current["apiVersion"], &current["spec"]["color"]),
        (&json!("example.com/v1"), &json!("red"))
    );
    assert_eq!(stored()["apiVersion"], "example.com/v1beta1", "reading writes nothing");
    // A no-op update migrates the object to the current storage version, once.
    let update =
        |body| api_request(&fixture, Operation::Update, widgets_resource("v1").named("a"), body);
    let migrated = fixture.send(update(current)).await.unwrap();
    assert_eq!(stored()["apiVersion"], "example.com/v1");
    assert_eq!(fixture.send(update(migrated.clone())).await.unwrap(), migrated);
}

#[tokio::test]
async fn watch_ends_when_version_or_crd_is_removed() {
    let fixture = ApiFixture::new().await;
    store_crd(&fixture, &widget_crd()).await;
    let request = |version: &str| {
        let mut request = fixture.watch_request("configmaps");
        request.resource = widgets_resource(version);
        request
    };
    let mut beta_watch = fixture.api.watch(request("v1beta1")).await.unwrap();
    let mut v1_watch = fixture.api.watch(request("v1")).await.unwrap();
    create(&fixture, "a").await;
    for (watch, version) in [(&mut beta_watch, "v1beta1"), (&mut v1_watch, "v1")] {
        let event = watch.next().await.unwrap();
        let object = kactor_json::parse(&event.object).unwrap();
        assert_eq!(
            (event_summary(&event), &object["apiVersion"]),
            ("ADDED a".to_owned(), &json!(format!("example.com/{version}")))
        );
    }
    let mut crd_without_beta = widget_crd();
    crd_without_beta["spec"]["versions"][0]["served"] = json!(false);
    store_crd(&fixture, &crd_without_beta).await;
    assert!(beta_watch.next().await.is_none(), "v1beta1 is no longer served");

    create(&fixture, "b").await;
    assert_eq!(event_summary(&v1_watch.next().await.unwrap()), "ADDED b", "v1 is still served");
    let delete =
        api_request(&fixture, Operation::Delete, widgets_resource("v1").named("b"), Value::Null);
    fixture.send(delete).await.unwrap();
    remove_crd(&fixture, &crd_without_beta).await;
    assert_eq!(event_summary(&v1_watch.next().await.unwrap()), "DELETED b");
    assert!(v1_watch.next().await.is_none());
    assert_eq!(fixture.api.watch(request("v1")).await.map(drop).unwrap_err().code, 404);
}

#[tokio::test]
async fn only_a_table_watch_ends_when_the_columns_change() {
    let fixture = ApiFixture::new().await;
    let mut crd = widget_crd();
    store_crd(&fixture, &crd).await;
    let watch = async |format| {
        let mut request = fixture.watch_request("configmaps");
        (request.resource, request.format) = (widgets_resource("v1"), format);
        fixture.api.watch(request).await.unwrap()
    };
    let mut tables = watch(ResponseFormat::Table(IncludeObject::None)).await;
    let mut objects = watch(ResponseFormat::Object).await;
    crd["metadata"]["labels"] = json!({"changed": "no-column"});
    store_crd(&fixture, &crd).await;
    assert!(tables.next().now_or_never().is_none() && objects.next().now_or_never().is_none());
    crd["spec"]["versions"][1]["additionalPrinterColumns"] =
        json!([{"name": "Size", "type": "integer", "jsonPath": ".spec.size"}]);
    store_crd(&fixture, &crd).await;
    assert!(tables.next().now_or_never().is_some_and(|it| it.is_none()));
    assert!(objects.next().now_or_never().is_none());
    create(&fixture, "a").await;
    assert_eq!(event_summary(&objects.next().await.unwrap()), "ADDED a");
}

#[tokio::test]
async fn only_the_crd_controller_deletes_without_webhooks() {
    let fixture = ApiFixture::new().await;
    store_crd(&fixture, &widget_crd()).await;
    create(&fixture, "a").await;
    let rule = json!({"operations": ["DELETE"], "apiGroups": ["example.com"], "apiVersions": ["*"], "resources": ["widgets"]});
    configure_webhook(
        &fixture,
        ("validating", "a"),
        json!({"rules": [rule]}),
        |_| json!({"allowed": false}),
    )
    .await;
    let mut user = User::controller(Caller::CRD_CONTROLLER);
    user.groups.push("system:masters".into());
    for is_in_process in [false, true] {
        let mut request =
            fixture.request(&user, Operation::Delete, widgets_resource("v1").named("a"), None);
        request.caller.user_agent = Caller::CRD_CONTROLLER.to_owned();
        request.caller.is_in_process = is_in_process;
        let is_denied =
            fixture.send(request).await.err().map(|it| it.message.contains("denied the request"));
        assert_eq!(is_denied, (!is_in_process).then_some(true));
    }
}

#[tokio::test]
async fn terminating_crd_allows_delete_but_not_create() {
    let fixture = ApiFixture::new().await;
    store_crd(&fixture, &widget_crd()).await;
    create(&fixture, "a").await;
    create(&fixture, "b").await;
    let mut terminating = widget_crd();
    terminating["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    store_crd(&fixture, &terminating).await;
    let body = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "c"}});
    for (operation, resource) in [
        (Operation::Create, widgets_resource("v1")),
        (Operation::Patch(PatchType::Apply), widgets_resource("v1").named("c")),
    ] {
        let error = fixture
            .send(api_request(&fixture, operation, resource, body.clone()))
            .await
            .unwrap_err();
        assert_eq!((error.code, error.reason), (405, StatusReason::MethodNotAllowed));
        assert_eq!(
            error.message,
            "create not allowed while custom resource definition is terminating"
        );
    }
    let delete_all =
        api_request(&fixture, Operation::DeleteCollection, widgets_resource("v1"), Value::Null);
    assert_eq!(item_names(&fixture.send(delete_all).await.unwrap()), ["a", "b"]);
    let remaining = fixture
        .send(api_request(&fixture, Operation::List, widgets_resource("v1"), Value::Null))
        .await
        .unwrap();
    assert!(item_names(&remaining).is_empty());
}

#[tokio::test]
async fn reparses_only_changed_crds_and_never_shadows_built_ins() {
    let fixture = ApiFixture::new().await;
    store_crd(&fixture, &widget_crd()).await;
    let widget_kind =
        || fixture.api.kinds().by_resource("example.com", "v1", "widgets").cloned().unwrap();
    let (kinds, before) = (fixture.api.kinds(), widget_kind());
    assert!(Arc::ptr_eq(&kinds, &fixture.api.kinds()), "nothing changed");
    for (plural, group, is_served) in [
        ("gadgets", "example.com", true),
        ("deployments", "apps", false),
        ("clusterips", "kactor.internal", false),
    ] {
        store_crd(&fixture, &established_crd(plural, group)).await;
        let is_found = fixture.api.kinds().by_resource(group, "v1beta1", plural).is_some();
        assert_eq!(is_found, is_served, "{plural}.{group}");
    }
    assert!(Arc::ptr_eq(&before, &widget_kind()), "the unchanged CRD was not parsed again");
    let mut proposed = established_crd("proposals", "example.com");
    proposed["status"] = json!({});
    store_crd(&fixture, &proposed).await;
    let is_found = fixture.api.kinds().by_resource("example.com", "v1", "proposals").is_some();
    assert!(!is_found, "its names are not accepted yet");
}

#[tokio::test]
async fn applies_defaults_of_stored_version() {
    let fixture = ApiFixture::new().await;
    let mut crd = widget_crd();
    store_crd(&fixture, &crd).await;
    create(&fixture, "a").await;
    for (index, shape) in [(0, "old"), (1, "new")] {
        let schema = &mut crd["spec"]["versions"][index]["schema"]["openAPIV3Schema"];
        let fields = &mut schema["properties"]["spec"]["properties"];
        fields["shape"] = json!({"type": "string", "default": shape});
        fields[shape] = json!({"type": "boolean", "default": true});
    }
    let expected = json!({"size": 1, "color": "red", "shape": "new"});
    store_crd(&fixture, &crd).await;
    assert_eq!(get(&fixture, "v1beta1", "a").await["spec"], expected);

    let versions = &mut crd["spec"]["versions"];
    versions[0]["storage"] = json!(true);
    versions[1]["storage"] = json!(false);
    versions[1]["served"] = json!(false);
    store_crd(&fixture, &crd).await;
    assert_eq!(
        get(&fixture, "v1beta1", "a").await["spec"],
        expected,
        "the stored version's defaults apply even if that version is not served"
    );
}

#[tokio::test]
async fn forbidden_null_is_rejected_only_from_a_webhook() {
    let fixture = ApiFixture::new().await;
    let mut crd = widget_crd();
    let version = &mut crd["spec"]["versions"][1];
    version["subresources"] = json!({"status": {}});
    version["schema"]["openAPIV3Schema"]["properties"]["status"] = json!({"type": "object"});
    store_crd(&fixture, &crd).await;
    let rules = json!({"rules": [rule(&["CREATE"], "example.com", "widgets")]});
    configure_webhook(&fixture, ("mutating", "a"), rules, |request| {
        let path = &request["object"]["metadata"]["annotations"]["null"];
        patch_response(&json!([{"op": "add", "path": path, "value": null}]))
    })
    .await;
    for (name, path, expected) in [
        ("a", "/spec/size", Err(422)),
        ("b", "/spec/color", Ok(json!({"color": "red"}))),
        ("c", "/spec/unknown", Ok(json!({"color": "red"}))),
        ("d", "/status", Ok(json!({"color": "red"}))),
    ] {
        let body = json!({
            "apiVersion": "example.com/v1", "kind": "Widget",
            "metadata": {"name": name, "annotations": {"null": path}},
            "spec": {"size": null},
        });
        let (user, resource) = (User::api_server(), widgets_resource("v1"));
        let request = fixture.request(&user, Operation::Create, resource, Some(body));
        let created = fixture.api.handle(request).await;
        let spec = created.map(|it| it.object.to_json()["spec"].clone());
        assert_eq!(spec.map_err(|it| it.code), expected, "{path}");
    }
}

#[tokio::test]
async fn webhook_for_an_unserved_version_is_called() {
    let fixture = ApiFixture::new().await;
    let mut crd = widget_crd();
    crd["spec"]["versions"][0]["served"] = json!(false);
    store_crd(&fixture, &crd).await;
    let mut rule = rule(&["CREATE"], "example.com", "widgets");
    rule["apiVersions"] = json!(["v1beta1"]);
    let (rules, allow) = (json!({"rules": [rule]}), |_: &Value| json!({"allowed": true}));
    let received = configure_webhook(&fixture, ("validating", "a"), rules, allow).await;
    create(&fixture, "a").await;
    let versions: Vec<Value> =
        received.lock().iter().map(|it| it["object"]["apiVersion"].clone()).collect();
    assert_eq!(versions, [json!("example.com/v1beta1")]);
}

#[tokio::test]
async fn webhook_for_another_version_keeps_all_fields_of_the_storage_version() {
    for (request_version, webhook_version) in [("v1", "v1beta1"), ("v1beta1", "v1")] {
        let fixture = ApiFixture::new().await;
        let mut crd = widget_crd();
        let schema = &mut crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
        schema["properties"]["spec"]["properties"] = json!({"old": {"type": "string"}});
        store_crd(&fixture, &crd).await;
        let mut rule = rule(&["CREATE"], "example.com", "widgets");
        rule["apiVersions"] = json!([webhook_version]);
        configure_webhook(&fixture, ("mutating", "a"), json!({"rules": [rule]}), |_| {
            let add = |path: &str| json!({"op": "add", "path": path, "value": "blue"});
            patch_response(&json!([add("/spec/color"), add("/spec/old")]))
        })
        .await;
        let body = json!({"metadata": {"name": "a"}, "spec": {"size": 1}});
        let resource = widgets_resource(request_version);
        fixture.send(api_request(&fixture, Operation::Create, resource, body)).await.unwrap();
        let key = Key::new("example.com", "widgets", "default", "a").unwrap();
        let stored =
            kactor_json::parse(&fixture.api.store().get(&key).unwrap().value.body).unwrap();
        let expected = match request_version {
            "v1" => json!({"size": 1, "color": "blue"}),
            _ => json!({"color": "blue"}),
        };
        assert_eq!(stored["spec"], expected, "{request_version}");
    }
}

#[tokio::test]
async fn apply_prunes_an_object_without_properties() {
    let fixture = ApiFixture::new().await;
    let mut crd = widget_crd();
    let template = json!({"type": "object", "properties": {"metadata": {"type": "object"}}});
    let schema = &mut crd["spec"]["versions"][1]["schema"]["openAPIV3Schema"];
    schema["properties"]["spec"]["properties"] =
        json!({"templates": {"type": "array", "items": template}});
    store_crd(&fixture, &crd).await;
    let metadata = json!({"creationTimestamp": null, "labels": {"a": "b"}});
    for (template, expected) in [
        (json!({"metadata": metadata}), Ok(json!({"templates": [{"metadata": {}}]}))),
        (json!({"metadata": metadata, "unknown": 1}), Err(500)),
    ] {
        let body = json!({
            "apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "a"},
            "spec": {"templates": [template]},
        });
        let (apply, resource) = (Operation::Patch(PatchType::Apply), widgets_resource("v1"));
        let applied = fixture.send(api_request(&fixture, apply, resource.named("a"), body)).await;
        assert_eq!(applied.map(|it| it["spec"].clone()).map_err(|it| it.code), expected);
    }
}
