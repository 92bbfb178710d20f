//! Tests of watches: selectors, starting points and termination.

use kactor_json::{Value, json};
use kactor_objects::status::StatusReason;
use kactor_store::Command;

use super::fixture::{ApiFixture, config_map, event_summary, pod};
use crate::{
    Bookmarks, EventType, IncludeObject, InitialEvents, ObjectWatch, PatchType, ResponseFormat,
    VersionMatch,
};

async fn next(watch: &mut ObjectWatch) -> String {
    event_summary(&watch.next().await.expect("the watch is still open"))
}

async fn create_labeled(fixture: &ApiFixture, name: &str, value: &str) -> Value {
    let mut body = config_map(name);
    body["metadata"]["labels"] = json!({"app": value});
    fixture.create("configmaps", body).await.unwrap()
}

#[tokio::test]
async fn sends_initial_objects_then_changes() {
    let fixture = ApiFixture::new().await;
    create_labeled(&fixture, "a", "x").await;
    let mut watch = fixture.api.watch(fixture.watch_request("configmaps")).await.unwrap();
    assert_eq!(next(&mut watch).await, "ADDED a");
    create_labeled(&fixture, "b", "x").await;
    fixture.patch("configmaps/a", PatchType::Merge, json!({"data": {"k": "2"}})).await.unwrap();
    fixture.delete("configmaps/a", json!({})).await.unwrap();
    assert_eq!(next(&mut watch).await, "ADDED b");
    assert_eq!(next(&mut watch).await, "MODIFIED a");
    let deleted = watch.next().await.unwrap();
    assert_eq!(event_summary(&deleted), "DELETED a");
    let last = kactor_json::parse(&deleted.object).unwrap();
    assert_eq!(last["data"]["k"], "2", "a DELETED event has the object's last state");
    assert!(
        deleted.line().starts_with(br#"{"type":"DELETED","object":{"#)
            && deleted.line().ends_with(b"}\n")
    );
}

#[tokio::test]
async fn object_entering_or_leaving_selector_is_added_or_deleted() {
    let fixture = ApiFixture::new().await;
    create_labeled(&fixture, "a", "other").await;
    let mut request = fixture.watch_request("configmaps");
    request.label_selector = Some("app=x".into());
    let mut watch = fixture.api.watch(request).await.unwrap();
    for (value, expected) in [("x", "ADDED a"), ("x2", "DELETED a"), ("x", "ADDED a")] {
        fixture
            .patch(
                "configmaps/a",
                PatchType::Merge,
                json!({"metadata": {"labels": {"app": value}}}),
            )
            .await
            .unwrap();
        assert_eq!(next(&mut watch).await, expected);
    }
    fixture.patch("configmaps/a", PatchType::Merge, json!({"data": {"k": "2"}})).await.unwrap();
    assert_eq!(next(&mut watch).await, "MODIFIED a");
}

#[tokio::test]
async fn resumes_exactly_after_revision() {
    let fixture = ApiFixture::new().await;
    let created = create_labeled(&fixture, "a", "x").await;
    create_labeled(&fixture, "b", "x").await;
    let mut request = fixture.watch_request("configmaps");
    request.resource_version = created["metadata"]["resourceVersion"].as_str().map(str::to_owned);
    let mut watch = fixture.api.watch(request).await.unwrap();
    assert_eq!(next(&mut watch).await, "ADDED b");
}

#[tokio::test]
async fn watches_single_object_by_name() {
    let fixture = ApiFixture::new().await;
    let mut request = fixture.watch_request("configmaps");
    request.field_selector = Some("metadata.name=a".into());
    let mut watch = fixture.api.watch(request).await.unwrap();
    create_labeled(&fixture, "ab", "x").await;
    create_labeled(&fixture, "a", "x").await;
    assert_eq!(next(&mut watch).await, "ADDED a");
}

#[tokio::test]
async fn initial_events_end_with_annotated_bookmark() {
    let fixture = ApiFixture::new().await;
    create_labeled(&fixture, "a", "x").await;
    let mut request = fixture.watch_request("configmaps");
    request.initial_events = InitialEvents::Send;
    request.bookmarks = Bookmarks::Allow;
    assert_eq!(
        fixture.api.watch(request.clone()).await.err().map(|it| it.reason),
        Some(StatusReason::Invalid)
    );
    request.version_match = Some(VersionMatch::NotOlderThan);
    let mut watch = fixture.api.watch(request).await.unwrap();
    assert_eq!(next(&mut watch).await, "ADDED a");
    let bookmark = watch.next().await.unwrap();
    assert_eq!(bookmark.event_type, EventType::Bookmark);
    let object = kactor_json::parse(&bookmark.object).unwrap();
    assert_eq!(object["metadata"]["annotations"]["k8s.io/initial-events-end"], "true");
    assert_eq!(object["kind"], "ConfigMap");
}

#[tokio::test]
async fn sends_bookmark_on_timeout() {
    let fixture = ApiFixture::new().await;
    let mut request = fixture.watch_request("configmaps");
    request.timeout_seconds = Some(1);
    request.bookmarks = Bookmarks::Allow;
    let mut watch = fixture.api.watch(request).await.unwrap();
    let mut last = None;
    while let Some(event) = watch.next().await {
        last = Some(event);
    }
    let last = last.expect("the last event is a bookmark");
    assert_eq!(
        (last.event_type, last.revision),
        (EventType::Bookmark, fixture.api.store().revision())
    );
}

#[tokio::test]
async fn table_watch_sends_columns_once() {
    let fixture = ApiFixture::new().await;
    create_labeled(&fixture, "a", "x").await;
    create_labeled(&fixture, "b", "x").await;
    let mut request = fixture.watch_request("configmaps");
    request.format = ResponseFormat::Table(IncludeObject::Metadata);
    let mut watch = fixture.api.watch(request).await.unwrap();
    let mut columns = Vec::new();
    for _ in 0..2 {
        let table = kactor_json::parse(&watch.next().await.unwrap().object).unwrap();
        assert_eq!(table["kind"], "Table");
        columns.push(table["columnDefinitions"].clone());
    }
    assert!(columns[0].is_array() && columns[1].is_null(), "{columns:?}");
}

#[tokio::test]
async fn watches_pods_by_node_name() {
    let fixture = ApiFixture::new().await;
    let mut request = fixture.watch_request("pods");
    request.resource.namespace = None;
    request.field_selector = Some("spec.nodeName=n1".into());
    let mut watch = fixture.api.watch(request).await.unwrap();
    for (name, node) in [("a", "n2"), ("b", "n1")] {
        fixture.create("pods", pod(name)).await.unwrap();
        let binding = json!({"metadata": {"name": name}, "target": {"name": node}});
        fixture.create(&format!("pods/{name}/binding"), binding).await.unwrap();
    }
    assert_eq!(next(&mut watch).await, "ADDED b");
    fixture.delete("pods/b", json!({"gracePeriodSeconds": 0})).await.unwrap();
    assert_eq!(next(&mut watch).await, "DELETED b");
}

#[tokio::test]
async fn compacted_revision_returns_expired() {
    let fixture = ApiFixture::new().await;
    let first = create_labeled(&fixture, "a", "x").await;
    create_labeled(&fixture, "b", "x").await;
    let page = fixture.list("configmaps", |it| it.limit = 1).await.unwrap();
    create_labeled(&fixture, "c", "x").await;
    let store = fixture.api.store();
    let compact = Command::Compact { now: fixture.api.env().wall(), revision: store.revision() };
    store.submit(compact, fixture.deadline()).await.unwrap();

    let mut request = fixture.watch_request("configmaps");
    request.resource_version = first["metadata"]["resourceVersion"].as_str().map(str::to_owned);
    let mut watch = fixture.api.watch(request).await.unwrap();
    let event = watch.next().await.unwrap();
    assert_eq!(event.event_type, EventType::Error);
    let status = kactor_json::parse(&event.object).unwrap();
    assert_eq!((&status["code"], &status["reason"]), (&json!(410), &json!("Expired")));
    assert!(watch.next().await.is_none(), "the watch ends after the error");

    let token = page["metadata"]["continue"].as_str().unwrap().to_owned();
    let expired =
        fixture.list("configmaps", |it| it.continue_token = Some(token)).await.unwrap_err();
    assert_eq!((expired.code, expired.reason), (410, StatusReason::Expired));
    let inconsistent =
        expired.continue_token.expect("the error has an inconsistent continue token");
    let rest =
        fixture.list("configmaps", |it| it.continue_token = Some(inconsistent)).await.unwrap();
    assert_eq!(super::fixture::item_names(&rest), ["b", "c"]);
}
