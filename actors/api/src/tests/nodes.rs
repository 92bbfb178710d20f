//! What a node gets for its pods and no more, and what others may not do in its place.

use serde_json::{Value, json};

use super::world::{World, pod};
use crate::{Operation, PatchType, Resource, User};

const MIRROR: &str = "kubernetes.io/config.mirror";

#[tokio::test]
async fn a_node_gets_tokens_for_the_audiences_that_its_pods_name() {
    let world = World::new().await;
    for (driver, audience) in [("inline.example.com", "vault"), ("disk.example.com", "disk")] {
        let spec = json!({"tokenRequests": [{"audience": audience}]});
        let body = json!({"metadata": {"name": driver}, "spec": spec});
        let drivers = Resource::new("storage.k8s.io", "v1", "csidrivers");
        let request = world.request(&User::api(), Operation::Create, drivers, Some(body));
        world.ask(request).await.unwrap();
    }
    let volume = json!({"metadata": {"name": "v"}, "spec": {
        "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"],
        "csi": {"driver": "disk.example.com", "volumeHandle": "h"}}});
    world.create("persistentvolumes", volume).await.unwrap();
    let claim = json!({"metadata": {"name": "c"}, "spec": {
        "volumeName": "v", "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": "1Gi"}}}});
    world.create("persistentvolumeclaims", claim).await.unwrap();
    let mut placed = pod("a");
    placed["spec"]["nodeName"] = json!("n1");
    placed["spec"]["volumes"] = json!([
        {"name": "t", "projected": {"sources": [
            {"serviceAccountToken": {"path": "t", "audience": "bank"}}]}},
        {"name": "i", "csi": {"driver": "inline.example.com"}},
        {"name": "c", "persistentVolumeClaim": {"claimName": "c"}},
    ]);
    let placed = world.create("pods", placed).await.unwrap();
    let bound =
        json!({"kind": "Pod", "apiVersion": "v1", "name": "a", "uid": placed["metadata"]["uid"]});
    for (audiences, refused) in [
        (json!([]), None),
        (json!(["bank"]), None),
        (json!(["vault"]), None),
        (json!(["disk"]), None),
        (json!(["else"]), Some("is not authorized to request tokens for audience \"else\"")),
        (json!(["bank", "disk"]), Some("node may only request 0 or 1 audiences")),
    ] {
        let body = json!({"spec": {"audiences": audiences, "boundObjectRef": bound}});
        let path = "serviceaccounts/default/token";
        let answer = world.as_user(&User::node("n1"), Operation::Create, path, Some(body)).await;
        let why = answer.err().map(|it| it.message).unwrap_or_default();
        assert_eq!(why.is_empty(), refused.is_none(), "{audiences}: {why}");
        assert!(why.ends_with(refused.unwrap_or_default()), "{audiences}: {why}");
    }
}

#[tokio::test]
async fn nobody_but_a_node_makes_pods_that_stand_for_its_files() {
    let world = World::new().await;
    let on_node = |name: &str, annotations: Value| {
        let mut it = pod(name);
        it["metadata"]["annotations"] = annotations;
        it["spec"]["nodeName"] = json!("n1");
        it
    };
    for (user, code) in [(User::api(), Some(403)), (User::node("n1"), None)] {
        let mirror = on_node("static", json!({MIRROR: "x"}));
        let made = world.as_user(&user, Operation::Create, "pods", Some(mirror)).await;
        assert_eq!(made.err().map(|it| it.code), code, "{}", user.name);
    }
    world.create("pods", on_node("plain", json!({}))).await.unwrap();
    for (name, annotations, code) in [
        ("plain", json!({MIRROR: "x"}), Some(403)),
        ("static", json!({MIRROR: null}), Some(403)),
        ("static", json!({"note": "y"}), None),
    ] {
        let body = json!({"metadata": {"annotations": annotations}});
        let patched = world.patch(&format!("pods/{name}"), PatchType::Merge, body).await;
        assert_eq!(patched.err().map(|it| it.code), code, "{name} {annotations}");
    }
}

#[tokio::test]
async fn a_node_is_born_not_ready_once() {
    let world = World::new().await;
    let not_ready = json!({"key": "node.kubernetes.io/not-ready", "effect": "NoSchedule"});
    let own = json!({"key": "own", "effect": "NoSchedule"});
    for (name, given, expected) in [
        ("a", json!([]), json!([not_ready])),
        ("b", json!([own]), json!([own, not_ready])),
        ("c", json!([not_ready, own]), json!([not_ready, own])),
    ] {
        let node = json!({"metadata": {"name": name}, "spec": {"taints": given}});
        let made = world.as_user(&User::node(name), Operation::Create, "nodes", Some(node)).await;
        assert_eq!(made.unwrap()["spec"]["taints"], expected);
    }
    let freed = world.patch("nodes/a", PatchType::Merge, json!({"spec": {"taints": null}})).await;
    assert_eq!(freed.unwrap()["spec"]["taints"], Value::Null);
}
