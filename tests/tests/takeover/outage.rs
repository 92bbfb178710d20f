//! Measures for how long a Service does not answer a client outside the cluster during a takeover.

#![expect(clippy::disallowed_methods, reason = "a client in real time, outside any Env")]

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kactor_tests::harness::page;
use kactor_tests::harness::wait::wait_up_to;
use parking_lot::Mutex;
use serde_json::json;

use super::{Machine, TIMEOUT, move_others, pod_spec, start_machines, wait_for_pods};

const NODE_PORT: u16 = 30080;
const INTERVAL: Duration = Duration::from_millis(100);
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// The Service is up once this many requests in a row have succeeded.
const STEADY_REQUESTS: usize = 30;

/// When each request ended, and whether it was answered.
type Requests = Arc<Mutex<Vec<(Instant, bool)>>>;

/// The client stops when the result is dropped.
fn start_client(address: SocketAddr) -> Requests {
    let requests = Requests::default();
    let weak = Arc::downgrade(&requests);
    std::thread::spawn(move || {
        while let Some(requests) = weak.upgrade() {
            let response = page::get(address, "served", "/", REQUEST_TIMEOUT);
            let is_answered = response.is_ok_and(|it| it.ends_with("served\n"));
            requests.lock().push((Instant::now(), is_answered));
            std::thread::sleep(INTERVAL);
        }
    });
    requests
}

fn wait_until_steady(requests: &Requests) {
    let start = requests.lock().len();
    wait_up_to(TIMEOUT, "the Service answers", || {
        let all = requests.lock();
        let n_answered = all[start..].iter().rev().take_while(|it| it.1).count();
        if n_answered >= STEADY_REQUESTS { Ok(()) } else { Err(format!("{n_answered} in a row")) }
    });
}

/// Adds up the gaps between two answers that have a failure in them.
fn downtime(requests: &[(Instant, bool)]) -> Duration {
    let gaps = requests.windows(2).filter(|it| !(it[0].1 && it[1].1));
    gaps.map(|it| it[1].0 - it[0].0).sum()
}

/// Each machine answers only from its own pod, because the stand-in for k3s has no network between pods.
fn create_service(first: &Machine) {
    let (labels, mut pod) = (json!({"app": "served"}), pod_spec());
    pod["containers"][0]["command"][2] =
        "echo served >/index.html; exec httpd -f -p 8080 -h /".into();
    pod["containers"][0]["readinessProbe"] = json!({"httpGet": {"port": 8080}});
    let pods = json!({"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}});
    let ports = json!([{"port": 8080, "nodePort": NODE_PORT}]);
    let service = json!({"type": "NodePort", "externalTrafficPolicy": "Local", "selector": labels, "ports": ports});
    for (version, kind, spec) in [("apps/v1", "DaemonSet", pods), ("v1", "Service", service)] {
        let object = json!({"apiVersion": version, "kind": kind, "metadata": {"name": "served"}, "spec": spec});
        first.run(&format!("kubectl create -f - <<'END'\n{object}\nEND"));
    }
}

fn measure(n_servers: u8) {
    let Some((machines, hosts, _)) = &start_machines(n_servers, true) else { return };
    wait_for_pods(machines, "containerd", "");
    create_service(&machines[0]);
    let clients: Vec<Requests> =
        hosts.all().iter().map(|it| start_client((it.address(), NODE_PORT).into())).collect();
    clients.iter().for_each(wait_until_steady);
    clients.iter().for_each(|it| it.lock().clear());

    let start = Instant::now();
    machines[1..usize::from(n_servers)].iter().for_each(|it| drop(it.run("systemctl stop k3s")));
    move_others(machines, &machines[0].run("kactor takeover --yes --accept-loss selinux"));
    machines[0].run("kactor takeover");
    println!("servers: {n_servers}, agents: 1, all commands: {:.1?}", start.elapsed());
    clients.iter().for_each(wait_until_steady);
    for (machine, requests) in machines.iter().zip(&clients) {
        println!("  down on {}: {:.1?}", machine.name, downtime(&requests.lock()));
    }
}

#[test]
#[ignore = "a benchmark; run tests/benches/takeover"]
fn with_one_server() {
    measure(1);
}

#[test]
#[ignore = "a benchmark; run tests/benches/takeover"]
fn with_three_servers() {
    measure(3);
}
