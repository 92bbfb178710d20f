//! Measures one large Deployment on hollow nodes, from its creation until all pods are ready.

use std::time::{Duration, Instant};

use kactor_tests::harness::{ClientAccess, NodeRuntime, RestConnection, RestRequest, TestCluster};
use serde_json::{Value, json};

use crate::pods::{pod, wait_schedulable};
use crate::table::ResultRow;
use crate::{responds, seconds, time_until, usage};

const NODES: usize = 250;
const REPLICAS: usize = 10_000;
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(600);

pub async fn measure(rows: &mut Vec<ResultRow>) {
    let mut cluster = TestCluster::new_stopped(NodeRuntime::Hollow);
    cluster.spawn_with(&["--hollow-nodes", &NODES.to_string()]);
    wait_schedulable(&cluster).await;
    let mut connection = RestConnection::open(&ClientAccess::admin(&cluster)).await.unwrap();
    time_until(Instant::now(), || responds(&cluster, "/api/v1/nodes", all_schedulable)).await;
    let labels = json!({"app": "large"});
    let template = json!({"metadata": {"labels": labels}, "spec": pod("", "demo:1")["spec"]});
    let deployment = json!({
        "metadata": {"name": "large"},
        "spec": {"replicas": REPLICAS, "selector": {"matchLabels": labels}, "template": template},
    });
    let start = Instant::now();
    connection.send(&RestRequest::post(DEPLOYMENTS, &deployment)).await.unwrap().object();
    loop {
        let it = connection
            .send(&RestRequest::get(&format!("{DEPLOYMENTS}/large")))
            .await
            .unwrap()
            .object();
        if it["status"]["readyReplicas"] == REPLICAS {
            break;
        }
        assert!(start.elapsed() < ROLLOUT_TIMEOUT, "{}", it["status"]);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let memory = usage::resident_mb(&[cluster.pid()]);
    let text = format!("{}, {memory:.0} MB", seconds(start.elapsed()));
    rows.push(ResultRow::new(
        &format!("{REPLICAS} replicas ready on {NODES} hollow nodes"),
        text,
        "",
    ));
}

fn all_schedulable(list: &str) -> bool {
    let list: Value = serde_json::from_str(list).unwrap();
    let nodes = list["items"].as_array().into_iter().flatten();
    let schedulable =
        nodes.filter(|it| it["spec"]["taints"].is_null() && crate::is_ready(&it.to_string()));
    schedulable.count() == NODES
}
