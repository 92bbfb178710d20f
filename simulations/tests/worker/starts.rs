//! Containers that cannot be started again, and stops that are cut short: how often a node tries, and how long it waits.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kactor_agent::machine::{Action, Observed};
use kactor_agent::perform::Task;
use kactor_agent::ports::{ControlPlane, Unanswered};
use kactor_agent::start::NodeParts;
use kactor_agent::stop::{KillAt, stop};
use kactor_agent::told::Told;
use kactor_drivers::driver::Driver;
use kactor_drivers::hollow::{HollowDriver, HollowExit};
use kactor_drivers::image::RegistryAuth;
use kactor_drivers::spec::{ContainerId, ContainerSpec, SandboxId, SandboxSpec};
use kactor_drivers::status::ExitReason;
use kactor_protocol::node::{ApiReply, CallApi};
use kactor_protocol::store::Key;
use kactor_simulations::{Behaviours, SimRuntime, World};
use serde_json::json;

use crate::worker::kit;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_container_that_cannot_start_again_is_tried_every_ten_seconds_and_written_of_once() {
    kit::run(31, |cluster| async move {
        let _controls = [cluster.control("c1", None), cluster.control("c2", Some("c1"))];
        let worker = cluster.ready_worker("w1").await;
        let config = || json!({ "metadata": { "name": "phase" }, "data": { "key": "value" } });
        cluster.create("configmaps", "", config()).await;
        let from = json!({ "configMapKeyRef": { "name": "phase", "key": "key" } });
        let pod = json!({
            "metadata": { "name": "phase" },
            "spec": {
                "nodeName": "w1", "automountServiceAccountToken": false,
                "containers": [{ "name": "a", "image": "busybox", "env": [{ "name": "KEY", "valueFrom": from }] }],
            },
        });
        cluster.create("pods", "", pod).await;
        cluster.until("the pod runs", || cluster.pod_runs("phase")).await;

        cluster.delete("configmaps", "phase").await;
        let first = worker.driver.list().await.unwrap()[0].containers[0].id().clone();
        let exit = HollowExit { code: 0, signal: None, reason: ExitReason::Completed };
        assert!(worker.driver.end_container(&first, exit));
        let status = || cluster.get("pods", "phase").unwrap()["status"].clone();
        let waits = || status()["containerStatuses"][0]["state"]["waiting"]["reason"].clone();
        cluster.until("it waits", || waits() == "CreateContainerConfigError").await;
        assert_eq!(status()["phase"], "Running");

        let store = cluster.api.store();
        let pod = || store.get(&Key::new("", "pods", "default", "phase").unwrap()).unwrap();
        let (written, revision) = (pod().modified, store.revision());
        cluster.world.sleep(300 * SECOND).await;
        assert_eq!(pod().modified, written, "a status that has not changed is not written");
        // Events are counted each time, and the node says each ten seconds that it lives.
        let n_writes = store.revision().0 - revision.0;
        assert!(n_writes < 200, "{n_writes} writes in five minutes");

        cluster.create("configmaps", "", config()).await;
        let begun = cluster.world.now();
        cluster.until("it runs again", || status()["containerStatuses"][0]["ready"] == true).await;
        assert!(cluster.world.now() - begun <= 11 * SECOND);
        assert_eq!(status()["containerStatuses"][0]["restartCount"], 1);
    });
}

struct Silent;

#[async_trait]
impl ControlPlane for Silent {
    async fn call(&self, _: CallApi) -> Result<ApiReply, Unanswered> {
        Err(Unanswered { why: "nobody is there".to_owned() })
    }
}

/// How long a stop of ten minutes takes whose time is cut to `grace` after five seconds.
fn cut(hook: &'static str, grace: Duration) -> Duration {
    World::run(32, |world| async move {
        let (ground, host) = (world.host("ground"), world.host("w1"));
        let rules = json!([{ "image": "deaf", "stop": "never" }]);
        let behaviours: Behaviours = serde_json::from_value(rules).unwrap();
        let how = (world.chance("runtime"), behaviours);
        let runtime = SimRuntime::new((ground.env(), host.env()), "w1", how, Arc::new(|_| {}));
        use kactor_agent::ports::NetworkFeed;
        runtime.ports().configure("10.1.2.0/24").unwrap();
        let mut parts = NodeParts::pretending(Arc::new(HollowDriver::new(host.env().clone())));
        parts.driver = runtime.driver();
        let driver = parts.driver.clone();
        let id = ContainerId { sandbox: SandboxId("u".into()), name: "a".into(), attempt: 0 };
        driver.create_sandbox(&SandboxSpec::new("u", "default", "web")).await.unwrap();
        driver.pull_image("deaf", &RegistryAuth::Anonymous).await.unwrap();
        driver.create_container(&ContainerSpec::new(id.clone(), "deaf", "/log")).await.unwrap();
        driver.start_container(&id).await.unwrap();

        let text = format!(
            r#"{{"metadata":{{"uid":"u"}},"spec":{{"containers":[{{"name":"a"{hook}}}]}}}}"#
        );
        let pod = Arc::new(kactor_agent::spec::parse(text.as_bytes()).unwrap());
        let (container, why) = ("a".to_owned(), String::new());
        let action = Action::Stop { container, grace: 600 * SECOND, why };
        let task = Task { pod, seen: Observed::default(), action, kill_at: None };
        let host = parts.host(host.env(), Arc::new(Silent), kit::config("w1"));
        let begun = host.env.monotonic();
        let kill_at = KillAt::after(begun, 600 * SECOND);
        let (mut told, _events) = Told::of(&task.action.subject());
        let hurry = async {
            host.env.sleep(5 * SECOND).await;
            kill_at.hurry(host.env.monotonic(), grace);
        };
        futures::future::join(stop(&host, &task, "a", &kill_at, &mut told), hurry).await;
        assert!(matches!(
            driver.sandbox(&id.sandbox).await.unwrap().containers[0].state,
            kactor_drivers::status::ContainerState::Exited { exit_code: 137, .. }
        ));
        host.env.monotonic() - begun
    })
}

#[test]
fn a_stop_that_is_cut_short_kills_at_the_new_time() {
    assert_eq!(cut("", SECOND), 6 * SECOND);
    assert_eq!(cut("", Duration::ZERO), 5 * SECOND);
    // A hook is cut off, and the container still gets its two seconds for the signal.
    let hook = r#","lifecycle":{"preStop":{"sleep":{"seconds":100}}}"#;
    assert_eq!(cut(hook, SECOND), 8 * SECOND);
    assert_eq!(cut(hook, Duration::ZERO), 5 * SECOND);
}

#[test]
fn a_hook_after_the_start_takes_as_long_as_it_likes() {
    kit::run(39, |cluster| async move {
        let _controls = [cluster.control("c1", None), cluster.control("c2", Some("c1"))];
        let _worker = cluster.ready_worker("w1").await;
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
        cluster.until("it is ready", || status()["ready"] == true).await;
        assert_eq!(status()["restartCount"], 0);
    });
}
