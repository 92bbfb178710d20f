//! ConfigMap, Secret, downward API and projected volumes are read-only.

use kactor_tests::harness::kubectl::newest_kubectl;

use super::super::{container_cluster, pod_manifest, wait_pod_field, wait_pod_ready};

const OBJECTS: &str = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: api-volumes}\ndata: {key: value}\n---\n\
     apiVersion: v1\nkind: Secret\nmetadata: {name: api-volumes}\nstringData: {key: value}\n---\n";

const VOLUMES: &str = "volumes: [{name: map, configMap: {name: api-volumes}}, \
     {name: secret, secret: {secretName: api-volumes}}, \
     {name: pod, downwardAPI: {items: [{path: key, fieldRef: {fieldPath: metadata.name}}]}}, \
     {name: all, projected: {sources: [{configMap: {name: api-volumes}}]}}]";

#[test]
fn api_volumes_are_always_read_only_and_follow_updates() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.set_up(OBJECTS);
    let mounts = "volumeMounts: [{name: map, mountPath: /map}, {name: secret, mountPath: /secret, readOnly: false}, \
                  {name: pod, mountPath: /pod}, {name: all, mountPath: /all}, \
                  {name: map, mountPath: /one, subPath: key}]";
    let script = "for f in /map/new /map/..data/key /secret/new /secret/..data/key /pod/new /pod/..data/key \
                  /all/new /all/..data/key /one; do (echo mine > $f) 2>&1 && echo $f written; done; \
                  cat /map/key /one";
    let spec = format!("restartPolicy: Never, {VOLUMES}");
    kubectl.set_up(&pod_manifest("writer", script, mounts, &spec));
    wait_pod_field(&kubectl, "writer", ".status.phase", |it| it == "Succeeded");
    let logs = kubectl.ok(&["logs", "writer"]);
    assert_eq!(logs.matches("Read-only file system").count(), 9, "{logs}");
    assert!(logs.ends_with("valuevalue") && !logs.contains("written"), "{logs}");

    kubectl.set_up(&pod_manifest("reader", "exec sleep 1d", mounts, VOLUMES));
    wait_pod_ready(&kubectl, "reader");
    kubectl.ok(&["patch", "configmap", "api-volumes", "-p", r#"{"data":{"key":"later"}}"#]);
    kubectl.wait_for(&["exec", "reader", "--", "cat", "/map/key"], |it| it == "later");
    assert_eq!(
        kubectl.ok(&["exec", "reader", "--", "cat", "/one"]),
        "value",
        "a subPath mount is not updated"
    );
}
