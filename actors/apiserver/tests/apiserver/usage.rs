//! Tests metrics.k8s.io as `kubectl top` uses it: found through discovery, and scraped from the kubelets.

use kactor_apiserver::ApiServerLimits;
use kactor_json::{Value, json};
use kactor_objects::quantity::Quantity;

use crate::http::{TestClient, admin_identity, with_server};

#[test]
fn reports_node_usage() {
    with_server(ApiServerLimits::default(), async |fixture| {
        let client = TestClient::connect(fixture, Some(&admin_identity(fixture))).await;
        let groups = client.get("/apis").await.json();
        let is_metrics = |it: &&Value| it["name"] == "metrics.k8s.io";
        let group = groups["groups"].as_array().unwrap().iter().find(is_metrics).unwrap();
        assert_eq!(group["preferredVersion"]["version"], "v1");
        assert_eq!(group["versions"][1]["version"], "v1beta1");
        let resources = client.get("/apis/metrics.k8s.io/v1beta1").await.json();
        assert_eq!(resources["resources"][0]["verbs"], json!(["get", "list"]));

        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}});
        assert_eq!(client.post("/api/v1/nodes", &node).await.code, 201);
        let nodes = client.get("/apis/metrics.k8s.io/v1beta1/nodes").await.json();
        let usage = &nodes["items"][0]["usage"];
        let cpu: Quantity = usage["cpu"].as_str().unwrap().parse().unwrap();
        assert!((499..=501).contains(&cpu.milli_value()), "half a CPU: {usage}");
        assert_eq!(usage["memory"], "4Ki");
        let again = client.get("/apis/metrics.k8s.io/v1/nodes/n1").await.json();
        assert_eq!(nodes["apiVersion"], "metrics.k8s.io/v1beta1");
        assert_eq!(again["apiVersion"], "metrics.k8s.io/v1");
        assert_eq!(again["timestamp"], nodes["items"][0]["timestamp"], "the result is cached");
        let watch = client.get("/apis/metrics.k8s.io/v1beta1/nodes?watch=1").await;
        assert_eq!(watch.error_status().0, 405);
    });
}
