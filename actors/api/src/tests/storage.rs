//! Tests of the default StorageClass, PVC admission, and the volume updates that a node may make.

use kactor_json::{Value, json};
use kactor_protocol::node::{LOCAL_PV_NODE_LABEL, LOCAL_PV_PROVISIONER};

use super::fixture::ApiFixture;
use crate::{Operation, PatchType, User};

fn claim(name: &str) -> Value {
    let resources = json!({"requests": {"storage": "1Gi"}});
    json!({
        "metadata": {"name": name},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": resources},
    })
}

#[tokio::test]
async fn default_storage_class_is_created_once() {
    let fixture = ApiFixture::new().await;
    let created = fixture.create("persistentvolumeclaims", claim("a")).await.unwrap();
    assert_eq!(created["spec"]["storageClassName"], "local");
    assert_eq!(created["metadata"]["finalizers"], json!(["kubernetes.io/pvc-protection"]));
    let expansion = json!({"spec": {"resources": {"requests": {"storage": "2Gi"}}}});
    let expanded = fixture.patch("persistentvolumeclaims/a", PatchType::Merge, expansion).await;
    assert!(expanded.is_err(), "the StorageClass does not allow expansion");

    fixture.delete("storageclasses/local", json!({})).await.unwrap();
    fixture.api.bootstrap(fixture.deadline()).await.unwrap();
    assert_eq!(fixture.get("storageclasses/local").await.unwrap_err().code, 404);
    let created = fixture.create("persistentvolumeclaims", claim("b")).await.unwrap();
    assert_eq!(created["spec"]["storageClassName"], Value::Null);
}

#[tokio::test]
async fn node_only_marks_and_releases_its_local_volumes() {
    let fixture = ApiFixture::new().await;
    let volume = json!({
        "metadata": {
            "name": "v",
            "labels": {LOCAL_PV_NODE_LABEL: "n1"},
            "finalizers": [LOCAL_PV_PROVISIONER],
        },
        "spec": {
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": "1Gi"},
            "hostPath": {"path": "/data/v"},
        },
    });
    fixture.create("persistentvolumes", volume).await.unwrap();
    let patch = async |node: &str, body: Value| {
        let merge = Operation::Patch(PatchType::Merge);
        fixture.send_as(&User::node(node), merge, "persistentvolumes/v", Some(body)).await
    };
    let remove_finalizer = json!({"metadata": {"finalizers": ["kubernetes.io/pv-protection"]}});
    let mark = |state: Value| json!({"metadata": {"annotations": {"kactor.dev/directory": state}}});
    patch("n1", mark("created".into())).await.unwrap();
    for (node, body) in [
        ("n2", mark("created".into())),
        ("n1", mark("pending".into())),
        ("n1", mark(Value::Null)),
        ("n2", remove_finalizer.clone()),
        ("n1", json!({"metadata": {"finalizers": []}})),
        ("n1", json!({"metadata": {"labels": {"a": "b"}}})),
        ("n1", json!({"spec": {"persistentVolumeReclaimPolicy": "Delete"}})),
    ] {
        assert_eq!(patch(node, body.clone()).await.unwrap_err().code, 403, "{node} {body}");
    }
    let response = patch("n1", remove_finalizer).await.unwrap();
    assert_eq!(response["metadata"]["finalizers"], json!(["kubernetes.io/pv-protection"]));
}

#[tokio::test]
async fn node_updates_capacity_of_its_pods_pvcs() {
    let fixture = ApiFixture::new().await;
    fixture.create("persistentvolumeclaims", claim("data")).await.unwrap();
    let volumes = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    let containers = json!([{"name": "a", "image": "i"}]);
    let pod = json!({
        "metadata": {"name": "web"},
        "spec": {"nodeName": "n1", "containers": containers, "volumes": volumes},
    });
    fixture.create("pods", pod).await.unwrap();
    let patch_status = async |node: &str, status: Value| {
        let merge = Operation::Patch(PatchType::Merge);
        let path = "persistentvolumeclaims/data/status";
        fixture.send_as(&User::node(node), merge, path, Some(json!({"status": status}))).await
    };
    let expanded = json!({"capacity": {"storage": "2Gi"}, "conditions": []});
    for (node, status) in [("n2", expanded.clone()), ("n1", json!({"phase": "Lost"}))] {
        assert_eq!(
            patch_status(node, status.clone()).await.unwrap_err().code,
            403,
            "{node} {status}"
        );
    }
    let response = patch_status("n1", expanded).await.unwrap();
    assert_eq!(response["status"]["capacity"]["storage"], "2Gi");
}

#[tokio::test]
async fn volume_attributes_class_has_protection_finalizer() {
    let fixture = ApiFixture::new().await;
    let class = json!({"metadata": {"name": "fast"}, "driverName": "d", "parameters": {"a": "b"}});
    fixture.create("volumeattributesclasses", class).await.unwrap();
    let path = "volumeattributesclasses/fast";
    fixture.delete(path, json!({})).await.unwrap();
    let mut class = fixture.get(path).await.unwrap();
    assert_eq!(class["metadata"]["finalizers"], json!(["kubernetes.io/vac-protection"]));
    class["metadata"]["finalizers"] = json!([]);
    let account = "system:serviceaccount:kube-system:volumeattributesclass-protection-controller";
    let controller = User::authenticated(account, &[]);
    fixture.send_as(&controller, Operation::Update, path, Some(class)).await.unwrap();
    assert_eq!(fixture.get(path).await.unwrap_err().code, 404);
}
