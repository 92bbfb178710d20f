//! Tests for the create and update steps of various kinds.

use super::*;
use crate::registry::registry;

const NOW: Timestamp = Timestamp::from_seconds(1_800_000_000);

fn kind(resource: &str) -> &'static Kind {
    registry().iter().find(|it| it.resource == resource).expect(resource)
}

fn create_context(namespace: &str) -> CreateContext<'_> {
    CreateContext { namespace, uid: Uid::from("uid-1"), now: NOW, suffix: "abcde" }
}

#[track_caller]
fn create_valid(resource: &str, mut object: Value) -> Value {
    let kind = kind(resource);
    let namespace = if kind.is_namespaced() { "default" } else { "" };
    prepare_create(kind, &mut object, &create_context(namespace)).expect("prepared");
    let errors = check_create(kind, &object);
    assert!(errors.is_empty(), "{errors:?}");
    object
}

pub(crate) fn deployment() -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": "web", "creationTimestamp": null, "labels": {"app": "web"}},
        "spec": {
            "selector": {"matchLabels": {"app": "web"}},
            "strategy": {},
            "template": {
                "metadata": {"labels": {"app": "web"}, "creationTimestamp": null},
                "spec": {"containers": [{"name": "web", "image": "web:v1", "resources": {}}]},
            },
        },
        "status": {"replicas": 9},
    })
}

#[test]
fn create_defaults_deployment_and_resets_status() {
    let object = create_valid("deployments", deployment());
    expect_test::expect![[r#"
        {
          "apiVersion": "apps/v1",
          "kind": "Deployment",
          "metadata": {
            "creationTimestamp": "2027-01-15T08:00:00Z",
            "generation": 1,
            "labels": {
              "app": "web"
            },
            "name": "web",
            "namespace": "default",
            "uid": "uid-1"
          },
          "spec": {
            "progressDeadlineSeconds": 600,
            "replicas": 1,
            "revisionHistoryLimit": 10,
            "selector": {
              "matchLabels": {
                "app": "web"
              }
            },
            "strategy": {
              "rollingUpdate": {
                "maxSurge": "25%",
                "maxUnavailable": "25%"
              },
              "type": "RollingUpdate"
            },
            "template": {
              "metadata": {
                "labels": {
                  "app": "web"
                }
              },
              "spec": {
                "containers": [
                  {
                    "image": "web:v1",
                    "imagePullPolicy": "IfNotPresent",
                    "name": "web",
                    "resources": {},
                    "terminationMessagePath": "/dev/termination-log",
                    "terminationMessagePolicy": "File"
                  }
                ],
                "dnsPolicy": "ClusterFirst",
                "restartPolicy": "Always",
                "schedulerName": "default-scheduler",
                "securityContext": {},
                "terminationGracePeriodSeconds": 30
              }
            }
          },
          "status": {}
        }"#]]
    .assert_eq(&serde_json::to_string_pretty(&object).expect("json"));
}

#[test]
fn names_are_generated_from_the_suffix() {
    let object = create_valid("configmaps", json!({"metadata": {"generateName": "conf-"}}));
    assert_eq!(meta::name(&object), "conf-abcde");
}

#[test]
fn create_ignores_client_values_for_system_metadata() {
    let object = create_valid(
        "configmaps",
        json!({"metadata": {
            "name": "a", "uid": "client-uid", "creationTimestamp": "2000-01-01T00:00:00Z",
            "deletionTimestamp": "2000-01-01T00:00:00Z", "selfLink": "/x", "labels": {},
        }}),
    );
    let expected = json!({
        "name": "a", "namespace": "default", "uid": "uid-1", "creationTimestamp": NOW.rfc3339(),
    });
    assert_eq!(object["metadata"], expected);
}

#[test]
fn rejects_create_with_other_namespace_or_resource_version() {
    let mut object = json!({"metadata": {"name": "a", "namespace": "other"}});
    let error = prepare_create(kind("configmaps"), &mut object, &create_context("default"))
        .expect_err("namespace");
    expect_test::expect![
        "the namespace of the provided object does not match the namespace sent on the request"
    ]
    .assert_eq(&error.message);
    let mut object = json!({"metadata": {"name": "a", "resourceVersion": "5"}});
    let error = prepare_create(kind("configmaps"), &mut object, &create_context("default"))
        .expect_err("resource version");
    expect_test::expect!["resourceVersion should not be set on objects to be created"]
        .assert_eq(&error.message);
    object["metadata"]["resourceVersion"] = json!("0");
    prepare_create(kind("configmaps"), &mut object, &create_context("default"))
        .expect("0 counts as no resource version");
}

#[test]
fn update_preserves_identity_and_status_and_bumps_generation() {
    let deployments = kind("deployments");
    let mut old = create_valid("deployments", deployment());
    old["status"] = json!({"replicas": 1});

    let mut unchanged = old.clone();
    json::remove(&mut unchanged, "status");
    json::remove(&mut unchanged, "metadata.uid");
    json::remove(&mut unchanged, "metadata.creationTimestamp");
    prepare_update(deployments, &mut unchanged, &old).expect("prepared");
    assert_eq!(unchanged, old, "an update without changes is a no-op");

    let mut scaled = old.clone();
    scaled["spec"]["replicas"] = json!(3);
    scaled["status"]["replicas"] = json!(9);
    prepare_update(deployments, &mut scaled, &old).expect("prepared");
    assert_eq!((meta::generation(&scaled), &scaled["status"]), (2, &json!({"replicas": 1})));
    assert!(check_update(deployments, &scaled, &old).is_empty());

    let mut annotated = old.clone();
    meta::set_annotation(&mut annotated, "a", "b");
    prepare_update(deployments, &mut annotated, &old).expect("prepared");
    assert_eq!(meta::generation(&annotated), 2, "annotations of deployments count");

    let mut labeled = old.clone();
    meta::set_label(&mut labeled, "a", "b");
    prepare_update(deployments, &mut labeled, &old).expect("prepared");
    assert_eq!(meta::generation(&labeled), 1);
}

#[test]
fn update_with_other_uid_conflicts() {
    let old = create_valid("configmaps", json!({"metadata": {"name": "a"}}));
    let mut new = old.clone();
    new["metadata"]["uid"] = json!("other");
    let error = prepare_update(kind("configmaps"), &mut new, &old).expect_err("uid");
    assert_eq!(error.code, 409);
    expect_test::expect![[r#"Operation cannot be fulfilled on configmaps "a": Precondition failed: UID in precondition: other, UID in object meta: uid-1"#]].assert_eq(&error.message);
}

#[test]
fn status_subresource_changes_only_status_and_annotations() {
    let deployments = kind("deployments");
    let old = create_valid("deployments", deployment());
    let mut new = old.clone();
    new["status"] = json!({"replicas": 2, "readyReplicas": 1});
    new["spec"]["replicas"] = json!(7);
    new["metadata"]["labels"] = json!({"x": "y"});
    meta::set_annotation(&mut new, "a", "b");
    prepare_subresource(deployments, "status", &mut new, &old).expect("prepared");
    assert_eq!(new["status"], json!({"replicas": 2, "readyReplicas": 1}));
    assert_eq!(new["spec"], old["spec"]);
    assert_eq!(new["metadata"]["labels"], old["metadata"]["labels"]);
    assert_eq!(meta::annotation(&new, "a"), Some("b"));
    assert!(check_subresource(deployments, "status", &new, &old).is_empty());
    new["status"]["readyReplicas"] = json!(3);
    let errors = check_subresource(deployments, "status", &new, &old);
    assert_eq!(
        errors[0].to_string(),
        "status.readyReplicas: Invalid value: 3: cannot be greater than status.replicas"
    );
}

#[test]
fn namespace_gets_name_label_and_finalizer() {
    let old = create_valid("namespaces", json!({"metadata": {"name": "team"}}));
    assert_eq!(meta::label(&old, "kubernetes.io/metadata.name"), Some("team"));
    assert_eq!(old["spec"]["finalizers"], json!(["kubernetes"]));
    assert_eq!(old["status"]["phase"], "Active");

    let namespaces = kind("namespaces");
    let mut new = old.clone();
    new["spec"]["finalizers"] = json!([]);
    prepare_update(namespaces, &mut new, &old).expect("prepared");
    assert_eq!(new["spec"], old["spec"], "only finalize removes them");
    new["spec"]["finalizers"] = json!([]);
    prepare_subresource(namespaces, "finalize", &mut new, &old).expect("prepared");
    assert_eq!(new["spec"]["finalizers"], Value::Null, "an empty list is omitted");

    let mut terminating = old.clone();
    terminating["status"]["phase"] = json!("Terminating");
    let errors = check_subresource(namespaces, "status", &terminating, &old);
    assert_eq!(
        errors[0].to_string(),
        "status.Phase: Invalid value: \"Terminating\": may only be 'Active' if `deletionTimestamp` is empty"
    );
}

#[test]
fn secret_merges_string_data_into_data() {
    let secret = create_valid(
        "secrets",
        json!({
            "metadata": {"name": "s"}, "data": {"a": "eA=="}, "stringData": {"b": "hello"},
        }),
    );
    assert_eq!(secret["data"], json!({"a": "eA==", "b": "aGVsbG8="}));
    assert_eq!(secret["type"], "Opaque");
    assert!(secret.get("stringData").is_none());
}

#[test]
fn is_unchanged_ignores_resource_version_and_managed_fields() {
    let old = json!({"metadata": {"name": "a", "resourceVersion": "1", "managedFields": []}, "data": {"a": "b"}});
    let mut new = old.clone();
    new["metadata"]["resourceVersion"] = json!("2");
    new["metadata"]["managedFields"] = json!([{"time": "x"}]);
    assert!(is_unchanged(&new, &old));
    new["data"]["a"] = json!("c");
    assert!(!is_unchanged(&new, &old));
    let mut with_extra_field = old.clone();
    with_extra_field["extra"] = json!(1);
    assert!(!is_unchanged(&with_extra_field, &old) && !is_unchanged(&old, &with_extra_field));
}

#[test]
fn reviews_need_no_name() {
    let review = json!({"spec": {"resourceAttributes": {"verb": "get", "resource": "pods"}}});
    assert!(check_create(kind("selfsubjectaccessreviews"), &review).is_empty());
    assert!(!check_create(kind("configmaps"), &json!({})).is_empty());
}

#[test]
fn canonicalizes_device_capacity() {
    let capacity = json!({"memory": {"value": "40960Mi"}, "units": {"value": 2}});
    let slice = create_valid(
        "resourceslices",
        json!({"metadata": {"name": "a"}, "spec": {
            "driver": "d", "nodeName": "n", "pool": {"name": "p", "resourceSliceCount": 1},
            "devices": [{"name": "gpu", "capacity": capacity}],
        }}),
    );
    let canonical = json!({"memory": {"value": "40Gi"}, "units": {"value": "2"}});
    assert_eq!(slice["spec"]["devices"][0]["capacity"], canonical);
}
