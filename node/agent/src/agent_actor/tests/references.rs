//! Tests when a node reads the objects that a pod references. Time is simulated.

use kactor_drivers::hollow::HollowExit;
use kactor_drivers::{ContainerId, ContainerSpec, ExitReason, RegistryAuth, SandboxSpec};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn secret_volume() -> Value {
    json!({ "volumes": [{ "name": "s", "secret": { "secretName": "s" } }] })
}

fn secret_mount() -> Value {
    json!({ "volumeMounts": [{ "name": "s", "mountPath": "/s" }] })
}

#[test]
fn change_of_readiness_refreshes_volumes_and_reports_a_failure() {
    with_simulated_time(async |env, runtime| {
        let (mut container, mut spec) = (secret_mount(), secret_volume());
        container["readinessProbe"] = json!({ "tcpSocket": { "port": 80 } });
        spec["volumes"][0]["secret"]["items"] = json!([{ "key": "K", "path": "k" }]);
        let (mut node, program) = super::probes::start_program(&env, &runtime, &[]).await;
        *node.api.secret.lock() = json!({ "data": { "K": "b2xk" } });
        node.send_pod(&pod("p", container, spec)).await;
        env.sleep(SECOND * 20).await;
        assert_eq!(node.api.n_secret_reads.load(Ordering::Relaxed), 1);
        *node.api.secret.lock() = json!({ "data": {} });
        program.0.store(true, Ordering::Relaxed);
        env.sleep(SECOND * 11).await;
        assert_eq!(node.api.n_secret_reads.load(Ordering::Relaxed), 2);
        assert!(node.api.writes.lock().iter().any(|it| it.1["reason"] == "FailedMount"));
    });
}

#[test]
fn change_to_pod_refreshes_volumes_and_bursts_are_coalesced() {
    with_simulated_time(async |env, runtime| {
        let mut pods = [pod("p", secret_mount(), secret_volume())];
        let mut node = TestNode::start(&env, &runtime, KubeletConfig::default(), &pods).await;
        pods[0]["status"] = node.wait_for_phase("p", "Running").await;
        let api = node.api.clone();
        for (case, annotations, expected_reads) in [
            ("only the status changes", &[None][..], 0),
            ("one annotation", &[Some("a")], 1),
            ("changes during a refresh", &[Some("b"), Some("c"), Some("d")], 2),
        ] {
            api.n_secret_reads.store(0, Ordering::Relaxed);
            let delay = api.request_gate.write().await;
            for value in annotations {
                if let Some(value) = *value {
                    pods[0]["metadata"]["annotations"] = json!({ "now": value });
                }
                node.send_pod(&pods[0]).await;
                env.sleep(SECOND).await;
            }
            drop(delay);
            env.sleep(SECOND).await;
            assert_eq!(api.n_secret_reads.load(Ordering::Relaxed), expected_reads, "{case}");
        }
    });
}

/// Starts a node whose pod `p` reads a Secret with `K=old`, and other objects, in every way that a restart does.
async fn start_with_references(env: &Env, runtime: &Arc<HollowDriver>, status: Value) -> TestNode {
    let sources = json!([{ "secretRef": { "name": "env" } }, { "configMapRef": { "name": "c" } }]);
    let container = json!({ "args": ["$(K)"], "envFrom": sources, "imagePullPolicy": "Always" });
    let mut pod = pod("p", container, secret_volume());
    pod["spec"]["imagePullSecrets"] = json!([{ "name": "pull" }]);
    pod["spec"]["containers"][0]["volumeMounts"] = secret_mount()["volumeMounts"].take();
    pod["status"] = status;
    let node = TestNode::start_unsynced(env, runtime, KubeletConfig::default());
    *node.api.secret.lock() = json!({ "data": { "K": "b2xk" } });
    node.with_initial_pods(&[pod]).await
}

/// Crashes the container and returns the value of `K` in the container that runs a second later.
async fn value_after_crash(node: &TestNode) -> String {
    let id = node.running_container("p").await.unwrap().id;
    let exit = HollowExit { code: 1, signal: None, reason: ExitReason::Error };
    assert!(node.runtime.simulate_exit(&id, exit));
    node.env.sleep(SECOND).await;
    let container = node.running_container("p").await.expect("the container has restarted");
    container.args.concat()
}

#[test]
fn restart_uses_current_values_or_else_the_last_known_ones() {
    for (seconds_after_change, is_api_down, expected) in
        [(0, false, "new"), (0, true, "old"), (61, true, "new")]
    {
        with_simulated_time(async |env, runtime| {
            let node = start_with_references(&env, &runtime, json!({})).await;
            node.wait_for_phase("p", "Running").await;
            *node.api.secret.lock() = json!({ "data": { "K": "bmV3" } });
            env.sleep(SECOND * seconds_after_change).await;
            let _outage = is_api_down.then_some(node.api.request_gate.write().await);
            assert_eq!(value_after_crash(&node).await, expected);
        });
    }
}

#[test]
fn pod_from_before_an_agent_restart_restarts_without_the_api() {
    with_simulated_time(async |env, runtime| {
        let sandbox = SandboxSpec::new("p", "d", "p");
        let id = ContainerId { sandbox: sandbox.id.clone(), name: "main".into(), attempt: 0 };
        runtime.create_sandbox(&sandbox).await.unwrap();
        runtime.pull_image("i", &RegistryAuth::Anonymous).await.unwrap();
        let container = ContainerSpec::new(id, "i", "/log");
        runtime.create_container(&container).await.unwrap();
        runtime.run_container(&container.id).unwrap();
        let status = json!({ "startTime": env.wall().to_string() });
        let node = start_with_references(&env, &runtime, status).await;
        env.sleep(SECOND).await;
        let _outage = node.api.request_gate.write().await;
        assert_eq!(value_after_crash(&node).await, "old");
    });
}
