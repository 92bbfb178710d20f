//! Tests that a sandbox (an API over a private copy of the store, for what-if queries) does not affect the real API.

use kactor_json::json;
use kactor_protocol::store::Key;

use super::custom_resources::api_request;
use super::fixture::ApiFixture;
use crate::{Operation, Resource};

#[tokio::test]
async fn sandbox_does_not_fill_the_cache_of_policy_parameters() {
    let fixture = ApiFixture::new().await;
    let key = Key::new("", "configmaps", "default", "limits").unwrap();
    let mut revisions = Vec::new();
    for (api, origin) in [(fixture.api.sandbox(), "sandbox"), (fixture.api.clone(), "cluster")] {
        let resource = Resource::new("", "v1", "configmaps").in_namespace("default");
        let body = json!({"metadata": {"name": "limits"}, "data": {"origin": origin}});
        api.handle(api_request(&fixture, Operation::Create, resource, body)).await.unwrap();
        let (kinds, stored) = (api.kinds(), api.store().get(&key).unwrap());
        let kind = kinds.by_api_version("v1", "ConfigMap").unwrap();
        let object = api.admission_deps().codec.decode_cached(kind, &stored).unwrap();
        assert_eq!(object["data"]["origin"], origin);
        revisions.push(stored.modified);
    }
    assert_eq!(revisions[0], revisions[1]);
}
