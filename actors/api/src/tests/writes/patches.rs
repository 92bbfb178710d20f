//! Tests that decoding, patches and field ownership match kube-apiserver.

use kactor_json::{Value, json};
use kactor_objects::status::Status;

use crate::tests::custom_resources::{api_request, store_crd, widget_crd, widgets_resource};
use crate::tests::fixture::{ApiFixture, config_map, deployment, pod};
use crate::{Body, Operation, PatchType, Resource, Response, User};

const APPLY: Operation = Operation::Patch(PatchType::Apply);

async fn send(
    fixture: &ApiFixture,
    operation: Operation,
    path: &str,
    body: Value,
) -> Result<Response, Status> {
    fixture.api.handle(api_request(fixture, operation, fixture.resource(path), body)).await
}

fn with_type_meta(mut object: Value, api_version: &str, kind: &str) -> Value {
    object["apiVersion"] = json!(api_version);
    object["kind"] = json!(kind);
    object
}

#[tokio::test]
async fn client_owns_sent_and_defaulted_fields_only() {
    let fixture = ApiFixture::new().await;
    let mut job =
        json!({"metadata": {"name": "j"}, "spec": {"template": {"spec": pod("j")["spec"]}}});
    job["spec"]["template"]["spec"]["restartPolicy"] = json!("Never");
    let jobs = Resource::new("batch", "v1", "jobs").in_namespace("default");
    for (resource, body, defaulted, added) in [
        (fixture.resource("pods"), pod("p"), "dnsPolicy", "tolerations"),
        (jobs, job, "backoffLimit", "selector"),
    ] {
        let created =
            fixture.send(api_request(&fixture, Operation::Create, resource, body)).await.unwrap();
        let owned = &created["metadata"]["managedFields"][0]["fieldsV1"]["f:spec"];
        assert!(created["spec"].get(added).is_some(), "{created}");
        assert!(owned.get(format!("f:{added}")).is_none(), "{owned}");
        assert!(owned.get(format!("f:{defaulted}")).is_some(), "{owned}");
    }
}

#[tokio::test]
async fn update_without_status_keeps_status_owner() {
    let fixture = ApiFixture::new().await;
    fixture.create("deployments", deployment("web")).await.unwrap();
    let status = json!({"status": {"replicas": 1}});
    let before = fixture.patch("deployments/web/status", PatchType::Merge, status).await.unwrap();
    let after = fixture.update("deployments/web", deployment("web")).await.unwrap();
    assert_eq!(after, before);
}

#[tokio::test]
async fn only_post_rejects_resource_version() {
    let fixture = ApiFixture::new().await;
    let exported = |kind: &str, api_version: &str| {
        with_type_meta(
            json!({"metadata": {"name": "a", "resourceVersion": "7"}}),
            api_version,
            kind,
        )
    };
    for (operation, path, body, code) in [
        (Operation::Create, "configmaps", exported("ConfigMap", "v1"), 400),
        (APPLY, "configmaps/a", exported("ConfigMap", "v1"), 201),
        (Operation::Update, "leases/a", exported("Lease", "coordination.k8s.io/v1"), 201),
        // The pod is invalid, and validation runs before the resourceVersion check.
        (Operation::Create, "pods", exported("Pod", "v1"), 422),
    ] {
        let response = send(&fixture, operation, path, body).await;
        assert_eq!(response.map_or_else(|it| it.code, |it| it.code), code, "{path}");
    }
}

#[tokio::test]
async fn deduplicates_owner_references_with_warning() {
    let fixture = ApiFixture::new().await;
    let owner =
        json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u", "controller": true});
    let mut body = config_map("a");
    body["metadata"]["ownerReferences"] = json!([owner, owner]);
    for (operation, path, expected) in [
        (Operation::Create, "configmaps", "duplicate entries; "),
        (Operation::Update, "configmaps/a", "duplicate entries; "),
        (Operation::Patch(PatchType::Merge), "configmaps/a", "after mutating admission"),
    ] {
        let response = send(&fixture, operation, path, body.clone()).await.unwrap();
        assert_eq!(response.object.to_json()["metadata"]["ownerReferences"], json!([owner]));
        assert!(
            matches!(&response.warnings[..], [one] if one.contains(expected)),
            "{:?}",
            response.warnings
        );
    }
}

#[tokio::test]
async fn patch_results_and_messages_match_kubernetes() {
    use PatchType::{Json, Merge, Strategic};
    let fixture = ApiFixture::new().await;
    fixture.create("deployments", deployment("web")).await.unwrap();
    let other_kind = with_type_meta(json!({"spec": {"replicas": 3}}), "apps/v2", "Other");
    let with_unknown_key = json!([{"op": "test", "path": "/metadata/finalizers", "more": 1}]);
    for (patch_type, path, patch, code, expected) in [
        (Strategic, "deployments/web", other_kind.clone(), 200, ""),
        (Strategic, "deployments/web/scale", other_kind.clone(), 200, ""),
        (Merge, "deployments/web/scale", other_kind, 422, "cannot be handled"),
        (Merge, "deployments/web/scale", json!({"metadata": {"uid": "u"}}), 409, "UID"),
        (Strategic, "deployments/web", json!({"spec": {"replicas": 1.0}}), 200, ""),
        (
            Strategic,
            "deployments/web",
            json!({"metadata": {"labels": "a"}}),
            422,
            "cannot restore map from string",
        ),
        (Json, "deployments/web", with_unknown_key, 200, r#"json patch unknown field "[0].more""#),
    ] {
        let (actual_code, message) =
            match send(&fixture, Operation::Patch(patch_type), path, patch.clone()).await {
                Ok(response) => (response.code, response.warnings.concat()),
                Err(status) => (status.code, status.message),
            };
        assert!(
            actual_code == code && message.contains(expected),
            "{patch}: {actual_code} {message}"
        );
    }
}

#[tokio::test]
async fn rejects_invalid_bodies_and_field_managers() {
    let fixture = ApiFixture::new().await;
    for (body, manager, code, expected) in [
        ("kind: ConfigMap", "m", 400, "(must be of type ConfigMap)"),
        ("null", "m", 422, "name or generateName is required"),
        ("{}", "m\u{1b}", 422, "invalid character U+001B (at position 1)"),
    ] {
        let mut request = fixture.request(
            &User::api_server(),
            Operation::Create,
            fixture.resource("configmaps"),
            None,
        );
        request.body = Some(Body::encoded_json(body.as_bytes()));
        request.caller.field_manager = Some(manager.to_owned());
        let status = fixture.send(request).await.unwrap_err();
        assert!(status.code == code && status.message.contains(expected), "{body}: {status}");
    }
}

#[tokio::test]
async fn prunes_custom_resource_to_storage_version() {
    let fixture = ApiFixture::new().await;
    let mut crd = widget_crd();
    let fields = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties";
    crd.pointer_mut(fields).unwrap()["old"] = json!({"type": "string"});
    store_crd(&fixture, &crd).await;
    let body = json!({"metadata": {"name": "a"}, "spec": {"size": 1, "old": "x"}});
    let created = fixture
        .send(api_request(&fixture, Operation::Create, widgets_resource("v1beta1"), body))
        .await
        .unwrap();
    assert_eq!(created["spec"], json!({"size": 1, "color": "red"}));
    let read =
        api_request(&fixture, Operation::Get, widgets_resource("v1beta1").named("a"), Value::Null);
    assert_eq!(fixture.send(read).await.unwrap(), created);
}
