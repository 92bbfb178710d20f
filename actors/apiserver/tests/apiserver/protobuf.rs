//! Tests protobuf as client-go requests it, over real connections.

use http_body_util::BodyExt;
use kactor_apiserver::ApiServerLimits;
use kactor_json::json;

use crate::crds::set_widget_crd;
use crate::http::{TestClient, admin_identity, get, request, with_server};

const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
const PROTOBUF_OR_JSON: &str = "application/vnd.kubernetes.protobuf,application/json";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

#[test]
fn objects_lists_errors_and_watches_use_protobuf_if_preferred() {
    with_server(ApiServerLimits::default(), async |fixture| {
        let client = TestClient::connect(fixture, Some(&admin_identity(fixture))).await;
        let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": {"x": "y"}});
        let created = client.post(CONFIG_MAPS, &map).await.json();

        let object = client
            .send(get(&format!("{CONFIG_MAPS}/a")).header("accept", PROTOBUF_OR_JSON), "")
            .await;
        assert_eq!(object.headers["content-type"], PROTOBUF);
        let put = request("PUT", &format!("{CONFIG_MAPS}/a")).header("content-type", PROTOBUF);
        let updated = client.send(put, object.body).await.json();
        assert_eq!(
            (&updated["data"], &updated["metadata"]["uid"]),
            (&created["data"], &created["metadata"]["uid"])
        );

        let list = client.send(get(CONFIG_MAPS).header("accept", PROTOBUF_OR_JSON), "").await;
        assert!(list.body.starts_with(b"k8s\0\x0a\x13\x0a\x02v1\x12\x0dConfigMapList"));
        let missing = client
            .send(get(&format!("{CONFIG_MAPS}/b")).header("accept", PROTOBUF_OR_JSON), "")
            .await;
        assert_eq!(missing.code, 404);
        assert!(missing.body.starts_with(b"k8s\0\x0a\x0c\x0a\x02v1\x12\x06Status"));

        let watch_request =
            get(&format!("{CONFIG_MAPS}?watch=1")).header("accept", PROTOBUF_OR_JSON);
        let watch = client.start_request(watch_request, "").await;
        let content_type = "application/vnd.kubernetes.protobuf;stream=watch";
        assert_eq!(watch.headers()["content-type"], content_type);
        let frame = watch.into_body().frame().await.unwrap().unwrap().into_data().unwrap();
        let (len, event) = frame.split_at(4);
        assert_eq!(len, u32::try_from(event.len()).unwrap().to_be_bytes());
        assert!(event.starts_with(b"\x0a\x05ADDED\x12"));
    });
}

#[test]
fn custom_resources_are_json_but_metadata_supports_protobuf() {
    with_server(ApiServerLimits::default(), async |fixture| {
        let client = TestClient::connect(fixture, Some(&admin_identity(fixture))).await;
        set_widget_crd(fixture, Some("size")).await;
        let metadata = format!("{PROTOBUF};as=PartialObjectMetadataList;g=meta.k8s.io;v=v1");
        for (accept, expected) in [
            (PROTOBUF_OR_JSON, (200, "application/json")),
            (PROTOBUF, (406, PROTOBUF)),
            (metadata.as_str(), (200, PROTOBUF)),
        ] {
            let widgets = get("/apis/example.com/v1/widgets").header("accept", accept);
            let list = client.send(widgets, "").await;
            let content_type = list.headers["content-type"].to_str().unwrap();
            assert_eq!((list.code, content_type), expected, "{accept}");
        }
    });
}

#[test]
fn crd_round_trips_as_protobuf() {
    with_server(ApiServerLimits::default(), async |fixture| {
        let client = TestClient::connect(fixture, Some(&admin_identity(fixture))).await;
        let crds = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
        let weights =
            json!({"type": "object", "additionalProperties": {"type": "number", "maximum": 1.5}});
        let schema = json!({"type": "object", "properties": {"spec": weights}});
        let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}});
        let names = json!({"plural": "gadgets", "kind": "Gadget"});
        let crd = json!({
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": {"name": "gadgets.example.com"},
            "spec": {"group": "example.com", "scope": "Namespaced", "names": names, "versions": [version]},
        });
        let created = client.post(crds, &crd).await.json();
        let crd_path = format!("{crds}/gadgets.example.com");
        let response = client.send(get(&crd_path).header("accept", PROTOBUF_OR_JSON), "").await;
        assert_eq!(response.headers["content-type"], PROTOBUF);
        let put = request("PUT", &crd_path).header("content-type", PROTOBUF);
        let updated = client.send(put, response.body).await.json();
        assert_eq!(
            (&updated["spec"], &updated["metadata"]["uid"]),
            (&created["spec"], &created["metadata"]["uid"])
        );
    });
}
