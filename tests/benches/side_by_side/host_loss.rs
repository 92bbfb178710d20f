//! Measures how long the control plane takes to react when one of three simulated nodes loses power.
//!
//! kactor has `--failover fast` and loses its leader too. Kubernetes has its defaults, and keeps its control plane.

use std::cell::Cell;
use std::time::Instant;

use kactor_tests::harness::ClientAccess;
use serde_json::Value;

use crate::metric::{Goal, Metric, compare};
use crate::ready::{wait_for, wait_schedulable};
use crate::{hosts, rollout, start_kubernetes, stub_kubelet};

const NODES: usize = 3;
const REPLICAS: usize = 9;
const SLICES: &str =
    "/apis/discovery.k8s.io/v1/endpointslices?labelSelector=kubernetes.io/service-name%3Dd0";

pub async fn measure() -> Vec<Metric> {
    let kactor = hosts::run(NODES as u8, async |hosts| {
        for index in 0..NODES {
            let join = if index == 0 { Vec::new() } else { hosts.join_args("control") };
            let args = join.iter().map(String::as_str).chain(["--failover", "fast"]);
            hosts.host(index).set_runtime("hollow");
            hosts.host(index).spawn_with(&args.collect::<Vec<_>>());
            hosts.host(index).wait_ready();
        }
        hosts.wait_voters(NODES);
        let lost = hosts.leader();
        let survivor = &hosts.all()[(lost + 1) % NODES];
        let access = ClientAccess::from_kubeconfig(&survivor.kubeconfig()).unwrap();
        let host = hosts.host(lost);
        let node = host.name().to_owned();
        let power_off = || {
            host.ip("link set eth0 down");
            host.kill();
        };
        lose_node(&access, &node, power_off).await
    });
    let Some(mut kubernetes) = start_kubernetes(1).await else { return kactor };
    kubernetes.start_all_controllers().unwrap();
    kubernetes.start_scheduler().unwrap();
    let (access, n_live) = (&kubernetes.access, Cell::new(NODES));
    stub_kubelet::register_nodes(access, NODES).await;
    let last_node = stub_kubelet::node_name(NODES - 1);
    let kubelets = futures::future::join(
        stub_kubelet::start_pods(access),
        stub_kubelet::renew_leases(access, &n_live),
    );
    tokio::select! {
        peer = lose_node(access, &last_node, || n_live.set(NODES - 1)) => compare(kactor, &peer),
        _ = kubelets => unreachable!("the kubelets run until they are dropped"),
    }
}

async fn lose_node(access: &ClientAccess, node: &str, power_off: impl FnOnce()) -> Vec<Metric> {
    wait_schedulable(access, NODES).await;
    rollout::create_service(access).await;
    rollout::deploy(access, 1, REPLICAS).await;
    wait_for(access, SLICES, |it| serving_nodes(it).contains(&node)).await;
    // A control host suspects only hosts that it has probed.
    crate::wait_seconds(15).await;
    let start = Instant::now();
    power_off();
    wait_for(access, SLICES, |it| !serving_nodes(it).contains(&node)).await;
    let removed = Metric::duration("host loss: endpoints removed", start.elapsed());
    wait_for(access, SLICES, |it| serving_nodes(it).len() == REPLICAS).await;
    let replaced = Metric::duration("host loss: pods ready elsewhere", start.elapsed());
    vec![removed.goal(Goal::Value(5.0)), replaced.goal(Goal::Value(15.0))]
}

/// Returns the node of each ready endpoint.
fn serving_nodes(slices: &Value) -> Vec<&str> {
    let slices = slices["items"].as_array().unwrap().iter();
    let endpoints = slices.filter_map(|it| it["endpoints"].as_array()).flatten();
    let ready = endpoints.filter(|it| it["conditions"]["ready"] == true);
    ready.filter_map(|it| it["nodeName"].as_str()).collect()
}
