//! Tests when the node agent writes a pod's status, and how a pod actor restarts after a panic.

use super::*;

impl TestNode {
    fn statuses_of(&self, pod: &str) -> Vec<Value> {
        let writes = self.api.writes.lock();
        writes.iter().filter(|it| it.0 == pod).map(|it| it.1["status"].clone()).collect()
    }

    /// Waits until every timer of the pod actors that could cause a write has fired.
    async fn settle(&self) {
        self.env.sleep(Duration::from_secs(30)).await;
    }
}

#[test]
fn batches_startup_status_into_one_write_unless_startup_stalls() {
    with_simulated_time(async |env, runtime| {
        let missing_key =
            json!({ "name": "A", "valueFrom": { "secretKeyRef": { "name": "s", "key": "k" } } });
        let pods = [
            pod("fast", json!({}), json!({})),
            pod("stalled", json!({ "env": [missing_key] }), json!({})),
        ];
        let node = TestNode::start(&env, &runtime, KubeletConfig::default(), &pods).await;
        env.sleep(Duration::from_millis(90)).await;
        assert_eq!(node.statuses_of("fast").len(), 1, "a ready pod is reported without delay");
        node.settle().await;
        let [fast] = &node.statuses_of("fast")[..] else {
            panic!("{:#?}", node.statuses_of("fast"))
        };
        assert_eq!(condition(fast, "Ready")["status"], "True");
        let waiting = &node.statuses_of("stalled")[0]["containerStatuses"][0]["state"]["waiting"];
        assert_eq!(waiting["reason"], "CreateContainerConfigError");
    });
}

#[test]
fn batches_teardown_status_into_one_write_unless_exit_codes_matter() {
    with_simulated_time(async |env, runtime| {
        let mut node = TestNode::start(&env, &runtime, KubeletConfig::default(), &[]).await;
        for (name, policy, expected) in
            [("web", "Always", &["False"][..]), ("job", "Never", &["True", "False"])]
        {
            let mut pod = pod(name, json!({}), json!({ "restartPolicy": policy }));
            node.send_pod(&pod).await;
            pod["status"] = node.wait_for_phase(name, "Running").await;
            node.api.writes.lock().clear();
            pod["metadata"]["generation"] = json!(2);
            pod["metadata"]["deletionTimestamp"] =
                json!(env.wall().plus(Duration::from_secs(30)).to_string());
            node.send_pod(&pod).await;
            env.sleep(Duration::from_secs(1)).await;
            let mut statuses = node.statuses_of(name);
            assert_eq!(statuses.pop(), Some(Value::Null), "the last write deletes the pod");
            let has_sandbox = |it| condition(it, "PodReadyToStartContainers")["status"].clone();
            assert_eq!(statuses.iter().map(has_sandbox).collect::<Vec<_>>(), expected, "{name}");
            assert_eq!(statuses[0]["phase"], "Failed");
            assert_eq!(statuses[0]["observedGeneration"], 2);
        }
    });
}

#[test]
fn restores_a_condition_only_if_it_was_overwritten_after_the_last_write() {
    with_simulated_time(async |env, runtime| {
        let mut web = pod("web", json!({}), json!({}));
        let mut node = TestNode::start(&env, &runtime, KubeletConfig::default(), &[]).await;
        node.api.reply_revision.store(100, Ordering::Relaxed);
        node.send_pod(&web).await;
        web["status"] = node.wait_for_phase("web", "Running").await;
        let conditions = web["status"]["conditions"].as_array_mut().unwrap();
        conditions.iter_mut().find(|it| it["type"] == "Ready").unwrap()["status"] = json!("False");
        node.api.reply_revision.store(200, Ordering::Relaxed);
        for (case, restore_epoch, revision, n_writes) in [
            ("an update from before the write arrives late", 1, 99, 1),
            ("another client wrote afterwards", 1, 101, 2),
            ("revisions went backward in a restore", 2, 50, 3),
        ] {
            (node.restore_epoch, node.revision) = (restore_epoch, revision - 1);
            node.send_pod(&web).await;
            node.settle().await;
            let statuses = node.statuses_of("web");
            assert_eq!(statuses.len(), n_writes, "{case}");
            assert_eq!(condition(&statuses[n_writes - 1], "Ready")["status"], "True", "{case}");
        }
    });
}

#[test]
fn restarted_pod_actor_continues_from_the_latest_pod() {
    with_simulated_time(async |env, runtime| {
        let mut web = pod("web", json!({}), json!({}));
        let mut node = TestNode::start(&env, &runtime, KubeletConfig::default(), &[]).await;
        node.send_pod(&web).await;
        web["status"] = node.wait_for_phase("web", "Running").await;
        node.settle().await;
        // The actor fails when it writes the status for the new generation.
        node.api.panics_once.store(true, Ordering::Relaxed);
        web["metadata"]["generation"] = json!(2);
        node.send_pod(&web).await;
        node.settle().await;
        assert!(!node.api.panics_once.load(Ordering::Relaxed));
        assert_eq!(node.statuses_of("web").last().unwrap()["observedGeneration"], 2);
    });
}

#[test]
fn retries_a_rejection_unless_the_pod_was_admitted_meanwhile() {
    with_simulated_time(async |env, runtime| {
        let mut node = TestNode::start(&env, &runtime, KubeletConfig::default(), &[]).await;
        node.api.fails_pod_requests.store(true, Ordering::Relaxed);
        for (name, cpu) in [("large", "1000"), ("resized", "1000"), ("resized", "1")] {
            let container = json!({ "resources": { "requests": { "cpu": cpu } } });
            node.send_pod(&pod(name, container, json!({}))).await;
        }
        node.settle().await;
        node.api.fails_pod_requests.store(false, Ordering::Relaxed);
        assert_eq!(node.wait_for_phase("large", "Failed").await["reason"], "OutOfcpu");
        node.settle().await;
        assert_eq!(node.statuses_of("large").len(), 1);
        assert_eq!(node.find_status("resized", |it| it["phase"] == "Failed"), None);
        let writes = node.api.writes.lock();
        assert_eq!(writes.iter().filter(|it| it.1["reason"] == "OutOfcpu").count(), 1, "Events");
    });
}

#[test]
fn slow_api_server_gets_one_read_and_one_status_write_per_pod() {
    with_simulated_time(async |env, runtime| {
        let mut node = TestNode::start(&env, &runtime, KubeletConfig::default(), &[]).await;
        let api = node.api.clone();
        let gate = api.request_gate.write().await;
        let volumes = json!({ "volumes": [{ "name": "v", "configMap": { "name": "settings" } }] });
        let mounts = json!({ "volumeMounts": [{ "name": "v", "mountPath": "/v" }] });
        node.send_pod(&pod("web", mounts, volumes)).await;
        env.sleep(Duration::from_secs(1)).await;
        drop(gate);
        node.settle().await;
        let phases: Vec<_> = node.statuses_of("web").iter().map(|it| it["phase"].clone()).collect();
        assert_eq!(phases, ["Running"]);
        assert_eq!(api.writes.lock().iter().filter(|it| it.0 == "settings").count(), 1);
    });
}

#[test]
fn sees_readiness_gate_that_arrives_before_the_reply_to_a_write() {
    with_simulated_time(async |env, runtime| {
        let mut node = TestNode::start(&env, &runtime, KubeletConfig::default(), &[]).await;
        let api = node.api.clone();
        let gate = api.request_gate.write().await;
        let mut web =
            pod("web", json!({}), json!({ "readinessGates": [{ "conditionType": "lb" }] }));
        node.send_pod(&web).await;
        node.settle().await;
        web["status"] = json!({ "conditions": [{ "type": "lb", "status": "True" }] });
        node.send_pod(&web).await;
        node.settle().await;
        drop(gate);
        node.settle().await;
        assert_eq!(condition(node.statuses_of("web").last().unwrap(), "Ready")["status"], "True");
    });
}
