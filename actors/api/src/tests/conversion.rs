//! Tests of CRD conversion webhooks.

use std::sync::Arc;

use kactor_json::{Value, json};
use kactor_protocol::store::Key;
use parking_lot::Mutex;

use super::custom_resources::{api_request, store_crd, widget_crd, widgets_resource};
use super::fixture::{ApiFixture, event_summary, item_names};
use crate::Operation;
use crate::egress::MockHandler;

const URL: &str = "https://convert.example.com/";

/// The number of objects in each call, in order.
type CallSizes = Arc<Mutex<Vec<usize>>>;

/// Sets up Widgets whose field `size` in v1beta1 is named `length` in the storage version v1. `edit_response` modifies
/// the webhook's responses.
async fn fixture_with_conversion_webhook(edit_response: fn(&mut Value)) -> (ApiFixture, CallSizes) {
    let fixture = ApiFixture::new().await;
    let mut crd = widget_crd();
    crd["spec"]["conversion"] = json!({
        "strategy": "Webhook",
        "webhook": {"clientConfig": {"url": URL}, "conversionReviewVersions": ["v2", "v1"]},
    });
    for (index, field) in ["size", "length"].into_iter().enumerate() {
        let schema = &mut crd["spec"]["versions"][index]["schema"]["openAPIV3Schema"];
        schema["properties"]["spec"]["properties"] = json!({field: {"type": "integer"}});
    }
    store_crd(&fixture, &crd).await;
    let calls = CallSizes::default();
    let log = calls.clone();
    let handler: MockHandler = Arc::new(move |review: &Value| {
        let request = &review["request"];
        let objects = request["objects"].as_array().unwrap();
        log.lock().push(objects.len());
        let desired_version = &request["desiredAPIVersion"];
        let converted: Vec<Value> = objects.iter().map(|it| convert(it, desired_version)).collect();
        let mut response = json!({
            "apiVersion": review["apiVersion"],
            "kind": "ConversionReview",
            "response": {
                "uid": request["uid"],
                "result": {"status": "Success"},
                "convertedObjects": converted,
            },
        });
        edit_response(&mut response);
        Some(Ok(response))
    });
    fixture.egress.register(URL, handler);
    (fixture, calls)
}

fn convert(object: &Value, desired_version: &Value) -> Value {
    let mut object = object.clone();
    assert_ne!(
        &object["apiVersion"], desired_version,
        "no conversion to the same version is requested"
    );
    let (from, to) =
        if desired_version == "example.com/v1" { ("size", "length") } else { ("length", "size") };
    let value = object["spec"][from].clone();
    object["apiVersion"] = desired_version.clone();
    object["spec"] = json!({to: value});
    object["metadata"]["labels"] = json!({"from": from});
    object["metadata"]["generation"] = json!(77);
    object
}

async fn create(fixture: &ApiFixture, version: &str, name: &str, spec: Value) -> Value {
    let body = json!({"metadata": {"name": name}, "spec": spec});
    fixture
        .send(api_request(fixture, Operation::Create, widgets_resource(version), body))
        .await
        .unwrap()
}

fn stored(fixture: &ApiFixture, name: &str) -> Value {
    let key = Key::new("example.com", "widgets", "default", name).unwrap();
    serde_json::from_slice(&fixture.api.store().get(&key).unwrap().value.body).unwrap()
}

#[tokio::test]
async fn reads_and_writes_each_version_with_its_fields() {
    let (fixture, calls) = fixture_with_conversion_webhook(|_| {}).await;
    create(&fixture, "v1", "a", json!({"length": 1})).await;
    assert!(calls.lock().is_empty(), "the storage version needs no conversion");

    let get = || {
        api_request(&fixture, Operation::Get, widgets_resource("v1beta1").named("a"), Value::Null)
    };
    let mut beta_object = fixture.send(get()).await.unwrap();
    assert_eq!(beta_object["spec"], json!({"size": 1}));
    assert_eq!(beta_object["metadata"]["labels"], json!({"from": "length"}));
    assert_eq!(
        beta_object["metadata"]["generation"], 1,
        "only labels and annotations may change in the metadata"
    );
    assert_eq!(fixture.send(get()).await.unwrap(), beta_object);
    assert_eq!(*calls.lock(), [1], "an unchanged object is converted once");

    beta_object["spec"]["size"] = json!(2);
    let update = api_request(
        &fixture,
        Operation::Update,
        widgets_resource("v1beta1").named("a"),
        beta_object,
    );
    assert_eq!(fixture.send(update).await.unwrap()["spec"], json!({"size": 2}));
    let stored_object = stored(&fixture, "a");
    assert_eq!(
        (&stored_object["apiVersion"], &stored_object["spec"]),
        (&json!("example.com/v1"), &json!({"length": 2}))
    );

    create(&fixture, "v1beta1", "b", json!({"size": 3})).await;
    assert_eq!(stored(&fixture, "b")["spec"], json!({"length": 3}));
    let delete = api_request(
        &fixture,
        Operation::Delete,
        widgets_resource("v1beta1").named("b"),
        Value::Null,
    );
    fixture.send(delete).await.unwrap();
}

/// A sandbox is an API over a private copy of the store, for what-if queries.
#[tokio::test]
async fn sandbox_calls_only_the_webhook_of_the_cluster() {
    let (fixture, calls) = fixture_with_conversion_webhook(|_| {}).await;
    let plain = ApiFixture::new().await;
    store_crd(&plain, &widget_crd()).await;
    for (mut fixture, has_webhook) in [(fixture, true), (plain, false)] {
        create(&fixture, "v1", "a", json!({})).await;
        fixture.api = fixture.api.sandbox();
        let url = "https://sandbox.example.com/";
        fixture.egress.register(url, Arc::new(|_: &Value| panic!("a new webhook was called")));
        let mut crd = widget_crd();
        crd["spec"]["conversion"] = json!({
            "strategy": "Webhook",
            "webhook": {"clientConfig": {"url": url}, "conversionReviewVersions": ["v1"]},
        });
        store_crd(&fixture, &crd).await;
        let resource = widgets_resource("v1beta1").named("a");
        match fixture.send(api_request(&fixture, Operation::Get, resource, Value::Null)).await {
            Ok(_) => assert!(has_webhook),
            Err(it) => {
                assert!(!has_webhook && it.message.contains("apply the CRD first"), "{it:?}")
            }
        }
    }
    assert_eq!(*calls.lock(), [1]);
}

#[tokio::test]
async fn converts_list_in_batches_and_caches() {
    let (fixture, calls) = fixture_with_conversion_webhook(|_| {}).await;
    for index in 0..130 {
        create(&fixture, "v1", &format!("w{index:03}"), json!({"length": index})).await;
    }
    for _ in 0..2 {
        let list = api_request(&fixture, Operation::List, widgets_resource("v1beta1"), Value::Null);
        let listed = fixture.send(list).await.unwrap();
        assert_eq!(item_names(&listed).len(), 130);
        assert_eq!(listed["items"][129]["spec"], json!({"size": 129}));
    }
    assert_eq!(*calls.lock(), [100, 30]);
}

#[tokio::test]
async fn watch_converts_all_events() {
    let (fixture, _) = fixture_with_conversion_webhook(|_| {}).await;
    create(&fixture, "v1", "a", json!({"length": 1})).await;
    let mut request = fixture.watch_request("configmaps");
    request.resource = widgets_resource("v1beta1");
    let mut watch = fixture.api.watch(request).await.unwrap();
    let first = watch.next().await.unwrap();
    create(&fixture, "v1", "b", json!({"length": 2})).await;
    let delete =
        api_request(&fixture, Operation::Delete, widgets_resource("v1").named("b"), Value::Null);
    fixture.send(delete).await.unwrap();
    let events = [first, watch.next().await.unwrap(), watch.next().await.unwrap()];
    for (event, expected, size) in
        [(&events[0], "ADDED a", 1), (&events[1], "ADDED b", 2), (&events[2], "DELETED b", 2)]
    {
        let object = kactor_json::parse(&event.object).unwrap();
        assert_eq!(
            (event_summary(event).as_str(), &object["spec"]),
            (expected, &json!({"size": size}))
        );
    }
}

#[tokio::test]
async fn rejects_invalid_webhook_response() {
    type EditResponse = fn(&mut Value);
    fn first(response: &mut Value) -> &mut Value {
        &mut response["response"]["convertedObjects"][0]
    }
    let cases: [(EditResponse, &str); 11] = [
        (|it| it["response"] = Value::Null, "failed: no response provided"),
        (
            |it| it["kind"] = json!("Review"),
            "failed: expected webhook response of apiextensions.k8s.io/v1, Kind=ConversionReview, got apiextensions.k8s.io/v1, Kind=Review",
        ),
        (
            |it| {
                it["response"]["result"] =
                    json!({"status": "Failure", "message": "conversion failed"})
            },
            "failed: conversion failed",
        ),
        (
            |it| it["response"]["result"] = json!({"status": "Failure"}),
            "failed: response.result.status was 'Failure', not 'Success'",
        ),
        (|it| it["response"]["convertedObjects"] = json!([]), "returned 0 objects, expected 1"),
        (
            |it| first(it)["apiVersion"] = json!("example.com/v3"),
            "returned invalid object at index 0: invalid groupVersion (expected example.com/v1beta1, received example.com/v3)",
        ),
        (
            |it| first(it)["metadata"]["name"] = json!("b"),
            "returned invalid object: must have the same name: a != b",
        ),
        (
            |it| first(it)["metadata"]["namespace"] = json!("other"),
            "returned invalid object: must have the same namespace: default != other",
        ),
        (
            |it| first(it)["kind"] = json!("Gadget"),
            "returned invalid object: must have the same kind: Widget != Gadget",
        ),
        (
            |it| first(it)["metadata"]["labels"] = json!(["x"]),
            "returned invalid metadata: invalid metadata.labels of type []interface {} in converted object",
        ),
        (
            |it| first(it)["metadata"]["annotations"] = json!({"x": 1}),
            "returned invalid metadata: metadata.annotations[x] must be a string, but is int64 in converted object",
        ),
    ];
    for (edit_response, message) in cases {
        let (fixture, _) = fixture_with_conversion_webhook(edit_response).await;
        create(&fixture, "v1", "a", json!({"length": 1})).await;
        let get = api_request(
            &fixture,
            Operation::Get,
            widgets_resource("v1beta1").named("a"),
            Value::Null,
        );
        let error = fixture.send(get).await.unwrap_err();
        let expected = format!("conversion webhook for example.com/v1, Kind=Widget {message}");
        assert_eq!((error.code, error.message), (500, expected));
    }
}

#[tokio::test]
async fn failed_conversion_stores_nothing() {
    let (fixture, _) =
        fixture_with_conversion_webhook(|it| it["response"]["uid"] = json!("another")).await;
    let body = json!({"metadata": {"name": "a"}, "spec": {"size": 1}});
    let create = api_request(&fixture, Operation::Create, widgets_resource("v1beta1"), body);
    let error = fixture.send(create).await.unwrap_err();
    let prefix =
        "conversion webhook for example.com/v1beta1, Kind=Widget failed: expected response.uid=";
    assert!(error.message.starts_with(prefix), "{error}");
    let key = Key::new("example.com", "widgets", "default", "a").unwrap();
    assert!(fixture.api.store().get(&key).is_none());
}
