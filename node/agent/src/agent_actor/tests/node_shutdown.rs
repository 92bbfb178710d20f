//! Tests of graceful node shutdown.

use futures::FutureExt as _;
use kactor_drivers::event::DriverEvent;

use super::*;
use crate::shutdown::periods::ShutdownPeriods;
use crate::shutdown::{UnfinishedShutdown, terminate_pods};

const CRITICAL_PRIORITY: i64 = 2_000_001_000;
const HOUR: Duration = Duration::from_secs(3600);

/// A pod with a grace period of one day whose preStop hook takes `seconds`.
fn slow_stopping_pod(name: &str, seconds: u64, priority: i64) -> Value {
    let hook = json!({ "lifecycle": { "preStop": { "sleep": { "seconds": seconds } } } });
    pod(name, hook, json!({ "priority": priority, "terminationGracePeriodSeconds": 86_400 }))
}

fn is_disrupted(status: &Value) -> bool {
    condition(status, "DisruptionTarget")["reason"] == "TerminationByKubelet"
}

#[test]
fn terminates_regular_pods_before_critical_and_rejects_new_pods() {
    with_hollow_runtime(async |env, runtime| {
        let mut completed = pod("completed", json!({}), json!({ "restartPolicy": "Never" }));
        completed["metadata"]["annotations"] =
            json!({ kactor_drivers::hollow::COMPLETES_ANNOTATION: "true" });
        let pods = [
            slow_stopping_pod("web", 1, 0),
            slow_stopping_pod("dns", 0, CRITICAL_PRIORITY),
            completed,
        ];
        let mut node = TestNode::start(&env, &runtime, KubeletConfig::default(), &pods).await;
        for (pod, phase) in [("web", "Running"), ("dns", "Running"), ("completed", "Succeeded")] {
            node.wait_for_phase(pod, phase).await;
        }
        // The shutdown finishes without waiting for the full periods.
        let remainder = terminate_pods(
            &node.system,
            AGENT,
            ShutdownPeriods::Split { regular: HOUR, critical: HOUR },
        )
        .await;
        assert_eq!(remainder.pods, [""; 0]);
        let web = node.wait_for_phase("web", "Failed").await;
        assert_eq!(web["reason"], "Terminated");
        assert_eq!(web["message"], "Pod was terminated in response to imminent node shutdown.");
        assert_eq!(node.wait_for_phase("dns", "Failed").await["reason"], "Terminated");
        let first_write_index = |pod: &str, predicate: fn(&Value) -> bool| {
            node.find_status(pod, predicate).map(|it| it.0)
        };
        assert!(
            first_write_index("web", is_disrupted).is_some()
                && first_write_index("completed", is_disrupted).is_none()
        );
        assert!(
            first_write_index("web", |it| it["phase"] == "Failed")
                < first_write_index("dns", is_disrupted)
        );
        assert_eq!(first_write_index("completed", |it| it["phase"] == "Failed"), None);
        let is_shutting_down =
            |it: &Value| condition(it, "Ready")["message"] == "node is shutting down";
        let (_, status) = node
            .wait_until("a NotReady node", async || node.find_status("n", is_shutting_down))
            .await;
        assert_eq!(condition(&status, "Ready")["status"], "False");
        assert!(runtime.list().await.unwrap().is_empty());

        node.send_pod(&slow_stopping_pod("late", 0, CRITICAL_PRIORITY)).await;
        assert_eq!(node.wait_for_phase("late", "Failed").await["reason"], "NodeShutdown");
        assert!(node.running_container("late").await.is_none());
    });
}

#[test]
fn default_shutdown_stops_containers_within_their_grace_period_and_fails_no_pod() {
    with_hollow_runtime(async |env, runtime| {
        let mut web = slow_stopping_pod("web", 80_000, 0);
        web["spec"]["terminationGracePeriodSeconds"] = json!(1);
        let pods = [web, slow_stopping_pod("dns", 0, CRITICAL_PRIORITY)];
        let mut node = TestNode::start(&env, &runtime, KubeletConfig::default(), &pods).await;
        for pod in ["web", "dns"] {
            node.wait_for_phase(pod, "Running").await;
        }
        let remainder = terminate_pods(&node.system, AGENT, ShutdownPeriods::Default).await;
        assert_eq!(remainder.pods, [""; 0]);
        node.send_pod(&slow_stopping_pod("late", 0, 0)).await;
        // The agent answers this after it has handled the pod.
        terminate_pods(&node.system, AGENT, ShutdownPeriods::Default).await;

        let first_write_index = |pod: &str, predicate: fn(&Value) -> bool| {
            node.find_status(pod, predicate).map(|it| it.0)
        };
        let is_stopped = |it: &Value| {
            it["containerStatuses"][0]["state"]["terminated"]["reason"] == "NodeShutdown"
        };
        let is_draining = |it: &Value| {
            let container = &it["containerStatuses"][0];
            container["ready"] == false && container["state"]["running"].is_object()
        };
        let stopped = first_write_index("web", is_stopped);
        assert!(first_write_index("web", is_draining).is_some());
        assert!(stopped.is_some() && stopped < first_write_index("dns", is_stopped));
        for pod in ["web", "dns", "late"] {
            assert_eq!(first_write_index(pod, |it| it["phase"] == "Failed"), None, "{pod}");
            assert!(node.running_container(pod).await.is_none(), "{pod}");
        }
        assert_eq!(runtime.list().await.unwrap().len(), 2, "the sandboxes stay");
    });
}

#[test]
fn a_pod_is_not_ready_before_it_starts_to_terminate() {
    with_hollow_runtime(async |env, runtime| {
        let pods = [pod("web", json!({}), json!({}))];
        let node = TestNode::start(&env, &runtime, KubeletConfig::default(), &pods).await;
        let is_ready = |it: &Value| condition(it, "Ready")["status"] == "True";
        node.wait_until("a ready pod", async || node.find_status("web", is_ready)).await;
        let periods = ShutdownPeriods::Split { regular: HOUR, critical: HOUR };
        terminate_pods(&node.system, AGENT, periods).await;
        node.wait_for_phase("web", "Failed").await;

        let is_withdrawn = |it: &Value| {
            let container = &it["containerStatuses"][0];
            let is_running = container["state"]["running"].is_object();
            is_running && container["ready"] == false && !is_disrupted(it)
        };
        let withdrawn = node.find_status("web", is_withdrawn).map(|it| it.0);
        assert!(withdrawn > node.find_status("web", is_ready).map(|it| it.0));
        assert!(withdrawn < node.find_status("web", is_disrupted).map(|it| it.0));
    });
}

#[test]
fn shutdown_period_caps_deletion_grace_period() {
    with_hollow_runtime(async |env, runtime| {
        let mut deleted = slow_stopping_pod("deleted", 80_000, 0);
        let pods = [slow_stopping_pod("slow-hook", 80_000, 0), deleted.clone()];
        let mut node = TestNode::start(&env, &runtime, KubeletConfig::default(), &pods).await;
        node.wait_for_phase("slow-hook", "Running").await;
        deleted["status"] = node.wait_for_phase("deleted", "Running").await;
        deleted["metadata"]["deletionTimestamp"] = json!(env.wall().plus(HOUR).to_string());
        deleted["metadata"]["deletionGracePeriodSeconds"] = json!(3600);
        node.send_pod(&deleted).await;
        let is_killing = |it: &(String, Value)| it.1["reason"] == "Killing";
        let has_started = async || node.api.writes.lock().iter().any(is_killing).then_some(());
        node.wait_until("the preStop hook", has_started).await;
        let periods =
            ShutdownPeriods::Split { regular: Duration::from_secs(1), critical: Duration::ZERO };
        terminate_pods(&node.system, AGENT, periods).await;
        assert_eq!(node.wait_for_phase("slow-hook", "Failed").await["reason"], "Terminated");
        assert_eq!(node.wait_for_phase("deleted", "Failed").await["reason"], Value::Null);
    });
}

#[test]
fn terminates_unsynced_pods_in_order_within_period() {
    with_hollow_runtime(async |env, runtime| {
        let mut web = slow_stopping_pod("web", 1, 0);
        web["spec"]["initContainers"] =
            json!([{ "name": "sidecar", "image": "i", "restartPolicy": "Always" }]);
        let mut short_grace = slow_stopping_pod("short-grace", 80_000, 0);
        short_grace["spec"]["terminationGracePeriodSeconds"] = json!(1);
        let pods = [
            web,
            short_grace,
            slow_stopping_pod("dns", 0, CRITICAL_PRIORITY),
            slow_stopping_pod("slow-hook", 80_000, CRITICAL_PRIORITY),
        ];
        let previous_node = TestNode::start(&env, &runtime, KubeletConfig::default(), &pods).await;
        for pod in ["web", "short-grace", "dns", "slow-hook"] {
            previous_node.wait_for_phase(pod, "Running").await;
        }
        previous_node.system.stop_all().await;

        let node = TestNode::start_unsynced(&env, &runtime, KubeletConfig::default());
        let mut events = runtime.events();
        // The shutdown waits neither for the full period nor for the long hooks.
        let periods = ShutdownPeriods::Split { regular: HOUR, critical: Duration::from_secs(1) };
        let remainder = terminate_pods(&node.system, AGENT, periods).await;
        assert_eq!(remainder, UnfinishedShutdown { pods: vec![], has_unreported_status: true });
        let mut exits = Vec::new();
        while let Some(Some(DriverEvent::ContainerExited(id))) = events.next().now_or_never() {
            exits.push(format!("{}/{}", id.sandbox, id.name));
        }
        let exit_index = |name: &str| exits.iter().position(|it| it == name).expect(name);
        assert!(exit_index("web/main") < exit_index("web/sidecar"), "{exits:?}");
        assert!(
            exit_index("web/sidecar").max(exit_index("short-grace/main")) < exit_index("dns/main"),
            "{exits:?}"
        );
        assert!(exit_index("dns/main") < exit_index("slow-hook/main"), "{exits:?}");
    });
}
