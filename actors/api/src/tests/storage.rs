//! Storage: what a cluster starts with, what claims get, and what a node may say of its volumes.

use kactor_protocol::node::{FOLDER_NODE_LABEL, FOLDER_PROVISIONER};
use serde_json::{Value, json};

use super::world::World;
use crate::{Operation, PatchType, User};

fn claim(name: &str) -> Value {
    let resources = json!({"requests": {"storage": "1Gi"}});
    json!({
        "metadata": {"name": name},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": resources},
    })
}

#[tokio::test]
async fn the_default_class_is_made_once_and_claims_get_it_while_it_is_there() {
    let world = World::new().await;
    let made = world.create("persistentvolumeclaims", claim("a")).await.unwrap();
    assert_eq!(made["spec"]["storageClassName"], "local");
    assert_eq!(made["metadata"]["finalizers"], json!(["kubernetes.io/pvc-protection"]));
    let growth = json!({"spec": {"resources": {"requests": {"storage": "2Gi"}}}});
    let grown = world.patch("persistentvolumeclaims/a", PatchType::Merge, growth).await;
    assert!(grown.is_err(), "its class cannot do that");

    world.delete("storageclasses/local", json!({})).await.unwrap();
    world.api.bootstrap(world.deadline()).await.unwrap();
    assert_eq!(world.get("storageclasses/local").await.unwrap_err().code, 404);
    let made = world.create("persistentvolumeclaims", claim("b")).await.unwrap();
    assert_eq!(made["spec"]["storageClassName"], Value::Null);
}

#[tokio::test]
async fn a_node_frees_its_own_folders_and_changes_nothing_else() {
    let world = World::new().await;
    let volume = json!({
        "metadata": {
            "name": "v",
            "labels": {FOLDER_NODE_LABEL: "n1"},
            "finalizers": [FOLDER_PROVISIONER],
        },
        "spec": {
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": "1Gi"},
            "hostPath": {"path": "/data/v"},
        },
    });
    world.create("persistentvolumes", volume).await.unwrap();
    let patch = async |node: &str, body: Value| {
        let merge = Operation::Patch(PatchType::Merge);
        world.as_user(&User::node(node), merge, "persistentvolumes/v", Some(body)).await
    };
    let freed = json!({"metadata": {"finalizers": ["kubernetes.io/pv-protection"]}});
    for (node, body) in [
        ("n2", freed.clone()),
        ("n1", json!({"metadata": {"finalizers": []}})),
        ("n1", json!({"metadata": {"labels": {"a": "b"}}})),
        ("n1", json!({"spec": {"persistentVolumeReclaimPolicy": "Delete"}})),
    ] {
        assert_eq!(patch(node, body.clone()).await.unwrap_err().code, 403, "{node} {body}");
    }
    let answer = patch("n1", freed).await.unwrap();
    assert_eq!(answer["metadata"]["finalizers"], json!(["kubernetes.io/pv-protection"]));
}

#[tokio::test]
async fn a_node_says_how_large_the_file_systems_of_its_pods_are() {
    let world = World::new().await;
    world.create("persistentvolumeclaims", claim("data")).await.unwrap();
    let volumes = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    let containers = json!([{"name": "a", "image": "i"}]);
    let pod = json!({
        "metadata": {"name": "web"},
        "spec": {"nodeName": "n1", "containers": containers, "volumes": volumes},
    });
    world.create("pods", pod).await.unwrap();
    let say = async |node: &str, status: Value| {
        let merge = Operation::Patch(PatchType::Merge);
        let at = "persistentvolumeclaims/data/status";
        world.as_user(&User::node(node), merge, at, Some(json!({"status": status}))).await
    };
    let grown = json!({"capacity": {"storage": "2Gi"}, "conditions": []});
    for (node, status) in [("n2", grown.clone()), ("n1", json!({"phase": "Lost"}))] {
        assert_eq!(say(node, status.clone()).await.unwrap_err().code, 403, "{node} {status}");
    }
    let answer = say("n1", grown).await.unwrap();
    assert_eq!(answer["status"]["capacity"]["storage"], "2Gi");
}

#[tokio::test]
async fn a_class_of_attributes_waits_for_its_controller_when_it_is_deleted() {
    let world = World::new().await;
    let class = json!({"metadata": {"name": "fast"}, "driverName": "d", "parameters": {"a": "b"}});
    world.create("volumeattributesclasses", class).await.unwrap();
    let path = "volumeattributesclasses/fast";
    world.delete(path, json!({})).await.unwrap();
    let mut class = world.get(path).await.unwrap();
    assert_eq!(class["metadata"]["finalizers"], json!(["kubernetes.io/vac-protection"]));
    class["metadata"]["finalizers"] = json!([]);
    let account = "system:serviceaccount:kube-system:volumeattributesclass-protection-controller";
    let controller = User::authenticated(account, &[]);
    world.as_user(&controller, Operation::Update, path, Some(class)).await.unwrap();
    assert_eq!(world.get(path).await.unwrap_err().code, 404);
}
