//! Tests of get and list: selectors, pagination, resourceVersion and response formats.

use kactor_json::{Value, json};

use super::fixture::{ApiFixture, config_map, item_names, pod};
use crate::{IncludeObject, Operation, ResponseFormat, User, VersionMatch};

async fn fixture_with_config_maps(names: &[&str]) -> ApiFixture {
    let fixture = ApiFixture::new().await;
    for name in names {
        let mut body = config_map(name);
        body["metadata"]["labels"] = json!({"first": &name[..1]});
        fixture.create("configmaps", body).await.unwrap();
    }
    fixture
}

fn revision(list: &Value) -> String {
    list["metadata"]["resourceVersion"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn selects_by_labels_and_fields() {
    let fixture = fixture_with_config_maps(&["a1", "a2", "b1"]).await;
    for (labels, fields, expected) in [
        ("first=a", "", vec!["a1", "a2"]),
        ("first in (b)", "", vec!["b1"]),
        ("first notin (a)", "", vec!["b1"]),
        ("!first", "", vec![]),
        ("", "metadata.name=a2", vec!["a2"]),
        ("", "metadata.name!=a2", vec!["a1", "b1"]),
        ("first=b", "metadata.name=a2", vec![]),
        ("", "metadata.name=", vec![]),
        ("", "metadata.name=a2/x", vec![]),
        ("", "metadata.namespace=default", vec!["a1", "a2", "b1"]),
        ("", "metadata.namespace=other", vec![]),
    ] {
        let list = fixture.list("configmaps", |it| {
            it.label_selector = Some(labels.into());
            it.field_selector = Some(fields.into());
        });
        assert_eq!(item_names(&list.await.unwrap()), expected, "{labels:?} {fields:?}");
    }
    let error = fixture
        .list("configmaps", |it| it.field_selector = Some("data.k=v".into()))
        .await
        .unwrap_err();
    assert!(error.code == 400 && error.message.contains("data.k"), "{error}");
    let error =
        fixture.list("configmaps", |it| it.label_selector = Some("a=(".into())).await.unwrap_err();
    assert_eq!(error.code, 400);
}

#[tokio::test]
async fn pages_share_one_revision() {
    let fixture = fixture_with_config_maps(&["a", "b", "c", "d"]).await;
    let first = fixture.list("configmaps", |it| it.limit = 2).await.unwrap();
    assert_eq!(
        (item_names(&first), &first["metadata"]["remainingItemCount"]),
        (vec!["a".into(), "b".into()], &json!(2))
    );
    fixture.delete("configmaps/c", json!({})).await.unwrap();
    fixture.create("configmaps", config_map("bb")).await.unwrap();
    let token = first["metadata"]["continue"].as_str().unwrap().to_owned();
    let second = fixture
        .list("configmaps", |it| {
            it.limit = 2;
            it.continue_token = Some(token);
        })
        .await
        .unwrap();
    assert_eq!(item_names(&second), ["c", "d"]);
    assert_eq!(revision(&second), revision(&first));
    assert!(second["metadata"].get("continue").is_none());
    let error = fixture
        .list("configmaps", |it| it.continue_token = Some("nonsense".into()))
        .await
        .unwrap_err();
    assert_eq!(error.code, 400);
}

#[tokio::test]
async fn reads_past_revision_and_rejects_future_one() {
    let fixture = fixture_with_config_maps(&["a"]).await;
    let old_revision = revision(&fixture.list("configmaps", |_| {}).await.unwrap());
    fixture.create("configmaps", config_map("b")).await.unwrap();
    let exact = fixture.list("configmaps", |it| {
        it.resource_version = Some(old_revision.clone());
        it.version_match = Some(VersionMatch::Exact);
    });
    assert_eq!(item_names(&exact.await.unwrap()), ["a"]);
    let newer = fixture.list("configmaps", |it| it.resource_version = Some(old_revision.clone()));
    assert_eq!(item_names(&newer.await.unwrap()), ["a", "b"]);
    let mut request =
        fixture.request(&User::api_server(), Operation::List, fixture.resource("configmaps"), None);
    request.options.resource_version = Some("999999".into());
    request.deadline = kactor_protocol::Deadline::after(
        fixture.api.env().monotonic(),
        std::time::Duration::from_millis(20),
    );
    let status = fixture.send(request).await.unwrap_err();
    assert_eq!(status.code, 504);
    assert_eq!(status.details.unwrap().causes[0].reason, "ResourceVersionTooLarge");
}

#[tokio::test]
async fn lists_all_namespaces_and_empty_collections() {
    let fixture = fixture_with_config_maps(&["a"]).await;
    let mut all_namespaces = fixture.resource("configmaps");
    all_namespaces.namespace = None;
    let list = fixture
        .send(fixture.request(&User::api_server(), Operation::List, all_namespaces, None))
        .await
        .unwrap();
    assert_eq!((&list["kind"], item_names(&list)), (&json!("ConfigMapList"), vec!["a".to_owned()]));
    let mut object = fixture.get("configmaps/a").await.unwrap();
    for field in ["apiVersion", "kind"] {
        assert!(object.as_object_mut().unwrap().remove(field).is_some(), "{field}");
    }
    assert_eq!(list["items"][0], object, "list items omit apiVersion and kind");
    let empty = fixture.list("secrets", |_| {}).await.unwrap();
    assert_eq!(empty["items"], json!([]));
}

#[tokio::test]
async fn large_list_is_returned_in_chunks() {
    let fixture = ApiFixture::new().await;
    let big = "x".repeat(3000);
    for n in 0..60 {
        let body = json!({"metadata": {"name": format!("m{n:03}")}, "data": {"k": big}});
        fixture.create("configmaps", body).await.unwrap();
    }
    let request =
        fixture.request(&User::api_server(), Operation::List, fixture.resource("configmaps"), None);
    let response = fixture.api.handle(request).await.unwrap();
    assert!(response.object.chunks().len() > 2, "a large list is not one buffer");
    assert_eq!(item_names(&response.object.to_json()).len(), 60);
    let (list, items) = response.object.into_list();
    assert_eq!((&list["kind"], items.count()), (&json!("ConfigMapList"), 60));
}

#[tokio::test]
async fn returns_table_and_metadata_formats() {
    let fixture = ApiFixture::new().await;
    fixture.create("pods", pod("a")).await.unwrap();
    let table = fixture
        .list("pods", |it| it.format = ResponseFormat::Table(IncludeObject::Metadata))
        .await
        .unwrap();
    assert_eq!(table["kind"], "Table");
    assert_eq!(table["columnDefinitions"][0]["name"], "Name");
    assert_eq!(table["rows"][0]["cells"][0], "a");
    assert_eq!(table["rows"][0]["object"]["kind"], "PartialObjectMetadata");
    let metadata = fixture.list("pods", |it| it.format = ResponseFormat::Metadata).await.unwrap();
    assert_eq!(metadata["kind"], "PartialObjectMetadataList");
    assert!(metadata["items"][0].get("spec").is_none());
    let mut get =
        fixture.request(&User::api_server(), Operation::Get, fixture.resource("pods/a"), None);
    get.options.format = ResponseFormat::Table(IncludeObject::None);
    assert_eq!(fixture.send(get).await.unwrap()["rows"][0]["object"], Value::Null);
}
