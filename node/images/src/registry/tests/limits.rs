//! Tests of pulls whose documents or blobs are too many, too large or ambiguous.

use kactor_json::{Value, json};

use super::*;

async fn pull_error(registry: impl Into<Arc<FakeRegistry>>) -> ImageError {
    let (_dir, store) = empty_store();
    pull_from(registry.into(), &store, "app:1", &RegistryAuth::Anonymous).await.unwrap_err()
}

#[tokio::test]
async fn pull_rejects_document_that_is_index_and_manifest() {
    for key in ["manifests", "MANIFESTS"] {
        let (mut registry, _) = fake_registry(None);
        let bytes = &registry.responses["/v2/app/manifests/1"].1;
        let mut document = kactor_json::parse(bytes).unwrap();
        document[key] = json!([entry(Digest::of(bytes).as_str(), Value::Null)]);
        publish(&mut registry, &document);
        let message = pull_error(registry).await.to_string();
        assert!(message.contains("both an index and a manifest"), "{message}");
    }
}

#[tokio::test]
async fn limits_the_manifests_that_a_pull_fetches() {
    let (mut registry, _) = fake_registry(None);
    let mut digest = Digest::of(&registry.responses["/v2/app/manifests/1"].1);
    for _ in 0..2 * MANIFESTS_MAX {
        let index = json!({ "manifests": [entry(digest.as_str(), Value::Null)] });
        digest = publish(&mut registry, &index);
    }
    let registry = Arc::new(registry);
    pull_error(Arc::clone(&registry)).await;
    assert_eq!(n_requests(&registry, "GET /v2/app/manifests/sha256:"), MANIFESTS_MAX);
}

#[tokio::test]
async fn limits_the_platforms_that_an_error_lists() {
    let (mut registry, _) = fake_registry(None);
    let platform = |nth: u32| json!({ "os": nth.to_string(), "architecture": "a".repeat(500) });
    let entries: Vec<_> =
        (0..500).map(|it| entry(Digest::of(b"").as_str(), platform(it))).collect();
    publish(&mut registry, &json!({ "manifests": entries }));
    let message = pull_error(registry).await.to_string();
    assert!(message.starts_with("no match for platform"));
    assert!(message.len() < 4096, "{} bytes", message.len());
}

#[tokio::test]
async fn rejects_blob_longer_than_declared() {
    let (mut registry, image) = fake_registry(None);
    registry.responses.get_mut(&format!("/v2/app/blobs/{}", image.id)).unwrap().1.push(b' ');
    let error = pull_error(registry).await;
    assert!(matches!(error, ImageError::TooLarge { .. }), "{error:?}");
}
