//! Failed container restarts and shortened grace periods: how often a node retries, and how long it waits.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kactor_agent::action::{ActionEventSender, ActionTask, KillDeadline};
use kactor_agent::lifecycle::stop::stop_container;
use kactor_agent::ports::{ControlPlaneClient, NoResponseError};
use kactor_agent::start::NodeBackends;
use kactor_drivers::driver::Driver;
use kactor_drivers::hollow::{HollowDriver, HollowExit};
use kactor_drivers::image::RegistryAuth;
use kactor_drivers::spec::{ContainerId, ContainerSpec, SandboxId, SandboxSpec};
use kactor_drivers::status::ExitReason;
use kactor_json::json;
use kactor_pod::state_machine::{ObservedPod, PodSyncAction};
use kactor_protocol::node::{ApiReply, CallApi};
use kactor_protocol::store::Key;
use kactor_simulations::{BehaviorRules, SimContainerRuntime, SimWorld};

use crate::worker::harness;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn failing_restart_is_retried_every_ten_seconds_without_status_writes() {
    harness::run(31, |cluster| async move {
        let _controls =
            [cluster.start_control_host("c1", None), cluster.start_control_host("c2", Some("c1"))];
        let worker = cluster.start_ready_worker("w1").await;
        let config = || json!({ "metadata": { "name": "phase" }, "data": { "key": "value" } });
        cluster.create("configmaps", "", config()).await;
        let value_from = json!({ "configMapKeyRef": { "name": "phase", "key": "key" } });
        let pod = json!({
            "metadata": { "name": "phase" },
            "spec": {
                "nodeName": "w1", "automountServiceAccountToken": false,
                "containers": [{ "name": "a", "image": "busybox", "env": [{ "name": "KEY", "valueFrom": value_from }] }],
            },
        });
        cluster.create("pods", "", pod).await;
        cluster.wait_until("the pod runs", || cluster.is_pod_running("phase")).await;

        cluster.delete("configmaps", "phase").await;
        let first = worker.driver.list().await.unwrap()[0].containers[0].id().clone();
        let exit = HollowExit { code: 0, signal: None, reason: ExitReason::Completed };
        assert!(worker.driver.simulate_exit(&first, exit));
        let status = || cluster.get("pods", "phase").unwrap()["status"].clone();
        let waiting_reason =
            || status()["containerStatuses"][0]["state"]["waiting"]["reason"].clone();
        cluster
            .wait_until("the container is waiting", || {
                waiting_reason() == "CreateContainerConfigError"
            })
            .await;
        assert_eq!(status()["phase"], "Running");

        let store = cluster.api.store();
        let pod = || store.get(&Key::new("", "pods", "default", "phase").unwrap()).unwrap();
        let (written, revision) = (pod().modified, store.revision());
        cluster.world.sleep(300 * SECOND).await;
        assert_eq!(pod().modified, written, "an unchanged status must not be written");
        // Each retry updates an Event count, and the node renews its Lease every ten seconds.
        let n_writes = store.revision().0 - revision.0;
        assert!(n_writes < 200, "{n_writes} writes in five minutes");

        cluster.create("configmaps", "", config()).await;
        let started_at = cluster.world.now();
        cluster
            .wait_until("the container runs again", || {
                status()["containerStatuses"][0]["ready"] == true
            })
            .await;
        assert!(cluster.world.now() - started_at <= 11 * SECOND);
        assert_eq!(status()["containerStatuses"][0]["restartCount"], 1);
    });
}

struct UnreachableControlPlane;

#[async_trait]
impl ControlPlaneClient for UnreachableControlPlane {
    async fn call(&self, _: CallApi) -> Result<ApiReply, NoResponseError> {
        Err(NoResponseError { message: "the control plane is unreachable".to_owned() })
    }
}

/// Returns the duration of a stop whose ten-minute grace period is shortened to `grace` after five seconds.
fn shortened_stop_duration(hook: &'static str, grace: Duration) -> Duration {
    SimWorld::run(32, |world| async move {
        let (simulator_host, host) = (world.host("simulator"), world.host("w1"));
        let rules = json!([{ "image": "ignores-sigterm", "stop": "never" }]);
        let behaviors: BehaviorRules = kactor_json::from_value(rules).unwrap();
        let config = (world.rng("runtime"), behaviors);
        let runtime = SimContainerRuntime::new(
            (simulator_host.env(), host.env()),
            "w1",
            config,
            Arc::new(|_| {}),
        );
        use kactor_agent::ports::NetworkWatchSink;
        runtime.hollow_dependencies().configure("10.1.2.0/24").unwrap();
        let mut dependencies =
            NodeBackends::with_hollow_driver(Arc::new(HollowDriver::new(host.env().clone())));
        dependencies.driver = runtime.driver();
        let driver = dependencies.driver.clone();
        let id = ContainerId { sandbox: SandboxId("u".into()), name: "a".into(), attempt: 0 };
        driver.create_sandbox(&SandboxSpec::new("u", "default", "web")).await.unwrap();
        driver.pull_image("ignores-sigterm", &RegistryAuth::Anonymous).await.unwrap();
        driver
            .create_container(&ContainerSpec::new(id.clone(), "ignores-sigterm", "/log"))
            .await
            .unwrap();
        driver.start_container(&id).await.unwrap();

        let text = format!(
            r#"{{"metadata":{{"uid":"u"}},"spec":{{"containers":[{{"name":"a"{hook}}}]}}}}"#
        );
        let pod = Arc::new(kactor_pod::spec::parse(text.as_bytes()).unwrap());
        let (container, reason) = ("a".to_owned(), String::new());
        let action = PodSyncAction::Stop { container, grace: 600 * SECOND, reason };
        let task = ActionTask { pod, observed: ObservedPod::default(), action, kill_at: None };
        let host = dependencies.agent_dependencies(
            host.env(),
            Arc::new(UnreachableControlPlane),
            harness::node_config("w1"),
        );
        let started_at = host.env.monotonic();
        let kill_at = KillDeadline::after(started_at, 600 * SECOND);
        let (mut recorder, _events) = ActionEventSender::channel(&task.action.target());
        let shorten = async {
            host.env.sleep(5 * SECOND).await;
            kill_at.shorten(host.env.monotonic(), grace);
        };
        let lifecycle = host.lifecycle_context();
        futures::future::join(
            stop_container(&lifecycle, &task, "a", &kill_at, &mut recorder),
            shorten,
        )
        .await;
        assert!(matches!(
            driver.sandbox(&id.sandbox).await.unwrap().containers[0].state,
            kactor_drivers::status::ContainerState::Exited { exit_code: 137, .. }
        ));
        host.env.monotonic() - started_at
    })
}

#[test]
fn shortened_stop_kills_at_new_deadline() {
    assert_eq!(shortened_stop_duration("", SECOND), 6 * SECOND);
    assert_eq!(shortened_stop_duration("", Duration::ZERO), 5 * SECOND);
    // The preStop hook is canceled, and the container still gets two seconds to handle SIGTERM.
    let hook = r#","lifecycle":{"preStop":{"sleep":{"seconds":100}}}"#;
    assert_eq!(shortened_stop_duration(hook, SECOND), 8 * SECOND);
    assert_eq!(shortened_stop_duration(hook, Duration::ZERO), 5 * SECOND);
}

#[test]
fn post_start_hook_has_no_timeout() {
    harness::run(39, |cluster| async move {
        let _controls =
            [cluster.start_control_host("c1", None), cluster.start_control_host("c2", Some("c1"))];
        let _worker = cluster.start_ready_worker("w1").await;
        let hook = json!({ "postStart": { "sleep": { "seconds": 200 } } });
        let pod = json!({
            "metadata": { "name": "slow" },
            "spec": {
                "nodeName": "w1", "automountServiceAccountToken": false,
                "terminationGracePeriodSeconds": 200,
                "containers": [{ "name": "a", "image": "busybox", "lifecycle": hook }],
            },
        });
        cluster.create("pods", "", pod).await;
        let status =
            || cluster.get("pods", "slow").unwrap()["status"]["containerStatuses"][0].clone();
        cluster.world.sleep(190 * SECOND).await;
        assert_ne!(status()["ready"], true, "{}", status());
        cluster.wait_until("the container is ready", || status()["ready"] == true).await;
        assert_eq!(status()["restartCount"], 0);
    });
}
