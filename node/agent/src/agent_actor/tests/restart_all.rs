//! Tests of the RestartAllContainers restart rule.

use kactor_drivers::ExitReason;
use kactor_drivers::hollow::HollowExit;

use super::*;

#[test]
fn restarts_all_containers_in_same_sandbox_without_waiting_for_hooks() {
    with_hollow_runtime(async |env, runtime| {
        let codes = json!({ "operator": "In", "values": [88] });
        let rule = json!({ "action": "RestartAllContainers", "exitCodes": codes });
        let main = json!({ "restartPolicy": "Never", "restartPolicyRules": [rule] });
        let spec = json!({
            "restartPolicy": "Never", "terminationGracePeriodSeconds": 86_400,
            "initContainers": [{ "name": "init", "image": "i" }],
        });
        let mut job = pod("job", main, spec);
        let hook = json!({ "preStop": { "sleep": { "seconds": 80_000 } } });
        let helper = json!({ "name": "helper", "image": "i", "lifecycle": hook });
        job["spec"]["containers"].as_array_mut().unwrap().push(helper);
        let node = TestNode::start(&env, &runtime, KubeletConfig::default(), &[job]).await;
        let wait_for_restart_count = async |restart_count: u32| {
            let predicate = |it: &Value| {
                let (init, containers) = (&it["initContainerStatuses"], &it["containerStatuses"]);
                let statuses = [&init[0], &containers[0], &containers[1]];
                condition(it, "Ready")["status"] == "True"
                    && statuses.iter().all(|it| it["restartCount"] == restart_count)
            };
            node.wait_until("a restart of all containers", async || {
                node.find_status("job", predicate)
            })
            .await
            .1
        };
        let initial = wait_for_restart_count(0).await;
        for restart_count in 1..=2 {
            let exit = HollowExit { code: 88, signal: None, reason: ExitReason::Error };
            assert!(runtime.simulate_exit(&node.running_container("job").await.unwrap().id, exit));
            let restarted = wait_for_restart_count(restart_count).await;
            assert_eq!(restarted["podIP"], initial["podIP"]);
            assert_eq!(
                restarted["containerStatuses"][0]["lastState"]["terminated"]["exitCode"],
                88
            );
            assert_eq!(condition(&restarted, "AllContainersRestarting")["status"], "False");
        }
        let is_restarting =
            |it: &Value| condition(it, "AllContainersRestarting")["status"] == "True";
        assert!(node.find_status("job", is_restarting).is_some());
        assert_eq!(node.find_status("job", |it| it["phase"] == "Failed"), None);
    });
}
