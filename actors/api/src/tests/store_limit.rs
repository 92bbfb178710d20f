//! Tests that a full store rejects writes that add data, but accepts the writes that a running cluster and deletions
//! need.

use kactor_json::json;

use super::fixture::{ApiFixture, config_map, deployment, pod};
use crate::{ApiOptions, Operation, PatchType, User};

#[tokio::test]
async fn full_store_allows_deletes_and_node_writes() {
    let fixture = ApiFixture::new().await;
    let (jane, node) = (User::authenticated("jane", &["system:masters"]), User::node("n1"));
    let mut large = config_map("large");
    large["metadata"]["finalizers"] = json!(["example.com/a", "example.com/b"]);
    large["data"]["k"] = json!("x".repeat(100_000));
    fixture.create("configmaps", large).await.unwrap();
    fixture.create("deployments", deployment("web")).await.unwrap();
    let mut bound_pod = pod("a");
    bound_pod["spec"]["nodeName"] = json!("n1");
    fixture.create("pods", bound_pod).await.unwrap();
    let store_bytes_max = Some(fixture.api.store().shared_state().read().live_bytes());
    let fixture = fixture.with_options(ApiOptions { store_bytes_max, ..ApiOptions::default() });

    let (create, merge) = (Operation::Create, Operation::Patch(PatchType::Merge));
    let annotation = |len: usize| json!({"metadata": {"annotations": {"note": "x".repeat(len)}}});
    let finalizers = |names: &[&str]| json!({"metadata": {"finalizers": names}});
    let controller = User::controller("replicaset-controller");
    for (user, operation, path, body, code) in [
        (&jane, create, "configmaps", config_map("more"), Some(507)),
        (&jane, merge, "configmaps/large", annotation(10), Some(507)),
        (&controller, create, "pods", pod("b"), Some(507)),
        (&jane, merge, "deployments/web/scale", json!({"spec": {"replicas": 0}}), None),
        (&jane, merge, "pods/a/status", annotation(200_000), Some(507)),
        (&node, create, "nodes", json!({"metadata": {"name": "n1"}}), None),
        (&node, merge, "pods/a/status", json!({"status": {"phase": "Running"}}), None),
        (&jane, create, "pods/a/eviction", json!({"metadata": {"name": "a"}}), None),
        (&jane, Operation::Delete, "configmaps/large", json!({}), None),
        (&jane, merge, "configmaps/large", annotation(10), None),
        (&jane, merge, "configmaps/large", annotation(200_000), Some(507)),
        (&jane, merge, "configmaps/large", finalizers(&["example.com/a"]), None),
        (&jane, merge, "configmaps/large", finalizers(&[]), None),
        (&jane, create, "configmaps", config_map("more"), None),
    ] {
        let error = fixture.send_as(user, operation, path, Some(body)).await.err();
        assert_eq!(error.as_ref().map(|it| it.code), code, "{operation:?} {path}: {error:?}");
        assert!(error.is_none_or(|it| it.message.contains("--store-size-limit")));
    }
}
