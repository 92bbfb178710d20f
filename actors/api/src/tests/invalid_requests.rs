//! Tests that requests which Kubernetes rejects are rejected with the same code and field, and change nothing.

use std::sync::atomic::{AtomicUsize, Ordering};

use kactor_json::{Value, json};
use kactor_objects::status::Status;
use kactor_protocol::store::{Key, Propose, Write};
use kactor_protocol::time::Deadline;

use super::fixture::{ApiFixture, config_map, pod};
use crate::commit::{Transaction, WritePlan};
use crate::{Api, ApplyConflicts, Body, FieldValidation, Operation, PatchType, User};

/// Returns the error's code, message and fields, after checking that nothing was written.
async fn expect_rejection(
    fixture: &ApiFixture,
    operation: Operation,
    path: &str,
    body: Value,
) -> (u16, String, Vec<String>) {
    let before = fixture.api.store().revision();
    let status =
        fixture.send_as(&User::api_server(), operation, path, Some(body)).await.unwrap_err();
    assert_eq!(fixture.api.store().revision(), before, "a rejected request changes nothing");
    error_parts(&status)
}

fn error_parts(status: &Status) -> (u16, String, Vec<String>) {
    let causes = status.details.iter().flat_map(|it| &it.causes);
    (status.code, status.message.clone(), causes.map(|it| it.field.clone()).collect())
}

#[tokio::test]
async fn invalid_delete_options_delete_nothing() {
    let fixture = ApiFixture::new().await;
    fixture.create("configmaps", config_map("a")).await.unwrap();
    for (options, code, field) in [
        (json!({"dryRun": "All"}), 400, "dryRun"),
        (json!({"dryRun": ["Some"]}), 422, "dryRun"),
        (json!({"gracePeriodSeconds": "5"}), 400, "gracePeriodSeconds"),
        (json!({"propagationPolicy": "Invalid"}), 422, "propagationPolicy"),
        (
            json!({"propagationPolicy": "Orphan", "orphanDependents": true}),
            422,
            "propagationPolicy",
        ),
        (json!({"orphanDependents": "yes"}), 400, "orphanDependents"),
        (json!({"preconditions": {"uid": 7}}), 400, "preconditions.uid"),
        (json!({"preconditions": "uid"}), 400, "preconditions"),
    ] {
        let (actual_code, message, causes) =
            expect_rejection(&fixture, Operation::Delete, "configmaps/a", options.clone()).await;
        assert_eq!(actual_code, code, "{options}: {message}");
        assert!(message.contains(field), "{options}: {message}");
        assert_eq!(causes.iter().any(|it| it == field), code == 422, "{options}: {causes:?}");
    }
}

#[tokio::test]
async fn rejects_object_too_deep_to_read_back() {
    let fixture = ApiFixture::new().await;
    let revision = |levels: usize| {
        let data = (0..levels).fold(json!({}), |inner: Value, _| json!({"a": inner}));
        json!({"metadata": {"name": "deep"}, "revision": 1, "data": data})
    };
    let path = "controllerrevisions";
    let (code, message, _) =
        expect_rejection(&fixture, Operation::Create, path, revision(127)).await;
    assert_eq!(code, 400, "{message}");
    assert!(message.contains("deeper than 127 levels"), "{message}");
    fixture.create(path, revision(100)).await.unwrap();
    fixture.get("controllerrevisions/deep").await.unwrap();
}

#[tokio::test]
async fn rejects_incomplete_or_ambiguous_reviews() {
    let fixture = ApiFixture::new().await;
    let resource = json!({"verb": "get", "resource": "pods"});
    for (path, spec, field) in [
        ("subjectaccessreviews", json!({"user": "x"}), "spec.resourceAttributes"),
        ("subjectaccessreviews", json!({"resourceAttributes": resource}), "spec.user"),
        (
            "subjectaccessreviews",
            json!({"user": "x", "resourceAttributes": resource, "nonResourceAttributes": {"path": "/", "verb": "get"}}),
            "spec.nonResourceAttributes",
        ),
        ("selfsubjectaccessreviews", json!({}), "spec.resourceAttributes"),
    ] {
        let (code, message, causes) =
            expect_rejection(&fixture, Operation::Create, path, json!({"spec": spec})).await;
        assert_eq!((code, causes), (422, vec![field.to_owned()]), "{message}");
    }
    let no_token =
        expect_rejection(&fixture, Operation::Create, "tokenreviews", json!({"spec": {}})).await;
    assert_eq!(no_token.0, 400, "{no_token:?}");
}

#[tokio::test]
async fn invalid_patch_result_is_rejected_without_quoting_object() {
    let fixture = ApiFixture::new().await;
    let mut secret = json!({"metadata": {"name": "s"}, "stringData": {"password": "hunter2"}});
    fixture.create("secrets", secret.take()).await.unwrap();
    for (patch_type, patch) in [
        (PatchType::Merge, json!({"type": 5, "stringData": {"other": "hunter3"}})),
        (PatchType::Strategic, json!({"metadata": {"labels": ["a"]}})),
        (PatchType::Json, json!([{"op": "replace", "path": "/data", "value": 1}])),
    ] {
        let operation = Operation::Patch(patch_type);
        let (code, message, causes) =
            expect_rejection(&fixture, operation, "secrets/s", patch).await;
        assert_eq!((code, causes), (422, vec!["patch".to_owned()]), "{message}");
        let expected = match patch_type {
            PatchType::Strategic => "cannot restore map",
            _ => "cannot be handled as a Secret",
        };
        assert!(message.contains(expected), "{message}");
        assert!(!message.contains("hunter") && !message.contains("aHVudGVy"), "{message}");
    }
}

#[tokio::test]
async fn duplicate_patch_fields_follow_field_validation() {
    let fixture = ApiFixture::new().await;
    fixture.create("configmaps", config_map("a")).await.unwrap();
    for patch_type in [PatchType::Merge, PatchType::Strategic] {
        let operation = Operation::Patch(patch_type);
        let mut request =
            fixture.request(&User::api_server(), operation, fixture.resource("configmaps/a"), None);
        request.body = Some(Body::encoded_json(&br#"{"data":{"x":"1","x":"2"}}"#[..]));
        request.options.field_validation = FieldValidation::Strict;
        let (code, message, _) = error_parts(&fixture.send(request.clone()).await.unwrap_err());
        assert_eq!(code, 422, "{message}");
        assert!(
            message.contains(r#"strict decoding error: duplicate field "data.x""#),
            "{message}"
        );
        request.options.field_validation = FieldValidation::Warn;
        let warned = fixture.api.handle(request).await.unwrap();
        assert_eq!(warned.warnings, [r#"duplicate field "data.x""#]);
    }
}

#[tokio::test]
async fn apply_rejects_undeclared_and_duplicate_fields() {
    let fixture = ApiFixture::new().await;
    let apply_request = |text: &'static str, validation| {
        let operation = Operation::Patch(PatchType::Apply);
        let mut request =
            fixture.request(&User::api_server(), operation, fixture.resource("configmaps/a"), None);
        request.body = Some(Body::Encoded {
            content_type: "application/apply-patch+yaml".into(),
            bytes: text.into(),
        });
        request.caller.field_manager = Some("me".to_owned());
        request.options.field_validation = validation;
        request
    };
    let unknown_field =
        "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a, namespace: default, unknown: 1}\n";
    let error =
        fixture.send(apply_request(unknown_field, FieldValidation::Ignore)).await.unwrap_err();
    assert_eq!(
        (error.code, error.message.as_str()),
        (
            500,
            "failed to create typed patch object (default/a; /v1, Kind=ConfigMap): .metadata.unknown: \
                 field not declared in schema"
        )
    );
    let duplicate_key =
        "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\ndata:\n  x: a\n  x: b\n";
    let error =
        fixture.send(apply_request(duplicate_key, FieldValidation::Strict)).await.unwrap_err();
    assert_eq!(
        (error.code, error.message.as_str()),
        (
            400,
            "error strict decoding YAML: error converting YAML to JSON: yaml: unmarshal errors:\n  line 6: key \"x\" already set in map"
        )
    );
    let warned =
        fixture.api.handle(apply_request(duplicate_key, FieldValidation::Warn)).await.unwrap();
    assert_eq!(warned.warnings, [r#"line 6: key "x" already set in map"#]);
}

#[tokio::test]
async fn patch_options_must_match_patch_type() {
    let fixture = ApiFixture::new().await;
    fixture.create("configmaps", config_map("a")).await.unwrap();
    let mut request = fixture.request(
        &User::api_server(),
        Operation::Patch(PatchType::Merge),
        fixture.resource("configmaps/a"),
        Some(json!({})),
    );
    request.options.conflicts = ApplyConflicts::Force;
    let (code, message, causes) = error_parts(&fixture.send(request).await.unwrap_err());
    assert_eq!((code, causes), (422, vec!["force".to_owned()]), "{message}");
    let apply = Operation::Patch(PatchType::Apply);
    let (code, message, causes) =
        expect_rejection(&fixture, apply, "configmaps/a", json!({})).await;
    assert_eq!((code, causes), (422, vec!["fieldManager".to_owned()]), "{message}");
}

#[tokio::test]
async fn body_name_must_be_present_and_match_path() {
    let fixture = ApiFixture::new().await;
    fixture.create("configmaps", config_map("a")).await.unwrap();
    let (code, message, _) =
        expect_rejection(&fixture, Operation::Update, "configmaps/a", json!({"data": {}})).await;
    assert!(code == 400 && message.contains("name must be provided"), "{message}");
    fixture.create("pods", pod("p")).await.unwrap();
    let binding = json!({"metadata": {"name": "q"}, "target": {"kind": "Node", "name": "n"}});
    let (code, message, _) =
        expect_rejection(&fixture, Operation::Create, "pods/p/binding", binding).await;
    assert!(code == 400 && message.contains("does not match name in Binding"), "{message}");
}

#[tokio::test]
async fn custom_finalizer_requires_domain() {
    let fixture = ApiFixture::new().await;
    for (finalizer, is_valid) in [("hold", false), ("example.com/hold", true), ("orphan", true)] {
        let mut body = config_map("a");
        body["metadata"]["generateName"] = json!("a-");
        body["metadata"]["name"] = Value::Null;
        body["metadata"]["finalizers"] = json!([finalizer]);
        let outcome = fixture.create("configmaps", body).await;
        assert_eq!(outcome.is_ok(), is_valid, "{finalizer}: {outcome:?}");
        if let Err(status) = outcome {
            assert_eq!(error_parts(&status).2, ["metadata.finalizers[0]"], "{status}");
        }
    }
}

#[tokio::test]
async fn token_lifetime_is_at_least_ten_minutes() {
    let fixture = ApiFixture::new().await;
    let request = json!({"spec": {"expirationSeconds": 599}});
    let (code, message, causes) =
        expect_rejection(&fixture, Operation::Create, "serviceaccounts/default/token", request)
            .await;
    assert_eq!((code, causes), (422, vec!["spec.expirationSeconds".to_owned()]), "{message}");
    assert!(message.contains("Invalid value: 599"), "{message}");
}

#[tokio::test]
async fn rejects_non_numeric_resource_version() {
    let fixture = ApiFixture::new().await;
    let set_invalid_version = |it: &mut crate::Options| it.resource_version = Some("abc".into());
    let (code, message, causes) =
        error_parts(&fixture.list("configmaps", set_invalid_version).await.unwrap_err());
    assert_eq!((code, causes), (400, Vec::new()));
    let expected = r#"resourceVersion: Invalid value: "abc": strconv.ParseUint: parsing "abc""#;
    assert!(message.contains(expected), "{message}");
    let mut watch = fixture.watch_request("configmaps");
    watch.resource_version = Some("abc".into());
    let status = fixture.api.watch(watch).await.map(drop).unwrap_err();
    assert_eq!(error_parts(&status).0, 422, "{status}");
}

/// A transaction that always fails with NotFound while other writes advance the revision.
struct AlwaysNotFound<'a> {
    api: &'a Api,
    deadline: Deadline,
    n_attempts: AtomicUsize,
}

impl Transaction for AlwaysNotFound<'_> {
    type Output = ();

    async fn plan(&self) -> Result<(WritePlan, ()), Status> {
        self.n_attempts.fetch_add(1, Ordering::Relaxed);
        let key = Key::new("kactor.internal", "tests", "", "others").unwrap();
        let other = Propose::single_write(Write::Touch { key });
        self.api.store().propose(other, self.deadline).await.unwrap();
        Err(Status::path_not_found())
    }
}

#[tokio::test]
async fn retries_error_once_despite_concurrent_writes() {
    let fixture = ApiFixture::new().await;
    let resource = fixture.resource("configmaps/missing");
    let kind = fixture.api.local_kind(&resource).unwrap();
    let request = fixture.request(&User::api_server(), Operation::Delete, resource, None);
    let (api, deadline) = (&fixture.api, fixture.deadline());
    let transaction = AlwaysNotFound { api, deadline, n_attempts: AtomicUsize::new(0) };
    let status = fixture.api.commit(&request, &kind, &transaction).await.unwrap_err();
    assert_eq!((status.code, transaction.n_attempts.into_inner()), (404, 2), "{status}");
}
