//! A machine shuts down.

use futures::FutureExt as _;

use super::*;
use crate::shutdown::{Left, Periods, end_pods};

const CRITICAL: i64 = 2_000_001_000;
const HOUR: Duration = Duration::from_secs(3600);

/// Its hook before the end takes so long, and it would be given a day.
fn slow(name: &str, seconds: u64, priority: i64) -> Value {
    let hook = json!({ "lifecycle": { "preStop": { "sleep": { "seconds": seconds } } } });
    pod(name, hook, json!({ "priority": priority, "terminationGracePeriodSeconds": 86_400 }))
}

fn is_disrupted(status: &Value) -> bool {
    condition(status, "DisruptionTarget")["reason"] == "TerminationByKubelet"
}

#[test]
fn ordinary_pods_end_before_critical_ones_and_nobody_is_let_in() {
    with_driver(async |env, driver| {
        let mut done = pod("done", json!({}), json!({ "restartPolicy": "Never" }));
        done["metadata"]["annotations"] = json!({ kactor_drivers::hollow::COMPLETES: "true" });
        let pods = [slow("web", 1, 0), slow("dns", 0, CRITICAL), done];
        let mut node = Node::start(&env, &driver, Care::default(), &pods).await;
        for (pod, phase) in [("web", "Running"), ("dns", "Running"), ("done", "Succeeded")] {
            node.reaches(pod, phase).await;
        }
        // Nothing waits for the hours.
        let left = end_pods(&node.system, AGENT, Periods { ordinary: HOUR, critical: HOUR }).await;
        assert_eq!(left.pods, [""; 0]);
        let web = node.reaches("web", "Failed").await;
        assert_eq!(web["reason"], "Terminated");
        assert_eq!(web["message"], "Pod was terminated in response to imminent node shutdown.");
        assert_eq!(node.reaches("dns", "Failed").await["reason"], "Terminated");
        let first = |pod: &str, holds: fn(&Value) -> bool| node.said(pod, holds).map(|it| it.0);
        assert!(first("web", is_disrupted).is_some() && first("done", is_disrupted).is_none());
        assert!(first("web", |it| it["phase"] == "Failed") < first("dns", is_disrupted));
        assert_eq!(first("done", |it| it["phase"] == "Failed"), None);
        let unready =
            node.said("n", |it| condition(it, "Ready")["message"] == "node is shutting down");
        assert_eq!(condition(&unready.unwrap().1, "Ready")["status"], "False");
        assert!(driver.list().await.unwrap().is_empty());

        node.give(&slow("late", 0, CRITICAL)).await;
        assert_eq!(node.reaches("late", "Failed").await["reason"], "NodeShutdown");
        assert!(node.running("late").await.is_none());
    });
}

#[test]
fn a_pod_has_no_more_time_than_its_machine_also_when_it_was_deleted_with_more() {
    with_driver(async |env, driver| {
        let mut deleted = slow("deleted", 80_000, 0);
        let pods = [slow("stubborn", 80_000, 0), deleted.clone()];
        let mut node = Node::start(&env, &driver, Care::default(), &pods).await;
        node.reaches("stubborn", "Running").await;
        deleted["status"] = node.reaches("deleted", "Running").await;
        deleted["metadata"]["deletionTimestamp"] = json!(env.wall().plus(HOUR).to_string());
        deleted["metadata"]["deletionGracePeriodSeconds"] = json!(3600);
        node.give(&deleted).await;
        let is_killing = |it: &(String, Value)| it.1["reason"] == "Killing";
        let begun = async || node.notes.0.lock().unwrap().iter().any(is_killing).then_some(());
        node.until("its hook", begun).await;
        let periods = Periods { ordinary: Duration::from_secs(1), critical: Duration::ZERO };
        end_pods(&node.system, AGENT, periods).await;
        assert_eq!(node.reaches("stubborn", "Failed").await["reason"], "Terminated");
        assert_eq!(node.reaches("deleted", "Failed").await["reason"], Value::Null);
    });
}

#[test]
fn pods_that_the_api_has_not_named_yet_end_in_their_order_and_their_time() {
    with_driver(async |env, driver| {
        let mut web = slow("web", 1, 0);
        web["spec"]["initContainers"] =
            json!([{ "name": "beside", "image": "i", "restartPolicy": "Always" }]);
        let mut brief = slow("brief", 80_000, 0);
        brief["spec"]["terminationGracePeriodSeconds"] = json!(1);
        let pods = [web, brief, slow("dns", 0, CRITICAL), slow("stubborn", 80_000, CRITICAL)];
        let before = Node::start(&env, &driver, Care::default(), &pods).await;
        for pod in ["web", "brief", "dns", "stubborn"] {
            before.reaches(pod, "Running").await;
        }
        before.system.stop_all().await;

        let node = Node::unfed(&env, &driver, Care::default());
        let mut events = driver.events();
        // Nothing waits for the hour, or for the long hooks.
        let periods = Periods { ordinary: HOUR, critical: Duration::from_secs(1) };
        let left = end_pods(&node.system, AGENT, periods).await;
        assert_eq!(left, Left { pods: vec![], is_untold: true });
        let mut ends = Vec::new();
        while let Some(Some(DriverEvent::ContainerExited(id))) = events.next().now_or_never() {
            ends.push(format!("{}/{}", id.sandbox, id.name));
        }
        let at = |name: &str| ends.iter().position(|it| it == name).expect(name);
        assert!(at("web/main") < at("web/beside"), "{ends:?}");
        assert!(at("web/beside").max(at("brief/main")) < at("dns/main"), "{ends:?}");
        assert!(at("dns/main") < at("stubborn/main"), "{ends:?}");
    });
}
