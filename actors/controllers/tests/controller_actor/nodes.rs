//! Nodes and their devices: pod CIDRs, taints and ResourceSlices.

use kactor_api::{Operation, PatchType};
use serde_json::{Value, json};

use crate::fixture::{block_on, items};

#[test]
fn node_gets_pod_cidr() {
    block_on(async |cluster| {
        cluster.start_all();
        cluster.create("nodes", json!({"metadata": {"name": "a"}})).await;
        cluster
            .wait_until("nodes//a", |it| {
                it.as_ref().is_ok_and(|it| it["spec"]["podCIDR"] == "10.244.0.0/24")
            })
            .await;
    });
}

#[test]
fn ready_node_loses_not_ready_taint() {
    block_on(async |cluster| {
        cluster.start_all();
        let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
        cluster.create("nodes", json!({"metadata": {"name": "a"}, "status": status})).await;
        cluster
            .wait_until("nodes//a", |it| it.as_ref().is_ok_and(|it| it["spec"]["taints"].is_null()))
            .await;
    });
}

#[test]
fn evicts_pod_with_tainted_device() {
    block_on(async |cluster| {
        cluster.start_all();
        cluster.wait_until("serviceaccounts/default/default", Result::is_ok).await;
        let pod = json!({"metadata": {"name": "p"}, "spec": {"nodeName": "n",
            "containers": [{"name": "main", "image": "v1"}],
            "resourceClaims": [{"name": "g", "resourceClaimName": "c"}]}});
        let pod = cluster.request(Operation::Create, "pods/default", Some(pod)).await.unwrap();
        let requests = json!([{"name": "g", "exactly": {"deviceClassName": "gpu"}}]);
        let claim = json!({"metadata": {"name": "c"}, "spec": {"devices": {"requests": requests}}});
        cluster.create("resourceclaims/default", claim).await;
        let results = json!([{"request": "g", "driver": "x.io", "pool": "n", "device": "one"}]);
        let status = json!({"status": {"allocation": {"devices": {"results": results}},
            "reservedFor": [{"resource": "pods", "name": "p", "uid": pod["metadata"]["uid"]}]}});
        let path = "resourceclaims/default/c/status";
        cluster.request(Operation::Patch(PatchType::Merge), path, Some(status)).await.unwrap();
        let slice = json!({"metadata": {"name": "s"}, "spec": {"driver": "x.io", "nodeName": "n",
            "pool": {"name": "n", "generation": 1, "resourceSliceCount": 1},
            "devices": [{"name": "one", "taints": [{"key": "hot", "effect": "NoExecute"}]}]}});
        cluster.create("resourceslices", slice).await;
        let is_reported = |it: &Value| it["reason"] == "DeviceTaintManagerEviction";
        cluster.wait_until("events/default", |it| items(it).iter().any(is_reported)).await;
        let is_terminating = |it: &Value| it["metadata"]["deletionTimestamp"].is_string();
        cluster.wait_until("pods/default/p", |it| it.as_ref().is_ok_and(is_terminating)).await;
    });
}

/// As in Kubernetes, no dedicated controller is involved: drivers set the Node as the slices' owner.
#[test]
fn resource_slices_are_deleted_with_their_node() {
    block_on(async |cluster| {
        cluster.start_all();
        for name in ["deleted", "retained"] {
            let node = json!({"metadata": {"name": name}});
            let node = cluster.request(Operation::Create, "nodes", Some(node)).await.unwrap();
            let owner = json!({"apiVersion": "v1", "kind": "Node", "name": name,
                "uid": node["metadata"]["uid"], "controller": true});
            let slice = json!({"metadata": {"name": name, "ownerReferences": [owner]},
                "spec": {"driver": "x.io", "nodeName": name,
                    "pool": {"name": name, "generation": 1, "resourceSliceCount": 1}}});
            cluster.create("resourceslices", slice).await;
        }
        cluster.request(Operation::Delete, "nodes//deleted", None).await.unwrap();
        let remaining = cluster.wait_until("resourceslices", |it| items(it).len() == 1).await;
        assert_eq!(remaining["items"][0]["metadata"]["name"], "retained");
    });
}
