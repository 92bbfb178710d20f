//! Tests that discovery and OpenAPI follow a CRD from when it is established until it is deleted.

use std::time::Duration;

use kactor_apiserver::ApiServerLimits;
use kactor_json::{Value, json};
use kactor_protocol::ids::Uid;
use kactor_protocol::store::{Key, Precondition, Propose, StoreValue, Write};
use kactor_protocol::time::Deadline;

use crate::fixture::TestServer;
use crate::http::{TestClient, admin_identity, get, with_server};

/// Stores the Widget CRD with one field in its spec, as its controllers would leave it, or deletes it.
pub async fn set_widget_crd(fixture: &TestServer, field: Option<&str>) {
    let name = "widgets.example.com";
    let key = Key::new("apiextensions.k8s.io", "customresourcedefinitions", "", name).unwrap();
    let precondition = Precondition::None;
    let write = match field {
        None => Write::Delete { key, precondition },
        Some(field) => {
            let names = json!({"plural": "widgets", "singular": "widget", "kind": "Widget", "shortNames": ["wi"]});
            let spec = json!({"type": "object", "properties": {field: {"type": "string"}}});
            let schema = json!({"type": "object", "properties": {"spec": spec}});
            let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}});
            let conditions =
                ["NamesAccepted", "Established"].map(|it| json!({"type": it, "status": "True"}));
            let crd = json!({
                "apiVersion": "apiextensions.k8s.io/v1",
                "kind": "CustomResourceDefinition",
                "metadata": {"name": name},
                "spec": {"group": "example.com", "scope": "Namespaced", "names": names, "versions": [version]},
                "status": {"acceptedNames": names, "conditions": conditions, "storedVersions": ["v1"]},
            });
            let body = crd.to_string().into();
            let value = StoreValue { storage_version: 1, flags: 0, uid: Uid::from("u"), body };
            Write::Put { key, precondition, value, expires_at: None }
        }
    };
    let deadline = Deadline::after(fixture.runtime.env().monotonic(), Duration::from_secs(20));
    fixture.api.store().propose(Propose::single_write(write), deadline).await.unwrap();
}

async fn aggregated_group(client: &TestClient) -> Value {
    let media_type = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
    let groups = client.send(get("/apis").header("accept", media_type), "").await.json();
    let items = groups["items"].as_array().unwrap().clone();
    items.into_iter().find(|it| it["metadata"]["name"] == "example.com").unwrap_or_default()
}

#[test]
fn discovery_and_openapi_follow_crds() {
    with_server(ApiServerLimits::default(), async |fixture| {
        let client = TestClient::connect(fixture, Some(&admin_identity(fixture))).await;
        let index = async || client.get("/openapi/v3").await.json()["paths"].clone();
        let (apps, widgets) = ("apis/apps/v1", "apis/example.com/v1");
        let before = index().await;
        assert_eq!(client.get("/apis/example.com").await.error_status().0, 404);
        assert!(before[widgets].is_null() && aggregated_group(&client).await.is_null());

        set_widget_crd(fixture, Some("size")).await;
        let group = client.get("/apis/example.com").await.json();
        assert_eq!(group["preferredVersion"]["groupVersion"], "example.com/v1");
        let resources = client.get("/apis/example.com/v1").await.json();
        assert_eq!(resources["resources"][0]["shortNames"], json!(["wi"]));
        let group_entry = aggregated_group(&client).await;
        assert_eq!(group_entry["versions"][0]["resources"][0]["resource"], "widgets");
        let first = index().await;
        assert_eq!(first[apps], before[apps], "other groups are unchanged");
        let spec = "/components/schemas/com.example.v1.Widget/properties/spec/properties";
        let document = client.get("/openapi/v3/apis/example.com/v1").await.json();
        assert!(document.pointer(spec).unwrap()["size"].is_object());

        set_widget_crd(fixture, Some("color")).await;
        assert_ne!(index().await[widgets], first[widgets], "a changed schema has a different hash");
        let document = client.get("/openapi/v3/apis/example.com/v1").await.json();
        assert!(document.pointer(spec).unwrap()["color"].is_object());
        let openapi_v2 = client.get("/openapi/v2").await.json();
        assert!(openapi_v2["definitions"]["com.example.v1.Widget"].is_object());

        set_widget_crd(fixture, None).await;
        assert_eq!(client.get("/apis/example.com/v1").await.error_status().0, 404);
        assert_eq!(index().await, before);
    });
}
