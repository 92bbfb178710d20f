//! Measures the boot of a host after a simulated power cut: the time until the program of each of its pods runs.
//!
//! kactor also starts its control plane in that time. Kubernetes' control plane keeps running, and only the kubelet and
//! containerd start again. The page cache stays warm for both.

use std::path::Path;
use std::process::Command;
use std::time::Instant;

use kactor_tests::harness::{ClientAccess, RestRequest, binary, busybox, process};
use kactor_tests::tidy;
use serde_json::{Value, json};

use crate::kubelet::KubeletCluster;
use crate::load::send_all;
use crate::metric::{Goal, Metric, compare};
use crate::pods::{PODS, can_run_containers, pod};
use crate::{hosts, ready, scaled};

const N_PODS: usize = 50;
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
        let access = ClientAccess::from_kubeconfig(&host.kubeconfig()).unwrap();
        let mut power_off = Command::new(tidy::root().join("tests/power-off"));
        power_off.env("KACTOR", binary::kactor()).env("DATA_DIR", host.data_dir());
        power_off.env("KUBELET_DIR", host.dir().join("drivers"));
        let markers = host.dir().join("markers");
        let reboot = || {
            let output = host.in_netns(|| process::run(&mut power_off, ""));
            assert!(output.is_ok(), "{}", output.combined());
            host.kill();
            host.spawn_with(&[]);
        };
        measure_boots(&access, &markers, reboot).await
    });
    let peer = KubeletCluster::run(async |it| {
        let (access, markers) = (it.control_plane.access.clone(), it.dir().join("markers"));
        measure_boots(&access, &markers, || it.reboot_node()).await
    });
    compare(vec![kactor], peer.as_slice())
}

/// Each pod creates a file in `markers` when it starts. `reboot` returns as soon as it has spawned the host's process.
async fn measure_boots(access: &ClientAccess, markers: &Path, mut reboot: impl FnMut()) -> Metric {
    let n_pods = scaled(N_PODS);
    let files = || std::fs::read_dir(markers).unwrap().map(|it| it.unwrap().path());
    let wait_started = async || {
        let start = Instant::now();
        while files().count() < n_pods {
            ready::pause(start, "the pods did not start").await;
        }
        start.elapsed()
    };
    std::fs::create_dir(markers).unwrap();
    ready::wait_schedulable(access, 1).await;
    send_all(access, n_pods, |nth| RestRequest::post(PODS, &marking_pod(nth, markers))).await;
    wait_started().await;
    let mut durations = Vec::new();
    for n_restarts in 0..scaled(ROUNDS) {
        ready::wait_for(access, PODS, |list| {
            let pods = list["items"].as_array().unwrap().iter();
            let mut statuses = pods.map(|it| &it["status"]["containerStatuses"][0]);
            statuses.all(|it| it["ready"] == true && it["restartCount"] == n_restarts)
        })
        .await;
        files().for_each(|it| std::fs::remove_file(it).unwrap());
        reboot();
        durations.push(wait_started().await);
    }
    println!("  the boots took {durations:.1?}");
    durations.sort();
    let name = format!("boot until {n_pods} pods run, median of {}", durations.len());
    Metric::duration(name, durations[durations.len() / 2]).goal(Goal::Value(5.0))
}

fn marking_pod(nth: usize, markers: &Path) -> Value {
    let mut pod = pod(&format!("p{nth}"), busybox::IMAGE);
    pod["spec"]["volumes"] = json!([{"name": "markers", "hostPath": {"path": markers}}]);
    let container = &mut pod["spec"]["containers"][0];
    container["command"] = json!(["sh", "-c", format!(": >/markers/{nth}; exec sleep 100000")]);
    container["volumeMounts"] = json!([{"name": "markers", "mountPath": "/markers"}]);
    pod
}
