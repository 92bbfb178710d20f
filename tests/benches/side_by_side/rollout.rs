//! One large Deployment on nodes that pretend, from its create to all pods ready.

use std::time::{Duration, Instant};

use kactor_tests::harness::{Access, Call, Cluster, Connection, Runtime};
use serde_json::{Value, json};

use crate::pods::{pod, until_it_takes_pods};
use crate::table::Row;
use crate::{answers, seconds, soon, usage};

const NODES: usize = 250;
const REPLICAS: usize = 10_000;
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const ROLLOUT_MAX: Duration = Duration::from_secs(600);

pub async fn measure(rows: &mut Vec<Row>) {
    let mut cluster = Cluster::prepared(Runtime::Hollow);
    cluster.spawn_with(&["--hollow-nodes", &NODES.to_string()]);
    until_it_takes_pods(&cluster).await;
    let mut connection = Connection::open(&Access::admin(&cluster)).await.unwrap();
    soon(Instant::now(), || answers(&cluster, "/api/v1/nodes", all_take_pods)).await;
    let labels = json!({"app": "large"});
    let template = json!({"metadata": {"labels": labels}, "spec": pod("", "demo:1")["spec"]});
    let deployment = json!({
        "metadata": {"name": "large"},
        "spec": {"replicas": REPLICAS, "selector": {"matchLabels": labels}, "template": template},
    });
    let begun = Instant::now();
    connection.send(&Call::post(DEPLOYMENTS, &deployment)).await.unwrap().object();
    loop {
        let it =
            connection.send(&Call::get(&format!("{DEPLOYMENTS}/large"))).await.unwrap().object();
        if it["status"]["readyReplicas"] == REPLICAS {
            break;
        }
        assert!(begun.elapsed() < ROLLOUT_MAX, "{}", it["status"]);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let memory = usage::resident_mb(&[cluster.pid()]);
    let text = format!("{}, {memory:.0} MB", seconds(begun.elapsed()));
    rows.push(Row::of(&format!("{REPLICAS} replicas ready on {NODES} hollow nodes"), text, ""));
}

fn all_take_pods(list: &str) -> bool {
    let list: Value = serde_json::from_str(list).unwrap();
    let nodes = list["items"].as_array().into_iter().flatten();
    let open =
        nodes.filter(|it| it["spec"]["taints"].is_null() && crate::is_ready(&it.to_string()));
    open.count() == NODES
}
