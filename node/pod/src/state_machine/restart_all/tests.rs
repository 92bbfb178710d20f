//! Table tests from driver state to actions and status, both for a freshly started agent and for one that observed
//! every step.

use kactor_drivers::spec::{ContainerId, ContainerSpec, SandboxId, SandboxSpec};
use kactor_drivers::status::{
    ContainerState, ContainerStatus, ExitReason, SandboxState, SandboxStatus,
};
use kactor_json::{Value, json};

use super::*;
use crate::observe::merge;
use crate::state_machine::tests::describe;
use crate::state_machine::{ObservedSandbox, SetupState, compute_pod_actions};
use crate::status::recovery::recover_containers;
use crate::status::{StatusHostInfo, generate_pod_status};

const NOW: Timestamp = Timestamp(1_000_000);

/// `i` is an init container, `s` a sidecar, `a` and `b` regular containers, and `d` an ephemeral one. `i`, `a` and `b`
/// restart only through rules.
fn pod() -> Pod {
    let rule = |action: &str, operator: &str, values: &[i32]| json!({ "action": action, "exitCodes": { "operator": operator, "values": values } });
    let restart_all =
        |operator: &str, values: &[i32]| rule("RestartAllContainers", operator, values);
    let with_rules = |name: &str, policy: &str, rules: Value| json!({ "name": name, "image": "x", "restartPolicy": policy, "restartPolicyRules": rules });
    let spec = json!({
        "restartPolicy": "Never",
        "initContainers": [
            with_rules("i", "Never", json!([restart_all("In", &[42])])),
            with_rules("s", "Always", json!([restart_all("NotIn", &[0])])),
        ],
        "containers": [
            with_rules("a", "Never", json!([rule("Restart", "In", &[7]), restart_all("In", &[7, 42])])),
            { "name": "b", "image": "x" },
        ],
        "ephemeralContainers": [{ "name": "d", "image": "x" }],
    });
    crate::spec::parse(json!({ "metadata": { "uid": "u" }, "spec": spec }).to_string().as_bytes())
        .unwrap()
}

/// Builds a sandbox status from a list of attempts. `a2` means that container `a` is running as attempt 2 in restart
/// generation 2; `a2=42@5` means that it exited with code 42 at second 5.
fn sandbox(attempts: &str) -> SandboxStatus {
    let parse_attempt = |word: &str| {
        let (name, generation) = (word[..1].to_owned(), &word[1..2]);
        let id = ContainerId {
            sandbox: SandboxId("u".to_owned()),
            name,
            attempt: generation.parse().unwrap(),
        };
        let mut spec = ContainerSpec::new(id, "x", "/l");
        spec.resources.cpu_shares = Some(2); // The value for a container without requests.
        if generation != "0" {
            spec.annotations
                .insert(RESTART_GENERATION_ANNOTATION.to_owned(), generation.to_owned());
        }
        let state = match word.split_once('=').and_then(|it| it.1.split_once('@')) {
            None => ContainerState::Running { started: Timestamp(1000), pid: 1 },
            Some((code, second)) => ContainerState::Exited {
                started: Some(Timestamp(1000)),
                finished: Timestamp(second.parse::<u64>().unwrap() * 1000),
                exit_code: code.parse().unwrap(),
                signal: None,
                reason: ExitReason::Error,
                message: String::new(),
            },
        };
        let (runtime_id, image_id) = (format!("x://{}", &word[..2]), String::new());
        ContainerStatus {
            spec,
            runtime_id,
            image_id,
            created: NOW,
            state,
            warnings: vec![],
            user: None,
        }
    };
    let resources = crate::container_spec::pod_cgroup_resources(&pod());
    SandboxStatus {
        spec: SandboxSpec { resources, ..SandboxSpec::new("u", "default", "web") },
        state: SandboxState::Ready,
        created: Timestamp(500),
        netns: None,
        addresses: vec![],
        containers: format!("{attempts} d0").split_whitespace().map(parse_attempt).collect(),
    }
}

fn observe(observed: &mut ObservedPod, attempts: &str) {
    merge(&pod(), observed, Some(&sandbox(attempts)));
    observed.volumes = SetupState::Ready;
    observed.containers.values_mut().for_each(|it| it.image = SetupState::Ready);
}

fn first_observation(attempts: &str) -> ObservedPod {
    let mut observed = ObservedPod::default();
    observe(&mut observed, attempts);
    observed
}

fn actions(observed: &ObservedPod) -> String {
    describe(&compute_pod_actions(&pod(), observed, NOW))
}

fn pod_status(observed: &ObservedPod, previous: &Value) -> Value {
    generate_pod_status(
        &pod(),
        observed,
        previous,
        &StatusHostInfo { addresses: vec![], runtime_name: "x".to_owned() },
        NOW,
    )
}

fn condition(status: &Value, kind: &str) -> Value {
    status["conditions"].as_array().unwrap().iter().find(|it| it["type"] == kind).unwrap().clone()
}

#[test]
fn restarts_in_order_even_if_agent_restarts() {
    let (mut long_running_agent, mut published) = (ObservedPod::default(), json!({}));
    for (attempts, expected, generation, is_restarting_expected, is_ready) in [
        ("i0=0@2 s0 a0 b0", "", 0, false, true),
        ("i0=0@2 s0 a0=42@5 b0", "stop s 0s, stop b 0s", 1, true, false),
        // The exit code of the killed sidecar matches its own rule, but must not trigger another restart.
        ("i0=0@2 s0=137@6 a0=42@5 b0", "stop b 0s", 1, true, false),
        ("i0=0@2 s0=137@6 a0=42@5 b0=137@6", "start i#1", 1, true, false),
        ("i0=0@2 i1 s0=137@6 a0=42@5 b0=137@6", "", 1, false, false),
        ("i1=0@8 s0=137@6 a0=42@5 b0=137@6", "start s#1", 1, false, false),
        ("i1=0@8 s1 a0=42@5 b0=137@6", "start a#1, start b#1", 1, false, false),
        ("i1=0@8 s1 a1 b0=137@6", "start b#1", 1, false, false),
        ("i1=0@8 s1 a1 b1", "", 1, false, true),
        ("i1=0@8 s1=1@20 a1 b1", "stop a 0s, stop b 0s", 2, true, false),
        ("i1=0@8 s1=1@20 a1=137@20 b1=137@21", "start i#2", 2, true, false),
    ] {
        let containers = recover_containers(&pod(), &published);
        let mut recovered = ObservedPod { containers, ..ObservedPod::default() };
        observe(&mut recovered, attempts);
        observe(&mut long_running_agent, attempts);
        for observed in [&long_running_agent, &recovered, &first_observation(attempts)] {
            assert_eq!(
                (actions(observed).as_str(), observed.restart_generation),
                (expected, generation),
                "{attempts}"
            );
        }
        published = pod_status(&long_running_agent, &published);
        let is_true = |kind: &str| condition(&published, kind)["status"] == "True";
        assert_eq!(
            (is_true(RESTARTING_CONDITION), is_true("Ready")),
            (is_restarting_expected, is_ready),
            "{attempts}"
        );
        assert!(is_true("Initialized") && published["phase"] == "Running", "{attempts}");
    }
}

#[test]
fn applies_first_matching_rule_only_while_pod_is_active() {
    for (attempts, expected) in [
        ("i0=0@2 s0 a0=7@5 b0", "start a#1"),
        ("i0=0@2 s0 a0=1@5 b0", ""),
        ("i0=0@2 s0=0@5 a0 b0", "start s#1"),
        ("i0=42@2", "start i#1"),
        // Completed containers restart too.
        ("i1=0@8 s1 a0=42@5 b0=0@3", "start a#1, start b#1"),
        // There is no backoff, however many restarts there were.
        ("i9=42@1000", "resync +1000ms"),
        ("i1=1@8 s0=137@6 a0=42@5 b0=137@6", "stop d 30s"),
        // The sidecar was stopped because the other containers had finished.
        ("i0=0@2 s0=143@7 a0=0@5 b0=0@6", "stop d 30s"),
    ] {
        assert_eq!(actions(&first_observation(attempts)), expected, "{attempts}");
    }
    let mut long_running_agent = first_observation("i0=0@2 s0 a0=0@5 b0=0@6");
    observe(&mut long_running_agent, "i0=0@2 s0=143@6 a0=0@5 b0=0@6");
    assert_eq!(
        lifecycle_stage(&pod(), &long_running_agent),
        LifecycleStage::Finished { succeeded: true },
        "a sidecar that exits together with the last container must not trigger a restart"
    );
    let (mut deleted, mut observed) = (pod(), ObservedPod::default());
    deleted.metadata.deletion_timestamp = Some("1970-01-01T00:17:00Z".to_owned());
    merge(&deleted, &mut observed, Some(&sandbox("i0=0@2 s0 a0=42@5 b0")));
    assert_eq!(
        (
            describe(&compute_pod_actions(&deleted, &observed, NOW)).as_str(),
            observed.restart_generation
        ),
        ("stop b 20s, stop d 20s", 0)
    );
}

#[test]
fn in_flight_actions_do_not_leak_into_next_generation() {
    let with_action_on_b = |attempts: &str| {
        let mut observed = first_observation(attempts);
        observed.actions_in_flight.insert(ActionTarget::Container("b".to_owned()));
        observed
    };
    let mut running = with_action_on_b("i0=0@2 s0=137@6 a0=42@5 b0");
    assert_eq!(actions(&running), "stop b 0s", "the stop does not wait for the postStart hook");
    running.stopping.insert("b".to_owned(), NOW.plus(Duration::from_secs(30)));
    assert_eq!(actions(&running), "shorten grace b 0s");
    let mut starting = with_action_on_b("i0=0@2 s0=137@6 a0=42@5");
    assert_eq!(actions(&starting), "");
    starting.containers.get_mut("b").unwrap().image = SetupState::Absent;
    assert_eq!(actions(&starting), "start i#1", "an image pull must not delay the restart");
}

#[test]
fn restart_continues_from_pod_status_after_sandbox_loss() {
    for attempts in ["i0=0@2 s0=1@5 a0 b0", "i1 s0=0@5 a0=137@6 b0=137@6"] {
        let published = pod_status(&first_observation(attempts), &json!({}));
        let mut observed = ObservedPod {
            containers: recover_containers(&pod(), &published),
            ..ObservedPod::default()
        };
        merge(&pod(), &mut observed, Some(&sandbox("")));
        observe(&mut observed, "i2=0@8 s2");
        assert!(matches!(observed.sandbox, ObservedSandbox::Ready { .. }));
        assert_eq!(actions(&observed), "start a#1, start b#1", "{attempts}");
    }
}

#[test]
fn status_reports_waiting_reason_and_last_state() {
    let status = pod_status(&first_observation("i0=0@2 s0=137@6 a0=42@5 b0=137@6"), &json!({}));
    assert_eq!(condition(&status, RESTARTING_CONDITION)["reason"], "RestartAllContainersStarted");
    for (field, code) in [("initContainerStatuses", 0), ("containerStatuses", 42)] {
        let it = &status[field][0];
        assert_eq!(it["state"]["waiting"]["reason"], "RestartingAllContainers");
        assert_eq!(it["lastState"]["terminated"]["exitCode"], code);
        assert_eq!(it["ready"], false);
    }
    let mut finished = first_observation("i0=0@2 s0=143@7 a0=0@5 b0=0@6");
    finished.containers.remove("d");
    let finished = condition(&pod_status(&finished, &json!({})), RESTARTING_CONDITION);
    assert_eq!(
        (&finished["status"], &finished["reason"]),
        (&json!("False"), &json!("PodCompleted"))
    );
}
