//! Tests of metrics.k8s.io, with a source that has metrics for node `n1` but not `n2`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use kactor_json::{Value, json};
use kactor_protocol::time::{Deadline, Timestamp};

use super::fixture::{ApiFixture, item_names};
use crate::{
    ApiOptions, MetricsSource, NodeUsage, Operation, Options, Resource, UsageSample, User,
};

pub struct SingleNodeMetrics;

fn usage(cpu_nano_cores: u64) -> UsageSample {
    let window = Duration::from_secs(15);
    UsageSample {
        timestamp: Timestamp::from_seconds(60),
        window,
        cpu_nano_cores,
        memory_bytes: 1 << 20,
    }
}

impl MetricsSource for SingleNodeMetrics {
    fn collect(
        &self,
        nodes: BTreeSet<String>,
        _: Deadline,
    ) -> BoxFuture<'_, BTreeMap<String, Arc<NodeUsage>>> {
        let key = |pod: &str, it: &str| ("default".to_owned(), pod.to_owned(), it.to_owned());
        let containers = BTreeMap::from([
            (key("web", "app"), Some(usage(250_000_000))),
            (key("web", "log"), Some(usage(1))),
            (key("unsampled", "app"), None),
        ]);
        let n1 = NodeUsage { node: Some(usage(2_000_000_000)), containers };
        let usage_by_node = BTreeMap::from([("n1".to_owned(), Arc::new(n1))]);
        Box::pin(
            async move { usage_by_node.into_iter().filter(|it| nodes.contains(&it.0)).collect() },
        )
    }
}

async fn read(
    fixture: &ApiFixture,
    resource: Resource,
    operation: Operation,
    labels: &str,
) -> Value {
    let mut request = fixture.request(&User::api_server(), operation, resource, None);
    let label_selector = Some(labels.to_owned());
    request.options = Options { label_selector, ..Options::default() };
    fixture.send(request).await.unwrap_or_else(|it| json!(it.message))
}

#[tokio::test]
async fn serves_node_and_pod_metrics() {
    let fixture = ApiFixture::new().await;
    for name in ["n1", "n2"] {
        fixture.create("nodes", json!({"metadata": {"name": name}})).await.unwrap();
    }
    for (name, node) in [("web", "n1"), ("unsampled", "n1"), ("on-n2", "n2")] {
        let spec = json!({"nodeName": node, "containers": [{"name": "app", "image": "demo"}]});
        let metadata = json!({"name": name, "labels": {"app": name}});
        fixture.create("pods", json!({"metadata": metadata, "spec": spec})).await.unwrap();
    }
    let metrics = |resource: &str| Resource::new("metrics.k8s.io", "v1beta1", resource);
    let pods = || metrics("pods").in_namespace("default");
    let list = Operation::List;
    let unserved = read(&fixture, metrics("nodes"), list, "").await;
    assert_eq!(unserved, "the server could not find the requested resource");

    let fixture = fixture.with_options(ApiOptions {
        metrics_source: Some(Arc::new(SingleNodeMetrics)),
        ..ApiOptions::default()
    });
    let nodes = read(&fixture, metrics("nodes"), list, "").await;
    assert_eq!(
        (&nodes["kind"], item_names(&nodes)),
        (&json!("NodeMetricsList"), vec!["n1".to_owned()])
    );
    assert_eq!(nodes["items"][0]["usage"], json!({"cpu": "2", "memory": "1Mi"}));
    assert_eq!(nodes["items"][0]["window"], "15s");
    assert_eq!(item_names(&read(&fixture, pods(), list, "").await), ["web"]);
    assert_eq!(item_names(&read(&fixture, metrics("pods"), list, "app=web").await), ["web"]);
    assert!(item_names(&read(&fixture, pods(), list, "app=unsampled").await).is_empty());
    let web = read(&fixture, pods().named("web"), Operation::Get, "").await;
    assert_eq!(web["containers"][0]["usage"]["cpu"], "250m");
    assert_eq!(web["containers"][1]["name"], "log");
    let unsampled = read(&fixture, pods().named("unsampled"), Operation::Get, "").await;
    assert_eq!(unsampled, r#"pods.metrics.k8s.io "unsampled" not found"#);
}
