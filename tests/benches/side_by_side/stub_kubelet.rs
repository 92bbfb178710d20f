//! Stands in for the kubelets of a Kubernetes cluster: registers nodes, and reports each bound pod as ready.
//!
//! It uses one watch and one write per pod. Real kubelets and kactor's hollow nodes also request tokens, write Events
//! and watch Services, so this puts less load on the control plane than they do.

use std::cell::Cell;
use std::time::Duration;

use futures::{StreamExt, stream};
use http::Method;
use kactor_tests::harness::{ClientAccess, RestConnection, RestRequest};
use parking_lot::Mutex;
use serde_json::json;

use crate::load::send_all;
use crate::pods::PODS;

const CONCURRENCY: usize = 16;
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
/// The kubelet's default.
const LEASE_INTERVAL: Duration = Duration::from_secs(10);

pub fn node_name(nth: usize) -> String {
    format!("node-{nth}")
}

pub async fn register_nodes(access: &ClientAccess, n_nodes: usize) {
    send_all(access, n_nodes, |nth| {
        let name = node_name(nth);
        let node = json!({
            "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
            "status": {
                "capacity": {"cpu": "4", "memory": "16Gi", "pods": "110"},
                "conditions": [{"type": "Ready", "status": "True"}],
            },
        });
        RestRequest::post("/api/v1/nodes", &node)
    })
    .await;
}

/// Sends the heartbeats of the first `n_live` nodes, until it is dropped.
pub async fn renew_leases(access: &ClientAccess, n_live: &Cell<usize>) {
    for round in 0_u32.. {
        // The node controller only checks that this time advances.
        let spec = json!({"renewTime": format!("2020-01-01T00:00:00.{round:06}Z")});
        send_all(access, n_live.get(), |nth| {
            let name = node_name(nth);
            let lease = json!({
                "apiVersion": "coordination.k8s.io/v1",
                "kind": "Lease",
                "metadata": {"name": name},
                "spec": spec,
            });
            let path = format!("{LEASES}/{name}?fieldManager=bench");
            RestRequest::new(Method::PATCH, &path, lease.to_string().into())
                .with_content_type("application/apply-patch+yaml")
        })
        .await;
        tokio::time::sleep(LEASE_INTERVAL).await;
    }
}

/// Runs until it is dropped.
pub async fn run(access: &ClientAccess) {
    let selector = "spec.nodeName!%3D,status.phase%3DPending";
    // The client panics if a watch is silent for a minute, as it is while the controllers catch up.
    let path =
        format!("{PODS}?watch=1&timeoutSeconds=45&resourceVersion=0&fieldSelector={selector}");
    let n_ready = &mut 0_u32;
    // The server ends a watch that falls behind.
    loop {
        // They last only as long as one watch, because the server closes idle connections.
        let connections = &Mutex::new(Vec::new());
        let watch = RestConnection::open(access).await.unwrap().watch(&path).await.unwrap();
        let patches = stream::unfold(watch, async |mut it| Some((it.next().await?, it)))
            .filter(|event| std::future::ready(event["type"] == "ADDED"))
            .map(|event| {
                *n_ready += 1;
                report_ready(event["object"]["metadata"]["name"].as_str().unwrap(), *n_ready)
            });
        let send = |patch| async move {
            let idle = connections.lock().pop();
            let mut connection = match idle {
                Some(it) => it,
                None => RestConnection::open(access).await.unwrap(),
            };
            let reply = connection.send(&patch).await.unwrap();
            assert!(reply.is_ok(), "{}", reply.text());
            connections.lock().push(connection);
        };
        patches.for_each_concurrent(CONCURRENCY, send).await;
    }
}

fn report_ready(name: &str, nth: u32) -> RestRequest {
    let address = std::net::Ipv4Addr::from(0x0a80_0000 + nth).to_string();
    let conditions =
        ["Initialized", "ContainersReady", "Ready"].map(|it| json!({"type": it, "status": "True"}));
    let status = json!({"phase": "Running", "podIP": address, "conditions": conditions});
    let body = json!({"status": status}).to_string();
    RestRequest::new(Method::PATCH, &format!("{PODS}/{name}/status"), body.into())
        .with_content_type("application/strategic-merge-patch+json")
}
