//! Tests of create, update and patch: identity, concurrency, validation, generated names, dry run and managed fields.

use kactor_json::{Value, json};
use kactor_objects::status::StatusReason;

use super::fixture::{ApiFixture, config_map, deployment, pod};
use crate::{Body, DryRun, FieldValidation, Operation, PatchType, User};

mod patches;

#[tokio::test]
async fn create_sets_uid_and_managed_fields() {
    let fixture = ApiFixture::new().await;
    let created = fixture.create("configmaps", config_map("a")).await.unwrap();
    let metadata = &created["metadata"];
    assert_eq!(metadata["namespace"], "default");
    assert_eq!(metadata["uid"].as_str().unwrap().len(), 36);
    assert!(metadata["creationTimestamp"].is_string());
    assert_eq!(metadata["managedFields"][0]["manager"], "test");
    assert_eq!(metadata["managedFields"][0]["operation"], "Update");
    assert_eq!(metadata["managedFields"][0]["fieldsV1"]["f:data"]["f:k"], json!({}));
    assert_eq!(
        fixture.get("configmaps/a").await.unwrap(),
        created,
        "the response matches the stored object"
    );
}

#[tokio::test]
async fn rejects_duplicate_or_missing_name() {
    let fixture = ApiFixture::new().await;
    fixture.create("configmaps", config_map("a")).await.unwrap();
    let status = fixture.create("configmaps", config_map("a")).await.unwrap_err();
    assert_eq!((status.code, status.message.as_str()), (409, r#"configmaps "a" already exists"#));
    let status = fixture.create("configmaps", json!({"metadata": {}})).await.unwrap_err();
    assert_eq!(status.reason, StatusReason::Invalid);
    assert!(status.message.contains("name or generateName is required"), "{status}");
}

#[tokio::test]
async fn rejects_update_with_stale_resource_version() {
    let fixture = ApiFixture::new().await;
    let first = fixture.create("configmaps", config_map("a")).await.unwrap();
    let mut change = first.clone();
    change["data"]["k"] = json!("2");
    let second = fixture.update("configmaps/a", change.clone()).await.unwrap();
    assert_ne!(first["metadata"]["resourceVersion"], second["metadata"]["resourceVersion"]);
    change["data"]["k"] = json!("3");
    let status = fixture.update("configmaps/a", change.clone()).await.unwrap_err();
    assert_eq!(status.reason, StatusReason::Conflict);
    assert_eq!(
        status.message,
        r#"Operation cannot be fulfilled on configmaps "a": the object has been modified; please apply your changes to the latest version and try again"#
    );
    assert_eq!(fixture.get("configmaps/a").await.unwrap(), second);
    change["metadata"]["resourceVersion"] = json!("");
    assert!(
        fixture.update("configmaps/a", change).await.is_ok(),
        "an update without a resourceVersion is unconditional"
    );
}

#[tokio::test]
async fn no_op_write_stores_nothing() {
    let fixture = ApiFixture::new().await;
    let created = fixture.create("configmaps", config_map("a")).await.unwrap();
    let before = fixture.api.store().revision();
    let updated = fixture.update("configmaps/a", created.clone()).await.unwrap();
    let patched =
        fixture.patch("configmaps/a", PatchType::Merge, json!({"data": {"k": "v"}})).await.unwrap();
    assert_eq!((&updated, &patched), (&created, &created));
    assert_eq!(fixture.api.store().revision(), before);
}

#[tokio::test]
async fn rejects_body_for_another_object() {
    let fixture = ApiFixture::new().await;
    fixture.create("configmaps", config_map("a")).await.unwrap();
    for (body, code) in [
        (config_map("b"), 400),
        (json!({"metadata": {"name": "a", "namespace": "kube-system"}}), 400),
        (json!({"metadata": {"name": "a", "uid": "other"}}), 409),
        (json!({"kind": "Secret", "metadata": {"name": "a"}}), 400),
        (json!({"metadata": {"name": "a"}, "data": {"k": 5}}), 400),
        (json!([]), 400),
    ] {
        let status = fixture.update("configmaps/a", body.clone()).await.unwrap_err();
        assert_eq!(status.code, code, "{body} {status}");
    }
    assert_eq!(fixture.update("configmaps/none", config_map("none")).await.unwrap_err().code, 404);
}

#[tokio::test]
async fn unknown_fields_follow_field_validation() {
    let fixture = ApiFixture::new().await;
    let mut body = pod("a");
    body["spec"]["containers"][0]["imagee"] = json!("x");
    let create_request = |name: &str, validation| {
        let mut body = body.clone();
        body["metadata"]["name"] = json!(name);
        let mut request = fixture.request(
            &User::api_server(),
            Operation::Create,
            fixture.resource("pods"),
            Some(body),
        );
        request.options.field_validation = validation;
        request
    };
    let strict =
        fixture.api.handle(create_request("a", FieldValidation::Strict)).await.unwrap_err();
    assert_eq!(strict.code, 400);
    assert!(
        strict
            .message
            .contains(r#"strict decoding error: unknown field "spec.containers[0].imagee""#),
        "{strict}"
    );
    assert_eq!(fixture.get("pods/a").await.unwrap_err().code, 404, "nothing was stored");
    let warned = fixture.api.handle(create_request("b", FieldValidation::Warn)).await.unwrap();
    assert_eq!(warned.warnings, [r#"unknown field "spec.containers[0].imagee""#]);
    assert!(warned.object.to_json()["spec"]["containers"][0].get("imagee").is_none());
    let ignored = fixture.api.handle(create_request("c", FieldValidation::Ignore)).await.unwrap();
    assert!(ignored.warnings.is_empty());
}

#[tokio::test]
async fn reports_every_invalid_field() {
    let fixture = ApiFixture::new().await;
    let status = fixture
        .create("pods", json!({"metadata": {"name": "A_"}, "spec": {"containers": []}}))
        .await
        .unwrap_err();
    assert_eq!((status.code, status.reason), (422, StatusReason::Invalid));
    let fields: Vec<String> =
        status.details.unwrap().causes.into_iter().map(|it| it.field).collect();
    assert!(
        fields.contains(&"metadata.name".to_owned())
            && fields.contains(&"spec.containers".to_owned()),
        "{fields:?}"
    );
}

#[tokio::test]
async fn generated_names_are_unique_and_keep_prefix() {
    let fixture = ApiFixture::new().await;
    let body = json!({"metadata": {"generateName": "job-"}});
    let first = fixture.create("configmaps", body.clone()).await.unwrap();
    let second = fixture.create("configmaps", body).await.unwrap();
    let name = |it: &Value| it["metadata"]["name"].as_str().unwrap().to_owned();
    assert!(name(&first).starts_with("job-") && name(&first).len() == "job-".len() + 5);
    assert_ne!(name(&first), name(&second));
}

#[tokio::test]
async fn dry_run_stores_nothing() {
    let fixture = ApiFixture::new().await;
    fixture.create("configmaps", config_map("a")).await.unwrap();
    let before = fixture.api.store().revision();
    for (operation, path, body) in [
        (Operation::Create, "configmaps", Some(config_map("b"))),
        (
            Operation::Update,
            "configmaps/a",
            Some(json!({"metadata": {"name": "a"}, "data": {"k": "2"}})),
        ),
        (Operation::Patch(PatchType::Merge), "configmaps/a", Some(json!({"data": {"k": "2"}}))),
        (Operation::Delete, "configmaps/a", None),
        (
            Operation::Create,
            "services",
            Some(json!({"metadata": {"name": "s"}, "spec": {"ports": [{"port": 80}]}})),
        ),
    ] {
        let mut request =
            fixture.request(&User::api_server(), operation, fixture.resource(path), body);
        request.options.dry_run = DryRun::All;
        fixture.send(request).await.unwrap();
    }
    assert_eq!(fixture.api.store().revision(), before);
}

#[tokio::test]
async fn applies_strategic_merge_and_json_patches() {
    let fixture = ApiFixture::new().await;
    fixture.create("deployments", deployment("web")).await.unwrap();
    let strategic = json!({"spec": {"template": {"spec": {"containers": [{"name": "main", "image": "nginx"}]}}}});
    let it = fixture.patch("deployments/web", PatchType::Strategic, strategic).await.unwrap();
    assert_eq!(it["spec"]["template"]["spec"]["containers"][0]["image"], "nginx");
    assert_eq!(it["metadata"]["generation"], 2, "a spec change increments the generation");
    let it = fixture
        .patch("deployments/web", PatchType::Merge, json!({"metadata": {"labels": {"a": "b"}}}))
        .await
        .unwrap();
    assert_eq!(
        (&it["metadata"]["labels"]["a"], &it["metadata"]["generation"]),
        (&json!("b"), &json!(2))
    );
    let json_patch = json!([{"op": "replace", "path": "/spec/replicas", "value": 5}]);
    let it = fixture.patch("deployments/web", PatchType::Json, json_patch).await.unwrap();
    assert_eq!(it["spec"]["replicas"], 5);
    let failing = json!([{"op": "test", "path": "/spec/replicas", "value": 4}]);
    let status = fixture.patch("deployments/web", PatchType::Json, failing).await.unwrap_err();
    assert_eq!(status.code, 422, "{status}");
    assert_eq!(
        fixture.patch("deployments/no", PatchType::Merge, json!({})).await.unwrap_err().code,
        404
    );
}

#[tokio::test]
async fn apply_conflicts_until_forced() {
    let fixture = ApiFixture::new().await;
    let apply = |manager: &str, replicas: i64, force: crate::ApplyConflicts| {
        let mut body = deployment("web");
        body["apiVersion"] = json!("apps/v1");
        body["kind"] = json!("Deployment");
        body["spec"]["replicas"] = json!(replicas);
        let operation = Operation::Patch(PatchType::Apply);
        let mut request = fixture.request(
            &User::api_server(),
            operation,
            fixture.resource("deployments/web"),
            Some(body),
        );
        request.caller.field_manager = Some(manager.to_owned());
        request.options.conflicts = force;
        request
    };
    let created = fixture.api.handle(apply("one", 1, Default::default())).await.unwrap();
    assert_eq!(created.code, 201);
    let again = fixture.api.handle(apply("one", 1, Default::default())).await.unwrap();
    assert_eq!(
        (again.code, again.revision),
        (200, created.revision),
        "applying the same configuration writes nothing"
    );
    let status = fixture.api.handle(apply("two", 3, Default::default())).await.unwrap_err();
    assert_eq!((status.code, status.reason), (409, StatusReason::Conflict));
    let cause = &status.details.as_ref().unwrap().causes[0];
    assert_eq!(
        (cause.reason.as_str(), cause.field.as_str()),
        ("FieldManagerConflict", ".spec.replicas")
    );
    let forced = fixture.send(apply("two", 3, crate::ApplyConflicts::Force)).await.unwrap();
    assert_eq!(forced["spec"]["replicas"], 3);
    let user = User::api_server();
    let without_manager = fixture.send_as(
        &user,
        Operation::Patch(PatchType::Apply),
        "deployments/web",
        Some(json!({"apiVersion": "apps/v1", "kind": "Deployment"})),
    );
    assert_eq!(
        without_manager.await.unwrap_err().code,
        422,
        "a server-side apply requires a field manager"
    );
}

#[tokio::test]
async fn concurrent_patches_all_succeed() {
    let fixture = ApiFixture::new().await;
    fixture.create("configmaps", config_map("a")).await.unwrap();
    let patches = (0..40).map(|n| {
        let body = json!({"data": {format!("k{n}"): "v"}});
        fixture.patch("configmaps/a", PatchType::Merge, body)
    });
    for outcome in futures::future::join_all(patches).await {
        outcome.unwrap();
    }
    let it = fixture.get("configmaps/a").await.unwrap();
    assert_eq!(it["data"].as_object().unwrap().len(), 41);
}

#[tokio::test]
async fn status_and_spec_are_updated_separately() {
    let fixture = ApiFixture::new().await;
    fixture.create("deployments", deployment("web")).await.unwrap();
    let mut change = fixture.get("deployments/web").await.unwrap();
    change["status"] = json!({"replicas": 2});
    change["spec"]["replicas"] = json!(9);
    let it = fixture.update("deployments/web/status", change.clone()).await.unwrap();
    assert_eq!((&it["status"]["replicas"], &it["spec"]["replicas"]), (&json!(2), &json!(2)));
    change["metadata"]["resourceVersion"] = json!("");
    change["status"] = json!({"replicas": 7});
    let it = fixture.update("deployments/web", change).await.unwrap();
    assert_eq!((&it["status"]["replicas"], &it["spec"]["replicas"]), (&json!(2), &json!(9)));
}

#[tokio::test]
async fn scale_reads_and_sets_replicas() {
    let fixture = ApiFixture::new().await;
    fixture.create("deployments", deployment("web")).await.unwrap();
    let mut scale = fixture.get("deployments/web/scale").await.unwrap();
    assert_eq!((&scale["kind"], &scale["spec"]["replicas"]), (&json!("Scale"), &json!(2)));
    scale["spec"]["replicas"] = json!(4);
    let response = fixture.update("deployments/web/scale", scale).await.unwrap();
    assert_eq!((&response["kind"], &response["spec"]["replicas"]), (&json!("Scale"), &json!(4)));
    fixture
        .patch("deployments/web/scale", PatchType::Merge, json!({"spec": {"replicas": 6}}))
        .await
        .unwrap();
    assert_eq!(fixture.get("deployments/web").await.unwrap()["spec"]["replicas"], 6);
    let negative = json!({"spec": {"replicas": -1}});
    let error =
        fixture.patch("deployments/web/scale", PatchType::Merge, negative).await.unwrap_err();
    assert_eq!(
        error.message,
        "Scale.autoscaling \"web\" is invalid: spec.replicas: Invalid value: -1: must be greater than or equal to 0"
    );
}

#[tokio::test]
async fn applying_scale_takes_ownership_of_replicas() {
    let fixture = ApiFixture::new().await;
    let before = fixture.create("deployments", deployment("web")).await.unwrap();
    let apply = |spec: Value, conflicts: crate::ApplyConflicts| {
        let body = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "spec": spec});
        let (operation, path) = (Operation::Patch(PatchType::Apply), "deployments/web/scale");
        let mut request =
            fixture.request(&User::api_server(), operation, fixture.resource(path), Some(body));
        request.caller.field_manager = Some("scaler".to_owned());
        request.options.conflicts = conflicts;
        fixture.send(request)
    };
    let without_replicas = apply(json!({}), Default::default()).await.unwrap();
    assert_eq!(
        without_replicas["spec"]["replicas"], 2,
        "an apply without replicas leaves them unchanged"
    );
    let status = apply(json!({"replicas": 5}), Default::default()).await.unwrap_err();
    assert_eq!(status.code, 409);
    assert_eq!(status.details.as_ref().unwrap().causes[0].field, ".spec.replicas");
    let forced = apply(json!({"replicas": 5}), crate::ApplyConflicts::Force).await.unwrap();
    assert_eq!((&forced["kind"], &forced["spec"]["replicas"]), (&json!("Scale"), &json!(5)));
    let after = fixture.get("deployments/web").await.unwrap();
    assert_eq!(after["spec"]["template"], before["spec"]["template"]);
    let entries = after["metadata"]["managedFields"].as_array().unwrap();
    let scaler_entry = entries.iter().find(|it| it["manager"] == "scaler").unwrap();
    assert_eq!(
        (&scaler_entry["operation"], &scaler_entry["subresource"]),
        (&json!("Apply"), &json!("scale"))
    );
    assert_eq!(scaler_entry["fieldsV1"], json!({"f:spec": {"f:replicas": {}}}));
}

#[tokio::test]
async fn rejects_unsupported_paths_verbs_and_media_types() {
    let fixture = ApiFixture::new().await;
    let missing = crate::Resource::new("batch", "v9", "jobs").in_namespace("default");
    let status = fixture
        .send(fixture.request(&User::api_server(), Operation::List, missing, None))
        .await
        .unwrap_err();
    assert_eq!(status.code, 404);
    assert_eq!(fixture.get("configmaps/a/status").await.unwrap_err().code, 404);
    assert_eq!(fixture.delete("deployments/web/scale", json!({})).await.unwrap_err().code, 405);
    let mut request =
        fixture.request(&User::api_server(), Operation::Create, fixture.resource("pods"), None);
    request.body = Some(Body::Encoded {
        content_type: "application/vnd.kubernetes.protobuf".into(),
        bytes: "k8s".into(),
    });
    assert_eq!(fixture.send(request).await.unwrap_err().code, 415);
}

#[tokio::test]
async fn activity_records_contain_no_bodies() {
    let fixture = ApiFixture::new().await;
    fixture.activity.0.lock().clear();
    let secret = json!({"metadata": {"name": "s"}, "stringData": {"k": "hidden-text"}});
    let mut dry_run = fixture.request(
        &User::api_server(),
        Operation::Create,
        fixture.resource("secrets"),
        Some(secret.clone()),
    );
    dry_run.options.dry_run = DryRun::All;
    fixture.send(dry_run).await.unwrap();
    fixture.create("secrets", secret.clone()).await.unwrap();
    fixture.create("secrets", secret).await.unwrap_err();
    let records = fixture.activity.0.lock();
    assert_eq!(records.len(), 2);
    assert!(matches!(records[0].outcome, crate::RequestOutcome::Written { .. }));
    assert!(matches!(&records[1].outcome, crate::RequestOutcome::Rejected { code: 409, .. }));
    assert!(!format!("{records:?}").contains("hidden-text"));
    let names: Vec<_> = records.iter().map(|it| it.resource.name.as_deref()).collect();
    assert_eq!(names, [Some("s"), Some("s")], "the record of a create has the object's name");
}

#[tokio::test]
async fn applying_equal_values_shares_ownership() {
    let fixture = ApiFixture::new().await;
    fixture.create("configmaps", config_map("a")).await.unwrap();
    let mut body = config_map("a");
    body["apiVersion"] = json!("v1");
    body["kind"] = json!("ConfigMap");
    let operation = Operation::Patch(PatchType::Apply);
    let mut request = fixture.request(
        &User::api_server(),
        operation,
        fixture.resource("configmaps/a"),
        Some(body),
    );
    request.caller.field_manager = Some("second".to_owned());
    let it = fixture.send(request).await.unwrap();
    let managers: Vec<&Value> = it["metadata"]["managedFields"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| &it["manager"])
        .collect();
    assert_eq!(managers, ["second", "test"]);
    assert_eq!(fixture.get("configmaps/a").await.unwrap(), it, "the shared ownership is stored");
}

#[tokio::test]
async fn event_is_shared_by_both_api_groups() {
    let fixture = ApiFixture::new().await;
    let body = json!({"metadata": {"name": "e"}, "reason": "Started", "message": "started", "type": "Normal",
                      "involvedObject": {"kind": "Pod", "name": "a", "namespace": "default"}});
    fixture.create("events", body).await.unwrap();
    let mut resource = fixture.resource("events/e");
    resource.group = "events.k8s.io".into();
    let it = fixture
        .send(fixture.request(&User::api_server(), Operation::Get, resource, None))
        .await
        .unwrap();
    assert_eq!((&it["apiVersion"], &it["note"]), (&json!("events.k8s.io/v1"), &json!("started")));
    assert_eq!(it["regarding"]["name"], "a");
}

#[tokio::test]
async fn create_on_update_requires_create_permission() {
    let fixture = ApiFixture::new().await;
    let lease = json!({"metadata": {"name": "l"}, "spec": {"holderIdentity": "x"}});
    let response = fixture
        .api
        .handle(fixture.request(
            &User::api_server(),
            Operation::Update,
            fixture.resource("leases/l"),
            Some(lease.clone()),
        ))
        .await
        .unwrap();
    assert_eq!(response.code, 201);
    let role = json!({"metadata": {"name": "r"}, "rules": [
        {"verbs": ["update"], "apiGroups": ["coordination.k8s.io"], "resources": ["leases"]}]});
    fixture.create("roles", role).await.unwrap();
    let grant = json!({"metadata": {"name": "b"}, "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "r"},
                       "subjects": [{"kind": "User", "apiGroup": "rbac.authorization.k8s.io", "name": "jane"}]});
    fixture.create("rolebindings", grant).await.unwrap();
    let jane = User::authenticated("jane", &[]);
    let mut other = lease;
    other["metadata"]["name"] = json!("m");
    let status =
        fixture.send_as(&jane, Operation::Update, "leases/m", Some(other)).await.unwrap_err();
    assert!(status.code == 403 && status.message.contains("cannot create resource"), "{status}");
}
