//! Measures a rolling update of real pods with default readiness probes, beside a real control plane and kubelet.

use std::time::Instant;

use http::Method;
use kactor_tests::harness::{ClientAccess, RestRequest, busybox};
use serde_json::{Value, json};

use crate::kubelet::KubeletCluster;
use crate::load::send_all;
use crate::metric::{Goal, Metric, compare};
use crate::pods::{PODS, can_run_containers, pod};
use crate::rollout::DEPLOYMENTS;
use crate::{hosts, ready, scaled};

const REPLICAS: usize = 20;
const ROUNDS: usize = 3;

pub fn measure() -> Vec<Metric> {
    if !can_run_containers() {
        return Vec::new();
    }
    let kactor = hosts::run(1, async |hosts| {
        let host = hosts.host(0);
        host.set_runtime("embedded");
        host.start();
        hosts::import_busybox(host);
        measure_rollouts(&ClientAccess::from_kubeconfig(&host.kubeconfig()).unwrap()).await
    });
    let peer = KubeletCluster::run(async |it| measure_rollouts(&it.control_plane.access).await);
    compare(vec![kactor], peer.as_slice())
}

/// Times each rollout as `kubectl rollout status` would.
async fn measure_rollouts(access: &ClientAccess) -> Metric {
    let (replicas, path) = (scaled(REPLICAS), format!("{DEPLOYMENTS}/web"));
    ready::wait_schedulable(access, 1).await;
    send_all(access, 1, |_| RestRequest::post(DEPLOYMENTS, &deployment(replicas))).await;
    let mut durations = Vec::new();
    for generation in 1..=1 + scaled(ROUNDS) {
        let start = Instant::now();
        if generation > 1 {
            let annotations = json!({"generation": generation.to_string()});
            let patch = json!({"spec": {"template": {"metadata": {"annotations": annotations}}}});
            let request = RestRequest::new(Method::PATCH, &path, patch.to_string().into());
            let request = request.with_content_type("application/merge-patch+json");
            send_all(access, 1, |_| request.clone()).await;
        }
        ready::wait_for(access, &path, |it| {
            let counts = ["replicas", "updatedReplicas", "availableReplicas"];
            it["status"]["observedGeneration"] == generation
                && counts.iter().all(|count| it["status"][count] == replicas)
        })
        .await;
        durations.extend((generation > 1).then(|| start.elapsed()));
        ready::wait_for(access, PODS, |it| it["items"].as_array().unwrap().len() == replicas).await;
    }
    println!("  the rollouts took {durations:.1?}");
    durations.sort();
    let name = format!("rolling update of {replicas} real pods, median of {}", durations.len());
    Metric::duration(name, durations[durations.len() / 2]).goal(Goal::Ratio(2.0))
}

fn deployment(replicas: usize) -> Value {
    let mut spec = pod("", busybox::IMAGE)["spec"].take();
    let container = &mut spec["containers"][0];
    let script = "trap exit TERM; httpd -p 8080 -h /etc; sleep 100000 & wait";
    container["command"] = json!(["sh", "-c", script]);
    container["readinessProbe"] = json!({"httpGet": {"port": 8080, "path": "/hosts"}});
    let labels = json!({"app": "web"});
    let template = json!({"metadata": {"labels": labels}, "spec": spec});
    let spec =
        json!({"replicas": replicas, "selector": {"matchLabels": labels}, "template": template});
    json!({"metadata": {"name": "web"}, "spec": spec})
}
