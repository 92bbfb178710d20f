//! Tests that container exits are reported in the pod's status and in `kubelet_terminated_containers_total`.

use kactor_drivers::ExitReason;
use kactor_drivers::hollow::HollowExit;
use kactor_interfaces::TerminationLabels;

use super::*;

#[test]
fn counts_an_exit_once() {
    with_hollow_runtime(async |env, runtime| {
        let job = pod("job", json!({}), json!({ "restartPolicy": "Never" }));
        let node = TestNode::start(&env, &runtime, KubeletConfig::default(), &[job]).await;
        node.wait_for_phase("job", "Running").await;
        assert!(node.terminations.snapshot().is_empty());
        let id = node.running_container("job").await.unwrap().id;
        let exit = HollowExit { code: 3, signal: None, reason: ExitReason::Error };
        assert!(runtime.simulate_exit(&id, exit));
        // The pod syncs several more times while it is torn down.
        let is_torn_down = |it: &Value| {
            it["phase"] == "Failed"
                && condition(it, "PodReadyToStartContainers")["status"] == "False"
        };
        node.wait_until("the teardown", async || node.find_status("job", is_torn_down)).await;
        let labels =
            TerminationLabels { container_type: "container", exit_code: 3, reason: "Error".into() };
        assert_eq!(Vec::from_iter(node.terminations.snapshot()), [(labels, 1)]);
    });
}

#[test]
fn keeps_sandbox_until_the_exit_code_is_stored() {
    with_hollow_runtime(async |env, runtime| {
        let job = pod("job", json!({}), json!({ "restartPolicy": "Never" }));
        let mut node = TestNode::start(&env, &runtime, KubeletConfig::default(), &[job]).await;
        node.wait_for_phase("job", "Running").await;
        let id = node.running_container("job").await.unwrap().id;
        let api = node.api.clone();
        let outage = api.request_gate.write().await;
        let exit = HollowExit { code: 0, signal: None, reason: ExitReason::Completed };
        assert!(runtime.simulate_exit(&id, exit));
        let has_seen_exit = async || (!node.terminations.snapshot().is_empty()).then_some(());
        node.wait_until("the agent to see the exit", has_seen_exit).await;
        // Starting another pod takes more steps than removing a sandbox, so a premature removal would have happened by
        // then.
        node.send_pod(&pod("other", json!({}), json!({}))).await;
        node.wait_until("the other pod", async || node.running_container("other").await).await;
        assert!(runtime.sandbox(&id.sandbox).await.is_ok());

        drop(outage);
        node.wait_for_phase("job", "Succeeded").await;
        node.wait_until("the removal", async || runtime.sandbox(&id.sandbox).await.err()).await;
    });
}

#[test]
fn lost_container_finishes_when_the_node_notices() {
    with_simulated_time(async |env, runtime| {
        let pods = [pod("p", json!({}), json!({}))];
        let mut node = TestNode::start(&env, &runtime, KubeletConfig::default(), &pods).await;
        node.wait_for_phase("p", "Running").await;
        env.sleep(Duration::from_secs(600)).await;
        let lost_at = env.wall().to_string();
        runtime.remove_sandbox(&SandboxId("p".to_owned())).await.unwrap();
        node.send_pod(&pods[0]).await;
        let exit = |it: &Value| it["containerStatuses"][0]["lastState"]["terminated"].clone();
        let reported = async || node.find_status("p", |it| exit(it).is_object());
        let exit = exit(&node.wait_until("the exit", reported).await.1);
        assert!(exit["finishedAt"].as_str().unwrap() >= lost_at.as_str(), "{exit}");
    });
}
