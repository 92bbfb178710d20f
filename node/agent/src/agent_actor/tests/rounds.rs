//! A rule restarts all containers of a pod.

use kactor_drivers::ExitReason;
use kactor_drivers::hollow::HollowExit;

use super::*;

#[test]
fn all_containers_begin_anew_in_the_same_sandbox_and_no_hook_is_waited_for() {
    with_driver(async |env, driver| {
        let codes = json!({ "operator": "In", "values": [88] });
        let rule = json!({ "action": "RestartAllContainers", "exitCodes": codes });
        let main = json!({ "restartPolicy": "Never", "restartPolicyRules": [rule] });
        let spec = json!({
            "restartPolicy": "Never", "terminationGracePeriodSeconds": 86_400,
            "initContainers": [{ "name": "init", "image": "i" }],
        });
        let mut job = pod("job", main, spec);
        let hook = json!({ "preStop": { "sleep": { "seconds": 80_000 } } });
        let other = json!({ "name": "helper", "image": "i", "lifecycle": hook });
        job["spec"]["containers"].as_array_mut().unwrap().push(other);
        let node = Node::start(&env, &driver, Care::default(), &[job]).await;
        let ready_after = async |restarts: u32| {
            let holds = |it: &Value| {
                let (init, others) = (&it["initContainerStatuses"], &it["containerStatuses"]);
                let all = [&init[0], &others[0], &others[1]];
                condition(it, "Ready")["status"] == "True"
                    && all.iter().all(|it| it["restartCount"] == restarts)
            };
            node.until("a round", async || node.said("job", holds)).await.1
        };
        let first = ready_after(0).await;
        for restarts in 1..=2 {
            let exit = HollowExit { code: 88, signal: None, reason: ExitReason::Error };
            assert!(driver.end_container(&node.running("job").await.unwrap().id, exit));
            let again = ready_after(restarts).await;
            assert_eq!(again["podIP"], first["podIP"]);
            assert_eq!(again["containerStatuses"][0]["lastState"]["terminated"]["exitCode"], 88);
            assert_eq!(condition(&again, "AllContainersRestarting")["status"], "False");
        }
        let restarts = |it: &Value| condition(it, "AllContainersRestarting")["status"] == "True";
        assert!(node.said("job", restarts).is_some());
        assert_eq!(node.said("job", |it| it["phase"] == "Failed"), None);
    });
}
